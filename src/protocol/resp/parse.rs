//! Parses the commands that clients send.
//!
//! ```text
//! command | *<count> CRLF, count times: $<length> CRLF bytes … CRLF
//! inline  | words … LF          (quoted as in a shell; a CR before the LF is dropped)
//! ```
//!
//! The parser remembers how far it has read an incomplete command. Starting again with each piece
//! would take quadratic time for a command with a million arguments. The arguments are slices of
//! the input buffer, so they aren't copied. Only those of a command on very many keys are also
//! packed into a `Many` as they arrive, because packing them all at the end would take too long.

use bytes::{Bytes, BytesMut};

use crate::commands::{Input, table};
use crate::protocol::{Limits, ProtocolError, is_cross_protocol};
use crate::request::{Packer, UNPACKED_PARTS};
use crate::types::{Args, Span, Spans};
use crate::util::encoding::parse_i64;

/// The longest line, as in Redis.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The maximum number of arguments of a command. It is enough for an MSET of a million keys.
const MAX_ARGUMENTS: usize = 1 << 21;

/// An incomplete command is packed once it has this size. Everything that has arrived by then is
/// copied and packed in one turn.
const PACK_FROM_BYTES: usize = 128 << 10;

/// Applies the parser's limits to the arguments of a command that has come by another protocol.
pub fn check_limits(args: &[Bytes], limits: &Limits) -> Result<(), ProtocolError> {
    if args.len() > MAX_ARGUMENTS {
        return Err(BAD_COUNT);
    }

    let mut end = 0;
    for arg in args {
        end += size_of::<u32>() + arg.len();
        check_arg(arg.len(), end, limits)?;
    }
    Ok(())
}

/// Checks the length of an argument, and the size of its command up to the end of that argument.
#[inline(always)]
fn check_arg(length: usize, end: usize, limits: &Limits) -> Result<(), ProtocolError> {
    // The error begins with Redis' error text, which clients may look for.
    Limits::check("invalid bulk length: a size", length, limits.value_bytes)?;
    Limits::check("request", end, limits.request_bytes.min(Span::MAX_OFFSET))
}

/// The state of a command that hasn't arrived completely.
#[derive(Debug, Default)]
pub(super) struct Parser {
    /// The offset of the next unread argument, or 0 at the start of a command.
    position: usize,
    /// The number of arguments that are still missing.
    missing: usize,
    /// The positions of the arguments that have arrived.
    spans: Spans,
    /// The current line doesn't end before this offset, so the search continues here.
    searched: usize,
    /// The offset at which the last incomplete argument ends.
    pub(super) announced_bytes: usize,
    /// The arguments that have arrived, if the command is one on very many keys.
    packer: Option<Box<Packer>>,
}

impl Parser {
    /// Removes the first command from `input` and returns it, or `None` if it is incomplete.
    pub(super) fn next(
        &mut self,
        input: &mut BytesMut,
        limits: &Limits,
    ) -> Result<Option<Input>, ProtocolError> {
        match input.first() {
            None => Ok(None),
            Some(&first) if self.position > 0 || first == b'*' => self.multibulk(input, limits),
            Some(_) => self.inline(input),
        }
    }

    /// The size of the arguments of an incomplete command that are packed already.
    pub(super) fn packed_bytes(&self) -> usize {
        self.packer.as_ref().map_or(0, |packer| packer.size_bytes())
    }

    /// Whether the incomplete command has announced so many arguments that they may be packed.
    pub(super) fn has_long_list(&self) -> bool {
        self.spans.len() + self.missing > UNPACKED_PARTS
    }

    /// Parses a command that is an array of bulk strings, from where the last call has stopped.
    fn multibulk(
        &mut self,
        input: &mut BytesMut,
        limits: &Limits,
    ) -> Result<Option<Input>, ProtocolError> {
        if self.position == 0 {
            let Some((count, after)) = self.number(input, b'*')? else { return Ok(None) };
            if count > MAX_ARGUMENTS as i64 {
                return Err(BAD_COUNT);
            }
            self.position = after;
            // A negative count is an empty command.
            self.missing = usize::try_from(count).unwrap_or(0);
        }

        while self.missing > 0 {
            let is_complete = self.bulk(input, limits)?;
            if !is_complete {
                return Ok(None);
            }
        }
        if self.has_long_list() {
            self.pack(input, limits);
        }

        let bytes = input.split_to(self.position).freeze();
        let Self { spans, packer, .. } = std::mem::take(self);
        let packed = packer.and_then(|packer| packer.finish().ok().map(Box::new));
        Ok(Some(Input { args: Args::within(bytes, spans), packed }))
    }

