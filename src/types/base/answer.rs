//! The answers to commands on keys.

use bytes::Bytes;

use super::value::Value;
use crate::types::collection::Kind;

/// The size that an answer counts for besides its content. A part of the log's format.
pub(crate) const ANSWER_BYTES: usize = 48;

/// The answer to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The command was executed, and there is nothing to return.
    Done,
    /// `Set` has stored the value.
    Stored {
        /// The key's new version, which rises with each write.
        version: u64,
    },
    /// The condition of a `Set` was not met, so nothing was stored.
    NotStored {
        /// The key's current version, or 0 if the key is absent.
        version: u64,
    },
    /// The value of a key, or `None` if the key is absent.
    Item(Option<Item>),
    /// A count, a flag (0 or 1) or a number.
    Integer(i64),
    /// The time at which a key expires.
    Ttl(Ttl),
    /// Names of keys that a `Scan` found.
    Names {
        /// The cursor for the next call, or 0 if the scan is complete.
        cursor: u64,
        /// The names.
        names: Vec<Bytes>,
    },
    /// The answers of a `When` or a `Chain`, or `None` if one of its tests failed.
    Nested(Option<Vec<Answer>>),
    /// The command had no effect because of the stored data or a limit.
    Failed(Failure),
    /// The reply of a call or an operation, which can be an error.
    Value(Value),
    /// `Get` has found a value that isn't a string. This ends a `Chain`.
    Collection(Collection),
}

impl Answer {
    /// The version of the key that a `Get` has found, or 0.
    pub(crate) fn version(&self) -> u64 {
        match self {
            Self::Item(Some(Item { version, .. }))
            | Self::Collection(Collection { version, .. }) => *version,
            _ => 0,
        }
    }

    /// Roughly how many bytes the answer takes, in memory or encoded.
    pub fn size_bytes(&self) -> usize {
        let more = match self {
            Self::Item(Some(item)) => item.value.len(),
            Self::Names { names, .. } => {
                names.iter().map(|name| size_of_val(name) + name.len()).sum()
            }
            Self::Nested(Some(answers)) => answers.iter().map(Self::size_bytes).sum(),
            Self::Value(value) => value.size_bytes(),
            _ => 0,
        };
        ANSWER_BYTES + more
    }
}

/// A value with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The stored bytes.
    pub value: Bytes,
    /// The key's version, which rises with each write.
    pub version: u64,
}

/// The facts about a value that isn't a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Collection {
    /// The type.
    pub kind: Kind,
    /// The reply to OBJECT ENCODING.
    pub encoding: Encoding,
    /// The key's version, which rises with each write.
    pub version: u64,
    /// The memory that the key counts for.
    pub memory_bytes: u64,
}

/// The way in which Redis would store a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the names that Redis documents")]
#[non_exhaustive]
pub enum Encoding {
    Listpack,
    ListpackEx,
    Intset,
    Hashtable,
    Quicklist,
    Skiplist,
    Stream,
}

/// The answer to `Ttl` or `Deadline`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// The key doesn't exist.
    Absent,
    /// The key doesn't expire.
    Never,
    /// For `Ttl`, the milliseconds until the key expires, at least 1. For `Deadline`, the time at
    /// which it expires, in milliseconds since 1970.
    Ms(u64),
}

/// Why a command had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// `Increment` of a value that is not a 64-bit decimal integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// The result of an `Increment` would not fit into 64 bits.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// The time of expiry is too far in the future to be represented.
    #[error("invalid expire time")]
    InvalidExpiry,
    /// `IncrementFloat` of a value, or by a number, that is not a decimal number up to 10^20. A
    /// result above 10^20 gives this error, too.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The new value would exceed the maximum length.
    #[error("string exceeds maximum allowed size")]
    TooLong,
    /// The batch has copied or changed as many bytes as one batch may.
    #[error("too much work for one batch or transaction")]
    TooMuch,
    /// `Rename` or `Copy` of a key that doesn't exist.
    #[error("no such key")]
    NoSuchKey,
    /// A command on strings has found a value of another type.
    #[error("the key holds a value that is not a string")]
    WrongType,
}
