//! Checks new requests, and starts those that this node executes.

use super::deadlines::is_committed;
use super::pending::{
    PendingRequest, TOO_MANY_PENDING, Wait, is_one_entry, is_retryable, reads_of,
};
use super::prepare::{Admission, Prepared, prepare};
use super::queues::ConnectionQueues;
use super::reads::Read;
use super::ticket::{Source, Ticket};
use super::writes::{Original, PendingWrite};
use crate::acl::{Calls, Claim, Users};
use crate::format::Format;
use crate::fsm::costs::forecast::Cost;
use crate::fsm::costs::preview::dry_run;
use crate::fsm::{Action, Origin, Proposal};
use crate::group::capacity::admission::{check_log, explain};
use crate::group::capacity::victims;
use crate::group::core::Core;
use crate::group::effects::Output;
use crate::group::group::Group;
use crate::group::members::upgrade;
use crate::group::messages::PeerMessage;
use crate::group::time::log_clock::Now;
use crate::raft::{EntryId, NodeId, Term, Time};
use crate::request::shards::Order;
use crate::request::shards::dedup::WriteId;
use crate::request::{Batch, Consistency, ErrorKind, Reply, Request, max_answer_bytes};

/// With less room for keys, eviction may fail to make room for several small writes at once.
const LEAST_EVICTABLE_BYTES: u64 = 8 << 20;

/// A write that is admitted.
struct Write {
    ticket: Ticket,
    deadline: Time,
    /// The node that has forwarded it, if any.
    origin: Option<Origin>,
    cost: Cost,
    /// The claim of its client, if this node would have to repeat the write.
    claim: Option<Claim>,
    /// Its batch, if that has scripts.
    scripts: Option<Box<Batch>>,
    /// Whether its commands are separate writes of a pipeline.
    is_bundle: bool,
}

