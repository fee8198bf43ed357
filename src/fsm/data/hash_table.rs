//! The hash table that finds the keys of a database.
//!
//! It has two levels. The first are the 16,384 slots of Redis Cluster. The CRC16 of a key's name
//! determines its slot. If there is text between the first `{` and the next `}`, only this text
//! counts, so `{user7}:a` and `{user7}:b` are in the same slot.
//!
//! The second level are the leaves of a slot, with about [`LEAF_KEYS`] items each. They grow by
//! *linear hashing* (Litwin, 1980): if there are too many items, one leaf is split in two, and the
//! leaves take turns. So an insertion never moves more than one or two leaves, even if a million
//! keys share a slot.
//!
//! A leaf is a sorted array of 16-bit tags, each with the item's location in the
//! [`heap`](super::heap). The order of items with equal tags depends on earlier writes and snapshots,
//! and so does the number of leaves. So the order of all items can differ between nodes.
//!
//! A snapshot visits leaf by leaf. Each leaf has the number of the last snapshot that visited it.
//!
//! The leaf of a key depends on the cluster's secret; see [`Hasher`]. In a cluster without one, a
//! malicious client can choose keys that all end up in one leaf and make that leaf slow.

mod cache;
mod leaf;
mod occupied;
mod scan;
mod usage;

use std::cell::RefCell;

use smallvec::SmallVec;

use self::leaf::{Leaf, LeafEntry};
use self::occupied::Occupied;
pub(crate) use self::usage::Sampled;
use super::footprint::Footprint;
use super::hasher::Hasher;
use super::heap::{COMPACTION_STEPS_PER_WRITE, CompactionStep, Heap, Location};
use super::item::{Item, NewItem};
use super::key_hash::{KeyHash, SLOTS};
use super::prefetched::Prefetched;
use crate::types::collection::Rows;

/// A leaf is split when the average number of items per leaf exceeds this.
pub const LEAF_KEYS: usize = 64;

/// The number of slots that share a counter of keys.
const GROUP_SLOTS: usize = 128;

/// In a scan, a name counts as one more key for each time that it has this many bytes.
const LONG_NAME_BYTES: usize = 128;

/// The further keys that a name counts as in a scan, because a long one makes the answer larger.
pub(in crate::fsm) fn extra_weight(name: &[u8]) -> u32 {
    (name.len() / LONG_NAME_BYTES) as u32
}

/// All elements, beginning at `number` modulo their count.
fn starting_at<T>(all: &[T], number: usize) -> impl Iterator<Item = &T> {
    let (before, from) = all.split_at(number.checked_rem(all.len()).unwrap_or(0));
    from.iter().chain(before)
}

/// Given the numbers of keys in consecutive parts, returns the part with the key of this rank, and
/// the key's rank in that part.
fn locate_rank(key_counts: impl Iterator<Item = usize>, mut rank: usize) -> Option<(usize, usize)> {
    for (part, keys) in key_counts.enumerate() {
        if rank < keys {
            return Some((part, rank));
        }
        rank -= keys;
    }
    None
}

/// A slot with its leaves. It has none until its first key arrives. The first leaf is stored in the
/// slot itself, because most slots have only one, and following a pointer can take as long as a
/// hundred instructions.
#[derive(Debug, Default)]
struct Slot {
    leaves: SmallVec<Leaf, 1>,
    keys: usize,
    size: Footprint,
}

impl Slot {
    /// Adds leaves until they have room for this many keys. The items of a new leaf come from the leaf
    /// whose number differs only in the highest bit.
    #[inline]
    fn grow_for(&mut self, keys: usize, heap: &Heap, hasher: &Hasher) {
        if self.leaves.is_empty() {
            self.leaves.push(Leaf::default());
        }

        while keys > self.leaves.len() * LEAF_KEYS {
            let to = self.leaves.len();
            let from = to - (to + 1).next_power_of_two() / 2;
            let moves = |item| hasher.key_hash(heap.get(item).name()).leaf(to + 1) == to;
            let new = self.leaves[from].split_off(moves);
            self.leaves.push(new);
        }
    }

