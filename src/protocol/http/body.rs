//! The body of a request, with a `Content-Length` or in chunks.
//!
//! Until it is complete, the body stays in the connection's buffer, after its head. There the
//! limits on memory and time apply to it. Chunks are moved together in that buffer, so each byte is
//! moved at most once, and the lines between chunks take no memory.
//!
//! In a pipeline, `Expect: 100-continue` is answered after the earlier requests.

use bytes::{Buf, Bytes, BytesMut};

use super::MAX_HEAD_BYTES;
use super::response::{Response, bad_request};

/// The longest line before a chunk, or after the last one.
const MAX_LINE_BYTES: usize = 4 << 10;

/// An incomplete body.
#[derive(Debug)]
pub struct Body {
    /// Where the body begins in the input, which is the size of the head.
    start: usize,
    form: BodyFraming,
}

#[derive(Debug)]
enum BodyFraming {
    /// The body has this many bytes.
    Length(usize),
    Chunked(Chunked),
}

impl Body {
    /// A body of this length, after a head of `start` bytes.
    pub fn with_length(start: usize, bytes: usize) -> Self {
        Self { start, form: BodyFraming::Length(bytes) }
    }

    /// A body in chunks, which hold up to `limit` bytes of data.
    pub fn chunked(start: usize, limit: usize) -> Self {
        let chunked = Chunked { data_bytes: 0, limit, trailer_bytes: 0, next: Next::Size };
        Self { start, form: BodyFraming::Chunked(chunked) }
    }

    /// Takes head and body off the front of `input` once both are complete. Returns the body.
    pub fn take(&mut self, input: &mut BytesMut) -> Result<Option<Bytes>, Response> {
        match &mut self.form {
            BodyFraming::Length(bytes) if input.len() - self.start < *bytes => Ok(None),
            BodyFraming::Length(bytes) => {
                input.advance(self.start);
                let is_empty = *bytes == 0;
                Ok(Some(if is_empty { Bytes::new() } else { input.split_to(*bytes).freeze() }))
            }
            BodyFraming::Chunked(chunked) => chunked.take(self.start, input),
        }
    }
}

#[derive(Debug)]
struct Chunked {
    /// Number of data bytes received. They directly follow the head.
    data_bytes: usize,
    limit: usize,
    trailer_bytes: usize,
    /// The part of the body that comes next in the input.
    next: Next,
}

#[derive(Debug, Clone, Copy)]
enum Next {
    /// The line with the size of a chunk.
    Size,
    /// The rest of a chunk, with this many bytes.
    Data(usize),
    /// The end of the line after a chunk.
    DataEnd,
    /// The lines after the last chunk, up to an empty one.
    Trailer,
}

/// The result of one step through the input.
enum BodyStep {
    Continue,
    NeedMore,
    Done,
}

impl Chunked {
    fn take(&mut self, start: usize, input: &mut BytesMut) -> Result<Option<Bytes>, Response> {
        let mut read_at = start + self.data_bytes;
        let is_done = loop {
            match self.step(start, input, &mut read_at)? {
                BodyStep::Continue => {}
                BodyStep::NeedMore => break false,
                BodyStep::Done => break true,
            }
        };

        let end = start + self.data_bytes;
        if is_done {
            let mut whole = input.split_to(end);
            input.advance(read_at - end);
            whole.advance(start);
            return Ok(Some(whole.freeze()));
        }

        // The rest is shorter than a line, so moving it is cheap.
        let rest = input.len() - read_at;
        input.copy_within(read_at.., end);
        input.truncate(end + rest);
        Ok(None)
    }

    /// Reads the part of the body at the offset `read_at`, and advances that offset. The data of a
    /// chunk is moved to the end of the earlier data, which begins at `start`.
    fn step(
        &mut self,
        start: usize,
        input: &mut [u8],
        read_at: &mut usize,
    ) -> Result<BodyStep, Response> {
        const CRLF_BYTES: usize = 2;

        let rest = &input[*read_at..];
        match self.next {
            Next::Size => {
                let Some(line) = line(rest)? else { return Ok(BodyStep::NeedMore) };
                let size = chunk_size(line).ok_or_else(invalid_chunks)?;
                let room = self.limit - self.data_bytes;
                let size = usize::try_from(size).ok().filter(|&size| size <= room);
                let size = size.ok_or_else(|| Response::too_large(self.limit))?;

                self.next = if size == 0 { Next::Trailer } else { Next::Data(size) };
                *read_at += line.len() + CRLF_BYTES;
            }
            Next::Data(left) => {
                let arrived = left.min(rest.len());
                input.copy_within(*read_at..*read_at + arrived, start + self.data_bytes);
                self.data_bytes += arrived;
                *read_at += arrived;

                if arrived < left {
                    self.next = Next::Data(left - arrived);
                    return Ok(BodyStep::NeedMore);
                }
                self.next = Next::DataEnd;
            }
            Next::DataEnd => match rest {
                [b'\r', b'\n', ..] => {
                    *read_at += CRLF_BYTES;
                    self.next = Next::Size;
                }
                [] | [_] => return Ok(BodyStep::NeedMore),
                _ => return Err(invalid_chunks()),
            },
            Next::Trailer => {
                let Some(line) = line(rest)? else { return Ok(BodyStep::NeedMore) };
                *read_at += line.len() + CRLF_BYTES;
                self.trailer_bytes += line.len() + CRLF_BYTES;

                if self.trailer_bytes > MAX_HEAD_BYTES {
                    return Err(Response::error(431, "the trailer is too large"));
                }
                if line.is_empty() {
                    return Ok(BodyStep::Done);
                }
            }
        }
        Ok(BodyStep::Continue)
    }
}

/// The line at the front, without its end. It must end with CR LF and contain no other CR or LF. If
/// a proxy saw other lines than this node, requests could be smuggled.
fn line(rest: &[u8]) -> Result<Option<&[u8]>, Response> {
    let window = &rest[..rest.len().min(MAX_LINE_BYTES)];
    match window.iter().position(|&byte| byte == b'\n') {
        None if window.len() == MAX_LINE_BYTES => Err(invalid_chunks()),
        None => Ok(None),
        Some(end) => match window[..end].strip_suffix(b"\r") {
            Some(line) if !line.contains(&b'\r') => Ok(Some(line)),
            _ => Err(invalid_chunks()),
        },
    }
}

/// The size of a chunk: hexadecimal digits. Spaces and tabs after them are ignored, and so is an
/// extension after `;`.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let digit_count = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    let (digits, rest) = line.split_at(digit_count);

    let after_spaces = rest.iter().find(|byte| !b" \t".contains(byte));
    if after_spaces.is_some_and(|&byte| byte != b';') {
        return None;
    }
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn invalid_chunks() -> Response {
    bad_request("the body has invalid chunks")
}
