//! One command on up to a million keys, such as the `DEL` that clears a cache.
//!
//! A million commands of their own would take 100 MB, and a node would be busy with them for longer
//! than an election timeout. So the names stay in one list of bytes, and become single commands
//! only while their entry is applied, a part in each turn.
//!
//! ```text
//! list | length u32 | name … | length u32 | name … | …
//! ```
//!
//! In the list of a `Set`, each name is followed by its value, in the same form.
//!
//! Even a walk through the list takes milliseconds. So the [`Packer`] notes everything that the
//! checks of limits and permissions need, and this summary is encoded with the list. Decoding
//! doesn't read the list, so the number of keys and the prefix are trusted, as the node that sent
//! them is. A list ends at the first argument that is incomplete or too long, which is the same
//! argument on every node.

use bytes::Bytes;

use crate::util::encoding::{Malformed, Reader, Wire, put_bytes, wire_enum, wire_structs};

/// The maximum number of keys.
pub const MAX_KEYS: usize = 1_000_000;

const LENGTH_BYTES: usize = 4;

/// The command that is executed for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verb {
    /// Reads the values. The answer is `Nested`, with an `Item` for each key.
    Get,
    /// Counts the keys that exist. The answer is an `Integer`.
    Exists,
    /// Deletes the keys. The answer is an `Integer`, the number of deleted keys.
    Delete,
    /// Stores values without an expiry time. The answer is `Done`.
    Set,
}

impl Verb {
    /// The number of arguments for each key: its name, and for `Set` its value.
    pub fn words_per_key(self) -> usize {
        if self == Self::Set { 2 } else { 1 }
    }
}

wire_enum! { Verb, "unknown verb";
    0 (Verb::Get);
    1 (Verb::Exists);
    2 (Verb::Delete);
    3 (Verb::Set);
}

/// What is known about a list without reading it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Summary {
    keys: u32,
    longest_name: u32,
    longest_value: u32,
    /// The length of the prefix that all names have in common.
    prefix_bytes: u32,
}

wire_structs! { Summary { keys, longest_name, longest_value, prefix_bytes } }

/// Makes a [`Many`] argument by argument, so that the work can be spread over several turns.
#[derive(Debug)]
pub struct Packer {
    verb: Verb,
    list: Vec<u8>,
    args: usize,
    summary: Summary,
}

impl Packer {
    /// Begins an empty list with room for this many bytes.
    pub fn new(verb: Verb, capacity: usize) -> Self {
        Self { verb, list: Vec::with_capacity(capacity), args: 0, summary: Summary::default() }
    }

    /// The number of arguments in the list.
    pub fn words(&self) -> usize {
        self.args
    }

    /// The length of the list.
    pub fn size_bytes(&self) -> usize {
        self.list.len()
    }

    /// Appends a name or, after a name of a `Set`, its value.
    pub fn push(&mut self, arg: &[u8]) {
        put_bytes(&mut self.list, arg);

        let summary = &mut self.summary;
        let length = arg.len() as u32;
        let is_value = self.verb == Verb::Set && self.args % 2 == 1;
        if is_value {
            summary.longest_value = summary.longest_value.max(length);
        } else {
            // The common prefix is a part of the first name, and each further name may shorten it.
            let known = if self.args == 0 { length } else { summary.prefix_bytes };
            let prefix = &self.list[LENGTH_BYTES..][..known as usize];
            summary.prefix_bytes =
                prefix.iter().zip(arg).take_while(|(a, b)| a == b).count() as u32;
            summary.longest_name = summary.longest_name.max(length);
        }
        self.args += 1;
    }

    /// Returns the command for database 0, or an error if the last name lacks its value.
    pub fn finish(self) -> Result<Many, Malformed> {
        let Self { verb, list, args, summary } = self;
        if !args.is_multiple_of(verb.words_per_key()) {
            return Err(Malformed("a list of keys ends early"));
        }
        let summary = Summary { keys: (args / verb.words_per_key()) as u32, ..summary };
        Ok(Many { verb, db: 0, list: list.into(), summary })
    }
}

/// One command that is applied to many keys of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Many {
    verb: Verb,
    db: u8,
    summary: Summary,
    list: Bytes,
}

impl Many {
    /// Makes the command of its names. For `Set`, each has to be followed by its value.
    pub fn new<'a>(
        verb: Verb,
        db: u8,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Self, Malformed> {
        let mut packer = Packer::new(verb, 0);
        for arg in args {
            packer.push(arg);
        }
        Ok(packer.finish()?.in_db(db))
    }

    /// Returns the same command for the keys of another database.
    pub fn in_db(&self, db: u8) -> Self {
        Self { db, ..self.clone() }
    }

