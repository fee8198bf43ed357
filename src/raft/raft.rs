//! [`Raft`]: it passes each input to the current role, and returns what there is to do.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::candidate::{Candidate, PreCandidate};
use super::config::Config;
use super::core::RaftCore;
use super::durability::{Recovered, WriteSeq};
use super::entry::{Entry, EntryId, Index, NodeId, Payload, Term};
use super::follower::Follower;
use super::invariants::Invariants;
use super::leader::Leader;
use super::membership::Change;
use super::membership_change::ChangeError;
use super::message::{Envelope, Message, ReadId};
use super::progress::Progress;
use super::ready::{Fault, Fetch, ProposeError, Ready};
use super::time::Time;
use crate::util::format::Format;

/// A node's current role, with the state that only this role needs.
#[derive(Debug, Clone)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower(Follower),
    /// Asks the voters whether they would vote for this node.
    PreCandidate(PreCandidate),
    /// Requests votes.
    Candidate(Candidate),
    /// Leads the current term.
    Leader(Box<Leader>),
}

impl Role {
    /// The name of the role, for users and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Follower(_) => "follower",
            Self::PreCandidate(_) => "pre-candidate",
            Self::Candidate(_) => "candidate",
            Self::Leader(_) => "leader",
        }
    }
}

/// The consensus of one node. The [module's documentation](super) says how to use it.
#[derive(Clone)]
pub struct Raft {
    pub(super) core: RaftCore,
    pub(super) role: Role,
    /// The error after which this node has stopped taking part. From then on it is a follower.
    pub(super) fault: Option<Fault>,
    /// Whether this node neither votes nor starts elections, because its caller says so.
    pub(super) abstains: bool,
    /// Number of elections that this node has started since the process started.
    pub(super) elections: u64,
    /// The last term whose leader this node has logged as a follower.
    logged_term: Option<Term>,
    invariants: Invariants,
}

