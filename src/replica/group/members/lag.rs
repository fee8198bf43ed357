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

use std::time::Duration;

use crate::raft::{Index, NodeId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::member_reports::Topic;
use crate::replica::group::messages::MemberReport;
use crate::replica::group::pursuit::Pursuit;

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

/// The lag of this node.
#[derive(Debug, Default)]
pub struct Lag {
    of_commit: Pursuit,
    is_behind_leader: bool,
    look_at: Time,
    hand_over_at: Time,
}

impl Lag {
    /// Measures the lag and acts on it, if that is due. The entries of the turn are applied by now.
    pub fn measure_and_react(&mut self, core: &mut Core, now: Time) {
        tell_others(core, now);
        if now < self.look_at {
            return;
        }
        self.look_at = now + LOOK_INTERVAL;

        let applied = core.applied.index;
        // A new leader that waits for log time applies nothing. Another one would have to wait too.
        let is_waiting = core.clock.undecided_until.is_some();
        let pursued = |index| if is_waiting { applied } else { index };
        for lead in core.reports.leads_mut() {
            lead.pursuit.record_progress(now, applied, pursued(lead.applied));
        }

        // If loading a snapshot counted as lag, a slow machine would request the next one at once.
        // A node that its own snapshot has paced would lose that one.
        let commit =
            if core.raft.is_loading() || core.is_paced() { applied } else { core.raft.commit() };
        self.of_commit.record_progress(now, applied, pursued(commit));

        self.is_behind_leader = self.is_too_far_behind_leader(core, now);
        core.raft.set_lagging(core.raft.id(), self.lets_others_campaign(core, now));
        if core.leads && !core.is_paced() {
            self.choose_successor(core, now);
        }
    }

    /// A read that times out here spans at most two goals, so one of them takes half of its timeout.
    /// The way back has a lower limit, so that load balancers don't see the node come and go.
    fn is_too_far_behind_leader(&self, core: &Core, now: Time) -> bool {
        // A node with a full disk forwards its reads.
        let leader = core.raft.leader().filter(|_| core.raft.has_room());
        let Some(pursuit) = leader.and_then(|leader| pursuit_of(core, leader)) else {
            return false;
        };
        let limit = (core.config.request_timeout / 2).max(YIELD_AFTER);
        let limit = if self.is_behind_leader { limit / 2 } else { limit };
        pursuit.lag(now) >= limit
    }

    /// Whether another voter can be expected to serve a second earlier as the next leader.
    fn lets_others_campaign(&self, core: &Core, now: Time) -> bool {
        let raft = &core.raft;
        let is_long =
            |pursuit: &Pursuit| pursuit.expected_lag(now, core.applied.index) >= YIELD_AFTER;
        let is_rival = |&voter: &NodeId| voter != raft.id() && Some(voter) != raft.leader();
        let mut rivals = raft.membership().voters().filter(is_rival);
        rivals.any(|voter| pursuit_of(core, voter).is_some_and(is_long))
    }

    /// Tells Raft which followers should be the last choice for a handover, and begins one if this
    /// leader is too slow.
    fn choose_successor(&mut self, core: &mut Core, now: Time) {
        let is_ahead = |core: &Core, node| {
            pursuit_of(core, node).is_some_and(|pursuit| pursuit.lag(now) >= YIELD_AFTER)
        };
        let is_any_ahead = core.raft.membership().voters().any(|voter| is_ahead(core, voter));
        for (node, _) in core.reports.iter() {
            let shares_lag = is_any_ahead && !is_ahead(core, node);
            core.raft.set_lagging(node, shares_lag || core.reports.is_unfit(node));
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
        let Some(pursuit) = pursuit_of(core, voter) else { return false };

        // A voter that reports a problem of its own would hand leadership back.
        if core.reports.is_unfit(voter) && core.is_current() {
            return false;
        }

        let limit = if core.is_current() { HAND_OVER_AFTER } else { YIELD_AFTER };
        pursuit.age(now) >= limit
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
    pub fn overdue(&self, core: &Core, now: Time) -> Option<(Index, Duration)> {
        let goal = self.of_commit.goal?;
        let waited = now.since(goal.set_at);
        let of_leader = pursuit_of(core, core.raft.leader()?)?;
        Some((goal.index, waited.min(of_leader.lag(now))))
    }
}

/// This node's pursuit of the index that a member has applied, if that is known.
fn pursuit_of(core: &Core, member: NodeId) -> Option<&Pursuit> {
    Some(&core.reports.of(member)?.lead.as_ref()?.pursuit)
}

/// Tells the other members what this node has applied, if that is due.
fn tell_others(core: &mut Core, now: Time) {
    if wake_at(core).is_none_or(|at| now < at) {
        return;
    }

    let is_sound = core.fault.is_none() && !core.raft.is_loading() && !core.raft.is_removed();
    if is_sound {
        core.report(now, MemberReport::Applied(core.applied.index));
    } else {
        core.reports.postpone(Topic::Applied, now);
    }
}

/// The time of the next message to the other members; `None` if there are none.
pub fn wake_at(core: &Core) -> Option<Time> {
    let has_others = core.raft.membership().iter().any(|(node, _)| node != core.raft.id());
    has_others.then(|| core.reports.due_at(Topic::Applied))
}
