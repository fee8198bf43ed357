//! Hashes a value so that its encoding doesn't count, for `cachecli import --verify`.
//!
//! The hashes of the parts are added up, so their order counts only where a part has its position.
//! Left out is what differs between a server and its own replica, or between versions of Redis: the
//! times and counters of a stream's consumers, and the cached count of a HyperLogLog.
//!
//! The fields that have an expiry time are listed beside the hash. A move between shards delays those
//! times by a moment, so they have to be compared with a margin.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Outcome, Sink, TOO_LARGE, ValuePart};
use crate::types::stream::Id;

/// The beginning of a HyperLogLog, and the place of its cached count.
const HYPERLOGLOG: &[u8] = b"HYLL";
const CACHED_COUNT: std::ops::Range<usize> = 8..16;

/// A field of a hash that has an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimedField {
    /// The hash of its name and its value.
    pub digest: u64,
    /// The Unix time at which it expires, in milliseconds.
    pub expiry_ms: u64,
}

/// The hash of one value. It takes the parts from a decoder, or from the replies of a server. Ids of
/// stream entries are given as text.
#[derive(Debug, Default)]
pub struct Digester {
    /// Fields whose expiry time is not after this Unix time count as absent.
    now_ms: u64,
    sum: u64,
    parts: u64,
    has_lost: bool,
    timed_fields: Vec<TimedField>,
    /// The last group of a stream, and its last consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl Digester {
    /// Begins a value, without the fields that expire by this Unix time.
    pub fn new(now_ms: u64) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// Removes the fields that have an expiry time, which the hash doesn't cover.
    pub fn take_timed_fields(&mut self) -> Vec<TimedField> {
        std::mem::take(&mut self.timed_fields)
    }

    /// Returns the hash; `None` if the value has no part.
    pub fn finish(self) -> Outcome<Option<u64>> {
        if self.has_lost { Err(TOO_LARGE) } else { Ok((self.parts > 0).then_some(self.sum)) }
    }

    fn add(&mut self, hash: u64) {
        self.sum = self.sum.wrapping_add(hash);
        self.parts += 1;
    }

    /// Takes a whole string.
    pub fn string(&mut self, value: &[u8]) {
        if value.starts_with(HYPERLOGLOG) && value.len() >= CACHED_COUNT.end {
            self.add(hash(0, &[&value[..CACHED_COUNT.start], &value[CACHED_COUNT.end..]]));
        } else {
            self.add(hash(1, &[value]));
        }
    }

    /// Takes the next element of a list.
    pub fn element(&mut self, element: &[u8]) {
        self.add(hash(2, &[&self.parts.to_le_bytes(), element]));
    }

    /// Takes a member of a set.
    pub fn member(&mut self, member: &[u8]) {
        self.add(hash(3, &[member]));
    }

    /// Takes a member of a sorted set.
    pub fn scored(&mut self, member: &[u8], score: f64) {
        // Adding 0 turns a negative zero into a positive one.
        self.add(hash(4, &[member, &(score + 0.0).to_le_bytes()]));
    }

    /// Takes a field of a hash, with the Unix time at which it expires.
    pub fn field(&mut self, name: &[u8], value: &[u8], expiry_ms: Option<u64>) {
        let digest = hash(5, &[name, value]);
        let Some(expiry_ms) = expiry_ms else { return self.add(digest) };
        if expiry_ms > self.now_ms {
            self.timed_fields.push(TimedField { digest, expiry_ms });
            self.parts += 1;
        }
    }

    /// Takes an entry of a stream, with each field followed by its value.
    pub fn entry(&mut self, id: &[u8], elements: &[&[u8]]) {
        self.add(hash(6, &[&[id], elements].concat()));
    }

    /// Takes the last id that a stream has generated.
    pub fn last_id(&mut self, id: &[u8]) {
        self.add(hash(7, &[id]));
    }

    /// Takes a group of a stream, with the last id that it has delivered.
    pub fn group(&mut self, name: &[u8], last_id: &[u8]) {
        self.group = name.to_vec();
        self.add(hash(8, &[name, last_id]));
    }

    /// Takes a pending entry of the last group. The consumer is empty if the entry has none.
    pub fn pending(&mut self, consumer: &[u8], id: &[u8]) {
        self.add(hash(9, &[&self.group, consumer, id]));
    }
}

fn hash(kind: u8, strings: &[&[u8]]) -> u64 {
    strings.iter().fold(kind.into(), |seed, string| xxh3_64_with_seed(string, seed))
}

fn text(id: Id) -> Vec<u8> {
    id.with_text(<[u8]>::to_vec)
}

impl Sink for Digester {
    fn lose(&mut self) -> Outcome<()> {
        self.has_lost = true;
        Ok(())
    }

    fn has_lost(&self) -> bool {
        self.has_lost
    }

    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        match part {
            ValuePart::String(value) => self.string(value),
            ValuePart::Element(element) => self.element(element),
            ValuePart::Member(member) => self.member(member),
            ValuePart::Scored(member, score) => self.scored(member, score),
            ValuePart::Field { name, value, expiry_ms } => self.field(name, value, expiry_ms),
            ValuePart::Entry(id, elements) => self.entry(&text(id), elements),
            ValuePart::Counters(counters) => self.last_id(&text(counters.last)),
            ValuePart::Group { name, last, .. } => self.group(name, &text(last)),
            ValuePart::Consumer { name, .. } => self.consumer = name.to_vec(),
            ValuePart::Pending(_) | ValuePart::ProducerSettings(_) => {}
            ValuePart::Owned(id) => self.pending(&self.consumer.clone(), &text(id)),
            ValuePart::Released(id) => self.pending(b"", &text(id)),
        }
        Ok(())
    }
}
