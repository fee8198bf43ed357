//! The value of a record that holds a collection.
//!
//! ```text
//! flat | the leaf with all rows …                 | expiry |
//! tree | hash of the rows u64 | their weight u64  | expiry |
//!
//! expiry, only if a member expires | earliest expiry time u64 | time when no member is left u64 |
//! ```
//!
//! So the record alone gives the hash, the weight and the expiry times of its key, even while a
//! worker thread has the tree. In a stream, the members that expire are the ids of its producers.

use std::borrow::Cow;

use crate::types::collection::{DEADLINES, Kind, Rows, Totals};
use crate::types::first_id_expiry_ms;
use crate::util::format::{Format, Stored};

pub(super) const PAIR_BYTES: usize = 16;

/// Five bits that say what the value of a record is. They are 0 for a plain string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form(pub u8);

impl Form {
    /// A string that isn't in rows.
    pub const PLAIN: Self = Self(0);

    const KIND: u8 = 7;
    const TREE: u8 = 8;
    const TIMED: u8 = 16;

    /// Returns the form and the value for rows.
    pub fn of(kind: Kind, rows: &Rows, format: Format) -> (Self, Cow<'_, [u8]>) {
        let pair = |a: u64, b: u64| [a.to_le_bytes(), b.to_le_bytes()].concat();
        let (mut bits, mut value) = match rows.flat().filter(|_| kind != Kind::String) {
            Some(leaf) => (0, Cow::Borrowed(leaf)),
            None => (Self::TREE, pair(rows.totals().hash, rows.totals().weight_bytes).into()),
        };

        let times = match kind {
            Kind::Hash => expiry_of_fields(rows),
            Kind::Stream if format.has(Stored::ExpiringIds) => {
                first_id_expiry_ms(rows).map(|first_ms| [first_ms, u64::MAX])
            }
            _ => None,
        };
        if let Some([first_ms, end_ms]) = times {
            value.to_mut().extend(pair(first_ms, end_ms));
            bits |= Self::TIMED;
        }
        (Self(kind as u8 | bits), value)
    }

    /// Whether a value from outside can have this form.
    pub fn allows(self, value: &[u8]) -> bool {
        let Some(&kind) = Kind::ALL.get(usize::from(self.0 & Self::KIND)) else { return false };
        let body = self.body(value);
        match (kind, self.is_tree()) {
            _ if self.0 >= 2 * Self::TIMED => false,
            (_, true) => body.len() == PAIR_BYTES,
            (Kind::String, false) => self == Self::PLAIN,
            _ => !body.is_empty() && Rows::is_flat(body),
        }
    }

    /// The type of the value.
    pub fn kind(self) -> Kind {
        Kind::ALL[usize::from(self.0 & Self::KIND)]
    }

    /// Whether the rows are stored beside the record.
    pub fn is_tree(self) -> bool {
        self.0 & Self::TREE != 0
    }

    /// Whether a member has an expiry time.
    pub fn is_timed(self) -> bool {
        self.0 & Self::TIMED != 0
    }

    /// A value without its expiry times.
    pub fn body(self, value: &[u8]) -> &[u8] {
        &value[..value.len().saturating_sub(if self.is_timed() { PAIR_BYTES } else { 0 })]
    }

    /// The totals in the value of a tree.
    pub fn totals(self, value: &[u8]) -> Totals {
        let [hash, weight_bytes] = last_pair(self.body(value));
        Totals { hash, weight_bytes }
    }
}

/// The earliest expiry time of a hash's fields, and the time when no field is left.
fn expiry_of_fields(hash: &Rows) -> Option<[u64; 2]> {
    let timed = hash.section(DEADLINES);
    if timed.is_empty() {
        return None;
    }

    let time = |rank| hash.at(rank).map_or(u64::MAX, |row| row.name.number);
    // The fields come first, so their number is the rank of the first expiry time.
    let all_fields_expire = timed.len() == timed.start;
    let end_ms = if all_fields_expire { time(timed.end - 1) } else { u64::MAX };
    Some([time(timed.start), end_ms])
}

/// The two numbers at the end of a value.
pub fn last_pair(value: &[u8]) -> [u64; 2] {
    let both = value.last_chunk().map_or(0, |&bytes| u128::from_le_bytes(bytes));
    [both as u64, (both >> 64) as u64]
}
