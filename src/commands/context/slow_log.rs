//! Slow requests, which SLOWLOG lists, and other long delays, which LATENCY lists.
//!
//! The node records them while it runs. `node/slow.rs` shows and clears them.

use core::net::SocketAddr;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::protocol::Protocol;

/// Number of samples that are kept for an event, at most one per second. Redis keeps as many.
const SAMPLES: usize = 160;

/// The slow requests and delays of one node.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// The thresholds, and how many slow requests are kept.
    pub settings: LatencySettings,
    /// The slow requests, newest first.
    pub requests: VecDeque<SlowRequest>,
    /// The events of the latency monitor by name. The names are a fixed set.
    pub events: BTreeMap<&'static str, LatencyEvent>,
    next_id: u64,
}

/// What the slow log (SLOWLOG) and the latency monitor (LATENCY) keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatencySettings {
    /// Requests that take at least this long enter the slow log. `None` turns it off.
    pub slowlog_threshold: Option<Duration>,
    /// The largest number of entries in the slow log.
    pub slowlog_length: usize,
    /// Events that take at least this long are recorded. Zero turns the monitor off.
    pub latency_threshold: Duration,
}

impl LatencySettings {
    /// Whether a request that took this long enters the slow log.
    pub fn is_slow(&self, took: Duration) -> bool {
        self.slowlog_threshold.is_some_and(|limit| took >= limit)
    }

    /// Whether the latency monitor records an event that took this long.
    pub fn is_event(&self, took: Duration) -> bool {
        !self.latency_threshold.is_zero() && took >= self.latency_threshold
    }
}

impl Default for LatencySettings {
    fn default() -> Self {
        let slowlog_threshold = Some(Duration::from_millis(10));
        Self { slowlog_threshold, slowlog_length: 128, latency_threshold: Duration::ZERO }
    }
}

/// An entry of the slow log.
#[derive(Debug)]
pub struct SlowRequest {
    /// Number of the entry, counted from the start of the node. [`SlowLog::add_request`] sets it.
    pub id: u64,
    /// When the request was answered, in seconds since 1970.
    pub at_s: u64,
    /// The time from the arrival of the request to its reply.
    pub took: Duration,
    /// The protocol of the client.
    pub protocol: Protocol,
    /// The request as [`Codec::oldest_request`](crate::protocol::Codec::oldest_request)
    /// encodes it. It is
    /// decoded only when the log is read, because under a heavy load every request can be slow.
    pub asked: Box<[u8]>,
    /// The address of the client.
    pub address: SocketAddr,
    /// The name of the client, empty if it has none.
    pub name: String,
}

/// The last occurrences of an event of the latency monitor.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LatencyEvent {
    /// Time in seconds since 1970, and duration in milliseconds. The oldest comes first.
    pub samples: VecDeque<(u64, u64)>,
    /// The longest duration since the last reset, in milliseconds.
    pub longest_ms: u64,
}

impl SlowLog {
    /// Changes the thresholds, and how many slow requests are kept.
    pub fn set_settings(&mut self, settings: LatencySettings) {
        self.settings = settings;
        self.requests.truncate(settings.slowlog_length);
    }

    /// Adds a slow request and gives it a number.
    pub fn add_request(&mut self, request: SlowRequest) {
        self.requests.push_front(SlowRequest { id: self.next_id, ..request });
        self.requests.truncate(self.settings.slowlog_length);
        self.next_id += 1;
    }

    /// Adds a sample of an event, at a time in seconds since 1970.
    pub fn add_event(&mut self, event: &'static str, took: Duration, at_s: u64) {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let event = self.events.entry(event).or_default();
        event.longest_ms = event.longest_ms.max(ms);

        match event.samples.back_mut() {
            Some((last_s, longest)) if *last_s == at_s => *longest = (*longest).max(ms),
            _ => event.samples.push_back((at_s, ms)),
        }
        if event.samples.len() > SAMPLES {
            event.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn note(slow: &mut SlowLog, ms: u32) {
        slow.add_request(SlowRequest {
            id: 0,
            at_s: 1,
            took: ms * MS,
            protocol: Protocol::Text,
            asked: Box::default(),
            address: ([127, 0, 0, 1], 1).into(),
            name: String::new(),
        });
    }

    #[test]
    fn the_newest_requests_are_kept_and_numbered() {
        let mut slow = SlowLog::default();
        assert!(!slow.settings.is_slow(9 * MS) && slow.settings.is_slow(10 * MS));

        slow.set_settings(LatencySettings { slowlog_length: 2, ..LatencySettings::default() });
        for ms in 10..15 {
            note(&mut slow, ms);
        }
        let kept: Vec<_> = slow.requests.iter().map(|kept| (kept.id, kept.took)).collect();
        assert_eq!(kept, [(4, 14 * MS), (3, 13 * MS)]);

        slow.set_settings(LatencySettings {
            slowlog_length: 1,
            slowlog_threshold: None,
            ..LatencySettings::default()
        });
        assert_eq!((slow.requests.len(), slow.requests[0].id), (1, 4));
        assert!(!slow.settings.is_slow(Duration::MAX));

        slow.requests.clear();
        note(&mut slow, 15);
        assert_eq!(slow.requests[0].id, 5, "a number is used only once");
    }

    #[test]
    fn an_event_keeps_the_longest_sample_of_each_second() {
        let mut slow = SlowLog::default();
        assert!(!slow.settings.is_event(Duration::from_secs(9)), "the threshold of 0 turns it off");

        for (at_s, ms) in [(1, 20), (1, 50), (1, 30), (2, 10)] {
            slow.add_event("turn", ms * MS, at_s);
        }
        let expected = LatencyEvent { samples: [(1, 50), (2, 10)].into(), longest_ms: 50 };
        assert_eq!(slow.events["turn"], expected);

        for at_s in 3..1000 {
            slow.add_event("turn", MS, at_s);
        }
        let samples = &slow.events["turn"].samples;
        assert_eq!(
            (samples.len(), samples[0], samples[SAMPLES - 1]),
            (SAMPLES, (840, 1), (999, 1))
        );
    }
}
