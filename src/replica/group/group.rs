//! The group itself: it passes each input to the part that handles it, and has the steps of a turn.

use super::admission::victims;
use super::auth::key_rotation;
use super::auth::passwords::Passwords;
use super::capacity::backlog::Backlog;
use super::capacity::headroom;
use super::capacity::settings::Memory;
use super::config::Config;
use super::core::Core;
use super::effects::{CanWait, Effects, GroupInput, GroupOutput, RunEvent};
use super::integrity::clone_check::ProcessInstances;
use super::integrity::rollback_check::RollbackCheck;
use super::integrity::state_check::StateChecks;
use super::member_reports::MemberReports;
use super::members::lag::{self, Lag};
use super::members::replacement::Replacements;
use super::members::stopping::Stopping;
use super::members::tasks::Tasks;
use super::members::{memory_reports, migrate, removal, upgrade};
use super::messages::{GroupMessage, MemberReport, PeerMessage};
use super::requests::apply::{Applier, Pass, Stop};
use super::requests::interests::Interests;
use super::requests::read_state::Reads;
use super::requests::start_progress::StartProgress;
use super::snapshots::jobs::SnapshotInfo;
use super::snapshots::transfer::Snapshots;
use super::speculation::running::Speculation;
use super::time::log_clock::Now;
use super::time::offset::WallClocks;
use super::time::ticks;
use crate::fsm::Fsm;
use crate::raft::{EntryId, Message, NodeId, Raft, Ready, Role, Term, Time};
use crate::request::event::Event;
use crate::request::shards::FIRST_NAME;
use crate::request::{ErrorKind, Reply};

/// After FLUSHALL or FLUSHDB, a turn frees the memory of this many deleted keys.
const RECLAIM_KEYS_PER_TURN: usize = 256;

/// This node's member of the Raft group, with the replicated state. See the [module](super).
pub struct Group {
    pub(super) core: Core,
    pub(super) reads: Reads,
    pub(super) speculation: Speculation,
    pub(super) tasks: Tasks,
    pub(super) replacements: Replacements,
    pub(super) snapshots: Snapshots,
    pub(super) passwords: Passwords,
    pub(super) rollback_check: RollbackCheck,
    pub(super) instances: ProcessInstances,
    pub(super) memory: Memory,
    pub(super) wall_clocks: WallClocks,
    pub(super) lag: Lag,
    /// The times at which `local_files` writes its two files next.
    pub(super) acknowledged_due_at: Time,
    pub(super) clock_note_due_at: Time,
    state_checks: StateChecks,
    applier: Applier,
    start_progress: StartProgress,
    stopping: Option<Stopping>,
    /// Whether the node serves no keys because a shard expects another cluster at its address.
    pub(super) awaits_link: bool,
    /// Whether a snapshot has replaced the state since the router last took the events.
    has_skipped_events: bool,
}

/// What one step of a turn leaves to the next.
pub struct Turn {
    ready: Ready,
    /// Whether the next turn has to follow at once.
    pub has_more_work: bool,
}

impl Turn {
    /// Whether the next step takes over a snapshot, and so skips entries.
    pub fn restores_snapshot(&self) -> bool {
        self.ready.restore.is_some()
    }
}

impl Group {
    /// Creates the group at the start of a node. `raft` has read the journal, and `fsm` is the
    /// state of the newest snapshot.
    pub fn new(config: Config, raft: Raft, fsm: Fsm, newest: Option<SnapshotInfo>) -> Self {
        let snapshots = Snapshots::new(newest, &fsm);
        let memory = Memory::new(&config);
        let mut core = Core::new(config, raft, fsm);
        core.count_size();
        core.capacity.follow(&core.fsm, core.applied.index);

        Self {
            state_checks: StateChecks::of(core.raft.applied_membership()),
            instances: ProcessInstances::new(core.raft.seed()),
            rollback_check: RollbackCheck::new(&mut core),
            start_progress: StartProgress::new(&core),
            passwords: Passwords::new(&core),
            core,
            reads: Reads::default(),
            speculation: Speculation::default(),
            tasks: Tasks::default(),
            replacements: Replacements::default(),
            snapshots,
            memory,
            wall_clocks: WallClocks::default(),
            lag: Lag::default(),
            acknowledged_due_at: Time::ZERO,
            clock_note_due_at: Time::ZERO,
            applier: Applier::default(),
            stopping: None,
            awaits_link: false,
            has_skipped_events: false,
        }
    }

