//! Measures how far this node is behind in applying entries, and lets a faster voter lead.
//!
//! Indexes say little about that, because one entry can take as long as a million others. So lag is
//! a time: a node notes an index that another one has applied, and sees how long it needs to get
//! there. Lag that both share doesn't show in this.
//!
//! Each member tells all others what it has applied.
//!
//! | this node is behind | by | consequence |
//! |---|---|---|
//! | another voter | a second | It lets the others campaign first |
//! | another voter | a second as a new leader, otherwise three | It hands over leadership |
//! | its leader | half of the request timeout | It isn't ready, and reports that as a problem |
//! | its leader as above, and its own commit index | the time that a snapshot would take | It requests one; see `snapshots/skip.rs` |
//!
//! None of this changes a vote.
//!
//! The members report five times a second. A new leader hands over leadership earlier than one that
//! serves, because it serves nothing before it has applied its log. Later it has more to do than
//! its followers, so under load each leader in turn might be a second behind.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::{Index, NodeId, Raft, Time};
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::messages::{GroupMessage, PeerMessage};
use crate::request::{Problem, Severity};

/// A node with this much more to apply than another voter lets that one lead.
const YIELD_AFTER: Duration = Duration::from_secs(1);

/// A leader that already serves hands over leadership only if it has this much more to apply than
/// another voter. It has more to do than its followers, so under a heavy load each leader in turn
/// might fall a second behind them.
const HAND_OVER_AFTER: Duration = Duration::from_secs(3);

/// The number of election timeouts between two attempts to hand over leadership. Writes wait during
/// each one.
const TIMEOUTS_BETWEEN_HANDOVERS: u32 = 10;

/// The time between two measurements.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// The time between two messages in which a member tells what it has applied.
const TELL_INTERVAL: Duration = Duration::from_millis(200);

/// A member repeats the report of a problem. One that it hasn't repeated for this long is over.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(3);

/// This node's pursuit of an index that moves on. It heads for one value of that index at a time,
/// so it needs no memory for those in between.
#[derive(Debug, Clone, Copy, Default)]
struct Pursuit {
    /// The index that this node heads for; `None` if it has caught up.
    goal: Option<Goal>,
    /// How long it took to reach the goal before this one; zero if this node had caught up.
    last_took: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Goal {
    index: Index,
    set_at: Time,
    /// The index that this node had applied at that time.
    start: Index,
}

impl Pursuit {
    /// Notes what this node has applied, and the present value of the pursued index.
    fn record_progress(&mut self, now: Time, applied: Index, pursued: Index) {
        if applied >= pursued {
            *self = Self::default();
            return;
        }

        if let Some(reached) = self.goal.take_if(|goal| goal.index <= applied) {
            self.last_took = now.since(reached.set_at);
        }
        self.goal.get_or_insert(Goal { index: pursued, set_at: now, start: applied });
    }

    /// For how long this node has headed for its present goal.
    fn age(&self, now: Time) -> Duration {
        self.goal.map_or(Duration::ZERO, |goal| now.since(goal.set_at))
    }

    /// The time by which this node is known to be behind.
    fn lag(&self, now: Time) -> Duration {
        self.age(now).max(self.last_took)
    }

    /// The lag, or the time that the rest of the way takes at the pace so far, if that is longer. It
    /// shows a long replay right after a start, but overrates quick entries that follow a slow one.
    fn expected_lag(&self, now: Time, applied: Index) -> Duration {
        let Some(goal) = self.goal else { return Duration::ZERO };
        let done = applied.0.saturating_sub(goal.start.0).max(1);
        let left = goal.index.0.saturating_sub(applied.0);
        let micros = self.age(now).as_micros() * u128::from(left) / u128::from(done);
        self.lag(now).max(Duration::from_micros(micros.try_into().unwrap_or(u64::MAX)))
    }
}

/// What this node knows about another member.
#[derive(Debug, Default)]
struct Other {
    /// The last index that it is known to have applied.
    applied: Index,
    pursuit: Pursuit,
    /// The time until which its report of a problem of its own counts.
    is_unfit_until: Time,
}

/// The lag of this node.
#[derive(Debug, Default)]
pub struct Lag {
    others: BTreeMap<NodeId, Other>,
    of_commit: Pursuit,
    is_behind_leader: bool,
    look_at: Time,
    /// The time of the next message to the other members; `None` while this node sends none.
    tell_at: Option<Time>,
    hand_over_at: Time,
}

impl Lag {
    /// Notes what a message tells about the progress of its sender.
    pub(crate) fn on_message(
        &mut self,
        raft: &Raft,
        now: Time,
        from: NodeId,
        message: &GroupMessage,
    ) {
        match message {
            GroupMessage::Applied(index) => self.note_applied(raft, from, *index),
            GroupMessage::Problems(problems) if raft.membership().contains(from) => {
                let is_own = |problem: &Problem| {
                    problem.node == from.0
                        && problem.peer == from.0
                        && problem.severity != Severity::Warning
                };
                let is_unfit = problems.iter().any(is_own);
                let until = if is_unfit { now + PROBLEM_LIFETIME } else { Time::ZERO };
                self.others.entry(from).or_default().is_unfit_until = until;
            }
            _ => {}
        }
    }

    /// Notes that another member has applied the log at least up to an index.
    fn note_applied(&mut self, raft: &Raft, node: NodeId, index: Index) {
        if raft.membership().contains(node) {
            let other = self.others.entry(node).or_default();
            other.applied = other.applied.max(index);
        }
    }

    /// Forgets a member whose process may have exited. The next process begins at its snapshot.
    pub fn forget(&mut self, node: NodeId) {
        self.others.remove(&node);
    }

