//! The size of some items in both of its [measures](super::item).

use std::ops::{AddAssign, Sub, SubAssign};

use super::item::Item;

/// The weight and the charge of some items.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Their size in the canonical form.
    pub weight_bytes: u64,
    /// Their memory.
    pub charge_bytes: u64,
}

impl Footprint {
    /// The size of one item.
    #[inline(always)]
    pub fn of(item: Item) -> Self {
        Self { weight_bytes: item.weight_bytes(), charge_bytes: item.charge_bytes() }
    }

    /// The size of something that has only one.
    pub(crate) fn exactly(bytes: u64) -> Self {
        Self { weight_bytes: bytes, charge_bytes: bytes }
    }
}

/// The sums saturate, because some come from the head of a snapshot that isn't checked yet.
impl AddAssign for Footprint {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.weight_bytes = self.weight_bytes.saturating_add(other.weight_bytes);
        self.charge_bytes = self.charge_bytes.saturating_add(other.charge_bytes);
    }
}

impl SubAssign for Footprint {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        self.weight_bytes -= other.weight_bytes;
        self.charge_bytes -= other.charge_bytes;
    }
}

/// The difference is 0 where it would be negative.
impl Sub for Footprint {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self {
            weight_bytes: self.weight_bytes.saturating_sub(other.weight_bytes),
            charge_bytes: self.charge_bytes.saturating_sub(other.charge_bytes),
        }
    }
}
