//! How the leader makes sure that it still leads before it names a read index.
//!
//! This is a part of [`Leader`]. It needs evidence that, at some moment after the read arrived, a
//! majority hadn't voted in a later term. No later leader existed at that moment.
//!
//! | evidence | cost |
//! |---|---|
//! | The leader is the only voter, or it has a [lease](super::lease). | nothing |
//! | The leader and the follower that asks are a majority. | nothing beyond that request |
//! | A majority responds to a heartbeat [round](super::rounds) that began after the read arrived. | a round trip |
//! | An entry is committed that was first sent after the read arrived. | nothing, for a read that waits for a write |
//!
//! A follower asks after its reads have arrived, and its request carries its term. So the request is
//! as good as a response to a heartbeat, but *only for those reads*: it may have been delayed for any
//! time. The idea is that of issue 427 of tikv/raft-rs.
//!
//! A round for reads goes only to as many voters as a majority needs, and to the quickest ones. If
//! they are late, all voters are asked. The regular heartbeats keep their own schedule, because the
//! other members rely on them. Appends serve as rounds only in a turn whose reads all wait for a write
//! anyway: a follower answers an append after its sync, so other reads would wait for disks.
//!
//! The commit of the write that a read waits for proves nothing, if that write was sent earlier. Its
//! responses may have been delayed while a new leader acknowledged other writes.

use std::time::Duration;

use smallvec::SmallVec;

use super::config::ReadMode;
use super::core::RaftCore;
use super::entry::{Index, NodeId};
use super::leader::Leader;
use super::lease::lease_holds;
use super::message::{Message, ReadId, ReadIndex, ReadIndexResponse};
use super::quorum::reached_by_majority;
use super::rounds::ReadRequest;
use super::time::Time;

/// The chosen voters have twice their last round trip to respond, and at least this long.
const SHORTEST_WAIT: Duration = Duration::from_millis(1);

/// Voters, each after its last round trip.
type RoundTrips = SmallVec<(Duration, NodeId), 8>;

impl Leader {
    /// Whether reads can be served at once. That is so while this leader knows the commit index and
    /// no other node can lead, because its log then has all that is committed.
    pub fn can_serve_reads(&self, core: &RaftCore, now: Time) -> bool {
        self.has_committed_in_term(core) && (core.is_only_voter() || self.has_lease(core, now))
    }

    fn has_lease(&self, core: &RaftCore, now: Time) -> bool {
        if core.config.read_mode != ReadMode::Lease || self.lease_given_up {
            return false;
        }

        let promises = self.voter_values(core, Some(now), |progress| progress.promised_at);
        let promised_at = reached_by_majority(promises).flatten();
        promised_at.is_some_and(|promised_at| lease_holds(promised_at, core.config.promise, now))
    }

    /// Notes that a follower needs a read index, or watches commits.
    pub fn on_read_index(&mut self, now: Time, from: NodeId, request: ReadIndex) {
        let Some(progress) = self.progress.get_mut(&from) else { return };
        if request.id == ReadId::WATCH {
            progress.watched_at = Some(now);
        } else {
            self.rounds.add(ReadRequest { node: from, id: request.id });
        }
    }

    /// Confirms the new reads that need no round, and starts a round for the others if one is due.
    pub(super) fn serve_reads(&mut self, core: &mut RaftCore, now: Time) {
        self.add_own_reads(core, now);
        while let Some(&(id, index)) = self.reads_before_entries.front()
            && index <= core.commit()
        {
            self.reads_before_entries.pop_front();
            core.reads.confirm(id, index);
        }
        if !self.has_committed_in_term(core) {
            return;
        }

        while let Some(request) = self.request_without_round(core, now) {
            self.rounds.remove_new(request.node);
            self.confirm_read(core, request, core.commit());
        }

        // Only the voters that respond to the next round are chosen again.
        if self.rounds.overdue_at().is_some_and(|at| at <= now) {
            for progress in self.progress.values_mut() {
                progress.round_trip = None;
            }
        }
        // The regular heartbeats of this turn serve as a round, too.
        if self.read_round_at(core).is_some_and(|at| at <= now) && now < self.heartbeat_due {
            self.start_read_round(core, now);
        }
    }

