//! A key with its value, as its record holds it, and the two measures of its size.
//!
//! - The *weight* follows from the canonical form, which hashes and snapshots have. It is a part of the
//!   state, and bounds the size in a snapshot.
//! - The *charge* is the memory that this version needs. It depends only on the item too, but no stored or
//!   hashed byte may depend on it. It is never above the weight.
//!
//! The content hash of a large value is stored, so that replacing the value or changing its expiry
//! time doesn't require reading all of it. A packed collection begins with a summary of its canonical value:
//!
//! ```text
//! flat | content hash u64 | length of the leaf u16 | packed rows … |
//! tree | its canonical value, which is its totals  | packed rows … |
//! ```

use std::borrow::Cow;
use std::sync::Arc;

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, Bytes};

use super::form::{Form, PAIR_BYTES, last_pair};
use super::hash;
pub use super::record::NEVER;
use super::record::{Head, Record};
use crate::types::collection::{Kind, Rows, Shape, joined, joined_len};
use crate::types::{Content, Object};

/// Records of this size or more have an allocation of their own, which replies and snapshots can
/// share.
pub const LARGE_BYTES: usize = 4096;

/// The content hash is stored for values of this size or more.
pub const HASHED_BYTES: usize = 256;

const HASH_BYTES: usize = 8;
const FLAT_SUMMARY_BYTES: usize = HASH_BYTES + size_of::<u16>();

/// The number of bits for the length of a name in a snapshot. The next five are the [`Form`].
pub const NAME_BITS: u32 = 26;

/// The weight of a tree besides its rows. A part of the format of snapshots.
const TREE_BYTES: u64 = 128;

/// The charge of an item besides its record: its part of the hash table.
const TABLE_BYTES: u64 = 16;

/// The charge of an expiry time, for its entry in the expiry index. With its bytes in the record, it is its
/// weight.
const INDEX_BYTES: u64 = 18;

// Makes the hash of a name differ from hashes of other things with the same bytes.
const NAME_SEED: u64 = 1;

/// The weight of an item besides its name and value. A part of the format of snapshots.
pub const OVERHEAD_BYTES: u64 = 72;

/// The weight of an expiry time. A part of that format too.
pub const DEADLINE_BYTES: u64 = 24;

/// The most that a write adds to the weight or the charge of an item, besides its name and value: an
/// expiry time, a wide head and a stored hash.
pub const MAX_HEAD_GROWTH_BYTES: u64 = 48;

/// The hash of a name without a secret.
pub fn name_hash(name: &[u8]) -> u64 {
    hash::bytes(NAME_SEED, name)
}

fn content_hash(name: &[u8], value: &[u8]) -> u64 {
    hash::bytes(name_hash(name), value)
}

/// The contents of a new item.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewItem<'a> {
    /// The key's name.
    pub name: &'a [u8],
    /// The key's value.
    pub value: &'a [u8],
    /// The log time at which the key expires, or [`NEVER`].
    pub deadline_ms: u64,
    /// The version, which follows from the serial number of the entry that writes the item.
    pub version: u64,
    /// The form of the value.
    pub form: Form,
    /// Whether the value is that of a packed collection.
    pub is_packed: bool,
    /// The rows of a tree that isn't packed.
    pub tree: Option<&'a Rows>,
    /// A large record with these contents, which a new key can share.
    pub record: Option<&'a Arc<[u8]>>,
}

