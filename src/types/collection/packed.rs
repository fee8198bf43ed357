//! The form in which a small collection lies in memory. It takes a fraction of the space of its rows.
//!
//! Rows stay the canonical form: hashes, snapshots, moves and commands see nothing else. So each version
//! may pack in its own way. Equal rows give equal bytes, also after an edit.
//!
//! ```text
//! packed | number of entries u16 | index, only in a tree of a set or a hash | entry … |
//! index  | the end of each of the first 15 buckets u16 | for a hash: its highest serial u64 |
//! ```
//!
//! A *bucket* has the members whose digests begin with the same four bits. A search reads only one.
//!
//! Lookups, short ranges and most [edits](edit) work on the packed bytes. Everything else unpacks all
//! rows, and keeps them for as long as its command runs. A flat collection is also unpacked once after each
//! write, because its hash covers the bytes of its leaf.

mod edit;
mod element;
mod entry;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::OnceLock;

use byteorder::{ByteOrder, LittleEndian};
use bytes::Bytes;
use smallvec::SmallVec;

use self::element::Element;
use self::entry::{Entries, Entry, for_each_kind};
use super::leaf::{Leaf, LeafWriter};
use super::scores::{SCORES, order_of_bits};
use super::tree::Node;
use super::{Kind, MEMBERS, Name, Row, take_varint};

const COUNT_BYTES: usize = 2;
const BUCKETS: usize = 16;
const SERIAL_AT: usize = COUNT_BYTES + 2 * (BUCKETS - 1);

/// After this many parts, a command unpacks all rows.
const MOST_PARTS: usize = 32;

/// The type and the form of a packed collection.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub kind: Kind,
    pub is_tree: bool,
}

impl Shape {
    /// Whether this many rows of this weight are packed. Each write copies all bytes, which limits the
    /// weight. Rows that are packed stay so if some are removed, so no delete needs memory.
    pub fn admits(self, rows: usize, weight_bytes: u64) -> bool {
        let (most_rows, most_bytes) = match self.kind {
            Kind::Set | Kind::Hash => (512, 16 << 10),
            Kind::SortedSet => (2 * 128, 8 << 10),
            Kind::List => (128, 4 << 10),
            Kind::String | Kind::Stream => return false,
        };
        rows <= most_rows && weight_bytes <= most_bytes
    }

    fn has_index(self) -> bool {
        self.is_tree && matches!(self.kind, Kind::Set | Kind::Hash)
    }

    fn head_bytes(self) -> usize {
        match self.kind {
            _ if !self.has_index() => COUNT_BYTES,
            Kind::Hash => SERIAL_AT + size_of::<u64>(),
            _ => SERIAL_AT,
        }
    }

    /// The number of rows in packed bytes.
    pub fn count_rows(self, packed: &[u8]) -> usize {
        usize::from(LittleEndian::read_u16(packed)) * self.rows_per_entry()
    }

    fn rows_per_entry(self) -> usize {
        if self.kind == Kind::SortedSet { 2 } else { 1 }
    }

    /// Appends the packed form of `len` rows, which `rows_from` gives from a rank on. Returns `None` if
    /// the rows don't have the layout of their type.
    pub(super) fn pack<'a, I: Iterator<Item = Row<'a>>>(
        self,
        len: usize,
        rows_from: impl FnOnce(usize) -> I,
        packed: &mut Vec<u8>,
    ) -> Option<()> {
        let count =
            len.is_multiple_of(self.rows_per_entry()).then(|| len / self.rows_per_entry())?;
        let start = packed.len();
        let first_entry = start + self.head_bytes();
        packed.resize(first_entry, 0);

        let mut ends = [0; BUCKETS];
        let mut highest_serial = 0;
        let mut position = 0;
        for row in rows_from(len - count) {
            entry::put(self.kind, row, &mut position, packed)?;
            if self.has_index() {
                ends[bucket_of(row.name)] = packed.len() - first_entry;
                highest_serial = highest_serial.max(take_varint(&mut { row.value }));
            }
        }

        let head = &mut packed[start..first_entry];
        LittleEndian::write_u16(head, count as u16);
        if self.has_index() {
            // An empty bucket ends where the one before it does.
            let mut end = 0;
            for (stored, own_end) in head[COUNT_BYTES..SERIAL_AT].chunks_mut(2).zip(ends) {
                end = own_end.max(end);
                LittleEndian::write_u16(stored, end as u16);
            }
        }
        if let Some(stored) = head.get_mut(SERIAL_AT..SERIAL_AT + size_of::<u64>()) {
            LittleEndian::write_u64(stored, highest_serial);
        }
        Some(())
    }
}

