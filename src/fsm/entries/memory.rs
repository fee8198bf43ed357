//! The memory settings of the cluster, which are a part of the state from format 2 on.
//!
//! ```text
//! settings | values | flags | machine_bytes u64 |
//! values   | 0, or 1 and maxmemory u64 | policy u8 |      and the same for the flags
//! ```

use crate::request::{MemoryLimit, MemoryValues};
use crate::util::encoding::{Malformed, Reader, WireEnum, wire_structs};

/// The memory settings of the cluster, and what they were derived from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySettings {
    /// `maxmemory` and `maxmemory-policy`.
    pub values: MemoryValues,
    /// The flags that the cluster has last taken over. Without them, a restart with the same flags
    /// would undo a CONFIG SET.
    pub flags: MemoryValues,
    /// The limit of the smallest machine that can hold the data set.
    pub machine_bytes: u64,
}

wire_structs! {
    MemorySettings { values, flags, machine_bytes }
}

impl MemorySettings {
    /// Whether a machine's limit would evict or refuse at once. A limit that is in force stays so,
    /// although the data set exceeds it for a moment while keys are evicted.
    pub(crate) fn is_too_small(self, machine_bytes: u64, held_bytes: u64) -> bool {
        machine_bytes < self.machine_bytes && machine_bytes <= held_bytes
    }

    /// The limit that is in force.
    pub fn limit(&self) -> MemoryLimit {
        let bytes = self.values.bytes.unwrap_or(u64::MAX).min(self.machine_bytes);
        MemoryLimit { bytes, eviction: self.values.eviction }
    }

    /// Takes over the flags and the machine's limit of a leader's entry. A value changes only with
    /// its flag, because a CONFIG SET may have been applied since the leader proposed the entry.
    pub(in crate::fsm) fn updated(mut self, Self { flags, machine_bytes, .. }: Self) -> Self {
        if flags.bytes != self.flags.bytes {
            self.values.bytes = flags.bytes;
        }
        if flags.eviction != self.flags.eviction {
            self.values.eviction = flags.eviction;
        }
        Self { flags, machine_bytes, ..self }
    }

    /// The part of the state hash. It is a part of the format.
    pub(in crate::fsm) fn hash(&self) -> u64 {
        let bytes = |values: MemoryValues| values.bytes.unwrap_or(0);
        let policies = [self.values.eviction, self.flags.eviction].map(|policy| {
            // Most entries with a call compute this hash, so the number isn't read from a buffer.
            let mut number = 0;
            policy.encode_after(&mut Vec::new(), |_, head| number = head);
            number
        });
        let policies = u16::from_le_bytes(policies).into();

        crate::fsm::data::hash::words([
            bytes(self.values),
            bytes(self.flags),
            policies,
            self.machine_bytes,
        ])
    }
}