impl Raft {
    /// Starts a node with what its journal holds.
    pub fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        let core = RaftCore::new(config, recovered, now);
        let role = Role::Follower(Follower::default());
        let invariants = Invariants::default();
        Self {
            core,
            role,
            fault: None,
            abstains: false,
            elections: 0,
            logged_term: None,
            invariants,
        }
    }

    /// Handles a message from another node.
    pub fn receive(&mut self, now: Time, envelope: Envelope) {
        if self.fault.is_some() || envelope.to != self.core.config.id || !envelope.is_sane() {
            return;
        }

        let Envelope { from, term, message, .. } = envelope;
        match message {
            Message::PreVote(request) => self.on_pre_vote(now, from, term, request),
            Message::RequestVote(request) => self.on_request_vote(now, from, term, request),
            message => {
                if term > self.core.term() {
                    self.become_follower(now, term, None);
                }
                if !self.core.is_outdated(term, &message) {
                    self.on_message(now, from, message);
                } else if matches!(message, Message::Append(_) | Message::Heartbeat(_)) {
                    // The leader of an earlier term has to learn that its term is over. Otherwise
                    // it could send to this node forever without a response. Other messages of
                    // earlier terms are ignored.
                    self.core.send(from, Message::Outdated);
                }
            }
        }
        self.check_invariants();
    }

    /// Passes a message to the current role. [`Raft::receive`] has dealt with its term already.
    fn on_message(&mut self, now: Time, from: NodeId, message: Message) {
        let is_from_leader = matches!(message, Message::Append(_) | Message::Heartbeat(_));
        if is_from_leader && !self.accept_leader(now, from) {
            return;
        }

        let can_campaign = self.can_campaign();
        let Self { core, role, .. } = self;
        match (role, message) {
            (Role::Follower(follower), Message::Append(append)) => {
                if let Err(fault) = follower.on_append(core, now, from, append) {
                    self.fail(now, fault);
                }
            }
            (Role::Follower(follower), Message::Heartbeat(heartbeat)) => {
                follower.on_heartbeat(core, now, from, heartbeat);
            }
            (Role::Follower(follower), Message::ReadIndexResponse(response)) => {
                follower.on_read_index(core, response);
            }
            (Role::Follower(follower), Message::TimeoutNow)
                if follower.leader == Some(from) && can_campaign =>
            {
                let is_transfer = true;
                self.become_candidate(now, is_transfer);
            }
            (Role::PreCandidate(candidate), Message::PreVoteResponse(response))
                if response.next_term == core.term().next() =>
            {
                candidate.votes.insert(from, response.granted);
                self.count_pre_votes(now);
            }
            (Role::Candidate(candidate), Message::VoteResponse(response)) => {
                candidate.votes.insert(from, response.granted);
                self.count_votes(now);
            }
            (Role::Leader(leader), Message::AppendResponse(response)) => {
                leader.on_append_response(core, now, from, response);
            }
            (Role::Leader(leader), Message::HeartbeatResponse(response)) => {
                leader.on_heartbeat_response(core, now, from, response);
            }
            (Role::Leader(leader), Message::ReadIndex(request)) => {
                leader.on_read_index(now, from, request)
            }
            (Role::Leader(leader), Message::Receiving { drops_entries }) => {
                leader.on_receiving(now, from, drops_entries);
            }
            // These are responses to requests of an earlier role, and `Outdated`, which only
            // carries a new term.
            _ => {}
        }
    }

    /// Accepts the sender as the leader of the current term. Returns false if another node already
    /// leads that term.
    fn accept_leader(&mut self, now: Time, from: NodeId) -> bool {
        match &mut self.role {
            Role::Follower(follower) => match follower.leader {
                None => follower.leader = Some(from),
                Some(leader) if leader == from => {}
                Some(leader) => {
                    log::error!(
                        "ignored a message from {}: it claims to lead term {}, which {} leads",
                        self.core.name_of(from),
                        self.core.term(),
                        self.core.name_of(leader)
                    );
                    return false;
                }
            },
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.become_follower(now, self.core.term(), Some(from));
            }
            Role::Leader(_) => {
                log::error!(
                    "ignored a message from {}: it claims to lead term {}, which this node leads",
                    self.core.name_of(from),
                    self.core.term()
                );
                return false;
            }
        }

        self.log_new_leader(from);
        true
    }

    /// Logs the leader once per term. A node that joins waits until it knows the leader's name.
    fn log_new_leader(&mut self, leader: NodeId) {
        let term = self.core.term();
        if self.logged_term != Some(term) && self.core.membership().get(leader).is_some() {
            self.logged_term = Some(term);
            log::info!("the leader is {} (term {term})", self.core.name_of(leader));
        }
    }

    /// Appends a command to the log. [`Raft::next_committed`] returns its entry once it is
    /// committed. If another leader's entry replaces it, it is never returned.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        let Role::Leader(leader) = &self.role else { return Err(ProposeError::NotLeader) };
        leader.check_proposal(&self.core, command.len())?;
        Ok(self.core.append(Payload::Command(command)))
    }

    /// Appends the entry that raises the cluster format. The caller has checked that every member
    /// reads this format.
    pub fn propose_format(&mut self, format: Format) -> Result<EntryId, ProposeError> {
        let Role::Leader(leader) = &self.role else { return Err(ProposeError::NotLeader) };
        let payload = Payload::Format { format, secret: None };
        leader.check_proposal(&self.core, payload.size())?;
        Ok(self.core.append(payload))
    }

    /// Appends an entry that raises the format as a new leader appends its no-op, whatever the state
    /// of its disk is.
    pub fn append_format(&mut self, format: Format) {
        assert!(matches!(self.role, Role::Leader(_)), "only a leader appends entries");
        self.core.append(Payload::Format { format, secret: None });
    }

    /// Appends an empty entry, for which even a full disk has room. `None` if this node doesn't
    /// lead, or is handing leadership over.
    pub fn propose_noop(&mut self) -> Option<EntryId> {
        let Role::Leader(leader) = &self.role else { return None };
        if leader.is_transferring() {
            return None;
        }
        Some(self.core.append(Payload::Noop))
    }

    /// Adds a read. It can be served once [`Raft::released_reads`] has returned this id or a later
    /// one. All reads until the next [`Raft::ready`] share an id.
    pub fn read(&mut self) -> ReadId {
        self.core.reads.add()
    }

    /// Does the same for a read that has to wait for the commit of a write anyway. A leader may then
    /// let a commit confirm it, in place of a heartbeat round.
    pub fn read_behind_write(&mut self) -> ReadId {
        self.core.reads.add_behind_write()
    }

    /// The id that [`Raft::read`] would return. It stays the same until a read has received it, so
    /// its read index is valid for everything that has arrived by now.
    pub(crate) fn next_read(&self) -> ReadId {
        self.core.reads.next()
    }

    /// Whether [`Raft::read`] has returned this id or a later one, so that its read index will come.
    pub(crate) fn has_requested_read(&self, id: ReadId) -> bool {
        self.core.reads.is_requested(id)
    }

    /// Whether a read was added since the last [`Raft::ready`], and waits for the next.
    pub(crate) fn has_new_reads(&self) -> bool {
        self.core.reads.has_new()
    }

    /// Says whether this node has to learn of each commit at once, not with the next heartbeat.
    pub fn watch_commits(&mut self, watches: bool) {
        self.core.watches_commits = watches;
    }

    /// Whether a read that has arrived by `now` can be served at once from the applied state. That
    /// is so if this node is sure that it leads, and has applied all committed entries.
    pub fn can_serve_reads(&self, now: Time) -> bool {
        self.core.has_applied_all() && self.has_read_lease(now)
    }

    /// Whether the state machine is whole, so that it can serve the reads that are released.
    pub(crate) fn can_apply(&self) -> bool {
        self.fault.is_none() && self.core.can_apply()
    }

    /// Whether this node is sure that it leads at `now`, so that its log has all committed entries.
    /// It has a lease then, or is the only voter.
    pub(crate) fn has_read_lease(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.can_serve_reads(&self.core, now))
    }

    /// Adds, changes or removes one member. `force` skips the check that a majority of the new
    /// voters responds.
    pub fn change_membership(
        &mut self,
        now: Time,
        change: &Change,
        force: bool,
    ) -> Result<EntryId, ChangeError> {
        let Role::Leader(leader) = &mut self.role else { return Err(ChangeError::NotLeader) };
        leader.change_membership(&mut self.core, now, change, force)
    }

    /// Hands leadership to another voter. Returns false if this node doesn't lead, or the other one
    /// can't lead now.
    pub fn transfer_leadership(&mut self, now: Time, to: NodeId) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.start_transfer(&self.core, now, to)
    }

    /// Notes that a committed entry has removed this node, although its log may lack that entry.
    pub fn note_removed(&mut self) {
        self.core.is_removed = true;
    }

    /// Notes that the disk lacks entries which this node had acknowledged. From now on the node
    /// ignores all messages and sends none.
    pub fn note_lost_entries(&mut self, now: Time) {
        if self.fault.is_none() {
            self.fail(now, Fault::LostEntries);
        }
    }

    /// Notes that a write and all earlier ones are durable.
    pub fn durable(&mut self, seq: WriteSeq) {
        self.core.durability.complete(seq);
    }

    /// Notes that the term and the vote of a write are durable, ahead of entries that wait for
    /// disk space.
    pub fn vote_durable(&mut self, seq: WriteSeq) {
        self.core.durability.complete_vote(seq);
    }

    /// Notes how many bytes of entries still fit on the disk; `u64::MAX` unless it is full. A
    /// leader whose disk is full hands over leadership if a majority has room.
    pub fn set_room(&mut self, now: Time, bytes: u64) {
        self.core.room_bytes = bytes;
        if let Role::Leader(leader) = &mut self.role {
            leader.step_aside_if_needed(&self.core, now);
        }
    }

    /// Sets how many bytes commands may take on the disk from now on, and whether this node counts as
    /// full. A follower drops a command that exceeds this grant, and asks for it again once it fits. On a
    /// leader, the caller compares its commands with the grant. A follower that has only `reserved_bytes` of
    /// it left still takes commands, but reports that it takes no more deletes.
    pub fn set_grant(&mut self, bytes: u64, reserved_bytes: u64, is_full: bool) {
        self.core.grant_bytes = bytes;
        self.core.reserved_bytes = reserved_bytes;
        self.core.is_full = is_full;
    }

    /// Handles the journal's response to a [`Fetch`]: the entry before the first one, and the
    /// entries. `None` means that the journal no longer has them. Every fetch needs a response.
    pub fn entries_read(&mut self, now: Time, fetch: Fetch, read: Option<(EntryId, Vec<Entry>)>) {
        if fetch.node == self.id() {
            let entries = read.map(|(_, entries)| entries).unwrap_or_default();
            self.core.on_replay_read(fetch, entries);
        } else if let Role::Leader(leader) = &mut self.role {
            leader.on_entries_read(&mut self.core, now, fetch, read);
        }
        self.check_invariants();
    }

    /// Sets whether a follower's disk has less than it had acknowledged. The caller may learn that
    /// from the follower, or that another process with its identity has taken over.
    pub fn set_rolled_back(&mut self, node: NodeId, rolled_back: bool) {
        if let Some(progress) = self.progress_of(node) {
            progress.rolled_back = rolled_back;
        }
    }

    /// Sets whether a node has much more to apply than another voter. If it is this node, it lets the
    /// others campaign first. If it is a follower of this node, it is the last choice for a handover.
    pub fn set_lagging(&mut self, node: NodeId, is_lagging: bool) {
        if node == self.id() {
            self.core.is_lagging = is_lagging;
        } else if let Some(progress) = self.progress_of(node) {
            progress.is_lagging = is_lagging;
        }
    }

    /// Notes that many bytes have arrived on a node's link for entries.
    pub fn bytes_arrived(&mut self, from: NodeId) {
        if let Role::Follower(follower) = &self.role
            && follower.leader == Some(from)
        {
            follower.report_delivery(&mut self.core, from);
        }
    }

    /// Notes that messages in flight to a node are lost.
    pub fn link_lost(&mut self, node: NodeId) {
        if let Some(progress) = self.progress_of(node) {
            progress.is_link_lost = true;
            progress.on_link_lost();
        }
    }

    /// Sets the shortest election timeout, and the times that follow from it.
    pub fn set_election_timeout(&mut self, now: Time, timeout: Duration) {
        if timeout == self.core.config.election_timeout_min {
            return;
        }
        self.core.config.set_election_timeout(timeout);
        if let Role::Leader(leader) = &mut self.role {
            leader.forget_promises(now);
        }
    }

    /// Notes that no snapshot is in flight to a node any more. The node's next response shows
    /// whether the snapshot has arrived.
    pub fn snapshot_ended(&mut self, node: NodeId) {
        if let Some(progress) = self.progress_of(node) {
            progress.on_snapshot_ended();
        }
    }

    /// What this node knows of a follower. `None` if this node doesn't lead, or doesn't know the
    /// other one.
    fn progress_of(&mut self, node: NodeId) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.progress.get_mut(&node)
    }

    /// Checks all deadlines, and returns everything that there is to do. All inputs that had
    /// arrived when the clock was read must already have been passed in.
    pub fn ready(&mut self, now: Time) -> Ready {
        if self.fault.is_some() {
            return Ready::default();
        }
        self.update_role(now);

        let mut ready = Ready::default();
        self.core.held_by_all = Index(u64::MAX);
        match &mut self.role {
            Role::Follower(follower) => follower.send_updates(&mut self.core, now),
            Role::Leader(leader) => leader.advance(&mut self.core, now, &mut ready),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }

        self.core.collect_output(now, &mut ready);
        self.check_invariants();
        ready
    }

    /// Returns the next entry to apply, in order, and counts it as applied. Call this after
    /// [`Raft::ready`]. Entries that a turn has no time for can wait for the next one.
    pub fn next_committed(&mut self) -> Option<Entry> {
        if self.fault.is_none() { self.core.next_committed() } else { None }
    }

    /// The entry that [`Raft::next_committed`] would return, without a copy.
    #[inline]
    pub(crate) fn first_committed(&self) -> Option<&Entry> {
        self.core.first_committed().filter(|_| self.fault.is_none())
    }

    /// Lets that entry count as applied. [`Raft::trim_log`] should follow a series of such calls.
    #[inline]
    pub(crate) fn mark_applied(&mut self) {
        self.core.mark_applied();
    }

    /// Frees the applied entries that no follower is likely to need.
    pub(crate) fn trim_log(&mut self) {
        self.core.trim();
    }

    /// The entries that [`Raft::next_committed`] will return next. During a
    /// [replay](Raft::is_replaying), those that are only on the disk are left out.
    pub fn peek_committed(&self) -> impl Iterator<Item = &Entry> {
        self.core.peek_committed()
    }

    /// The entries after an index that is not before the last applied one. During a
    /// [replay](Raft::is_replaying), the first ones are left out.
    pub fn entries_after(&self, index: Index) -> impl Iterator<Item = &Entry> {
        self.core.log.iter_from(index.next())
    }

    /// Whether [`Raft::next_committed`] has an entry to return.
    pub fn has_committed(&self) -> bool {
        self.fault.is_none() && self.core.has_committed()
    }

    /// The last read that can be served now; all earlier ones can be served, too. Call this once
    /// all entries from [`Raft::next_committed`] are applied.
    pub fn released_reads(&mut self) -> Option<ReadId> {
        if self.fault.is_none() { self.core.released_reads() } else { None }
    }

    /// The time at which to call [`Raft::ready`], even if nothing has arrived by then.
    pub fn wake_at(&self) -> Time {
        if self.fault.is_some() {
            return Time::MAX;
        }
        if self.core.is_replay_fetch_due() {
            return Time::ZERO;
        }
        if let Role::Leader(leader) = &self.role {
            return leader.wake_at(&self.core);
        }

        let has_leader = self.leader().is_some();
        let read_retry_at = self.core.reads.retry_at().filter(|_| has_leader).unwrap_or(Time::MAX);
        if self.can_campaign() { read_retry_at.min(self.campaign_at()) } else { read_retry_at }
    }

    /// Notes that the state machine can't apply entries any more. From now on none are returned,
    /// and no reads are released. The node still stores entries and votes. If it leads, it hands
    /// over leadership, and otherwise it lets the others start elections first.
    pub fn suspend(&mut self) {
        self.core.suspended = true;
    }

    /// Notes that the state machine can apply entries again, because it has taken over the state of
    /// a snapshot ([`Ready::restore`]).
    pub fn resume(&mut self) {
        self.core.suspended = false;
    }

    /// Checks the invariants after each step, in tests and debug builds.
    pub(super) fn check_invariants(&mut self) {
        if cfg!(debug_assertions) {
            let mut invariants = std::mem::take(&mut self.invariants);
            invariants.check(self);
            self.invariants = invariants;
        }
    }
}

impl fmt::Debug for Raft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} term {} last {} commit {} applied {} durable {}",
            self.core.config.id,
            self.role.name(),
            self.core.term(),
            self.core.log.last(),
            self.core.commit(),
            self.core.applied(),
            self.core.durability.durable_index(),
        )
    }
}
