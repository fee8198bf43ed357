//! The conditions under which a command is executed.

use bytes::Bytes;

use super::key::Key;

/// What must be true of a key for a command to be executed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// Always true.
    Always,
    /// The key is absent (NX).
    IfAbsent,
    /// The key exists (XX).
    IfPresent,
    /// The key exists and has exactly this value.
    IfValue(Bytes),
    /// The key has this version. Version 0 means that it is absent.
    IfVersion(u64),
    /// The key is absent or has another value.
    UnlessValue(Bytes),
    /// The key exists and its value has this digest, a 64-bit XXH3 hash.
    IfDigest(u64),
    /// The key is absent or its value has another digest.
    UnlessDigest(u64),
}

impl Condition {
    /// Whether the condition compares the key's value or its digest.
    pub(crate) fn reads_value(&self) -> bool {
        matches!(
            self,
            Self::IfValue(_) | Self::UnlessValue(_) | Self::IfDigest(_) | Self::UnlessDigest(_)
        )
    }

    /// The value to compare with, if there is one.
    pub(crate) fn value(&self) -> Option<&Bytes> {
        match self {
            Self::IfValue(value) | Self::UnlessValue(value) => Some(value),
            _ => None,
        }
    }

    /// Whether checking the condition means hashing the key's value.
    pub fn hashes(&self) -> bool {
        matches!(self, Self::IfDigest(_) | Self::UnlessDigest(_))
    }
}

/// What must be true of a key's current expiry time for an `ExpireOnly` to change it. A key without
/// an expiry time counts as one that expires later than any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Only {
    /// The key has no expiry time (NX).
    IfNone,
    /// The key has an expiry time (XX).
    IfAny,
    /// The new expiry time is later (GT).
    IfLater,
    /// The new expiry time is earlier (LT).
    IfEarlier,
    /// The key has an expiry time, and the new one is earlier (XX LT).
    IfAnyAndEarlier,
}

/// A test of a `When` or a `Chain`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Test {
    /// The key to test.
    pub key: Key,
    /// The condition that the key must meet.
    pub condition: Condition,
}
