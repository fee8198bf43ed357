//! One command on up to a million keys, such as the `DEL` that clears a cache.
//!
//! A million commands of their own would take 100 MB, and a node would be busy with them for longer
//! than an election timeout. So the names stay in one list of bytes. It is copied as a whole into
//! the log, and becomes single commands only while its entry is applied, a part in each turn.
//!
//! ```text
//! list | length u32 | name … | length u32 | name … | …
//! ```
//!
//! In the list of a `Set`, each name is followed by its value, in the same form.

use bytes::{BufMut, Bytes};

use crate::encoding::Malformed;

/// The maximum number of keys.
pub const MAX_KEYS: usize = 1_000_000;

const LENGTH_BYTES: usize = 4;

/// The command that is executed for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Reads the values. The answer is `Nested`, with an `Item` for each key.
    Get,
    /// Counts the keys that exist. The answer is an `Integer`.
    Exists,
    /// Deletes the keys. The answer is an `Integer`, the number of deleted keys.
    Delete,
    /// Stores values without a deadline. The answer is `Done`.
    Set,
}

/// The same command on many keys of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Many {
    verb: Verb,
    db: u8,
    list: Bytes,
    count: usize,
    /// The lengths of the longest name and of the longest value.
    longest: [u32; 2],
}

impl Many {
    /// Makes the command of its names. For `Set`, each has to be followed by its value.
    pub fn new<'a>(
        verb: Verb,
        db: u8,
        words: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<Self, Malformed> {
        let mut list = Vec::with_capacity(words.clone().map(|it| LENGTH_BYTES + it.len()).sum());
        for word in words {
            list.put_u32_le(word.len().try_into().map_err(|_| Malformed("a word is too long"))?);
            list.extend_from_slice(word);
        }
        Self::from_list(verb, db, list.into())
    }

    /// Makes the command of a [`list`](Self::list), which it checks.
    pub fn from_list(verb: Verb, db: u8, list: Bytes) -> Result<Self, Malformed> {
        let (mut count, mut longest, mut at) = (0, [0; 2], 0);
        while at < list.len() {
            let (name, value) =
                next_key(verb, &list, &mut at).ok_or(Malformed("a list of keys ends early"))?;
            longest = [longest[0].max(name.len() as u32), longest[1].max(value.len() as u32)];
            count += 1;
        }
        Ok(Self { verb, db, list, count, longest })
    }

    /// The command that is executed for each key.
    pub fn verb(&self) -> Verb {
        self.verb
    }

    /// The database of all keys.
    pub fn db(&self) -> u8 {
        self.db
    }

    /// The encoded names and values.
    pub fn list(&self) -> &Bytes {
        &self.list
    }

    /// The number of keys. A key that is named twice counts twice.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The lengths of the longest name and of the longest value.
    pub fn longest(&self) -> [usize; 2] {
        self.longest.map(|length| length as usize)
    }

    /// The length of all names and values together.
    pub fn content_bytes(&self) -> usize {
        let words = if self.verb == Verb::Set { 2 * self.count } else { self.count };
        self.list.len() - LENGTH_BYTES * words
    }

    /// Returns the name and the value at an offset of the list, and advances the offset. The first
    /// key is at 0. The value is empty unless the verb is `Set`.
    pub fn next_key(&self, at: &mut usize) -> Option<(&[u8], &[u8])> {
        next_key(self.verb, &self.list, at)
    }
}

#[inline]
fn next_key<'a>(verb: Verb, list: &'a [u8], at: &mut usize) -> Option<(&'a [u8], &'a [u8])> {
    let mut next_word = || {
        let (length, rest) = list.get(*at..)?.split_first_chunk()?;
        let word = rest.get(..u32::from_le_bytes(*length) as usize)?;
        *at += LENGTH_BYTES + word.len();
        Some(word)
    };
    Some((next_word()?, if verb == Verb::Set { next_word()? } else { &[] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_measured_and_must_be_complete() {
        let words: [&[u8]; 4] = [b"a", b"value", b"bc", b""];
        let many = Many::new(Verb::Set, 1, words.into_iter()).unwrap();
        assert_eq!((many.count(), many.longest(), many.content_bytes()), (2, [2, 5], 8));
        let cut = |end| Many::from_list(Verb::Set, 1, many.list().slice(..end));
        let complete: Vec<_> = (0..=many.list().len()).filter(|&end| cut(end).is_ok()).collect();
        assert_eq!(complete, [0, 14, 24]);
    }
}
