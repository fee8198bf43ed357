//! Applies an entry, at once or in parts.
//!
//! An entry with thousands of commands would keep a node from answering heartbeats. So the caller
//! limits the work of one call, and calls again until the entry is finished. Meanwhile the store
//! has a part of the entry's writes, which no client and no other node may see:
//!
//! - The caller applies no other entry, answers no query and begins no snapshot. A snapshot that
//!   was begun earlier continues.
//! - The applied index, the state hash, the number of keys and the memory stay as they were before
//!   the entry, so they are still the same on all nodes.
//! - Log time, the next expiry time, [`Fsm::find`], [`Fsm::choose`] and the estimates for new
//!   writes do follow the store. They decide only what a leader proposes, not what an entry does.

use super::data::hasher::Hasher;
use super::entries::command::{Action, Proposal};
use super::execution::call::ROW_COST_BYTES;
use super::execution::execute::{COMMAND_COST_BYTES, Execution, ExecutionState};
use super::execution::job::{Job, LongCall};
use super::sessions::SessionDecision;
use super::state::{Exchange, Fsm, MAX_EXPIRED_PER_ENTRY, Unfinished};
use crate::request::bytes::decode_reply;
use crate::request::event::Event;
use crate::request::notification::Classes;
use crate::request::shards::{Change, UNREACHABLE, elsewhere};
use crate::request::{
    Answer, Batch, Command, ErrorKind, Reply, SecurityChange, SessionStamp, SettingsChange,
    TOO_LARGE_TO_SEND,
};
use crate::util::encoding::Reader;
use crate::util::format::{Format, Secret};

