//! Some holes of each length, so that a new record can take the place of an old one.
//!
//! A cache that evicts a key for each new one, and collections that grow through the same sizes, then
//! need neither compaction nor fresh pages. The newest hole comes first, because it is probably still
//! in the CPU cache.

use super::Location;

/// The number of holes that are kept, of all lengths together. It exceeds the keys that a cache evicts
/// at once, which may all have one length.
const MAX_HOLES: usize = 16 << 10;

/// An empty list keeps the room for up to this many holes.
const KEPT_CAPACITY: usize = 16;

/// The place of a removed record.
#[derive(Debug)]
pub struct Hole {
    pub at: Location,
    /// The serial number that its block had when the record was removed.
    pub serial: u64,
}

/// Holes by their length, which is below [`LARGE_BYTES`](crate::fsm::data::item::LARGE_BYTES).
#[derive(Debug, Default)]
pub struct Holes {
    by_length: Vec<Vec<Hole>>,
    count: usize,
}

impl Holes {
    /// Remembers a hole. If there are too many, all earlier ones are left to compaction. Otherwise
    /// those of lengths that no longer occur would stay for ever.
    #[inline]
    pub fn add(&mut self, length: usize, hole: Hole) {
        if self.count == MAX_HOLES {
            *self = Self::default();
        }

        if length >= self.by_length.len() {
            self.by_length.resize_with(length + 1, Vec::new);
        }
        self.by_length[length].push(hole);
        self.count += 1;
    }

    /// Removes the newest usable hole of this length, and forgets the newer ones.
    #[inline]
    pub fn take(&mut self, length: usize, is_usable: impl Fn(&Hole) -> bool) -> Option<Hole> {
        let holes = self.by_length.get_mut(length)?;
        let known = holes.len();
        let found = std::iter::from_fn(|| holes.pop()).find(is_usable);
        self.count -= known - holes.len();

        // Each length could otherwise keep the room for the most holes that it has ever had.
        if holes.is_empty() && holes.capacity() > KEPT_CAPACITY {
            *holes = Vec::new();
        }
        found
    }
}
