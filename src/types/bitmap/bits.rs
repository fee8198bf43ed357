//! Reads and writes the bits of a string, whether it is stored whole or in chunks.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::search::Piece;
use crate::types::base::answer::Failure;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::key::GROWN_VALUE_BYTES;
use crate::types::base::syntax::{WRONG_TYPE, failed};
use crate::types::collection::{CHUNK_BYTES, Kind, Rows, chunk_name, joined_len};

/// A longer string is split into chunks when a bit changes. A part of the format.
const WHOLE_BYTES: usize = 4 * CHUNK_BYTES;

/// A string with changes that aren't saved yet. So a command can make its reply before it edits.
pub struct Bits {
    /// The length in bytes.
    pub len: usize,
    stored: Content,
    /// The changed chunks by their numbers.
    changed: BTreeMap<usize, Vec<u8>>,
}

impl Bits {
    /// Opens the string of a key, which is empty if the key is absent.
    pub fn open(data: &Data, key: &[u8]) -> Outcome<Self> {
        let stored = data
            .object(key)?
            .map_or(Content::String(Bytes::new()), |object| object.content.clone());
        let len = match &stored {
            Content::String(bytes) => bytes.len(),
            Content::Rows(Kind::String, chunks) => joined_len(chunks),
            Content::Rows(..) => return Err(WRONG_TYPE),
        };
        Ok(Self { len, stored, changed: BTreeMap::new() })
    }

    /// The chunk with this number, which is empty beyond the end.
    fn chunk(&self, number: usize) -> &[u8] {
        match (self.changed.get(&number), &self.stored) {
            (Some(chunk), _) => chunk,
            (_, Content::String(bytes)) => bytes.chunks(CHUNK_BYTES).nth(number).unwrap_or(&[]),
            (_, Content::Rows(_, chunks)) => chunks.get(chunk_name(number)).unwrap_or(&[]),
        }
    }

    fn chunk_mut(&mut self, number: usize) -> &mut [u8] {
        let mut chunk = self.changed.remove(&number).unwrap_or_else(|| self.chunk(number).to_vec());
        chunk.resize(CHUNK_BYTES.min(self.len - number * CHUNK_BYTES), 0);
        self.changed.entry(number).or_insert(chunk)
    }

    /// Marks the chunks from a byte to the end as changed.
    fn change_from(&mut self, data: &Data, start: usize) -> Outcome<()> {
        let numbers = start / CHUNK_BYTES..self.len.div_ceil(CHUNK_BYTES);
        data.spend(2 * numbers.len())?;
        for number in numbers {
            self.chunk_mut(number);
        }
        Ok(())
    }

    /// Appends zeros if the string has fewer than `len` bytes.
    pub fn grow(&mut self, data: &Data, len: usize) -> Outcome<()> {
        if len <= self.len {
            return Ok(());
        }
        if len > GROWN_VALUE_BYTES {
            return Err(failed("", Failure::TooLong));
        }
        let old_len = std::mem::replace(&mut self.len, len);
        self.change_from(data, old_len)
    }

    /// Reads up to 64 bits as a number. Bits beyond the end are 0.
    pub fn get(&self, bits: Range<usize>) -> u64 {
        let byte = |at: usize| *self.chunk(at / CHUNK_BYTES).get(at % CHUNK_BYTES).unwrap_or(&0);
        let bytes = bits.start / 8..bits.end.div_ceil(8);
        let number = bytes.clone().fold(0, |number, at| number << 8 | u128::from(byte(at)));
        (number >> (bytes.end * 8 - bits.end) & ((1 << bits.len()) - 1)) as u64
    }

    /// Inverts those of up to 64 bits that are 1 in `mask`. They have to lie within the string.
    pub fn flip(&mut self, bits: Range<usize>, mask: u64) {
        let bytes = bits.start / 8..bits.end.div_ceil(8);
        let mask = (u128::from(mask) & ((1 << bits.len()) - 1)) << (bytes.end * 8 - bits.end);
        for (at, mask) in bytes.rev().zip(mask.to_le_bytes()).filter(|&(_, mask)| mask != 0) {
            self.chunk_mut(at / CHUNK_BYTES)[at % CHUNK_BYTES] ^= mask;
        }
    }

    /// The stored chunks with these numbers, as far as they exist.
    pub fn chunks(&self, numbers: Range<usize>) -> impl Iterator<Item = &[u8]> {
        debug_assert!(self.changed.is_empty(), "only a read walks through the chunks");
        let (whole, rows) = match &self.stored {
            Content::String(bytes) => (&bytes[..], None),
            Content::Rows(_, rows) => (&[][..], Some(rows.forward(numbers.clone()))),
        };
        let of_rows = rows.into_iter().flatten().map(|row| row.value);
        whole.chunks(CHUNK_BYTES).skip(numbers.start).take(numbers.len()).chain(of_rows)
    }

    /// Returns a range of the stored bits, in one piece for each chunk.
    pub fn pieces(&self, bits: Range<usize>) -> impl Iterator<Item = Piece<'_>> {
        const CHUNK_BITS: usize = 8 * CHUNK_BYTES;
        let numbers = bits.start / CHUNK_BITS..bits.end.div_ceil(CHUNK_BITS);
        let chunks = self.chunks(numbers.clone());
        numbers.zip(chunks).filter_map(move |(number, chunk)| {
            let offset = number * CHUNK_BITS;
            let within = bits.start.saturating_sub(offset)..CHUNK_BITS.min(bits.end - offset);
            Piece::new(chunk, offset, within)
        })
    }

    /// Writes the changes to a key, if there are any.
    pub fn save(mut self, data: &mut Data, key: &[u8]) -> Outcome<()> {
        if self.changed.is_empty() {
            return Ok(());
        }

        // A string that is stored whole is rewritten whole, as a string or as chunks.
        if let Content::String(_) = self.stored {
            self.change_from(data, 0)?;
            if self.len <= WHOLE_BYTES {
                let whole = self.changed.into_values().collect::<Vec<_>>().concat();
                data.update(key, Content::String(whole.into()));
                return Ok(());
            }
            data.update(key, Content::Rows(Kind::String, Rows::default()));
        }

        // While this clone exists, a write would copy nodes of the tree.
        drop(self.stored);
        let chunks = data.edit(key, Kind::String);
        for (number, chunk) in self.changed {
            chunks.put(chunk_name(number), &chunk);
        }
        Ok(())
    }
}