fn bucket_of(member: Name) -> usize {
    (member.number >> 28) as usize % BUCKETS
}

/// A packed collection that a command has opened.
#[derive(Debug)]
pub struct Packed {
    pub(super) shape: Shape,
    bytes: Bytes,
    /// All rows, in a single leaf.
    unpacked: OnceLock<Node>,
    /// The parts that were unpacked. They are kept because their rows are lent to the command.
    parts: OnceLock<Box<Part>>,
}

#[derive(Debug)]
struct Part {
    rows: Node,
    next: OnceLock<Box<Part>>,
}

/// A clone shares the packed bytes, and has nothing that is unpacked.
impl Clone for Packed {
    fn clone(&self) -> Self {
        Self::new(self.shape, self.bytes.clone())
    }
}

impl Packed {
    pub(super) fn new(shape: Shape, bytes: Bytes) -> Self {
        Self { shape, bytes, unpacked: OnceLock::new(), parts: OnceLock::new() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.shape.count_rows(&self.bytes)
    }

    /// The rank of the row for which the first entry stands.
    pub(super) fn first_rank(&self) -> usize {
        if self.shape.kind == Kind::SortedSet { self.len() / 2 } else { 0 }
    }

    pub(super) fn is_unpacked(&self) -> bool {
        self.unpacked.get().is_some()
    }

    fn entries(&self) -> Entries<'_> {
        Entries { kind: self.shape.kind, rest: &self.bytes[self.shape.head_bytes()..], position: 0 }
    }

    /// The offsets of the entries among which a member belongs.
    fn bucket_for(&self, member: Name) -> Range<usize> {
        let first_entry = self.shape.head_bytes();
        if !self.shape.has_index() {
            return first_entry..self.bytes.len();
        }

        let start_of = |bucket: usize| match bucket {
            0 => first_entry,
            BUCKETS => self.bytes.len(),
            _ => first_entry + usize::from(LittleEndian::read_u16(&self.bytes[2 * bucket..])),
        };
        start_of(bucket_of(member))..start_of(bucket_of(member) + 1)
    }

    /// All rows.
    pub(super) fn unpacked(&self) -> &Node {
        self.unpacked.get_or_init(|| Node::Leaf(self.unpack()))
    }

    pub(super) fn into_leaf(mut self) -> Leaf {
        match self.unpacked.take() {
            Some(Node::Leaf(leaf)) => leaf,
            _ => self.unpack(),
        }
    }

