//! What a group tells about itself: status, members, warnings and counters.

use std::sync::Arc;

use super::auth::key_rotation;
use super::capacity::settings::explain_too_small;
use super::capacity::volumes;
use super::config::Config;
use super::effects::Effects;
use super::group::Group;
use super::integrity::acknowledged::{AcknowledgedIndexes, Run};
use super::integrity::clone_check::RunVerdict;
use super::members::lookup::member_called;
use super::members::migrate;
use super::members::read_replicas::flag_warning;
use super::members::upgrade::version_warning;
use super::requests::pending::{PendingRequest, batch_of};
use super::time::clock_note::ClockNote;
use super::time::log_clock::{AGREEMENT_MS, Now};
use crate::acl::Users;
use crate::acl::requirepass::PasswordRelation;
use crate::fsm::data::store::DefragCursor;
use crate::fsm::{Fsm, to_wall_ms};
use crate::raft::quorum::reached_by_majority;
use crate::raft::{EntryId, NodeId, Raft, Role, Time};
use crate::request::call::pubsub;
use crate::request::notification::Classes;
use crate::request::warnings::{self, Warning};
use crate::request::{
    Answer, Counts, EvictionPolicy, Key, MemberInfo, MemoryLimit, Reply, RoleName, Status, Version,
};
use crate::types::hidden::import::Mode;
use crate::util::format::Format;

/// The share of the memory limit, in percent, from which the status has a warning.
const MEMORY_WARNING_PERCENT: u64 = 90;

/// The same for the share that sessions take. No eviction frees it.
const SESSIONS_WARNING_PERCENT: u64 = 25;

/// If log time and the wall clock differ by more milliseconds than this, the status has a warning.
const OFFSET_WARNING_MS: u64 = 1000;

impl Group {
    pub(crate) fn config(&self) -> &Config {
        &self.core.config
    }

    /// The last entry that was applied to the state machine.
    pub(crate) fn applied(&self) -> EntryId {
        self.core.applied
    }

    /// The memory limit of the data set.
    pub fn memory_limit(&self) -> MemoryLimit {
        self.core.capacity.limit
    }

    /// The size at which this node evicts keys or refuses writes now.
    pub(crate) fn limit_in_force_bytes(&self) -> u64 {
        self.core.capacity.limit_in_force_bytes()
    }

    /// Whether all entries of the log are applied, apart from memory settings that this node has
    /// just proposed by itself.
    pub fn has_applied_all_requests(&self) -> bool {
        let applied = self.core.raft.applied();
        let last = self.core.raft.last();
        applied == last || (last == self.memory.proposed && applied.index == last.index.prev())
    }

    /// Whether the node has its shard name from [`Input::AwaitLink`](super::Input::AwaitLink), and
    /// not from a flag.
    pub(crate) fn awaits_link(&self) -> bool {
        self.awaits_link
    }

    /// The consensus module, read-only.
    pub fn raft(&self) -> &Raft {
        &self.core.raft
    }

    /// Whether an operator who writes this text means this member.
    pub(crate) fn is_member_called(&self, node: NodeId, text: &str) -> bool {
        member_called(self.raft().membership(), text, None) == Ok(Some(node))
    }

    /// This node's estimate of log time.
    pub(crate) fn log_time_ms(&self, now: Now) -> u64 {
        self.core.log_time_ms(now)
    }

    /// The state machine, read-only.
    pub fn fsm(&self) -> &Fsm {
        &self.core.fsm
    }

    /// Continues a pass of [`Fsm::defragment`], which changes no state and so needs no turn.
    pub(crate) fn defragment(&mut self, cursor: &mut DefragCursor, budget_bytes: usize) -> bool {
        self.core.fsm.defragment(cursor, budget_bytes)
    }

    /// The users against which this node authorises requests.
    pub fn users(&self) -> &Arc<Users> {
        self.core.users()
    }

    /// The users against which the front end authorises clients. They may have a password that only
    /// this node admits.
    pub fn users_for_clients(&self) -> &Arc<Users> {
        self.passwords.own.local_users().unwrap_or(self.users())
    }

