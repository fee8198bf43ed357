//! Leadership transfer: a leader hands over to another voter, or steps down.
//!
//! This is a part of [`Leader`]. A leader hands over when it is asked to, and also by itself when
//! it can't serve requests or its own disk would delay all writes. It steps down without a
//! successor if the others have no room for the entries in its log, or don't receive them.
//!
//! Writes wait until the successor has the whole log and is elected. The transfer is given up when
//! the link breaks, or after two election timeouts.
//!
//! When only the leader's disk hangs, the followers commit without it. If another voter's disk
//! works, the leader hands over after ten of the longest election timeouts, by default 6 seconds.
//! It does so at once if more than 64 MiB are unsynced.
//!
//! The space that is left on a full follower is saved until the other voters have committed
//! nothing for an election timeout. Only then are writes refused, because a slow sync is no full
//! disk. If a second disk really hangs, each of the remaining commits takes that long.

use std::time::Duration;

use super::core::RaftCore;
use super::entry::NodeId;
use super::leader::Leader;
use super::message::Message;
use super::progress::Progress;
use super::quorum::reached_by_majority;
use super::time::Time;

/// A leadership transfer in progress. Meanwhile the leader accepts no proposals.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    /// The next leader.
    pub to: NodeId,
    /// The time at which this leader gives up and continues to lead.
    pub deadline: Time,
    /// Whether the next leader was asked to start an election.
    pub sent_timeout_now: bool,
}

impl Leader {
    /// Hands leadership to the best voter, if this node has a reason to step aside.
    pub(super) fn step_aside_if_needed(&mut self, core: &RaftCore, now: Time) {
        if !self.another_voter_stores(core, now) {
            self.others_stalled_at = now;
        }

        if self.transfer.is_none()
            && let Some(reason) = self.reason_to_step_aside(core, now)
            && let Some(successor) = self.best_successor(core, now)
        {
            let successor_name = core.name_of(successor);
            log::warn!("{} hands leadership to {successor_name}: {reason}", core.own_name());
            self.start_transfer(core, now, successor);
        }
    }

    /// Why another node should lead instead of this one. `None` if this one should continue.
    ///
    /// A full disk is no reason if a majority's disks are full. Another leader couldn't store
    /// writes either, but would accept them until its followers have reported their full disks.
    ///
    /// A slow disk is a reason only if another voter's disk works. If more than `disk_lag_bytes`
    /// wait for it, the leader hands over at once, because it accepts no more commands. If a write
    /// merely hangs, the others commit without this disk, and the leader waits ten election
    /// timeouts. Shared storage can stall every node in turn, and a new leader first has to write
    /// its vote. Handing over at once would then cause an election per stall.
    fn reason_to_step_aside(&self, core: &RaftCore, now: Time) -> Option<&'static str> {
        if core.suspended {
            return Some("it can't serve requests");
        }

        let timeout = core.config.election_timeout_max;
        let hangs_since = core.durability.oldest_write_issued_at();
        let hangs = hangs_since.is_some_and(|since| now.since(since) > timeout * 10);
        let others_store = now.since(self.others_stalled_at) > timeout;
        if (hangs || core.disk_lags()) && others_store {
            return Some("its disk is too slow");
        }