    /// Measures the lag and acts on it, if that is due. The entries of the turn are applied by now.
    pub fn measure_and_react(&mut self, core: &mut Core, now: Time) {
        self.tell_others(core, now);
        if now < self.look_at {
            return;
        }
        self.look_at = now + LOOK_INTERVAL;

        let applied = core.applied.index;
        self.others.retain(|&node, _| core.raft.membership().contains(node));
        // A new leader that waits for log time applies nothing. Another one would have to wait too.
        let is_waiting = core.clock.undecided_until.is_some();
        let pursued = |index| if is_waiting { applied } else { index };
        for other in self.others.values_mut() {
            other.pursuit.record_progress(now, applied, pursued(other.applied));
        }

        // If loading a snapshot counted as lag, a slow machine would request the next one at once.
        // A node that its own snapshot has paced would lose that one.
        let commit =
            if core.raft.is_loading() || core.is_paced() { applied } else { core.raft.commit() };
        self.of_commit.record_progress(now, applied, pursued(commit));

        self.is_behind_leader = self.is_too_far_behind_leader(&core.config, &core.raft, now);
        core.raft.set_lagging(core.raft.id(), self.lets_others_campaign(core, now));
        if core.leads && !core.is_paced() {
            self.choose_successor(core, now);
        }
    }

    fn tell_others(&mut self, core: &mut Core, now: Time) {
        if self.tell_at.is_some_and(|at| now < at) {
            return;
        }

        let has_others = core.raft.membership().iter().any(|(node, _)| node != core.raft.id());
        self.tell_at = has_others.then(|| now + TELL_INTERVAL);
        let is_sound = core.fault.is_none() && !core.raft.is_loading() && !core.raft.is_removed();
        if has_others && is_sound {
            for node in core.other_members() {
                core.outputs.send(node, PeerMessage::Applied(core.applied.index));
            }
        }
    }

    /// A read that times out here spans at most two goals, so one of them takes half of its timeout.
    /// The way back has a lower limit, so that load balancers don't see the node come and go.
    fn is_too_far_behind_leader(&self, config: &Config, raft: &Raft, now: Time) -> bool {
        // A node with a full disk forwards its reads.
        let leader = raft.leader().filter(|_| raft.has_room());
        let Some(leader) = leader.and_then(|leader| self.others.get(&leader)) else { return false };
        let limit = (config.request_timeout / 2).max(YIELD_AFTER);
        let limit = if self.is_behind_leader { limit / 2 } else { limit };
        leader.pursuit.lag(now) >= limit
    }

    /// Whether another voter can be expected to serve a second earlier as the next leader.
    fn lets_others_campaign(&self, core: &Core, now: Time) -> bool {
        let raft = &core.raft;
        let is_long =
            |pursuit: &Pursuit| pursuit.expected_lag(now, core.applied.index) >= YIELD_AFTER;
        let is_rival = |&voter: &NodeId| voter != raft.id() && Some(voter) != raft.leader();
        let mut rivals = raft.membership().voters().filter(is_rival);
        rivals.any(|voter| self.others.get(&voter).is_some_and(|other| is_long(&other.pursuit)))
    }

    /// Tells Raft which followers should be the last choice for a handover, and begins one if this
    /// leader is too slow.
    fn choose_successor(&mut self, core: &mut Core, now: Time) {
        let is_ahead = |other: &Other| other.pursuit.lag(now) >= YIELD_AFTER;
        let is_voter = |node| core.raft.membership().is_voter(node);
        let is_any_ahead =
            self.others.iter().any(|(&node, other)| is_voter(node) && is_ahead(other));
        for (&node, other) in &self.others {
            let shares_lag = is_any_ahead && !is_ahead(other);
            core.raft.set_lagging(node, shares_lag || now < other.is_unfit_until);
        }

        if now < self.hand_over_at || core.raft.is_transferring() {
            return;
        }
        let Some(successor) = core.raft.successor(now) else { return };
        if !self.would_serve_better(core, now, successor) || !core.raft.keeps_up(successor, now) {
            return;
        }

        let has_started = core.raft.transfer_leadership(now, successor);
        if has_started {
            let successor = core.raft.name_of(successor);
            let name = &core.config.name;
            log::warn!("{name} hands leadership to {successor}: it applies entries too slowly");
            self.hand_over_at = now + core.raft.election_timeout() * TIMEOUTS_BETWEEN_HANDOVERS;
        }
    }

    /// Whether a voter would serve clients better than this leader.
    fn would_serve_better(&self, core: &Core, now: Time, voter: NodeId) -> bool {
        let Some(other) = self.others.get(&voter) else { return false };

        // A voter that reports a problem of its own would hand leadership back.
        if now < other.is_unfit_until && core.is_current() {
            return false;
        }

        let limit = if core.is_current() { HAND_OVER_AFTER } else { YIELD_AFTER };
        other.pursuit.age(now) >= limit
    }

    /// Whether this node is so far behind its leader that its reads may time out.
    pub fn is_behind_leader(&self) -> bool {
        self.is_behind_leader
    }

    /// Whether committed entries wait here for a second or more, whatever other nodes have applied.
    pub fn has_backlog(&self, now: Time) -> bool {
        self.of_commit.lag(now) >= YIELD_AFTER
    }

    /// A committed index that this node hasn't applied, and for how long it has waited for that.
    /// The time that its leader has needed too is left out.
    pub fn overdue(&self, raft: &Raft, now: Time) -> Option<(Index, Duration)> {
        let goal = self.of_commit.goal?;
        let waited = now.since(goal.set_at);
        let leader = self.others.get(&raft.leader()?)?;
        Some((goal.index, waited.min(leader.pursuit.lag(now))))
    }

    /// The time of the next message to the other members.
    pub fn wake_at(&self) -> Option<Time> {
        self.tell_at
    }
}
