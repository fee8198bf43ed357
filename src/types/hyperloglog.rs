//! HyperLogLogs, which estimate the number of distinct elements. Such a *sketch* is a string in the
//! layout of Redis, so GET and SET carry it between the two.
//!
//! ```text
//! sketch | "HYLL" | is sparse u8 | 3 unused bytes | cached count u64, top bit if stale | registers
//! dense  | 6 bits for each register, the lowest bit first
//! sparse | runs of n + 1 equal registers: 00nnnnnn or 01nnnnnn nnnnnnnn for 0, 1vvvvvnn for v + 1
//! ```
//!
//! The hash of an element selects a register. That holds the highest position at which the rest of
//! such a hash had its first 1.

use std::borrow::Cow;

use super::base::args::Args;
use super::base::data::{Content, Data, Outcome};
use super::base::declaration::Access;
use super::base::definition::Code::{Change, Query};
use super::base::definition::{ALL_ROWS, Definition};
use super::base::facts::commands;
use super::base::reply::{count, ok};
use super::base::syntax::WRONG_TYPE;
use super::base::value::Value;
use crate::types::collection::{Kind, joined_len};

commands! {
    static COMMANDS: [Definition];

    group "hyperloglog"
    /// Notes elements in a HyperLogLog.
    "PFADD key [element ...]"
    "pfadd" -2 [GROWS] [Write HyperLogLog Fast] [EXTEND.at(1)] =>
        Change(pfadd), size: |_| DENSE_BYTES as u64;
    /// Estimates the number of distinct elements in HyperLogLogs.
    "PFCOUNT key [key ...]"
    "pfcount" -2 [] [Read HyperLogLog] [READ.rest(1, 1)] => Query(pfcount);
    /// Adds the elements of other HyperLogLogs to the first.
    "PFMERGE destkey [sourcekey ...]"
    "pfmerge" -2 [GROWS WRITES_HIT] [Write HyperLogLog] [MERGE.at(1), READ.rest(2, 1)] =>
        Change(pfmerge), size: |_| DENSE_BYTES as u64, visits: ALL_ROWS, event: Some("pfadd");
}

impl Access {
    /// Reads a value and adds to it.
    const MERGE: Self = Self(&["RW", "access", "insert"]);
}

const INDEX_BITS: usize = 14;
const REST_BITS: usize = 64 - INDEX_BITS;
const REGISTERS: usize = 1 << INDEX_BITS;

const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// A longer sketch becomes dense, as with the default setting of Redis.
const SPARSE_BYTES: usize = 3000;

/// Visiting all registers takes about as long as this many rows.
const SKETCH_ROWS: usize = 32;

/// The number of registers with each value.
type Histogram = [u32; 64];

enum Sketch<'a> {
    /// The index and the value of each register that isn't 0, in order.
    Sparse(Vec<(u16, u8)>),
    /// The string after its header.
    Dense(Cow<'a, [u8]>),
}

impl<'a> Sketch<'a> {
    /// Reads the sketch of a key, which is empty if the key is absent.
    fn open(data: &'a Data, key: &[u8]) -> Outcome<Self> {
        let Some(object) = data.object(key)? else { return Ok(Self::Sparse(Vec::new())) };
        if let Content::Rows(Kind::String, chunks) = &object.content {
            data.spend_bytes(joined_len(chunks))?;
        }
        let string = object.content.string().ok_or(WRONG_TYPE)?;

        if string.starts_with(b"HYLL\0") && string.len() == DENSE_BYTES {
            Ok(Self::Dense(match string {
                Cow::Borrowed(string) => string[HEADER_BYTES..].into(),
                Cow::Owned(mut string) => string.split_off(HEADER_BYTES).into(),
            }))
        } else if string.starts_with(b"HYLL\x01") && string.len() >= HEADER_BYTES {
            data.spend_bytes(4 * string.len())?;
            let registers = decode_runs(&string[HEADER_BYTES..]);
            Ok(Self::Sparse(registers.ok_or("INVALIDOBJ Corrupted HLL object detected")?))
        } else {
            Err("WRONGTYPE Key is not a valid HyperLogLog string value.".into())
        }
    }

