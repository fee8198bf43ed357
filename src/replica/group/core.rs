//! The state that all parts of a group share: consensus, the data set and log time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::auth::early_users::EarlyUsers;
use super::auth::key_holders::KeyHolders;
use super::capacity::allowance::{Allowance, Usage};
use super::capacity::backlog::Backlog;
use super::capacity::ceiling::Ceiling;
use super::capacity::eviction::Evictions;
use super::config::Config;
use super::effects::{Effects, Outcome, Output};
use super::messages::{PeerMessage, Probe};
use super::requests::interests::Interests;
use super::requests::large_entry::Draft;
use super::requests::ticket::Ticket;
use super::requests::writes::Writes;
use super::snapshots::replay::ReplayTime;
use super::snapshots::wanted::WantedSnapshot;
use super::time::log_clock::{ClockReading, LogClock, Now};
use crate::acl::Users;
use crate::fsm::costs::forecast::{Cost, Measuring};
use crate::fsm::{Action, Fsm, Origin, Proposal, to_log_ms};
use crate::raft::{EntryId, Index, NodeId, ProposeError, Raft, Time};
use crate::request::event::SubscriberCounts;
use crate::request::notification::Classes;
use crate::request::tracking::Tracked;
use crate::request::{Batch, Command, ErrorKind, EvictionPolicy, Key, Reply};
use crate::types::Facts;
use crate::util::encoding::Arena;
use crate::util::format::{Feature, Format, Program};

/// A member counts as silent if it hasn't responded to its leader for this long.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// What this node has done since its start, for the metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Whether it serves clients. It doesn't if it can't trust its own state.
    pub serves: bool,
    /// Whether it is loading the keys of a snapshot from its leader.
    pub loads_snapshot: bool,
    /// The number of members that are read replicas.
    pub read_replicas: usize,
    /// The number of shards in its map, or 0 without one.
    pub shards: usize,
    /// Whether its keys are divided by their slots.
    pub is_sharded: bool,
    /// Number of shards that don't answer it.
    pub shards_down: u64,
    /// Number of slots that its clients can't use, because their shards are down or fenced.
    pub slots_unavailable: u64,
    /// The value of `notify-all-shards`.
    pub notifies_all_shards: bool,
    /// The cluster format at the last entry that it has applied.
    pub format: Format,
    /// The highest format that all shards are known to have. Requests must not need a higher one.
    pub usable_format: Format,
    /// The shortest election timeout that it uses.
    pub election_timeout: Duration,
    /// The keyspace notifications that the cluster sends.
    pub notified: Classes,
    /// The counts about CLIENT TRACKING.
    pub tracked: Tracked,
    /// The largest size that its data set has had, in bytes.
    pub peak_memory_bytes: u64,
    /// Number of expired keys that it has deleted.
    pub expired: u64,
    /// Number of expired fields of hashes that it has deleted.
    pub expired_members: u64,
    /// Number of sources of EVAL that were removed to make room for newer ones.
    pub evicted_scripts: u64,
    /// For each database, the number of hashes that have a field with an expiry time.
    pub expiring_collections: [u64; crate::request::DATABASES as usize],
    /// Number of keys that were evicted by its choice, to free memory.
    pub evicted: u64,
    /// Number of keys that the commands which it has executed have read and found.
    pub hits: u64,
    /// Number of keys that they have read and not found.
    pub misses: u64,
    /// Number of requests that it has forwarded to a leader.
    pub forwarded: u64,
    /// Number of clients that are blocked on keys now.
    pub waiters: u64,
    /// Number of these keys.
    pub blocking_keys: u64,
    /// Number of elections that it has started.
    pub elections: u64,
    /// Number of snapshots that it has taken of its own state.
    pub snapshots_written: u64,
    /// Number of snapshots that it has installed from a leader.
    pub snapshots_installed: u64,
    /// Size of its newest snapshot file.
    pub last_snapshot_bytes: u64,
    /// Size of its log, its snapshots and its history on the disk.
    pub disk_used_bytes: u64,
    /// The space that it may still use there; `None` if that is unknown.
    pub disk_free_bytes: Option<u64>,
    /// How long its last own snapshot took.
    pub last_snapshot_took: Duration,
    /// When a client last finished a backup from it, in milliseconds since 1970; 0 if none has.
    pub last_backup_ms: u64,
    /// When a client last finished a backup from any node of the cluster, according to the log and
    /// the probes of the shards. It has the same unit as `last_backup_ms`.
    pub noted_backup_ms: u64,
    /// Whether it has been connected with every living voter, in both directions, since its start.
    pub was_reached: bool,
    /// Whether its cluster is to be a shard, and isn't added or relinked yet.
    pub is_unlisted: bool,
    /// The time from which on `cached rewind` can give each of its states, in milliseconds since 1970;
    /// 0 without `--history`.
    pub history_since_ms: u64,
    /// The counts about its subscribers.
    pub subscribers: SubscriberCounts,
}

