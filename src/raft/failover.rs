//! A failover: the early elections after the connection to the leader has closed.
//!
//! If a leader's process exits or crashes, its connections close. Its followers then need not wait
//! for an election timeout. But a firewall can also close a connection while the leader lives, so a
//! follower neither campaigns nor grants a pre-vote during these two times:
//!
//! | time | length, from the leader's last message | purpose | ends early |
//! |---|---|---|---|
//! | its *promise* | as the leader asks | The leader may serve reads by its [lease](super::lease). | never |
//! | its *patience* | its own [`Config::promise`](super::Config::promise) | A broken link comes back within that time, and no election is needed. | if the leader's port refuses a connection |
//!
//! A leader without a lease asks for no promise, so a refusal starts the election at once. A wrong
//! refusal costs an election, and no data. Voters that still receive the leader's heartbeats refuse
//! the pre-vote, so it stays leader as long as it is connected to a majority.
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
//! arrive before the patience ends.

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
    /// The leader whose connection has closed.
    leader: NodeId,
    /// The time until which the node waits for that connection to come back.
    patient_until: Time,
    /// Number of times that the node has asked for pre-votes.
    attempts: u32,
    /// The time of the next attempt.
    next_at: Time,
    /// Since when the term or the vote waits for the disk.
    unsynced_since: Option<Time>,
}

impl RaftCore {
    /// Whether this node waits for a closed connection to its leader to come back.
    pub(super) fn is_patient(&self, now: Time) -> bool {
        self.failover.is_some_and(|failover| now < failover.patient_until)
    }

    /// Begins a failover, or begins it again with a shorter patience.
    fn await_leader(&mut self, leader: NodeId, patient_until: Time, now: Time) {
        // The other voters may have to wait a little longer than this node.
        let margin = self.config.election_timeout_min / 100;
        let first_at = now.max(patient_until).max(self.promise.until()) + margin;

        let next_at = first_at + self.time_of_earlier_voters(&[leader]);
        let failover =
            Failover { leader, patient_until, attempts: 0, next_at, unsynced_since: None };
        self.failover = Some(failover);
    }

    /// The time that this node leaves to the voters with lower ids, apart from those that are out.
    fn time_of_earlier_voters(&self, out: &[NodeId]) -> Duration {
        let goes_before = |voter: &NodeId| *voter < self.config.id && !out.contains(voter);
        let place = self.voters().filter(goes_before).count() as u32;
        self.config.election_timeout_min / 25 * place
    }

    /// Campaigns earlier, because this node refuses a pre-candidate whose log is shorter. The voters
    /// that do so keep their order, or they would split the votes.
    pub(super) fn take_place_of(&mut self, refused: NodeId, now: Time) {
        let Some(failover) = self.failover else { return };
        let next_at = now + self.time_of_earlier_voters(&[failover.leader, refused]);
        self.failover = Some(Failover { next_at: next_at.min(failover.next_at), ..failover });
    }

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
    /// Notes that a connection from or to a node has closed, has failed or has lost messages. If
    /// that node is the leader, this one campaigns as soon as its promise and its patience have ended.
    pub fn connection_closed(&mut self, now: Time, node: NodeId) {
        let core = &mut self.core;
        let follows =
            matches!(&self.role, Role::Follower(follower) if follower.leader == Some(node));
        if !follows || core.failover.is_some() {
            return;
        }

        let patient_until = core.leader_contact_at.map_or(now, |at| at + core.config.promise);
        core.await_leader(node, patient_until, now);
    }

    /// Notes that no process listens at a node's address, and that its own connections have closed.
    /// If that node is the leader, this ends the patience, but not the promise.
    pub fn connection_refused(&mut self, now: Time, node: NodeId) {
        let core = &mut self.core;
        if core.is_patient(now) && core.failover.is_some_and(|failover| failover.leader == node) {
            let patient_until = now;
            core.await_leader(node, patient_until, now);
        }
    }

    /// The leader, if a refusal by its port would bring the election forward.
    pub fn suspected_leader(&self, now: Time) -> Option<NodeId> {
        let failover = self.core.failover?;
        let can_gain = now.max(self.core.promise.until()) < failover.patient_until;
        let is_voter = self.core.membership().is_voter(self.id());
        (can_gain && is_voter).then_some(failover.leader)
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
