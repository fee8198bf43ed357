//! The settings of the cluster that CONFIG SET changes.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::MemoryChange;
use crate::util::encoding::{Malformed, Reader, Wire, wire_options, wire_structs};

/// The minimum time for which a follower waits for a silent leader. All nodes of a cluster use the
/// same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTimeout(u32);

impl ElectionTimeout {
    /// The possible values, in milliseconds.
    pub const RANGE_MS: RangeInclusive<u32> = 300..=10_000;

    /// Returns `None` for a value outside of [`Self::RANGE_MS`].
    pub fn from_millis(millis: u32) -> Option<Self> {
        Self::RANGE_MS.contains(&millis).then_some(Self(millis))
    }

    /// The timeout in milliseconds.
    pub fn millis(self) -> u32 {
        self.0
    }

    /// The timeout as a duration.
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0.into())
    }
}

impl Wire for ElectionTimeout {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Self::from_millis(reader.u32()?).ok_or(Malformed("an election timeout is out of range"))
    }
}

wire_options!(ElectionTimeout);

/// A change of the cluster's settings. Those that it doesn't name stay as they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The memory limit and the eviction policy.
    pub memory: MemoryChange,
    /// The election timeout.
    pub election_timeout: Option<ElectionTimeout>,
}

wire_structs! {
    SettingsChange { memory, election_timeout }
}

impl SettingsChange {
    /// The effect of this change and a later one together.
    pub fn followed_by(self, later: Self) -> Self {
        let bytes = later.memory.bytes.or(self.memory.bytes);
        let eviction = later.memory.eviction.or(self.memory.eviction);
        let election_timeout = later.election_timeout.or(self.election_timeout);
        Self { memory: MemoryChange { bytes, eviction }, election_timeout }
    }
}

impl From<MemoryChange> for SettingsChange {
    fn from(memory: MemoryChange) -> Self {
        Self { memory, election_timeout: None }
    }
}
