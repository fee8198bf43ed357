//! The arguments of a command, and the parsers for those that several commands have in common.

use std::borrow::Cow;
use std::ops::{Deref, Index, Range};

use bytes::Bytes;
use smallvec::SmallVec;

use super::data::Outcome;
use super::syntax::{CommandError, NOT_AN_INTEGER, SYNTAX};
use crate::util::encoding::{Malformed, Reader, Wire, parse_i64, put_bytes};

const LENGTH_BYTES: usize = 4;

/// No name of a command or an option is this long.
const KEYWORD_BYTES: usize = 24;

/// The result of [`Args::keyword`].
#[derive(Clone, PartialEq, Eq)]
pub struct Keyword {
    bytes: [u8; KEYWORD_BYTES],
    length: usize,
}

impl Deref for Keyword {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// The place of an argument in a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    start: u32,
    end: u32,
}

impl Span {
    /// The largest offset. No request may be longer.
    pub const MAX_OFFSET: usize = u32::MAX as usize;

    #[inline]
    pub fn new(start: usize, end: usize) -> Self {
        debug_assert!(start <= end && end <= Self::MAX_OFFSET);
        Self { start: start as u32, end: end as u32 }
    }

    #[inline]
    pub fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// The places of all arguments. Those of most commands need no allocation.
pub type Spans = SmallVec<Span, 6>;

/// The arguments of a command. As in `argv` of Redis, argument 0 is the command's name. An argument
/// beyond the last is empty.
///
/// The arguments that a parser has found stay in the connection's input until they are encoded for
/// the log or for another node. They keep all of that input in memory, so arguments that are kept
/// for long are [compact](Self::compact).
#[derive(Debug, Clone)]
pub struct Args {
    buffer: Bytes,
    spans: Spans,
    /// Whether the buffer has the layout of the log: each argument after its length, a u32.
    is_compact: bool,
    /// The length that the arguments have in that layout.
    size_bytes: usize,
}

impl PartialEq for Args {
    fn eq(&self, other: &Self) -> bool {
        self.from(0).eq(other.from(0))
    }
}

impl Eq for Args {}

impl Args {
    /// Copies arguments into a compact buffer.
    pub fn of<'a>(args: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let mut buffer = Vec::with_capacity(args.clone().map(|arg| LENGTH_BYTES + arg.len()).sum());
        let mut spans = Spans::with_capacity(args.size_hint().0);
        for arg in args {
            put_bytes(&mut buffer, arg);
            spans.push(Span::new(buffer.len() - arg.len(), buffer.len()));
        }
        Self { size_bytes: buffer.len(), buffer: buffer.into(), spans, is_compact: true }
    }

    /// Returns the arguments at these places of a buffer, without a copy.
    #[inline]
    pub fn within(buffer: Bytes, spans: Spans) -> Self {
        let size_bytes = spans.iter().map(|span| LENGTH_BYTES + span.range().len()).sum();
        Self { buffer, spans, is_compact: false, size_bytes }
    }

    /// Returns the same arguments in a buffer that holds nothing else.
    pub fn compact(&self) -> Self {
        if self.is_compact {
            return self.clone();
        }
        let source = &self.buffer[..];
        Self::of(self.spans.iter().map(|span| &source[span.range()]))
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The length of the encoding. Calls spend it of their budget, so it is a part of format 3.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The approximate memory that the arguments take.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.len() + size_of_val(&self.spans[..])
    }

    #[inline]
    pub fn get(&self, i: usize) -> Option<&[u8]> {
        self.spans.get(i).map(|span| &self.buffer[span.range()])
    }

    /// Argument `i` as text, with a replacement character for each invalid sequence.
    pub fn text(&self, i: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(&self[i])
    }

    /// Argument `i`, sharing the memory of all arguments.
    #[inline]
    pub fn bytes(&self, i: usize) -> Bytes {
        self.spans.get(i).map_or_else(Bytes::new, |span| self.buffer.slice(span.range()))
    }