impl NewItem<'_> {
    #[inline(always)]
    fn head(&self) -> Head {
        Head {
            form: self.form,
            is_packed: self.is_packed,
            deadline_ms: self.deadline_ms,
            version: self.version,
            saved_bytes: self.tree.map_or(0, |tree| tree.saved_bytes(self.form.kind())),
            name_bytes: self.name.len(),
            value_bytes: self.value.len(),
        }
    }

    /// The length of the item's record.
    #[inline]
    pub fn record_bytes(&self) -> usize {
        let hash_bytes = hash_bytes(self.value.len(), self.is_packed);
        self.head().len() + self.name.len() + self.value.len() + hash_bytes
    }

    /// Writes the record. The slice must have the length [`NewItem::record_bytes`].
    pub fn write(&self, record: &mut [u8]) {
        assert!(self.name.len() >> NAME_BITS == 0, "no request has room for such a name");
        let head = self.head();
        head.write(record);

        let (name, rest) = record[head.len()..].split_at_mut(self.name.len());
        name.copy_from_slice(self.name);
        let (value, hash) = rest.split_at_mut(self.value.len());
        value.copy_from_slice(self.value);
        if !hash.is_empty() {
            LittleEndian::write_u64(hash, content_hash(self.name, self.value));
        }
    }

    /// The value of the item's packed form, if it is a small collection that isn't packed yet. `known`
    /// has its packed rows, if a command has edited them in that form.
    pub(super) fn packed_value(&self, known: Option<&[u8]>) -> Option<Vec<u8>> {
        let kind = self.form.kind();
        let is_small = || match self.tree {
            Some(tree) => tree.is_small_tree(kind),
            None => Rows::is_worth_packing(kind, self.value),
        };
        if self.is_packed || self.form.is_timed() || !is_small() {
            return None;
        }

        let unpacked_bytes = self.tree.map_or(self.value.len(), Rows::size_bytes);
        let mut packed = Vec::with_capacity(PAIR_BYTES + known.map_or(unpacked_bytes, <[u8]>::len));
        if self.tree.is_some() {
            packed.extend_from_slice(self.value);
        } else {
            packed.put_u64_le(content_hash(self.name, self.value));
            packed.put_u16_le(self.value.len() as u16);
        }

        match (known, self.tree) {
            (Some(rows), _) => packed.extend_from_slice(rows),
            (None, Some(tree)) => tree.pack_tree(kind, &mut packed)?,
            (None, None) => Rows::pack_flat(kind, self.value, &mut packed)?,
        }
        (self.tree.is_some() || packed.len() < unpacked_bytes).then_some(packed)
    }
}

/// The length of the content hash behind a value.
#[inline(always)]
fn hash_bytes(value_bytes: usize, is_packed: bool) -> usize {
    if value_bytes >= HASHED_BYTES && !is_packed { HASH_BYTES } else { 0 }
}

/// A stored key with its value, expiry time and version. It refers to a record in the heap, which
/// other records may follow.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    record: Record<'a>,
    /// The allocation, if the item has one of its own.
    allocation: Option<&'a Arc<[u8]>>,
    /// The rows of a tree, unless they are packed, or a call has borrowed them.
    pub(in crate::fsm) tree: Option<&'a Rows>,
}

impl<'a> Item<'a> {
    /// A small item, whose record is at the beginning of these bytes.
    pub fn small(record: &'a [u8]) -> Self {
        Self { record: Record(record), allocation: None, tree: None }
    }

    /// A large item, which has this allocation of its own.
    pub fn large(allocation: &'a Arc<[u8]>) -> Self {
        Self { record: Record(allocation), allocation: Some(allocation), tree: None }
    }