impl Counts {
    /// Counts a hit or a miss.
    #[inline]
    pub(in crate::replica::group) fn count_lookup(&mut self, is_found: bool) {
        self.hits += u64::from(is_found);
        self.misses += u64::from(!is_found);
    }
}

/// The shared state. Each part of the group keeps its own state besides, and borrows this.
pub struct Core {
    pub config: Config,
    pub raft: Raft,
    pub fsm: Fsm,
    /// The last entry that was applied to `fsm`.
    pub applied: EntryId,
    pub replay_time: ReplayTime,
    pub clock: LogClock,
    pub early_users: Option<EarlyUsers>,
    /// The writes of clients that are in the log, but not applied.
    pub writes: Writes,
    /// The row by which the last read has counted. Most often the next is the same, which saves
    /// a search.
    pub last_row: Option<&'static Facts>,
    /// The versions that nodes have announced on their present connections to this one.
    pub programs: BTreeMap<NodeId, Program>,
    /// The counters that no other part of the group has.
    pub counts: Counts,
    pub keys: KeyHolders,
    pub leads: bool,
    /// The last entry with which this node has sealed deduplication tables as the leader.
    pub last_seal: EntryId,
    /// The last entry that this node has proposed, and that may change the slots which its shard serves.
    pub last_slot_change: EntryId,
    pub wanted_snapshot: WantedSnapshot,
    /// The events that the router wants.
    pub interests: Interests,
    /// Whether a snapshot has replaced the state since the router last took the events.
    pub has_skipped_events: bool,
    /// Why this node doesn't serve clients, if so.
    pub fault: Option<String>,
    /// Whether the node serves no keys because a shard expects another cluster at its address.
    pub awaits_link: bool,
    /// The effects of this turn, as far as they are known, without replies and messages.
    pub out: Effects,
    /// The outputs that the router has not taken yet.
    pub outputs: VecDeque<Output>,
    pub draft: Draft,
    /// The size of the largest write that waits for a grant of disk space, or 0.
    pub awaited_grant_bytes: u64,
    /// The size beyond which a write is refused, because this node can't free that much disk space.
    pub reachable_grant_bytes: u64,
    backlog: Backlog,
    ceiling: Ceiling,
    allowance: Allowance,
    evictions: Evictions,
    log_holder: Option<Ticket>,
    /// Memory for the commands that this node proposes.
    command_arena: Arena,
    last_probe: u64,
}

impl Core {
    pub fn new(config: Config, mut raft: Raft, fsm: Fsm) -> Self {
        // No command is appended before the journal has measured the disk.
        let is_full = false;
        raft.set_grant(0, is_full);

        let applied = raft.applied();
        assert_eq!(applied.index.0, fsm.applied(), "Raft and the state start from one snapshot");

        Self {
            applied,
            early_users: EarlyUsers::at_start(&config, &raft, &fsm),
            replay_time: ReplayTime::default(),
            clock: LogClock::default(),
            evictions: Evictions::new(config.memory.eviction, raft.seed()),
            last_row: None,
            writes: Writes::default(),
            backlog: Backlog::new(&config),
            allowance: Allowance::new(config.snapshot_allowance_bytes),
            ceiling: Ceiling::default(),
            programs: BTreeMap::new(),
            counts: Counts::default(),
            keys: KeyHolders::default(),
            leads: false,
            log_holder: None,
            wanted_snapshot: WantedSnapshot::default(),
            last_seal: EntryId::ZERO,
            last_slot_change: EntryId::ZERO,
            interests: Interests::default(),
            has_skipped_events: false,
            fault: None,
            awaits_link: false,
            out: Effects::default(),
            outputs: VecDeque::new(),
            draft: Draft::default(),
            awaited_grant_bytes: 0,
            reachable_grant_bytes: u64::MAX,
            command_arena: Arena::default(),
            last_probe: 0,
            config,
            raft,
            fsm,
        }
    }

