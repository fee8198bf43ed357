//! A row, its name and its encoding. All of this is a part of the format of snapshots.
//!
//! ```text
//! row | section, 4 bits | length of the number, 4 bits | number, without its high zero bytes |
//!     | length of the name's bytes, varint | bytes … | value … |
//! ```

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::util::encoding::digest;

/// The section of the members of a set or a sorted set, and of the fields of a hash.
pub const MEMBERS: u8 = 0;

/// The section that holds the expiry times of members. The number of a row is a log time, and its
/// bytes are the member. At that time, the store removes the row and the member.
pub const DEADLINES: u8 = 15;

/// The distance between the positions of pushed elements of a list. At a million pushes a second, positions
/// last 1,000 years.
pub const LIST_STEP: i64 = 256;

/// The most that a row with a short name takes in a leaf, besides its bytes and its value.
const HEAD_BYTES: usize = 12;

/// The name of a row. Rows are sorted by these fields, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name<'a> {
    /// The part of the collection, from 0 to 15.
    pub section: u8,
    /// A number, such as a score or a position. A small one takes less memory.
    pub number: u64,
    /// Any bytes, such as a member.
    pub bytes: &'a [u8],
}

impl<'a> Name<'a> {
    /// A name with these fields.
    pub const fn new(section: u8, number: u64, bytes: &'a [u8]) -> Self {
        Self { section, number, bytes }
    }

    /// The name of a member. Its number is a digest of 32 bits, which is the cursor of a scan.
    #[inline]
    pub fn member(member: &'a [u8]) -> Self {
        Self::new(MEMBERS, digest(member) >> 32, member)
    }

    /// The name of a list's element. The negative positions have the lower section.
    pub fn in_list(position: i64) -> Self {
        Self::new(u8::from(position >= 0), position.cast_unsigned(), &[])
    }

    fn number_bytes(self) -> usize {
        8 - self.number.leading_zeros() as usize / 8
    }
}

/// A name with its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row<'a> {
    /// The name, which no other row of the collection has.
    pub name: Name<'a>,
    /// The value, which may be empty.
    pub value: &'a [u8],
}

impl<'a> Row<'a> {
    /// The row's part of the state hash.
    pub fn hash(self) -> u64 {
        let name = xxh3_64_with_seed(self.name.bytes, self.name.number);
        xxh3_64_with_seed(self.value, name.wrapping_add(self.name.section.into()))
    }

    /// The row's *weight* in a tree, which bounds its size in memory and in a snapshot. It has an eighth
    /// for free space and inner nodes.
    pub fn weight_bytes(self) -> u64 {
        (HEAD_BYTES + self.name.bytes.len() + self.value.len()) as u64 * 9 / 8
    }

    /// The length of the encoding.
    pub fn encoded_len(self) -> usize {
        let length = self.name.bytes.len();
        let length_bytes = length.max(1).ilog2() as usize / 7 + 1;
        1 + self.name.number_bytes() + length_bytes + length + self.value.len()
    }

    /// Appends the encoding, which doesn't say where the value ends.
    #[inline]
    pub fn encode(self, buffer: &mut impl bytes::BufMut) {
        buffer.put_u8(self.name.section << 4 | self.name.number_bytes() as u8);
        buffer.put_uint_le(self.name.number, self.name.number_bytes());
        put_varint(buffer, self.name.bytes.len() as u64);
        buffer.put_slice(self.name.bytes);
        buffer.put_slice(self.value);
    }

    /// Reads what [`Row::encode`] wrote.
    #[inline]
    pub fn decode(encoded: &'a [u8]) -> Option<Self> {
        let ((section, number), mut rest) = split_head(encoded)?;
        let length = usize::try_from(take_varint(&mut rest)).ok()?;
        let (bytes, value) = rest.split_at_checked(length)?;
        Some(Self { name: Name::new(section, number, bytes), value })
    }
}

/// Returns the section and the number with which an encoded row begins, and the bytes after them.
#[inline]
pub fn split_head(encoded: &[u8]) -> Option<((u8, u64), &[u8])> {
    let (&head, after) = encoded.split_first()?;
    let (digits, rest) = after.split_at_checked(usize::from(head & 15))?;

    // If eight bytes are left, one load and a mask replace the loop over the digits.
    let number = match after.first_chunk() {
        Some(&word) => u64::from_le_bytes(word) & !u64::MAX.unbounded_shl(8 * digits.len() as u32),
        None => digits.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte)),
    };
    Some(((head >> 4, number), rest))
}

/// Appends a number in groups of seven bits, the lowest first.
pub fn put_varint(buffer: &mut impl bytes::BufMut, mut number: u64) {
    while number >= 0x80 {
        buffer.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.put_u8(number as u8);
}

/// Removes what [`put_varint`] wrote from the front of `bytes`. Missing bytes count as zeros.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some(&byte) = bytes.split_off_first() {
        number |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 || shift >= u64::BITS {
            break;
        }
    }
    number
}
