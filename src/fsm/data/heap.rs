//! The memory for items.
//!
//! Small items are stored one after the other in blocks of up to [`BLOCK_BYTES`]. Only the newest
//! block grows. If a value is replaced by one of the same length, it is overwritten. In all other
//! cases, the old item leaves a hole, which a later item of the same length may take.
//!
//! When holes take more than a quarter of the memory, or less if memory is scarce, the block with the
//! most holes is compacted: each write that replaces or deletes an item also moves a few items of that
//! block to the newest one. When all have been moved, the whole block is returned to the system. So
//! memory shrinks with the data set, whatever the sizes of the items. An allocator that can't move
//! items doesn't achieve this: if nine of ten small items are deleted at random, nearly every page is
//! still in use. The method is that of log-structured memory (Rumble, Kejriwal and Ousterhout, FAST
//! 2014), without the log.
//!
//! A large item has an allocation of its own, with a reference count. Replies and snapshots can
//! share it without a copy, and it is not changed while they do. The record of a tree counts as
//! large, and its rows are kept under the same number. Writes never move these allocations. The node
//! moves them between turns, when it finds that the gaps between them take much memory.

mod holes;

use std::sync::Arc;

use super::item::{Item, LARGE_BYTES, NewItem};
use super::record::mark_removed;
use crate::types::collection::{Garbage, Relocation, Rows};
use holes::{Hole, Holes};

/// The maximum size of a block. `cached` makes the allocator get blocks of this size directly from
/// the system and return them at once. With smaller blocks, that would also happen for replies of
/// the same size: with 1 MiB, a GET of 1 MiB took twice as long.
pub const BLOCK_BYTES: usize = 4 << 20;

const SMALLEST_BLOCK_BYTES: usize = 1 << 10;

/// The size of a page. Returning a page to the system takes about as long as freeing an item.
const PAGE_BYTES: usize = 4096;

/// Compaction begins when holes take more than one byte in this many. Measured with a million
/// values that change their lengths: 5 gives 190 bytes per key and 2.5 us per write, 4 gives 201
/// bytes and 2.1 us, 3 gives 225 bytes and 1.8 us.
const HOLES_DIVISOR: usize = 4;

/// The same while memory is scarce. A write may then move seven items for each that it removes.
const TIGHT_HOLES_DIVISOR: usize = 16;

/// How many records a write examines for compaction, if it replaces or deletes an item. With twice
/// `HOLES_DIVISOR`, holes are removed faster than they are made, unless the new holes are larger.
/// The rest is compacted between writes.
pub const COMPACTION_STEPS_PER_WRITE: usize = 2 * HOLES_DIVISOR;

/// Where an item is stored. Compaction can change it. It has 48 bits, which leaves 16 bits of a u64
/// for a tag:
///
/// ```text
/// small | 0 | block, 25 bits | offset, 22 bits |
/// large | 1 | number, 47 bits |
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location(u64);

const OFFSET_BITS: u32 = BLOCK_BYTES.trailing_zeros();

impl Location {
    /// The number of bits in a location.
    pub const BITS: u32 = 48;

    const LARGE: u64 = 1 << (Self::BITS - 1);

    fn small(block: usize, offset: usize) -> Self {
        Self((block as u64) << OFFSET_BITS | offset as u64)
    }

    fn large(number: usize) -> Self {
        Self(Self::LARGE | number as u64)
    }

    fn is_large(self) -> bool {
        self.0 & Self::LARGE != 0
    }

    /// The number of a large item.
    fn large_number(self) -> usize {
        (self.0 & !Self::LARGE) as usize
    }

    /// The block of a small item, and its offset in the block.
    fn block_and_offset(self) -> (usize, usize) {
        ((self.0 >> OFFSET_BITS) as usize, self.0 as usize % BLOCK_BYTES)
    }

    /// Combines the location with a tag in the upper 16 bits.
    pub fn tagged(self, tag: u16) -> u64 {
        u64::from(tag) << Self::BITS | self.0
    }

