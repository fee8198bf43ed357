//! Appends an admitted write to the log, or starts a request that needs no entry.

use super::disk::{adds_data, check_disks, explain};
use super::own_removals::may_remove;
use super::prepare::Admission;
use super::transactions::MAX_IMPLIED_ANSWER_BYTES;
use super::victims;
use crate::acl::{AuthContext, Calls};
use crate::fsm::costs::forecast::Cost;
use crate::fsm::speculative::preview::dry_run;
use crate::fsm::{Action, Origin, Proposal};
use crate::raft::{EntryId, Time};
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{PendingRequest, batch_of, reads_of};
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::requests::writes::{Original, PendingWrite};
use crate::replica::group::speculation::scripts::ScriptEntry;
use crate::replica::group::time::log_clock::Now;
use crate::request::shards::dedup::WriteId;
use crate::request::shards::{Change, Order};
use crate::request::{Batch, Command, ErrorKind, Reply, Request};

/// A write that is admitted.
struct Write {
    ticket: Ticket,
    deadline: Time,
    /// The node that has forwarded it, if any.
    origin: Option<Origin>,
    cost: Cost,
    /// The auth context of its client, if this node would have to repeat the write.
    auth: Option<AuthContext>,
    /// The auth context of its client, if its entry reads keys.
    reader: Option<Box<AuthContext>>,
    /// Present if its request has scripts.
    scripts: Option<Scripts>,
    /// Whether its commands are separate writes of a pipeline.
    is_bundle: bool,
}

/// The parts of a write with scripts that its entry lacks.
struct Scripts {
    request: Box<Request>,
    omitted_reply: Option<Box<Reply>>,
}

impl Write {
    fn of(pending: &PendingRequest, origin: Option<Origin>, cost: Cost) -> Self {
        let &PendingRequest { ticket, deadline, .. } = pending;
        let auth = ticket.source().is_own_client().then(|| pending.auth.clone());
        let is_bundle = pending.auth.calls.is_bundle();
        Self { ticket, deadline, origin, cost, auth, reader: None, scripts: None, is_bundle }
    }
}

