//! Counts and finds bits in a piece of a string, a machine word at a time.

#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "an instruction is used after the CPU was asked for it")
)]

use std::ops::Range;

/// Some bits of a string that lie in one chunk.
pub struct Piece<'a> {
    /// The offset in the string of the first bit of `bytes`.
    offset: usize,
    /// The bytes that hold the bits. There is at least one.
    pub bytes: &'a [u8],
    /// The bits of the first and of the last byte that belong to the piece.
    first_mask: u8,
    last_mask: u8,
}

impl<'a> Piece<'a> {
    /// Returns these bits of a chunk, whose own first bit has this offset. Returns `None` if they
    /// touch no byte.
    pub fn new(chunk: &'a [u8], offset: usize, bits: Range<usize>) -> Option<Self> {
        let bytes = chunk.get(bits.start / 8..bits.end.div_ceil(8))?;
        if bytes.is_empty() {
            return None;
        }

        let mut first_mask = 0xff >> (bits.start % 8);
        let mut last_mask = 0xff << (bits.end.next_multiple_of(8) - bits.end);
        if bytes.len() == 1 {
            first_mask &= last_mask;
            last_mask = first_mask;
        }
        Some(Self { offset: offset + bits.start / 8 * 8, bytes, first_mask, last_mask })
    }

    /// The number of bits that are 1.
    pub fn count_ones(&self) -> usize {
        // It is faster to count whole words, and then to subtract the bits outside the piece.
        let mut outside = (self.bytes[0] & !self.first_mask).count_ones();
        if let [_, .., last] = self.bytes {
            outside += (last & !self.last_mask).count_ones();
        }
        count_ones(self.bytes) - outside as usize
    }

    /// The offset in the string of the first bit that equals `bit`.
    pub fn position(&self, bit: bool) -> Option<usize> {
        let skipped = if bit { 0 } else { 0xff };
        let in_byte = |at: usize, mask: u8| {
            let matches = (self.bytes[at] ^ skipped) & mask;
            (matches != 0).then(|| self.offset + at * 8 + matches.leading_zeros() as usize)
        };

        let in_first = in_byte(0, self.first_mask);
        let [_, between @ .., _] = self.bytes else { return in_first };
        in_first.or_else(|| match first_other_than(skipped, between) {
            Some(at) => in_byte(1 + at, 0xff),
            None => in_byte(self.bytes.len() - 1, self.last_mask),
        })
    }
}

/// Counts the bits that are 1, with the fastest code that this CPU can run.
fn count_ones(bytes: &[u8]) -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("popcnt") {
        // SAFETY: the CPU has the instruction.
        return unsafe { count_with_popcnt(bytes) };
    }
    count_by_words(bytes)
}

/// The baseline of x86-64 lacks the instruction that counts bits, so the compiler uses it only
/// where it is told to. Without it, counting takes more than twice as long.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "popcnt")]
fn count_with_popcnt(bytes: &[u8]) -> usize {
    count_by_words(bytes)
}

/// This is inlined so that it is compiled with the instructions that its caller may use.
#[inline(always)]
fn count_by_words(bytes: &[u8]) -> usize {
    let (words, last_bytes) = bytes.as_chunks::<8>();
    let mut ones = 0;
    for &word in words {
        ones += u64::from_ne_bytes(word).count_ones() as usize;
    }
    for byte in last_bytes {
        ones += byte.count_ones() as usize;
    }
    ones
}

/// The position of the first byte that differs from `skipped`.
fn first_other_than(skipped: u8, bytes: &[u8]) -> Option<usize> {
    const BLOCK_BYTES: usize = 128;
    // Without an early exit in a block, the compiler can use vector instructions.
    let is_skipped = |block: &&[u8]| block.iter().fold(0, |all, byte| all | (byte ^ skipped)) == 0;
    let start = bytes.chunks(BLOCK_BYTES).take_while(is_skipped).count() * BLOCK_BYTES;
    let within = bytes.get(start..)?.iter().position(|&byte| byte != skipped)?;
    Some(start + within)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn a_piece_agrees_with_a_look_at_each_bit() {
        let mut rng = SmallRng::seed_from_u64(1);
        for round in 0..3000 {
            let density = [0.0, 0.0005, 0.5, 0.9995, 1.0][round % 5];
            let length = [1, 2, 3, 130, 700][round / 5 % 5];
            let bits = Vec::from_iter((0..8 * length).map(|_| rng.random_bool(density)));
            let byte = |bits: &[bool]| bits.iter().fold(0, |byte, &bit| byte << 1 | u8::from(bit));
            let chunk = Vec::from_iter(bits.chunks(8).map(byte));
            let start = rng.random_range(0..bits.len());
            let range = start..rng.random_range(start + 1..=bits.len());

            let piece = Piece::new(&chunk, 800, range.clone()).unwrap();
            assert_eq!(piece.count_ones(), range.clone().filter(|&at| bits[at]).count(), "{round}");
            for bit in [false, true] {
                let expected = range.clone().find(|&at| bits[at] == bit).map(|at| 800 + at);
                assert_eq!(piece.position(bit), expected, "{round}");
            }
        }
    }
}
