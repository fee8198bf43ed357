//! Keys, and the times at which they expire.

use bytes::Bytes;

/// The number of databases. They are numbered from 0 to 15.
pub const DATABASES: u8 = 16;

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
}

/// The time at which a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// Never. An existing deadline is removed.
    Never,
    /// As before the command.
    Keep,
    /// This many milliseconds after the command is applied.
    AfterMs(u64),
    /// At this log time, in milliseconds since 1970.
    AtMs(u64),
    /// This many milliseconds later than before, or earlier if the number is negative. A key
    /// without a deadline stays without one.
    LaterMs(i64),
}
