//! The state that a node keeps whatever its role: the log, what the disk holds of it, the
//! membership, the node's promise to a leader, and the messages to send.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::config::Config;
use super::configurations::Configurations;
use super::durability::{DiskWrite, Durability, Recovered};
use super::entry::{Entry, EntryId, HardState, Index, NodeId, Payload, SnapshotMeta, Term};
use super::failover::Failover;
use super::lease::Promise;
use super::log::Log;
use super::membership::Membership;
use super::message::{Envelope, Message, ReadId, VoteResponse};
use super::reads::Reads;
use super::ready::{Fault, Ready};
use super::replay::{EntriesOnDisk, Replay};
use super::room::stored_bytes;
use super::time::Time;

/// The state that a node keeps whatever its role. Each role's own state is in
/// [`Role`](super::Role).
#[derive(Debug, Clone)]
pub struct RaftCore {
    pub(super) config: Config,
    /// Term, vote and commit index.
    pub(super) hard_state: HardState,
    /// The part of the log that is in memory.
    pub(super) log: Log,
    /// The entries before that part which still have to be applied.
    pub(super) replay: Replay,
    /// How much of the log is on the disk.
    pub(super) durability: Durability,
    /// The configuration in force at the last applied entry, and all later ones in the log.
    pub(super) configurations: Configurations,
    /// This node's promise to a leader not to vote for another node.
    pub(super) promise: Promise,
    /// The reads that this node's clients wait for.
    pub(super) reads: Reads,
    /// The time at which the election timeout expires. A promise can delay the election further.
    pub(super) election_deadline: Time,
    /// The time of the last message of a leader.
    pub(super) leader_contact_at: Option<Time>,
    pub(super) failover: Option<Failover>,
    /// The last term that had a leader, as far as this process knows.
    pub(super) last_led_term: Term,
    rng: Xoshiro256PlusPlus,
    /// The last entry that was handed to the state machine.
    applied: EntryId,
    /// The candidate that this node voted for. It is told once the vote is durable.
    unsent_vote: Option<NodeId>,
    /// Every follower that can continue from the log in memory has it on disk up to here. On a node
    /// that doesn't lead this is the maximum, because it has no followers.
    pub(super) held_by_all: Index,
    outbox: Vec<Envelope>,
    /// The lowest index after which entries were deleted in this turn.
    truncated: Option<Index>,
    /// An installed snapshot that the journal doesn't know yet.
    base: Option<SnapshotMeta>,
    /// A snapshot whose state the state machine has to take over before it applies more.
    restore: Option<SnapshotMeta>,
    /// Whether any applied configuration contained this node.
    was_member: bool,
    /// Whether a committed entry has removed this node permanently.
    pub(super) is_removed: bool,
    /// Whether the state machine can't apply entries any more.
    pub(super) suspended: bool,
    /// Whether another voter has much less to apply, as the caller says.
    pub(super) is_lagging: bool,
    /// Whether clients of this node wait for what other clients write.
    pub(super) watches_commits: bool,
    /// Whether the state machine is loading the keys of an installed snapshot.
    pub(super) is_loading: bool,
    /// Number of bytes of entries that still fit on the disk; `u64::MAX` unless it is full.
    pub(super) room_bytes: u64,
    /// Number of bytes that commands may still take on the disk, as the caller says.
    pub(super) grant_bytes: u64,
    /// The part of that grant which the writes of clients have to leave.
    pub(super) reserved_bytes: u64,
    /// Whether the caller says that the data set must not grow, because the disk can't hold more.
    pub(super) is_full: bool,
    /// Number of terms in which this node led and stepped down because it could commit
    /// nothing, since the commit index last grew or it deleted entries that it couldn't store.
    pub(super) terms_without_progress: u32,
}

impl RaftCore {
    /// Starts a node with what its journal holds.
    pub fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        let Recovered { hard_state, snapshot, on_disk, entries } = recovered;
        let base = snapshot.as_ref().map_or(EntryId::ZERO, |meta| meta.last);
        let membership = snapshot.map(|meta| meta.membership).unwrap_or_default();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(config.seed);
        let mut core = RaftCore {
            // With a random start, answers to the reads of an earlier process are ignored.
            reads: Reads::starting_at(rng.random()),
            // The node may have promised a leader not to vote just before it restarted.
            promise: Promise::at_start(config.longest_promise, now, false),
            was_member: membership.contains(config.id),
            configurations: Configurations::new(base.index, membership),
            log: Log::new(base),
            replay: Replay::default(),
            durability: Durability::default(),
            hard_state,
            election_deadline: now,
            leader_contact_at: None,
            failover: None,
            last_led_term: hard_state.term,
            rng,
            applied: base,
            unsent_vote: None,
            held_by_all: Index(u64::MAX),
            outbox: Vec::new(),
            truncated: None,
            base: None,
            restore: None,
            is_removed: false,
            suspended: false,
            is_lagging: false,
            watches_commits: false,
            is_loading: false,
            room_bytes: u64::MAX,
            grant_bytes: u64::MAX,
            reserved_bytes: 0,
            is_full: false,
            terms_without_progress: 0,
            config,
        };

