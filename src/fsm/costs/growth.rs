//! Estimates from a write alone, without the state, how many bytes it adds to the data set.

pub use super::forecast::Growth;
use super::strings::{gap_bytes, growth_of};
use crate::fsm::entries::command::Action;
use crate::fsm::sessions::SESSION_BYTES;
use crate::request::shards::Change;
use crate::request::{Batch, Command};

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

/// Estimates how many bytes a batch adds to the data set, by their
/// [weight](crate::fsm::data::item), as if all of its keys were new. Reads,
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
