//! The 64-bit hash function for the state hash and, in a cluster without a secret, for keys.
//!
//! It determines where a key is stored, which of two keys with the same expiry time is removed
//! first, and the hash by which nodes compare their states. So the results must be the same on all
//! platforms and in all versions. A library could change its hash function, so this one is written
//! out here. It is not cryptographic: it detects accidental differences, not attacks.
//!
//! The input is processed in chunks of 32 bytes. Each of two accumulators takes 16 of them, as two
//! little-endian words. It multiplies them to 128 bits and combines both halves by XOR. The
//! previous value of the accumulator is rotated and added, so that no information is lost if a
//! factor is zero. The last chunk is padded with zeros, and the length of the input is added at the
//! end.
//!
//! Any change here needs a new cluster format.

use byteorder::{ByteOrder, LittleEndian};

/// The version of the state hash. It is included in every state hash.
pub const VERSION: u64 = 1;

// The constants of wyhash. They are odd and random, and half of their bits are ones.
const K: [u64; 4] =
    [0xa076_1d64_78bd_642f, 0xe703_7ed1_a0b4_28db, 0x8ebc_6af0_9c88_c6e3, 0x5899_65cc_7537_4cc3];

fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64)
}

fn absorb(accumulator: u64, first: u64, second: u64, key: u64) -> u64 {
    fold(accumulator ^ first, second ^ key).wrapping_add(accumulator.rotate_left(32))
}

/// Hashes a byte string. Different seeds give unrelated hashes.
pub fn bytes(seed: u64, input: &[u8]) -> u64 {
    let mut accumulators = [seed ^ K[0], seed ^ K[1]];
    let (chunks, tail) = input.as_chunks::<32>();
    for chunk in chunks {
        absorb_words(&mut accumulators, |i| LittleEndian::read_u64(&chunk[8 * i..8 * i + 8]));
    }

    if !tail.is_empty() {
        let word = |i: usize| padded_word(tail.get(8 * i..).unwrap_or_default());
        absorb_words(&mut accumulators, word);
    }
    close(accumulators, input.len() as u64)
}

/// The first eight bytes as a word, with zeros for the missing ones. Padding them in memory would
/// make the CPU wait for that copy.
#[inline(always)]
fn padded_word(bytes: &[u8]) -> u64 {
    let length = bytes.len();
    // Loads that overlap put the same bytes into the same places.
    match length {
        0 => 0,
        1..4 => {
            let byte = |at: usize| u64::from(bytes[at]) << (8 * at);
            byte(0) | byte(length / 2) | byte(length - 1)
        }
        4..8 => {
            let half = |at: usize| u64::from(LittleEndian::read_u32(&bytes[at..])) << (8 * at);
            half(0) | half(length - 4)
        }
        _ => LittleEndian::read_u64(bytes),
    }
}

#[inline(always)]
fn absorb_words(accumulators: &mut [u64; 2], word: impl Fn(usize) -> u64) {
    accumulators[0] = absorb(accumulators[0], word(0), word(1), K[2]);
    accumulators[1] = absorb(accumulators[1], word(2), word(3), K[3]);
}

fn close(accumulators: [u64; 2], length: u64) -> u64 {
    fold(absorb(accumulators[0], accumulators[1], length, K[1]) ^ K[2], K[0])
}

/// Hashes four numbers.
pub fn words(input: [u64; 4]) -> u64 {
    let first = absorb(K[0], input[0], input[1], K[2]);
    let second = absorb(K[1], input[2], input[3], K[3]);
    close([first, second], 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from a separate implementation in Python. Nodes of different
    /// versions compare these hashes. If this test fails, the state hash needs a new version.
    #[test]
    fn the_hash_function_does_not_change() {
        assert_eq!(bytes(0, b""), 0xb583_4bbd_edb3_cf7a);
        assert_eq!(bytes(0, b"key"), 0x402d_1313_ff79_e708);
        assert_eq!(bytes(7, &[0x5a; 100]), 0xb9c0_5abc_bb85_0dab);
        assert_eq!(words([1, 2, 3, 4]), 0x2a34_7071_4642_96c2);
    }

    #[test]
    fn the_last_chunk_is_padded_with_zeros() {
        let input = Vec::from_iter(1..=100);
        for length in 0..input.len() {
            let mut padded = input[..length].to_vec();
            padded.resize(length.next_multiple_of(32), 0);
            let mut accumulators = [7 ^ K[0], 7 ^ K[1]];
            for chunk in padded.chunks(32) {
                absorb_words(&mut accumulators, |i| LittleEndian::read_u64(&chunk[8 * i..]));
            }
            assert_eq!(
                bytes(7, &input[..length]),
                close(accumulators, length as u64),
                "{length} bytes"
            );
        }
    }

    #[test]
    fn zeros_of_different_lengths_have_different_hashes() {
        let zeros = [0; 100];
        let hashes: std::collections::BTreeSet<u64> =
            (0..100).map(|n| bytes(0, &zeros[..n])).collect();
        assert_eq!(hashes.len(), 100);
    }

    #[test]
    fn every_bit_of_the_input_changes_the_hash() {
        for length in [1, 8, 31, 32, 33, 64, 100] {
            let input = vec![0xa5; length];
            let whole = bytes(1, &input);
            for bit in 0..8 * length {
                let mut flipped = input.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let changed = (bytes(1, &flipped) ^ whole).count_ones();
                assert!((8..=56).contains(&changed), "bit {bit} of {length}: {changed}");
            }
        }
    }
}
