//! Appends an admitted write to the log.

use super::disk::{adds_data, check_disks, explain};
use super::own_removals::may_remove;
use super::prepare::Admission;
use super::pressure;
use super::transactions::MAX_IMPLIED_ANSWER_BYTES;
use super::victims;
use crate::acl::{AuthContext, Calls};
use crate::fsm::costs::forecast::Cost;
use crate::fsm::speculative::preview::dry_run;
use crate::fsm::{Action, Origin, Proposal};
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{Appended, NotTaken, PendingRequest, StageResult};
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::requests::writes::PendingWrite;
use crate::replica::group::speculation::scripts::ScriptEntry;
use crate::replica::group::time::log_clock::Now;
use crate::request::shards::Change;
use crate::request::shards::dedup::WriteId;
use crate::request::{Command, ErrorKind, Reply, Request};

/// A write that is admitted.
pub(super) struct Write {
    ticket: Ticket,
    /// The node that has forwarded it, if any.
    origin: Option<Origin>,
    cost: Cost,
    /// The auth context of its client, if its entry reads keys.
    reader: Option<Box<AuthContext>>,
    /// The reply of its scripts, if its entry has an empty one in its place.
    omitted_reply: Option<Box<Reply>>,
    /// Whether its commands are separate writes of a pipeline.
    is_bundle: bool,
}

impl Write {
    fn of(pending: &PendingRequest, origin: Option<Origin>, cost: Cost) -> Self {
        let is_bundle = pending.auth.calls.is_bundle();
        Self { ticket: pending.ticket, origin, cost, reader: None, omitted_reply: None, is_bundle }
    }
}

impl Group {
    /// Appends a batch that was just admitted. Its entry names its `origin`.
    #[inline]
    pub(super) fn propose(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        origin: Option<Origin>,
        admission: Admission,
    ) -> StageResult<Appended> {
        let (result, is_certain) = match admission {
            Admission::Estimated(cost) => {
                return self.propose_batch(now, pending, origin, cost, None);
            }
            Admission::Measured { cost, stamp_ms } => {
                // The write of a session may be a retry, which has no effect.
                let is_certain = matches!(&pending.request, Request::Run { batch, session: None, .. }
                    if dry_run::runs_as_tried(&self.core.fsm, batch));
                (self.propose_batch(now, pending, origin, cost, Some(stamp_ms)), is_certain)
            }
            Admission::Scripted(entry) => {
                let is_certain = matches!(&entry.proposal.action, Action::Scripted { batch, .. }
                    if batch.guards.is_empty());
                (self.propose_scripted(now, pending, origin, *entry), is_certain)
            }
        };

        let entry = result.as_ref().ok().map(|appended| appended.entry);
        self.speculation.finish(&mut self.core.proposals, entry, is_certain);
        result
    }

    /// Moves a batch without scripts into an entry. It gets `stamp_ms` if it has had a dry run.
    fn propose_batch(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
        stamp_ms: Option<u64>,
    ) -> StageResult<Appended> {
        self.check_permission(pending)?;
        self.check_batch(now, pending)?;
        let mut write = self.check_write(now, pending, origin, cost)?;

        // The entry has all of the request, so this node needs no second copy.
        let Request::Run { batch, session, .. } =
            std::mem::replace(&mut pending.request, Request::Ping)
        else {
            unreachable!("the caller has found a batch")
        };
        if batch.commands.iter().any(Command::has_read_key) {
            write.reader = Some(Box::new(pending.auth.clone()));
        }

        let stamp_ms = stamp_ms.unwrap_or_else(|| self.core.log_time_ms(now));
        self.append_write(now, write, Action::Run { batch, session }, stamp_ms)
    }

