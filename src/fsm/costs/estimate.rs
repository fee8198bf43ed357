//! Estimates how many bytes of strings a batch changes, so that too many are refused up front.
//!
//! The time to copy or change a value depends on its size when the batch is applied. That size
//! isn't known yet. It is at most the current size plus everything that is written before, and
//! never more than [`GROWN_VALUE_BYTES`]. The size of a batch says little about its work: a small
//! batch can copy a large value ten thousand times.

use crate::fsm::data::store::Store;
use crate::fsm::entries::command::{DECIMAL_BYTES, INTEGER_BYTES};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::request::{Batch, Command, Key};

/// How many bytes of existing values a batch copies or changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkEstimate {
    /// Bytes of values that have to be written again, or hashed.
    pub altered_bytes: u64,
}

impl WorkEstimate {
    /// Estimates the work of a batch on the present values.
    pub fn of(batch: &Batch, store: &Store) -> Self {
        let (mut estimate, mut written_bytes) = (Self::default(), 0);
        let size_of = |key: &Key, written_bytes: u64| {
            let now = store.find(key).map_or(0, |item| item.string_len() as u64);
            now.saturating_add(written_bytes).min(GROWN_VALUE_BYTES as u64)
        };
        // Values that the batch itself writes before a comparison are not counted. Otherwise each
        // of a thousand small values would count as much as all of them together. If this makes the
        // estimate too low, the limit of the entry applies.
        for command in &batch.commands {
            command.each_condition(&mut |key, condition| {
                if condition.hashes() {
                    estimate.altered_bytes += size_of(key, 0);
                }
            });
        }
        for command in batch.commands.iter().flat_map(Command::steps) {
            let altered_bytes = match command {
                Command::Copy { from: key, .. }
                | Command::Rename { from: key, .. }
                | Command::Append { key, .. }
                | Command::SetRange { key, .. } => size_of(key, written_bytes),
                Command::Operation(operation) if operation.definition().scans_values => {
                    operation.keys().iter().map(|key| size_of(key, written_bytes)).sum()
                }
                _ => 0,
            };
            estimate.altered_bytes += altered_bytes;
            command.each_value(&mut |value| written_bytes += value.len() as u64);
            written_bytes += match command {
                // The value can be copied again under its new name.
                Command::Copy { .. } | Command::Rename { .. } => altered_bytes,
                Command::SetRange { offset, .. } => u64::from(*offset),
                Command::Many(many) => many.longest()[1] as u64,
                Command::Increment { .. } => INTEGER_BYTES,
                Command::IncrementFloat { .. } => DECIMAL_BYTES,
                Command::Operation(operation) => operation.growth_bytes().unwrap_or(0),
                _ => 0,
            };
        }
        estimate
    }
}
