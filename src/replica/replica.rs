//! The replica itself: it passes each input to the part that handles it, and collects the effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use hashbrown::HashMap;

use super::agreement::Agreement;
use super::clock::{ClockReading, LogClock, Now};
use super::dispatch::NO_LEADER;
use super::eviction::Evictions;
use super::forward::{ReceivedForwards, SentForwards, is_from_peer};
use super::pending::{Queues, Ticket};
use super::snapshots::{SnapshotInfo, Snapshots};
use super::status::Counts;
use super::stopping::Stopping;
use super::{Config, Effects, Input, PeerMessage};
use crate::encoding::Arena;
use crate::format::Program;
use crate::fsm::Fsm;
use crate::mutants::{self, Mutant};
use crate::raft::message::VoteResponse;
use crate::raft::{EntryId, Envelope, Index, Membership, Message, NodeId, Raft, Role, Time};
use crate::request::{ErrorKind, Reply};

/// After FLUSHALL or FLUSHDB, a turn frees the memory of this many deleted keys.
const RECLAIM_KEYS_PER_TURN: usize = 256;

/// If more peer addresses than this are known, those of former members are forgotten.
const MAX_PEER_ADDRESSES: usize = 2 * Membership::LIMIT;

/// What a replica has to remember about a connection to keep its requests in order.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ConnectionOrder {
    /// The last write of the connection, or the last entry that the leader had applied when it
    /// replied to a forwarded request. Later reads wait for this entry.
    pub last_write: EntryId,
    /// Equal to `last_write` if the outcome of that write will stay unknown, but pending reads
    /// still wait for it.
    pub abandoned_write: EntryId,
    /// Number of reads that wait on this node.
    pub pending_reads: u32,
    /// Whether the last of these reads needs a read index. Then a stale read behind it needs one as
    /// well, so that it doesn't overtake.
    pub needs_read_index: bool,
    /// Number of requests in the queue.
    pub queued: u32,
    /// Number of requests that were forwarded to the leader and have no reply yet.
    pub forwarded: u32,
    /// The highest number of a forwarded write, or of a forwarded request that has its reply. Reads
    /// with lower numbers must not be forwarded again, because they would be executed out of order.
    pub no_retry_before: u64,
}

impl ConnectionOrder {
    /// Forgets a write whose outcome is unknown once no pending read waits for it.
    pub fn forget_abandoned_write(&mut self) {
        if self.pending_reads == 0 && self.last_write == self.abandoned_write {
            self.last_write = EntryId::ZERO;
        }
    }

    /// Whether this state can be dropped.
    pub fn is_idle(&self, applied: EntryId) -> bool {
        self.pending_reads + self.queued + self.forwarded == 0 && self.last_write <= applied
    }
}

/// What a replica knows about the connections to other nodes.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The nodes that messages were lost to, and that have sent nothing since.
    pub unreachable: BTreeSet<NodeId>,
    /// What errors say about these nodes; empty if a majority can be reached.
    pub no_majority: String,
    /// The programs that nodes have named on their present connections to this one.
    pub programs: BTreeMap<NodeId, Program>,
    addresses: BTreeMap<NodeId, String>,
    /// The members when `addresses` was last updated.
    addresses_of: Option<Membership>,
    /// The id of the last [`Probe`](super::Probe).
    pub last_probe: u64,
}

/// A node without its disk, its sockets and its clocks. See the [module](super).
pub struct Replica {
    pub(super) config: Config,
    pub(super) raft: Raft,
    pub(super) fsm: Fsm,
    /// The last entry that was applied to `fsm`.
    pub(super) applied: EntryId,
    pub(super) clock: LogClock,
    pub(super) queues: Queues,
    pub(super) received_forwards: ReceivedForwards,
    pub(super) connection_orders: HashMap<u64, ConnectionOrder, foldhash::fast::FixedState>,
    pub(super) snapshots: Snapshots,
    pub(super) agreement: Agreement,
    pub(super) evictions: Evictions,
    pub(super) peers: Peers,
    /// The counters that no other part of the replica has.
    pub(super) counts: Counts,
    /// When entries were proposed: for each turn with proposals, the last entry and the time.
    pub(super) proposal_times: VecDeque<(Index, Time)>,
    /// Memory for the commands that this node proposes.
    pub(super) command_arena: Arena,
    pub(super) leads: bool,
    pub(super) fault: Option<String>,
    pub(super) stopping: Option<Stopping>,
    /// The effects of this turn, as far as they are known.
    pub(super) out: Effects,
}