    /// Merges the last leaf into the one that it was split from, if the leaves are rather empty. If
    /// a snapshot has visited only one of the two, they stay separate until it has visited both.
    fn shrink(&mut self) {
        let last = self.leaves.len() - 1;
        if last == 0 || self.keys * 4 > last * LEAF_KEYS {
            return;
        }
        let into = last - (last + 1).next_power_of_two() / 2;
        if self.leaves[into].last_snapshot != self.leaves[last].last_snapshot {
            return;
        }

        if let Some(leaf) = self.leaves.pop() {
            self.leaves[into].append(&leaf);
        }
    }

    /// The leaf of a key, or `None` if the slot has no leaves.
    fn leaf(&self, key_hash: KeyHash) -> Option<usize> {
        (!self.leaves.is_empty()).then(|| key_hash.leaf(self.leaves.len()))
    }
}

/// Where an item was found. Any write makes the position invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ItemPosition {
    slot: usize,
    leaf: usize,
    position: usize,
}

/// The slots of a database, and its items.
#[derive(Debug)]
pub struct Slots {
    slots: Vec<Slot>,
    /// The number of keys in each group of [`GROUP_SLOTS`] slots.
    groups: Vec<usize>,
    occupied: Occupied,
    pub(super) heap: Heap,
    /// Number of items that compaction has moved.
    pub moved_items: usize,
    pub(super) hasher: Hasher,
    prefetched: RefCell<Prefetched>,
}

impl Slots {
    /// Creates the slots of an empty database.
    pub fn new(hasher: Hasher) -> Self {
        let slots = std::iter::repeat_with(Slot::default).take(SLOTS).collect();
        Self {
            slots,
            groups: vec![0; SLOTS / GROUP_SLOTS],
            occupied: Occupied::none(),
            heap: if hasher.is_for_scratch { Heap::for_scratch() } else { Heap::default() },
            moved_items: 0,
            hasher,
            prefetched: RefCell::default(),
        }
    }

    /// The hash of a name, which may be known from the last prefetch or lookup.
    pub fn key_hash(&self, name: &[u8]) -> KeyHash {
        self.prefetched.borrow_mut().hash_of(name, &self.hasher)
    }

    /// Finds an item by its name, even if it has expired but is not removed yet.
    pub fn find(&self, key_hash: KeyHash, name: &[u8]) -> Option<ItemPosition> {
        self.find_where(key_hash, |item| self.heap.get(item).name() == name)
    }

    /// Finds the first item with the tag of `key_hash` that `is_wanted` accepts.
    #[inline]
    fn find_where(
        &self,
        key_hash: KeyHash,
        is_wanted: impl Fn(Location) -> bool,
    ) -> Option<ItemPosition> {
        let slot = key_hash.slot();
        let leaf = self.slots[slot].leaf(key_hash)?;
        let position = self.slots[slot].leaves[leaf].position(key_hash, is_wanted)?;
        Some(ItemPosition { slot, leaf, position })
    }

    /// The number of keys in a slot, and their size.
    pub fn size_of(&self, slot: usize) -> (usize, Footprint) {
        (self.slots[slot].keys, self.slots[slot].size)
    }

    /// The size of the slot that an item is in, which the database keeps up to date.
    pub fn size_mut(&mut self, found: ItemPosition) -> &mut Footprint {
        &mut self.slots[found.slot].size
    }