    /// Handles an input. It arrived before the clocks were read for `now`.
    pub(crate) fn step(&mut self, now: Now, input: GroupInput) {
        let core = &mut self.core;
        match input {
            GroupInput::ConnectionClosed { connection } => {
                self.tasks.drop_waits(connection);
                self.reads.listings.close(connection);
                self.snapshots.backups.end(&mut core.outputs, connection);
            }
            GroupInput::PeerConnected(node, program) => {
                // The node may have restarted with another certificate, or without its key.
                core.keys.visits.remove(&node);
                upgrade::note_program(core, node, Some(program));
            }
            // A process instance opens one connection for each class of messages.
            GroupInput::Run(node, RunEvent::Connected(run))
                if self.instances.of(node) == Some(run) => {}
            GroupInput::Run(node, event) => {
                if matches!(event, RunEvent::Connected(_)) {
                    core.reports.end_link(node);
                    self.rollback_check.on_connected(core, node);
                }
                self.instances.on_event(core, now.time, node, event);
            }
            GroupInput::PeerDisconnected(node) => {
                core.raft.connection_closed(now.time, node);
                self.instances.forget(node);
                core.reports.end_link(node);
                core.keys.visits.remove(&node);
                upgrade::note_program(core, node, None);
            }
            GroupInput::LinkLost(node) => {
                core.raft.link_lost(node);
                core.raft.connection_closed(now.time, node);
            }
            // The node lives, and a firewall has refused the connection.
            GroupInput::DialRefused(node) if core.programs.contains_key(&node) => {}
            GroupInput::DialRefused(node) => core.raft.connection_refused(now.time, node),
            GroupInput::BytesArrived(node) => core.raft.bytes_arrived(node),
            GroupInput::FreeMemory(bytes) => {
                core.capacity.copy_on_write.follow_free_memory(&core.fsm, bytes)
            }
            GroupInput::ProcessMemory(memory) => self.on_process_memory(now, memory),
            GroupInput::Durable { seq, journal_bytes, written_bytes, room_bytes } => {
                core.raft.durable(seq);
                self.snapshots.own.on_batch(&core.raft, written_bytes);
                self.update_journal(now.time, journal_bytes, room_bytes);
            }
            GroupInput::VoteDurable(seq) => core.raft.vote_durable(seq),
            GroupInput::JournalChanged { journal_bytes, written_bytes, room_bytes } => {
                self.snapshots.own.on_journal_changed(&core.raft, written_bytes);
                self.update_journal(now.time, journal_bytes, room_bytes);
            }
            GroupInput::DiskUsage(usage) => self.snapshots.on_disk_usage(core, now.time, *usage),
            GroupInput::Fetched { fetch, read } => core.raft.entries_read(now.time, fetch, read),
            GroupInput::Probed { id, found } => self.tasks.on_probed(core, id, found),
            GroupInput::JoinedCluster(cluster) => core.config.cluster = Some(cluster),
            GroupInput::NodeKey(report) => key_rotation::on_report(core, now.time, *report),
            GroupInput::Snapshot(report) => {
                self.snapshots.on_report(core, &mut self.state_checks, now, report)
            }
            GroupInput::Worked(work) => match work.into_script_job() {
                Ok(job) => self.speculation.on_worked(job),
                // This is no error. The work belongs to a long command instead of a script.
                Err(work) => {
                    let done = self.reads.long_calls.on_done(&mut core.fsm, work);
                    if let Some((ticket, reply)) = done {
                        core.reply(ticket, reply);
                    }
                }
            },
            GroupInput::ClockSynchronised(is_synchronised) => {
                self.wall_clocks.is_unsynchronised = !is_synchronised
            }
            GroupInput::AwaitLink(awaits_link) => {
                // A node with a shard name serves no keys until it is linked. This node had no name,
                // and `shards relink` would have taken it for the first shard anyway.
                core.config.shard = awaits_link.then(|| FIRST_NAME.to_owned());
                self.awaits_link = awaits_link;
            }
            GroupInput::Stop => self.stopping = Some(Stopping::HandingOver),
        }
    }