    /// Packs the arguments that have arrived since the last call, if the command has a verb. The
    /// first call reserves memory for the missing ones.
    #[cold]
    pub(super) fn pack(&mut self, input: &mut BytesMut, limits: &Limits) {
        let is_due = self.missing == 0 || self.position >= PACK_FROM_BYTES;
        if !is_due {
            return;
        }
        let Some(name) = self.spans.first() else { return };
        let Some(spec) = table::find(&input[name.range()]) else { return };
        let Some(verb) = spec.verb else { return };

        let packer = self.packer.get_or_insert_with(|| {
            // A buffer that grows may be copied. So the input, the spans and the list get room for
            // missing arguments of twice the size so far, within the limits. This only takes
            // address space until they arrive.
            let expected = self.missing.saturating_mul(2 * self.position / self.spans.len());
            let room = expected.min(limits.request_bytes);
            input.reserve(room);
            self.spans.reserve_exact(self.missing);
            Box::new(Packer::new(verb, self.position + room))
        });

        // The first span is the name of the command.
        for span in &self.spans[1 + packer.words()..] {
            packer.push(&input[span.range()]);
        }
    }

    /// Reads one argument. Returns false if it is incomplete.
    fn bulk(&mut self, input: &BytesMut, limits: &Limits) -> Result<bool, ProtocolError> {
        let Some((length, start)) = self.number(input, b'$')? else { return Ok(false) };
        let length = usize::try_from(length).map_err(|_| BAD_LENGTH)?;
        let end = start.saturating_add(length);
        check_arg(length, end, limits)?;

        if input.len() < end + 2 {
            self.announced_bytes = end + 2;
            return Ok(false);
        }

        self.spans.push(Span::new(start, end));
        self.position = end + 2;
        self.missing -= 1;
        Ok(true)
    }

    /// Reads a line that consists of `kind` and a number. Returns the number and the offset of the
    /// next line, or `None` if the line is incomplete.
    #[inline(always)]
    fn number(&mut self, input: &[u8], kind: u8) -> Result<Option<(i64, usize)>, ProtocolError> {
        let short = short_number(input, self.position).filter(|_| input[self.position] == kind);
        if short.is_some() { Ok(short) } else { self.any_number(input, kind) }
    }

    #[cold]
    fn any_number(
        &mut self,
        input: &[u8],
        kind: u8,
    ) -> Result<Option<(i64, usize)>, ProtocolError> {
        let too_long = if kind == b'*' { TOO_LONG_COUNT } else { TOO_LONG_LENGTH };
        let Some(end) = self.find_line_end(input, b'\r', too_long)? else { return Ok(None) };
        let next_line = end + 2;
        if next_line > input.len() {
            return Ok(None);
        }

        if input[self.position] != kind {
            return Err(ProtocolError::NoBulk(input[self.position]));
        }
        let malformed = if kind == b'*' { BAD_COUNT } else { BAD_LENGTH };
        let number = parse_i64(&input[self.position + 1..end]).ok_or(malformed)?;
        Ok(Some((number, next_line)))
    }

    /// Returns the offset of the byte that ends the current line, or `None` if it hasn't arrived.
    fn find_line_end(
        &mut self,
        input: &[u8],
        end: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let from = self.searched.max(self.position).min(input.len());
        let found = input[from..].iter().position(|&byte| byte == end).map(|at| from + at);
        self.searched = found.unwrap_or(input.len());
        if self.searched - self.position > MAX_LINE_BYTES {
            return Err(too_long);
        }
        Ok(found)
    }

    fn inline(&mut self, input: &mut BytesMut) -> Result<Option<Input>, ProtocolError> {
        let found = self.find_line_end(input, b'\n', TOO_LONG_LINE)?;
        let Some(end) = found else { return Ok(None) };
        let line = input.split_to(end + 1);
        *self = Self::default();

        let line = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]);
        if is_cross_protocol(line) {
            return Err(ProtocolError::Resp("a browser sent this line"));
        }
        Ok(Some(Input { args: split_args(line)?, packed: None }))
    }
}

/// The beginning of a command that is still in the input.
pub(super) struct Peeked<'a> {
    pub name: &'a [u8],
    /// The second argument, which is usually a key.
    pub second: Option<&'a [u8]>,
    /// The input behind the command.
    pub rest: &'a [u8],
}