impl Write {
    fn of(pending: &PendingRequest, origin: Option<Origin>, cost: Cost) -> Self {
        let &PendingRequest { ticket, deadline, .. } = pending;
        let claim = ticket.source().is_own_client().then(|| pending.claim.clone());
        let is_bundle = pending.claim.calls.is_bundle();
        Self { ticket, deadline, origin, cost, claim, scripts: None, is_bundle }
    }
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
            || bytes + self.queues.reads.bytes() >= self.core.config.max_pending_bytes;
        if is_full || self.tasks.is_too_many(request) {
            let reason = TOO_MANY_PENDING;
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
            Request::Promote { name } if name.is_empty() => {
                Err((ErrorKind::Invalid, "the name of the member to promote is missing".to_owned()))
            }
            Request::Found { .. } => {
                let reason = "this node isn't waiting to bootstrap a cluster: name a node that is";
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

    /// Whether a connection's last write is in the log, but has no reply yet.
    pub(crate) fn has_pending_write(&self, connection: u64) -> bool {
        self.pending_write_of(connection).is_some()
    }

    fn pending_write_of(&self, connection: u64) -> Option<EntryId> {
        let entry = self.queues.active.get(&connection)?.last_write;
        let write = self.core.writes.get(entry)?;
        (write.ticket.connection == connection).then_some(entry)
    }

    /// Whether this node has appended a connection's last write in a term in which it no longer
    /// leads, and doesn't know yet whether another entry will replace it.
    pub(super) fn has_write_of_former_term(&self, ticket: Ticket) -> bool {
        let core = &self.core;
        // Applying the first entry of a term settles the writes of all earlier ones.
        if !core.writes.has_own() || (core.leads && core.applied.term == core.raft.term()) {
            return false;
        }
        self.pending_write_of(ticket.connection).is_some_and(|entry| {
            let is_current = core.leads && entry.term == core.raft.term();
            !is_current && !is_committed(&core.raft, entry)
        })
    }

    /// Whether a connection's pending reads can be forwarded ahead of its next request. They have
    /// to be the newest reads on this node. No write may be pending, because a former leader can
    /// still have one here that was sent after the reads.
    pub(super) fn can_take_back_reads(&self, ticket: Ticket) -> bool {
        let (writes, reads) = (&self.core.writes, &self.queues.reads);
        let count = self.queues.pending_reads(ticket) as usize;
        count == 0 || (writes.is_empty() && reads.are_last(ticket.connection, count))
    }

    /// Removes the pending reads before a request that has to be forwarded.
    pub(crate) fn take_back_reads(&mut self, ticket: Ticket) -> Vec<PendingRequest> {
        let queue = self.queues.active.get_mut(&ticket.connection);
        let count = queue.map_or(0, |queue| std::mem::take(&mut queue.pending_reads));
        self.queues.reads.take_last(count as usize).into_iter().map(Read::into_forward).collect()
    }

    /// Removes the waiting reads of this node's open connections, in order.
    pub(crate) fn take_back_all_reads(&mut self) -> Vec<PendingRequest> {
        // A former leader can still have a write that was sent after the reads.
        if !self.core.writes.is_empty() {
            return Vec::new();
        }
        let ConnectionQueues { reads, active, .. } = &mut self.queues;
        let is_open =
            |connection| Source::of(connection).is_own_client() && active.contains_key(&connection);
        let mut reads = reads.take(|read| is_open(read.ticket.connection));
        reads.sort_by_key(|read| read.ticket);
        reads.iter().for_each(|read| self.queues.forget_read(&self.core, read.ticket));
        reads.into_iter().map(Read::into_forward).collect()
    }

    /// Makes this node learn of the leader's first commit at once, not with the next heartbeat.
    pub(crate) fn ask_for_commit_index(&mut self) {
        self.core.raft.read();
    }

    /// Notes that a request has seen this entry on the leader. Later reads of its connection wait
    /// for the entry.
    pub(crate) fn note_seen(&mut self, ticket: Ticket, entry: EntryId) {
        if entry > self.core.applied {
            self.lag.on_leader_reply(&self.core, entry.index);
            let queue = self.queues.open(ticket);
            queue.last_write = queue.last_write.max(entry);
        }
    }

    /// Prepares the entry of a request that this node executes, if it needs one.
    pub(super) fn prepare_entry(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
    ) -> Result<Prepared, Wait> {
        if !is_one_entry(&pending.request) {
            return Ok(Prepared::Admitted(Admission::Estimated(Cost::NOTHING)));
        }
        if let Request::Run { batch, .. } = &pending.request
            && batch.many().is_some_and(|many| self.core.draft.prepare(many.list()))
        {
            return Err(Wait::LargeEntry);
        }
        if self.scripts.blocks(pending.ticket) {
            return Err(Wait::Script);
        }
        let script_reply = self.script_reply(now, pending);
        let prepared = prepare(&mut self.core, &mut self.scripts, now, pending, script_reply);
        self.confirm_kept_reply(pending);
        prepared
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

    /// Whether a queued request holds back other writes, for its scripts or its dry run.
    pub(crate) fn is_running(&self, ticket: Ticket) -> bool {
        self.scripts.is_running() && !self.scripts.blocks(ticket)
    }

    /// Whether a request is a write that can't proceed in this turn, because of other requests'
    /// scripts.
    pub(crate) fn waits_for_scripts(&self, pending: &PendingRequest) -> bool {
        let has_to_wait = match self.scripts.is_running() {
            true => self.scripts.blocks(pending.ticket),
            false => self.scripts.is_turn_full(),
        };
        // A long list of keys has to be offered in every turn, or its draft is given up.
        let has_draft =
            matches!(&pending.request, Request::Run { batch, .. } if batch.many().is_some());
        has_to_wait && self.core.leads && is_one_entry(&pending.request) && !has_draft
    }

    /// Notes that the router is about to try all queued requests again, in their order.
    pub(crate) fn begin_retries(&mut self) {
        self.core.backlog.wanted_bytes = None;
    }

    /// Whether the queued requests have to wait for the next turn, because scripts took this one.
    pub(crate) fn is_turn_full(&self) -> bool {
        self.scripts.is_turn_full()
    }

    /// Starts an empty linearizable read, which is never forwarded. It ends with an [`Output`].
    pub(crate) fn catch_up(&mut self, ticket: Ticket, deadline: Time) {
        let (batch, level) = (Batch::default(), Consistency::Linearizable);
        self.queues.start_read(&mut self.core, ticket, batch, Claim::OF_NODE, level, deadline);
    }

    /// Starts to execute a request that was just admitted. It ends with an [`Output`]. The entry of
    /// a write names its `origin`.
    pub(super) fn submit(
        &mut self,
        now: Now,
        pending: PendingRequest,
        origin: Option<Origin>,
        admission: Admission,
    ) {
        match admission {
            Admission::Estimated(cost) => _ = self.start(now, pending, origin, cost, None),
            Admission::Tried { cost, stamp_ms } => {
                // The write of a session may be a retry, which has no effect.
                let is_certain = matches!(&pending.request, Request::Run { batch, session: None, .. }
                    if dry_run::runs_as_tried(&self.core.fsm, batch));
                let entry = self.start(now, pending, origin, cost, Some(stamp_ms));
                self.scripts.end(&mut self.core, entry, is_certain);
            }
            Admission::Scripted { cost, proposal } => {
                self.submit_script(now, pending, origin, cost, *proposal);
            }
        }
    }

    /// Starts a request without scripts. A write has this cost, and gets `stamp_ms` if it has had a
    /// dry run. Returns the entry, if the request has one now.
    fn start(
        &mut self,
        now: Now,
        pending: PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
        stamp_ms: Option<u64>,
    ) -> Option<EntryId> {
        let write = Write::of(&pending, origin, cost);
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
        // The permissions for a read are checked when it is served.
        let is_read = reads_of(&pending.request).is_some();
        if !is_read && let Err(denial) = pending.claim.check(self.core.users(), &pending.request) {
            self.core.reply(ticket, denial.into());
            return None;
        }
        match pending.request {
            Request::Run { batch, consistency, .. } if is_read => {
                self.queues.start_read(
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
                    // A deduplication table serves all users of a node. No client knows its random
                    // id.
                    && WriteId::of(stamp).is_none()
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
                match self.wall_clocks.check_absolute_expiry(&self.core, now, &batch, session) {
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
        pending: PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
        proposal: Proposal,
    ) {
        let Action::Scripted { batch, .. } = &proposal.action else {
            unreachable!("scripts propose nothing else")
        };
        let is_certain = batch.guards.is_empty();
        let mut write = Write::of(&pending, origin, cost);
        if let Request::Run { batch, .. } = pending.request {
            write.scripts = Some(Box::new(batch));
        }
        let entry = match self.wall_clocks.check_absolute_expiry(&self.core, now, batch, None) {
            Ok(()) => self.append_write(now, write, proposal),
            Err(reason) => {
                self.core.refuse(write.ticket, ErrorKind::Refused, &reason);
                None
            }
        };
        self.scripts.end(&mut self.core, entry, is_certain);
    }

    /// Appends a write to the log. The client gets its reply when the entry is applied, or now if
    /// no entry is returned.
    fn append_write(&mut self, now: Now, write: Write, proposal: Proposal) -> Option<EntryId> {
        let Self { core, queues, .. } = self;
        let Write { ticket, deadline, origin, cost, claim, scripts, is_bundle } = write;
        let (entry, command) = match core.append(origin, proposal, is_bundle).map_err(explain) {
            Ok(appended) => appended,
            Err((kind, reason)) => {
                core.refuse(ticket, kind, reason);
                return None;
            }
        };
        core.backlog.add(entry.index, now.time, cost);
        queues.open(ticket).last_write = entry;
        queues.last_appended = entry;
        let entry_bytes = command.len();
        let original = scripts.map_or(Original::Entry(command), Original::Scripts);
        let original = claim.map(|claim| (original, claim));
        core.writes.insert(entry, PendingWrite { ticket, deadline, entry_bytes, original });
        Some(entry)
    }

    /// Ends the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) {
        self.queues.expire(&mut self.core, now);
        self.tasks.expire(&mut self.core, now);
        self.snapshots.backups.expire(&mut self.core, now);
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.core.outputs.is_empty()
    }

    /// Removes the oldest output.
    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.core.outputs.pop_front()
    }

    /// Whether this node executes the requests that were forwarded to the leader of this term. A
    /// node that refuses writes also refuses reads, because they may follow such a write.
    pub(crate) fn serves_as_leader(&self, term: Term) -> bool {
        let leads = self.core.leads && self.core.raft.term() == term && !self.refuses_writes();
        leads && self.core.fault.is_none()
    }

    /// Whether the messages of a node are ignored, because its version is too old.
    pub(crate) fn ignores(&self, node: NodeId) -> bool {
        upgrade::cannot_read(&self.core, node, self.core.fsm.format())
    }

    /// Whether a message may be sent, given the version of its receiver.
    pub(crate) fn may_send(&self, to: NodeId, message: &PeerMessage) -> bool {
        upgrade::may_send(&self.core, to, message)
    }
}
