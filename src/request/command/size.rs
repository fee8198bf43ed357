//! The size of a command: its parts, its work and its memory.

use super::{Command, Condition, FIXED_BYTES};
use crate::request::operation::OPTIONS_BYTES;

impl Command {
    /// At least this much of a command's [size](Self::size_bytes) is only in memory, and not in its
    /// entry. Limits on bytes leave it out, because the limit on parts bounds it.
    pub(crate) const UNENCODED_BYTES: usize = 64;

    /// The number of commands and tests in the command, itself included. A call counts once
    /// for each of its keys.
    pub fn parts(&self) -> usize {
        match self {
            Self::When { tests, then } | Self::Chain { tests, then } => {
                usize::from(!self.is_exchange()) + tests.len() + then.len()
            }
            Self::Call(call) => call.keys().len().max(1),
            _ => 1,
        }
    }

    /// Roughly how many keys the command looks up.
    pub fn work(&self) -> usize {
        match self {
            // Scanning eight keys takes about as long as looking up one.
            Self::Scan { count, .. } | Self::ScanKind { count, .. } => *count as usize / 8,
            Self::Many(many) => many.count(),
            _ => self.parts(),
        }
    }

    /// Roughly how many bytes the command needs in memory.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        // This is asked several times for each request, so the most frequent ones come first.
        match self {
            Self::Get(key) | Self::Increment { key, .. } => FIXED_BYTES + key.name.len(),
            Self::Set { key, value, condition: Condition::Always, .. } => {
                FIXED_BYTES + key.name.len() + value.len()
            }
            Self::Call(call) => {
                let key_bytes: usize = call.keys().iter().map(|(key, _)| key.name.len()).sum();
                FIXED_BYTES * self.parts() + key_bytes + call.args().size_bytes()
            }
            _ => self.size_of_parts(),
        }
    }

    /// An upper bound for the size of the command in an entry. It is exact for a call.
    pub(crate) fn encoded_bytes_at_most(&self) -> usize {
        /// The kind of command, the database, the version of RESP, and the length of the arguments.
        const CALL_HEAD_BYTES: usize = 7;

        match self {
            Self::Call(call) => CALL_HEAD_BYTES + call.args().size_bytes(),
            _ => self.size_bytes() - Self::UNENCODED_BYTES,
        }
    }

    fn size_of_parts(&self) -> usize {
        let mut bytes = FIXED_BYTES * self.parts();
        self.each_key(&mut |key| bytes += key.name.len());
        self.each_value(&mut |value| bytes += value.len());
        match self {
            Self::Many(many) => bytes + many.list().len(),
            Self::Operation(_) => bytes + OPTIONS_BYTES,
            _ => bytes,
        }
    }
}