    /// Whether this node refuses clients without a password, although its cluster admits them.
    pub(crate) fn demands_password(&self) -> bool {
        self.passwords.own.verdict() == Some(PasswordRelation::Unrequired)
    }

    /// Whether this node demands a password, while callers without one may have the node key.
    pub(crate) fn has_exposed_node_key(&self) -> bool {
        self.demands_password() && self.users().admits_any_node() && self.is_migrated()
    }

    /// Whether this node has applied the format that writes need; see [`migrate`].
    pub(crate) fn is_migrated(&self) -> bool {
        migrate::is_done(&self.core)
    }

    /// The format that the cluster has once this node's whole log is applied.
    pub fn latest_format(&self) -> Format {
        self.core.latest_format()
    }

    /// The last step of a turn: decides what the node's password means for the present users.
    pub(crate) fn follow_users(&mut self, is_caught_up: bool, effects: &mut Effects) {
        effects.password_record = self.passwords.end_turn(&mut self.core, is_caught_up);

        let times = [effects.wake_at, self.passwords.wake_at(&self.core)];
        effects.wake_at = times.into_iter().flatten().min();
    }

    /// Whether this member has a leader, and has applied the entries of all earlier ones.
    pub fn is_current(&self) -> bool {
        self.core.is_current()
    }

    /// The members that don't respond to this node. There are none unless it leads.
    pub(crate) fn silent_members(&self, now: Time) -> Vec<NodeId> {
        self.core.silent_members(now)
    }

    /// Whether this node is in touch with a leader, and no entry of its log waits to be applied.
    pub(crate) fn follows_log(&self) -> bool {
        let raft = &self.core.raft;
        let keeps_up = self.core.applied == raft.last() || self.core.fsm.is_applying();
        let can_store = (raft.has_room() || self.core.leads) && !raft.is_loading();
        keeps_up && can_store && self.serves() && raft.leader().is_some()
    }

    /// A process instance that has subscriptions, but is no member's present instance or has been
    /// silent for the request timeout. Only a leader finds any.
    pub(crate) fn ended_subscriber_instance(&self, now: Time) -> Option<u64> {
        let core = &self.core;
        let raft = &core.raft;
        if !core.leads || core.fsm.is_applying() {
            return None;
        }

        let runs = pubsub::runs(|key| Some(core.fsm.find(key)?.object()));
        runs.into_iter().find_map(|(node, run)| {
            let node = NodeId(node);
            let has_ended = node == raft.id()
                || !raft.membership().contains(node)
                || self.instances.of(node).is_some_and(|present| present.0 != run)
                || raft.silence_of(node, now) >= core.config.request_timeout;
            (has_ended && run != core.config.run.0).then_some(run)
        })
    }

    /// Logs a warning if the role of this node differs from its flag.
    pub(crate) fn check_role(&self) {
        if let Some(warning) = flag_warning(&self.core) {
            log::warn!("{}: {warning}", self.core.config.name);
        }
    }

    /// Keeps a default memory limit from growing any further, because the node has caught up.
    /// Warns if the data set is too large for this machine.
    pub(crate) fn fix_memory_limit(&mut self) {
        let Config { name, machine_limit_bytes, .. } = &self.core.config;
        if let Some(reason) =
            explain_too_small(&self.core.fsm, &self.core.capacity, name, *machine_limit_bytes)
        {
            log::warn!("{reason}");
        }

        let Some(default_bytes) = self.core.capacity.default_limit_bytes.take() else { return };
        let memory = self.core.capacity.limit;
        if memory.bytes > default_bytes {
            log::warn!(
                "{name} holds more data than the default limit of {default_bytes} bytes, so its \
                 limit is {} bytes: give it more memory, or set --max-memory-bytes",
                memory.bytes
            );
        }
    }

    /// Whether this node is so far behind its leader that its reads may time out.
    pub(crate) fn is_behind_leader(&self) -> bool {
        self.lag.is_behind_leader()
    }

    /// Whether committed entries wait here for a second or more, or for a snapshot.
    pub(crate) fn has_backlog(&self, now: Time) -> bool {
        self.lag.has_backlog(now) || self.core.is_paced()
    }

