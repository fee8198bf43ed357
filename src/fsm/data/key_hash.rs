//! The place of a key in the hash table: its slot, its leaf, and its position in a scan.

pub use crate::request::shards::{SLOTS, slot_of};

const HASH_BITS: u32 = 50;
const TAG_BITS: u32 = 16;

/// Where to look for a key: its slot (14 bits), then 50 bits of the hash of its name.
///
/// Two names can have the same `KeyHash`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(u64);

impl KeyHash {
    /// Combines the slot of a name with its hash.
    pub fn new(name: &[u8], hash: u64) -> Self {
        let hash = hash & ((1 << HASH_BITS) - 1);
        Self((slot_of(name) as u64) << HASH_BITS | hash)
    }

    /// Takes the slot from the hash too, as one of the first 64.
    pub(super) fn in_few_slots(hash: u64) -> Self {
        Self(hash >> 8)
    }

    /// The slot and the hash as one number.
    pub fn bits(self) -> u64 {
        self.0
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(super) fn slot(self) -> usize {
        (self.0 >> HASH_BITS) as usize
    }

    pub(in crate::fsm) fn has_slot_of(self, other: Self) -> bool {
        self.slot() == other.slot()
    }

    pub(super) fn tag(self) -> u16 {
        (self.0 >> (HASH_BITS - TAG_BITS)) as u16
    }

    pub(super) fn leaf(self, leaves: usize) -> usize {
        leaf_number(self.0 as usize, leaves)
    }

    /// The key's position in a scan of its slot.
    pub(super) fn scan_order(self) -> u32 {
        (self.0 as u32).reverse_bits()
    }
}

/// Returns which of `leaves` leaves a hash belongs to. That is the number in its low bits. If there
/// is no leaf with this number yet, its items are still in the leaf that will be split, whose
/// number lacks the highest bit.
pub fn leaf_number(hash: usize, leaves: usize) -> usize {
    let doubled = leaves.next_power_of_two();
    let leaf = hash & (doubled - 1);
    if leaf < leaves { leaf } else { leaf - doubled / 2 }
}