    /// Raises a register to a value. Returns whether it was lower.
    fn raise(&mut self, index: u16, value: u8) -> bool {
        match self {
            Self::Sparse(registers) => {
                match registers.binary_search_by_key(&index, |&(index, _)| index) {
                    Ok(at) => {
                        let (_, old) = &mut registers[at];
                        if *old >= value {
                            return false;
                        }
                        *old = value;
                    }
                    Err(at) => registers.insert(at, (index, value)),
                }
            }
            Self::Dense(bytes) => {
                let group = usize::from(index / 4);
                let at = usize::from(index % 4);
                let mut values = unpack(bytes.as_chunks().0[group]);
                if values[at] >= value {
                    return false;
                }
                values[at] = value;
                bytes.to_mut().as_chunks_mut().0[group] = pack(values);
            }
        }
        true
    }

    /// A dense sketch whose registers are 0.
    fn empty_dense() -> Self {
        Self::Dense(vec![0; DENSE_BYTES - HEADER_BYTES].into())
    }

    /// Raises each register to that of another sketch.
    fn merge(&mut self, other: &Sketch) {
        if let (Self::Dense(own), Sketch::Dense(other)) = (&mut *self, other) {
            merge_dense(own.to_mut(), other);
        } else {
            other.for_each_used(|index, value| _ = self.raise(index, value));
        }
    }

    /// Visits the index and the value of each register that isn't 0, in order.
    fn for_each_used(&self, mut visit: impl FnMut(u16, u8)) {
        match self {
            Self::Sparse(registers) => {
                for &(index, value) in registers {
                    visit(index, value);
                }
            }
            Self::Dense(bytes) => {
                let groups = (0..).step_by(4).zip(bytes.as_chunks().0);
                for (first, &group) in groups.filter(|(_, group)| **group != [0; 3]) {
                    let used = (first..).zip(unpack(group)).filter(|&(_, value)| value > 0);
                    used.for_each(|(index, value)| visit(index, value));
                }
            }
        }
    }

    fn histogram(&self) -> Histogram {
        match self {
            Self::Sparse(registers) => {
                let mut histogram = [0; 64];
                histogram[0] = (REGISTERS - registers.len()) as u32;
                for &(_, value) in registers {
                    histogram[usize::from(value)] += 1;
                }
                histogram
            }
            Self::Dense(bytes) => histogram_of(bytes.as_chunks().0.iter().copied().map(unpack)),
        }
    }

    /// Makes the string, whose cached count is stale.
    fn encode(&self) -> Content {
        let string = |is_sparse, registers: &[u8]| {
            let parts = [b"HYLL", &[is_sparse, 0, 0, 0][..], &i64::MIN.to_le_bytes(), registers];
            Content::String(parts.concat().into())
        };
        match self {
            Self::Dense(bytes) => string(0, bytes),
            Self::Sparse(registers) => {
                if let Some(runs) = encode_runs(registers) {
                    return string(1, &runs);
                }
                let mut dense = Sketch::empty_dense();
                dense.merge(self);
                dense.encode()
            }
        }
    }
}

/// Three bytes of a dense sketch hold four registers.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([a, b, c, 0]);
    let register = |place: u32| (bits >> (6 * place) & 63) << (8 * place);
    (register(0) | register(1) | register(2) | register(3)).to_le_bytes()
}

fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

/// Raises each register of a dense sketch to that of another, eight at a time, still packed.
fn merge_dense(own: &mut [u8], other: &[u8]) {
    /// The highest bit of each register.
    const HIGH: u64 = 0x8208_2082_0820;
    let load = |bytes: &[u8; 6]| {
        let mut word = [0; 8];
        word[..6].copy_from_slice(bytes);
        u64::from_le_bytes(word)
    };

    for (own, other) in own.as_chunks_mut().0.iter_mut().zip(other.as_chunks().0) {
        let a = load(own);
        let b = load(other);
        // The high bit that is set here takes the borrow. So it survives where the five low bits of
        // `a` are at least those of `b`, and no register affects the next.
        let by_low_bits = (a | HIGH) - (b & !HIGH);
        // Where the high bits differ, they decide instead.
        let is_kept = (a & !b | !(a ^ b) & by_low_bits) & HIGH;
        // This spreads each high bit over its register.
        let kept = (is_kept << 1) - (is_kept >> 5);
        own.copy_from_slice(&(a & kept | b & !kept).to_le_bytes()[..6]);
    }
}