    /// Whether this node follows, and lags because of its own snapshot.
    pub(crate) fn is_paced_follower(&self) -> bool {
        self.core.is_paced() && !self.core.leads
    }

    /// Whether this node follows a leader, and requests wait for entries that it hasn't applied.
    pub(crate) fn is_lagging_follower(&self, now: Time) -> bool {
        let raft = &self.core.raft;
        let follows = !self.core.leads && raft.leader().is_some() && !raft.is_in_failover();
        follows && (self.lag.is_behind_leader() || self.lag.has_backlog(now))
    }

    /// Whether this node trusts its data.
    pub(crate) fn serves(&self) -> bool {
        self.core.fault.is_none()
    }

    /// The acknowledged indexes of the members, which this node has to keep on its disk.
    pub fn acknowledged_indexes(&self) -> &AcknowledgedIndexes {
        self.rollback_check.acknowledged_indexes()
    }

    /// Whether this node exchanges messages with this process instance of another node.
    pub fn run_verdict(&self, node: NodeId, run: Run) -> RunVerdict {
        self.instances.verdict(&self.core, node, run)
    }

    /// The keyspace notifications that this node's subscribers get.
    fn sent_classes(&self) -> Classes {
        self.core.fsm.notified_classes().union(self.core.config.own_classes)
    }

    /// The counters since the start, with the router's.
    pub(crate) fn counts(&self, forwarded: u64) -> Counts {
        Counts {
            serves: self.serves(),
            read_replicas: self.core.raft.membership().read_replicas().len(),
            loads_snapshot: self.core.raft.is_loading(),
            notified: self.sent_classes(),
            expiring_collections: self.core.fsm.expiring_collections(),
            format: self.core.fsm.format(),
            election_timeout: self.core.raft.election_timeout(),
            shards: self.core.fsm.shard_state().map_or(0, |own| own.map.shards.len()),
            memory: self.memory_limit(),
            scripts: self.core.fsm.script_sources().counts(),
            notifies_all_shards: self.core.fsm.notifies_all_shards(),
            noted_backup_ms: self.core.fsm.last_backup_ms(),
            forwarded,
            evicted: self.core.capacity.evictions.evicted,
            elections: self.core.raft.elections(),
            last_snapshot_bytes: self.snapshots.own.newest.map_or(0, |newest| newest.size_bytes),
            disk_used_bytes: self.snapshots.own.disk.occupied_bytes(),
            disk_free_bytes: self.snapshots.own.disk.free_bytes(),
            ..self.core.counts
        }
    }

    /// The free disk space that this node needs for its next snapshot.
    pub(crate) fn needed_disk_bytes(&self) -> u64 {
        self.snapshots.own.disk.least_free_bytes()
    }

    /// Whether this node is full, or has no room for the leader's snapshot.
    pub(crate) fn lacks_disk_space(&self) -> bool {
        !self.core.raft.has_room() || self.snapshots.warning().is_some()
    }

    /// The keys by which other shards know this one.
    pub(crate) fn public_keys(&self) -> Vec<bytes::Bytes> {
        self.core.keys.ring.as_ref().map(|ring| ring.public_keys()).unwrap_or_default()
    }

