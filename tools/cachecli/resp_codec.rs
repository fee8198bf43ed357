//! The client's side of Redis' protocol. The import, the load generator, the benchmark and the tests
//! share this file, so it needs only the standard library.

use std::io::{self, BufRead, Read};

/// The limits of a reply: of a line, and of the levels of its lists.
const LINE_BYTES: u64 = 32 << 20;
const MAX_DEPTH: usize = 1024;

/// The first line of a reply. Each variant begins with the byte that names its type.
pub enum Head<'a> {
    /// The whole reply, such as a status, an error, a number or a null.
    Line(u8, &'a [u8]),
    /// A string of this length follows, and a line end.
    Bulk(u8, u64),
    /// This many replies follow. A map has two for each field.
    Many(u8, u64),
}

/// The form in which a client keeps replies. Its functions get the parts of a [`Head`].
pub trait FromReply: Sized {
    fn line(kind: u8, text: &[u8]) -> io::Result<Self>;
    fn bulk(kind: u8, bytes: Vec<u8>) -> Self;
    fn many(kind: u8, elements: Vec<Self>) -> Self;
}

impl<'a> Head<'a> {
    /// Reads a line without its end. Returns `None` if it belongs to another protocol.
    #[inline]
    pub fn of(line: &'a [u8]) -> Option<Self> {
        let (&kind, text) = line.split_first()?;
        let count = || str::from_utf8(text).ok()?.parse::<u64>().ok();
        Some(match kind {
            b'$' | b'*' if text == b"-1" => Self::Line(kind, text),
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => Self::Line(kind, text),
            b'$' | b'=' => Self::Bulk(kind, count()?),
            b'*' | b'~' | b'>' => Self::Many(kind, count()?),
            b'%' => Self::Many(kind, count()?.checked_mul(2)?),
            _ => return None,
        })
    }
}

/// Reads a reply. Its memory grows only with the bytes that arrive.
pub fn read<Reply: FromReply>(input: &mut impl BufRead) -> io::Result<Reply> {
    read_at(input, 0)
}

fn read_at<Reply: FromReply>(input: &mut impl BufRead, depth: usize) -> io::Result<Reply> {
    match Head::of(&read_line(input)?) {
        Some(Head::Line(kind, text)) => Reply::line(kind, text),
        Some(Head::Bulk(kind, length)) => {
            let mut bytes = Vec::new();
            input.take(length).read_to_end(&mut bytes)?;
            let mut line_end = [0; 2];
            input.read_exact(&mut line_end)?;
            Ok(Reply::bulk(kind, bytes))
        }
        Some(Head::Many(kind, count)) if depth < MAX_DEPTH => {
            let elements = (0..count).map(|_| read_at(input, depth + 1));
            Ok(Reply::many(kind, elements.collect::<io::Result<_>>()?))
        }
        _ => Err(io::Error::other("its reply isn't in Redis' protocol")),
    }
}

/// Reads the next line that isn't empty. Redis sends empty ones while it prepares a copy.
pub fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.is_empty() {
        input.take(LINE_BYTES).read_until(b'\n', &mut line)?;
        line.pop_if(|last| *last == b'\n').ok_or_else(|| io::Error::other("a line has no end"))?;
        line.pop_if(|last| *last == b'\r');
    }
    Ok(line)
}

/// Appends a command.
pub fn put_command(args: &[&[u8]], output: &mut Vec<u8>) {
    put_head(b'*', args.len(), output);
    for arg in args {
        put_head(b'$', arg.len(), output);
        output.extend_from_slice(arg);
        output.extend_from_slice(b"\r\n");
    }
}

/// Appends the first line of a list or a string.
#[inline]
pub fn put_head(kind: u8, count: usize, output: &mut Vec<u8>) {
    output.push(kind);
    output.extend_from_slice(count.format_into(&mut core::fmt::NumBuffer::new()).as_bytes());
    output.extend_from_slice(b"\r\n");
}
