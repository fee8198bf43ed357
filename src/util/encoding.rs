//! Reads and writes the binary formats that this project defines itself. Numbers are little-endian.
//!
//! Input comes from disks and networks, so it can be damaged. A declared length is checked against
//! the input before anything is allocated, and input that ends early is an error. Decoded byte
//! strings share the memory of the input.
//!
//! Types with a fixed encoding implement [`Wire`]. For an enum, `wire_enum!` makes both directions
//! from one table.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The input ends early, or a field has a value that its format doesn't define.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub struct Malformed(pub &'static str);

/// Parses an integer as Redis does: no plus sign, no leading zeros, no spaces and no "-0".
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'-', digits @ ..] => (-1, digits),
        digits => (1, digits),
    };
    match digits {
        [b'0'] if sign > 0 => return Some(0),
        [b'1'..=b'9', ..] => {}
        _ => return None,
    }

    // Each digit is added with the sign, because `i64::MIN` has no positive counterpart.
    digits.iter().try_fold(0i64, |value, digit| {
        let digit = digit.wrapping_sub(b'0');
        let is_digit = digit < 10;
        value.checked_mul(10)?.checked_add(sign * i64::from(digit)).filter(|_| is_digit)
    })
}

/// The 64-bit XXH3 hash of a value, which Redis 8 calls its digest. Commands in the log compare
/// digests, so this function must never change.
pub fn digest(value: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(value)
}

/// Reads fields from the front of a buffer.
#[derive(Debug, Clone)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    /// Reads from the start of `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Self { rest: bytes }
    }

    /// The number of bytes that are left.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    fn need(&self, length: usize) -> Result<(), Malformed> {
        if self.rest.len() < length { Err(Malformed("input ends early")) } else { Ok(()) }
    }

    /// One byte.
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.need(1)?;
        Ok(self.rest.get_u8())
    }

    /// Four bytes.
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.need(4)?;
        Ok(self.rest.get_u32_le())
    }

    /// Eight bytes.
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.need(8)?;
        Ok(self.rest.get_u64_le())
    }

    /// Eight bytes, signed.
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.need(8)?;
        Ok(self.rest.get_i64_le())
    }

    /// Sixteen bytes.
    pub fn u128(&mut self) -> Result<u128, Malformed> {
        self.need(16)?;
        Ok(self.rest.get_u128_le())
    }

    /// Sixteen bytes, signed.
    pub fn i128(&mut self) -> Result<i128, Malformed> {
        self.u128().map(u128::cast_signed)
    }

    /// A byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("a flag is neither 0 nor 1")),
        }
    }

    /// The next `length` bytes, sharing the input's memory.
    pub fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        self.need(length)?;
        Ok(self.rest.split_to(length))
    }

    /// Skips `length` bytes, and returns them as a part of `input`, which must be all bytes of this reader.
    /// Unlike [`Self::take`], this changes no shared counter.
    #[inline]
    pub(crate) fn borrow_from<'a>(
        &mut self,
        input: &'a [u8],
        length: usize,
    ) -> Result<&'a [u8], Malformed> {
        self.need(length)?;
        let start = input.len() - self.rest.len();
        self.rest.advance(length);
        Ok(&input[start..start + length])
    }

    /// Skips these bytes if they are next. Returns whether they were.
    #[inline]
    pub(crate) fn skip_prefix(&mut self, prefix: &[u8]) -> bool {
        let is_next = self.rest.starts_with(prefix);
        if is_next {
            self.rest.advance(prefix.len());
        }
        is_next
    }

    /// A u32 length, then that many bytes.
    pub fn bytes(&mut self) -> Result<Bytes, Malformed> {
        let length = self.u32()? as usize;
        self.take(length)
    }

    /// A u32 length, then that many bytes of UTF-8.
    pub fn string(&mut self) -> Result<String, Malformed> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| Malformed("text is not UTF-8"))
    }

    /// Reads a u32 count of items. It is an error if the rest of the input is too short for that
    /// many items of `least` bytes, so a damaged count can't be larger than the input.
    pub fn count(&mut self, least: usize) -> Result<usize, Malformed> {
        let count = self.u32()? as usize;
        if count > self.rest.len() / least.max(1) {
            return Err(Malformed("a count exceeds its input"));
        }
        Ok(count)
    }

    /// Returns an error if any input is left.
    pub fn finish(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed("bytes are left over")) }
    }
}

/// Allocates many small byte strings in shared pieces of memory. A piece is freed when none of its
/// strings is used any more, so this suits strings that are dropped in about the order in which
/// they were made, such as log entries. The general allocator would take about a thousand
/// instructions for each.
#[derive(Debug, Default)]
pub struct Arena {
    /// The byte string that is being written.
    scratch: Vec<u8>,
    /// The unused part of the newest piece.
    rest: BytesMut,
}

impl Arena {
    const PIECE_BYTES: usize = 64 << 10;