    /// The arguments from `first` on.
    pub fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        (first..self.len()).map(|i| &self[i])
    }

    /// The arguments from `first` on, two at a time.
    pub fn pairs(&self, first: usize) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
        (first..self.len()).step_by(2).map(|i| (&self[i], &self[i + 1]))
    }

    /// Whether argument `i` equals `arg`, ignoring case.
    #[inline]
    pub fn is(&self, i: usize, arg: &str) -> bool {
        self[i].eq_ignore_ascii_case(arg.as_bytes())
    }

    /// The beginning of argument `i` in lower case, to match it with the names of options.
    #[inline]
    pub fn keyword(&self, i: usize) -> Keyword {
        let arg = &self[i];
        let mut bytes = [0; KEYWORD_BYTES];
        for (lower, byte) in bytes.iter_mut().zip(arg) {
            *lower = byte.to_ascii_lowercase();
        }
        Keyword { bytes, length: arg.len().min(KEYWORD_BYTES) }
    }

    /// The beginning of argument `i`, for the text of an error.
    pub fn shown(&self, i: usize) -> String {
        String::from_utf8_lossy(&self[i][..self[i].len().min(128)]).into_owned()
    }

    /// The name of the command in lower case, for the text of an error.
    pub fn name(&self) -> String {
        self.shown(0).to_ascii_lowercase()
    }

    /// The error for a subcommand with unknown options or too many arguments.
    pub fn bad_options(&self) -> CommandError {
        let command = self.name().to_ascii_uppercase();
        let name = self.shown(1);
        let what = "unknown subcommand or wrong number of arguments";
        format!("ERR {what} for '{name}'. Try {command} HELP.").into()
    }

    pub fn integer(&self, i: usize) -> Outcome<i64> {
        parse_i64(&self[i]).ok_or(NOT_AN_INTEGER)
    }

    /// Argument `i` as a number, or `None` if it isn't a number or is below `least`.
    pub fn at_least(&self, i: usize, least: usize) -> Option<usize> {
        usize::try_from(parse_i64(&self[i])?).ok().filter(|&number| number >= least)
    }

    /// Argument `i` as the number of elements to pop.
    pub fn count(&self, i: usize) -> Outcome<usize> {
        Ok(self.at_least(i, 0).ok_or("ERR value is out of range, must be positive")?)
    }

    /// The highest number after a keyword, from argument `first` on and whether or not the other
    /// arguments are valid. `distance` is 1 if the number follows the keyword at once. An argument
    /// that isn't a count stands for any number.
    pub fn highest_after(&self, keyword: &str, first: usize, distance: usize) -> Option<usize> {
        let options = (first..self.len()).filter(|&i| self.is(i, keyword));
        options.map(|i| self.at_least(i + distance, 0).unwrap_or(usize::MAX)).max()
    }

    /// The most elements between the positions in arguments 2 and 3, as LRANGE takes them.
    pub fn spanned(&self) -> usize {
        match (self.integer(2), self.integer(3)) {
            (Ok(start), Ok(stop)) => most_positions(start, stop),
            _ => 0,
        }
    }

    /// The most elements that LPOP or one of its relatives returns.
    pub fn popped(&self) -> usize {
        self.at_least(2, 0).unwrap_or(1)
    }

    /// The most elements that LMPOP or one of its relatives returns.
    pub fn popped_by_option(&self) -> usize {
        self.highest_after("count", 2, 1).unwrap_or(1).max(1)
    }

    /// Parses `numkeys key … end [COUNT count]` of LMPOP and ZMPOP. Returns the positions of the
    /// keys, the chosen one of the `ends`, and the count.
    pub fn multi_pop<T>(&self, ends: [(&str, T); 2]) -> Outcome<(Range<usize>, T, usize)> {
        let keys = self.at_least(1, 1).ok_or("ERR numkeys should be greater than 0")?;
        let keys = 2..keys.saturating_add(2);
        let (_, end) = ends.into_iter().find(|(name, _)| self.is(keys.end, name)).ok_or(SYNTAX)?;

        let mut wanted = None;
        for i in (keys.end + 1..self.len()).step_by(2) {
            if wanted.is_some() || !self.is(i, "count") || i + 1 == self.len() {
                return Err(SYNTAX);
            }
            wanted = Some(self.at_least(i + 1, 1).ok_or("ERR count should be greater than 0")?);
        }
        Ok((keys, end, wanted.unwrap_or(1)))
    }
}

/// The positions from `start` to `stop` among `len` elements. Both are included, and negative ones
/// count from the end.
pub fn positions(start: i64, stop: i64, len: usize) -> Range<usize> {
    let absolute = |index: i64| if index < 0 { index + len as i64 } else { index };
    let end = absolute(stop).saturating_add(1).clamp(0, len as i64);
    absolute(start).clamp(0, end) as usize..end as usize
}

/// The most [`positions`] from `start` to `stop`, whatever the length is.
pub fn most_positions(start: i64, stop: i64) -> usize {
    let count = match (start < 0, stop < 0) {
        (false, true) => return usize::MAX,
        (true, false) => start.unsigned_abs().min(stop.unsigned_abs() + 1),
        _ if start > stop => 0,
        _ => stop.abs_diff(start) + 1,
    };
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Index<usize> for Args {
    type Output = [u8];

    #[inline]
    fn index(&self, i: usize) -> &[u8] {
        self.get(i).unwrap_or_default()
    }
}

impl Wire for Args {
    fn encode(&self, buffer: &mut Vec<u8>) {
        if self.is_compact {
            return self.buffer.encode(buffer);
        }

        buffer.reserve(LENGTH_BYTES + self.size_bytes);
        u32::try_from(self.size_bytes).expect("a request is far below 4 GiB").encode(buffer);
        for span in &self.spans {
            put_bytes(buffer, &self.buffer[span.range()]);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let buffer = reader.bytes()?;
        let mut spans = Spans::new();
        let mut rest = &buffer[..];
        while !rest.is_empty() {
            let ends_early = Malformed("a word ends early");
            let (&length, after_length) = rest.split_first_chunk().ok_or(ends_early)?;
            rest = after_length.get(u32::from_le_bytes(length) as usize..).ok_or(ends_early)?;
            spans.push(Span::new(buffer.len() - after_length.len(), buffer.len() - rest.len()));
        }
        Ok(Self { size_bytes: buffer.len(), buffer, spans, is_compact: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Old entries would get other results if calls spent more or less for their arguments.
    #[test]
    fn the_size_is_that_of_format_3_wherever_the_arguments_lie() {
        let spans = Spans::from(&[Span::new(1, 5), Span::new(6, 7), Span::new(8, 8)]);
        let parsed = Args::within(Bytes::from_static(b" SADD k  and more"), spans);
        let compact = Args::of([&b"SADD"[..], b"k", b""].into_iter());
        assert_eq!((parsed.size_bytes(), compact.size_bytes()), (17, 17));
        assert_eq!(parsed.compact(), compact);
        assert_eq!(parsed.encoded(), compact.encoded());
        assert_ne!(parsed, Args::of([&b"SADD"[..], b"", b"k"].into_iter()));
        assert_eq!(Args::decode_all(compact.encoded().into()), Ok(compact));
    }
}
