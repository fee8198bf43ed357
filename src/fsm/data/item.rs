//! The layout of a key with its value in memory.
//!
//! ```text
//! | expiry time u64 | version u64 | length u32 | name … | length u32 | value … |
//! | content hash u64, only if the value has at least HASHED_BYTES |
//! ```
//!
//! A [`snapshot`](crate::fsm::snapshot) has the same bytes, without the content hash. The database is
//! not stored in the record, because each database has a [`heap`](super::heap) of its own.
//!
//! The length of the name has 26 bits. The next five are the [`Form`] of the value.
//!
//! The content hash of a large value is stored, so that replacing the value or changing its expiry
//! time doesn't require reading all of it.

use std::borrow::Cow;
use std::sync::Arc;

use byteorder::{ByteOrder, LittleEndian};
use bytes::Bytes;

use super::form::{Form, last_pair};
use super::hash;
use crate::types::collection::{Kind, Rows, joined, joined_len};
use crate::types::{Content, Object};

/// The expiry time of a key that doesn't expire. A key is absent when its expiry time is not later
/// than the current time, so this value needs no special case.
pub const NEVER: u64 = u64::MAX;

/// Records of this size or more have an allocation of their own, which replies and snapshots can
/// share.
pub const LARGE_BYTES: usize = 4096;

/// The content hash is stored for values of this size or more.
pub const HASHED_BYTES: usize = 256;

// The offsets of the fields in a record.
const VERSION: usize = 8;
const NAME_LENGTH: usize = 16;
const NAME: usize = 20;

const LENGTH_BYTES: usize = 4;
const HASH_BYTES: usize = 8;

/// A bit in the length of the name. It marks a record whose item was deleted or moved.
const REMOVED_FLAG: u32 = 1 << 31;

/// The number of bits for the length of a name.
pub const NAME_BITS: u32 = 26;

/// The memory that a tree takes besides its rows. A part of the format of snapshots.
const TREE_BYTES: u64 = 128;

// Makes the hash of a name differ from hashes of other things with the same bytes.
const NAME_SEED: u64 = 1;

/// The memory that an item takes besides its name and value: its header, its part of the hash
/// table, and its share of the holes. Snapshots contain totals that depend on this number, so
/// changing it means changing their format.
pub const OVERHEAD_BYTES: u64 = 72;

/// The memory that an expiry time takes, for its entry in the expiry index.
pub const DEADLINE_BYTES: u64 = 24;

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
    /// The rows, if the form is that of a tree.
    pub tree: Option<&'a Rows>,
    /// A large record with these contents, which a new key can share.
    pub record: Option<&'a Arc<[u8]>>,
}

impl NewItem<'_> {
    /// The length of the item's record.
    pub fn record_bytes(&self) -> usize {
        let hash = if self.value.len() >= HASHED_BYTES { HASH_BYTES } else { 0 };
        NAME + self.name.len() + LENGTH_BYTES + self.value.len() + hash
    }

    /// Writes the record. The slice must have the length [`NewItem::record_bytes`].
    pub fn write(&self, record: &mut [u8]) {
        let length = |bytes: &[u8]| {
            let length =
                u32::try_from(bytes.len()).ok().filter(|length| length & REMOVED_FLAG == 0);
            length.expect("the limits on names and values are far below 2 GiB")
        };
        assert!(self.name.len() >> NAME_BITS == 0, "no request has room for such a name");

        let form = u32::from(self.form.0) << NAME_BITS;
        set_deadline(record, self.deadline_ms, self.version);
        LittleEndian::write_u32(&mut record[NAME_LENGTH..], length(self.name) | form);
        let (name, rest) = record[NAME..].split_at_mut(self.name.len());
        name.copy_from_slice(self.name);

        LittleEndian::write_u32(rest, length(self.value));
        let (value, hash) = rest[LENGTH_BYTES..].split_at_mut(self.value.len());
        value.copy_from_slice(self.value);
        if !hash.is_empty() {
            LittleEndian::write_u64(hash, content_hash(self.name, self.value));
        }
    }
}

/// Changes the expiry time and the version in a record.
pub fn set_deadline(record: &mut [u8], deadline_ms: u64, version: u64) {
    LittleEndian::write_u64(record, deadline_ms);
    LittleEndian::write_u64(&mut record[VERSION..], version);
}

/// Marks a record whose item was deleted or moved.
pub fn mark_removed(record: &mut [u8]) {
    record[NAME - 1] |= (REMOVED_FLAG >> 24) as u8;
}

/// A stored key with its value, expiry time and version. It refers to a record in the heap, which
/// other records may follow.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    record: &'a [u8],
    /// The allocation, if the item has one of its own.
    allocation: Option<&'a Arc<[u8]>>,
    /// The rows of a tree, unless a call has borrowed them.
    pub(in crate::fsm) tree: Option<&'a Rows>,
}

impl<'a> Item<'a> {
    /// A small item, whose record is at the beginning of these bytes.
    pub fn small(record: &'a [u8]) -> Self {
        Self { record, allocation: None, tree: None }
    }

    /// A large item, which has this allocation of its own.
    pub fn large(allocation: &'a Arc<[u8]>) -> Self {
        Self { record: allocation, allocation: Some(allocation), tree: None }
    }

