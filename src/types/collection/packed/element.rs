//! A string in a packed collection. The text of a whole number is stored as that number.
//!
//! ```text
//! 0xxxxxxx + 1 byte       a number below 2^15, big-endian like all others
//! 10xxxxxx + the bytes    a string of up to 63 bytes
//! 1100xxxx + 2 bytes      a number below 2^20
//! 1101xxxx + 3 bytes      a number below 2^28
//! 1110xxxx + 4 bytes      a number below 2^36
//! 11110000 + 6 bytes      a number below 2^48
//! 11110001 + 8 bytes      any other number
//! 11110010 + u16 + bytes  any other string
//! ```

use core::fmt::NumBuffer;

use bytes::{Buf, BufMut};

const SHORT_TEXT: u8 = 0x80;
const BITS_20: u8 = 0xc0;
const BITS_28: u8 = 0xd0;
const BITS_36: u8 = 0xe0;
const BITS_48: u8 = 0xf0;
const BITS_64: u8 = 0xf1;
const LONG_TEXT: u8 = 0xf2;

/// No element begins with this byte.
pub const ESCAPE: u8 = 0xff;

/// Each number with this many digits fits into 64 bits.
const MOST_DIGITS: usize = 19;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Element<'a> {
    Text(&'a [u8]),
    Number(u64),
}

impl<'a> Element<'a> {
    /// Reads a number only from its one canonical text, so `007`, `+7` and `-0` stay as they are.
    #[inline]
    pub fn of(text: &'a [u8]) -> Self {
        if text.len() > MOST_DIGITS || !matches!(text, [b'0'] | [b'1'..=b'9', ..]) {
            return Self::Text(text);
        }

        let mut number = 0;
        for digit in text.iter().map(|byte| byte.wrapping_sub(b'0')) {
            if digit > 9 {
                return Self::Text(text);
            }
            number = number * 10 + u64::from(digit);
        }
        Self::Number(number)
    }

    /// The text that the element was made of.
    #[inline]
    pub fn text<'b>(self, digits: &'b mut NumBuffer<u64>) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.format_into(digits).as_bytes(),
        }
    }

    #[inline]
    pub fn put(self, packed: &mut Vec<u8>) {
        match self {
            Self::Number(number) => {
                let (mark, later_bytes) = match number.bit_width() {
                    ..=15 => (0, 1),
                    16..=20 => (BITS_20, 2),
                    21..=28 => (BITS_28, 3),
                    29..=36 => (BITS_36, 4),
                    37..=48 => (BITS_48, 6),
                    _ => (BITS_64, 8),
                };
                packed.push(mark | number.unbounded_shr(8 * later_bytes as u32) as u8);
                packed.extend_from_slice(&number.to_be_bytes()[8 - later_bytes..]);
            }
            Self::Text(text) => {
                if text.len() < usize::from(BITS_20 - SHORT_TEXT) {
                    packed.push(SHORT_TEXT | text.len() as u8);
                } else {
                    packed.push(LONG_TEXT);
                    packed.put_u16(text.len().try_into().expect("only small rows are packed"));
                }
                packed.extend_from_slice(text);
            }
        }
    }

    /// Removes what [`Self::put`] wrote from the front of `packed`.
    #[inline(always)]
    pub fn take(packed: &mut &'a [u8]) -> Self {
        let first = packed.get_u8();
        let high_bits = u64::from(first & 0x0f);
        let length = match first {
            ..SHORT_TEXT => return Self::Number(u64::from(first) << 8 | take_bytes::<1>(packed)),
            SHORT_TEXT..BITS_20 => usize::from(first - SHORT_TEXT),
            BITS_20..BITS_28 => return Self::Number(high_bits << 16 | take_bytes::<2>(packed)),
            BITS_28..BITS_36 => return Self::Number(high_bits << 24 | take_bytes::<3>(packed)),
            BITS_36..BITS_48 => return Self::Number(high_bits << 32 | take_bytes::<4>(packed)),
            BITS_48 => return Self::Number(take_bytes::<6>(packed)),
            BITS_64 => return Self::Number(take_bytes::<8>(packed)),
            _ => packed.get_u16().into(),
        };
        Self::Text(packed.split_off(..length).expect("only this node has packed the bytes"))
    }
}

#[inline(always)]
fn take_bytes<const COUNT: usize>(packed: &mut &[u8]) -> u64 {
    let (taken, rest) = packed.split_first_chunk::<COUNT>().expect("this node has packed them");
    *packed = rest;

    let mut word = [0; 8];
    word[8 - COUNT..].copy_from_slice(taken);
    u64::from_be_bytes(word)
}
