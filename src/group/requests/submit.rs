//! What the router can do with a request: have it checked, ask for its route, and submit it.

use super::pending::{PendingRequest, Route, Ticket, is_one_entry, is_retryable, reads_of};
use super::prepare::{Prepared, prepare};
use super::reads::Read;
use super::streams::Streams;
use super::writes::PendingWrite;
use crate::acl::{Calls, Users};
use crate::format::Format;
use crate::fsm::costs::forecast::Cost;
use crate::fsm::costs::preview::dry_run;
use crate::fsm::{Action, Origin, Proposal};
use crate::group::auth::key_rotation;
use crate::group::capacity::admission::{check_log, explain};
use crate::group::capacity::victims;
use crate::group::core::Core;
use crate::group::effects::Output;
use crate::group::group::Group;
use crate::group::members::upgrade;
use crate::group::messages::PeerMessage;
use crate::group::time::log_clock::Now;
use crate::mutants::{self, Mutant};
use crate::raft::{EntryId, NodeId, Term, Time};
use crate::request::shards::Order;
use crate::request::shards::receipts::Receipt;
use crate::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Reply, Request, SecurityChange,
    max_answer_bytes,
};

/// With less room for keys, eviction may fail to make room for several small writes at once.
const LEAST_EVICTABLE_BYTES: u64 = 8 << 20;

/// A write that is admitted.
struct Write {
    ticket: Ticket,
    deadline: Time,
    /// The node that has forwarded it, if any.
    origin: Option<Origin>,
    cost: Cost,
}

