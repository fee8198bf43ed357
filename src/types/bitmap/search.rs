//! Counts and finds bits in a piece of a string, a machine word at a time.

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
        // Counting all bytes lets a full chunk consist of whole blocks.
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

/// Counts the bits that are 1, by the method of Harley and Seal.
///
/// The baseline of x86-64 has no instruction that counts bits, so counting a word is slow. Instead,
/// a binary counter for each bit position adds the words up, and only its overflow is counted.
fn count_ones(bytes: &[u8]) -> usize {
    let (words, last_bytes) = bytes.as_chunks::<8>();
    let (blocks, _) = words.as_chunks::<LANES>().0.as_chunks::<8>();
    let last_words = &words[blocks.len() * 8 * LANES..];
    let [mut ones, mut twos, mut fours] = [[0; LANES]; 3];
    let mut eights = 0;
    for block in blocks {
        let load = |at: usize| block[at].map(u64::from_ne_bytes);
        let mut add_four = |at: usize| {
            let first = add(&mut ones, load(at), load(at + 1));
            let second = add(&mut ones, load(at + 2), load(at + 3));
            add(&mut twos, first, second)
        };
        let (first, second) = (add_four(0), add_four(4));
        eights += count_in(add(&mut fours, first, second));
    }
    let in_blocks = 8 * eights + 4 * count_in(fours) + 2 * count_in(twos) + count_in(ones);
    let in_words = count_in(last_words.iter().copied().map(u64::from_ne_bytes));
    in_blocks + in_words + count_in(last_bytes.iter().copied().map(u64::from))
}

/// The number of words that are added side by side, so that the compiler uses vector instructions.
const LANES: usize = 4;

/// Adds the bits of `a` and `b` to those of `sum`, each position by itself. Returns the carries.
fn add(sum: &mut [u64; LANES], a: [u64; LANES], b: [u64; LANES]) -> [u64; LANES] {
    let mut carries = [0; LANES];
    for lane in 0..LANES {
        let odd = a[lane] ^ b[lane];
        carries[lane] = a[lane] & b[lane] | odd & sum[lane];
        sum[lane] ^= odd;
    }
    carries
}

fn count_in(words: impl IntoIterator<Item = u64>) -> usize {
    words.into_iter().map(|word| word.count_ones() as usize).sum()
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
