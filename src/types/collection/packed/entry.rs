//! One member, field or element of a packed collection, and the row that it stands for.
//!
//! ```text
//! set         | member |
//! hash        | field | value of its row |       or, for a number: | field | number | serial, varint |
//! list        | element |                        after an irregular step: | ESCAPE | position u64 | element |
//! sorted set  | member | the bits of its score |
//! ```
//!
//! Entries have the order of their rows. That of a sorted set stands for the row in [`SCORES`], from which
//! the member's other row follows.

use core::fmt::NumBuffer;

use bytes::{Buf, BufMut};

use super::element::{ESCAPE, Element};
use crate::types::collection::scores::{SCORES, bits_of_score, order_of_bits};
use crate::types::collection::{Kind, LIST_STEP, MEMBERS, Name, Row, put_varint, take_varint};

#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// It is empty in a list.
    pub member: Element<'a>,
    /// It is empty in a set.
    pub value: Element<'a>,
    /// The position in a list, or the beginning of a field's row: its serial, shifted by one bit.
    pub number: u64,
}

/// Repeats a loop for each packed type, so that it doesn't ask for the type at each entry.
macro_rules! for_each_kind {
    ($kind:expr, |$name:ident| $body:expr) => {
        match $kind {
            Kind::Set => {
                let $name = Kind::Set;
                $body
            }
            Kind::Hash => {
                let $name = Kind::Hash;
                $body
            }
            Kind::List => {
                let $name = Kind::List;
                $body
            }
            _ => {
                let $name = Kind::SortedSet;
                $body
            }
        }
    };
}
pub(super) use for_each_kind;

const EMPTY: Element = Element::Text(&[]);

impl Entry<'_> {
    /// Calls `see` with the entry's row.
    #[inline(always)]
    pub fn with_row<T>(self, kind: Kind, see: impl FnOnce(Row) -> T) -> T {
        let mut member_digits = NumBuffer::new();
        let mut value_digits = NumBuffer::new();
        let member = self.member.text(&mut member_digits);
        let value = self.value.text(&mut value_digits);

        let mut with_serial = [0; 32];
        let row = match (kind, self.value) {
            (Kind::List, _) => Row { name: Name::in_list(self.number.cast_signed()), value },
            (Kind::SortedSet, _) => {
                Row { name: Name::new(SCORES, order_of_bits(value), member), value: &[] }
            }
            (_, Element::Text(_)) => Row { name: Name::member(member), value },
            (_, Element::Number(_)) => {
                let mut free = &mut with_serial[..];
                put_varint(&mut free, self.number);
                free.put_slice(value);
                let unused = free.len();
                Row { name: Name::member(member), value: &with_serial[..32 - unused] }
            }
        };
        see(row)
    }
}

/// Appends the entry for a row. Returns `None` if it can't stand for that row. `position` is that of the
/// previous element of a list, and becomes that of this one.
#[inline(always)]
pub fn put(kind: Kind, row: Row, position: &mut u64, packed: &mut Vec<u8>) -> Option<()> {
    let Row { name, value } = row;
    match kind {
        Kind::List if name == Name::in_list(name.number.cast_signed()) => {
            put_list_element(name.number, Element::of(value), position, packed);
        }
        Kind::Set if name.section == MEMBERS && value.is_empty() => {
            Element::of(name.bytes).put(packed);
        }
        Kind::SortedSet if name.section == SCORES && value.is_empty() => {
            Element::of(name.bytes).put(packed);
            Element::Text(&bits_of_score(name.number)).put(packed);
        }
        Kind::Hash if name.section == MEMBERS => {
            Element::of(name.bytes).put(packed);
            let mut text = value;
            let serial = take_varint(&mut text);
            if let number @ Element::Number(_) = Element::of(text) {
                number.put(packed);
                put_varint(packed, serial);
            } else {
                Element::Text(value).put(packed);
            }
        }
        _ => return None,
    }
    Some(())
}

#[inline]
pub fn put_list_element(own: u64, element: Element, position: &mut u64, packed: &mut Vec<u8>) {
    if own != position.wrapping_add_signed(LIST_STEP) {
        packed.push(ESCAPE);
        packed.put_u64_le(own);
    }
    *position = own;
    element.put(packed);
}

/// An iterator over packed entries.
#[derive(Debug, Clone, Copy)]
pub struct Entries<'a> {
    pub kind: Kind,
    pub rest: &'a [u8],
    /// The position of the previous element of a list; 0 before the first.
    pub position: u64,
}

impl<'a> Entries<'a> {
    /// Advances to the first entry that `is_reached` accepts, and returns that without passing it.
    #[inline(always)]
    pub fn seek(&mut self, mut is_reached: impl FnMut(Entry<'a>) -> bool) -> Option<Entry<'a>> {
        for_each_kind!(self.kind, |kind| {
            let mut before = Self { kind, ..*self };
            let found = loop {
                let mut after = before;
                match after.next() {
                    Some(entry) if !is_reached(entry) => before = after,
                    found => break found,
                }
            };
            *self = before;
            found
        })
    }

    /// Passes this many entries.
    pub fn after(mut self, count: usize) -> Self {
        let mut ranks = 0..count;
        self.seek(|_| ranks.next().is_none());
        self
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        let rest = &mut self.rest;
        let &first = rest.first()?;
        if self.kind == Kind::List {
            self.position = self.position.wrapping_add_signed(LIST_STEP);
            if first == ESCAPE {
                rest.advance(1);
                self.position = rest.get_u64_le();
            }
            return Some(Entry {
                member: EMPTY,
                value: Element::take(rest),
                number: self.position,
            });
        }

        let member = Element::take(rest);
        let value = if self.kind == Kind::Set { EMPTY } else { Element::take(rest) };
        let number = match value {
            Element::Number(_) => take_varint(rest),
            Element::Text(mut text) if self.kind == Kind::Hash => take_varint(&mut text),
            Element::Text(_) => 0,
        };
        Some(Entry { member, value, number })
    }
}