    fn update_journal(&mut self, now: Time, journal_bytes: u64, room_bytes: u64) {
        self.snapshots.own.journal_bytes = journal_bytes;
        let had_room = self.core.raft.journal_has_room();
        self.core.raft.set_room(now, room_bytes);
        match (had_room, self.core.raft.journal_has_room()) {
            (true, false) => log::warn!(
                "{} has a full disk, so it stores only what it must: free space",
                self.core.config.name
            ),
            (false, true) => log::info!("{} has disk space again", self.core.config.name),
            _ => {}
        }
    }

    /// Handles a message from another node.
    pub(crate) fn on_message(&mut self, now: Now, from: NodeId, message: GroupMessage) {
        let core = &mut self.core;
        match message {
            GroupMessage::Raft { envelope, .. } if envelope.from != from => {
                let sender = core.raft.name_of(from);
                let claimed = core.raft.name_of(envelope.from);
                log::warn!("dropped a message of {sender} that claims to be from {claimed}");
            }
            GroupMessage::Raft { .. } | GroupMessage::Snapshot(_)
                if !self.rollback_check.accepts_from(from) => {}
            GroupMessage::Raft { envelope, clock } => {
                let term = envelope.term;
                self.rollback_check.restrain_raft(core, &self.instances, now.time);
                self.rollback_check.on_raft_message(core, &self.instances, &envelope);
                if matches!(envelope.message, Message::HeartbeatResponse(_) | Message::PreVote(_)) {
                    removal::tell_if_removed(core, from);
                }

                core.raft.receive(now.time, envelope);
                if let Some(reading) = clock
                    && term == core.raft.term()
                {
                    ticks::on_clock_reading(core, now, from, reading);
                }
            }
            GroupMessage::Snapshot(message) => self.snapshots.on_message(core, now, from, message),
            GroupMessage::State(message) => {
                self.state_checks.on_message(core, now, from, message);
                self.abandon_untrusted_snapshot();
            }
            GroupMessage::Member(report) => core.reports.insert(&core.raft, now.time, from, report),
            GroupMessage::Report(report) => {
                removal::tell_if_removed(core, from);
                self.instances.on_report(core, from, &report);
                self.rollback_check.on_report(core, &self.instances, now.time, from, *report);
            }
            // A process instance with a stale disk doesn't answer, so that it is replaced by one
            // whose disk may be intact.
            GroupMessage::RunQuestion(_) if self.rollback_check.acknowledged_indexes().is_lost => {}
            GroupMessage::RunQuestion(number) => {
                core.outputs.send(from, PeerMessage::RunAnswer(number))
            }
            GroupMessage::RunAnswer(number) => self.instances.on_answer(now.time, from, number),
            GroupMessage::ReadKeys(hashes) => {
                core.capacity.evictions.note_read_keys(&hashes, &mut core.fsm, now.time)
            }
            GroupMessage::Removed => core.raft.note_removed(),
        }
    }

    /// Keeps a state that may be wrong from reaching the disk.
    fn abandon_untrusted_snapshot(&mut self) {
        if !self.state_checks.is_trusted() || self.core.wanted_snapshot.replaces_state() {
            self.snapshots.own.abandon(&mut self.core);
        }
    }

    /// Adapts to a change of the role: a new leader continues log time, and a former one returns
    /// its requests.
    pub(crate) fn update_role(&mut self, now: Now) {
        let core = &mut self.core;
        let leads = matches!(core.raft.role(), Role::Leader(_));
        if leads != core.leads {
            core.capacity.backlog = Backlog::new(&core.config);
        }
        if leads && !core.leads {
            ticks::start_leading(&mut core.clock, now);
        }

        if !leads && core.leads {
            let knows_log_time = core.clock.undecided_until.is_none();
            core.clock.undecided_until = None;
            if knows_log_time {
                core.clock.leader_log_time = (core.raft.term(), core.log_time_ms(now));
            }
            core.outputs.queue.push_back(GroupOutput::SteppedDown);
            if self.stopping == Some(Stopping::HandingOver) {
                self.stopping = Some(Stopping::HandedOver(now.time));
            }
        }

        core.leads = leads;
        if leads {
            migrate::raise_to_floor(core);
            ticks::lead(core, now);
        } else {
            self.tasks.release(core);
        }
    }

