//! A failover: the early elections after the connection to the leader has closed.
//!
//! If a leader's process exits or crashes, its connections close at once. Its followers then need
//! not wait for an election timeout. They still keep their promises, because a firewall can close a
//! connection while the leader lives and serves reads by its lease. Voters that still receive its
//! heartbeats refuse the pre-vote, so it stays leader as long as it is connected to a majority.
//!
//! The voters campaign one after the other, so that they seldom split the votes. A node that
//! doesn't win tries again after a random wait, which doubles until it is an ordinary election
//! timeout.
//!
//! With the default timing, the voters campaign 12 ms apart, and the first wait lasts 25 to 50 ms.
//! Without these short waits, one split vote would cost half a second. A wait begins when the
//! node's own vote is durable, and is at least twice as long as that took, up to 16 election
//! timeouts.
//!
//! A link that has been up for a while reconnects at once. So the heartbeats of a living leader
//! arrive before the promises end.

use std::time::Duration;

use super::core::RaftCore;
use super::entry::NodeId;
use super::raft::{Raft, Role};
use super::time::Time;

/// Number of short waits between attempts. The first lasts 1/12 to 1/6 of the election timeout.
const SHORT_WAITS: u32 = 4;
/// A wait that follows a slow sync lasts at most this many of the longest election timeouts.
const LONGEST_WAIT: u32 = 8;

/// The state of a node that has lost the connection to its leader, and has had no message from any
/// leader since.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// Number of times that the node has asked for pre-votes.
    attempts: u32,
    /// The time of the next attempt.
    next_at: Time,
    /// Since when the term or the vote waits for the disk.
    unsynced_since: Option<Time>,
}

impl RaftCore {
    /// Counts an attempt to be elected, and chooses a random time for the next one.
    pub(super) fn count_attempt(&mut self, now: Time) {
        if let Some(failover) = &mut self.failover {
            failover.attempts = failover.attempts.saturating_add(1);
            self.schedule_attempt(now, Duration::ZERO);
        }
    }

    /// Restarts the wait when the term and the vote have become durable. The other voters' disks
    /// probably need as long as this one. An earlier attempt would begin a new term, for which
    /// their votes come too late again.
    pub(super) fn watch_vote(&mut self, now: Time) {
        let Some(failover) = &mut self.failover else { return };
        if !self.durability.has_synced(&self.hard_state) {
            failover.unsynced_since.get_or_insert(now);
        } else if let Some(since) = failover.unsynced_since.take() {
            let longest = self.config.election_timeout_max * LONGEST_WAIT;
            self.schedule_attempt(now, (now.since(since) * 2).min(longest));
        }
    }

    fn schedule_attempt(&mut self, now: Time, at_least: Duration) {
        let Some(failover) = self.failover else { return };
        let doublings = failover.attempts.saturating_sub(1).min(SHORT_WAITS);
        let step = self.config.election_timeout_min / 12 * (1 << doublings);
        let next_at = now + at_least.max(step) + self.draw(Duration::ZERO, step);
        self.failover = Some(Failover { next_at, ..failover });
    }

    /// Whether this node is in a failover, and waits for its disk.
    pub(super) fn is_storing_vote(&self) -> bool {
        self.failover.is_some_and(|failover| failover.unsynced_since.is_some())
    }
}

impl Raft {
    /// Notes that a connection from or to a node has closed, was refused or has lost messages. If
    /// that node is the leader, this one campaigns as soon as its promise has ended.
    pub fn connection_closed(&mut self, now: Time, node: NodeId) {
        let core = &mut self.core;
        let follows =
            matches!(&self.role, Role::Follower(follower) if follower.leader == Some(node));
        if !follows || core.failover.is_some() {
            return;
        }

        // The remaining voters campaign in the order of their ids.
        let goes_before = |voter: &NodeId| *voter != node && *voter < core.config.id;
        let place = core.voters().filter(goes_before).count() as u32;
        // The promises of the other voters may end a little later than this node's.
        let delay = core.config.election_timeout_min / 100 * (1 + 4 * place);
        let next_at = now.max(core.promise.until()) + delay;
        core.failover = Some(Failover { attempts: 0, next_at, unsynced_since: None });
    }

    /// Whether the connection to the leader has closed, and no leader's message has arrived since.
    pub fn is_in_failover(&self) -> bool {
        self.core.failover.is_some()
    }

    /// The time at which this node starts an election, apart from its promise.
    pub(super) fn election_deadline(&self) -> Time {
        let core = &self.core;
        let Some(failover) = core.failover else { return core.election_deadline };
        if core.is_storing_vote() {
            return Time::MAX;
        }

        // An early attempt would end an election that may still succeed.
        let awaits_result = match &self.role {
            Role::Candidate(candidate) => candidate.votes.values().all(|&granted| granted),
            _ => {
                let has_voted = core.hard_state.vote.is_some_and(|vote| vote != core.config.id);
                has_voted && core.last_led_term < core.term()
            }
        };
        if awaits_result || failover.attempts > SHORT_WAITS {
            failover.next_at.max(core.election_deadline)
        } else {
            failover.next_at
        }
    }
}