    /// The current log time, by this node's estimate. It is never before the last applied stamp.
    pub fn log_time_ms(&self, now: Now) -> u64 {
        self.clock.estimate_ms(now).unwrap_or(0).max(self.fsm.log_time_ms())
    }

    /// What this node knows about log time, for a new leader.
    pub fn clock_reading(&self, now: Now) -> ClockReading {
        // Format 1 has no offset, so there only a start by the wall clocks corrects a large error.
        let note =
            self.config.clock_note.filter(|_| self.latest_format().has(Feature::ClockOffset));
        let wall_ms = match note {
            Some(note) => note.guess_ms(now, self.config.boot),
            None => to_log_ms(now.wall_ms, self.fsm.wall_offset_ms()),
        };
        ClockReading { estimate_ms: self.clock.estimate_ms(now), wall_ms }
    }

    /// The users against which this node authorises requests.
    pub fn users(&self) -> &Arc<Users> {
        self.early_users.as_ref().map_or(self.fsm.users(), |early| &early.users)
    }

    /// Whether this node applies no further entry until its snapshot has freed memory.
    #[inline]
    pub fn holds_entries(&self) -> bool {
        !self.leads && self.snapshot_usage() > Usage::Within
    }

    /// Whether this node takes and applies entries, as a follower must to reach a read index.
    #[inline]
    pub fn can_reach_read_index(&self) -> bool {
        let takes_entries = self.raft.has_room() && !self.raft.awaits_grant();
        takes_entries && !self.raft.is_loading() && !self.is_paced()
    }

    /// Whether this node lags because of its own snapshot.
    #[inline]
    pub fn is_paced(&self) -> bool {
        self.applied.index < self.allowance.paced_until
    }

    /// Whether this member has a leader, and has applied the entries of all earlier ones.
    pub fn is_current(&self) -> bool {
        self.raft.leader().is_some()
            && self.applied.term == self.raft.term()
            && self.raft.membership().contains(self.raft.id())
    }

    /// The members of the configuration in use, without this node.
    pub fn other_members(&self) -> Vec<NodeId> {
        let members = self.raft.membership().iter().map(|(node, _)| node);
        members.filter(|&node| node != self.raft.id()).collect()
    }

    /// The members that don't respond to this node. There are none unless it leads.
    pub fn silent_members(&self, now: Time) -> Vec<NodeId> {
        let members = self.raft.membership().iter().map(|(node, _)| node);
        members.filter(|&node| self.raft.silence_of(node, now) >= SILENT_AFTER).collect()
    }

    /// Notes the size of the data set and the cluster's memory settings after entries were applied.
    ///
    /// Without such settings, a default limit grows with the data until the node has caught up.
    /// Otherwise a start in a smaller container would evict keys that the operator never meant to
    /// give up.
    pub fn update_memory_peak_and_limit(&mut self) {
        let bytes = self.fsm.memory_bytes();
        self.counts.peak_memory_bytes = self.counts.peak_memory_bytes.max(bytes);

        if let Some(limit) = self.fsm.memory_settings().map(|settings| settings.limit()) {
            if limit.eviction != self.config.memory.eviction {
                self.evictions.set_policy(limit.eviction);
            }
            self.config.memory = limit;
            self.config.default_memory_bytes = None;
        } else if let Some(default_bytes) = self.config.default_memory_bytes {
            // Eviction begins as soon as not one more byte fits.
            self.config.memory.bytes = default_bytes.max(bytes + 1);
        }

        self.backlog.release(self.applied.index);
        self.ceiling.follow(&self.config, bytes, self.fsm.sessions_bytes());
        if bytes <= self.config.memory.bytes && self.backlog.wanted_bytes.is_none() {
            self.evictions.forget_spared();
        }
    }

    /// The format that the cluster has once this node's whole log is applied.
    pub fn latest_format(&self) -> Format {
        self.raft.format().unwrap_or(self.fsm.format())
    }

    /// Proposes an entry of the node's own, which is stamped with the current log time. Returns
    /// `None` if the log takes no entry now.
    pub fn propose(&mut self, now: Now, action: Action) -> Option<EntryId> {
        if self.is_log_held() {
            return None;
        }

        let proposal = Proposal { stamp_ms: self.log_time_ms(now), action };
        let is_bundle = false;
        let (entry, _) = self.append(None, proposal, is_bundle).ok()?;
        Some(entry)
    }

