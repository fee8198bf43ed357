//! The leader: it commits entries that a majority has, and sends heartbeats.
//!
//! [`replication`](super::replication) sends entries to the followers,
//! [`read_index`](super::read_index) confirms reads,
//! [`membership_change`](super::membership_change) changes the members, and
//! [`leadership_transfer`](super::leadership_transfer) hands leadership to another node.
//!
//! The leader's own disk counts like a follower's: an entry counts towards a majority only once it
//! is durable there. The followers can form a majority without the leader, so the commit index can
//! be ahead of the leader's disk. A new leader first commits a no-op. Until then it doesn't know
//! what is committed, so it confirms no reads and changes no members.
//!
//! A follower usually learns of a commit with the next append or heartbeat. A follower with blocked
//! clients or subscribers needs to know sooner, so it *watches* commits: it sends a request for a
//! read index with the reserved id 0. The leader then sends it the commit index whenever its whole
//! log is committed. Other followers get no additional message.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::config::ReadMode;
use super::core::RaftCore;
use super::entry::{Index, NodeId, Payload};
use super::leadership_transfer::Transfer;
use super::message::{Heartbeat, Message, ReadId, ReadIndexResponse};
use super::progress::Progress;
use super::quorum::reached_by_majority;
use super::ready::{ProposeError, Ready};
use super::rounds::Rounds;
use super::time::Time;

/// The state of a leader during its term.
#[derive(Debug, Clone)]
pub struct Leader {
    /// The state of each other member, and of removed ones that don't know of their removal yet.
    pub(super) progress: BTreeMap<NodeId, Progress>,
    /// The index of the no-op that started the term.
    pub(super) noop: Index,
    /// The time at which the term started.
    pub(super) started_at: Time,
    /// The heartbeat rounds, and the reads that wait for them.
    pub(super) rounds: Rounds,
    /// The id of the last request for a read index that this node has made for its own clients.
    pub(super) last_own_read: ReadId,
    /// The own reads that wait for a commit in place of a round, each with the index of the first entry
    /// that was sent after it had arrived.
    pub(super) reads_before_entries: VecDeque<(ReadId, Index)>,
    /// The end of the log in the previous turn. No follower has a later entry yet.
    pub(super) previous_last: Index,
    /// The time at which to send the next heartbeats.
    pub(super) heartbeat_due: Time,
    /// The time of the next [`Leader::sample_commit`].
    pub(super) commit_sample_due: Time,
    /// The commit index at the last [`Leader::sample_commit`], or the index of the no-op if that is
    /// larger.
    pub(super) last_commit_sample: Index,
    /// The previous value of `last_commit_sample`. A member counts as keeping up with the leader
    /// only if its log reaches this index.
    pub(super) earlier_commit: Index,
    /// The last time at which an entry was committed, or at which the log had no uncommitted entry.
    pub(super) last_progress_at: Time,
    /// The last time at which the disks of all other voters were stalled: each lacked entries, and
    /// none was making progress. Zero if that hasn't happened in this term.
    pub(super) others_stalled_at: Time,
    /// The time at which the leader last checked that a majority responds. The next check follows
    /// after the longest election timeout, and a majority must have responded again by then.
    pub(super) quorum_checked_at: Time,
    /// The leadership transfer that is in progress, if there is one.
    pub(super) transfer: Option<Transfer>,
    /// Whether another node was asked to start an election in this term. In such an election,
    /// voters ignore their promises not to vote, on which the lease relies. So this leader has no
    /// lease any more.
    pub(super) lease_given_up: bool,
}

impl Leader {
    /// Starts a term and appends its no-op. `supporters` are the nodes that have voted for this
    /// one.
    pub fn start_term(
        core: &mut RaftCore,
        now: Time,
        supporters: impl Iterator<Item = NodeId>,
    ) -> Self {
        core.last_led_term = core.term();
        core.failover = None;
        let noop = core.append(Payload::Noop).index;
        let mut leader = Self {
            progress: BTreeMap::new(),
            noop,
            started_at: now,
            rounds: Rounds::default(),
            last_own_read: ReadId(0),
            reads_before_entries: VecDeque::new(),
            previous_last: noop,
            heartbeat_due: now,
            commit_sample_due: now,
            last_commit_sample: noop,
            earlier_commit: noop,
            last_progress_at: now,
            others_stalled_at: Time::ZERO,
            quorum_checked_at: now,
            transfer: None,
            lease_given_up: false,
        };

        // The leader also tracks members whose removal isn't applied yet, because they have to
        // learn that they were removed.
        for (node, _) in core.configurations.at(core.applied().index).iter() {
            if node != core.config.id {
                leader.progress.insert(node, Progress::new(noop, now));
            }
        }
        leader.update_followers(core, now);

        // A vote counts as the voter's first response in this term.
        for supporter in supporters {
            if let Some(progress) = leader.progress.get_mut(&supporter) {
                progress.heard_at = Some(now);
            }
        }
        leader
    }