    /// The first step of a turn: removes the members' reports that have ended.
    pub(crate) fn expire_reports(&mut self, now: Time) {
        let is_current = self.core.is_current();
        self.core.reports.expire(&self.core.raft, now, is_current);
    }

    /// The reports of the members.
    pub(crate) fn reports(&self) -> &MemberReports {
        &self.core.reports
    }

    /// The same, for the router's own reports.
    pub(crate) fn reports_mut(&mut self) -> &mut MemberReports {
        &mut self.core.reports
    }

    /// Adds the messages that take a report of the router to its receivers.
    pub(crate) fn send_report(
        &mut self,
        now: Time,
        report: MemberReport,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) {
        self.core
            .reports
            .send(&self.core.raft, now, report, |to, message| messages.push((to, message)));
    }

    /// The step before the inputs of a turn. After a clock was set, a new offset has to precede the
    /// writes of this turn, because it translates their absolute expiry times.
    pub(crate) fn check_wall_clocks(&mut self, now: Now) {
        self.wall_clocks.share_and_correct_offset(&mut self.core, now);
    }

    /// The first step after the inputs of a turn: proposes the entries that are due, and lets Raft
    /// decide. This may change the role. `awaited_ms` is the earliest log time that a read waits for.
    pub(crate) fn decide(&mut self, now: Now, awaited_ms: Option<u64>) -> Turn {
        let core = &mut self.core;
        if let Some(stopping) = &mut self.stopping {
            stopping.hand_over_leadership(core, now.time);
        }

        self.instances.close_unresponsive(&mut core.outputs, now.time);
        self.rollback_check.restrain_raft(core, &self.instances, now.time);

        // Scripts that follow each other let other entries pass only in this step.
        self.wall_clocks.propose_offset(core, now);
        key_rotation::begin_turn(core);
        let stops = self.stopping == Some(Stopping::NoSuccessor);
        self.tasks.take_next_steps(core, now.time, &self.memory, stops);
        self.replacements.take_next_steps(core, now.time);
        self.passwords.compare_with_members(core, now);
        let disk = self.snapshots.own.disk.usage();
        memory_reports::report_or_propose_settings(core, &mut self.memory, disk, now);
        ticks::tick(core, awaited_ms, now);
        victims::evict(core, now);

        core.capacity.backlog.forecast.end_turn();
        self.speculation.on_decided();
        Turn { ready: core.raft.ready(now.time), has_more_work: false }
    }

    /// The second step begins: takes over a received snapshot, and prepares to apply entries. Returns
    /// `None` if this turn applies none.
    pub(crate) fn begin_applying(&mut self, now: Now, turn: &Turn) -> Option<Pass> {
        if let Some(meta) = &turn.ready.restore {
            self.restore_snapshot(meta.last);
        }

        let core = &mut self.core;
        core.fsm.listen(self.applier.interests.any());
        // This node may send more classes of keyspace notifications than the cluster has enabled.
        core.fsm.set_own_classes(core.config.own_classes);

        // A leader that doesn't know log time yet applies nothing, so reads and writes wait.
        core.clock.undecided_until.is_none().then(|| self.applier.begin_pass(core, now))
    }

    /// Applies entries up to the next stop. Returns `None` once this turn has applied its share.
    #[inline]
    pub(crate) fn apply(&mut self, now: Now, pass: &mut Pass, has_reads: bool) -> Option<Stop> {
        self.applier.apply(&mut self.core, &mut self.state_checks, now, pass, has_reads)
    }

    /// The second step ends.
    pub(crate) fn end_applying(&mut self, now: Now, turn: &mut Turn, pass: Option<Pass>) {
        if pass.is_some() {
            let long_calls = &mut self.reads.long_calls;
            turn.has_more_work |= self.applier.end_pass(&mut self.core, long_calls, now);
        }
        self.adapt_to_applied_state(now.time);
    }