impl Replica {
    /// Creates a replica at the start of a node. `raft` has read the journal, and `fsm` is the
    /// state of the newest snapshot.
    pub fn new(config: Config, raft: Raft, fsm: Fsm, newest: Option<SnapshotInfo>) -> Self {
        let applied = raft.applied();
        assert_eq!(
            applied.index.0,
            fsm.applied(),
            "Raft and the state machine start from the same snapshot"
        );
        // The seed is different for each process, and so are the ids of its forwarded requests.
        let forwards = SentForwards::starting_at(raft.seed());
        Self {
            applied,
            clock: LogClock::default(),
            queues: Queues { forwards, ..Queues::default() },
            received_forwards: ReceivedForwards::default(),
            connection_orders: HashMap::default(),
            snapshots: Snapshots::new(newest),
            agreement: Agreement::of(raft.applied_membership()),
            evictions: Evictions::new(config.memory.eviction, raft.seed()),
            peers: Peers::default(),
            counts: Counts::default(),
            proposal_times: VecDeque::new(),
            command_arena: Arena::default(),
            leads: false,
            fault: None,
            stopping: None,
            out: Effects::default(),
            config,
            raft,
            fsm,
        }
    }

    /// Handles an input that arrived before the clocks were read for `now`.
    pub fn step(&mut self, now: Now, input: Input) {
        match input {
            Input::Request { ticket, request } => self.on_client_request(now, ticket, request),
            Input::ConnectionClosed { connection } => {
                // Requests that were not dispatched yet are dropped.
                self.queues.requests.take(|pending| pending.ticket.connection == connection);
                self.connection_orders.remove(&connection);
            }
            Input::PeerConnected(node, program) => self.note_program(node, Some(program)),
            Input::PeerDisconnected(node) => self.note_program(node, None),
            Input::Peer { from, .. } if self.cannot_read(from, self.fsm.format()) => {}
            Input::Peer { from, message } => self.on_peer(now, from, message),
            Input::LinkLost(node) => {
                if self.peers.unreachable.insert(node) {
                    self.explain_unreachable();
                }
                self.raft.link_lost(node);
            }
            Input::Durable { seq, journal_bytes, room_bytes } => {
                self.raft.durable(seq);
                self.update_journal(now.time, journal_bytes, room_bytes);
            }
            Input::JournalChanged { journal_bytes, room_bytes } => {
                self.snapshots.awaits_compaction = false;
                self.update_journal(now.time, journal_bytes, room_bytes);
            }
            Input::Fetched { fetch, read } => self.raft.entries_read(now.time, fetch, read),
            Input::Probed { id, found } => self.on_probed(id, found),
            Input::JoinedCluster(cluster) => self.config.cluster = Some(cluster),
            Input::Snapshot(report) => self.on_snapshot_report(now, report),
            Input::MemoryLimit(limit) => {
                self.config.memory = limit;
                self.evictions.set_policy(limit.eviction);
            }
            Input::Stop => self.stopping = Some(Stopping::HandingOver),
        }
    }

    fn update_journal(&mut self, now: Time, journal_bytes: u64, room_bytes: u64) {
        self.snapshots.journal_bytes = journal_bytes;
        let had_room = self.raft.has_room();
        self.raft.set_room(now, room_bytes);
        match (had_room, self.raft.has_room()) {
            (true, false) => log::warn!(
                "{} has a full disk, so it stores only what it must: free space",
                self.config.name
            ),
            (false, true) => log::info!("{} has disk space again", self.config.name),
            _ => {}
        }
    }

    fn on_peer(&mut self, now: Now, from: NodeId, message: PeerMessage) {
        if self.peers.unreachable.remove(&from) {
            self.explain_unreachable();
        }
        match message {
            PeerMessage::Raft { envelope, .. } if envelope.from != from => {
                let (sender, claimed) = (self.raft.name_of(from), self.raft.name_of(envelope.from));
                log::warn!("dropped a message of {sender} that claims to be from {claimed}");
            }
            PeerMessage::Raft { envelope, clock } => {
                let term = envelope.term;
                let is_vote = matches!(envelope.message, Message::VoteResponse(_));
                let old_leader = (self.raft.term(), self.raft.leader());
                self.raft.receive(now.time, envelope);
                if let Some(reading) = clock
                    && term == self.raft.term()
                {
                    self.on_clock_reading(now, from, is_vote, reading);
                }
                // The other inputs of this turn depend on the role: a new leader must set its log
                // time before it proposes, and requests that the last leader left unanswered have
                // to be queued before new ones.
                if (self.raft.term(), self.raft.leader()) != old_leader {
                    self.handle_role_change(now);
                }
            }
            PeerMessage::Snapshot(message) => self.on_snapshot_message(now, from, message),
            PeerMessage::State(message) => self.on_state_message(now, from, message),
            PeerMessage::Forward(forward) => self.on_forward(now, from, forward),
            PeerMessage::ForwardReply { id, answer } => self.on_forwarded(now, from, id, answer),
        }
    }