/// Counts registers that come in groups of four.
fn histogram_of(groups: impl Iterator<Item = [u8; 4]>) -> Histogram {
    // Most registers are equal. With a single table, each addition would wait for the one before.
    let mut tables = [[0; 64]; 4];
    for group in groups {
        for (table, value) in tables.iter_mut().zip(group) {
            table[usize::from(value & 63)] += 1;
        }
    }
    std::array::from_fn(|value| tables.iter().map(|table| table[value]).sum())
}

/// Returns `None` unless the runs cover exactly all registers.
fn decode_runs(mut runs: &[u8]) -> Option<Vec<(u16, u8)>> {
    let mut registers = Vec::new();
    let mut next = 0_u16;
    while usize::from(next) < REGISTERS {
        let head = *runs.split_off_first()?;
        // A run stores the number of its registers after the first.
        let more = match head >> 6 {
            0 => u16::from(head),
            1 => u16::from_be_bytes([head & 63, *runs.split_off_first()?]),
            _ => {
                let value = (head >> 2 & 31) + 1;
                let more = u16::from(head & 3);
                registers.extend((next..=next + more).map(|index| (index, value)));
                more
            }
        };
        next += 1 + more;
    }
    (usize::from(next) == REGISTERS && runs.is_empty()).then_some(registers)
}

/// Returns `None` if the sketch has to be dense.
fn encode_runs(registers: &[(u16, u8)]) -> Option<Vec<u8>> {
    let put_zeros = |runs: &mut Vec<u8>, zeros: u16| match zeros {
        0 => (),
        1..=64 => runs.push(zeros as u8 - 1),
        _ => runs.extend((0x4000 | (zeros - 1)).to_be_bytes()),
    };

    // A run holds up to four adjacent registers of the same value, which is at most 32.
    let equal = registers.chunk_by(|&(index, value), &following| following == (index + 1, value));
    let mut runs = Vec::new();
    let mut next = 0;
    for run in equal.flat_map(|run| run.chunks(4)) {
        let (index, value @ 1..=32) = run[0] else { return None };
        put_zeros(&mut runs, index - next);
        runs.push(0x80 | (value - 1) << 2 | (run.len() as u8 - 1));
        next = index + run.len() as u16;
    }
    put_zeros(&mut runs, REGISTERS as u16 - next);
    (HEADER_BYTES + runs.len() <= SPARSE_BYTES).then_some(runs)
}

fn pfadd(args: &Args, data: &mut Data) -> Outcome {
    let mut sketch = Sketch::open(data, &args[1])?;
    let mut is_changed = data.object(&args[1])?.is_none();
    for hash in args.from(2).map(murmur) {
        let first_one = (hash >> INDEX_BITS | 1 << REST_BITS).trailing_zeros() + 1;
        is_changed |= sketch.raise((hash % REGISTERS as u64) as u16, first_one as u8);
    }

    if is_changed {
        data.spend_bytes(DENSE_BYTES)?;
        data.update(&args[1], sketch.encode());
    }
    Ok(count(is_changed))
}

/// A dense sketch with the highest registers of all keys of a call, and whether one of the keys
/// has a dense sketch itself.
fn union(args: &Args, data: &Data) -> Outcome<(Sketch<'static>, bool)> {
    let mut all = Sketch::empty_dense();
    let mut is_dense = false;
    for (position, key) in args.from(1).enumerate() {
        let sketch = Sketch::open(data, key)?;
        is_dense |= matches!(sketch, Sketch::Dense(_));
        match sketch {
            // A copy is faster than a merge into registers that are all 0.
            Sketch::Dense(bytes) if position == 0 => all = Sketch::Dense(bytes.into_owned().into()),
            sketch => all.merge(&sketch),
        }
    }
    Ok((all, is_dense))
}

fn pfmerge(args: &Args, data: &mut Data) -> Outcome {
    data.spend(args.len() * SKETCH_ROWS)?;
    let (mut sketch, is_dense) = union(args, data)?;
    if !is_dense {
        let mut registers = Vec::new();
        sketch.for_each_used(|index, value| registers.push((index, value)));
        sketch = Sketch::Sparse(registers);
    }
    data.update(&args[1], sketch.encode());
    Ok(ok())
}