impl Group {
    /// Starts to execute a request that was just admitted. It ends with an output. The entry of
    /// a write names its `origin`.
    pub(super) fn propose(
        &mut self,
        now: Now,
        pending: PendingRequest,
        origin: Option<Origin>,
        admission: Admission,
    ) {
        match admission {
            Admission::Estimated(cost) => {
                self.start(now, pending, origin, cost, None);
            }
            Admission::Measured { cost, stamp_ms } => {
                // The write of a session may be a retry, which has no effect.
                let is_certain = matches!(&pending.request, Request::Run { batch, session: None, .. }
                    if dry_run::runs_as_tried(&self.core.fsm, batch));
                let entry = self.start(now, pending, origin, cost, Some(stamp_ms));
                self.speculation.finish(&mut self.core.proposals, entry, is_certain);
            }
            Admission::Scripted(entry) => self.propose_scripted(now, pending, origin, *entry),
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
        let mut write = Write::of(&pending, origin, cost);
        let writes_and_reads =
            |batch: &Batch| batch.is_write() && batch.commands.iter().any(Command::has_read_key);
        if batch_of(&pending.request).is_some_and(writes_and_reads) {
            write.reader = Some(Box::new(pending.auth.clone()));
        }

        let adds_data = adds_data(&pending.request, cost);
        let action = self.start_unless_write(now, pending)?;
        if let Err((kind, reason)) = check_disks(&self.core, now, adds_data) {
            self.core.refuse(write.ticket, kind, reason);
            return None;
        }

        victims::choose_for_write(&mut self.core, now, cost.growth.likely_bytes);
        let stamp_ms = stamp_ms.unwrap_or_else(|| self.core.log_time_ms(now));
        self.append_write(now, write, Proposal { stamp_ms, action })
    }

    /// Checks a request. Returns its action if it needs an entry, and otherwise starts or ends it.
    fn start_unless_write(&mut self, now: Now, pending: PendingRequest) -> Option<Action> {
        let ticket = pending.ticket;
        let user = pending.auth.login.user;
        // The permissions for a read are checked when it is served.
        if reads_of(&pending.request).is_some() {
            self.queues.start_read(&mut self.core.raft, pending);
            return None;
        }
        if let Err(denial) = pending.auth.check(self.core.users(), &pending.request) {
            self.core.reply(ticket, denial.into());
            return None;
        }

        match pending.request {
            // Once the cluster has users, only the user who has opened a session may write in it.
            // A stamp with a `WriteId` is exempt: a node has added it on behalf of any of its users,
            // and no client knows its random id.
            Request::Run { session: Some(stamp), .. }
                if !self.core.users().is_initial()
                    && WriteId::of(stamp).is_none()
                    && self.core.fsm.owner_of_session(stamp.session) != Some(user) =>
            {
                let reason = "the session is unknown, has expired, or is another user's";
                self.core.refuse(ticket, ErrorKind::SessionExpired, reason);
            }
            Request::Run { batch, session, .. } => {
                // A command on a long list of keys may return their values. The state machine checks
                // such a reply only against the limit of RESP. The other protocols, whose requests
                // have `Calls::Implied`, have a lower limit, which is checked here.
                if batch.many().is_some()
                    && pending.auth.calls == Calls::Implied
                    && !session.is_some_and(|stamp| self.core.fsm.is_retry(stamp))
                    && let Err(error) =
                        self.core.fsm.check_answers(&batch, MAX_IMPLIED_ANSWER_BYTES)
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
                let is_of_client = pending.auth.calls != Calls::Exempt;
                let author = self.core.users().get(user).filter(|_| is_of_client);
                let by = author.map(|author| author.name.clone());
                return Some(Action::Secure { change, by });
            }
            Request::Configure(change) => return Some(Action::Configure(change)),
            Request::Shards(order) => match *order {
                Order::Change(change) => return Some(Action::Shard(Box::new(change))),
                _ => self.core.refuse(ticket, ErrorKind::Invalid, "every node answers that itself"),
            },
            _ => self.tasks.start(&self.core.raft, now.time, pending),
        }
        None
    }

    /// Appends the entry of the batch with scripts that has just finished. No key is evicted for
    /// it now, because a script may have read that key.
    fn propose_scripted(
        &mut self,
        now: Now,
        pending: PendingRequest,
        origin: Option<Origin>,
        ScriptEntry { proposal, cost, omitted_reply }: ScriptEntry,
    ) {
        debug_assert!(origin.is_none() || omitted_reply.is_none(), "the origin needs the reply");
        let Action::Scripted { batch, .. } = &proposal.action else {
            unreachable!("scripts propose nothing else")
        };
        let is_certain = batch.guards.is_empty();
        let mut write = Write::of(&pending, origin, cost);
        write.scripts = Some(Scripts { request: Box::new(pending.request), omitted_reply });

        let entry = match self.wall_clocks.check_absolute_expiry(&self.core, now, batch, None) {
            Ok(()) => self.append_write(now, write, proposal),
            Err(reason) => {
                self.core.refuse(write.ticket, ErrorKind::Refused, &reason);
                None
            }
        };
        self.speculation.finish(&mut self.core.proposals, entry, is_certain);
    }

    /// Appends a write to the log. The client gets its reply when the entry is applied, or now if
    /// no entry is returned.
    fn append_write(&mut self, now: Now, write: Write, proposal: Proposal) -> Option<EntryId> {
        let Self { core, queues, .. } = self;
        let Write { ticket, deadline, origin, cost, auth, reader, scripts, is_bundle } = write;
        let seals_dedup_tables = matches!(&proposal.action, Action::Shard(change)
            if matches!(&**change, Change::Receipts(_, sealed) if !sealed.is_empty()));
        let changes_slots = matches!(&proposal.action, Action::Shard(change)
            if matches!(**change, Change::Link { .. } | Change::Map(..) | Change::Doubt(_)));
        let is_removal = may_remove(&proposal.action);

        let (entry, command) = match core.append(origin, proposal, is_bundle).map_err(explain) {
            Ok(appended) => appended,
            Err((kind, reason)) => {
                core.refuse(ticket, kind, reason);
                return None;
            }
        };

        if seals_dedup_tables {
            core.proposals.last_seal = entry;
        }
        if changes_slots {
            core.proposals.last_slot_change = entry;
        }
        core.capacity.backlog.add(entry.index, now.time, cost);

        let queue = queues.open(ticket);
        queue.last_write = entry;
        if is_removal {
            queue.last_removal = entry;
        }
        queues.last_appended = entry;

        let command_bytes = command.len();
        let (original, omitted_reply) = match scripts {
            Some(Scripts { request, omitted_reply }) => (Original::Scripts(request), omitted_reply),
            None => (Original::Entry(command), None),
        };
        let entry_bytes = command_bytes + omitted_reply.as_deref().map_or(0, Reply::size_bytes);

        // If another leader replaces the entry, this node has to repeat the write of its own
        // client. Only such a write has an `auth`, and keeps its original request.
        let original = auth.map(|auth| (original, auth));
        let write = PendingWrite { ticket, deadline, entry_bytes, original, reader, omitted_reply };
        core.proposals.writes.insert(entry, write);
        Some(entry)
    }
}
