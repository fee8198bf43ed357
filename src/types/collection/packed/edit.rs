//! Changes a packed collection without unpacking it.

use core::fmt::NumBuffer;
use std::ops::Range;

use byteorder::{ByteOrder, LittleEndian};
use smallvec::SmallVec;

use super::element::Element;
use super::entry::{self, Entries};
use super::{BUCKETS, Packed, SERIAL_AT, bucket_of};
use crate::types::collection::{Kind, Name, Row, take_varint};

/// Entries that an edit replaces.
struct Replaced<'a> {
    /// The entries from the first one on.
    entries: Entries<'a>,
    offset: usize,
    count: usize,
}

impl Packed {
    /// Replaces or removes the entry of this name, or adds one. `see_old` gets its old row. Returns
    /// `None`, and changes nothing, if no entry can stand for the new row.
    pub(in crate::types::collection) fn write(
        &mut self,
        name: Name,
        value: Option<&[u8]>,
        see_old: impl FnMut(Row),
    ) -> Option<()> {
        let new = value.map(|value| Row { name, value });
        *self = self.spliced(self.place_of(name), new, bucket_of(name), see_old)?;
        Some(())
    }

    /// Removes the entries for these ranks of a list, or of the second half of a sorted set. `see_old` gets
    /// their rows.
    pub(in crate::types::collection) fn cut(
        &mut self,
        ranks: Range<usize>,
        see_old: impl FnMut(Row),
    ) {
        debug_assert!(!self.shape.has_index(), "the entries may be in several buckets");
        let entries = self.entries().after(ranks.start - self.first_rank());
        let offset = self.bytes.len() - entries.rest.len();
        let replaced = Replaced { entries, offset, count: ranks.len() };
        *self = self.spliced(replaced, None, 0, see_old).expect("no row is added");
    }

    /// The entry with this name, or the place where it belongs.
    fn place_of(&self, name: Name) -> Replaced<'_> {
        let kind = self.shape.kind;
        let bucket = self.bucket_for(name);
        let mut entries = Entries { rest: &self.bytes[bucket.clone()], ..self.entries() };
        let exists = match kind {
            Kind::Set | Kind::Hash => seek_member(&mut entries, name),
            _ => {
                let next = entries.seek(|entry| !self.is_before(entry, name));
                next.is_some_and(|entry| entry.with_row(kind, |row| row.name == name))
            }
        };

        let offset = bucket.end - entries.rest.len();
        let entries = Entries { rest: &self.bytes[offset..], ..entries };
        Replaced { entries, offset, count: usize::from(exists) }
    }

    /// Returns a copy in which at most one row takes the place of some entries of a bucket.
    fn spliced(
        &self,
        Replaced { mut entries, offset, count }: Replaced,
        new: Option<Row>,
        bucket: usize,
        mut see_old: impl FnMut(Row),
    ) -> Option<Self> {
        let kind = self.shape.kind;
        let most_added_bytes = new.map_or(0, Row::encoded_len) + 32;
        let mut bytes = Vec::with_capacity(self.bytes.len() + most_added_bytes);
        bytes.extend_from_slice(&self.bytes[..offset]);

        let mut position = entries.position;
        if let Some(row) = new {
            entry::put(kind, row, &mut position, &mut bytes)?;
        }

        let mut old_serial = None;
        for old in entries.by_ref().take(count) {
            old.with_row(kind, &mut see_old);
            old_serial = Some(old.number);
        }

        // The next element of a list has another predecessor now.
        if kind == Kind::List
            && let Some(next) = entries.next()
        {
            entry::put_list_element(next.number, next.value, &mut position, &mut bytes);
        }
        bytes.extend_from_slice(entries.rest);

        add_to_u16(&mut bytes, usize::from(new.is_some()).wrapping_sub(count));
        if self.shape.has_index() {
            let growth_bytes = bytes.len().wrapping_sub(self.bytes.len());
            for later_bucket in bucket + 1..BUCKETS {
                add_to_u16(&mut bytes[2 * later_bucket..], growth_bytes);
            }
        }

        if self.shape.has_index() && kind == Kind::Hash {
            let old_highest = LittleEndian::read_u64(&bytes[SERIAL_AT..]);
            let new_serial = new.map_or(0, |row| take_varint(&mut { row.value }));
            let mut highest = old_highest.max(new_serial);
            if old_serial == Some(old_highest) && new_serial < old_highest {
                let all = Entries { rest: &bytes[self.shape.head_bytes()..], ..entries };
                highest = all.map(|entry| entry.number).max().unwrap_or(0);
            }
            LittleEndian::write_u64(&mut bytes[SERIAL_AT..], highest);
        }
        Some(Self::new(self.shape, bytes.into()))
    }
}

/// Advances to the entry of a member, or to its place. Returns whether it exists.
fn seek_member<'a>(entries: &mut Entries<'a>, name: Name) -> bool {
    // Comparing members needs no digests, and a binary search among those that were passed needs few.
    let member = Element::of(name.bytes);
    let all = *entries;
    let mut passed = SmallVec::<Element, 64>::new();
    let found = entries.seek(|entry| {
        passed.push(entry.member);
        entry.member == member
    });
    if found.is_some() {
        return true;
    }

    let is_lower = |other: &Element| Name::member(other.text(&mut NumBuffer::new())) < name;
    *entries = all.after(passed.partition_point(is_lower));
    false
}

/// Adds to the number at the front of `bytes`, modulo 2^16.
fn add_to_u16(bytes: &mut [u8], more: usize) {
    LittleEndian::write_u16(bytes, LittleEndian::read_u16(bytes).wrapping_add(more as u16));
}