    /// Proposes an entry that has its stamp already, with the origin of a forwarded write. No other
    /// request may be holding back writes. Returns the id and the command of the entry.
    ///
    /// Only the encoded proposal is kept, and it is decoded again when it is applied. The decoded
    /// command would keep its client's whole input buffer in memory.
    pub fn append(
        &mut self,
        origin: Option<Origin>,
        proposal: Proposal,
        is_bundle: bool,
    ) -> Result<(EntryId, Bytes), ProposeError> {
        let is_marked = is_bundle && self.fsm.format().has(Feature::MarkedBundles);
        let encode = || {
            self.command_arena.write(|buffer| {
                proposal.encode_after(origin, buffer);
                if is_marked {
                    Proposal::mark_as_bundle(buffer);
                }
            })
        };
        let command = self.draft.finish(origin, &proposal).unwrap_or_else(encode);

        let entry = self.raft.propose(command.clone())?;
        self.clock.last_stamp_ms = self.clock.last_stamp_ms.max(proposal.stamp_ms);
        Ok((entry, command))
    }

    /// Asks for the identity of the node at an address. Returns the id of the probe.
    pub fn probe(&mut self, address: String, invites: Option<String>) -> u64 {
        self.last_probe += 1;
        self.out.probes.push(Probe { id: self.last_probe, address, invites });
        self.last_probe
    }

    /// Stops serving clients.
    pub fn fail(&mut self, fault: String) {
        log::error!("{} stops serving clients: {fault}", self.config.name);
        self.fault = Some(fault);
    }

    pub fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.outputs.push_back(Output::Message(to, Box::new(message)));
    }

    pub fn end_request(&mut self, ticket: Ticket, outcome: Outcome) {
        self.outputs.push_back(Output::Ended(ticket, outcome, self.applied));
    }

    pub fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.end_request(ticket, Outcome::Reply(reply));
    }

    pub fn refuse(&mut self, ticket: Ticket, kind: ErrorKind, reason: &str) {
        self.reply(ticket, Reply::Error(kind, reason.to_owned()));
    }
}

/// The *log holder* is the request whose scripts or dry run hold back other writes. No other command
/// may be proposed meanwhile.
impl Core {
    #[inline]
    pub fn log_holder(&self) -> Option<Ticket> {
        self.log_holder
    }

    #[inline]
    pub fn is_log_held(&self) -> bool {
        self.log_holder.is_some()
    }

    pub fn hold_log(&mut self, ticket: Ticket) {
        self.log_holder = Some(ticket);
    }

    pub fn release_log(&mut self) {
        self.log_holder = None;
    }
}

/// The [capacity](super::capacity) for writes. Every part may read it, but only `Core` changes it.
impl Core {
    #[inline]
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    #[inline]
    pub fn ceiling(&self) -> &Ceiling {
        &self.ceiling
    }

    /// Estimates the cost of a batch that follows the entries of the backlog.
    #[inline]
    pub fn estimate_cost(&mut self, batch: &Batch, measuring: Measuring) -> Cost {
        self.backlog.forecast.cost(&self.fsm, batch, measuring)
    }

    /// Estimates the cost of a transaction, and whether it may exceed a limit.
    pub fn estimate_cost_with_limits(&mut self, batch: &Batch, max_answer_bytes: usize) -> Cost {
        let measuring = self.backlog.measuring(&self.config);
        self.backlog.forecast.cost_with_limits(&self.fsm, batch, measuring, max_answer_bytes)
    }

    /// Adds the entry of the write whose cost was estimated last.
    #[inline]
    pub fn add_to_backlog(&mut self, index: Index, now: Time, cost: Cost) {
        self.backlog.add(index, now, cost);
    }

    /// Begins an empty backlog, because this node has gained or lost the leadership.
    pub fn reset_backlog(&mut self) {
        self.backlog = Backlog::new(&self.config);
    }

    /// Tells the forecast that the writes of this turn are proposed.
    pub fn end_forecast_turn(&mut self) {
        self.backlog.forecast.end_turn();
    }

    /// Returns the work that was proposed since the last call, in bytes.
    pub fn take_work_since_ticks(&mut self) -> u64 {
        std::mem::take(&mut self.backlog.work_since_ticks_bytes)
    }