    /// The item at a position.
    pub fn get(&self, found: ItemPosition) -> Item<'_> {
        self.heap.get(self.leaf(found).entries[found.position].item())
    }

    /// The number of the last snapshot that visited the leaf of an item.
    pub fn last_snapshot(&self, found: ItemPosition) -> u32 {
        self.leaf(found).last_snapshot
    }

    fn leaf(&self, found: ItemPosition) -> &Leaf {
        &self.slots[found.slot].leaves[found.leaf]
    }

    /// Finds the item with this hash that `is_due` accepts. If there are several, it is the one
    /// with the smallest name.
    pub fn find_due(&self, key_hash: KeyHash, is_due: impl Fn(&Item) -> bool) -> Option<Item<'_>> {
        let slot = &self.slots[key_hash.slot()];
        let leaf = &slot.leaves[slot.leaf(key_hash)?];
        let tagged = leaf.positions_of(key_hash.tag());
        let items = tagged.map(|position| self.heap.get(leaf.entries[position].item()));
        let due = items.filter(is_due);
        due.filter(|item| self.hasher.key_hash(item.name()) == key_hash)
            .min_by_key(|item| item.name())
    }

    /// Makes room for this many further keys in the slot of a hash, so that no leaf is split for them.
    pub(super) fn reserve(&mut self, key_hash: KeyHash, further_keys: usize) {
        let slot = &mut self.slots[key_hash.slot()];
        slot.grow_for(slot.keys + further_keys, &self.heap, &self.hasher);
    }

    /// Stores an item with a new name, and returns its position.
    pub fn insert(&mut self, key_hash: KeyHash, new_item: &NewItem) -> ItemPosition {
        self.reserve(key_hash, 1);
        let slot = &mut self.slots[key_hash.slot()];
        let leaf = key_hash.leaf(slot.leaves.len());
        let location = self.heap.add(new_item);
        let position = slot.leaves[leaf].insert(LeafEntry::new(key_hash, location), 0);

        if slot.keys == 0 {
            self.occupied.insert(key_hash.slot());
        }
        slot.keys += 1;
        self.groups[key_hash.slot() / GROUP_SLOTS] += 1;
        ItemPosition { slot: key_hash.slot(), leaf, position }
    }

    /// Replaces the item at a position with one with the same name.
    pub fn replace(&mut self, key_hash: KeyHash, found: ItemPosition, new_item: &NewItem) {
        let entry = &mut self.slots[found.slot].leaves[found.leaf].entries[found.position];
        let location = self.heap.replace(entry.item(), new_item);
        *entry = LeafEntry::new(key_hash, location);
        self.compact(COMPACTION_STEPS_PER_WRITE);
    }

    /// Changes the expiry time and the version of an item.
    pub fn set_deadline(
        &mut self,
        key_hash: KeyHash,
        found: ItemPosition,
        deadline_ms: u64,
        version: u64,
    ) {
        let entry = &mut self.slots[found.slot].leaves[found.leaf].entries[found.position];
        let old = entry.item();
        let location = self.heap.set_deadline(old, deadline_ms, version);
        *entry = LeafEntry::new(key_hash, location);
        if location != old {
            self.compact(COMPACTION_STEPS_PER_WRITE);
        }
    }

    /// Takes the rows of a tree out, or stores them again.
    pub fn set_tree(&mut self, found: ItemPosition, tree: Option<&Rows>) {
        self.heap.set_tree(self.leaf(found).entries[found.position].item(), tree);
    }

    /// Deletes an item.
    pub fn remove(&mut self, found: ItemPosition) {
        let slot = &mut self.slots[found.slot];
        let location = slot.leaves[found.leaf].remove(found.position);
        self.heap.remove(location);

        slot.keys -= 1;
        if slot.keys == 0 {
            self.occupied.remove(found.slot);
        }
        slot.shrink();
        self.groups[found.slot / GROUP_SLOTS] -= 1;
    }

    /// Moves items out of the block of memory that is being compacted, in at most `budget` steps.
    /// Returns whether there is more to do.
    pub fn compact(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            let from = match self.heap.next_to_compact() {
                CompactionStep::Item(from) => from,
                CompactionStep::Hole => continue,
                CompactionStep::Done => return false,
            };

            let key_hash = self.hasher.key_hash(self.heap.get(from).name());
            let slot = &mut self.slots[key_hash.slot()];
            let leaf = key_hash.leaf(slot.leaves.len());
            let leaf = &mut slot.leaves[leaf];
            let position = leaf.position(key_hash, |item| item == from);
            let position = position.expect("every stored item has an entry in its leaf");

            let to = self.heap.move_out(from);
            leaf.entries[position] = LeafEntry::new(key_hash, to);
            self.moved_items += 1;
        }
        true
    }

    /// Returns the items of the leaf that has this item, and marks the leaf as visited by `snapshot`.
    pub fn visit_leaf_of(
        &mut self,
        found: ItemPosition,
        snapshot: u32,
    ) -> impl Iterator<Item = Item<'_>> {
        let leaf = &mut self.slots[found.slot].leaves[found.leaf];
        leaf.last_snapshot = snapshot;
        leaf.items(&self.heap)
    }

    /// Returns the items of the next leaf that `snapshot` hasn't visited yet, marks the leaf as
    /// visited, and moves the cursor after it.
    pub fn next_unseen_leaf(
        &mut self,
        cursor: &mut Cursor,
        snapshot: u32,
    ) -> Option<impl ExactSizeIterator<Item = Item<'_>> + Clone> {
        let unseen = |leaf: &Leaf| leaf.last_snapshot != snapshot;
        let leaf = loop {
            let leaves = &self.slots.get(cursor.slot)?.leaves;
            match (cursor.leaf..leaves.len()).find(|&i| unseen(&leaves[i])) {
                Some(leaf) => break leaf,
                None => *cursor = Cursor { slot: cursor.slot + 1, leaf: 0 },
            }
        };

        cursor.leaf = leaf + 1;
        let leaf = &mut self.slots[cursor.slot].leaves[leaf];
        leaf.last_snapshot = snapshot;
        Some(leaf.items(&self.heap))
    }

    /// Returns a random item, if `number` is random and `rank` is a random number below the number
    /// of keys. The rank selects a slot, so that slots with more keys are selected more often, and
    /// the number selects an item in it.
    pub fn choose(&self, rank: u64, number: u64) -> Option<Item<'_>> {
        let (slot, _) = self.slot_at(rank)?;
        let slot = &self.slots[slot];
        let mut leaves = starting_at(&slot.leaves, (number >> 32) as usize);
        let leaf = leaves.find(|leaf| !leaf.entries.is_empty())?;
        let entry = starting_at(&leaf.entries, number as usize).next()?;
        Some(self.heap.get(entry.item()))
    }

    /// The item of this rank, in an order that differs between nodes. Unlike [`Self::choose`], this
    /// passes all earlier leaves of its slot.
    pub fn item_at(&self, rank: u64) -> Option<Item<'_>> {
        let (slot, rank_in_slot) = self.slot_at(rank)?;
        let leaves = &self.slots[slot].leaves;
        let key_counts = leaves.iter().map(|leaf| leaf.entries.len());
        let (leaf, position) = locate_rank(key_counts, rank_in_slot)?;
        Some(self.get(ItemPosition { slot, leaf, position }))
    }

    /// The slot with the key of this rank, and the key's rank in that slot.
    fn slot_at(&self, rank: u64) -> Option<(usize, usize)> {
        let rank = usize::try_from(rank).ok()?;
        let (group, rank_in_group) = locate_rank(self.groups.iter().copied(), rank)?;

        let first = group * GROUP_SLOTS;
        let key_counts = self.slots[first..].iter().map(|slot| slot.keys);
        let (offset, rank_in_slot) = locate_rank(key_counts, rank_in_group)?;
        Some((first + offset, rank_in_slot))
    }

    /// Frees a part of the heap, then a leaf or some empty slots at a time. Returns roughly how
    /// many keys were freed, or `None` if nothing is left.
    pub fn free_some(&mut self) -> Option<usize> {
        // Values are freed first, because they take most of the memory and new writes need it.
        if let freed @ Some(_) = self.heap.free_some() {
            return freed;
        }

        let slot = self.slots.last_mut()?;
        if let Some(leaf) = slot.leaves.pop() {
            return Some(leaf.entries.len());
        }

        let last = self.slots.iter().rev().take(GROUP_SLOTS);
        let empty = last.take_while(|slot| slot.leaves.is_empty()).count();
        self.slots.truncate(self.slots.len() - empty);
        Some(0)
    }
}