impl Group {
    /// Checks a new request. Returns an error if it is invalid, or if this node can't handle it at
    /// the moment. The number and the bytes of the requests in the router count for the limits.
    /// A join request may start a probe already here.
    pub(crate) fn admit(
        &mut self,
        request: &Request,
        (count, bytes): (usize, usize),
    ) -> Result<(), (ErrorKind, String)> {
        if let Some(fault) = &self.core.fault {
            return Err((ErrorKind::NotServing, fault.clone()));
        }
        if self.refuses_writes() && !is_retryable(request) {
            let reason = "this node is stopping, not applied: use another node";
            return Err((ErrorKind::NoLeader, reason.to_owned()));
        }
        let is_full = count + self.pending_requests() >= self.core.config.max_pending_requests
            || bytes + self.streams.reads.bytes() >= self.core.config.max_pending_bytes;
        if is_full || self.tasks.is_too_many(request) {
            let reason = "too many pending requests, not applied: retry later";
            return Err((ErrorKind::Busy, reason.to_owned()));
        }
        match request {
            Request::Run { batch, .. } => {
                self.core.fsm.check(batch).map_err(|reason| (ErrorKind::Invalid, reason))
            }
            Request::Secure(change) => {
                Users::check_size(change).map_err(|reason| (ErrorKind::Invalid, reason))
            }
            Request::Leave { name } | Request::Replace { old: name, .. } if name.is_empty() => {
                Err((ErrorKind::Invalid, "the name of the member to remove is missing".to_owned()))
            }
            Request::Found { .. } => {
                let reason = "this node doesn't wait to found a cluster: name one that does";
                Err((ErrorKind::Refused, reason.to_owned()))
            }
            // Without a leader, a join request may come from a member whose address has changed.
            // This node then connects to the new address at once, because electing a leader may
            // take that member's vote.
            Request::Join { peer_address, .. } if self.core.raft.leader().is_none() => {
                self.core.probe(peer_address.clone(), None);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Says where a request can be executed: a read on the node that received it, all others on the
    /// leader. `is_at_leader` says that an earlier request of its stream was forwarded and has no
    /// reply yet. `leader` is the leader that the router can reach.
    pub(crate) fn route(
        &self,
        pending: &PendingRequest,
        is_at_leader: bool,
        leader: Option<NodeId>,
    ) -> Route {
        let raft = &self.core.raft;
        if let Some(route) = upgrade::route_by_format(&self.core, &pending.request) {
            return route;
        }
        if let Request::Backup(_) = pending.request {
            return Route::Local;
        }
        if let Request::Usage(_) = pending.request {
            return if self.core.fsm.is_applying() { Route::Queue } else { Route::Local };
        }
        if let Request::Run { batch, consistency, .. } = &pending.request {
            let keeps_up = raft.has_room() && !raft.is_loading();
            let can_read = self.core.leads || keeps_up || *consistency == Consistency::Stale;
            if can_read && !is_at_leader && !batch.is_write() {
                return Route::Local;
            }
        }
        match leader {
            // During a leadership transfer, requests wait for the next leader.
            _ if raft.is_transferring() => Route::Queue,
            // A new leader may not have applied the last change of rights yet.
            Some(leader) if leader == raft.id() => {
                let mut is_new = self.core.applied.term < raft.term();
                if mutants::on(Mutant::ChangeBeforeOwnCommit) {
                    is_new &= !matches!(pending.request, Request::Leave { .. });
                }
                if is_new && self.core.latest_format() >= Format::V2 {
                    Route::Queue
                } else if let Request::Secure(SecurityChange::RequireTls(true)) = pending.request
                    && pending.claim.check(self.core.users(), &pending.request).is_ok()
                {
                    key_rotation::route_require_tls(&self.core)
                } else {
                    Route::Local
                }
            }
            // A newcomer doesn't pass on requests for keys either.
            _ if self.core.users().is_provisional()
                && matches!(pending.request, Request::Run { .. }) =>
            {
                Route::Queue
            }
            // In format 1, the request would travel without its login.
            _ if !self.core.users().is_initial() && self.core.fsm.format() < Format::V2 => {
                Route::Queue
            }
            Some(_) if self.can_take_back_reads(pending.ticket) => Route::Leader,
            _ => Route::Queue,
        }
    }

    /// Whether a stream's pending reads can be forwarded ahead of its next request. They have to be
    /// the newest reads on this node. No write may be pending, because a former leader can still
    /// have one here that was sent after the reads.
    fn can_take_back_reads(&self, ticket: Ticket) -> bool {
        let (writes, reads) = (&self.core.writes, &self.streams.reads);
        let count = self.streams.pending_reads(ticket) as usize;
        count == 0 || (writes.is_empty() && reads.are_last(ticket.connection, count))
    }

    /// Removes the pending reads before a request whose route is [`Route::Leader`].
    pub(crate) fn take_back_reads(&mut self, ticket: Ticket) -> Vec<PendingRequest> {
        let stream = self.streams.active.get_mut(&ticket.connection);
        let count = stream.map_or(0, |stream| std::mem::take(&mut stream.pending_reads));
        self.streams.reads.take_last(count as usize).into_iter().map(Read::into_request).collect()
    }

    /// Removes the waiting reads of this node's open connections, in order.
    pub(crate) fn take_back_all_reads(&mut self) -> Vec<PendingRequest> {
        // A former leader can still have a write that was sent after the reads.
        if !self.core.writes.is_empty() {
            return Vec::new();
        }
        let Streams { reads, active, .. } = &mut self.streams;
        let is_open =
            |connection| connection < Ticket::CATCH_UP && active.contains_key(&connection);
        let mut reads = reads.take(|read| is_open(read.ticket.connection));
        reads.sort_by_key(|read| read.ticket);
        reads.iter().for_each(|read| self.streams.forget_read(&self.core, read.ticket));
        reads.into_iter().map(Read::into_request).collect()
    }

    /// Makes this node learn of the leader's first commit at once, not with the next heartbeat.
    pub(crate) fn ask_for_commit_index(&mut self) {
        self.core.raft.read();
    }

    /// Notes that a request has seen this entry on the leader. Later reads of its stream wait for
    /// the entry.
    pub(crate) fn note_seen(&mut self, ticket: Ticket, entry: EntryId) {
        if entry > self.core.applied {
            self.lag.on_leader_reply(&self.core, entry.index);
            let stream = self.streams.open(ticket);
            stream.last_write = stream.last_write.max(entry);
        }
    }

    /// Whether this node has applied all that the replies to a connection have reflected.
    pub(crate) fn has_applied_all_seen_by(&self, connection: u64) -> bool {
        let stream = self.streams.active.get(&connection);
        stream.is_none_or(|stream| stream.last_write <= self.core.applied)
    }

    /// Prepares the entry of a request whose route is [`Route::Local`]. Returns whether the request
    /// has to wait, and this has to be called again in each turn. Otherwise it is submitted next.
    pub(crate) fn prepare_entry(&mut self, now: Now, pending: &mut PendingRequest) -> bool {
        if !is_one_entry(&pending.request) {
            return false;
        }
        if let Request::Run { batch, .. } = &pending.request
            && batch.many().is_some_and(|many| self.core.draft.prepare(many.list()))
        {
            return true;
        }
        if self.scripts.blocks(pending.ticket) {
            return true;
        }
        let script_reply = self.script_reply(now, pending);
        self.prepared = prepare(&mut self.core, &mut self.scripts, now, pending, script_reply);
        self.confirm_kept_reply(pending);
        self.prepared.is_none()
    }

    /// Whether no small write will be refused for lack of memory, whatever is pending. That is so far
    /// below the limit, and in a cache that can evict any key.
    pub(crate) fn has_memory_for_small_writes(&self) -> bool {
        let Core { fsm, config, .. } = &self.core;
        let can_always_evict = victims::is_allowed(&self.core)
            && !config.memory.eviction.is_volatile()
            && fsm.sessions_bytes() + LEAST_EVICTABLE_BYTES <= config.memory.bytes;
        can_always_evict || fsm.fits(2 * config.max_pending_bytes as u64, 0, config.memory.bytes)
    }

    /// Whether a queued request has the end of the log, for its scripts or its trial.
    pub(crate) fn is_running(&self, ticket: Ticket) -> bool {
        self.scripts.is_running() && !self.scripts.blocks(ticket)
    }

    /// Notes that the router is about to try all queued requests again, in their order.
    pub(crate) fn begin_retries(&mut self) {
        self.core.backlog.wanted_bytes = None;
    }

    /// Whether the queued requests have to wait for the next turn, because scripts took this one.
    pub(crate) fn is_turn_full(&self) -> bool {
        self.scripts.is_turn_full()
    }

    /// Starts to execute a request whose route is [`Route::Local`]. It ends with an [`Output`].
    /// The entry of a write names its `origin`.
    pub(crate) fn submit(&mut self, now: Now, pending: PendingRequest, origin: Option<Origin>) {
        match self.prepared.take() {
            None => _ = self.start(now, pending, origin, Cost::NOTHING, None),
            Some(Prepared::Admitted(cost)) => _ = self.start(now, pending, origin, cost, None),
            Some(Prepared::Tried { cost, stamp_ms }) => {
                // The write of a session may be a retry, which has no effect.
                let is_certain = matches!(&pending.request, Request::Run { batch, session: None, .. }
                    if dry_run::runs_as_tried(&self.core.fsm, batch));
                let entry = self.start(now, pending, origin, cost, Some(stamp_ms));
                self.scripts.end(&mut self.core, entry, is_certain);
            }
            Some(Prepared::Scripted { cost, proposal }) => {
                self.submit_script(now, &pending, origin, cost, *proposal);
            }
            Some(Prepared::Ended(reply)) => self.core.reply(pending.ticket, reply),
        }
    }

    /// Starts a request without scripts. A write has this cost, and gets `stamp_ms` if it was tried.
    /// Returns the entry, if the request has one now.
    fn start(
        &mut self,
        now: Now,
        pending: PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
        stamp_ms: Option<u64>,
    ) -> Option<EntryId> {
        let write = Write { ticket: pending.ticket, deadline: pending.deadline, origin, cost };
        let action = self.start_unless_write(now, pending)?;
        if let Err((kind, reason)) = check_log(&self.core, now, cost.growth.likely_bytes) {
            self.core.refuse(write.ticket, kind, reason);
            return None;
        }
        victims::choose_for_write(&mut self.core, now, cost.growth.likely_bytes);
        let stamp_ms = stamp_ms.unwrap_or_else(|| self.core.log_time_ms(now));
        self.append_write(now, write, Proposal { stamp_ms, action })
    }

    /// Checks a request. Returns its action if it needs an entry, and otherwise starts or ends it.
    fn start_unless_write(&mut self, now: Now, pending: PendingRequest) -> Option<Action> {
        let PendingRequest { ticket, deadline, .. } = pending;
        let user = pending.claim.login.user;
        // A read is judged when it is served.
        let is_read = reads_of(&pending.request).is_some();
        if !is_read && let Err(denial) = pending.claim.check(self.core.users(), &pending.request) {
            self.core.reply(ticket, denial.into());
            return None;
        }
        match pending.request {
            Request::Run { batch, consistency, .. } if is_read => {
                self.streams.start_read(
                    &mut self.core,
                    ticket,
                    batch,
                    pending.claim,
                    consistency,
                    deadline,
                );
            }
            Request::Run { session: Some(stamp), .. }
                if !self.core.users().is_initial()
                    // A book of receipts serves all users of a node. No client knows its random id.
                    && Receipt::of(stamp).is_none()
                    && self.core.fsm.owner_of_session(stamp.session) != Some(user) =>
            {
                let reason = "the session is unknown, has expired, or is another user's";
                self.core.refuse(ticket, ErrorKind::SessionExpired, reason);
            }
            Request::Run { batch, session, .. } => {
                // The reply to a transaction is checked already. The state machine checks that to a
                // list of reads, but only against the limit of RESP.
                if batch.many().is_some()
                    && pending.claim.calls == Calls::Implied
                    && !session.is_some_and(|stamp| self.core.fsm.is_retry(stamp))
                    && let Err(error) =
                        self.core.fsm.check_answers(&batch, max_answer_bytes(Format::V1))
                {
                    self.core.reply(ticket, error);
                    return None;
                }
                match self.wall_clocks.check_deadlines(&self.core, now, &batch, session) {
                    Ok(()) => return Some(Action::Run { batch, session }),
                    Err(reason) => self.core.refuse(ticket, ErrorKind::Refused, &reason),
                }
            }
            Request::Usage(key) => {
                let reply = self.usage(now, &key);
                self.core.reply(ticket, reply);
            }
            Request::Backup(step) => {
                self.snapshots.backups.submit(&mut self.core, now, step, pending)
            }
            Request::OpenSession => return Some(Action::OpenSession(user)),
            Request::Secure(change) => {
                let user = self.core.users().get(user);
                let by = user
                    .filter(|_| pending.claim.calls != Calls::Exempt)
                    .map(|user| user.name.clone());
                return Some(Action::Secure { change, by });
            }
            Request::Configure(change) if self.core.fsm.memory_settings().is_none() => {
                self.memory.change_own(&mut self.core, change.memory);
                self.core.reply(ticket, Reply::Done);
            }
            Request::Configure(change) => return Some(Action::Configure(change)),
            Request::Shards(order) => match *order {
                Order::Change(change) => return Some(Action::Shard(Box::new(change))),
                _ => self.core.refuse(ticket, ErrorKind::Invalid, "every node answers that itself"),
            },
            _ => self.tasks.start(&self.core, now.time, pending),
        }
        None
    }

    /// Appends the entry of the batch with scripts that has just finished. No key is evicted for
    /// it now, because a script may have read that key.
    fn submit_script(
        &mut self,
        now: Now,
        &PendingRequest { ticket, deadline, .. }: &PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
        proposal: Proposal,
    ) {
        let Action::Scripted { batch, .. } = &proposal.action else {
            unreachable!("scripts propose nothing else")
        };
        let is_certain = batch.guards.is_empty();
        let entry = match self.wall_clocks.check_deadlines(&self.core, now, batch, None) {
            Ok(()) => self.append_write(now, Write { ticket, deadline, origin, cost }, proposal),
            Err(reason) => {
                self.core.refuse(ticket, ErrorKind::Refused, &reason);
                None
            }
        };
        self.scripts.end(&mut self.core, entry, is_certain);
    }

    /// Appends a write to the log. The client gets its reply when the entry is applied, or now if
    /// no entry is returned.
    fn append_write(&mut self, now: Now, write: Write, proposal: Proposal) -> Option<EntryId> {
        let Self { core, streams, .. } = self;
        let Write { ticket, deadline, origin, cost } = write;
        let Proposal { action, .. } = &proposal;
        let replies_early = mutants::on(Mutant::ReplyBeforeApply) && is_unconditional_set(action);
        let (entry, entry_bytes) = match core.append(origin, proposal).map_err(explain) {
            Ok(appended) => appended,
            Err((kind, reason)) => {
                core.refuse(ticket, kind, reason);
                return None;
            }
        };
        core.backlog.add(entry.index, now.time, cost);
        streams.open(ticket).last_write = entry;
        if replies_early {
            let answer = Answer::Stored { version: entry.index.0 };
            core.reply(ticket, Reply::Answers(vec![answer]));
            return Some(entry);
        }
        core.writes.insert(entry, PendingWrite { ticket, deadline, entry_bytes });
        Some(entry)
    }

    /// Ends the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) {
        self.streams.expire(&mut self.core, now);
        self.tasks.expire(&mut self.core, now);
        self.snapshots.backups.expire(&mut self.core, now);
    }

    /// Removes the oldest output.
    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.core.outputs.pop_front()
    }

    /// Whether this node executes the requests that were forwarded to the leader of this term. A
    /// node that refuses writes also refuses reads, because they may follow such a write.
    pub(crate) fn serves_as_leader(&self, term: Term) -> bool {
        let term =
            if mutants::on(Mutant::ForwardTermIgnored) { self.core.raft.term() } else { term };
        let leads = self.core.leads && self.core.raft.term() == term && !self.refuses_writes();
        let leads = if mutants::on(Mutant::ForwardedOn) { true } else { leads };
        leads && self.core.fault.is_none()
    }

    /// Whether the messages of a node are ignored, because its program is too old.
    pub(crate) fn ignores(&self, node: NodeId) -> bool {
        upgrade::cannot_read(&self.core, node, self.core.fsm.format())
    }

    /// Whether a message may be sent, given the program of its receiver.
    pub(crate) fn may_send(&self, to: NodeId, message: &PeerMessage) -> bool {
        upgrade::may_send(&self.core, to, message)
    }
}

/// Whether the reply to a write is known before it is applied.
fn is_unconditional_set(action: &Action) -> bool {
    let Action::Run { batch: Batch { guards, commands }, session: None } = action else {
        return false;
    };
    let is_unconditional =
        |command: &Command| matches!(command, Command::Set { condition: Condition::Always, .. });
    guards.is_empty() && commands.len() == 1 && commands.iter().all(is_unconditional)
}
