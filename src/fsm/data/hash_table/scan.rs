//! Lists the items of a database in steps, for SCAN and KEYS.

use super::{Slots, extra_weight};
use crate::fsm::data::item::Item;
use crate::fsm::data::key_hash::leaf_number;

/// Of the 2^32 positions in the scan of a slot, returns how many belong to a leaf.
fn leaf_span(number: usize, leaves: usize) -> u64 {
    let doubled = leaves.next_power_of_two();
    let is_split = number >= doubled / 2 || number + doubled / 2 < leaves;
    let parts = if is_split { doubled } else { doubled / 2 };
    (1 << HASH_BITS) / parts.max(1) as u64
}

/// The number of bits below the slot in a cursor.
const HASH_BITS: u32 = 32;

impl Slots {
    /// Calls `show` for about `count` items, beginning at a cursor. Returns the next cursor. The
    /// cursor 0 means the beginning, and at the end of a scan it is returned.
    ///
    /// ```text
    /// cursor | slot, 14 bits | the lowest 32 bits of the name's hash, in reverse order |
    /// ```
    ///
    /// The low bits of a hash are the number of its leaf. In reverse order they are the highest
    /// bits, so each leaf is a range of cursors. If a leaf is split, each half gets a half of its
    /// range. So leaves may be split and merged between two calls: everything before the cursor has
    /// been shown, and nothing after it.
    pub fn scan(&self, mut cursor: u64, count: u32, mut show: impl FnMut(Item)) -> u64 {
        let mut shown = 0;
        while let Some(slot) = self.slots.get((cursor >> HASH_BITS) as usize) {
            // A slot keeps its leaves when its last key is deleted.
            if slot.keys == 0 {
                let next_slot = self.occupied.first_from((cursor >> HASH_BITS) as usize + 1);
                cursor = (next_slot as u64) << HASH_BITS;
                continue;
            }
            if shown >= count.max(1) {
                return cursor;
            }

            let from = cursor as u32;
            let number = leaf_number(from.reverse_bits() as usize, slot.leaves.len());
            let leaf = &slot.leaves[number];
            // At the beginning of a slot all items are ahead, so no name has to be hashed.
            let is_ahead =
                |item: &Item| from == 0 || self.hasher.key_hash(item.name()).scan_order() >= from;
            for item in leaf.items(&self.heap).filter(is_ahead) {
                show(item);
                shown = shown.saturating_add(extra_weight(item.name()));
            }
            // The whole leaf counts towards `count`, also the items before the cursor.
            shown = shown.saturating_add((leaf.entries.len() as u32).max(1));

            // The last leaf ends at 2^32, which carries over into the number of the slot.
            let end =
                u64::from((number as u32).reverse_bits()) + leaf_span(number, slot.leaves.len());
            cursor = ((cursor >> HASH_BITS) << HASH_BITS) + end;
        }
        0
    }
}