    /// The third step: continues snapshots and state checks.
    pub(crate) fn look_after_state(&mut self, now: Now, turn: &mut Turn) {
        if self.core.fault.is_none() {
            self.continue_snapshots(now, turn);
        } else {
            // A node with a fault sends no snapshots, so Raft must not wait for them.
            for &node in &turn.ready.snapshot_to {
                self.core.raft.snapshot_ended(node);
            }
        }

        // Even a node with a fault downloads the snapshot that is to replace its state.
        if self.core.wanted_snapshot.replaces_state() {
            self.snapshots.request_snapshot_and_chunks(&mut self.core, now.time);
        }
        self.state_checks.compare_states(&mut self.core, now.time);
        self.abandon_untrusted_snapshot();
    }

    /// Replaces the state with that of the received snapshot, which ends at the entry `last`.
    fn restore_snapshot(&mut self, last: EntryId) {
        let core = &mut self.core;
        self.snapshots.restore(core, last);
        // The snapshot may contain these writes, or has replaced them.
        let applied = core.applied;
        core.lose_writes(|entry| entry.index <= applied.index || entry.term < applied.term);
        self.has_skipped_events = true;
        self.state_checks.on_state_replaced(core);

        // The users that were known at the start stand in only until the state has caught up.
        core.early_users.take_if(|early| early.are_outdated(&core.raft));
    }

    /// Follows what applying may have changed: the data's size, the lag and the cluster's settings.
    fn adapt_to_applied_state(&mut self, now: Time) {
        let core = &mut self.core;
        core.count_size();
        core.capacity.follow(&core.fsm, core.applied.index);
        self.snapshots.outgrown.stop_replica_if_too_small(core);
        self.lag.measure_and_react(core, now);
        self.start_progress.log_if_due(core, now);

        if let Some(timeout) = core.fsm.election_timeout() {
            core.raft.set_election_timeout(now, timeout.duration());
        }
    }

    /// Finds out which snapshots the backups, the followers and this node need, and works on them.
    fn continue_snapshots(&mut self, now: Now, turn: &mut Turn) {
        let Self { core, reads, snapshots, lag, .. } = self;
        snapshots.backups.prepare_copies(core, &mut snapshots.own, reads.confirmed);
        snapshots.send_snapshots(&mut core.raft, now.time, &turn.ready.snapshot_to);
        snapshots.skip_backlog(core, now.time, lag);
        turn.has_more_work |= snapshots.take_and_transfer(core, now);
    }

    /// Says whether the next entries have to record their events.
    pub(crate) fn listen(&mut self, mut interests: Interests) {
        interests.keys |= self.reads.listings.len() > 0;
        self.core.fsm.omit_changes(!interests.keys);
        self.applier.interests = interests;
        self.core.raft.watch_commits(interests.any());
    }

