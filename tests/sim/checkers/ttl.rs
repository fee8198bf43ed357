//! Checks that a value lives as long as its TTL says, and doesn't come back after that.
//!
//! Each value is written at most once, with a TTL, to a key that other clients may write and
//! delete, too. It isn't known exactly when a write took effect: at some time between its call and
//! its return. Times are real, in microseconds.

/// An action of a client on a key, with the times between which it happened.
#[derive(Debug, Clone)]
pub enum Event {
    /// A write took effect between `at_earliest_us` and `at_latest_us`. If the outcome is unknown,
    /// `at_latest_us` is `None`: then it may take effect much later, or never.
    Wrote { key: String, value: u64, at_earliest_us: u64, at_latest_us: Option<u64>, ttl_us: u64 },
    /// A linearizable read.
    Read { key: String, found: Option<u64>, called_us: u64, returned_us: u64 },
    /// A deletion. The times have the same meaning as for a write.
    Deleted { key: String, at_earliest_us: u64, at_latest_us: Option<u64> },
}

/// A write, with all other events of its key.
struct Life<'a> {
    key: &'a str,
    value: u64,
    at_earliest_us: u64,
    at_latest_us: Option<u64>,
    ttl_us: u64,
    reads: Vec<Read>,
    /// When the key was written or deleted by other events.
    others: Vec<(u64, Option<u64>)>,
}

#[derive(Debug, Clone, Copy)]
struct Read {
    found: Option<u64>,
    called_us: u64,
    returned_us: u64,
}

/// Checks that every read agrees with every write. During one TTL, clocks may be off by `bound_us`.
pub fn check(events: &[Event], bound_us: u64) -> Result<(), String> {
    check_within(events, bound_us, bound_us)
}

/// Like [`check`], with one bound for values that expire early, and one for those that expire late.
pub fn check_within(events: &[Event], early_us: u64, late_us: u64) -> Result<(), String> {
    let lives: Vec<Life> = events.iter().filter_map(|event| Life::of(event, events)).collect();
    for event in events {
        let Event::Read { key, found: Some(value), .. } = event else { continue };
        if !lives.iter().any(|life| life.key == key && life.value == *value) {
            return Err(format!("{key} had the value {value}, which no client wrote: {event:?}"));
        }
    }

    lives.iter().try_for_each(|life| life.check(early_us, late_us))
}

impl<'a> Life<'a> {
    fn of(event: &'a Event, events: &[Event]) -> Option<Self> {
        let &Event::Wrote { ref key, value, at_earliest_us, at_latest_us, ttl_us } = event else {
            return None;
        };

        let mut reads = Vec::new();
        let mut others = Vec::new();
        for other in
            events.iter().filter(|other| other.key() == key && !std::ptr::eq(*other, event))
        {
            match *other {
                Event::Read { found, called_us, returned_us, .. } => {
                    reads.push(Read { found, called_us, returned_us });
                }
                Event::Wrote { at_earliest_us, at_latest_us, .. }
                | Event::Deleted { at_earliest_us, at_latest_us, .. } => {
                    others.push((at_earliest_us, at_latest_us));
                }
            }
        }
        Some(Self { key, value, at_earliest_us, at_latest_us, ttl_us, reads, others })
    }

    fn check(&self, bound_us: u64, late_us: u64) -> Result<(), String> {
        let missed_us = self.first_missed_us();
        for read in &self.reads {
            let wrong = match self.is_found(read) {
                true if read.returned_us < self.at_earliest_us => "read before it was written",
                true if self.is_expired(read, late_us) => "read after it expired",
                true if missed_us.is_some_and(|gone| gone < read.called_us) => {
                    "read again after it was gone"
                }
                false if self.must_be_found(read, bound_us) => "missing before it expired",
                _ => continue,
            };

            let Self { key, value, at_earliest_us, at_latest_us, ttl_us, .. } = self;
            return Err(format!(
                "{key} = {value}, written in {at_earliest_us}..{at_latest_us:?} \
                 for {ttl_us} us: {wrong}: {read:?}, bound {bound_us} us"
            ));
        }
        Ok(())
    }

    fn is_found(&self, read: &Read) -> bool {
        read.found == Some(self.value)
    }

    /// Whether the value had expired when the read was called, even if it was written as late as
    /// possible.
    fn is_expired(&self, read: &Read, bound_us: u64) -> bool {
        self.at_latest_us.is_some_and(|written| {
            read.called_us > written.saturating_add(self.ttl_us).saturating_add(bound_us)
        })
    }

    /// Whether the read had to find the value. It had not expired when the read returned, even if
    /// it was written as early as possible, and all other changes of the key came earlier or later.
    fn must_be_found(&self, read: &Read, bound_us: u64) -> bool {
        let is_harmless = |&(earliest, latest): &(u64, Option<u64>)| {
            earliest > read.returned_us || latest.is_some_and(|latest| latest < self.at_earliest_us)
        };
        let dead_us = self.at_earliest_us.saturating_add(self.ttl_us).saturating_sub(bound_us);
        self.at_latest_us.is_some_and(|written| written < read.called_us)
            && read.returned_us < dead_us
            && self.others.iter().all(is_harmless)
    }

    /// The time of the first read that did not find the value, although it had been acknowledged or
    /// seen before.
    fn first_missed_us(&self) -> Option<u64> {
        let seen =
            self.reads.iter().filter(|read| self.is_found(read)).map(|read| read.returned_us);
        let known_us = seen.chain(self.at_latest_us).min()?;
        let missed =
            self.reads.iter().filter(|read| !self.is_found(read) && read.called_us > known_us);
        missed.map(|read| read.returned_us).min()
    }
}

impl Event {
    fn key(&self) -> &str {
        match self {
            Self::Wrote { key, .. } | Self::Read { key, .. } | Self::Deleted { key, .. } => key,
        }
    }
}