/// This is Otmar Ertl's improved estimator, which Redis uses too. It needs only operations that all
/// platforms round alike. The count isn't cached, because that would make the call a write.
fn pfcount(args: &Args, data: &Data) -> Outcome {
    data.spend(args.len() * SKETCH_ROWS)?;
    let histogram = match args.len() {
        2 => Sketch::open(data, &args[1])?.histogram(),
        _ => union(args, data)?.0.histogram(),
    };

    let histogram = histogram.map(f64::from);
    let m = REGISTERS as f64;
    let full = m * tau(1.0 - histogram[REST_BITS + 1] / m);
    let used =
        histogram[1..=REST_BITS].iter().rfold(full, |sum, registers| (sum + registers) / 2.0);
    let estimate = std::f64::consts::LOG2_E / 2.0 * m * m / (used + m * sigma(histogram[0] / m));
    Ok(Value::Integer(estimate.round() as i64))
}

/// The correction for the share `x` of empty registers: x + Σ x^(2^k) · 2^(k-1), for k from 1 on.
fn sigma(mut x: f64) -> f64 {
    let mut sum = x;
    for k in 0..63 {
        x *= x;
        sum += x * (1u64 << k) as f64;
    }
    sum
}

/// The correction for the share `1 - x` of full registers: (1 - x - Σ (1 - x^(2^-k))² / 2^k) / 3.
fn tau(mut x: f64) -> f64 {
    let mut sum = 1.0 - x;
    for k in 1..64 {
        x = x.sqrt();
        sum -= (1.0 - x) * (1.0 - x) / (1u64 << k) as f64;
    }
    sum / 3.0
}

/// Austin Appleby's MurmurHash64A, with the seed of Redis.
fn murmur(bytes: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let mix = |number: u64| number ^ number >> 47;
    let hash = bytes.chunks(8).fold(0xadc8_3b19 ^ multiply(bytes.len() as u64), |hash, block| {
        let number = block.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte));
        multiply(hash ^ if block.len() == 8 { multiply(mix(multiply(number))) } else { number })
    });
    mix(multiply(mix(hash)))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::types::tests::Keys;

    #[test]
    fn runs_have_to_cover_exactly_all_registers() {
        assert_eq!(decode_runs(b"\x7f\xfe\x84"), Some(vec![(16383, 2)]));
        for runs in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xfe\x85", b"\x7f\xff\0", &[0x7f; 999]] {
            assert_eq!(decode_runs(runs), None, "{runs:?}");
        }
    }

    #[test]
    fn a_high_register_or_many_elements_make_a_sketch_dense() {
        let len = |content: Content| content.string().unwrap().len();
        assert_eq!(len(Sketch::Sparse(vec![(0, 32)]).encode()), HEADER_BYTES + 3);
        assert_eq!(len(Sketch::Sparse(vec![(0, 33)]).encode()), DENSE_BYTES);

        let mut keys = Keys::default();
        keys.run(&(0..5000).fold("PFADD h".to_owned(), |line, i| format!("{line} {i}")));
        assert_eq!(len(keys.find(b"h").unwrap().content), DENSE_BYTES);
        // Redis 8.8 gives this count.
        keys.check("PFCOUNT h => 4985");
    }

    #[test]
    fn a_merge_keeps_the_higher_of_each_pair_of_registers() {
        let dense =
            |all: &[u8]| Sketch::Dense(all.as_chunks().0.iter().copied().flat_map(pack).collect());
        let used = |all: &[u8]| {
            Vec::from_iter((0..).zip(all.iter().copied()).filter(|&(_, value)| value > 0))
        };

        for seed in 0..12 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let density = [1.0, 0.5, 0.01][seed as usize % 3];
            let mut register =
                |_| if rng.random_bool(density) { rng.random_range(0..64) } else { 0 };
            let one: Vec<u8> = (0..REGISTERS).map(&mut register).collect();
            let other: Vec<u8> = (0..REGISTERS).map(&mut register).collect();
            let higher = Vec::from_iter(one.iter().zip(&other).map(|(&a, &b)| a.max(b)));

            for other in [dense(&other), Sketch::Sparse(used(&other))] {
                let mut merged = dense(&one);
                merged.merge(&other);
                let mut found = Vec::new();
                merged.for_each_used(|index, value| found.push((index, value)));
                assert_eq!(found, used(&higher), "seed {seed}");
            }
        }
    }
}