impl Fsm {
    /// Applies a whole entry with a command. Panics if `index` isn't the next one.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> Reply {
        self.apply_part(index, proposal, usize::MAX).expect("without a limit, there is no pause")
    }

    /// Begins or continues an entry with a command, until the work reaches `max_bytes`; see
    /// [`Fsm::last_work_bytes`]. If there is no reply yet, call this again with the same entry,
    /// after running the job of [`Fsm::take_job`] if there is one.
    pub fn apply_part(
        &mut self,
        index: u64,
        proposal: &Proposal,
        max_bytes: usize,
    ) -> Option<Reply> {
        assert_eq!(index, self.applied + 1, "entries are applied in order, without gaps");

        let reply = match &proposal.action {
            // The entry continues after a pause. Its first part has checked the shard and the session.
            Action::Run { batch, .. } if self.is_applying() => {
                self.last_work_bytes = 0;
                self.run(index, batch, None, max_bytes)?
            }
            Action::Run { batch, session } => {
                self.unfinished = may_pause(batch)
                    .then(|| self.begin_entry(ExecutionState::of_batch(index, self.format)));
                self.advance_log_time(proposal.stamp_ms);

                // A shard refuses a batch that needs data which it doesn't serve.
                let refuses = self.refuses(batch);
                match session {
                    _ if refuses => elsewhere(),
                    None => self.run(index, batch, None, max_bytes)?,
                    Some(stamp) => self.run_once(index, batch, *stamp, max_bytes)?,
                }
            }
            Action::Scripted { batch, reply, seed, write_id } => {
                self.last_work_bytes = 0;
                let start = || ExecutionState::of_script(*seed);
                if !self.is_applying() {
                    self.unfinished = may_pause(batch).then(|| self.begin_entry(start()));
                    self.advance_log_time(proposal.stamp_ms);
                }

                // The script has run on the leader, and the batch only repeats its writes. So the client
                // gets the reply that is stored in the entry, and not the answers of the batch.
                let reply = match self.run_from(start, index, batch, None, max_bytes)? {
                    Reply::GuardFailed => Reply::GuardFailed,
                    _ => decode_reply(&mut Reader::new(reply.clone())).unwrap_or_else(|_| {
                        Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned())
                    }),
                };

                if let Some(stamp) = write_id {
                    self.record_script(index, *stamp, &reply);
                }
                reply
            }
            Action::Secure { change, .. } => {
                self.advance_log_time(proposal.stamp_ms);
                self.change_users(index, change)
            }
            Action::Tick => {
                self.advance_log_time(proposal.stamp_ms);
                Reply::Done
            }
            Action::SetWallOffset(offset_ms) => {
                self.advance_log_time_if_used(proposal.stamp_ms);
                self.wall_offset_ms = *offset_ms;
                Reply::Done
            }
            Action::UpdateMemory(new) => {
                self.advance_log_time_if_used(proposal.stamp_ms);
                self.memory_settings =
                    Some(self.memory_settings.map_or(*new, |old| old.updated(*new)));
                Reply::Done
            }
            Action::Configure(change) => {
                self.advance_log_time(proposal.stamp_ms);
                self.configure(*change)
            }
            Action::Shard(change) => {
                self.apply_shard_change(proposal.stamp_ms, change, max_bytes)?
            }
            Action::OpenSession(user) => {
                self.advance_log_time(proposal.stamp_ms);
                self.open_session(index, *user)
            }
        };

        // A shard has to remember the highest id that has ended, to tell ended sessions from new ones.
        let has_ended_sessions = self.sessions.ended > 0;
        if has_ended_sessions {
            self.store_horizon();
        }
        self.applied = index;
        self.unfinished = None;
        Some(reply)
    }

    /// Begins or continues an entry that changes the shard. Returns `None` if it pauses.
    fn apply_shard_change(
        &mut self,
        stamp_ms: u64,
        change: &Change,
        max_bytes: usize,
    ) -> Option<Reply> {
        self.last_work_bytes = 0;
        if !self.is_applying() {
            self.unfinished = Some(self.begin_entry(ExecutionState::default()));
            match change {
                Change::Port(..) => self.advance_log_time_if_used(stamp_ms),
                _ => self.advance_log_time(stamp_ms),
            }
        }

        self.change_shard(change, max_bytes)
    }

    fn open_session(&mut self, index: u64, user: u64) -> Reply {
        if let Some(own) = self.shard_state() {
            // The ids of all sessions come from the first shard.
            if !own.is_first() {
                return elsewhere();
            }
            // A first shard that was rolled back would hand out ids that other shards still know.
            if own.marks.doubt.is_some() {
                return Reply::Error(ErrorKind::Refused, UNREACHABLE.to_owned());
            }
        }

        let limits = &self.limits.sessions;
        let session = self.serial_at(index);
        self.sessions.open(session, index, user, self.log_time_ms, limits, self.format);
        Reply::SessionOpened { session }
    }

    fn begin_entry(&self, progress: ExecutionState) -> Unfinished {
        let totals = self.store.totals();
        Unfinished {
            hash_before: self.contents_hash_with(totals.hash),
            keys_before: totals.keys,
            size_before: self.size(),
            events_before: self.store.events.count(),
            progress,
            exchange: Exchange::default(),
            record_as: None,
        }
    }

    /// Takes the job that the partly applied entry has begun to wait for.
    pub fn take_job(&mut self) -> Option<Box<Job>> {
        self.unfinished.as_mut()?.progress.long_call.as_mut()?.take_job()
    }

    /// Whether an entry can't continue before [`Fsm::finish_job`].
    pub fn awaits_job(&self) -> bool {
        let state = self.unfinished.as_ref().and_then(|entry| entry.progress.long_call.as_ref());
        matches!(state, Some(LongCall::Running))
    }

    /// Takes back the last job after it has run. A state from a snapshot ignores it.
    pub fn finish_job(&mut self, job: Box<Job>) {
        if self.awaits_job()
            && let Some(entry) = &mut self.unfinished
        {
            entry.progress.long_call = Some(LongCall::Finished(job));
        }
    }

    /// Starts or stops recording events.
    pub fn listen(&mut self, listens: bool) {
        let events = &mut self.store.events.0;
        if listens {
            events.get_or_insert_default();
        } else {
            *events = None;
        }
    }

    /// Sets the keyspace notifications that are recorded in addition to those of the cluster.
    pub(crate) fn set_own_classes(&mut self, classes: Classes) {
        self.store.own_classes = classes;
    }

    /// Sets whether the events leave out the changed keys, each of which costs an allocation.
    pub fn omit_changes(&mut self, omits: bool) {
        self.store.omits_changes = omits;
    }

    /// Sets whether memory is so scarce that items are compacted early, at the cost of slower writes.
    pub(crate) fn set_tight(&mut self, is_tight: bool) {
        self.store.is_tight = is_tight;
    }

    /// Removes the events of the finished entries.
    pub fn take_events(&mut self) -> Vec<Event> {
        let finished =
            self.unfinished.as_mut().map(|entry| std::mem::take(&mut entry.events_before));
        let Some(events) = &mut self.store.events.0 else { return Vec::new() };
        match finished {
            Some(count) => events.drain(..count.min(events.len())).collect(),
            None => std::mem::replace(events, Vec::with_capacity(events.len().min(1024))),
        }
    }

    /// The number of finished commands of the entry that is applied in part, if there is one. If
    /// the next command is a `Many`, the second number is the offset in its list.
    pub fn finished_commands(&self) -> Option<(usize, usize)> {
        let lists = &self.unfinished.as_ref()?.progress.lists;
        let mut outermost_first = lists.iter().rev().map(|&(finished, _)| finished);
        let in_batch = outermost_first.next()?;
        let in_next_command = outermost_first.next().unwrap_or(0);
        Some((in_batch, in_next_command))
    }

    /// Applies an entry without a command, such as a change of the members. It only advances the
    /// index. Panics if `index` isn't the next one.
    pub fn apply_non_command(&mut self, index: u64) {
        assert_eq!(index, self.applied + 1, "entries are applied in order, without gaps");
        self.applied = index;
        self.last_work_bytes = 0;
        self.last_expired_count = 0;
        self.last_expired_members = 0;
        self.last_evicted_scripts = 0;
    }

    /// Applies the entry that sets the cluster format and, in a new cluster, its secret. Panics if
    /// `index` isn't the next one.
    pub fn apply_format(&mut self, index: u64, format: Format, secret: Option<Secret>) {
        self.apply_non_command(index);
        self.format = format;
        if secret.is_some() {
            self.store.set_hasher(Hasher::new(secret));
        }
    }

    fn change_users(&mut self, index: u64, change: &SecurityChange) -> Reply {
        // A change encodes and hashes all users.
        let count_before = self.users.iter().len();
        self.last_work_bytes += self.users.size_bytes() + count_before * COMMAND_COST_BYTES;

        match self.users.changed_in(self.format, index, change) {
            Ok(users) => self.users = users.into(),
            Err(reason) => return Reply::Error(ErrorKind::Invalid, reason),
        }

        let removed = count_before.saturating_sub(self.users.iter().len());
        Reply::Answers(vec![Answer::Integer(removed as i64)])
    }

    fn configure(&mut self, change: SettingsChange) -> Reply {
        let Some(settings) = &mut self.memory_settings else {
            let reason = "the cluster has no memory settings yet, not applied: retry later";
            return Reply::Error(ErrorKind::Busy, reason.to_owned());
        };
        settings.values = settings.values.changed(change.memory);
        self.election_timeout = change.election_timeout.or(self.election_timeout);
        Reply::Done
    }

    /// Advances log time unless it is 0, which shows that no client has ever written.
    fn advance_log_time_if_used(&mut self, stamp_ms: u64) {
        if self.log_time_ms > 0 {
            self.advance_log_time(stamp_ms);
        }
    }

    /// Advances log time, and removes some of the keys and sessions that have expired.
    fn advance_log_time(&mut self, stamp_ms: u64) {
        self.set_base_at_first_write(stamp_ms);
        self.log_time_ms = self.log_time_ms.max(stamp_ms);

        let now_ms = self.log_time_ms.saturating_sub(self.store.grace_ms);
        self.last_expired_count = self.store.remove_due(now_ms, MAX_EXPIRED_PER_ENTRY);
        let version = self.version_at(self.applied + 1);
        let members =
            self.store.remove_due_members(now_ms, version, MAX_EXPIRED_PER_ENTRY, self.format);
        self.last_expired_members = members;
        let ids = self.store.remove_due_ids(now_ms, MAX_EXPIRED_PER_ENTRY, self.format);
        self.last_evicted_scripts = 0;

        // This comes only now, because the client of the entry hasn't caused these removals.
        if let writer @ Some(_) = self.store.writer {
            self.store.events.emit(|| Event::Writer(writer));
        }
        self.last_work_bytes = (self.last_expired_count + members + ids) * COMMAND_COST_BYTES;

        self.sessions.remove_idle(self.log_time_ms, MAX_EXPIRED_PER_ENTRY, &self.limits.sessions);
    }

    /// Begins a write of a session, unless it is a retry.
    fn run_once(
        &mut self,
        index: u64,
        batch: &Batch,
        stamp: SessionStamp,
        max_bytes: usize,
    ) -> Option<Reply> {
        let error = |kind, reason: &str| Some(Reply::Error(kind, reason.to_owned()));
        let decision = self.sessions.decide(stamp, index, self.log_time_ms, &self.limits.sessions);
        let record_as = match decision {
            SessionDecision::Execute => Some(stamp),
            SessionDecision::Repeat(reply) => return Some(reply),
            SessionDecision::Expired => {
                return error(ErrorKind::SessionExpired, "the session is unknown or has expired");
            }
            SessionDecision::OutcomeUnknown(reason) => return error(ErrorKind::Unknown, reason),
        };
        self.run(index, batch, record_as, max_bytes)
    }

    /// Stores the reply of a script in its deduplication table. The leader has checked that the
    /// table isn't sealed. If it has expired since, the entry still has its effect, because later
    /// scripts have seen that.
    fn record_script(&mut self, index: u64, stamp: SessionStamp, reply: &Reply) {
        let limits = &self.limits.sessions;

        // This marks the table as used. One that is idle already can still be sealed, and must then
        // list the script.
        self.sessions.decide(stamp, index, self.log_time_ms, limits);
        if self.sessions.accepts_write_id(stamp) {
            self.sessions.record(stamp, reply, limits, self.format);
        }
    }

    /// Begins or continues a batch. The first call says for which write the reply is recorded.
    fn run(
        &mut self,
        index: u64,
        batch: &Batch,
        record_as: Option<SessionStamp>,
        max_bytes: usize,
    ) -> Option<Reply> {
        self.run_from(ExecutionState::default, index, batch, record_as, max_bytes)
    }

    /// Does the same. A batch that can't pause begins with the state that `start` returns.
    fn run_from(
        &mut self,
        start: impl FnOnce() -> ExecutionState,
        index: u64,
        batch: &Batch,
        mut record_as: Option<SessionStamp>,
        max_bytes: usize,
    ) -> Option<Reply> {
        let version = self.version_at(index);
        let mut execution =
            Execution::new(&mut self.store, self.log_time_ms, self.wall_offset_ms, version);
        execution.format = self.format;
        if let Some(entry) = &mut self.unfinished {
            execution.progress = std::mem::take(&mut entry.progress);
            execution.max_work_bytes = max_bytes;
            execution.short_rows = max_bytes / ROW_COST_BYTES;
            record_as = record_as.or(entry.record_as);
        } else {
            execution.progress = start();
        }

        let reply = execution.run(batch);
        self.last_work_bytes += execution.work_bytes;
        self.last_expired_count += execution.expired_keys;
        self.last_evicted_scripts += execution.evicted_scripts;

        if let Some(entry) = &mut self.unfinished {
            entry.progress = execution.progress;
            entry.record_as = record_as;
        }
        if let (Some(reply), Some(stamp)) = (&reply, record_as) {
            self.sessions.record(stamp, reply, &self.limits.sessions, self.format);
        }
        reply
    }
}

/// Whether a batch has a place to pause at. Most have one simple command, and need no preparation.
fn may_pause(batch: &Batch) -> bool {
    let is_long = |command: &Command| {
        command.parts() > 1
            || matches!(command, Command::Clear { .. } | Command::Many(_) | Command::Call(_))
    };
    batch.commands.len() > 1 || batch.commands.iter().any(is_long)
}
