//! The slots that have keys, so that a scan of a small database doesn't look at each empty slot.

use crate::fsm::data::key_hash::SLOTS;

const WORD_BITS: usize = u64::BITS as usize;

/// A set of slots, with a bit for each.
#[derive(Debug)]
pub(super) struct Occupied(Vec<u64>);

impl Occupied {
    pub(super) fn none() -> Self {
        Self(vec![0; SLOTS / WORD_BITS])
    }

    pub(super) fn insert(&mut self, slot: usize) {
        self.0[slot / WORD_BITS] |= 1 << (slot % WORD_BITS);
    }

    pub(super) fn remove(&mut self, slot: usize) {
        self.0[slot / WORD_BITS] &= !(1 << (slot % WORD_BITS));
    }

    /// The first slot of the set that isn't below `start`, or [`SLOTS`] if there is none.
    pub(super) fn first_from(&self, start: usize) -> usize {
        let mut wanted = u64::MAX << (start % WORD_BITS);
        for (number, word) in self.0.iter().enumerate().skip(start / WORD_BITS) {
            if word & wanted != 0 {
                return number * WORD_BITS + (word & wanted).trailing_zeros() as usize;
            }
            wanted = u64::MAX;
        }
        SLOTS
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn the_next_slot_is_that_of_a_sorted_set() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut occupied = Occupied::none();
        let mut model = BTreeSet::new();
        for step in 0..20_000 {
            let start = rng.random_range(0..SLOTS);
            let next = model.range(start..).next().copied();
            assert_eq!(occupied.first_from(start), next.unwrap_or(SLOTS), "step {step}");
            if let Some(slot) = next.filter(|_| rng.random_ratio(2, 5)) {
                occupied.remove(slot);
                model.remove(&slot);
            } else {
                occupied.insert(start);
                model.insert(start);
            }
        }
        assert_eq!(occupied.first_from(SLOTS), SLOTS);
    }
}