    /// Adds the state of new members, and notes which members are being removed.
    pub(super) fn update_followers(&mut self, core: &RaftCore, now: Time) {
        let since = core.configurations.index();
        for (node, _) in core.membership().iter().filter(|&(node, _)| node != core.config.id) {
            // The first guess is that the follower has everything before the no-op.
            let progress =
                self.progress.entry(node).or_insert_with(|| Progress::new(self.noop, now));
            progress.removal = None;
        }

        for (node, progress) in &mut self.progress {
            if !core.membership().contains(*node) {
                progress.removal.get_or_insert(since);
            }
        }
    }

    /// Returns one value for each voter. For this node it is `own`, and for any other voter it is
    /// the result of calling `of` with that voter's progress. A leader that isn't a voter doesn't
    /// count.
    pub(super) fn voter_values<'a, T>(
        &'a self,
        core: &'a RaftCore,
        own: T,
        of: impl Fn(&Progress) -> T + 'a,
    ) -> impl Iterator<Item = T> + 'a
    where
        T: Copy + 'a,
    {
        core.voters().map(
            move |voter| if voter == core.config.id { own } else { of(&self.progress[&voter]) },
        )
    }

    /// Whether an entry of this term is committed. Only then does the leader know the commit index.
    pub(super) fn has_committed_in_term(&self, core: &RaftCore) -> bool {
        core.commit() >= self.noop
    }

    /// Makes the lease rely only on heartbeats that are sent from now on.
    pub(super) fn forget_promises(&mut self, now: Time) {
        self.rounds.forget_times();
        for progress in self.progress.values_mut() {
            progress.promised_at = None;
        }
        self.heartbeat_due = now;
    }

    /// Whether a majority of the voters has responded recently, not counting those whose link has
    /// been lost since.
    pub fn reaches_majority(&self, core: &RaftCore, now: Time) -> bool {
        let is_linked =
            |voter| self.progress.get(&voter).is_none_or(|progress| !progress.is_link_lost);
        let is_reached = |voter| is_linked(voter) && self.heard_lately(core, voter, now);
        reached_by_majority(core.voters().map(is_reached)) == Some(true)
    }

    /// Whether a member has responded within the longest election timeout. It is always true for
    /// the leader itself.
    pub fn heard_lately(&self, core: &RaftCore, node: NodeId, now: Time) -> bool {
        let timeout = core.config.election_timeout_max;
        let responded = self.progress.get(&node).and_then(|progress| progress.heard_at);
        node == core.config.id || responded.is_some_and(|at| now.since(at) <= timeout)
    }

    /// Checks whether a command of this size can be appended now.
    pub fn check_proposal(&self, core: &RaftCore, bytes: usize) -> Result<(), ProposeError> {
        if self.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        if core.disk_lags() {
            return Err(ProposeError::DiskLags);
        }
        if bytes > core.room_for_commands() {
            return Err(ProposeError::DiskFull);
        }
        if core.log.bytes() > core.config.log_limit_bytes() {
            return Err(ProposeError::LogFull);
        }
        Ok(())
    }

    /// Returns false if the leader has to step down, because no majority responds or it can't make
    /// progress. Otherwise it gives up a leadership transfer that has timed out, and starts one if
    /// another voter should lead.
    pub fn can_keep_leading(&mut self, core: &mut RaftCore, now: Time) -> bool {
        if now >= self.quorum_checked_at + core.config.election_timeout_max {
            let heard_at = self.voter_values(core, Some(now), |progress| progress.heard_at);
            let majority_heard_at = reached_by_majority(heard_at).flatten();
            if majority_heard_at.is_none_or(|at| at < self.quorum_checked_at) {
                log::warn!(
                    "{} stops leading, because it can't reach a majority of the nodes. The other \
                     nodes elect a new leader if they can reach each other",
                    core.own_name()
                );
                return false;
            }
            self.quorum_checked_at = now;
        }

        if let Some(reason) = self.cannot_make_progress(core, now) {
            log::warn!("{} stops leading, because {reason}", core.own_name());
            core.terms_without_progress += 1;
            return false;
        }

        if let Some(transfer) = self.transfer
            && now >= transfer.deadline
        {
            let name = core.own_name();
            let successor_name = core.name_of(transfer.to);
            log::warn!(
                "{successor_name} didn't take over leadership in time: {name} remains the leader"
            );
            self.transfer = None;
        }
        self.step_aside_if_needed(core, now);
        true
    }

    /// Commits what a majority has, confirms reads, and sends heartbeats and entries.
    pub fn advance(&mut self, core: &mut RaftCore, now: Time, ready: &mut Ready) {
        self.advance_commit(core, now);
        self.serve_reads(core, now);
        self.sample_commit(core, now);
        if now >= self.heartbeat_due {
            self.send_heartbeats(core, now);
        }

        self.replicate(core, now, ready);
        self.announce_commit(core, now);

        core.held_by_all = self.held_by_all(core, now);
        self.forget_removed_members(core, now);
        self.advance_transfer(core, now);

        // This comes last, because the steps above may append an entry and send it at once.
        self.previous_last = core.log.last().index;
    }

    /// Moves the commit index to the last entry that a majority has on disk, if that entry is of
    /// this term. That commits all earlier entries, too (Figures 2 and 8 of the Raft paper).
    fn advance_commit(&mut self, core: &mut RaftCore, now: Time) {
        let own = core.durability.durable_index();
        let is_of_this_term =
            |index| core.log.id_at(index).is_some_and(|id| id.term == core.term());
        let majority_index =
            reached_by_majority(self.voter_values(core, own, Progress::counted_match));
        if let Some(index) = majority_index
            && index > core.commit()
            && is_of_this_term(index)
        {
            for change in core.configurations.describe_changes(core.commit(), index) {
                log::info!("{change}");
            }
            core.commit_to(index);
            self.last_progress_at = now;
        }

        if core.commit() == core.log.last().index {
            self.last_progress_at = now;
        }
    }

    /// Sends the commit index to the followers that watch it. While entries are uncommitted, another
    /// append or commit will follow soon, so a busy leader sends no additional message.
    fn announce_commit(&mut self, core: &mut RaftCore, now: Time) {
        let commit = core.commit();
        for (&node, progress) in &mut self.progress {
            let Some(watched_at) = progress.watched_at else { continue };
            // A follower that still watches repeats its request before this timeout.
            if now.since(watched_at) > core.config.election_timeout_max {
                progress.watched_at = None;
                continue;
            }

            if commit == core.log.last().index && progress.announced < commit {
                progress.announced = commit;
                let response = ReadIndexResponse { id: ReadId::WATCH, index: commit };
                core.send(node, Message::ReadIndexResponse(response));
            }
        }
    }

    /// Records the commit index, and promotes a learner that keeps up with it. This happens six
    /// times per election timeout.
    fn sample_commit(&mut self, core: &mut RaftCore, now: Time) {
        if now < self.commit_sample_due {
            return;
        }
        self.commit_sample_due = now + core.config.election_timeout_min / 6;

        self.earlier_commit = self.last_commit_sample;
        // A new leader may not know yet that entries before its no-op are committed.
        self.last_commit_sample = core.commit().max(self.noop);
        self.promote_learner(core, now);
    }

    /// Sends the regular heartbeats, which go to all members.
    fn send_heartbeats(&mut self, core: &mut RaftCore, now: Time) {
        let members = Vec::from_iter(self.progress.keys().copied());
        let overdue_at = None;
        self.start_round(core, now, &members, overdue_at);
        self.heartbeat_due = now + core.config.heartbeat_interval;
    }

    /// Starts a heartbeat round. `overdue_at` is `None` if all voters are among the receivers.
    pub(super) fn start_round(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        receivers: &[NodeId],
        overdue_at: Option<Time>,
    ) {
        let commit = self.has_committed_in_term(core).then_some(core.commit());
        let round = self.rounds.start(now, core.config.election_timeout_max, commit, overdue_at);

        // Only a lease relies on promises, and they delay a failover.
        let has_lease = core.config.read_mode == ReadMode::Lease;
        let promise = if has_lease { core.config.promise } else { Duration::ZERO };
        for &node in receivers {
            let heartbeat = Heartbeat { round, commit: core.commit(), promise };
            core.send(node, Message::Heartbeat(heartbeat));
        }

        // The other voters may have been removed while reads waited for them.
        if core.is_only_voter() {
            self.confirm_waiting_reads(core, now);
        }
    }

    /// The time of the next deadline, at which the leader has to run even if no message has
    /// arrived.
    pub fn wake_at(&self, core: &RaftCore) -> Time {
        let quorum_check = self.quorum_checked_at + core.config.election_timeout_max;
        let transfer = self.transfer.map_or(Time::MAX, |transfer| transfer.deadline);
        let batches = self.progress.values().filter_map(|progress| progress.batch_until);
        let timers = batches.chain(self.read_round_at(core));
        timers.fold(self.heartbeat_due.min(quorum_check).min(transfer), Time::min)
    }

    /// The state of each follower.
    pub fn progress(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.progress.iter().map(|(&node, progress)| (node, progress))
    }

    /// The index of the no-op that started the term.
    pub fn noop(&self) -> Index {
        self.noop
    }

    /// Whether an entry of this term is committed, and all live nodes have had time to respond
    /// since the term started.
    pub fn is_settled(&self, core: &RaftCore, now: Time) -> bool {
        self.has_committed_in_term(core)
            && now.since(self.started_at) > core.config.election_timeout_max
    }
}