    /// Byte strings of this size or more get an allocation of their own.
    const LARGE_BYTES: usize = Self::PIECE_BYTES / 8;

    /// Returns the bytes that `write` appends to the buffer.
    pub fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        write(&mut self.scratch);
        if self.scratch.len() >= Self::LARGE_BYTES {
            let mut large = std::mem::take(&mut self.scratch);
            // The buffer was reserved by an estimate, which can be five times too high. A log would
            // keep the unused memory.
            large.shrink_to_fit();
            return large.into();
        }

        if self.rest.capacity() < self.scratch.len() {
            self.rest = BytesMut::with_capacity(Self::PIECE_BYTES);
        }
        self.rest.extend_from_slice(&self.scratch);
        self.scratch.clear();
        self.rest.split().freeze()
    }
}

/// Writes a u32 length and the bytes, as [`Reader::bytes`] reads them.
///
/// Panics if `bytes` has 4 GiB or more. All limits on sizes are far lower.
pub fn put_bytes(buffer: &mut impl BufMut, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).expect("all limits on sizes are far below 4 GiB");
    buffer.put_u32_le(length);
    buffer.put_slice(bytes);
}

/// Returns the bytes before and after a large byte string in an encoding, without copying it.
///
/// `encode` has to return the encoding with a stand-in in the place of that string. It is called
/// with two that differ in their length, so the first difference shows where the string belongs.
pub fn encode_around(length: usize, encode: impl Fn(Bytes) -> Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let mut before = encode(Bytes::new());
    let other = encode(Bytes::from_static(&[0]));
    let at = before.iter().zip(&other).position(|(a, b)| a != b).expect("the lengths differ");

    let after = before.split_off(at + size_of::<u32>());
    before.truncate(at);
    before.put_u32_le(u32::try_from(length).expect("all limits on sizes are far below 4 GiB"));
    (before, after)
}

/// A type that has one encoding in the log, in snapshots and in messages between nodes.
pub trait Wire: Sized {
    /// Appends the encoding.
    fn encode(&self, buffer: &mut Vec<u8>);

    /// Returns the encoding.
    fn encoded(&self) -> Vec<u8> {
        let mut buffer = Vec::new();
        self.encode(&mut buffer);
        buffer
    }

    /// Reads what [`Wire::encode`] wrote.
    fn decode(reader: &mut Reader) -> Result<Self, Malformed>;

    /// Reads a value that has to fill its input.
    fn decode_all(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let value = Self::decode(&mut reader)?;
        reader.finish()?;
        Ok(value)
    }
}

macro_rules! wire_numbers {
    ($($number:ident)+) => { $(
        impl Wire for $number {
            fn encode(&self, buffer: &mut Vec<u8>) {
                buffer.put_slice(&self.to_le_bytes());
            }

            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                reader.$number()
            }
        }
    )+ };
}

wire_numbers!(u8 u32 u64 i64 i128);

macro_rules! wire_tuples {
    ($(($($type:ident $field:tt),*))+) => { $(
        impl<$($type: Wire),*> Wire for ($($type,)*) {
            fn encode(&self, _buffer: &mut Vec<u8>) {
                $(self.$field.encode(_buffer);)*
            }

            fn decode(_reader: &mut Reader) -> Result<Self, Malformed> {
                Ok(($($type::decode(_reader)?,)*))
            }
        }
    )+ };
}

wire_tuples!(() (A 0, B 1) (A 0, B 1, C 2));

impl Wire for bool {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.put_u8(u8::from(*self));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.bool()
    }
}

impl Wire for u128 {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&self.to_le_bytes());
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.u128()
    }
}

impl Wire for Bytes {
    fn encode(&self, buffer: &mut Vec<u8>) {
        put_bytes(buffer, self);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.bytes()
    }
}

impl Wire for String {
    fn encode(&self, buffer: &mut Vec<u8>) {
        put_bytes(buffer, self.as_bytes());
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.string()
    }
}

macro_rules! wire_options {
    ($($type:ident)+) => { $(
        /// A flag, then the value if the flag is 1.
        impl Wire for Option<$type> {
            fn encode(&self, buffer: &mut Vec<u8>) {
                self.is_some().encode(buffer);
                if let Some(value) = self {
                    value.encode(buffer);
                }
            }

            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                let is_present = reader.bool()?;
                if is_present { $type::decode(reader).map(Some) } else { Ok(None) }
            }
        }
    )+ };
}

pub(crate) use wire_options;

wire_options!(Bytes String u64 i64);

/// An enum whose encoding is a number and then its fields. `wire_enum!` implements it.
pub trait WireEnum: Sized {
    /// Calls `put_head` with the number, which has to write it, then appends the fields.
    fn encode_after(&self, buffer: &mut Vec<u8>, put_head: impl FnOnce(&mut Vec<u8>, u8));