    /// The members, ordered by name.
    pub(crate) fn members(&self) -> Vec<MemberInfo> {
        let leader = self.core.raft.leader();
        let members = self.core.raft.membership().iter().map(|(node, member)| MemberInfo {
            name: member.name.clone(),
            node: node.0,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            voter: member.voter,
            leader: leader == Some(node),
            durable: self.core.raft.durable_at(node).map(|index| index.0),
        });
        let mut members: Vec<MemberInfo> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// The members that are read replicas, ordered by name.
    pub(crate) fn read_replicas(&self) -> Vec<MemberInfo> {
        let mut members = self.members();
        members.retain(|member| self.raft().membership().is_read_replica(NodeId(member.node)));
        members
    }

    fn role_name(&self) -> RoleName {
        let membership = self.core.raft.membership();
        match self.core.raft.role() {
            Role::Leader(_) => RoleName::Leader,
            _ if membership.is_empty() => RoleName::Joining,
            _ if !membership.is_voter(self.core.raft.id()) => RoleName::Learner,
            Role::PreCandidate(_) | Role::Candidate(_) => RoleName::Candidate,
            Role::Follower(_) => RoleName::Follower,
        }
    }

    /// The part of the node's status that the group knows.
    pub fn status(&self, now: Now) -> Status {
        let members = self.members();
        let leader = members.iter().find(|member| member.leader);
        Status {
            name: self.core.config.name.clone(),
            node: self.core.raft.id().0,
            cluster: self.core.config.cluster.map_or(0, |cluster| cluster.0),
            role: self.role_name(),
            leader: leader.map(|member| member.name.clone()),
            term: self.core.raft.term().0,
            last: self.core.raft.last().index.0,
            durable: self.core.raft.durable_index().0,
            commit: self.core.raft.commit().0,
            applied: self.core.fsm.applied(),
            log_bytes: self.snapshots.own.journal_bytes,
            keys: self.core.fsm.keys(),
            memory_bytes: self.core.fsm.memory_bytes(),
            memory_limit_bytes: self.core.capacity.limit.bytes,
            state_hash: self.core.fsm.contents_hash(),
            log_time_ms: to_wall_ms(self.core.log_time_ms(now), self.core.fsm.wall_offset_ms()),
            clock_offset_ms: self.clock_error_ms(now),
            warnings: self.warnings(now).into_iter().map(String::from).collect(),
            members,
        }
    }

    /// How many milliseconds the cluster's time is ahead of this node's wall clock.
    fn clock_error_ms(&self, now: Now) -> i64 {
        let Some(log_ms) = self.core.clock.estimate_ms(now) else { return 0 };
        let cluster_ms = to_wall_ms(log_ms, self.core.fsm.wall_offset_ms());
        cluster_ms.checked_signed_diff(now.wall_ms).unwrap_or(i64::MIN)
    }

    /// Whether this node knows the cluster's time, and its wall clock agrees with that.
    pub(crate) fn has_agreeing_clock(&self, now: Now) -> bool {
        let knows_time = self.core.is_current() && self.core.clock.estimate_ms(now).is_some();
        knows_time && self.clock_error_ms(now).unsigned_abs() <= AGREEMENT_MS
    }

    /// The note for the next start. `None` while this node isn't up to date.
    pub fn clock_note(&self, now: Now) -> Option<ClockNote> {
        let core = &self.core;
        if !core.is_current() {
            return None;
        }

        // A clock that went back must not be trusted after the next start either.
        let earlier_note = core.config.clock_note.filter(|_| core.clock.ignores_wall);
        Some(ClockNote {
            log_ms: core.clock.estimate_ms(now)?,
            offset_ms: core.fsm.wall_offset_ms(),
            wall_ms: now.wall_ms.max(earlier_note.map_or(0, |note| note.wall_ms)),
            boot: core.config.boot,
            boot_ms: now.time.micros() / 1000,
        })
    }

    fn warnings(&self, now: Now) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if let Some(fault) = &self.core.fault {
            warnings.push(warnings::not_serving(fault));
        }
        warnings.extend(migrate::warning(&self.core, now.time));
        if !self.core.raft.has_room() {
            warnings.push(warnings::disk_full());
        }
        if self.core.leads && are_too_many_disks_full(&self.core.raft, now.time) {
            warnings.push(warnings::majority_disks_full());
        }

        let limit_bytes = self.core.capacity.limit_in_force_bytes();
        let eviction = self.core.capacity.limit.eviction;
        // Another warning then names the cause. Raising the limit wouldn't help.
        let is_lowered = self.core.capacity.is_limit_lowered();
        let percent_of_limit = |bytes: u64| bytes.saturating_mul(100) / limit_bytes.max(1);
        let percent = percent_of_limit(self.core.fsm.used_bytes());
        // A cache that may evict any key is meant to be full.
        let may_refuse = eviction == EvictionPolicy::NoEviction || eviction.is_volatile();
        if may_refuse && let Some(limit_bytes) = volumes::binding_limit(&self.core.fsm) {
            warnings.push(warnings::weight_nearly_full(limit_bytes));
        } else if may_refuse && percent >= MEMORY_WARNING_PERCENT && !is_lowered {
            warnings.push(warnings::memory_nearly_full(percent));
        }
        let sessions_percent = percent_of_limit(self.core.fsm.sessions_bytes());
        if sessions_percent >= SESSIONS_WARNING_PERCENT {
            warnings.push(warnings::sessions_take_memory(sessions_percent));
        }
        warnings.extend(self.core.capacity.pressure_warning());
        if let Some(mode) = self.core.fsm.import_mode()
            && self.core.leads
        {
            let effect = match mode {
                Mode::Merge => "no slot moves",
                Mode::Copy => "no key is evicted",
                Mode::Follow => "no key expires or is evicted",
                Mode::FollowReadOnly => "clients can't write, and no key expires or is evicted",
            };
            warnings.push(warnings::import_unfinished(effect));
        }

        warnings.extend(flag_warning(&self.core));
        warnings.extend(self.snapshots.warning());
        warnings.extend(self.snapshots.own.disk_warning());
        let offset_ms = self.clock_error_ms(now);
        if offset_ms.unsigned_abs() > OFFSET_WARNING_MS {
            warnings.push(warnings::clock_offset(offset_ms));
        }

        let members = self.core.raft.membership().iter();
        let format = self.core.latest_format();
        warnings.extend(members.filter_map(|(node, _)| version_warning(&self.core, node, format)));
        warnings.extend(self.rollback_check.warnings(&self.core, now.time));
        warnings.extend(self.instances.warnings(&self.core.raft));
        warnings.extend(self.replacements.warnings(&self.core.raft));
        warnings.extend(self.memory.warnings(
            &self.core.raft,
            &self.core.reports,
            &self.core.fsm,
            &self.core.capacity,
        ));
        warnings.extend(self.passwords.warnings(&self.core));
        warnings.extend(key_rotation::warning(&self.core));
        warnings.extend(self.speculation.warnings(now.time));
        if let Some(letters) = self.sent_classes().never_sent() {
            warnings.push(warnings::events_never_sent(letters));
        }
        warnings
    }