/// Looks at the commands at the start of `input`, without taking them off. It stops at the first
/// command that isn't a complete array of bulk strings.
#[inline]
pub(super) fn peek_commands(input: &[u8]) -> impl Iterator<Item = Peeked<'_>> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (count, start) = short_number(rest, 0).filter(|_| rest.starts_with(b"*"))?;
        rest = &rest[start..];

        let mut first_args = [None; 2];
        for position in 0..count as usize {
            let (length, start) = short_number(rest, 0)?;
            let end = start + length as usize;
            if let Some(arg) = first_args.get_mut(position) {
                *arg = rest.get(start..end);
            }
            rest = rest.get(end + 2..)?;
        }

        let [name, second] = first_args;
        Some(Peeked { name: name?, second, rest })
    })
}

/// Fast path for a line with a number of up to 6 digits: returns the number and the offset of the
/// next line. Returns `None` for any other line, or if it is incomplete.
#[inline(always)]
fn short_number(input: &[u8], at: usize) -> Option<(i64, usize)> {
    const DIGITS: usize = 6;
    let mut number = 0;
    // In pairs, because the CR counts only if the LF after it has arrived as well.
    for (i, pair) in input.get(at + 1..)?.windows(2).take(DIGITS + 1).enumerate() {
        match pair[0] {
            // Only the number 0 begins with a zero.
            digit @ b'0'..=b'9' if i == 0 || number > 0 => {
                number = 10 * number + i64::from(digit - b'0');
            }
            b'\r' if i > 0 => return Some((number, at + 1 + i + 2)),
            _ => return None,
        }
    }
    None
}

const BAD_COUNT: ProtocolError = ProtocolError::Resp("invalid multibulk length");
const BAD_LENGTH: ProtocolError = ProtocolError::Resp("invalid bulk length");
const TOO_LONG_LINE: ProtocolError = ProtocolError::Resp("too big inline request");
const TOO_LONG_COUNT: ProtocolError = ProtocolError::Resp("too big mbulk count string");
const TOO_LONG_LENGTH: ProtocolError = ProtocolError::Resp("too big bulk count string");
const UNBALANCED: ProtocolError = ProtocolError::Resp("unbalanced quotes in request");

/// Splits a line into arguments like a shell. Between double quotes, the escapes of C are allowed.
pub(crate) fn split_args(line: &[u8]) -> Result<Args, ProtocolError> {
    let mut bytes = Vec::with_capacity(line.len());
    let mut spans = Spans::new();
    let mut at = 0;
    loop {
        at += line[at..].iter().take_while(|byte| is_space(**byte)).count();
        if at == line.len() {
            // The boxed slice gives back the memory that was reserved for white space.
            return Ok(Args::within(bytes.into_boxed_slice().into(), spans));
        }

        let start = bytes.len();
        at += take_arg(&line[at..], &mut bytes)?;
        spans.push(Span::new(start, bytes.len()));
    }
}

/// The characters that C's `isspace` accepts.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Appends one argument and returns its length in the line.
fn take_arg(line: &[u8], arg: &mut Vec<u8>) -> Result<usize, ProtocolError> {
    // In Redis, a vertical tab or a form feed ends no argument.
    let is_plain = |byte: &&u8| !matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b'"' | b'\'');
    let mut at = line.iter().take_while(is_plain).count();
    arg.extend_from_slice(&line[..at]);
    if let Some(&quote @ (b'"' | b'\'')) = line.get(at) {
        at += 1 + take_quoted(quote, &line[at + 1..], arg)?;
    }

    // A closing quote has to end the argument.
    if line.get(at).is_none_or(|&byte| is_space(byte)) { Ok(at) } else { Err(UNBALANCED) }
}

/// Appends the text up to the closing quote. Returns its length, including the quote.
fn take_quoted(quote: u8, text: &[u8], arg: &mut Vec<u8>) -> Result<usize, ProtocolError> {
    let mut at = 0;
    loop {
        let (byte, length) = match &text[at..] {
            [] => return Err(UNBALANCED),
            [byte, ..] if *byte == quote => return Ok(at + 1),
            [b'\\', b'x', high, low, ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (16 * hex(*high) + hex(*low), 4)
            }
            [b'\\', escaped, ..] if quote == b'"' => (unescape(*escaped), 2),
            [b'\\', b'\'', ..] if quote == b'\'' => (b'\'', 2),
            [byte, ..] => (*byte, 1),
        };
        arg.push(byte);
        at += length;
    }
}

fn hex(digit: u8) -> u8 {
    char::from(digit).to_digit(16).map_or(0, |value| value as u8)
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        byte => byte,
    }
}