    fn unpack(&self) -> Leaf {
        let count = self.len() - self.first_rank();
        if self.shape.kind != Kind::SortedSet {
            return self.unpack_some(self.entries(), count);
        }

        // The rows of the members come first, in the order of their digests.
        let ordered = self.unpack_some(self.entries(), count);
        let mut members = SmallVec::<Row, 16>::with_capacity(count);
        for (row, entry) in ordered.rows().zip(self.entries()) {
            let Element::Text(value) = entry.value else { unreachable!("a score is no number") };
            members.push(Row { name: Name::member(row.name.bytes), value });
        }
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));

        let mut leaf = LeafWriter::new(self.len(), 2 * ordered.bytes.len() + 8 * count);
        members.into_iter().for_each(|row| leaf.push(row));
        ordered.rows().for_each(|row| leaf.push(row));
        leaf.finish()
    }

    fn unpack_some(&self, entries: Entries, count: usize) -> Leaf {
        // Most rows are longer than their entries by their head and a few digits.
        let likely_bytes =
            count * (16 + self.bytes.len() / (self.len() - self.first_rank()).max(1));
        let mut leaf = LeafWriter::new(count, likely_bytes);
        for_each_kind!(self.shape.kind, |kind| {
            for entry in (Entries { kind, ..entries }).take(count) {
                entry.with_row(kind, |row| leaf.push(row));
            }
        });
        leaf.finish()
    }

    /// Unpacks and keeps the rows of some entries, unless there are too many such parts.
    fn keep_part(&self, entries: Entries, count: usize) -> Option<&Node> {
        let mut chain = std::iter::successors(Some(&self.parts), |part| Some(&part.get()?.next));
        let free = chain.by_ref().take(MOST_PARTS).find(|part| part.get().is_none())?;
        let rows = Node::Leaf(self.unpack_some(entries, count));
        free.set(Box::new(Part { rows, next: OnceLock::new() })).ok()?;
        free.get().map(|part| &part.rows)
    }

    /// The rows of these ranks, all of which exist, if unpacking only them is possible and saves time.
    pub(super) fn part(&self, ranks: Range<usize>) -> Option<&Node> {
        let skipped = ranks.start.checked_sub(self.first_rank())?;
        if self.is_unpacked() || ranks.len() == self.len() {
            return None;
        }
        self.keep_part(self.entries().after(skipped), ranks.len())
    }

    /// Answers [`Rows::get`](super::Rows::get). The outer `None` means that this needs all rows.
    pub(super) fn get(&self, name: Name) -> Option<Option<&[u8]>> {
        if self.is_unpacked() || self.shape.kind == Kind::List || name.section != MEMBERS {
            return None;
        }

        let member = Element::of(name.bytes);
        let mut entries = Entries { rest: &self.bytes[self.bucket_for(name)], ..self.entries() };
        match entries.seek(|entry| entry.member == member).map(|entry| entry.value) {
            None => Some(None),
            Some(Element::Text(value)) => Some(Some(value)),
            Some(Element::Number(_)) => Some(Some(self.keep_part(entries, 1)?.last_row()?.value)),
        }
    }

    /// Answers [`Rows::rank`](super::Rows::rank), unless that needs all rows.
    pub(super) fn rank(&self, name: Name) -> Option<usize> {
        match self.shape.kind {
            Kind::Set | Kind::Hash if name.section > MEMBERS => Some(self.len()),
            Kind::SortedSet if name.section > SCORES => Some(self.len()),
            Kind::SortedSet if name.section == SCORES => {
                let lower = self.entries().take_while(|&entry| self.is_before(entry, name));
                Some(self.first_rank() + lower.count())
            }
            _ => None,
        }
    }

    /// Whether the row of an entry has a lower name.
    #[inline(always)]
    fn is_before(&self, entry: Entry, name: Name) -> bool {
        match (self.shape.kind, entry.value) {
            (Kind::List, _) => entry.number.cast_signed() < name.number.cast_signed(),
            (Kind::SortedSet, Element::Text(bits)) if order_of_bits(bits) != name.number => {
                order_of_bits(bits) < name.number
            }
            _ => entry.with_row(self.shape.kind, |row| row.name < name),
        }
    }

    /// The highest number with which the value of a field's row begins, if this is a hash with a field.
    pub(super) fn highest_serial(&self) -> Option<u64> {
        if self.shape.kind != Kind::Hash || self.len() == 0 {
            return None;
        }
        if self.shape.has_index() {
            return Some(LittleEndian::read_u64(&self.bytes[SERIAL_AT..]));
        }
        Entries { kind: Kind::Hash, ..self.entries() }.map(|entry| entry.number).max()
    }
}