    /// The record, and any others that follow it. This reads none of them.
    #[inline(always)]
    pub(super) fn bytes_from_start(self) -> &'a [u8] {
        self.record
    }

    /// The log time at which the key expires, or [`NEVER`].
    #[inline(always)]
    pub fn deadline_ms(self) -> u64 {
        LittleEndian::read_u64(self.record)
    }

    /// The version that the last write has given to the item.
    #[inline(always)]
    pub fn version(self) -> u64 {
        LittleEndian::read_u64(&self.record[VERSION..])
    }

    /// The key's name.
    #[inline(always)]
    pub fn name(self) -> &'a [u8] {
        &self.record[NAME..][..self.name_length()]
    }

    /// The form of the value.
    #[inline(always)]
    pub fn form(self) -> Form {
        let form_and_length = LittleEndian::read_u32(&self.record[NAME_LENGTH..]) & !REMOVED_FLAG;
        Form((form_and_length >> NAME_BITS) as u8)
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
        let form = self.form();
        NewItem {
            name: self.name(),
            value: self.value(),
            deadline_ms: self.deadline_ms(),
            version: self.version(),
            form,
            tree: self.tree,
            record: self.allocation().filter(|_| !form.is_tree()),
        }
    }

    /// Whether a call has taken the item's tree, so that [`Self::object`] is not available.
    pub(in crate::fsm) fn is_lent(self) -> bool {
        self.form().is_tree() && self.tree.is_none()
    }

    /// A copy of what the key holds, which shares a tree or a large string.
    pub(crate) fn object(self) -> Object {
        let content = match self.form() {
            Form::PLAIN => Content::String(self.value_bytes()),
            form if form.is_tree() => {
                Content::Rows(form.kind(), self.tree.expect("no call has the tree now").clone())
            }
            form => Content::Rows(form.kind(), Rows::from_flat(form.body(self.value()))),
        };
        Object { content, expiry_ms: Some(self.deadline_ms()).filter(|&ms| ms != NEVER) }
    }

    /// The earliest expiry time of a member, or [`NEVER`].
    #[inline(always)]
    pub fn member_deadline_ms(self) -> u64 {
        if self.form().is_timed() { last_pair(self.value())[0] } else { NEVER }
    }

    /// The log time from which the key is absent: its expiry time, or that of its last member.
    #[inline(always)]
    pub fn end_ms(self) -> u64 {
        let members_ms = if self.form().is_timed() { last_pair(self.value())[1] } else { NEVER };
        self.deadline_ms().min(members_ms)
    }

    /// The bytes that the record has as its value; see [`Item::form`].
    #[inline(always)]
    pub fn value(self) -> &'a [u8] {
        let rest = &self.record[self.value_start() - LENGTH_BYTES..];
        &rest[LENGTH_BYTES..][..LittleEndian::read_u32(rest) as usize]
    }

    /// The value for a reply. A small value is copied, and a large one shares the item's
    /// allocation.
    pub fn value_bytes(self) -> Bytes {
        let value = self.value();
        match self.allocation {
            Some(allocation) if value.len() >= LARGE_BYTES => {
                let start = self.value_start();
                Bytes::from_owner(Arc::clone(allocation)).slice(start..start + value.len())
            }
            _ => Bytes::copy_from_slice(value),
        }
    }

    /// The encoding of the item in a snapshot.
    pub fn encoded(self) -> &'a [u8] {
        &self.record[..self.value_start() + self.value().len()]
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
        LittleEndian::read_u32(&self.record[NAME_LENGTH..]) & REMOVED_FLAG != 0
    }

    /// The length of the record.
    pub fn record_bytes(self) -> usize {
        let length = self.value().len();
        self.value_start() + length + if length >= HASHED_BYTES { HASH_BYTES } else { 0 }
    }

    /// The memory that the item takes, by a formula that is the same on all nodes.
    #[inline(always)]
    pub fn memory_bytes(self) -> u64 {
        let expiry_bytes = if self.deadline_ms() == NEVER { 0 } else { DEADLINE_BYTES };
        let rows = || TREE_BYTES + self.form().totals(self.value()).memory_bytes;
        let tree = if self.form().is_tree() { rows() } else { 0 };
        OVERHEAD_BYTES + expiry_bytes + tree + (self.name_length() + self.value().len()) as u64
    }

    /// The item's part of the state hash.
    #[inline(always)]
    pub fn state_hash(self, db: u8) -> u64 {
        let place = u64::from(db) | u64::from(self.form().0) << 8;
        hash::words([self.content_hash(), place, self.deadline_ms(), self.version()])
    }

    /// The hash of the name and the value.
    #[inline(always)]
    pub(in crate::fsm) fn content_hash(self) -> u64 {
        match self.value() {
            value if value.len() < HASHED_BYTES => content_hash(self.name(), value),
            value => LittleEndian::read_u64(&self.record[self.value_start() + value.len()..]),
        }
    }

    fn name_length(self) -> usize {
        (LittleEndian::read_u32(&self.record[NAME_LENGTH..]) % (1 << NAME_BITS)) as usize
    }

    fn value_start(self) -> usize {
        NAME + self.name_length() + LENGTH_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
                assert_eq!(item.memory_bytes(), OVERHEAD_BYTES + DEADLINE_BYTES + 4 + size as u64);
                assert_eq!(item.content_hash(), content_hash(b"name", &value), "{size}");
            }
        }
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
