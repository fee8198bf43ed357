//! The encodings that Redis nests in a string: four kinds of blocks of elements, and LZF.
//!
//! ```text
//! listpack | size u32 | count u16 | (tag, element, their length) … | 0xff |
//! ziplist  | size u32 | tail u32 | count u16 | (length of the previous, tag, element) … | 0xff |
//! zipmap   | pairs u8 | (length, field, length, padding u8, value, padding) … | 0xff |
//! intset   | width u32 | count u32 | integer … |
//! ```
//!
//! The highest count means that the elements weren't counted.

use std::borrow::Cow;

use super::{DAMAGED, MAX_STRING_BYTES, Outcome, TOO_LARGE, ensure};
use crate::util::encoding::parse_i64;

const END: u8 = 0xff;

#[derive(Clone, Copy)]
pub enum Packing {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

/// A reader of the elements of a block. It returns integers as text.
pub struct Block<'a> {
    packing: Packing,
    rest: &'a [u8],
    /// The size of each element of an intset.
    width: usize,
    count: Option<usize>,
    taken: usize,
}

impl<'a> Block<'a> {
    pub fn open(packing: Packing, bytes: &'a [u8]) -> Outcome<Self> {
        let mut block = Self { packing, rest: bytes, width: 0, count: None, taken: 0 };
        block.count = match packing {
            Packing::Intset => {
                block.width = block.unsigned(4)?;
                ensure(matches!(block.width, 2 | 4 | 8))?;
                return Ok(Self { count: Some(block.unsigned(4)?), ..block });
            }
            Packing::Zipmap => Some(2 * block.unsigned(1)?).filter(|&count| count < 2 * 254),
            Packing::Listpack | Packing::Ziplist => {
                ensure(block.unsigned(4)? == bytes.len())?;
                if let Packing::Ziplist = packing {
                    let _tail = block.bytes(4)?;
                }
                Some(block.unsigned(2)?).filter(|&count| count < 0xffff)
            }
        };

        let last = block.rest.split_off_last();
        ensure(last == Some(&END))?;
        Ok(block)
    }

    /// Whether an element is left. At the end, this checks their number.
    pub fn has_more(&self) -> Outcome<bool> {
        let has_more = !self.rest.is_empty();
        ensure(has_more || self.count.is_none_or(|count| count == self.taken)).map(|()| has_more)
    }

    pub fn element(&mut self) -> Outcome<Cow<'a, [u8]>> {
        self.taken += 1;
        match self.packing {
            Packing::Listpack => self.listpack_element(),
            Packing::Ziplist => self.ziplist_element(),
            Packing::Intset => self.signed(self.width),
            Packing::Zipmap => {
                let length = self.zip_length()?;
                let padding = if self.taken.is_multiple_of(2) { self.unsigned(1)? } else { 0 };
                let element = self.bytes(length)?;
                self.bytes(padding)?;
                Ok(element)
            }
        }
    }

    /// Reads an element that has to be a number of this type.
    pub fn number<T: TryFrom<i64>>(&mut self) -> Outcome<T> {
        parse_i64(&self.element()?).and_then(|number| number.try_into().ok()).ok_or(DAMAGED)
    }

    fn listpack_element(&mut self) -> Outcome<Cow<'a, [u8]>> {
        let before = self.rest.len();
        let element = match self.unsigned(1)? {
            tag @ ..0x80 => Ok(text(tag as i64)),
            tag @ 0x80..0xc0 => self.bytes(tag & 0x3f),
            tag @ 0xc0..0xe0 => Ok(text(sign_extended(tag << 8 | self.unsigned(1)?, 13))),
            tag @ 0xe0..0xf0 => self.unsigned(1).and_then(|low| self.bytes((tag & 15) << 8 | low)),
            0xf0 => self.unsigned(4).and_then(|length| self.bytes(length)),
            tag @ 0xf1..=0xf4 => self.signed([2, 3, 4, 8][tag - 0xf1]),
            _ => Err(DAMAGED),
        }?;

        let length = before - self.rest.len();
        // Older releases of Redis give lengths such as 16,383 a leading group of zeros.
        let padding = usize::from(self.rest.starts_with(&[0]));
        let groups = self.bytes(padding + back_length(length).len())?;
        let stored = groups.iter().fold(0, |sum, &group| sum << 7 | usize::from(group & 0x7f));
        ensure(stored == length)?;
        Ok(element)
    }

    fn ziplist_element(&mut self) -> Outcome<Cow<'a, [u8]>> {
        self.zip_length()?;
        match self.unsigned(1)? {
            tag @ ..0x40 => self.bytes(tag),
            tag @ 0x40..0x80 => self.unsigned(1).and_then(|low| self.bytes((tag & 63) << 8 | low)),
            // This length is big-endian.
            0x80..0xc0 => self.unsigned(4).and_then(|length| self.bytes(length.swap_bytes() >> 32)),
            tag @ (0xc0 | 0xd0 | 0xe0 | 0xf0) => self.signed([2, 4, 8, 3][tag >> 4 & 3]),
            tag @ 0xf1..0xfe => Ok(text(tag as i64 - 0xf1)),
            0xfe => self.signed(1),
            _ => Err(DAMAGED),
        }
    }

    fn zip_length(&mut self) -> Outcome<usize> {
        match self.unsigned(1)? {
            length @ ..0xfe => Ok(length),
            0xfe => self.unsigned(4),
            _ => Err(DAMAGED),
        }
    }

    fn bytes(&mut self, length: usize) -> Outcome<Cow<'a, [u8]>> {
        let bytes = self.rest.split_off(..length).ok_or(DAMAGED)?;
        if length > MAX_STRING_BYTES { Err(TOO_LARGE) } else { Ok(bytes.into()) }
    }

    fn unsigned(&mut self, width: usize) -> Outcome<usize> {
        Ok(self.bytes(width)?.iter().rfold(0, |number, &byte| number << 8 | usize::from(byte)))
    }

    fn signed(&mut self, width: usize) -> Outcome<Cow<'a, [u8]>> {
        Ok(text(sign_extended(self.unsigned(width)?, 8 * width)))
    }
}