    /// Handles the clock reading that came with a message of the current term.
    fn on_clock_reading(&mut self, now: Now, from: NodeId, is_vote: bool, reading: ClockReading) {
        let term = self.raft.term();
        if is_vote {
            self.clock.vote_readings.retain(|&(of, _)| of == term);
            if self.clock.vote_readings.len() < Membership::LIMIT {
                self.clock.vote_readings.push((term, reading));
            }
        } else if self.raft.leader() == Some(from)
            && let Some(log_ms) = reading.estimate_ms
        {
            self.clock.follow(now, log_ms);
            self.clock.leader_log_time = self.clock.leader_log_time.max((term, log_ms));
        }
    }

    /// The clock reading that is sent with a message, if any.
    fn clock_reading_for(&self, now: Now, envelope: &Envelope) -> Option<ClockReading> {
        match envelope.message {
            Message::Heartbeat(_) | Message::ReadIndexResponse(_) => {
                let estimate_ms = Some(self.log_time_ms(now));
                Some(ClockReading { estimate_ms, wall_ms: now.wall_ms })
            }
            Message::VoteResponse(VoteResponse { granted: true }) => Some(self.clock.reading(now)),
            _ => None,
        }
    }

    /// The current log time, by this node's estimate. It is never before the last applied stamp.
    pub(super) fn log_time_ms(&self, now: Now) -> u64 {
        self.clock.estimate_ms(now).unwrap_or(0).max(self.fsm.log_time_ms())
    }

    /// Ends a turn: does the work that is due, and returns the effects. All inputs of the turn have
    /// to be handled before.
    pub fn effects(&mut self, now: Now) -> Effects {
        self.handle_role_change(now);
        self.advance_stop(now.time);
        self.advance_operations(now.time);
        self.complete_waits(now.time);
        self.tick(now);
        let mut has_more_work = self.evict(now);
        let ready = self.raft.ready(now.time);
        has_more_work |= self.handle_role_change(now);
        if let Some(meta) = ready.restore {
            self.restore(meta.last);
        }
        self.record_proposal_time(now.time);
        has_more_work |= self.apply(now);
        let slowest_commit = self.take_slowest_commit(now.time);
        if self.fault.is_none() {
            has_more_work |= self.serve_ready(now);
            self.send_snapshots(now.time, &ready.snapshot_to);
            has_more_work |= self.advance_snapshots(now);
        } else {
            ready.snapshot_to.iter().for_each(|&node| self.raft.snapshot_ended(node));
        }
        self.advance_state_check(now.time);
        self.expire_requests(now.time);
        has_more_work |= self.dispatch_queued(now);
        has_more_work |= self.fsm.reclaim(RECLAIM_KEYS_PER_TURN);
        if let Some(fault) = self.raft.fault() {
            self.fault.get_or_insert_with(|| fault.to_string());
        }
        if let Some(fault) = self.fault.clone() {
            self.stop_serving(&fault);
        }
        for envelope in ready.messages {
            let clock = self.clock_reading_for(now, &envelope);
            self.out.messages.push((envelope.to, PeerMessage::Raft { envelope, clock }));
        }
        let mut messages = std::mem::take(&mut self.out.messages);
        messages.retain(|(to, message)| self.may_send(*to, message));
        // The next turn will probably have about as many replies.
        let next = Vec::with_capacity(self.out.replies.len());
        Effects {
            replies: std::mem::replace(&mut self.out.replies, next),
            messages,
            probes: std::mem::take(&mut self.out.probes),
            snapshots: std::mem::take(&mut self.out.snapshots),
            snapshot_taken: self.out.snapshot_taken.take(),
            peer_addresses: self.changed_addresses(),
            write: ready.write,
            fetch: ready.fetch,
            pinned: self.snapshots.pinned(),
            wake_at: if has_more_work { Some(now.time) } else { self.wake_at(now) },
            drained: self.is_drained(now.time),
            removed: self.raft.is_removed(),
            slowest_commit,
            fault: self.fault.clone(),
        }
    }