    /// Removes the events of the finished entries.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        let mut events = self.core.fsm.take_events();
        if self.has_skipped_events {
            self.has_skipped_events = false;
            events.insert(0, Event::Gap);
        }
        self.reads.listings.on_events(&events);
        events
    }

    /// The last step: returns the effects, to which the router adds replies and messages.
    pub(crate) fn end_turn(&mut self, now: Now, turn: Turn) -> Effects {
        let Turn { ready, mut has_more_work } = turn;
        let core = &mut self.core;
        let is_tight = headroom::is_tight(core.config.system_bytes, core.fsm.memory_bytes());
        core.fsm.set_tight(is_tight || core.capacity.pressure.is_low());
        core.capacity.has_garbage = core.fsm.reclaim(RECLAIM_KEYS_PER_TURN);
        has_more_work |= core.capacity.has_garbage;
        // The draft of a large entry has to survive a turn that had no time for its request.
        if self.speculation.is_turn_full() {
            core.proposals.draft.keep();
        }
        has_more_work |= core.proposals.draft.end_turn();
        has_more_work |= self.speculation.end_turn(core, RECLAIM_KEYS_PER_TURN);
        has_more_work |= victims::is_due(core, now);
        has_more_work |= core.raft.has_new_reads() && core.raft.fault().is_none();
        if let Some(query) = self.reads.long_calls.end_turn() {
            core.outputs.effects.work.push(query);
        }

        if let Some(fault) = core.raft.fault() {
            core.fault.get_or_insert_with(|| fault.to_string());
        }
        // A node that can't trust its state gives up leadership and all requests. It still stores
        // entries and votes.
        if let Some(fault) = &core.fault {
            let error = Reply::Error(ErrorKind::NotServing, fault.clone());
            core.raft.suspend();
            self.snapshots.give_up_transfers(core);
            core.outputs.queue.push_back(GroupOutput::Faulted(error));
            core.lose_writes(|_| true);
            self.reads.listings.end_after_fault(core);
        }

        has_more_work |= self.snapshots.budget_disk(core, now.time);

        core.report_reads(now.time);
        self.rollback_check.send_reports(core, &self.instances, now.time, &ready.messages);
        for envelope in ready.messages {
            ticks::send(core, now, envelope);
        }

        key_rotation::end_turn(core, now.time);
        self.write_local_files(now);

        let core = &mut self.core;
        let has_stopped = self.stopping.is_some_and(|stopping| stopping.is_done(core, now.time));
        let is_disconnected = |leader: &NodeId| !core.programs.contains_key(leader);
        Effects {
            suspect: core.raft.suspected_leader(now.time).filter(is_disconnected),
            truncated: ready.truncated,
            write: ready.write,
            fetch: ready.fetch,
            removed: core.raft.is_removed(),
            fault: core.fault.clone(),
            pinned: self.snapshots.pinned(&core.raft, now.time),
            wake_at: if has_more_work { Some(now.time) } else { self.wake_at(now) },
            can_wait: self.can_wait(),
            drained: has_stopped && self.pending_requests() == 0,
            ..std::mem::take(&mut self.core.outputs.effects)
        }
    }

    fn can_wait(&self) -> CanWait {
        let raft = &self.core.raft;
        // A task, such as WAIT, may depend on each single disk.
        let is_usual =
            self.stopping.is_none() && self.tasks.deadlines().len() == 0 && raft.has_room();
        CanWait {
            own_disk: is_usual && raft.awaits_followers(),
            followers: is_usual && raft.has_replicated_all(),
        }
    }

    fn wake_at(&self, now: Now) -> Option<Time> {
        let times = [
            Some(self.core.raft.wake_at()),
            ticks::next_tick_at(&self.core, now),
            self.tasks.deadlines().min(),
            self.snapshots.wake_at(),
            self.state_checks.wake_at(),
            self.rollback_check.wake_at(&self.core),
            self.instances.wake_at(),
            lag::wake_at(&self.core),
        ];
        times.into_iter().flatten().min()
    }

    /// Number of requests that wait in the group.
    fn pending_requests(&self) -> usize {
        let others = self.tasks.deadlines().len() + self.snapshots.backups.deadlines().count();
        self.core.proposals.writes.len()
            + self.reads.long_calls.len()
            + self.reads.listings.len()
            + others
    }

    /// Whether this node stops, and its clients may not know yet that it has handed leadership over.
    pub(crate) fn has_news_for_clients(&self, now: Time) -> bool {
        self.stopping.is_some_and(|stopping| stopping.has_news_for_clients(&self.core, now))
    }

    /// Whether this node stops, and another one is about to take over its leadership.
    pub(crate) fn is_handing_over(&self, now: Time) -> bool {
        self.stopping.is_some_and(|stopping| !stopping.is_done(&self.core, now))
    }

    /// Whether this node refuses writes, because it stops and no other voter can take over.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.stopping == Some(Stopping::NoSuccessor)
    }

    /// Ends the tasks and the steps of backups whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) {
        self.tasks.expire(&mut self.core, now);
        self.snapshots.backups.expire(&mut self.core, now);
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.core.outputs.queue.is_empty()
    }

    /// Removes the oldest output.
    pub(crate) fn next_output(&mut self) -> Option<GroupOutput> {
        self.core.outputs.queue.pop_front()
    }

    /// Whether this node executes the requests that were forwarded to the leader of this term. A
    /// node that refuses writes also refuses reads, because they may follow such a write.
    pub(crate) fn serves_as_leader(&self, term: Term) -> bool {
        let leads = self.core.leads && self.core.raft.term() == term && !self.refuses_writes();
        leads && self.core.fault.is_none()
    }
}
