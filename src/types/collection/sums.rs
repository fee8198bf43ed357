//! The sums over the rows of a tree. They don't depend on its shape.

use super::Kind;
use super::leaf::{SHARED_NAME_BYTES, size_of_row};
use super::row::Row;
use super::scores::SCORES;

/// The memory for one shared name and for the two references to it.
const SHARING_BYTES: u64 = 56;

/// The free space and the inner nodes of a tree that grows at its ends are its rows divided by this.
const QUEUE_DIVISOR: u64 = 16;

/// The sums that are a part of the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The sum of [`Row::hash`], modulo 2^64.
    pub hash: u64,
    /// The sum of [`Row::weight_bytes`].
    pub weight_bytes: u64,
}

impl Totals {
    /// Adds a row.
    pub fn add(&mut self, row: Row) {
        self.hash = self.hash.wrapping_add(row.hash());
        self.weight_bytes += row.weight_bytes();
    }

    fn subtract(&mut self, other: Self) {
        self.hash = self.hash.wrapping_sub(other.hash);
        self.weight_bytes -= other.weight_bytes;
    }
}

/// The totals, and the sums from which the real size follows. The latter are 0 in a packed tree.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sums {
    pub totals: Totals,
    /// The size of the rows in their leaves.
    leaves_bytes: u64,
    /// The weight that a sorted set saves by sharing its long members.
    shared_bytes: u64,
}

impl Sums {
    pub fn of_packed(totals: Totals) -> Self {
        Self { totals, ..Self::default() }
    }

    #[inline]
    pub fn add(&mut self, row: Row) {
        self.totals.add(row);
        self.leaves_bytes += size_of_row(row) as u64;
        if row.name.section == SCORES && row.name.bytes.len() >= SHARED_NAME_BYTES {
            self.shared_bytes += row.name.bytes.len() as u64 * 9 / 8 - SHARING_BYTES;
        }
    }

    #[inline]
    pub fn subtract(&mut self, other: Self) {
        self.totals.subtract(other.totals);
        self.leaves_bytes -= other.leaves_bytes;
        self.shared_bytes -= other.shared_bytes;
    }

    /// The part of the weight that the tree doesn't take in memory.
    pub fn saved_bytes(self, kind: Kind) -> u64 {
        match kind {
            Kind::SortedSet => self.shared_bytes,
            Kind::List | Kind::Stream => {
                let real_bytes = self.leaves_bytes + self.leaves_bytes / QUEUE_DIVISOR;
                self.totals.weight_bytes.saturating_sub(real_bytes)
            }
            Kind::String | Kind::Hash | Kind::Set => 0,
        }
    }
}