    /// Notes that a write waits for this much memory. Keys are evicted only for the first such write.
    pub fn want_memory(&mut self, bytes: u64) {
        self.backlog.wanted_bytes.get_or_insert(bytes);
    }

    /// Forgets the write that waits for memory. If it still has to wait, it says so again.
    pub fn forget_wanted_memory(&mut self) {
        self.backlog.wanted_bytes = None;
    }

    /// Notes a write that waits for room in the backlog.
    pub fn want_work(&mut self, work_bytes: u64) {
        self.backlog.is_long_write_waiting |= self.backlog.is_long(work_bytes);
    }

    /// Forgets the writes that wait for the backlog, unless a script keeps them from saying so again.
    pub fn forget_wanted_work(&mut self) {
        self.backlog.is_long_write_waiting &= self.is_log_held();
    }

    /// How much of its allowance the running snapshot uses.
    #[inline]
    pub fn snapshot_usage(&self) -> Usage {
        self.allowance.usage(&self.fsm)
    }

    /// Whether the next write has to wait until the running snapshot has freed memory.
    #[inline]
    pub fn snapshot_holds_write(&self) -> bool {
        self.allowance.holds_write(&self.fsm, self.writes.len())
    }

    /// Adapts the allowance of snapshots to the free memory of the machine.
    pub fn follow_free_memory(&mut self, free_bytes: u64) {
        self.allowance.follow_free_memory(&self.fsm, free_bytes);
    }

    /// Notes that this node leaves committed entries unapplied because of its own snapshot.
    pub fn note_paced(&mut self) {
        self.allowance.paced_until = self.raft.commit();
    }
}

/// The state of [eviction](super::capacity::eviction). Every part may read it, but only `Core`
/// changes it.
impl Core {
    #[inline]
    pub fn evictions(&self) -> &Evictions {
        &self.evictions
    }

    pub fn set_eviction_policy(&mut self, policy: EvictionPolicy) {
        self.config.memory.eviction = policy;
        self.evictions.set_policy(policy);
    }

    /// Notes that a key was used, if it exists.
    #[inline]
    pub fn note_key_use(&mut self, now: Time, key: &Key) {
        self.evictions.note_use_of(key, &mut self.fsm, now);
    }

    /// Notes that the writes among these commands have used their keys.
    #[inline]
    pub fn note_written_keys(&mut self, now: Time, commands: &[Command]) {
        self.evictions.note_writes(commands, &mut self.fsm, now);
    }

    /// Keeps a key that was used on this follower, so that the leader learns of the use.
    #[inline]
    pub fn keep_use_for_leader(&mut self, key: &Key) {
        self.evictions.keep_for_leader(key, &self.fsm);
    }

    /// Takes the hashes of the kept keys, if there are any and the leader is to be told now.
    pub fn take_uses_for_leader(&mut self, now: Time) -> Option<Vec<u64>> {
        self.evictions.take_read_keys(now)
    }

    /// Notes that a follower has used the keys with these hashes.
    pub fn note_uses_of_follower(&mut self, now: Time, hashes: &[u64]) {
        self.evictions.note_read_keys(hashes, &mut self.fsm, now);
    }

    /// Returns what [`Evictions::usage_of`] knows about a key.
    pub fn key_usage(&mut self, now: Time, key: &Key) -> [u32; 2] {
        self.evictions.usage_of(key, &self.fsm, now)
    }

    /// Chooses one more key to evict. Returns false if there is none, and then the next search has
    /// to wait until another entry is applied.
    pub fn choose_victim(&mut self, now: Time) -> bool {
        let is_found = self.evictions.choose_victim(&mut self.fsm, now);
        if !is_found {
            self.evictions.no_victims_at = Some(self.applied);
        }
        is_found
    }

    /// Notes that the chosen victims are in this entry, or that it could not be proposed.
    pub fn on_victims_proposed(&mut self, entry: Option<EntryId>) {
        if entry.is_none() {
            self.evictions.no_victims_at = Some(self.applied);
        }
        self.evictions.on_proposed(entry);
    }

    /// Counts the victims of the entry that was just applied with this reply, and forgets them.
    #[inline]
    pub fn settle_victims(&mut self, reply: &Reply) {
        self.evictions.on_applied(self.applied, reply);
    }

    /// Forgets the victims of the entries that a snapshot has just replaced.
    pub fn forget_skipped_victims(&mut self) {
        self.evictions.on_skipped(self.applied);
    }
}