    /// Returns the command with a stand-in for its list; see
    /// [`encode_around`](crate::util::encoding::encode_around). It is only good for being encoded.
    pub fn with_stand_in(&self, list: Bytes) -> Self {
        Self { list, ..*self }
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
        self.summary.keys as usize
    }

    /// The lengths of the longest name and of the longest value.
    pub fn longest(&self) -> [usize; 2] {
        [self.summary.longest_name as usize, self.summary.longest_value as usize]
    }

    /// The longest prefix that all names have in common.
    pub fn common_prefix(&self) -> &[u8] {
        let Some((first_name, _)) = self.next_key(&mut 0) else { return &[] };
        first_name.get(..self.summary.prefix_bytes as usize).unwrap_or(&[])
    }

    /// The length of all names and values together.
    pub fn content_bytes(&self) -> usize {
        self.list.len() - LENGTH_BYTES * self.verb.words_per_key() * self.count()
    }

    /// Returns the name and the value at an offset of the list, and advances the offset. The first
    /// key is at 0. The value is empty unless the verb is `Set`.
    #[inline]
    pub fn next_key(&self, at: &mut usize) -> Option<(&[u8], &[u8])> {
        let mut rest = self.list.get(*at..)?;
        let mut next_arg = |longest: u32| {
            let (length, after_length) = rest.split_first_chunk()?;
            let length = u32::from_le_bytes(*length);
            if length > longest {
                return None;
            }
            let (arg, after_arg) = after_length.split_at_checked(length as usize)?;
            rest = after_arg;
            Some(arg)
        };

        let name = next_arg(self.summary.longest_name)?;
        let value =
            if self.verb == Verb::Set { next_arg(self.summary.longest_value)? } else { &[] };
        *at = self.list.len() - rest.len();
        Some((name, value))
    }
}

impl Wire for Many {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.verb, self.db, self.summary).encode(buffer);
        self.list.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (verb, db, summary) = Wire::decode(reader)?;
        let many = Self { verb, db, summary, list: reader.bytes()? };

        if db >= super::DATABASES {
            return Err(Malformed("there is no such database"));
        }
        if many.count() > many.list.len() / LENGTH_BYTES / verb.words_per_key() {
            return Err(Malformed("a count exceeds its input"));
        }
        Ok(many)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(verb: Verb, args: &str) -> Many {
        Many::new(verb, 1, args.split(' ').map(str::as_bytes)).unwrap()
    }

    fn decode(many: &Many) -> Result<Many, Malformed> {
        Many::decode(&mut Reader::new(many.encoded().into()))
    }

    fn names(many: &Many) -> Vec<&[u8]> {
        let mut at = 0;
        std::iter::from_fn(|| many.next_key(&mut at)).map(|(name, _)| name).collect()
    }

    #[test]
    fn a_list_is_measured_and_must_be_complete() {
        let many = pack(Verb::Set, "ab value abc ");
        assert_eq!((many.count(), many.longest(), many.content_bytes()), (2, [3, 5], 10));
        assert_eq!(decode(&many), Ok(many));
        assert!(Many::new(Verb::Set, 1, [&b"name"[..]].into_iter()).is_err());
    }

    #[test]
    fn the_common_prefix_is_that_of_all_names() {
        for (verb, args, prefix) in [
            (Verb::Delete, "app:1", "app:1"),
            (Verb::Delete, "app:12 app:1 app:13", "app:1"),
            (Verb::Delete, "app:1 other app:2", ""),
            (Verb::Delete, " app", ""),
            (Verb::Set, "app:1 other app:2 app:1", "app:"),
        ] {
            assert_eq!(pack(verb, args).common_prefix(), prefix.as_bytes(), "{args}");
        }
    }

    /// The limits are checked against the summary, so no argument may exceed it.
    #[test]
    fn a_list_ends_where_it_contradicts_its_summary() {
        let many = pack(Verb::Set, "a v b long cc v");
        let with = |summary| decode(&Many { summary, ..many.clone() });
        assert_eq!(names(&with(Summary { longest_name: 1, ..many.summary }).unwrap()).len(), 2);
        assert_eq!(names(&with(Summary { longest_value: 3, ..many.summary }).unwrap()), [b"a"]);
        assert_eq!(with(Summary { prefix_bytes: 9, ..many.summary }).unwrap().common_prefix(), b"");
        assert!(with(Summary { keys: 5, ..many.summary }).is_err());
        assert!(decode(&many.in_db(16)).is_err());

        let cut = many.with_stand_in(many.list().slice(..many.list().len() - 1));
        assert_eq!(names(&decode(&cut).unwrap()), [b"a", b"b"]);
    }
}
