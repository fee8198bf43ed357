//! Keys, and the times at which they expire.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;

/// The number of databases. They are numbered from 0 to 15.
pub const DATABASES: u8 = 16;

/// The length up to which APPEND, SETRANGE or SETBIT extends a string. A part of the log's format.
pub const GROWN_VALUE_BYTES: usize = 16 << 20;

/// The database of scripts, functions, subscriptions and settings. Clients can't name its keys.
pub const HIDDEN: u8 = DATABASES;

/// The name of a key, with its database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The database, below [`DATABASES`].
    pub db: u8,
    /// The name, which may be empty.
    pub name: Bytes,
}

impl Key {
    /// A key in database 0.
    pub fn new(name: impl Into<Bytes>) -> Self {
        Self { db: 0, name: name.into() }
    }

    /// A hash that stands for this key in a table, because its name may be long. It is the same in
    /// every process of one binary, and is never stored or sent.
    pub(crate) fn fingerprint(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self)
    }
}

/// The time at which a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// Never. An existing expiry time is removed.
    Never,
    /// As before the command.
    Keep,
    /// This many milliseconds after the command is applied.
    AfterMs(u64),
    /// At this log time, in milliseconds since 1970.
    AtMs(u64),
    /// This many milliseconds later than before, or earlier if the number is negative. A key
    /// without an expiry time stays without one.
    LaterMs(i64),
}

/// The latest possible log time and expiry time. It is the largest number of a signed 64-bit clock.
pub const MAX_TIME_MS: u64 = i64::MAX as u64;

/// Turns a log time into a time of the wall clock, by the cluster's offset.
pub fn to_wall_ms(log_ms: u64, offset_ms: i64) -> u64 {
    log_ms.saturating_add_signed(offset_ms).min(MAX_TIME_MS)
}

/// Turns a time of the wall clock into a log time, by the cluster's offset.
pub fn to_log_ms(wall_ms: u64, offset_ms: i64) -> u64 {
    wall_ms.saturating_sub_signed(offset_ms).min(MAX_TIME_MS)
}

/// The longest name of a stored key. A scan takes a whole leaf of keys, and an entry expires dozens.
pub const KEY_BYTES: usize = 256 << 10;
