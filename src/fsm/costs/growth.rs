//! Estimates from a write alone, without the state, how many bytes it adds to the data set.

use std::ops::{AddAssign, SubAssign};

use crate::fsm::data::item::OVERHEAD_BYTES;
use crate::fsm::entries::command::{Action, DECIMAL_BYTES, INTEGER_BYTES};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::fsm::sessions::SESSION_BYTES;
use crate::request::shards::Change;
use crate::request::{Batch, Call, Command, Verb};
use crate::types::Flags;

/// The memory that an argument is expected to take in a row, besides its bytes and its length.
const ARG_BYTES: u64 = 16;

/// By how much an action may increase the size of the data set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Growth {
    /// The increase to be expected. Keys are evicted for it.
    pub likely_bytes: u64,
    /// An upper bound, whatever the writes before the action do.
    pub max_bytes: u64,
}

impl Growth {
    /// A growth that is known.
    pub(crate) const fn exactly(bytes: u64) -> Self {
        Self { likely_bytes: bytes, max_bytes: bytes }
    }
}

impl AddAssign for Growth {
    fn add_assign(&mut self, other: Self) {
        self.likely_bytes += other.likely_bytes;
        self.max_bytes += other.max_bytes;
    }
}

impl SubAssign for Growth {
    fn sub_assign(&mut self, other: Self) {
        self.likely_bytes -= other.likely_bytes;
        self.max_bytes -= other.max_bytes;
    }
}

impl Action {
    /// Estimates how many bytes the action adds to the data set. The values that a `Copy` copies
    /// are not included, because their size isn't known here.
    pub fn growth_bytes(&self) -> u64 {
        match self {
            Self::Tick | Self::Secure { .. } | Self::SetWallOffset(_) => 0,
            Self::UpdateMemory(_) | Self::Configure(_) => 0,
            Self::Run { batch, .. } | Self::Scripted { batch, .. } => growth_bytes(batch),
            Self::OpenSession(_) => SESSION_BYTES,
            Self::Shard(change) => match **change {
                Change::Piece { growth_bytes, .. } => growth_bytes,
                _ => 0,
            },
        }
    }
}

/// Estimates how many bytes a batch adds to the data set, in the units of
/// [`Fsm::memory_bytes`](crate::fsm::Fsm::memory_bytes), as if all of its keys were new. Reads,
/// deletes and changes of an expiry time count as 0, because they must be possible when memory is
/// full.
pub fn growth_bytes(batch: &Batch) -> u64 {
    batch.commands.iter().flat_map(Command::steps).map(growth_of).sum()
}

/// The part of [`growth_bytes`] that the arguments contain themselves.
pub(crate) fn argument_bytes(batch: &Batch) -> u64 {
    let steps = batch.commands.iter().flat_map(Command::steps);
    steps.map(|step| growth_of(step) - gap_bytes(step)).sum()
}

/// The zeros that SETRANGE writes in front of its part, if the string is absent.
pub(super) fn gap_bytes(command: &Command) -> u64 {
    match command {
        Command::SetRange { offset, .. } => u64::from(*offset).min(GROWN_VALUE_BYTES as u64),
        _ => 0,
    }
}

pub(super) fn growth_of(command: &Command) -> u64 {
    match command {
        Command::Set { key, value, .. } => OVERHEAD_BYTES + (key.name.len() + value.len()) as u64,
        Command::Append { key, value } => OVERHEAD_BYTES + (key.name.len() + value.len()) as u64,
        Command::SetRange { key, value, .. } => {
            OVERHEAD_BYTES + gap_bytes(command) + (key.name.len() + value.len()) as u64
        }
        Command::Increment { key, .. } => OVERHEAD_BYTES + key.name.len() as u64 + INTEGER_BYTES,
        Command::IncrementFloat { key, .. } => {
            OVERHEAD_BYTES + key.name.len() as u64 + DECIMAL_BYTES
        }
        Command::Call(call) => growth_by_args(call),
        Command::Copy { to, .. } => OVERHEAD_BYTES + to.name.len() as u64,
        // The difference between the lengths of both names.
        Command::Rename { from, to, .. } => to.name.len().saturating_sub(from.name.len()) as u64,
        Command::Operation(operation) => operation.growth_bytes().map_or(0, |bytes| {
            let written = operation.accesses().filter(|(_, access)| access.writes());
            bytes + written.map(|(key, _)| OVERHEAD_BYTES + key.name.len() as u64).sum::<u64>()
        }),
        Command::Many(many) if many.verb() == Verb::Set => {
            OVERHEAD_BYTES * many.count() as u64 + many.content_bytes() as u64
        }
        _ => 0,
    }
}

/// The memory that a call adds, estimated from its arguments alone.
fn growth_by_args(call: &Call) -> u64 {
    let args = call.args();
    let bytes = args.size_bytes() as u64 * 9 / 8 + args.len() as u64 * ARG_BYTES;
    if call.definition().has(Flags::GROWS) { OVERHEAD_BYTES + bytes } else { 0 }
}
