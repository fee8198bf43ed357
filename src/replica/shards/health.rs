//! What the probes of this node have found out about one shard.

use std::time::Duration;

use crate::raft::Time;
use crate::request::directory::Vitals;
use crate::request::shards::{Node, Survey};
use crate::util::encoding::{Malformed, Reader, wire_structs};

/// The failed probes since the last answer.
#[derive(Debug, Clone, Copy)]
struct Failures {
    /// The time at which the first of them began.
    since: Time,
    count: u32,
}

/// What a shard says about its members, beyond the voters in the map.
#[derive(Debug, Clone, Default)]
pub struct Members {
    pub read_replicas: Vec<Node>,
    pub vitals: Vec<Vitals>,
}

wire_structs! { Members { read_replicas, vitals } }

/// The results of the probes of one shard.
#[derive(Debug, Default)]
pub struct Probes {
    /// The last answer.
    pub survey: Option<Survey>,
    pub members: Members,
    failures: Option<Failures>,
    is_down: bool,
}

impl Probes {
    /// Whether no node of the shard has served for the request timeout.
    pub fn is_down(&self) -> bool {
        self.is_down
    }

    pub fn on_answer(&mut self, survey: Survey, members: Members) {
        *self = Self { survey: Some(survey), members, failures: None, is_down: false };
    }

    /// Notes the failure of a probe that has begun at `begun_at`.
    pub fn on_failure(&mut self, begun_at: Time, now: Time, timeout: Duration) {
        let failures = self.failures.get_or_insert(Failures { since: begun_at, count: 0 });
        failures.count = failures.count.saturating_add(1);
        // A single long failure may only mean that this node was paused.
        self.is_down = failures.count > 1 && now.since(failures.since) >= timeout;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_down_after_failures_for_a_whole_timeout_and_until_one_answer() {
        let at = Time::from_millis;
        let timeout = Duration::from_secs(3);
        let mut probes = Probes::default();
        probes.on_failure(at(0), at(60_000), timeout);
        assert!(!probes.is_down(), "this node may have been paused");

        probes.on_answer(Survey::default(), Members::default());
        for (begun_ms, ended_ms, is_down) in [(0, 10, false), (20, 2999, false), (2999, 3000, true)]
        {
            probes.on_failure(at(begun_ms), at(ended_ms), timeout);
            assert_eq!(probes.is_down(), is_down);
        }

        probes.on_answer(Survey::default(), Members::default());
        assert!(!probes.is_down());
    }
}
