//! Generates the requests of a run.

use std::time::Instant;

use super::{Order, PAUSE, Work, values};

/// The kind of a request, and the number of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Get(u64),
    Set(u64),
}

/// Generates requests until the time is over or each key was used.
pub struct Requests<'a> {
    work: &'a Work,
    /// When to stop. `None` before the start and after the end: then there are no requests.
    end: Option<Instant>,
    checked_at: Instant,
    random: u64,
    /// A request reads if its random number is below this.
    reads_below: f64,
    next_key: u64,
    written: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<'a> Requests<'a> {
    pub fn new(work: &'a Work) -> Self {
        Self {
            work,
            end: None,
            checked_at: Instant::now(),
            random: 0,
            reads_below: work.read_share * u64::MAX as f64,
            next_key: work.keys.start,
            written: 0,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    pub fn begin(&mut self, end: Instant) {
        self.end = Some(end);
    }

    /// Ends the run before its time is over. The requests in flight still get their replies.
    pub fn stop(&mut self) {
        self.end = None;
    }

    pub fn is_running(&self) -> bool {
        self.end.is_some()
    }

    /// Ends the run when its time is over. Returns whether [`PAUSE`] has passed since it last
    /// returned true.
    pub fn check_clock(&mut self, now: Instant) -> bool {
        self.end = self.end.filter(|&end| now < end);
        let is_time = now - self.checked_at >= PAUSE;
        if is_time {
            self.checked_at = now;
        }
        is_time
    }

    /// Returns the next number of a small generator (splitmix64). It has to be fast and evenly
    /// distributed, not unpredictable.
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns the number of the next key. If each key is used once, the last one ends the run.
    fn next_key(&mut self) -> u64 {
        let keys = &self.work.keys;
        match self.work.order {
            Order::Random => keys.start + self.next_random() % (keys.end - keys.start),
            Order::Each => {
                let number = self.next_key;
                self.next_key += 1;
                if self.next_key == keys.end {
                    self.stop();
                }
                number
            }
        }
    }

    /// Generates the next request, if there is one.
    pub fn next(&mut self) -> Option<Operation> {
        self.end?;

        let number = self.next_key();
        self.key.clear();
        values::put_key(self.work.prefix, number, &mut self.key);
        if (self.next_random() as f64) < self.reads_below {
            return Some(Operation::Get(number));
        }

        self.written += 1;
        self.value.clear();
        values::put_value(&self.key, self.written, self.work.value_bytes, &mut self.value);
        Some(Operation::Set(number))
    }

    /// The key of the request that was generated last.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Its value, if it writes.
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Whether this is a value that was written for this key.
    pub fn is_valid(&mut self, number: u64, value: &[u8]) -> bool {
        self.key.clear();
        values::put_key(self.work.prefix, number, &mut self.key);
        values::is_valid(&self.key, value)
    }
}
