//! The memory settings of the cluster, which are a part of the state from format 2 on.
//!
//! ```text
//! settings | values | flags | machine_bytes u64 |
//! values   | 0, or 1 and maxmemory u64 | policy u8 |      and the same for the flags
//! ```

use crate::request::{MemoryLimit, MemoryValues};
use crate::util::encoding::{Malformed, Reader, Wire, WireEnum};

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
    /// The weight that the smallest volume holds, or 0 while that is unknown, as it is before format 7. It is
    /// encoded apart from the other fields.
    pub volume_bytes: u64,
}

impl Wire for MemorySettings {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.values, self.flags, self.machine_bytes).encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (values, flags, machine_bytes) = Wire::decode(reader)?;
        Ok(Self { values, flags, machine_bytes, volume_bytes: 0 })
    }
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

    /// The limit for the weight of the data set.
    pub fn weight_limit_bytes(&self) -> u64 {
        self.limit().bytes.max(self.volume_bytes)
    }

    /// By how much that exceeds the memory limit.
    #[inline]
    pub(crate) fn further_weight_bytes(&self) -> u64 {
        self.volume_bytes.saturating_sub(self.limit().bytes)
    }

    /// Takes over the flags and the limits of machines and volumes from a leader's entry. A value changes only with
    /// its flag, because a CONFIG SET may have been applied since the leader proposed the entry.
    pub(in crate::fsm) fn updated(mut self, new: Self) -> Self {
        let flags = new.flags;
        if flags.bytes != self.flags.bytes {
            self.values.bytes = flags.bytes;
        }
        if flags.eviction != self.flags.eviction {
            self.values.eviction = flags.eviction;
        }
        Self { values: self.values, ..new }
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

        let words = [bytes(self.values), bytes(self.flags), policies, self.machine_bytes];
        crate::fsm::data::hash::words(words) ^ self.volume_bytes
    }
}