    /// The location without its tag.
    pub fn untagged(entry: u64) -> Self {
        Self(entry & ((1 << Self::BITS) - 1))
    }
}

const REMOVED: &str = "a location is valid until its item is removed";

/// A sequence of items and holes.
#[derive(Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    /// The size of all holes.
    holes_bytes: usize,
    /// A number that no other block of the heap has had. It is 0 once the block is being compacted or
    /// is freed, and its holes must not be filled then.
    serial: u64,
}

/// The items of a database.
///
/// Invariants: the holes of a block are the records that are marked as removed. A block that
/// consists only of holes is freed.
#[derive(Debug, Default)]
pub struct Heap {
    blocks: Vec<Block>,
    /// The index of the block that grows.
    open_block: usize,
    /// The serial number of that block.
    last_serial: u64,
    /// Some of the holes, which new items can take.
    holes: Holes,
    large: Vec<Option<Arc<[u8]>>>,
    /// The rows of those large items that are trees. It ends with the last that ever was one.
    trees: Vec<Option<Rows>>,
    /// Large trees that were deleted.
    pub(super) garbage: Garbage,
    /// Whether memory is scarce, so that compaction begins early.
    pub(super) is_tight: bool,
    /// Holes up to this total size cause no compaction.
    tolerated_holes_bytes: usize,
    /// The unused indexes of `large`.
    free_numbers: Vec<usize>,
    /// The size of all blocks, and of their holes.
    used_bytes: usize,
    holes_bytes: usize,
    /// The block that is being compacted, and the offset of the next record to examine.
    compacting: Option<(usize, usize)>,
}

/// The result of [`Heap::next_to_compact`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionStep {
    /// The record is a hole.
    Hole,
    /// The item has to be moved by [`Heap::move_out`].
    Item(Location),
    /// No block needs to be compacted.
    Done,
}

/// The position at which [`Heap::move_large`] continues.
#[derive(Debug, Default)]
pub(super) struct LargeCursor {
    /// The number of a large item.
    number: usize,
    /// The rank of a row in its tree.
    rank: usize,
}

impl Heap {
    /// Creates the heap of a scratch store. Its items leave before moving them would pay.
    pub fn for_scratch() -> Self {
        Self { tolerated_holes_bytes: BLOCK_BYTES / HOLES_DIVISOR, ..Self::default() }
    }