    /// Adapts to a change of the role or the leader: a new leader continues log time, a former one
    /// passes on its requests. Then dispatches the queued requests. Returns whether the queue
    /// became shorter.
    fn handle_role_change(&mut self, now: Now) -> bool {
        let leads = matches!(self.raft.role(), Role::Leader(_));
        if leads && !self.leads {
            let term = self.raft.term();
            let of_voters = self.clock.vote_readings.iter().filter(|&&(of, _)| of == term);
            let readings = of_voters.map(|&(_, reading)| reading).chain([self.clock.reading(now)]);
            let readings: Vec<ClockReading> = readings.collect();
            self.clock.start_leading(now, &readings, self.fsm.log_time_ms());
            self.clock.last_stamp_ms = 0;
        }
        if !leads && self.leads {
            self.clock.leader_log_time = (self.raft.term(), self.log_time_ms(now));
            // The nodes that forwarded these requests will send them to the next leader.
            self.refuse_queued(is_from_peer, ErrorKind::NoLeader, NO_LEADER);
            if self.stopping == Some(Stopping::HandingOver) {
                self.stopping = Some(Stopping::HandedOver(now.time));
            }
        }
        self.leads = leads;
        if leads {
            self.clock.adjust_to_wall_clock(now);
        } else {
            self.release_operations();
            self.release_waits();
        }
        if self.raft.leader().is_some() {
            let outdated = self.queues.forwards.take_outdated(self.raft.term());
            let retryable = self.give_up_forwarded(outdated);
            retryable.into_iter().for_each(|pending| self.requeue(pending));
        }
        self.dispatch_queued(now)
    }

    /// Refuses the queued requests with these tickets, in order.
    pub(super) fn refuse_queued(&mut self, of: fn(Ticket) -> bool, kind: ErrorKind, reason: &str) {
        for pending in self.queues.requests.take(|pending| of(pending.ticket)) {
            self.note_dequeued(pending.ticket);
            self.refuse(pending.ticket, kind, reason);
        }
    }

    /// Gives up leadership and replies to the requests that wait here, because this node can't
    /// trust its state. It still stores entries and votes.
    fn stop_serving(&mut self, fault: &str) {
        self.raft.suspend();
        self.give_up_transfers();
        for late in self.queues.writes.take_all() {
            self.report_unknown_outcome(late);
        }
        for ticket in self.queues.reads.take_all() {
            self.reply_to_read(ticket, Reply::Error(ErrorKind::NotServing, fault.to_owned()));
        }
        self.refuse_queued(|_| true, ErrorKind::NotServing, fault);
    }

    /// The addresses of the peers, if the members have changed since the last call. Former members
    /// stay in the list for a while, so that they still learn of their removal.
    fn changed_addresses(&mut self) -> Option<Vec<(NodeId, String)>> {
        if self.peers.addresses_of.as_ref() == Some(self.raft.membership()) {
            return None;
        }
        let membership = self.raft.membership().clone();
        if self.peers.addresses.len() > MAX_PEER_ADDRESSES {
            self.peers.addresses.retain(|node, _| membership.contains(*node));
        }
        for (node, member) in membership.iter().filter(|&(node, _)| node != self.raft.id()) {
            self.peers.addresses.insert(node, member.peer_address.clone());
        }
        self.peers.unreachable.retain(|&node| membership.contains(node));
        self.explain_unreachable();
        self.peers.addresses_of = Some(membership);
        Some(self.peers.addresses.iter().map(|(&node, address)| (node, address.clone())).collect())
    }

    fn expire_requests(&mut self, now: Time) {
        if mutants::on(Mutant::LateNeverAnswered) {
            return;
        }
        for late in self.queues.writes.take_expired(now) {
            self.report_unknown_outcome(late);
        }
        for ticket in self.queues.reads.take_expired(now) {
            self.refuse_late_read(ticket);
        }
        self.expire_operations(now);
        let expired = self.queues.forwards.take_expired(now);
        for late in self.give_up_forwarded(expired) {
            self.refuse(late.ticket, ErrorKind::NoLeader, self.with_cause(NO_LEADER));
        }
        for pending in self.queues.requests.take_expired(now) {
            self.note_dequeued(pending.ticket);
            self.refuse_late(pending.ticket);
        }
    }

    fn wake_at(&self, now: Now) -> Option<Time> {
        let due = self.next_tick_ms().filter(|_| self.leads);
        let tick = due.and_then(|due| self.clock.time_of(now, due));
        let times = [
            Some(self.raft.wake_at()),
            tick.map(|at| at.max(self.clock.ticked_at + self.tick_interval(now))),
            self.queues.wake_at(now.time),
            self.snapshots.wake_at(),
            self.agreement.wake_at(),
        ];
        times.into_iter().flatten().min()
    }

    pub(super) fn fail(&mut self, fault: String) {
        log::error!("{} stops serving clients: {fault}", self.config.name);
        self.fault = Some(fault);
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({} pending requests)", self.raft, self.queues.len())
    }
}
