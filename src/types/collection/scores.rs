//! The two rows of a sorted set's member, which are written together so that they can share memory.
//!
//! A packed set has one entry for both. In a tree, both refer to one copy of a long member.

use std::ops::Range;

use smallvec::SmallVec;

use super::rows::Rows;
use super::{Kind, Name, Row};

/// The section whose rows are in the order of the scores.
pub const SCORES: u8 = 1;

const SIGN: u64 = 1 << 63;

/// The value of a member's row, given the number of its row in [`SCORES`]: the bits of the score,
/// big-endian, without trailing zero bytes.
#[inline]
pub(super) fn bits_of_score(order: u64) -> SmallVec<u8, 8> {
    let bits = if order < SIGN { !order } else { order ^ SIGN };
    SmallVec::inline_with_length(bits.to_be_bytes(), 8 - bits.trailing_zeros() as usize / 8)
}

/// The inverse of [`bits_of_score`].
#[inline]
pub(super) fn order_of_bits(value: &[u8]) -> u64 {
    let high_bytes = value.iter().fold(0, |bits, &byte| bits << 8 | u64::from(byte));
    let bits = high_bytes.unbounded_shl(64 - 8 * value.len() as u32);
    if bits < SIGN { bits | SIGN } else { !bits }
}

/// Calls `see` with a row in [`SCORES`], and with the other row of its member.
pub(super) fn with_both_rows(ordered: Row, mut see: impl FnMut(Row)) {
    see(ordered);
    see(Row { name: Name::member(ordered.name.bytes), value: &bits_of_score(ordered.name.number) });
}

impl Rows {
    /// Gives a member the score of this row in [`SCORES`]. `old` is the number of its present row there.
    pub fn put_scored(&mut self, old: Option<u64>, new: Name) {
        let old = old.map(|number| Name { number, ..new });
        if self.has_packed_room(Row { name: new, value: &[] }) {
            if let Some(old) = old {
                self.write_packed(old, None);
            }
            self.write_packed(new, Some(&[]));
            return;
        }

        if let Some(old) = old {
            self.remove(old);
        }
        let member = Name::member(new.bytes);
        let shared = self.shared_name(member);
        self.put_with_name(new, &[], shared.as_ref());
        self.put_with_name(member, &bits_of_score(new.number), shared.as_ref());
    }

    /// Removes the member that has this row in [`SCORES`].
    pub fn remove_scored(&mut self, ordered: Name) {
        if self.write_packed(ordered, None).is_none() {
            self.remove(ordered);
            self.remove(Name::member(ordered.bytes));
        }
    }

    /// Removes the members whose rows in [`SCORES`] have these ranks.
    pub fn cut_scored(&mut self, ranks: Range<usize>) {
        if 2 * ranks.len() == self.len() {
            // No member is left, so none has to be looked up.
            self.cut(0..self.len());
        } else if self.cut_packed(Kind::SortedSet, ranks.clone()).is_none() {
            self.remove_range(ranks, |set, name| _ = set.remove(Name::member(name.bytes)));
        }
    }

    /// Adds a row of a sorted set whose rows arrive in their order. Returns whether it is new.
    pub fn put_of_sorted_set(&mut self, Row { name, value }: Row) -> bool {
        let shared = self.shared_name(Name::member(name.bytes));
        self.put_with_name(name, value, shared.as_ref())
    }
}