    /// Calls `read_head` for the number, then reads the fields.
    fn decode_after(
        reader: &mut Reader,
        read_head: impl FnOnce(&mut Reader) -> Result<u8, Malformed>,
    ) -> Result<Self, Malformed>;

    /// Reads the fields that follow this number.
    fn decode_fields(number: u8, reader: &mut Reader) -> Result<Self, Malformed> {
        Self::decode_after(reader, |_| Ok(number))
    }
}

impl<T: WireEnum> Wire for T {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_after(buffer, |buffer, number| buffer.put_u8(number));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Self::decode_after(reader, Reader::u8)
    }
}

/// Implements [`WireEnum`] by one table for both directions. A row has the number, the value, and
/// the fields in the order in which they are encoded:
///
/// ```text
/// wire_enum! { Command, "the error for an unknown number";
///     0 (Command::Get(key)) key;
///     3 (Command::Count { db }) db = decode_db;
/// }
/// ```
///
/// A field is encoded and decoded by its type, or decoded by the function that is given.
macro_rules! wire_enum {
    ($enum:ty, $unknown:literal;
     $($number:tt ($($value:tt)+) $($field:ident $(= $decode:ident)?),*;)+) => {
        impl $crate::util::encoding::WireEnum for $enum {
            fn encode_after(&self, buffer: &mut Vec<u8>, put_head: impl FnOnce(&mut Vec<u8>, u8)) {
                match self {
                    $($($value)+ => {
                        put_head(buffer, $number);
                        $($crate::util::encoding::Wire::encode($field, buffer);)*
                    })+
                }
            }

            fn decode_after(
                reader: &mut Reader,
                read_head: impl FnOnce(&mut Reader) -> Result<u8, Malformed>,
            ) -> Result<Self, Malformed> {
                Ok(match read_head(reader)? {
                    $($number => {
                        $(let $field = $crate::util::encoding::wire_enum!(@decode reader $($decode)?)?;)*
                        $($value)+
                    })+
                    _ => return Err(Malformed($unknown)),
                })
            }
        }
    };
    (@decode $reader:ident) => { $crate::util::encoding::Wire::decode($reader) };
    (@decode $reader:ident $decode:ident) => { $decode($reader) };
}
pub(crate) use wire_enum;

/// Implements [`Wire`] for structs. The fields are listed in the order in which they are encoded,
/// with a function to decode them where necessary, as in `wire_enum!`.
macro_rules! wire_structs {
    ($($struct:ident { $($field:ident $(= $decode:ident)?),+ })+) => { $(
        impl $crate::util::encoding::Wire for $struct {
            fn encode(&self, buffer: &mut Vec<u8>) {
                $($crate::util::encoding::Wire::encode(&self.$field, buffer);)+
            }

            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                Ok(Self { $($field: $crate::util::encoding::wire_enum!(@decode reader $($decode)?)?),+ })
            }
        }
    )+ };
}
pub(crate) use wire_structs;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_was_written() {
        let mut buffer = Vec::new();
        buffer.put_u8(1);
        buffer.put_u64_le(u64::MAX);
        put_bytes(&mut buffer, b"key");

        let mut reader = Reader::new(buffer.into());
        assert_eq!(reader.bool(), Ok(true));
        assert_eq!(reader.u64(), Ok(u64::MAX));
        assert_eq!(reader.bytes(), Ok(Bytes::from_static(b"key")));
        assert_eq!(reader.finish(), Ok(()));
    }

    /// A byte string must not change when others are written later.
    #[test]
    fn byte_strings_in_an_arena_do_not_overlap() {
        let mut arena = Arena::default();
        let of = |i: usize| vec![i as u8; i * 37 % (Arena::LARGE_BYTES + 100)];
        let stored: Vec<Bytes> =
            (0..2000).map(|i| arena.write(|buffer| buffer.extend(of(i)))).collect();
        assert!(stored.iter().enumerate().all(|(i, bytes)| *bytes == of(i)));

        let [small, next] = [1, 2].map(|byte| arena.write(|buffer| buffer.push(byte)));
        assert_eq!(small.as_ptr().wrapping_add(1), next.as_ptr(), "adjacent in memory");
    }

    #[test]
    fn a_length_beyond_the_input_is_an_error() {
        let mut reader = Reader::new(Bytes::from_static(&[0xff, 0xff, 0xff, 0x7f, 1]));
        assert!(reader.clone().bytes().is_err());
        assert!(reader.count(1).is_err());
        assert!(Reader::new(Bytes::from_static(&[1])).finish().is_err());
    }

    #[test]
    fn integers_are_parsed_as_redis_parses_them() {
        for number in [0, 1, -1, 10, i64::MAX, i64::MIN] {
            assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
        }

        let invalid =
            ["", "+1", "01", "-0", " 1", "1 ", "1.0", "0x1", "9223372036854775808", "-", "-+1"];
        for text in invalid {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_i64(&[0xff]), None);
    }
}