        // Until a follower has responded to a heartbeat, its `has_room` is only a guess.
        let has_room = |progress: &Progress| progress.has_room && progress.confirmed > 0;
        let has_own_room = core.has_room();
        if !has_own_room && self.has_quorum(core, now, has_own_room, has_room) {
            return Some("its disk is full");
        }
        None
    }

    /// Whether the disk of another voter stores what it gets. The commit index doesn't tell that,
    /// because such a voter may be the only one that this node can reach.
    fn another_voter_stores(&self, core: &RaftCore, now: Time) -> bool {
        let last = core.log.last().index;
        let timeout = core.config.election_timeout_min;
        let stores = |progress: &Progress| {
            progress.counted_match() == last || now.since(progress.advanced_at) < timeout
        };
        let counts_itself = false;
        self.voter_values(core, counts_itself, stores).any(|stores| stores)
    }

    /// Whether the disks of this node and of a majority have room for clients' writes.
    ///
    /// If the disk of any voter is full, a majority must have room, respond, and have committed
    /// something within an election timeout. A sync that is merely slow must not make writes fail.
    /// If no disk is full, a voter that doesn't respond isn't a matter of room.
    pub fn majority_has_room(&self, core: &RaftCore, now: Time) -> bool {
        let has_room = |voter| self.progress.get(&voter).is_none_or(|progress| progress.has_room);
        let stores = |voter| has_room(voter) && self.heard_lately(core, voter, now);
        let majority_stores = || {
            let is_majority = reached_by_majority(core.voters().map(stores)) == Some(true);
            is_majority && now.since(self.last_progress_at) <= core.config.election_timeout_max
        };

        // This is asked for every write, and looking up each voter takes longer than this test.
        let all_have_room = self.progress.values().all(|progress| progress.has_room);
        core.has_room() && (all_have_room || core.voters().all(has_room) || majority_stores())
    }

    /// Whether this node and a majority store commands that add no data, even if they are full.
    pub(super) fn majority_takes_deletes(&self, core: &RaftCore, now: Time) -> bool {
        let takes_deletes = |progress: &Progress| {
            let has_no_grant = !progress.has_room && progress.drops_entries;
            progress.wants_entries(now, core.config.election_timeout_max) && !has_no_grant
        };
        let own = core.journal_has_room();
        self.majority_has_room(core, now) || (own && self.has_quorum(core, now, own, takes_deletes))
    }

    /// The reason why this leader can commit nothing, if another one could. The text ends with advice.
    ///
    /// The time limit is two election timeouts. It doubles whenever a term ends like this, up to
    /// 256. Without that, leaders could change without end, for example if the others can't reach
    /// each other.
    pub(super) fn cannot_make_progress(&self, core: &RaftCore, now: Time) -> Option<&'static str> {
        let limit = core.config.election_timeout_max * (2 << core.terms_without_progress.min(7));
        if now.since(self.last_progress_at) < limit {
            return None;
        }

        if self.is_majority_full(core, now) {
            return Some(
                "its entries don't fit on the full disks of a majority. Free up space on those disks",
            );
        }
        if self.are_entries_lost(core, now, limit) {
            return Some(
                "its heartbeats reach a majority, but its entries don't. Check the MTU and the \
                 firewalls of its network",
            );
        }
        None
    }

    /// Whether a majority responds, but has no room for the next entries of this log. This node is
    /// among them if it holds such an entry only in memory.
    ///
    /// If this leader steps down, they can elect one of themselves, whose log has no entries that
    /// the others lack room for. It can commit no-ops and membership changes, for which space is
    /// reserved, and accepts no more commands than its own disk has room for.
    fn is_majority_full(&self, core: &RaftCore, now: Time) -> bool {
        let is_full = |progress: &Progress| !progress.has_room && !progress.rolled_back;
        let is_own_disk_full = core.oversized_entry().is_some();
        self.has_quorum(core, now, is_own_disk_full, is_full)
    }

    /// Whether a commit needs a voter that has received nothing within `limit`, and the others can do
    /// without this node. It has the longest log, so it would vote for none of them.
    fn are_entries_lost(&self, core: &RaftCore, now: Time, limit: Duration) -> bool {
        let receives = |progress: &Progress| now.since(progress.delivered_at) < limit;
        let is_starved = |voter| {
            self.progress.get(&voter).is_some_and(|progress| !receives(progress))
                && self.heard_lately(core, voter, now)
        };
        if !core.voters().any(is_starved) {
            return false;
        }

        let stores = |progress: &Progress| {
            receives(progress) && progress.takes_entries() && !progress.drops_entries
        };
        let others_can_elect = self.has_quorum(core, now, false, |progress| !progress.rolled_back);
        others_can_elect && !self.has_quorum(core, now, true, stores)
    }

    /// Whether a majority of the voters has responded recently and fulfils a condition. `own` says
    /// whether this node does.
    fn has_quorum(
        &self,
        core: &RaftCore,
        now: Time,
        own: bool,
        condition: impl Fn(&Progress) -> bool,
    ) -> bool {
        let counts = |voter| {
            self.progress.get(&voter).map_or(own, &condition) && self.heard_lately(core, voter, now)
        };
        reached_by_majority(core.voters().map(counts)) == Some(true)
    }

    /// The voter that should lead next: one with room on its disk if there is any, of these one that
    /// doesn't lag in applying entries, and of these the one that has most of the log. `None` if no
    /// other voter can lead.
    pub fn best_successor(&self, core: &RaftCore, now: Time) -> Option<NodeId> {
        let others = core.voters().filter(|&voter| self.can_take_over(core, voter, now));
        others.max_by_key(|voter| {
            let progress = &self.progress[voter];
            (progress.has_room, !progress.is_lagging, progress.matched)
        })
    }

    /// Whether another voter can lead now. One with a full disk can do so only if this node can't
    /// serve requests at all.
    fn can_take_over(&self, core: &RaftCore, voter: NodeId, now: Time) -> bool {
        let can_lead =
            |progress: &Progress| progress.can_lead() && (progress.has_room || core.suspended);
        core.membership().is_voter(voter)
            && self.progress.get(&voter).is_some_and(can_lead)
            && self.heard_lately(core, voter, now)
    }

    /// Starts to hand leadership to `to`. Returns false if that node can't lead.
    pub fn start_transfer(&mut self, core: &RaftCore, now: Time, to: NodeId) -> bool {
        let can_lead = self.can_take_over(core, to, now);
        if can_lead {
            let deadline = now + core.config.election_timeout_max;
            self.transfer = Some(Transfer { to, deadline, sent_timeout_now: false });
        }
        can_lead
    }

    /// Asks the next leader to start an election, once it has the whole log. From then on this
    /// leader uses no lease, even if the transfer fails. The transfer ends if the link to that node
    /// does, because writes wait for it.
    pub(super) fn advance_transfer(&mut self, core: &mut RaftCore, now: Time) {
        let Some(Transfer { to, deadline, sent_timeout_now }) = self.transfer else { return };
        if sent_timeout_now && self.progress.get(&to).is_none_or(|progress| !progress.is_link_lost)
        {
            return;
        }

        if !self.can_take_over(core, to, now) {
            let name = core.own_name();
            let successor_name = core.name_of(to);
            log::warn!(
                "{successor_name} can't take over leadership any more: {name} remains the leader"
            );
            self.transfer = None;
            return;
        }

        if self.progress[&to].counted_match() == core.log.last().index {
            self.transfer = Some(Transfer { to, deadline, sent_timeout_now: true });
            core.send(to, Message::TimeoutNow);
            self.lease_given_up = true;
        }
    }

    /// Whether this leader is handing leadership to another node.
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }
}
