//! The bound on the strings that a batch changes, in the form that released versions made public.
//! A leader uses `Demand`, which also counts the pending writes.

use super::demand::{Demand, Keys};
use super::sizes::KeySizes;
use crate::fsm::data::store::Store;
use crate::request::Batch;
use crate::util::format::Format;

/// How many bytes of existing values a batch copies or changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkEstimate {
    /// Bytes of values that have to be written again, or hashed.
    pub altered_bytes: u64,
}

impl WorkEstimate {
    /// Estimates the work of a batch on the present values.
    pub fn of(batch: &Batch, store: &Store) -> Self {
        let mut sizes = KeySizes::default();
        let mut demand = Demand::default();
        let format = Format::NEWEST;

        for command in &batch.commands {
            demand.add_tests(Keys { store, sizes: &sizes, format }, command);
            for step in command.steps() {
                demand.add(Keys { store, sizes: &sizes, format }, step);
                sizes.follow(store, format, step);
            }
        }
        Self { altered_bytes: demand.altered_bytes }
    }
}