/// How far a snapshot has visited the leaves.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cursor {
    slot: usize,
    leaf: usize,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::fsm::data::item::NEVER;
    use crate::fsm::data::key_hash::slot_of;
    use crate::request::expected::Expected;
    use crate::util::format::Secret;

    fn hasher() -> Hasher {
        Hasher::new(Some(Secret(7)))
    }

    fn hash_of(name: &[u8]) -> KeyHash {
        hasher().key_hash(name)
    }

    fn put(slots: &mut Slots, name: &[u8], value: &[u8]) {
        let key_hash = hash_of(name);
        let new_item =
            NewItem { name, value, deadline_ms: NEVER, version: 1, ..NewItem::default() };
        match slots.find(key_hash, name) {
            Some(found) => slots.replace(key_hash, found, &new_item),
            None => drop(slots.insert(key_hash, &new_item)),
        }
    }

    fn value<'a>(slots: &'a Slots, name: &[u8]) -> Option<&'a [u8]> {
        slots.find(hash_of(name), name).map(|found| slots.get(found).value())
    }

    #[test]
    fn absent_keys_can_be_prefetched() {
        let mut slots = Slots::new(hasher());
        put(&mut slots, b"small", b"");
        put(&mut slots, b"large", &[7; 10_000]);
        let keys = [&b"absent"[..], b"small", b"large", b""].map(|name| (0, name));
        slots.prefetch(&Expected::new(keys.into_iter().cycle()));
        slots.remove(slots.find(hash_of(b"small"), b"small").unwrap());
        slots.prefetch(&Expected::new(keys.into_iter()));
    }

    #[test]
    fn items_are_found_while_leaves_are_split_and_merged() {
        let names: Vec<Vec<u8>> = (0..20_000).map(|i| format!("{{tag}}{i}").into_bytes()).collect();
        let mut slots = Slots::new(hasher());
        for (i, name) in names.iter().enumerate() {
            assert_eq!(value(&slots, name), None);
            put(&mut slots, name, b"1");
            assert_eq!(value(&slots, &names[i / 2]), Some(&b"1"[..]), "{i}");
        }

        let slot = &slots.slots[slot_of(b"tag")];
        assert_eq!(slot.leaves.len(), names.len().div_ceil(LEAF_KEYS));
        let largest = slot.leaves.iter().map(|leaf| leaf.entries.len()).max();
        assert!(largest < Some(4 * LEAF_KEYS), "{largest:?}");

        for name in &names {
            put(&mut slots, name, b"two");
            assert_eq!(value(&slots, name), Some(&b"two"[..]));
            slots.remove(slots.find(hash_of(name), name).unwrap());
            assert_eq!(value(&slots, name), None);
        }
        assert_eq!(slots.slots[slot_of(b"tag")].leaves.len(), 1, "the leaves were merged");
    }

    #[test]
    fn the_bits_of_use_follow_their_key_while_leaves_are_split_and_merged() {
        let mut slots = Slots::new(hasher());
        let name = |i: u32| format!("{{tag}}{i}").into_bytes();
        let find = |slots: &Slots, i| slots.find(hash_of(&name(i)), &name(i)).unwrap();
        let expected = |i: u32| if i.is_multiple_of(3) { 0 } else { i };
        for i in 0..2000 {
            put(&mut slots, &name(i), b"1");
            let found = find(&slots, i);
            assert_eq!(slots.usage(found), 0, "a new key");
            if expected(i) != 0 {
                *slots.usage_mut(found) = i;
            }
        }

        for i in 0..2000 {
            put(&mut slots, &name(i), b"longer");
            assert_eq!(slots.usage(find(&slots, i)), expected(i));
            slots.remove(find(&slots, i));
        }
    }

    /// The names share three slots, and there are phases in which these grow and shrink. With few tags,
    /// many entries of a leaf are equal in theirs, or far from the place that it suggests.
    #[test]
    fn the_table_equals_a_plain_map_with_the_bits_of_use() {
        const TAG_BITS: u64 = 0xffff << 34;
        let tag_masks = [TAG_BITS, 0xc000 << 34, 0x0003 << 34];
        for (seed, tag_mask) in (0..).zip(tag_masks) {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut slots = Slots::new(hasher());
            let mut model = BTreeMap::<Vec<u8>, (Vec<u8>, u32)>::new();
            let hash_of =
                |name: &[u8]| KeyHash::from_bits(hash_of(name).bits() & (tag_mask | !TAG_BITS));

            for step in 0..30_000_u32 {
                let name = format!("{{{}}}{}", step % 3, rng.random_range(0..400)).into_bytes();
                let key_hash = hash_of(&name);
                let found = slots.find(key_hash, &name);
                let stored =
                    found.map(|found| (slots.get(found).value().to_vec(), slots.usage(found)));
                assert_eq!(stored.as_ref(), model.get(&name), "seed {seed}, step {step}");

                let shrinks = step / 7500 % 2 == 1;
                match found {
                    Some(found) if rng.random_bool(if shrinks { 0.9 } else { 0.1 }) => {
                        slots.remove(found);
                        model.remove(&name);
                    }
                    Some(found) => {
                        let usage = if rng.random_bool(0.3) { 0 } else { step };
                        *slots.usage_mut(found) = usage;
                        model.get_mut(&name).unwrap().1 = usage;
                    }
                    None if shrinks && rng.random_bool(0.95) => {}
                    None => {
                        slots.reserve(key_hash, rng.random_range(0..9));
                        let value = step.to_le_bytes();
                        let item = NewItem { name: &name, value: &value, ..NewItem::default() };
                        let inserted = slots.insert(key_hash, &item);
                        assert_eq!(slots.get(inserted).name(), name);
                        model.insert(name, (value.to_vec(), 0));
                    }
                }
            }

            let mut listed = Vec::new();
            slots.scan(0, u32::MAX, |item| listed.push(item.name().to_vec()));
            listed.sort();
            assert!(listed.iter().eq(model.keys()), "seed {seed}");
        }
    }

    #[test]
    fn names_with_the_same_tag_are_distinguished() {
        let mut leaf = Leaf::default();
        let mut heap = Heap::default();
        let key_hash = hash_of(b"all");
        for name in [b"a", b"b", b"c"] {
            let new_item =
                NewItem { name, value: b"", deadline_ms: NEVER, version: 1, ..NewItem::default() };
            leaf.insert(LeafEntry::new(key_hash, heap.add(&new_item)), 0);
        }
        let find = |name: &[u8]| leaf.position(key_hash, |item| heap.get(item).name() == name);
        assert_eq!((find(b"b"), find(b"d")), (Some(1), None));
        assert_eq!(leaf.position(hash_of(b"others"), |_| true), None);
    }

    /// If a slot were chosen first, a million keys with the same hash tag would have the same
    /// chance as a single key in another slot.
    #[test]
    fn all_keys_are_equally_likely_to_be_chosen() {
        let mut slots = Slots::new(hasher());
        for i in 0..5000 {
            put(&mut slots, format!("{{tag}}{i}").as_bytes(), b"tagged");
            put(&mut slots, format!("{i}").as_bytes(), b"not");
        }
        for i in 0..2500 {
            let name = format!("{{tag}}{i}");
            slots.remove(slots.find(hash_of(name.as_bytes()), name.as_bytes()).unwrap());
        }

        let mut rng = SmallRng::seed_from_u64(1);
        let mut chosen: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
        for _ in 0..75_000 {
            let item = slots.choose(rng.random_range(0..7500), rng.random()).unwrap();
            *chosen.entry(item.name().to_vec()).or_default() += 1;
        }

        assert!(chosen.len() > 7400, "{} of 7500 keys", chosen.len());
        let tagged: u32 =
            chosen.iter().filter(|(name, _)| name[0] == b'{').map(|(_, count)| count).sum();
        assert!((24_000..26_000).contains(&tagged), "{tagged} of 75,000 samples");
        assert!(chosen.values().all(|&count| count < 50), "{:?}", chosen.values().max());
    }

    /// A write does only a limited part of the compaction. Otherwise, deleting large items among
    /// many small ones could make an entry take seconds.
    #[test]
    fn compaction_continues_between_writes() {
        let mut slots = Slots::new(hasher());
        let small = |i: u32| format!("s{i}");
        let large = |i: u32| format!("l{i}");
        for i in 0..50_000 {
            put(&mut slots, small(i).as_bytes(), b"1");
            if i % 50 == 0 {
                put(&mut slots, large(i).as_bytes(), &[7; 3900]);
            }
        }

        for i in (0..50_000).step_by(50) {
            let name = large(i);
            slots.remove(slots.find(hash_of(name.as_bytes()), name.as_bytes()).unwrap());
        }

        let rounds = (1..).find(|_| !slots.compact(100)).unwrap();
        assert!((50..1000).contains(&rounds), "{rounds}");
        assert!((0..50_000).all(|i| value(&slots, small(i).as_bytes()) == Some(b"1")));
    }

    #[test]
    fn a_snapshot_visits_every_leaf_once() {
        let mut slots = Slots::new(hasher());
        for i in 0..1000 {
            put(&mut slots, format!("{{tag}}{i}").as_bytes(), b"");
            put(&mut slots, format!("{i}").as_bytes(), b"");
        }

        let mut walk = |number| {
            let mut cursor = Cursor::default();
            let mut seen = 0;
            while let Some(items) = slots.next_unseen_leaf(&mut cursor, number) {
                seen += items.len();
            }
            seen
        };
        assert_eq!((walk(1), walk(1), walk(2)), (2000, 0, 2000));
    }

    /// After clearing, the memory of the values is available before all leaves are freed.
    #[test]
    fn values_are_freed_before_leaves() {
        let mut slots = Slots::new(hasher());
        for i in 0..100_000_u32 {
            put(&mut slots, &i.to_le_bytes(), &[7; 100]);
        }
        for _ in 0..50 {
            assert!(slots.free_some().is_some());
        }
        assert_eq!(slots.heap.free_some(), None);
    }
}
