//! The 32 bits of use that a leaf keeps beside each entry, and samples of them for eviction.
//!
//! The bits mean nothing here, and belong to no state that nodes share. Eviction compares the keys of
//! a sample by them, and reads only the item that it is about to evict.

use super::{GROUP_SLOTS, Item, ItemPosition, KeyHash, Leaf, Slots, starting_at};

/// One sample takes neighbouring leaves until it has this many keys. Finding the first leaf takes
/// as long as looking at them.
const KEYS_PER_SAMPLE: usize = 32;

/// A key of a sample. Writes may have changed or removed it since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sampled {
    slot: u16,
    leaf: u32,
    tag: u16,
    /// Its bits of use.
    pub usage: u32,
}

impl Leaf {
    fn sampled(&self, slot: usize, leaf: usize, position: usize) -> Sampled {
        let tag = self.entries[position].tag();
        Sampled { slot: slot as u16, leaf: leaf as u32, tag, usage: self.usage(position) }
    }
}

impl Slots {
    /// The bits of use of an item. They are 0 until they are first changed.
    pub(in crate::fsm) fn usage(&self, found: ItemPosition) -> u32 {
        self.leaf(found).usage(found.position)
    }

    pub(in crate::fsm) fn usage_mut(&mut self, found: ItemPosition) -> &mut u32 {
        self.slots[found.slot].leaves[found.leaf].usage_mut(found.position)
    }

    /// Finds an item by its hash alone. One time in a thousand, that is another item of its leaf.
    pub(in crate::fsm) fn find_by_tag(&self, key_hash: KeyHash) -> Option<ItemPosition> {
        self.find_where(key_hash, |_| true)
    }

    /// Shows the keys that may have this hash. That is nearly always one.
    pub(in crate::fsm) fn sample_hash(&self, key_hash: KeyHash, mut show: impl FnMut(Sampled)) {
        let slot = &self.slots[key_hash.slot()];
        let Some(number) = slot.leaf(key_hash) else { return };
        let leaf = &slot.leaves[number];
        for position in leaf.positions_of(key_hash.tag()) {
            show(leaf.sampled(key_hash.slot(), number, position));
        }
    }

    /// Shows the keys of a few neighbouring leaves. As in [`Self::choose`], `rank` and `number`
    /// select the first leaf, so a hash tag with many keys is sampled in proportion to their
    /// number.
    pub(in crate::fsm) fn sample_leaves(
        &self,
        rank: u64,
        number: u64,
        mut show: impl FnMut(Sampled),
    ) {
        let Some((first, _)) = self.slot_at(rank) else { return };
        let mut shown = 0;
        for slot in (first..self.slots.len()).chain(0..first) {
            if self.groups[slot / GROUP_SLOTS] == 0 || self.slots[slot].keys == 0 {
                continue;
            }

            let leaves = &self.slots[slot].leaves;
            let start = number as usize % leaves.len();
            for (leaf, at) in starting_at(leaves, start).zip(start..) {
                for position in 0..leaf.entries.len() {
                    show(leaf.sampled(slot, at % leaves.len(), position));
                }
                shown += leaf.entries.len();
                if shown >= KEYS_PER_SAMPLE {
                    return;
                }
            }
        }
    }

    /// The items that a key of a sample may be, if it hasn't been used since.
    pub(in crate::fsm) fn unused_since(&self, sampled: Sampled) -> impl Iterator<Item = Item<'_>> {
        let leaf = self.slots[usize::from(sampled.slot)].leaves.get(sampled.leaf as usize);
        leaf.into_iter().flat_map(move |leaf| {
            let positions = leaf.positions_of(sampled.tag);
            let unused = positions.filter(move |&position| leaf.usage(position) == sampled.usage);
            unused.map(|position| self.heap.get(leaf.entries[position].item()))
        })
    }
}
