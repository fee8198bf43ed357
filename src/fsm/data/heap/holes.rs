//! Some holes of each length, so that a new record can take the place of an old one.
//!
//! A cache that evicts a key for each new one, and collections that grow through the same sizes, then
//! need neither compaction nor fresh pages. The newest hole comes first, because it is probably still
//! in the CPU cache.

use super::Location;

/// The number of holes that are kept for one length. Further ones are left to compaction.
const HOLES_PER_LENGTH: usize = 16;

/// The place of a removed record.
#[derive(Debug)]
pub struct Hole {
    pub at: Location,
    /// The serial number that its block had when the record was removed.
    pub serial: u64,
}

/// Holes by their length, which is below [`LARGE_BYTES`](crate::fsm::data::item::LARGE_BYTES).
#[derive(Debug, Default)]
pub struct Holes(Vec<Vec<Hole>>);

impl Holes {
    /// Remembers a hole, unless there are enough of this length.
    #[inline]
    pub fn add(&mut self, length: usize, hole: Hole) {
        if length >= self.0.len() {
            self.0.resize_with(length + 1, Vec::new);
        }
        if self.0[length].len() < HOLES_PER_LENGTH {
            self.0[length].push(hole);
        }
    }

    /// Removes the newest usable hole of this length, and forgets the newer ones.
    #[inline]
    pub fn take(&mut self, length: usize, is_usable: impl Fn(&Hole) -> bool) -> Option<Hole> {
        let holes = self.0.get_mut(length)?;
        std::iter::from_fn(|| holes.pop()).find(is_usable)
    }
}
