//! A record of all events: as a hash, as text, and as counts.

use std::collections::BTreeMap;
use std::fmt::Write;

/// The record of one seed.
#[derive(Default)]
pub struct Trace {
    /// The hash of all events. Two runs of one seed have the same hash.
    pub hash: u64,
    /// The number of messages within clusters.
    pub messages: u64,
    /// The shard in which events happen.
    pub shard: usize,
    /// Whether all events are printed.
    pub verbose: bool,
    /// The number of events of each kind.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Trace {
    /// Records an event. The numbers describe it.
    pub fn record(&mut self, at_us: u64, kind: &'static str, numbers: &[u64]) {
        let kind_bytes = kind.bytes().map(u64::from);
        for number in [at_us].into_iter().chain(kind_bytes).chain(numbers.iter().copied()) {
            self.hash = (self.hash.rotate_left(5) ^ number).wrapping_mul(0x517c_c1b7_2722_0a95);
        }

        if self.verbose {
            let mut line = kind.to_owned();
            for number in numbers {
                let _ = write!(line, " {number}");
            }
            self.log(at_us, || line);
        }
    }

    /// Prints a text. It is only created if events are printed.
    pub fn log(&self, at_us: u64, text: impl FnOnce() -> String) {
        if self.verbose {
            let shard = if self.shard > 0 { format!("s{} ", self.shard) } else { String::new() };
            println!("{:>6}.{:06} {shard}{}", at_us / 1_000_000, at_us % 1_000_000, text());
        }
    }

    /// The number of events of this kind.
    pub fn count_of(&self, kind: &str) -> u64 {
        self.counts.get(kind).copied().unwrap_or(0)
    }

    /// Counts an event of this kind.
    pub fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
    }
}
