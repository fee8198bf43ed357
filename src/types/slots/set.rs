//! The slot of a key, and sets of slots.

use std::ops::Range;

use crc::{CRC_16_XMODEM, Crc, Table};

use crate::util::encoding::{Malformed, Reader, Wire};

/// The number of slots.
pub const SLOTS: usize = 16_384;

static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The slot of a name, as in Redis Cluster.
pub fn slot_of(name: &[u8]) -> usize {
    usize::from(CRC16.checksum(hash_tag(name))) % SLOTS
}

fn hash_tag(name: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', name) else { return name };
    let inner = &name[open + 1..];
    match inner.iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &inner[..length],
        _ => name,
    }
}

/// A set of slots, as ascending ranges with gaps between them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slots(Vec<Range<usize>>);

impl Slots {
    /// The slots of a range.
    pub fn of(range: Range<usize>) -> Self {
        if range.is_empty() { Self::default() } else { Self(vec![range]) }
    }

    /// All slots.
    pub fn all() -> Self {
        Self::of(0..SLOTS)
    }

    /// Whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each slot, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.0.iter().cloned().flatten()
    }

    /// The ranges.
    pub fn ranges(&self) -> &[Range<usize>] {
        &self.0
    }

    /// The number of slots.
    pub fn count(&self) -> usize {
        self.0.iter().map(Range::len).sum()
    }

    /// The range that has a slot.
    pub fn range_of(&self, slot: usize) -> Option<&Range<usize>> {
        let place = self.0.partition_point(|range| range.end <= slot);
        self.0.get(place).filter(|range| range.start <= slot)
    }

    /// Whether the set has a slot.
    pub fn has(&self, slot: usize) -> bool {
        self.range_of(slot).is_some()
    }

    /// The slots that are in either set.
    pub fn with(&self, other: &Self) -> Self {
        self.combined(other, |slot| self.has(slot) || other.has(slot))
    }

    /// The slots that are in both sets.
    pub fn within(&self, other: &Self) -> Self {
        self.combined(other, |slot| self.has(slot) && other.has(slot))
    }

    /// The slots that are only in this set.
    pub fn without(&self, other: &Self) -> Self {
        self.combined(other, |slot| self.has(slot) && !other.has(slot))
    }

    /// The slots for which `has` is true. Its result may change only at the bounds of the two sets.
    fn combined(&self, other: &Self, has: impl Fn(usize) -> bool) -> Self {
        let ranges = self.0.iter().chain(&other.0);
        let mut bounds = Vec::from_iter(ranges.flat_map(|range| [range.start, range.end]));
        bounds.sort_unstable();

        // The bounds at which the result does change are, by turns, a start and an end.
        let mut is_inside = false;
        bounds.retain(|&slot| {
            let was_inside = is_inside;
            is_inside = has(slot);
            is_inside != was_inside
        });

        let (pairs, _) = bounds.as_chunks::<2>();
        Self(pairs.iter().map(|&[start, end]| start..end).collect())
    }
}

impl Wire for Slots {
    fn encode(&self, buffer: &mut Vec<u8>) {
        let pairs = self.0.iter().map(|range| (range.start as u32, range.end as u32));
        Vec::from_iter(pairs).encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let pairs = Vec::<(u32, u32)>::decode(reader)?;
        let bounds = pairs.iter().flat_map(|&(start, end)| [start, end]);
        if !bounds.chain([SLOTS as u32 + 1]).is_sorted_by(|a, b| a < b) {
            return Err(Malformed("ranges of slots are out of order"));
        }
        Ok(Self(pairs.into_iter().map(|(start, end)| start as usize..end as usize).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first values are from the CRC catalogue and from the Redis Cluster tutorial.
    #[test]
    fn slots_are_the_same_as_in_redis_cluster() {
        assert_eq!(CRC16.checksum(b"123456789"), 0x31c3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}", "an empty hash tag is ignored");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }

    #[test]
    fn sets_agree_with_bits() {
        let of = |bits: u8| {
            let slots = (0..6).filter(|slot| bits >> slot & 1 == 1);
            slots.fold(Slots::default(), |all, slot| all.with(&Slots::of(slot..slot + 1)))
        };
        for (a, b) in (0..64).flat_map(|a| (0..64).map(move |b| (a, b))) {
            assert!((0..8).all(|slot| of(a).has(slot) == (a >> slot & 1 == 1)));
            assert_eq!((of(a).with(&of(b)), of(a).without(&of(b))), (of(a | b), of(a & !b)));
            assert_eq!(of(a).within(&of(b)), of(a & b));
            assert_eq!(Slots::decode_all(of(a).encoded().into()), Ok(of(a)));
        }
    }
}