    /// The notice about a volume that limits the data set. It isn't in the status, so it fires no alert.
    pub fn volume_notice(&self) -> Option<Warning> {
        self.memory.volume_notice(&self.core.raft, &self.core.reports, &self.core.fsm)
    }

    pub(crate) fn version(&self) -> Version {
        Version { program: self.core.config.program.clone(), format: self.core.fsm.format() }
    }

    /// Notes the uses of the reads in a request that this node is about to forward.
    pub(crate) fn note_forwarded(&mut self, now: Time, pending: &PendingRequest) {
        if let Some(batch) = batch_of(&pending.request) {
            self.core.note_forwarded_reads(now, batch, &pending.auth);
        }
    }

    /// How a key is used, for OBJECT IDLETIME and OBJECT FREQ; a single `None` if it doesn't exist.
    pub(crate) fn usage(&mut self, now: Now, key: &Key) -> Reply {
        if self.core.raft.is_loading() {
            let reason = "this node is loading a snapshot: retry later";
            return Reply::Error(crate::request::ErrorKind::NotServing, reason.to_owned());
        }

        let now_ms = self.core.log_time_ms(now);
        let is_found = self.core.fsm.find(key).is_some_and(|item| item.is_live(now_ms));
        self.core.counts.count_lookup(is_found);
        if !is_found {
            return Reply::Answers(vec![Answer::Item(None)]);
        }

        let usage = self.core.capacity.evictions.usage_of(key, &self.core.fsm, now.time);
        Reply::Answers(usage.map(|number| Answer::Integer(number.into())).into())
    }
}

/// Whether a leader refuses writes because of the disks of several members.
fn are_too_many_disks_full(raft: &Raft, now: Time) -> bool {
    if raft.has_room() {
        return !raft.majority_has_room(now);
    }

    // A leader with a full disk hands over if the other voters can commit without it.
    let voters = || raft.membership().voters();
    let has_room = |voter| !raft.is_full(voter) && raft.heard_lately(voter, now);
    voters().count() > 1 && reached_by_majority(voters().map(has_room)) == Some(false)
}
