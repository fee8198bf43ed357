//! The commands on keys.

mod size;

use std::ops::Range;

use bytes::Bytes;

use super::call::Call;
pub use super::condition::{Condition, Only, Test};
pub use super::key::{DATABASES, Expiry, Key};
use super::many::{Many, Verb};
use super::operation::{self, Operation};
use crate::types::collection::Kind;
use crate::util::format::Format;

#[cfg(doc)]
use super::Answer;

/// A command on one key, a few keys or a database.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Reads a key's value and version. The answer is [`Answer::Item`] or [`Answer::Collection`].
    Get(Key),
    /// Tells whether a key exists. The answer is [`Answer::Integer`], 0 or 1.
    Exists(Key),
    /// Reads the time until a key expires. The answer is [`Answer::Ttl`].
    Ttl(Key),
    /// Counts the keys of a database, without expired ones. The answer is [`Answer::Integer`].
    Count {
        /// The database.
        db: u8,
    },
    /// Counts the keys of a database that have a TTL. The answer is [`Answer::Integer`].
    CountExpiring {
        /// The database.
        db: u8,
    },
    /// Stores a value. The answer is [`Answer::Stored`] or [`Answer::NotStored`].
    Set {
        /// The key to write.
        key: Key,
        /// The new value.
        value: Bytes,
        /// The time at which the key expires.
        expiry: Expiry,
        /// If this is false, nothing is stored.
        condition: Condition,
    },
    /// Deletes a key. The answer is [`Answer::Integer`], the number of deleted keys.
    Delete(Key),
    /// Changes when an existing key expires. A time that is not in the future deletes the key.
    /// `Never` removes its expiry time, and `Keep` changes nothing.
    ///
    /// The answer is [`Answer::Integer`]: 1 if the key existed, else 0. With `Never` and `LaterMs`
    /// it is 1 only if the key had an expiry time.
    Expire {
        /// The key to change.
        key: Key,
        /// The time at which the key expires.
        expiry: Expiry,
    },
    /// Adds to a decimal integer. An absent key counts as 0, and an existing key keeps its expiry
    /// time. The answer is [`Answer::Integer`], the new value, or [`Answer::Failed`].
    Increment {
        /// The key to change.
        key: Key,
        /// The number to add. It can be negative.
        by: i64,
    },
    /// Deletes all keys of one database, or of all databases. The answer is [`Answer::Done`].
    Clear {
        /// The database, or `None` for all.
        db: Option<u8>,
    },
    /// Reads a key's expiry time. The answer is [`Answer::Ttl`], which holds the time in
    /// milliseconds since 1970 instead of the time that is left.
    Deadline(Key),
    /// Lists some keys of a database. A key that exists from the first to the last call of a scan
    /// is returned exactly once, even if other keys come and go in the meantime. The answer is
    /// [`Answer::Names`].
    Scan {
        /// The database.
        db: u8,
        /// The cursor from the previous answer, or 0 to begin.
        cursor: u64,
        /// Roughly how many keys to look at.
        count: u32,
        /// A glob pattern that the names must match, or `None` for all names.
        pattern: Option<Bytes>,
    },
    /// Appends to a value. An absent key counts as empty, and an existing key keeps its expiry
    /// time. The answer is [`Answer::Integer`], the new length, or [`Answer::Failed`].
    Append {
        /// The key to change.
        key: Key,
        /// The bytes to append.
        value: Bytes,
    },
    /// Overwrites a part of a value. If the part begins after the end of the value, zeros fill the
    /// gap. The key keeps its expiry time. Writing no bytes changes nothing, so it doesn't create a
    /// key. The answer is the same as for `Append`.
    SetRange {
        /// The key to change.
        key: Key,
        /// Where the part begins, in bytes.
        offset: u32,
        /// The bytes to write.
        value: Bytes,
    },
    /// Adds to a decimal number. An absent key counts as 0, and an existing key keeps its expiry
    /// time. The answer is [`Answer::Item`], the new value, or [`Answer::Failed`].
    IncrementFloat {
        /// The key to change.
        key: Key,
        /// The number to add, in decimal notation.
        by: Bytes,
    },
    /// Does the same as `Expire`, but only if the key's current expiry time allows it.
    ExpireOnly {
        /// The key to change.
        key: Key,
        /// The time at which the key expires. `Never` and `Keep` are not used here.
        expiry: Expiry,
        /// What must be true of the current expiry time.
        only: Only,
    },
    /// Renames a key. It keeps its expiry time. The answer is [`Answer::Integer`]: 1, or 0 if `to`
    /// exists and may not be replaced. If `from` is absent, it is [`Answer::Failed`].
    Rename {
        /// The old name.
        from: Key,
        /// The new name.
        to: Key,
        /// Whether an existing key `to` is replaced.
        replace: bool,
    },
    /// Copies a key, with its expiry time. The answer is the same as for `Rename`.
    Copy {
        /// The key to copy.
        from: Key,
        /// The name of the copy.
        to: Key,
        /// Whether an existing key `to` is replaced.
        replace: bool,
    },
    /// Executes commands if all tests succeed. None of the commands can be a `When` or a `Chain`.
    /// The answer is [`Answer::Nested`].
    When {
        /// The tests.
        tests: Vec<Test>,
        /// The commands.
        then: Vec<Command>,
    },
    /// Does the same as `When`, but stops after the first command that fails. The commands after it
    /// are not executed and have no answers.
    Chain {
        /// The tests.
        tests: Vec<Test>,
        /// The commands.
        then: Vec<Command>,
    },
    /// Executes INCREX. It can't be a part of a `When` or a `Chain`. The answer is [`Answer::Value`].
    Operation(Operation),
    /// Does the same with many keys. It can't be a part of a condition. It always goes through the
    /// log, even if it only reads, because only an entry can take several turns.
    Many(Many),
    /// Executes a command that is declared in [`call`](super::call). It can't be a part of a
    /// condition. The answer is [`Answer::Value`].
    Call(Call),
    /// Does the same as `Scan`, but lists only the keys of one type.
    ScanKind {
        /// The database.
        db: u8,
        /// The cursor from the previous answer, or 0 to begin.
        cursor: u64,
        /// Roughly how many keys to look at.
        count: u32,
        /// A glob pattern that the names must match, or `None` for all names.
        pattern: Option<Bytes>,
        /// The type.
        kind: Kind,
    },
    /// Reads a part of a value, and takes no time for the rest. The answer is [`Answer::Nested`]
    /// with two answers: that of `Get`, but with only this part of a string, and the whole length of
    /// that string as [`Answer::Integer`].
    Peek {
        /// The key to read.
        key: Key,
        /// The position of the first byte. A negative one counts from the end.
        from: i64,
        /// The position of the last byte, likewise.
        to: i64,
    },
    /// Chooses one key of a database, each with the same probability. The answer is
    /// [`Answer::Names`], without a name if the database is empty. Its cursor is 0, unless the command
    /// has met only expired keys, and has to be repeated with another seed.
    RandomKey {
        /// The database.
        db: u8,
        /// The number that decides the choice.
        seed: u64,
    },
}