        if let Some(on_disk) = on_disk {
            assert!(on_disk.last.index <= hard_state.commit, "uncommitted entries are in memory");
            core.begin_replay(on_disk);
        }
        for entry in entries {
            core.append_entry(entry);
        }
        let last = core.log.last().index;
        assert!(hard_state.commit <= last, "the log lacks committed entries");
        core.hard_state.commit = hard_state.commit.max(base.index);
        core.durability = Durability::new(core.hard_state, last);

        // The only voter has no other leader to wait for, so it campaigns at once.
        let is_alone = core.is_only_voter();
        if is_alone {
            core.promise = Promise::at_start(core.config.longest_promise, now, is_alone);
        } else {
            core.reset_election_timeout(now);
        }
        core
    }

    /// Lets the log in memory begin behind these entries, and notes their members and formats.
    fn begin_replay(&mut self, EntriesOnDisk { last, outline }: EntriesOnDisk) {
        self.log = Log::new(last);
        for entry in &outline {
            self.note_configuration(entry);
            self.log.note_format(entry);
        }
        self.replay.outline = outline;
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The commit index: the last entry that this node knows to be committed.
    pub fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// The last entry that was handed to the state machine.
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// Enters a later term, with this node's vote in it if it has one.
    pub fn enter_term(&mut self, term: Term, vote: Option<NodeId>) {
        self.hard_state.term = term;
        self.hard_state.vote = vote;
        self.unsent_vote = None;
    }

    /// The configuration in use: the latest one in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.configurations.effective()
    }

    /// The voters of the configuration in use.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.membership().voters()
    }

    /// The voters of the configuration in use, without this node.
    pub fn other_voters(&self) -> Vec<NodeId> {
        self.voters().filter(|&voter| voter != self.config.id).collect()
    }

    /// The name of a node for log lines; see [`Configurations::name_of`].
    pub fn name_of(&self, node: NodeId) -> String {
        self.configurations.name_of(node)
    }

    /// The name of this node for log lines.
    pub fn own_name(&self) -> String {
        self.name_of(self.config.id)
    }

    /// Whether this node is the only voter, so that no other can be elected.
    pub(super) fn is_only_voter(&self) -> bool {
        self.membership().is_voter(self.config.id) && self.voters().nth(1).is_none()
    }

    /// Adds a message to the next output.
    pub fn send(&mut self, to: NodeId, message: Message) {
        let envelope = Envelope { from: self.config.id, to, term: self.term(), message };
        self.outbox.push(envelope);
    }

    /// Whether entries follow `prev` without a gap, and their terms never decrease and aren't later
    /// than the current one.
    pub fn is_consecutive(&self, prev: EntryId, entries: &[Entry]) -> bool {
        // Only the position before the first entry has term 0.
        if (prev.index == Index(0)) != (prev.term == Term(0)) {
            return false;
        }

        let mut last = prev;
        for entry in entries {
            if entry.id.index != last.index.next() || entry.id.term < last.term {
                return false;
            }
            last = entry.id;
        }
        last.term <= self.term()
    }

    /// Renews the promise and the election timeout, because a message of the current leader has
    /// arrived.
    pub fn on_leader_message(&mut self, now: Time) {
        self.promise.renew(now);
        self.last_led_term = self.term();
        self.leader_contact_at = Some(now);
        self.failover = None;
        self.reset_election_timeout(now);
    }

    /// Whether a message of a leader has arrived within this time, and its connection hasn't closed
    /// since.
    pub fn hears_leader(&self, now: Time, within: Duration) -> bool {
        self.failover.is_none() && self.leader_contact_at.is_some_and(|at| now < at + within)
    }

    /// Chooses a new election timeout at random.
    ///
    /// An election needs two fsyncs in a row: a candidate's and then a voter's. If the two together
    /// take longer than the timeout, no election can succeed. So after three terms without a leader
    /// the timeouts double with each term, until they are eight times as long. That is enough for
    /// fsyncs of a second.
    pub fn reset_election_timeout(&mut self, now: Time) {
        let timeout = self.draw(self.config.election_timeout_min, self.config.election_timeout_max);
        let leaderless_terms = self.term().0 - self.last_led_term.0;
        let doublings = leaderless_terms.saturating_sub(3).min(3);
        self.election_deadline = now + timeout * (1 << doublings);
    }

    /// Chooses a duration between `min` and `max` at random.
    pub fn draw(&mut self, min: Duration, max: Duration) -> Duration {
        self.rng.random_range(min..=max)
    }

    /// Appends an entry of the current term. Only a leader does this.
    pub fn append(&mut self, payload: Payload) -> EntryId {
        let id = EntryId { term: self.term(), index: self.log.last().index.next() };
        self.append_entry(Entry { id, payload });
        id
    }

    fn append_entry(&mut self, entry: Entry) {
        self.grant_bytes = self.grant_bytes.saturating_sub(stored_bytes(&entry));
        self.note_configuration(&entry);
        self.log.append(entry);
    }

    fn note_configuration(&mut self, entry: &Entry) {
        if let Payload::Membership(membership) = &entry.payload {
            self.configurations.append(entry.id.index, membership.clone());
        }
    }

    /// Appends an entry of the leader, which follows entries that agree with the leader's log. If
    /// this node has the entry, nothing changes. If it has another one at that index, this one
    /// replaces it and all later ones. `Err` if the other one is committed.
    pub fn append_or_replace(&mut self, entry: Entry) -> Result<(), Fault> {
        let index = entry.id.index;
        match self.log.id_at(index) {
            Some(ours) if ours == entry.id => return Ok(()),
            Some(ours) if index <= self.commit() => {
                return Err(Fault::Diverged { ours, theirs: entry.id });
            }
            // The entry was applied and has left memory.
            None if index <= self.commit() => return Ok(()),
            Some(_) => self.truncate_after(index.prev()),
            None => {}
        }
        self.append_entry(entry);
        Ok(())
    }

    /// Deletes all entries after an index, and the configurations in them.
    pub fn truncate_after(&mut self, index: Index) {
        let name = self.own_name();
        let last = self.log.last();
        log::info!("{name} deletes the uncommitted entries after {index}, up to {last}");

        self.log.truncate_after(index);
        self.durability.truncate_after(index);
        self.configurations.truncate_after(index);
        self.truncated = Some(self.truncated.map_or(index, |earlier| earlier.min(index)));
    }

    /// Moves the commit index forward. This node must have the log up to it.
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.log.last().index, "a node commits only entries that it has");
        if index > self.commit() {
            self.terms_without_progress = 0;
        }
        self.hard_state.commit = self.commit().max(index);
    }

    /// Whether the log reaches this index. A follower can't have more of a leader's log than
    /// the leader itself.
    pub fn has_index(&self, index: Index) -> bool {
        index <= self.log.last().index
    }

    /// Whether a message is ignored because its term is over. A pre-vote response never is: a
    /// pre-vote changes no terms, so the voter may still be in an earlier one.
    pub fn is_outdated(&self, term: Term, message: &Message) -> bool {
        term < self.term() && !matches!(message, Message::PreVoteResponse(_))
    }

    /// Whether this node already has everything in a snapshot that ends with `last`.
    pub fn has_snapshot(&self, last: EntryId) -> bool {
        last.index <= self.commit() || self.log.holds(last)
    }

    /// Votes for a candidate. The response is sent once the vote is durable.
    pub fn grant_vote(&mut self, candidate: NodeId, now: Time) {
        self.hard_state.vote = Some(candidate);
        self.unsent_vote = Some(candidate);
        self.reset_election_timeout(now);
    }

    fn send_vote_when_durable(&mut self) {
        let is_durable = self.durability.has_synced(&self.hard_state);
        if is_durable && let Some(candidate) = self.unsent_vote.take() {
            assert_eq!(self.hard_state.vote, Some(candidate), "a vote is never changed");
            self.send(candidate, Message::VoteResponse(VoteResponse { granted: true }));
        }
    }

    fn issue_write(&mut self, now: Time) -> Option<DiskWrite> {
        let base = self.base.take();
        let first = self.durability.issued_index().next();
        let entries: Vec<Entry> = self.log.iter_from(first).cloned().collect();
        if entries.is_empty() && base.is_none() && self.durability.has_issued(&self.hard_state) {
            return None;
        }

        let bytes = entries.iter().map(Entry::size).sum();
        let last = self.log.last().index;
        let seq = self.durability.issue(self.hard_state, last, bytes, now);
        Some(DiskWrite { seq, hard_state: self.hard_state, base, entries })
    }

    /// Whether the state machine can apply entries now. It first has to take over the state of an
    /// installed snapshot.
    pub(super) fn can_apply(&self) -> bool {
        !self.suspended && !self.is_loading && self.restore.is_none()
    }

    /// Returns the next entry to apply, which counts as applied from now on.
    pub fn next_committed(&mut self) -> Option<Entry> {
        let entry = self.first_committed()?.clone();
        self.mark_applied();
        self.trim();
        Some(entry)
    }

    /// The next entry to apply.
    #[inline]
    pub fn first_committed(&self) -> Option<&Entry> {
        if !self.has_committed() {
            return None;
        }
        self.log.get(self.applied.index.next()).or_else(|| self.replay.window.front())
    }

    /// Lets the next entry count as applied. It stays in memory until the log is trimmed.
    #[inline]
    pub fn mark_applied(&mut self) {
        let entry = self.first_committed().expect("only a committed entry is applied");
        let id = entry.id;
        if let Payload::Membership(membership) = &entry.payload {
            self.note_own_membership(&membership.clone());
            self.configurations.applied(id.index);
        }

        let was_replaying = self.is_replaying();
        self.applied = id;
        if was_replaying {
            self.replay.advance();
            self.end_replay_if_done();
        }
    }

    /// The committed entries in memory that are not applied yet, in order.
    pub fn peek_committed(&self) -> impl Iterator<Item = &Entry> {
        let entries =
            self.replay.window.iter().chain(self.log.iter_from(self.applied.index.next()));
        entries.take_while(|entry| entry.id.index <= self.commit())
    }

    /// Whether the next entry to apply is in memory, and the state machine can apply it.
    pub fn has_committed(&self) -> bool {
        let is_in_memory = !self.is_replaying() || !self.replay.window.is_empty();
        self.can_apply() && self.applied.index < self.commit() && is_in_memory
    }

    /// Whether the state machine has applied everything that this node knows to be committed.
    pub fn has_applied_all(&self) -> bool {
        self.can_apply() && self.applied.index == self.commit()
    }

    /// The last read that can be served now; all earlier ones can be served as well.
    pub fn released_reads(&mut self) -> Option<ReadId> {
        if self.can_apply() { self.reads.release(self.applied.index) } else { None }
    }

    fn note_own_membership(&mut self, committed: &Membership) {
        let id = self.config.id;
        let is_member = committed.contains(id);
        // A snapshot may skip both the entry that added this node and the one that removed it.
        let has_left = (self.was_member && !is_member) || committed.has_removed(id);
        // A leader of version 0.1 may have added it again. It would then stop at every start.
        self.is_removed |= has_left && !self.membership().contains(id);
        self.was_member |= is_member;
    }

    /// Replaces the whole log with a snapshot. `verified` is the index up to which the log was
    /// known to agree with the leader's, and so with the snapshot.
    pub fn install_snapshot(&mut self, meta: SnapshotMeta, verified: Index) {
        // Entries on the disk that agree with the snapshot still count as durable.
        self.durability.truncate_after(verified.max(self.hard_state.commit));
        self.log = Log::new(meta.last);
        // The name of a new member is only in this configuration, so the log line comes after it.
        self.configurations = Configurations::new(meta.last.index, meta.membership.clone());
        log::info!("{} replaces its log with a snapshot up to {}", self.own_name(), meta.last);

        self.hard_state.commit = meta.last.index;
        self.continue_from_snapshot(meta);
    }

    /// Replaces a state that can't be trusted, or is far behind, by a snapshot's. The log stays,
    /// because it has everything that is in the snapshot and perhaps more. It was issued to the disk
    /// at least up to there.
    pub fn replace_state(&mut self, meta: SnapshotMeta) {
        log::info!("{} replaces its state with a snapshot at {}", self.own_name(), meta.last);
        self.configurations.applied(meta.last.index);
        self.continue_from_snapshot(meta);
    }

    fn continue_from_snapshot(&mut self, meta: SnapshotMeta) {
        self.note_own_membership(&meta.membership);
        self.applied = meta.last;
        self.replay.clear_window();
        self.end_replay_if_done();
        self.base = Some(meta.clone());
        self.restore = Some(meta);
    }

    /// Moves everything that there is to do into `ready`.
    pub fn collect_output(&mut self, now: Time, ready: &mut Ready) {
        self.reads.end_turn();
        self.send_vote_when_durable();

        ready.restore = self.restore.take();
        ready.truncated = self.truncated.take();
        ready.write = self.issue_write(now);
        ready.fetch.extend(self.take_replay_fetch());
        ready.messages = std::mem::take(&mut self.outbox);
        self.trim();
    }

    /// Removes entries from memory that are applied and durable, except for a tail.
    ///
    /// While all followers keep up, the tail is short: as long as what a leader has in flight to
    /// one follower, in case another node leads next. Memory that is reused soon is still in the
    /// CPU's caches.
    pub(super) fn trim(&mut self) {
        let removable = self.applied.index.min(self.durability.durable_index());
        self.log.trim(removable, self.config.log_tail_bytes);
        let short_tail = self.config.inflight_bytes.min(self.config.log_tail_bytes);
        self.log.trim(removable.min(self.held_by_all), short_tail);
    }
}
