//! Hashes a value so that its encoding doesn't count, for `cachecli import --verify`.
//!
//! The hashes of the parts are added up, so their order counts only where a part has its position.
//! Left out is what differs between a server and its own replica, or between versions of Redis: the
//! times and counters of a stream's consumers, and the cached count of a HyperLogLog.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Outcome, Part, Sink, TOO_LARGE};
use crate::types::stream::Id;

/// The beginning of a HyperLogLog, and the place of its cached count.
const HYPERLOGLOG: &[u8] = b"HYLL";
const CACHED_COUNT: std::ops::Range<usize> = 8..16;

#[derive(Default)]
pub struct Digester {
    /// Fields whose deadline is not after this Unix time count as absent.
    now_ms: u64,
    sum: u64,
    parts: u64,
    has_lost: bool,
    /// The last group of a stream, and its last consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl Digester {
    pub fn new(now_ms: u64) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// Returns the hash; `None` if the value has no part.
    pub fn finish(self) -> Outcome<Option<u64>> {
        if self.has_lost { Err(TOO_LARGE) } else { Ok((self.parts > 0).then_some(self.sum)) }
    }
}

fn hash(kind: u8, words: &[&[u8]]) -> u64 {
    words.iter().fold(kind.into(), |seed, word| xxh3_64_with_seed(word, seed))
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

    fn take(&mut self, part: Part) -> Outcome<()> {
        let hash = match part {
            Part::String(value)
                if value.starts_with(HYPERLOGLOG) && value.len() >= CACHED_COUNT.end =>
            {
                hash(0, &[&value[..CACHED_COUNT.start], &value[CACHED_COUNT.end..]])
            }
            Part::String(value) => hash(1, &[value]),
            Part::Element(element) => hash(2, &[&self.parts.to_le_bytes(), element]),
            Part::Member(member) => hash(3, &[member]),
            // Adding 0 turns a negative zero into a positive one.
            Part::Scored(member, score) => hash(4, &[member, &(score + 0.0).to_le_bytes()]),
            Part::Field { deadline_ms: Some(ms), .. } if ms <= self.now_ms => return Ok(()),
            Part::Field { name, value, deadline_ms } => {
                hash(5, &[name, value, &deadline_ms.unwrap_or(0).to_le_bytes()])
            }
            Part::Entry(id, words) => hash(6, &[&[&text(id)[..]], words].concat()),
            Part::Counters(counters) => hash(7, &[&text(counters.last)]),
            Part::Group { name, last, .. } => {
                self.group = name.to_vec();
                hash(8, &[name, &text(last)])
            }
            Part::Consumer { name, .. } => {
                self.consumer = name.to_vec();
                return Ok(());
            }
            Part::Pending(_) => return Ok(()),
            Part::Owned(id) => hash(9, &[&self.group, &self.consumer, &text(id)]),
            Part::Released(id) => hash(9, &[&self.group, b"", &text(id)]),
        };
        self.sum = self.sum.wrapping_add(hash);
        self.parts += 1;
        Ok(())
    }
}
