//! The words of a call, and the parsers for the arguments that several types have.

use std::ops::{Index, Range};

use bytes::Bytes;
use smallvec::SmallVec;

use super::data::Outcome;
use super::syntax::{CommandError, NOT_AN_INTEGER, SYNTAX};
use crate::encoding::{Malformed, Reader, Wire, parse_i64, put_bytes};

const LENGTH_BYTES: usize = 4;

/// No name of a command or an option is this long.
const KEYWORD_BYTES: usize = 24;

/// The name of a command, which is word 0, and its arguments. A word beyond the last is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Words {
    /// Each word after its length, a u32.
    list: Bytes,
    /// The offset at which each word ends.
    ends: SmallVec<[u32; 6]>,
}

impl Words {
    pub fn of<'a>(words: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let mut list = Vec::with_capacity(words.clone().map(|it| LENGTH_BYTES + it.len()).sum());
        let mut ends = SmallVec::with_capacity(words.size_hint().0);
        for word in words {
            put_bytes(&mut list, word);
            ends.push(list.len() as u32);
        }
        Self { ends, list: list.into() }
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The length of the encoding.
    pub fn size_bytes(&self) -> usize {
        self.list.len()
    }

    pub fn get(&self, i: usize) -> Option<&[u8]> {
        let end = *self.ends.get(i)? as usize;
        let start = i.checked_sub(1).map_or(0, |before| self.ends[before] as usize);
        Some(&self.list[start + LENGTH_BYTES..end])
    }

    /// Word `i`, sharing the memory of all words.
    pub fn bytes(&self, i: usize) -> Bytes {
        self.list.slice_ref(&self[i])
    }

    /// The words from `first` on.
    pub fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        (first..self.len()).map(|i| &self[i])
    }

    /// The words from `first` on, two at a time.
    pub fn pairs(&self, first: usize) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
        (first..self.len()).step_by(2).map(|i| (&self[i], &self[i + 1]))
    }

    /// Whether word `i` is this one, ignoring case.
    pub fn is(&self, i: usize, word: &str) -> bool {
        self[i].eq_ignore_ascii_case(word.as_bytes())
    }

    /// The beginning of word `i` in lower case, to match it with the names of options.
    pub fn keyword(&self, i: usize) -> SmallVec<[u8; KEYWORD_BYTES]> {
        let mut word = SmallVec::from_slice(&self[i][..self[i].len().min(KEYWORD_BYTES)]);
        word.make_ascii_lowercase();
        word
    }

    /// The beginning of word `i`, for the text of an error.
    pub fn shown(&self, i: usize) -> String {
        String::from_utf8_lossy(&self[i][..self[i].len().min(128)]).into_owned()
    }

    /// The name of the command in lower case, for the text of an error.
    pub fn name(&self) -> String {
        self.shown(0).to_ascii_lowercase()
    }

    /// The error for a subcommand with unknown options or too many words.
    pub fn bad_options(&self) -> CommandError {
        let (command, name) = (self.name().to_ascii_uppercase(), self.shown(1));
        let what = "unknown subcommand or wrong number of arguments";
        format!("ERR {what} for '{name}'. Try {command} HELP.").into()
    }

    pub fn integer(&self, i: usize) -> Outcome<i64> {
        parse_i64(&self[i]).ok_or(NOT_AN_INTEGER)
    }

    /// Word `i` as a number, or `None` if it is none or is below `least`.
    pub fn at_least(&self, i: usize, least: usize) -> Option<usize> {
        usize::try_from(parse_i64(&self[i])?).ok().filter(|&number| number >= least)
    }

    /// Word `i` as the number of elements to pop.
    pub fn count(&self, i: usize) -> Outcome<usize> {
        Ok(self.at_least(i, 0).ok_or("ERR value is out of range, must be positive")?)
    }

    /// Parses `numkeys key … end [COUNT count]` of LMPOP and ZMPOP. Returns the positions of the
    /// keys, the chosen one of the `ends`, and the count.
    pub fn multi_pop<T>(&self, ends: [(&str, T); 2]) -> Outcome<(Range<usize>, T, usize)> {
        let keys = self.at_least(1, 1).ok_or("ERR numkeys should be greater than 0")?;
        let (keys, mut wanted) = (2..keys.saturating_add(2), None);
        let (_, end) = ends.into_iter().find(|it| self.is(keys.end, it.0)).ok_or(SYNTAX)?;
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

impl Index<usize> for Words {
    type Output = [u8];

    fn index(&self, i: usize) -> &[u8] {
        self.get(i).unwrap_or_default()
    }
}

impl Wire for Words {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.list.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (list, mut ends) = (reader.bytes()?, SmallVec::new());
        let mut rest = &list[..];
        while !rest.is_empty() {
            let word = rest.split_first_chunk();
            let after =
                word.and_then(|(&length, it)| it.get(u32::from_le_bytes(length) as usize..));
            rest = after.ok_or(Malformed("a word ends early"))?;
            ends.push((list.len() - rest.len()) as u32);
        }
        Ok(Self { list, ends })
    }
}