    /// The item at a location.
    pub fn get(&self, at: Location) -> Item<'_> {
        if at.is_large() {
            let mut item = Item::large(self.large[at.large_number()].as_ref().expect(REMOVED));
            item.tree = self.trees.get(at.large_number()).and_then(Option::as_ref);
            return item;
        }
        let (block, offset) = at.block_and_offset();
        Item::small(&self.blocks[block].bytes[offset..])
    }

    /// Stores a new item.
    pub fn add(&mut self, new_item: &NewItem) -> Location {
        let length = new_item.record_bytes();
        if length >= LARGE_BYTES || new_item.tree.is_some() {
            return self.add_large(new_item, length);
        }

        if let Some(at) = self.take_hole(length) {
            new_item.write(&mut self.small_mut(at)[..length]);
            return at;
        }

        let at = self.allocate(length);
        let bytes = &mut self.blocks[self.open_block].bytes;
        let offset = bytes.len();
        bytes.resize(offset + length, 0);
        new_item.write(&mut bytes[offset..]);
        at
    }

    /// Stores an item in an allocation of its own. `length` is that of its record.
    fn add_large(&mut self, new_item: &NewItem, length: usize) -> Location {
        // The item is written directly into its allocation. Converting a `Vec` would copy it again.
        let allocation = new_item.record.cloned().unwrap_or_else(|| {
            let mut new: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
            new_item.write(Arc::get_mut(&mut new).expect("the allocation is not shared yet"));
            new
        });

        let number = self.free_numbers.pop().unwrap_or(self.large.len());
        if number == self.large.len() {
            self.large.push(None);
        }
        self.large[number] = Some(allocation);

        let at = Location::large(number);
        self.set_tree(at, new_item.tree);
        at
    }

    /// Reserves a hole for a record of its length, if one is known.
    fn take_hole(&mut self, length: usize) -> Option<Location> {
        let is_usable = |&Hole { at, serial }: &Hole| {
            let (number, _) = at.block_and_offset();
            self.blocks.get(number).is_some_and(|block| block.serial == serial)
        };
        let at = self.holes.take(length, is_usable)?.at;

        debug_assert!(self.get(at).is_removed() && self.get(at).record_bytes() == length);
        let (number, _) = at.block_and_offset();
        self.blocks[number].holes_bytes -= length;
        self.holes_bytes -= length;
        Some(at)
    }

    /// Reserves space for a record in the newest block.
    fn allocate(&mut self, length: usize) -> Location {
        let is_full = |block: &Block| block.bytes.len() + length > block.bytes.capacity();
        if self.blocks.get(self.open_block).is_none_or(is_full) {
            // A new block is as large as all others together, so a small database takes little
            // memory.
            let capacity = self.used_bytes.clamp(SMALLEST_BLOCK_BYTES, BLOCK_BYTES);

            let is_free = |block: &Block| block.bytes.capacity() == 0;
            self.open_block = self.blocks.iter().position(is_free).unwrap_or(self.blocks.len());
            if self.open_block == self.blocks.len() {
                self.blocks.push(Block::default());
            }

            self.last_serial += 1;
            self.blocks[self.open_block].serial = self.last_serial;
            self.blocks[self.open_block].bytes.reserve_exact(capacity.max(length));
        }

        self.used_bytes += length;
        Location::small(self.open_block, self.blocks[self.open_block].bytes.len())
    }

    /// Replaces an item and returns the location of the new one.
    pub fn replace(&mut self, at: Location, new_item: &NewItem) -> Location {
        let length = self.get(at).record_bytes();
        let fits_in_place =
            length == new_item.record_bytes() && (at.is_large() || new_item.tree.is_none());
        if fits_in_place {
            // `None` if a snapshot or a reply shares the item.
            let record = match at.is_large() {
                true => Arc::get_mut(self.large_mut(at)),
                false => Some(self.small_mut(at)),
            };
            if let Some(record) = record {
                new_item.write(&mut record[..length]);
                if at.is_large() {
                    self.set_tree(at, new_item.tree);
                }
                return at;
            }
        }

        self.remove(at);
        self.add(new_item)
    }

    /// Changes the expiry time and the version of an item, and returns its new location.
    pub fn set_deadline(&mut self, at: Location, deadline_ms: u64, version: u64) -> Location {
        let item = self.get(at);
        let Some(head) = item.head_with(deadline_ms, version) else {
            // The head of a tree is always wide, so this item is all in its record.
            let old = item.bytes_from_start()[..item.record_bytes()].to_vec();
            return self
                .replace(at, &NewItem { deadline_ms, version, ..Item::small(&old).shared() });
        };

        let record = match at.is_large() {
            true => Arc::make_mut(self.large_mut(at)),
            false => self.small_mut(at),
        };
        head.write(record);
        at
    }

    /// Replaces the rows of a large item.
    pub fn set_tree(&mut self, at: Location, tree: Option<&Rows>) {
        if tree.is_some() && self.trees.len() <= at.large_number() {
            self.trees.resize(at.large_number() + 1, None);
        }

        let Some(stored) = self.trees.get_mut(at.large_number()) else { return };
        let old = std::mem::replace(stored, tree.cloned());
        if let Some(old) = old {
            old.discard(&mut self.garbage);
        }
    }

    fn large_mut(&mut self, at: Location) -> &mut Arc<[u8]> {
        self.large[at.large_number()].as_mut().expect(REMOVED)
    }

    fn small_mut(&mut self, at: Location) -> &mut [u8] {
        let (block, offset) = at.block_and_offset();
        &mut self.blocks[block].bytes[offset..]
    }

    /// Deletes an item.
    pub fn remove(&mut self, at: Location) {
        if at.is_large() {
            self.set_tree(at, None);
            self.large[at.large_number()] = None;
            self.free_numbers.push(at.large_number());
            return;
        }
        self.leave_hole(at);
    }

    fn leave_hole(&mut self, at: Location) {
        let length = self.get(at).record_bytes();
        let (number, offset) = at.block_and_offset();
        let block = &mut self.blocks[number];
        mark_removed(&mut block.bytes[offset..]);
        block.holes_bytes += length;
        self.holes_bytes += length;

        if block.holes_bytes == block.bytes.len() {
            self.used_bytes -= block.holes_bytes;
            self.holes_bytes -= block.holes_bytes;
            *block = Block::default();
            self.compacting = self.compacting.filter(|&(other, _)| other != number);
        } else if block.serial != 0 {
            self.holes.add(length, Hole { at, serial: block.serial });
        }
    }

    /// Examines the next record of the block that is being compacted. If there is no such block, it
    /// selects one, provided that there are too many holes.
    pub fn next_to_compact(&mut self) -> CompactionStep {
        let Some((number, offset)) = self.compacting.or_else(|| self.choose_block_to_compact())
        else {
            return CompactionStep::Done;
        };

        // An item in a hole that has been examined would never be moved out.
        self.blocks[number].serial = 0;

        let at = Location::small(number, offset);
        let length = self.get(at).record_bytes();
        let is_removed = self.get(at).is_removed();
        self.compacting = Some((number, offset + length));
        if is_removed { CompactionStep::Hole } else { CompactionStep::Item(at) }
    }

    /// Selects the block with the most holes, if there are too many holes in total.
    fn choose_block_to_compact(&self) -> Option<(usize, usize)> {
        let divisor = if self.is_tight { TIGHT_HOLES_DIVISOR } else { HOLES_DIVISOR };
        if self.holes_bytes * divisor <= self.used_bytes
            || self.holes_bytes <= self.tolerated_holes_bytes
        {
            return None;
        }

        let closed =
            self.blocks.iter().enumerate().filter(|&(number, _)| number != self.open_block);
        let (number, block) = closed.max_by_key(|(_, block)| block.holes_bytes)?;
        // If this block has few holes, most of them are in the newest block. Moving the items of
        // this one would only copy them.
        (block.holes_bytes * COMPACTION_STEPS_PER_WRITE > block.bytes.len()).then_some((number, 0))
    }

    /// Moves an item out of the block that is being compacted, and returns its new location.
    pub fn move_out(&mut self, from: Location) -> Location {
        let length = self.get(from).record_bytes();
        let to = self.allocate(length);

        let (block, offset) = from.block_and_offset();
        let both = self.blocks.get_disjoint_mut([block, self.open_block]);
        let [old, new] = both.expect("the newest block is never compacted");
        new.bytes.extend_from_slice(&old.bytes[offset..][..length]);
        self.leave_hole(from);
        to
    }

    /// Moves large items and their trees to new allocations, until the budget is used up. They keep
    /// their locations. Returns whether any are left.
    pub(super) fn move_large(
        &mut self,
        cursor: &mut LargeCursor,
        relocation: &mut Relocation,
    ) -> bool {
        while let Some(record) = self.large.get_mut(cursor.number) {
            if relocation.is_spent() {
                return true;
            }
            if let Some(Some(tree)) = self.trees.get_mut(cursor.number)
                && let Some(rank) = tree.relocate(cursor.rank, relocation)
            {
                cursor.rank = rank;
                return true;
            }

            match record {
                Some(record) => relocation.move_record(record),
                None => relocation.charge(0),
            }
            cursor.number += 1;
            cursor.rank = 0;
        }
        false
    }

    /// Frees a block or a large item. Returns how long this took, as the number of small items that
    /// could be freed in the same time, or `None` if nothing is left.
    pub fn free_some(&mut self) -> Option<usize> {
        if let Some(block) = self.blocks.pop() {
            return Some(block.bytes.len() / PAGE_BYTES);
        }

        if self.garbage.free_some(1) {
            return Some(1);
        }

        let mut pages = 0;
        if let Some(tree) = self.trees.pop().flatten() {
            pages = tree.totals().weight_bytes as usize / PAGE_BYTES;
            tree.discard(&mut self.garbage);
        }
        self.large.pop()?;
        Some(1 + pages)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::fsm::data::item::NEVER;

    /// A heap, with the expected location and value of each item.
    #[derive(Default)]
    struct Table {
        heap: Heap,
        items: BTreeMap<u64, (Location, Vec<u8>)>,
    }

    impl Table {
        fn put(&mut self, name: u64, value: Vec<u8>) {
            let bytes = name.to_le_bytes();
            let new_item = NewItem {
                name: &bytes,
                value: &value,
                deadline_ms: NEVER,
                version: 1,
                ..NewItem::default()
            };
            let at = match self.items.get(&name) {
                Some(&(at, _)) => self.heap.replace(at, &new_item),
                None => self.heap.add(&new_item),
            };
            self.items.insert(name, (at, value));
            self.compact();
        }

        fn remove(&mut self, name: u64) {
            if let Some((at, _)) = self.items.remove(&name) {
                self.heap.remove(at);
                self.compact();
            }
        }

        fn compact(&mut self) {
            for _ in 0..COMPACTION_STEPS_PER_WRITE {
                let CompactionStep::Item(from) = self.heap.next_to_compact() else { continue };
                let name = self.heap.get(from).name().try_into().unwrap();
                let (at, _) = self.items.get_mut(&u64::from_le_bytes(name)).unwrap();
                assert_eq!(*at, from);
                *at = self.heap.move_out(from);
            }
        }

        fn check(&self) {
            for (name, (at, value)) in &self.items {
                let item = self.heap.get(*at);
                assert_eq!((item.name(), item.value()), (&name.to_le_bytes()[..], &value[..]));
            }

            let sum = |of: fn(&Block) -> usize| self.heap.blocks.iter().map(of).sum::<usize>();
            assert_eq!(sum(|block| block.bytes.len()), self.heap.used_bytes);
            assert_eq!(sum(|block| block.holes_bytes), self.heap.holes_bytes);
            let small = self.items.values().filter(|(at, _)| !at.is_large());
            let items_bytes: usize = small.map(|(at, _)| self.heap.get(*at).record_bytes()).sum();
            assert_eq!(items_bytes, self.heap.used_bytes - self.heap.holes_bytes);
        }

        /// Checks that there are not too many holes, apart from the newest block and the one that
        /// is being compacted.
        fn assert_compact(&self) {
            let Heap { used_bytes, holes_bytes, .. } = self.heap;
            let most =
                (used_bytes - holes_bytes) * HOLES_DIVISOR / (HOLES_DIVISOR - 1) + 2 * BLOCK_BYTES;
            assert!(used_bytes <= most, "{used_bytes} bytes used, {holes_bytes} for holes");
        }
    }

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
    fn items_keep_their_contents_when_they_are_moved() {
        let mut moved = 0;
        for seed in 0..8 {
            let mut table = Table::default();
            let mut rng = SmallRng::seed_from_u64(seed);
            let max_bytes = [50, 300, 2000][seed as usize % 3];
            for step in 0..20_000 {
                let name = rng.random_range(0..1500);
                match rng.random_range(0..10) {
                    0..4 => table.remove(name),
                    _ => {
                        // The lengths drift, so that only some of the holes are filled again.
                        let length = step / 20 + rng.random_range(0..max_bytes);
                        let value = (0..length).map(|_| rng.random::<u8>()).collect();
                        let before = table.heap.open_block;
                        table.put(name, value);
                        moved += usize::from(table.heap.open_block != before);
                    }
                }
                if step % 500 == 0 {
                    table.check();
                }
            }
            table.check();

            let names: Vec<u64> = table.items.keys().copied().collect();
            for name in names {
                table.remove(name);
            }
            assert!(table.heap.blocks.iter().all(|block| block.bytes.capacity() == 0));
            assert_eq!((table.heap.used_bytes, table.heap.holes_bytes), (0, 0));
        }
        assert!(moved > 100, "{moved} blocks begun");
    }

    /// Memory shrinks when random keys are deleted, and stays small when values change their
    /// lengths.
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
    fn memory_shrinks_with_the_data() {
        let mut table = Table::default();
        let mut rng = SmallRng::seed_from_u64(1);
        let value = |length: usize| vec![7; length];
        for name in 0..100_000 {
            table.put(name, value(100));
        }

        for _ in 0..200_000 {
            let length = rng.random_range(50..150);
            table.put(rng.random_range(0..100_000), value(length));
        }
        table.assert_compact();

        for name in 0..100_000 {
            if name % 10 != 0 {
                table.remove(name);
            }
        }
        table.assert_compact();
        table.check();
    }

    #[test]
    fn new_items_take_the_places_of_deleted_ones() {
        let mut table = Table::default();
        let mut rng = SmallRng::seed_from_u64(1);
        let mut names: Vec<u64> = (0..10_000).collect();
        for &name in &names {
            table.put(name, vec![1; 100]);
        }
        let used_bytes = table.heap.used_bytes;

        for new in 10_000..100_000 {
            table.remove(std::mem::replace(&mut names[rng.random_range(0..10_000)], new));
            table.put(new, vec![2; 100]);
        }
        assert_eq!((table.heap.used_bytes, table.heap.holes_bytes), (used_bytes, 0));
        table.check();
    }

    #[test]
    fn a_shared_value_is_not_changed() {
        let mut heap = Heap::default();
        let new_item = |value| NewItem {
            name: b"a",
            value,
            deadline_ms: NEVER,
            version: 1,
            ..NewItem::default()
        };
        let old = vec![1; LARGE_BYTES];
        let new = vec![2; LARGE_BYTES];

        let at = heap.add(&new_item(&old));
        let held = heap.get(at).value_bytes();
        heap.set_deadline(at, 5, 2);
        assert_eq!((heap.get(at).deadline_ms(), heap.get(at).version()), (5, 2));

        let again = heap.get(at).value_bytes();
        let at = heap.replace(at, &new_item(&new));
        assert_eq!((held, again), (old.clone().into(), old.into()));
        assert_eq!(heap.get(at).value(), new);
    }

    /// A cache evicts some hundred keys at once, and as many new ones follow.
    #[test]
    fn the_holes_of_many_evictions_are_all_filled_again() {
        let mut table = Table::default();
        for name in 0..5000 {
            table.put(name, vec![7; 100]);
        }
        let used_bytes = table.heap.used_bytes;

        for name in (0..5000).step_by(10) {
            table.remove(name);
        }
        for name in 5000..5500 {
            table.put(name, vec![7; 100]);
        }
        assert_eq!((table.heap.used_bytes, table.heap.holes_bytes), (used_bytes, 0));
    }

    #[test]
    fn scarce_memory_is_compacted_early() {
        let percent_of_holes = |is_tight| {
            let mut table = Table::default();
            table.heap.is_tight = is_tight;
            for name in 0..5000 {
                table.put(name, vec![7; 100]);
            }
            for name in (0..5000).step_by(5) {
                table.remove(name);
            }

            for _ in 0..1000 {
                table.compact();
            }
            100 * table.heap.holes_bytes / table.heap.used_bytes
        };
        assert_eq!(percent_of_holes(false), 20);
        assert!(percent_of_holes(true) <= 12, "{}", percent_of_holes(true));
    }
}