    /// Checks the session of a batch, the size of its reply and its expiry times.
    #[inline]
    fn check_batch(&mut self, now: Now, pending: &PendingRequest) -> StageResult {
        let Request::Run { batch, session, .. } = &pending.request else { return Ok(()) };
        let core = &self.core;

        // Once the cluster has users, only the user who has opened a session may write in it. A stamp
        // with a `WriteId` is exempt: a node has added it on behalf of any of its users, and no client
        // knows its random id.
        if let &Some(stamp) = session
            && !core.users().is_initial()
            && WriteId::of(stamp).is_none()
            && core.fsm.owner_of_session(stamp.session) != Some(pending.auth.login.user)
        {
            let reason = "the session is unknown, has expired, or is another user's";
            return Err(NotTaken::error(ErrorKind::SessionExpired, reason));
        }

        // A command on a long list of keys may return their values. The state machine checks such a
        // reply only against the limit of RESP. The other protocols, whose requests have
        // `Calls::Implied`, have a lower limit, which is checked here.
        if batch.many().is_some()
            && pending.auth.calls == Calls::Implied
            && !session.is_some_and(|stamp| core.fsm.is_retry(stamp))
        {
            core.fsm.check_answers(batch, MAX_IMPLIED_ANSWER_BYTES)?;
        }

        let expiry = self.wall_clocks.check_absolute_expiry(core, now, batch, *session);
        expiry.map_err(|reason| NotTaken::error(ErrorKind::Refused, reason))
    }

    /// Checks that a majority has disk space for a write without scripts, and evicts keys for it.
    #[inline]
    pub(super) fn check_write(
        &mut self,
        now: Now,
        pending: &PendingRequest,
        origin: Option<Origin>,
        cost: Cost,
    ) -> StageResult<Write> {
        let disks = check_disks(&self.core, now, adds_data(&self.core, &pending.request, cost));
        disks.map_err(|(kind, reason)| NotTaken::error(kind, reason))?;

        victims::choose_for_write(&mut self.core, now, cost.growth.likely_bytes);
        Ok(Write::of(pending, origin, cost))
    }

    /// Appends the entry of the batch with scripts that has just finished. No key is evicted for
    /// it now, because a script may have read that key.
    fn propose_scripted(
        &mut self,
        now: Now,
        pending: &PendingRequest,
        origin: Option<Origin>,
        ScriptEntry { proposal, cost, omitted_reply }: ScriptEntry,
    ) -> StageResult<Appended> {
        debug_assert!(origin.is_none() || omitted_reply.is_none(), "the origin needs the reply");
        let Action::Scripted { batch, .. } = &proposal.action else {
            unreachable!("scripts propose nothing else")
        };
        let expiry = self.wall_clocks.check_absolute_expiry(&self.core, now, batch, None);
        expiry.map_err(|reason| NotTaken::error(ErrorKind::Refused, reason))?;

        // The entry doesn't show where a script ends, so `cached rewind` must not stop within it.
        let write = Write { omitted_reply, is_bundle: false, ..Write::of(pending, origin, cost) };
        self.append_write(now, write, proposal.action, proposal.stamp_ms)
    }

    /// Appends a write to the log. It ends with an output when its entry is applied or replaced.
    pub(super) fn append_write(
        &mut self,
        now: Now,
        write: Write,
        action: Action,
        stamp_ms: u64,
    ) -> StageResult<Appended> {
        let core = &mut self.core;
        let Write { ticket, origin, cost, reader, omitted_reply, is_bundle } = write;
        let seals_dedup_tables = matches!(&action, Action::Shard(change)
            if matches!(&**change, Change::Receipts(_, sealed) if !sealed.is_empty()));
        let changes_slots = matches!(&action, Action::Shard(change)
            if matches!(**change, Change::Link { .. } | Change::Map(..) | Change::Doubt(_)));
        let is_removal = may_remove(&action);
        let has_request = matches!(action, Action::Run { .. });

        let appended =
            core.append(origin, Proposal { stamp_ms, action }, is_bundle).map_err(explain);
        let (entry, command) = appended.map_err(|(kind, reason)| NotTaken::error(kind, reason))?;

        if seals_dedup_tables {
            core.proposals.last_seal = entry;
        }
        if changes_slots {
            core.proposals.last_slot_change = entry;
        }
        core.proposals.last_write = entry;
        core.capacity.backlog.add(entry.index, now.time, cost);
        core.capacity.pressure.has_writes |= pressure::adds_data(cost);

        let entry_bytes = command.len() + omitted_reply.as_deref().map_or(0, Reply::size_bytes);
        let write = PendingWrite { ticket, entry_bytes, reader, omitted_reply };
        core.proposals.writes.insert(entry, write);
        Ok(Appended { entry, command: has_request.then_some(command), is_removal })
    }
}