    /// The record, and any others that follow it. This reads none of them.
    #[inline(always)]
    pub(super) fn bytes_from_start(self) -> &'a [u8] {
        self.record.0
    }

    /// The log time at which the key expires, or [`NEVER`].
    #[inline(always)]
    pub fn deadline_ms(self) -> u64 {
        self.record.deadline_ms()
    }

    /// The version that the last write has given to the item.
    #[inline(always)]
    pub fn version(self) -> u64 {
        self.record.version()
    }

    /// The key's name.
    #[inline(always)]
    pub fn name(self) -> &'a [u8] {
        let [start, end, _] = self.record.offsets();
        &self.record.0[start..end]
    }

    /// The form of the value.
    #[inline(always)]
    pub fn form(self) -> Form {
        self.record.form()
    }

    /// The type of the value.
    pub fn kind(self) -> Kind {
        self.form().kind()
    }

    /// The value, if it is a string.
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        let string =
            || self.tree.map_or_else(|| self.value().into(), |chunks| joined(chunks).into());
        (self.kind() == Kind::String).then(string)
    }

    /// The length of that string, or 0.
    pub fn string_len(self) -> usize {
        let length = || self.tree.map_or(self.value().len(), joined_len);
        if self.kind() == Kind::String { length() } else { 0 }
    }

    /// Returns this item in the form in which another store can insert it.
    pub(in crate::fsm) fn shared(self) -> NewItem<'a> {
        NewItem {
            name: self.name(),
            value: self.stored_value(),
            deadline_ms: self.deadline_ms(),
            version: self.version(),
            form: self.form(),
            is_packed: self.is_packed(),
            tree: self.tree,
            record: self.allocation().filter(|_| !self.has_tree()),
        }
    }

    #[inline(always)]
    pub(in crate::fsm) fn is_packed(self) -> bool {
        self.record.is_packed()
    }

    /// Whether the item's rows are stored beside its record.
    #[inline(always)]
    pub(in crate::fsm) fn has_tree(self) -> bool {
        self.form().is_tree() && !self.is_packed()
    }

    /// Whether a call has taken the item's tree, so that [`Self::object`] is not available.
    pub(in crate::fsm) fn is_lent(self) -> bool {
        self.has_tree() && self.tree.is_none()
    }

    /// A copy of what the key holds, which shares a tree or a large record.
    pub(crate) fn object(self) -> Object {
        let content = match self.form() {
            Form::PLAIN => Content::String(self.value_bytes()),
            form => Content::Rows(form.kind(), self.rows()),
        };
        Object { content, expiry_ms: Some(self.deadline_ms()).filter(|&ms| ms != NEVER) }
    }

    /// The rows of an item that isn't a plain string.
    #[inline]
    pub(in crate::fsm) fn rows(self) -> Rows {
        let form = self.form();
        let packed = || self.share(self.packed_rows());
        match (self.is_packed(), form.is_tree()) {
            (true, true) => {
                Rows::from_packed_tree(form.kind(), packed(), form.totals(self.value()))
            }
            (true, false) => Rows::from_packed_flat(form.kind(), packed(), self.value_len()),
            (false, true) => self.tree.expect("no call has the tree now").clone(),
            (false, false) => Rows::from_flat(form.body(self.value())),
        }
    }

    /// The number of those rows, or 0 while they are lent.
    pub(in crate::fsm) fn count_rows(self) -> usize {
        let is_tree = self.form().is_tree();
        if self.is_packed() {
            return Shape { kind: self.kind(), is_tree }.count_rows(self.packed_rows());
        }
        if is_tree { self.tree.map_or(0, Rows::len) } else { Rows::count_flat(self.value()) }
    }

    fn packed_rows(self) -> &'a [u8] {
        let summary_bytes = if self.form().is_tree() { PAIR_BYTES } else { FLAT_SUMMARY_BYTES };
        &self.stored_value()[summary_bytes..]
    }

    /// The earliest expiry time of a hash's field, or [`NEVER`].
    #[inline(always)]
    pub fn member_deadline_ms(self) -> u64 {
        self.first_expiry_ms(Kind::Hash)
    }

    /// The earliest expiry time of an id of a stream's producers, or [`NEVER`].
    #[inline(always)]
    pub fn id_deadline_ms(self) -> u64 {
        self.first_expiry_ms(Kind::Stream)
    }

    #[inline(always)]
    fn first_expiry_ms(self, kind: Kind) -> u64 {
        let is_timed = self.form().is_timed() && self.kind() == kind;
        if is_timed { last_pair(self.value())[0] } else { NEVER }
    }

    /// The log time from which the key is absent: its expiry time, or that of its last member.
    #[inline(always)]
    pub fn end_ms(self) -> u64 {
        let members_ms = if self.form().is_timed() { last_pair(self.value())[1] } else { NEVER };
        self.deadline_ms().min(members_ms)
    }

    #[inline(always)]
    fn stored_value(self) -> &'a [u8] {
        let [_, start, end] = self.record.offsets();
        &self.record.0[start..end]
    }

    /// The canonical value; see [`Item::form`]. That of a packed flat collection isn't stored.
    #[inline(always)]
    pub fn value(self) -> &'a [u8] {
        debug_assert!(!self.is_packed() || self.form().is_tree(), "the leaf has to be unpacked");
        if self.is_packed() { &self.stored_value()[..PAIR_BYTES] } else { self.stored_value() }
    }

    /// The length of the canonical value.
    #[inline(always)]
    pub fn value_len(self) -> usize {
        match (self.is_packed(), self.form().is_tree()) {
            (false, _) => self.stored_value().len(),
            (true, false) => LittleEndian::read_u16(&self.stored_value()[HASH_BYTES..]).into(),
            (true, true) => PAIR_BYTES,
        }
    }

    /// The value for a reply.
    pub fn value_bytes(self) -> Bytes {
        self.share(self.value())
    }

    /// Copies a small part of the record, and lets a large one share the item's allocation.
    #[inline]
    fn share(self, part: &[u8]) -> Bytes {
        match self.allocation {
            Some(allocation) if part.len() >= LARGE_BYTES => {
                Bytes::from_owner(Arc::clone(allocation)).slice_ref(part)
            }
            _ => Bytes::copy_from_slice(part),
        }
    }

    /// The head with this expiry time and version, if it has the length of the present one.
    pub(super) fn head_with(self, deadline_ms: u64, version: u64) -> Option<Head> {
        let head = Head { deadline_ms, version, ..self.record.head() };
        let [name_start, ..] = self.record.offsets();
        (head.len() == name_start).then_some(head)
    }

    /// The item's allocation, if it has one of its own.
    pub fn allocation(self) -> Option<&'a Arc<[u8]>> {
        self.allocation
    }

    /// Whether the key has not expired at this log time.
    pub fn is_live(self, now_ms: u64) -> bool {
        self.end_ms() > now_ms
    }

    /// Whether the item was deleted or moved.
    pub fn is_removed(self) -> bool {
        self.record.is_removed()
    }

    /// The length of the record.
    #[inline(always)]
    pub fn record_bytes(self) -> usize {
        let [_, start, end] = self.record.offsets();
        end + hash_bytes(end - start, self.is_packed())
    }

    /// The item's weight; see the [module](self).
    #[inline(always)]
    pub fn weight_bytes(self) -> u64 {
        let expiry_bytes = if self.deadline_ms() == NEVER { 0 } else { DEADLINE_BYTES };
        let rows = || TREE_BYTES + self.form().totals(self.value()).weight_bytes;
        let tree = if self.form().is_tree() { rows() } else { 0 };
        OVERHEAD_BYTES + expiry_bytes + tree + (self.name().len() + self.value_len()) as u64
    }

    /// The item's charge; see the [module](self).
    #[inline(always)]
    pub fn charge_bytes(self) -> u64 {
        if self.has_tree() {
            return self.weight_bytes() - self.record.saved_bytes();
        }
        let expiry_bytes = if self.deadline_ms() == NEVER { 0 } else { INDEX_BYTES };
        TABLE_BYTES + expiry_bytes + self.record_bytes() as u64
    }

    /// The most that the charge rises if a write unpacks a tree, besides what the write adds.
    #[inline]
    pub(in crate::fsm) fn unpacking_bytes(self) -> u64 {
        let is_packed_tree = self.is_packed() && self.form().is_tree();
        if is_packed_tree { self.weight_bytes() - self.charge_bytes() } else { 0 }
    }

    /// The item's part of the state hash.
    #[inline(always)]
    pub fn state_hash(self, db: u8) -> u64 {
        let place = u64::from(db) | u64::from(self.form().0) << 8;
        hash::words([self.content_hash(), place, self.deadline_ms(), self.version()])
    }

    /// The hash of the name and the canonical value.
    #[inline(always)]
    pub(in crate::fsm) fn content_hash(self) -> u64 {
        if self.is_packed() && !self.form().is_tree() {
            return LittleEndian::read_u64(self.stored_value());
        }
        match self.value() {
            value if value.len() < HASHED_BYTES => content_hash(self.name(), value),
            _ => LittleEndian::read_u64(&self.record.0[self.record.offsets()[2]..]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::data::record::mark_removed;

    fn record(name: &str, value: &[u8], deadline_ms: u64, version: u64) -> Arc<[u8]> {
        let new_item =
            NewItem { name: name.as_bytes(), value, deadline_ms, version, ..NewItem::default() };
        let mut record = vec![0; new_item.record_bytes()];
        new_item.write(&mut record);
        record.into()
    }

    #[test]
    fn an_item_has_the_contents_it_was_made_from() {
        let around = |size| [size - 1, size, size + HASH_BYTES - 1, size + HASH_BYTES];
        let sizes = [[0, 1, 20, 100], around(HASHED_BYTES), around(LARGE_BYTES)];
        for size in sizes.into_iter().flatten() {
            let value: Vec<u8> = (0..size).map(|i| i as u8).collect();
            let record = record("name", &value, 5, 7);
            let followed = [&record[..], b"others"].concat();
            for item in [Item::large(&record), Item::small(&followed)] {
                assert_eq!((item.name(), item.value()), (&b"name"[..], &value[..]), "{size}");
                assert_eq!((item.deadline_ms(), item.version()), (5, 7));
                assert_eq!(item.value_bytes(), value);
                assert_eq!(item.record_bytes(), record.len());
                assert_eq!(item.weight_bytes(), OVERHEAD_BYTES + DEADLINE_BYTES + 4 + size as u64);
                assert_eq!(item.content_hash(), content_hash(b"name", &value), "{size}");
            }
        }
    }

    #[test]
    fn numbers_and_lengths_of_all_sizes_are_kept_and_the_charge_stays_below_the_weight() {
        for deadline_ms in [0, (1 << 48) - 1, 1 << 48, NEVER] {
            for version in [0, (1 << 55) - 1, 1 << 55, u64::MAX] {
                for name in ["".to_owned(), "n".repeat(4095), "n".repeat(4096)] {
                    let record = record(&name, b"", deadline_ms, version);
                    let item = Item::small(&record);
                    assert_eq!((item.deadline_ms(), item.version()), (deadline_ms, version));
                    assert_eq!((item.name(), item.record_bytes()), (name.as_bytes(), record.len()));
                    assert!(item.charge_bytes() <= item.weight_bytes());
                }
            }
        }
        assert_eq!(record("name", b"value", NEVER, 1 << 52).len(), 11 + 4 + 5);
    }

    #[test]
    fn a_removed_item_keeps_its_length() {
        let mut record = record("name", b"value", NEVER, 1).to_vec();
        assert!(!Item::small(&record).is_removed());
        mark_removed(&mut record);
        assert!(Item::small(&record).is_removed());
        assert_eq!(Item::small(&record).record_bytes(), record.len());
    }

    #[test]
    fn the_hash_of_an_item_covers_all_fields() {
        let hash = |name: &str, value: &str, expiry_ms, version, db| {
            Item::small(&record(name, value.as_bytes(), expiry_ms, version)).state_hash(db)
        };
        let base = hash("ab", "cd", 5, 7, 0);
        assert_ne!(base, hash("ab", "cd", 5, 7, 1));
        assert_ne!(base, hash("ab", "cd", 6, 7, 0));
        assert_ne!(base, hash("ab", "cd", 5, 8, 0));
        assert_ne!(base, hash("abc", "d", 5, 7, 0));
        assert_ne!(base, hash("ab", "cD", 5, 7, 0));
    }
}