    /// Lets the new reads of this node's clients wait for a round, or for an entry of this turn.
    fn add_own_reads(&mut self, core: &RaftCore, now: Time) {
        let first_unsent = self.previous_last.next();
        let Some(id) = core.reads.outstanding() else { return };
        let request = ReadRequest { node: core.config.id, id };

        if id > self.last_own_read {
            let can_wait_for_entry = first_unsent <= core.log.last().index
                && core.reads.are_behind_writes_after(self.last_own_read)
                && !self.can_serve_reads(core, now);
            if can_wait_for_entry {
                self.reads_before_entries.push_back((id, first_unsent));
            } else {
                self.rounds.add(request);
            }
            self.last_own_read = id;
        }

        // The commit may take long, and the regular heartbeats are sent anyway.
        if now >= self.heartbeat_due && !self.reads_before_entries.is_empty() {
            self.rounds.add(request);
        }
    }

    /// A new request for which this leader has its evidence already.
    fn request_without_round(&self, core: &RaftCore, now: Time) -> Option<ReadRequest> {
        let needs_no_round = |request: &ReadRequest| {
            self.is_majority_with(core, request.node) || self.has_lease(core, now)
        };
        self.rounds.new_requests().iter().copied().find(needs_no_round)
    }

    /// Whether this leader and the node that asks are a majority of the voters. A node whose disk
    /// was rolled back may have forgotten a vote.
    fn is_majority_with(&self, core: &RaftCore, asker: NodeId) -> bool {
        let is_trusted = self.progress.get(&asker).is_some_and(|progress| !progress.rolled_back);
        let counts = |voter| voter == core.config.id || (voter == asker && is_trusted);
        reached_by_majority(core.voters().map(counts)) == Some(true)
    }

    /// The time at which reads need their next round. `None` if they need none.
    pub(super) fn read_round_at(&self, core: &RaftCore) -> Option<Time> {
        let times = [self.rounds.next_round_at(), self.rounds.overdue_at()];
        times.into_iter().flatten().min().filter(|_| self.has_committed_in_term(core))
    }

    /// Sends heartbeats to the quickest voters, or to all if too few have a known round trip.
    fn start_read_round(&mut self, core: &mut RaftCore, now: Time) {
        let Some(quickest) = self.quickest_majority(core) else {
            let overdue_at = None;
            return self.start_round(core, now, &core.other_voters(), overdue_at);
        };

        let slowest = quickest.last().map_or(Duration::ZERO, |&(round_trip, _)| round_trip);
        let overdue_at = now + SHORTEST_WAIT.max(2 * slowest);
        let voters: SmallVec<NodeId, 8> = quickest.iter().map(|&(_, voter)| voter).collect();
        self.start_round(core, now, &voters, Some(overdue_at));
    }

    /// The fewest other voters that complete a majority, the quickest first.
    fn quickest_majority(&self, core: &RaftCore) -> Option<RoundTrips> {
        let majority = core.voters().count() / 2 + 1;
        let needed = majority - usize::from(core.membership().is_voter(core.config.id));

        let with_round_trip = |voter| Some((self.progress.get(&voter)?.round_trip?, voter));
        let mut voters: RoundTrips = core.voters().filter_map(with_round_trip).collect();
        voters.sort_unstable();
        voters.truncate(needed);
        (voters.len() == needed).then_some(voters)
    }

    /// Confirms the reads that waited for a heartbeat round, if a majority has responded to it.
    pub(super) fn confirm_waiting_reads(&mut self, core: &mut RaftCore, now: Time) {
        let own = self.rounds.latest();
        let responses = self.voter_values(core, own, |progress| progress.confirmed);
        let answered = reached_by_majority(responses).unwrap_or(0);
        while let Some(round) = self.rounds.pop_confirmed(answered, now) {
            for request in round.requests {
                self.confirm_read(core, request, round.index);
            }
        }
    }

    /// Answers a request for a read index: the requesting node may serve its reads once it has
    /// applied the log up to `index`.
    fn confirm_read(
        &mut self,
        core: &mut RaftCore,
        ReadRequest { node, id }: ReadRequest,
        index: Index,
    ) {
        if node == core.config.id {
            core.reads.confirm(id, index);
            return;
        }

        if let Some(progress) = self.progress.get_mut(&node) {
            progress.read_index = progress.read_index.max(index);
        }
        core.send(node, Message::ReadIndexResponse(ReadIndexResponse { id, index }));
    }
}