fn sign_extended(number: usize, bits: usize) -> i64 {
    (number as i64) << (64 - bits) >> (64 - bits)
}

pub fn text(number: i64) -> Cow<'static, [u8]> {
    number.to_string().into_bytes().into()
}

/// The length after an element of a listpack, in groups of seven bits.
fn back_length(length: usize) -> impl ExactSizeIterator<Item = u8> {
    let highest = length.max(1).ilog2() as u8 / 7;
    (0..=highest).rev().map(move |i| (length >> (7 * i)) as u8 & 0x7f | u8::from(i < highest) << 7)
}

/// A writer of a listpack.
#[derive(Default)]
pub struct Listpack {
    elements: Vec<u8>,
    count: u16,
}

impl Listpack {
    pub fn number(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            -0x80_0000..0x80_0000 => self.push(&[0xf2], &number.to_le_bytes()[..3]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn string(&mut self, bytes: &[u8]) {
        match (bytes.len() as u32).to_le_bytes() {
            [length @ ..0x40, 0, 0, 0] => self.push(&[0x80 | length], bytes),
            [a, b, c, d] => self.push(&[0xf0, a, b, c, d], bytes),
        }
    }

    fn push(&mut self, tag: &[u8], element: &[u8]) {
        self.elements.extend(tag);
        self.elements.extend(element);
        self.elements.extend(back_length(tag.len() + element.len()));
        self.count = self.count.saturating_add(1);
    }

    pub fn finish(self) -> Vec<u8> {
        let size = self.elements.len() as u32 + 7;
        [&size.to_le_bytes()[..], &self.count.to_le_bytes(), &self.elements, &[END]].concat()
    }
}

/// Expands LZF, in which each step has either literal bytes or a reference to earlier ones.
pub fn decompress(mut rest: &[u8], plain_bytes: usize) -> Option<Vec<u8>> {
    let byte = |rest: &mut &[u8]| rest.split_off_first().map(|&byte| usize::from(byte));
    let mut plain = Vec::new();
    while plain.len() <= plain_bytes
        && let Some(tag) = byte(&mut rest)
    {
        if tag < 0x20 {
            plain.extend(rest.split_off(..=tag)?);
            continue;
        }

        let mut length = 2 + (tag >> 5);
        if tag >= 0xe0 {
            length += byte(&mut rest)?;
        }
        let distance = ((tag & 0x1f) << 8 | byte(&mut rest)?) + 1;

        // A reference may overlap the bytes that it produces, so it can take several copies.
        let start = plain.len().checked_sub(distance)?;
        let end = plain.len() + length;
        while plain.len() < end {
            plain.extend_from_within(start..plain.len().min(start + end - plain.len()));
        }
    }
    (plain.len() == plain_bytes).then_some(plain)
}