/// The offsets of the bytes from one position to another in a string of this length, as GETRANGE
/// takes them.
pub(crate) fn offsets_between(from: i64, to: i64, length: usize) -> Range<usize> {
    if from < 0 && to < 0 && from > to {
        return 0..0;
    }

    let length = length as i64;
    let at = |position: i64| if position < 0 { position.saturating_add(length) } else { position };
    let first = at(from).max(0);
    // In Redis, an end before the first byte means the first byte.
    let last = at(to).max(0).min(length - 1);
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

/// Roughly the memory that a command, a test or a guard takes besides its names and values.
pub(super) const FIXED_BYTES: usize = 96;

impl Command {
    /// A `Set` without an expiry or a condition.
    pub fn set(key: Key, value: impl Into<Bytes>) -> Self {
        Self::Set { key, value: value.into(), expiry: Expiry::Never, condition: Condition::Always }
    }

    /// Reads a key and then writes it, as GETDEL does, unless it holds a collection.
    pub(crate) fn exchange(key: Key, write: Self) -> Self {
        Self::Chain { tests: Vec::new(), then: vec![Self::Get(key), write] }
    }

    /// Whether this is such an exchange. For the limits, it counts as its two commands.
    pub(crate) fn is_exchange(&self) -> bool {
        matches!(self, Self::Chain { tests, then }
            if tests.is_empty() && matches!(then[..], [Self::Get(_), _]))
    }

    /// Returns the single command at an offset of a `Many`, and advances the offset.
    pub fn next_of(many: &Many, at: &mut usize) -> Option<Self> {
        let (name, value) = many.next_key(at)?;
        let key = Key { db: many.db(), name: many.list().slice_ref(name) };
        Some(match many.verb() {
            Verb::Get => Self::Get(key),
            Verb::Exists => Self::Exists(key),
            Verb::Delete => Self::Delete(key),
            Verb::Set => Self::set(key, many.list().slice_ref(value)),
        })
    }

    /// Returns all single commands of a `Many`.
    pub fn all_of(many: &Many) -> impl Iterator<Item = Self> {
        let mut at = 0;
        std::iter::from_fn(move || Self::next_of(many, &mut at))
    }

    /// Whether this is a condition with a `Many` in it, which isn't allowed.
    pub fn nests_many(&self) -> bool {
        let is_many = |command: &Self| matches!(command, Self::Many(_));
        !is_many(self) && self.steps().iter().any(is_many)
    }

    /// Whether the command has to go through the log, as all do that can change data.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Get(_)
            | Self::Exists(_)
            | Self::Ttl(_)
            | Self::Deadline(_)
            | Self::Count { .. }
            | Self::CountExpiring { .. }
            | Self::Scan { .. }
            | Self::ScanKind { .. }
            | Self::RandomKey { .. }
            | Self::Peek { .. } => false,
            Self::Set { .. }
            | Self::Delete(_)
            | Self::Expire { .. }
            | Self::ExpireOnly { .. }
            | Self::Increment { .. }
            | Self::IncrementFloat { .. }
            | Self::Append { .. }
            | Self::SetRange { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::Clear { .. }
            | Self::Operation(_)
            | Self::Many(_) => true,
            Self::When { then, .. } | Self::Chain { then, .. } => then.iter().any(Self::is_write),
            Self::Call(call) => call.is_write(),
        }
    }

    /// Whether the command can change data. Unlike [`Self::is_write`], this is false for a long list
    /// of reads.
    pub(crate) fn changes_keys(&self) -> bool {
        match self {
            Self::Many(many) => matches!(many.verb(), Verb::Set | Verb::Delete),
            _ => self.is_write(),
        }
    }

    /// Whether the command has an absolute expiry time, by the wall clock. The time 0 doesn't
    /// count, because it has passed by every clock, and also stands for a negative TTL.
    pub(crate) fn has_absolute_expiry(&self) -> bool {
        let expiry = |step: &Self| match step {
            Self::Set { expiry, .. }
            | Self::Expire { expiry, .. }
            | Self::ExpireOnly { expiry, .. } => Some(*expiry),
            Self::Operation(operation) => Some(operation.expiry()),
            _ => None,
        };
        matches!(self, Self::Call(call) if call.has_absolute_expiry())
            || self.steps().iter().any(|step| matches!(expiry(step), Some(Expiry::AtMs(1..))))
    }

    /// The name in statistics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Get(_) | Self::Peek { .. } => "get",
            Self::Exists(_) => "exists",
            Self::Ttl(_) | Self::Deadline(_) => "ttl",
            Self::Count { .. } | Self::CountExpiring { .. } => "count",
            Self::Scan { .. } | Self::ScanKind { .. } | Self::RandomKey { .. } => "scan",
            Self::Set { .. } => "set",
            Self::Delete(_) => "delete",
            Self::Expire { .. } | Self::ExpireOnly { .. } => "expire",
            Self::Increment { .. } | Self::IncrementFloat { .. } => "increment",
            Self::Append { .. } => "append",
            Self::SetRange { .. } => "set_range",
            Self::Rename { .. } => "rename",
            Self::Copy { .. } => "copy",
            Self::Clear { .. } => "clear",
            Self::Many(_) => "batch",
            Self::When { .. } => "when",
            Self::Chain { .. } => "chain",
            Self::Operation(_) => operation::DECLARATION.name,
            Self::Call(call) => call.declaration().name,
        }
    }

    /// The cluster format that the command needs; [`Format::OLDEST`] if every cluster runs it.
    pub fn format(&self) -> Format {
        match self {
            Self::Call(call) => call.format(),
            Self::When { then, .. } | Self::Chain { then, .. } => {
                then.iter().map(Self::format).fold(Format::OLDEST, Format::max)
            }
            // All new commands are calls.
            _ => Format::OLDEST,
        }
    }

    /// Calls `see` for each key that the command or one of its parts names. The keys of a `Many`
    /// are left out; see [`Command::next_of`].
    pub fn each_key<'a>(&'a self, see: &mut dyn FnMut(&'a Key)) {
        match self {
            Self::Get(key)
            | Self::Exists(key)
            | Self::Ttl(key)
            | Self::Deadline(key)
            | Self::Delete(key)
            | Self::Set { key, .. }
            | Self::Expire { key, .. }
            | Self::ExpireOnly { key, .. }
            | Self::Increment { key, .. }
            | Self::IncrementFloat { key, .. }
            | Self::Append { key, .. }
            | Self::Peek { key, .. }
            | Self::SetRange { key, .. }
            | Self::Operation(Operation { key, .. }) => see(key),
            Self::Call(call) => {
                for (key, _) in call.keys() {
                    see(key);
                }
            }
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => {
                see(from);
                see(to);
            }
            Self::When { tests, then } | Self::Chain { tests, then } => {
                for test in tests {
                    see(&test.key);
                }
                for command in then {
                    command.each_key(see);
                }
            }
            Self::Count { .. }
            | Self::CountExpiring { .. }
            | Self::Scan { .. }
            | Self::Clear { .. }
            | Self::ScanKind { .. }
            | Self::RandomKey { .. }
            | Self::Many(_) => {}
        }
    }

    /// Calls `see` for each key that counts as a hit or a miss, as in Redis: those that the command
    /// reads or compares, and not those that it only writes. The keys of a `Many` are left out.
    pub(crate) fn each_read_key<'a>(&'a self, see: &mut dyn FnMut(&'a Key)) {
        match self {
            Self::Get(key)
            | Self::Exists(key)
            | Self::Ttl(key)
            | Self::Deadline(key)
            | Self::Peek { key, .. }
            | Self::Copy { from: key, .. } => see(key),
            Self::Set { key, condition, .. } if condition.reads_value() => see(key),
            Self::Call(call) => {
                for key in call.read_keys() {
                    see(key);
                }
            }
            Self::When { tests, then } | Self::Chain { tests, then } => {
                for test in tests.iter().filter(|test| test.condition.reads_value()) {
                    see(&test.key);
                }
                for command in then {
                    command.each_read_key(see);
                }
            }
            _ => {}
        }
    }

    /// Whether the command has such a key, even in a `Many`.
    pub(crate) fn has_read_key(&self) -> bool {
        let mut has_key = matches!(self, Self::Many(_)) && !self.changes_keys();
        self.each_read_key(&mut |_| has_key = true);
        has_key
    }

    /// The database and the name of the first key, for [`Expected`](super::Expected). Only frequent
    /// commands have one.
    pub(crate) fn expected_key(&self) -> Option<(u8, &[u8])> {
        let key = match self {
            Self::Get(key)
            | Self::Delete(key)
            | Self::Set { key, .. }
            | Self::Expire { key, .. }
            | Self::Increment { key, .. } => key,
            Self::Call(call) => {
                let (key, _) = call.named_keys().first()?;
                key
            }
            _ => return None,
        };
        Some((key.db, &key.name))
    }

    /// Whether the answer has the names of keys, whose size isn't known in advance.
    pub(crate) fn lists_names(&self) -> bool {
        matches!(self, Self::Scan { .. } | Self::ScanKind { .. } | Self::RandomKey { .. })
    }

    /// The database of a command that isn't about single keys, or `None` if it is about all of
    /// them. For a `When` or a `Chain`, ask its [steps](Self::steps).
    pub fn database(&self) -> Option<u8> {
        match self {
            Self::Count { db }
            | Self::CountExpiring { db }
            | Self::Scan { db, .. }
            | Self::ScanKind { db, .. }
            | Self::RandomKey { db, .. } => Some(*db),
            Self::Clear { db } => *db,
            _ => None,
        }
    }

    /// Calls `see` for each value in the command, including values that are only compared.
    pub fn each_value<'a>(&'a self, see: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Set { value, condition, .. } => {
                see(value);
                if let Some(compared) = condition.value() {
                    see(compared);
                }
            }
            Self::Append { value, .. } | Self::SetRange { value, .. } => see(value),
            Self::IncrementFloat { by, .. } => see(by),
            Self::Scan { pattern: Some(pattern), .. }
            | Self::ScanKind { pattern: Some(pattern), .. } => see(pattern),
            Self::When { tests, then } | Self::Chain { tests, then } => {
                for compared in tests.iter().filter_map(|test| test.condition.value()) {
                    see(compared);
                }
                for command in then {
                    command.each_value(see);
                }
            }
            _ => {}
        }
    }

    /// The commands inside a `When` or a `Chain`. Any other command is its own only step.
    pub fn steps(&self) -> &[Self] {
        match self {
            Self::When { then, .. } | Self::Chain { then, .. } => then,
            command => std::slice::from_ref(command),
        }
    }

    /// Calls `see` for each condition in the command, with the key that it is about.
    pub fn each_condition<'a>(&'a self, see: &mut dyn FnMut(&'a Key, &'a Condition)) {
        match self {
            Self::Set { key, condition, .. } => see(key, condition),
            Self::When { tests, then } | Self::Chain { tests, then } => {
                for test in tests {
                    see(&test.key, &test.condition);
                }
                for command in then {
                    command.each_condition(see);
                }
            }
            _ => {}
        }
    }
}
