//! The state, and what can be read from it without executing a command.

use std::sync::Arc;

use super::data::footprint::Footprint;
use super::data::lookups::Lookups;
use super::data::store::{DefragCursor, Store, UsedKey};
use super::data::{hash, item};
use super::entries::command::to_wall_ms;
use super::entries::limits::Limits;
use super::entries::memory::MemorySettings;
use super::execution::execute::ExecutionState;
use super::sessions::Sessions;
use crate::acl::Users;
use crate::request::event::Event;
use crate::request::notification::Classes;
use crate::request::tracking::Writer;
use crate::request::{ElectionTimeout, Expected, Key, SessionStamp};
use crate::types::base::key::HIDDEN;
use crate::types::hidden::import::Mode;
use crate::util::format::Format;

/// The maximum number of expired keys that an entry removes, and of idle sessions. All nodes must
/// use the same number, so changing it means changing the format of the log.
pub const MAX_EXPIRED_PER_ENTRY: usize = 64;

/// Combines the salted hash of all keys with the rest of a state.
pub(super) fn contents_hash(
    keys: u64,
    users: &Users,
    sessions: &Sessions,
    (now_ms, offset_ms): (u64, i64),
    (memory, election_timeout): (Option<MemorySettings>, Option<ElectionTimeout>),
    format: Format,
    serial_base: u64,
) -> u64 {
    let memory_hash = memory.map_or(0, |settings| settings.hash());
    let timeout_hash =
        election_timeout.map_or(0, |timeout| hash::words([timeout.millis().into(), 0, 0, 0]));
    let combined = keys ^ users.hash() ^ offset_ms.cast_unsigned() ^ memory_hash ^ timeout_hash;
    hash::words([combined, sessions.state_hash() ^ serial_base, now_ms, format.0.into()])
}

/// An entry that is applied in part.
#[derive(Debug)]
pub(super) struct Unfinished {
    pub hash_before: u64,
    pub keys_before: u64,
    pub size_before: Footprint,
    /// The number of recorded events that belong to earlier entries.
    pub events_before: usize,
    pub progress: ExecutionState,
    pub exchange: Exchange,
    /// The write of a session whose reply has to be kept for retries.
    pub record_as: Option<SessionStamp>,
}

/// The progress of an entry that deletes and installs slots.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Exchange {
    /// The cursor of the scan that deletes the lost keys.
    pub cursor: u64,
    /// The number of installed pieces.
    pub pieces: u32,
    /// The highest version of their source; 0 until the last piece is installed.
    pub version: u64,
}

/// The state after applying the log up to some index.
#[derive(Debug)]
pub struct Fsm {
    pub(super) limits: Limits,
    pub(super) format: Format,
    pub(super) applied: u64,
    pub(super) serial_base: u64,
    pub(super) log_time_ms: u64,
    pub(super) wall_offset_ms: i64,
    pub(super) memory_settings: Option<MemorySettings>,
    pub(super) election_timeout: Option<ElectionTimeout>,
    pub(super) store: Store,
    pub(super) sessions: Sessions,
    pub(super) users: Arc<Users>,
    pub(super) unfinished: Option<Unfinished>,
    pub(super) last_work_bytes: usize,
    pub(super) last_expired_count: usize,
    pub(super) last_expired_members: usize,
    pub(super) last_evicted_scripts: usize,
}

impl Fsm {
    /// The empty state before the first entry.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            format: Format::V1,
            applied: 0,
            serial_base: 0,
            log_time_ms: 0,
            wall_offset_ms: 0,
            memory_settings: None,
            election_timeout: None,
            store: Store::default(),
            sessions: Sessions::default(),
            users: Arc::default(),
            unfinished: None,
            last_work_bytes: 0,
            last_expired_count: 0,
            last_expired_members: 0,
            last_evicted_scripts: 0,
        }
    }

    /// The cluster format at the last applied entry.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The users at the last applied entry.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// How long the last entry, or its last part, took to apply, given as the number of bytes that
    /// could be copied in the same time. It includes the values that were read or copied, and a
    /// fixed amount for each command and each expired key.
    pub fn last_work_bytes(&self) -> usize {
        self.last_work_bytes
    }

    /// The number of expired keys that the last entry removed.
    pub fn last_expired_count(&self) -> usize {
        self.last_expired_count
    }

    /// The number of expired members of collections that the last entry removed.
    pub(crate) fn last_expired_members(&self) -> usize {
        self.last_expired_members
    }

    /// The number of script sources that the last entry evicted.
    pub(crate) fn last_evicted_scripts(&self) -> usize {
        self.last_evicted_scripts
    }

    /// For each database, the number of collections that have a member with an expiry time.
    pub(crate) fn expiring_collections(&self) -> [u64; crate::request::DATABASES as usize] {
        std::array::from_fn(|db| self.store.count_expiring_collections(db as u8))
    }

    /// Loads keys that will be used next into the CPU caches; see [`Expected`].
    pub fn prefetch(&self, keys: &Expected) {
        self.store.prefetch(keys);
    }

    /// Whether an entry is applied in part.
    pub fn is_applying(&self) -> bool {
        self.unfinished.is_some()
    }

    /// The index of the last applied entry, or 0 before the first.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The current log time, in milliseconds since 1970.
    pub fn log_time_ms(&self) -> u64 {
        self.log_time_ms
    }

    /// The wall clock minus log time, in milliseconds, as the cluster has agreed on it.
    pub fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// The memory settings of the cluster; `None` in format 1, and until a leader has proposed any.
    pub fn memory_settings(&self) -> Option<MemorySettings> {
        self.memory_settings
    }

    /// The election timeout of the cluster; `None` unless an operator has set one.
    pub fn election_timeout(&self) -> Option<ElectionTimeout> {
        self.election_timeout
    }

    /// The earliest expiry time of all keys. If it is not after the current log time, expired keys
    /// are left, and the next entry removes some of them.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.store.next_deadline_ms().map(|ms| ms.saturating_add(self.store.grace_ms))
    }

    /// The earliest log time at which an entry has something to remove. That includes the idempotent ids
    /// of streams, whose removal no read waits for.
    pub fn next_removal_ms(&self) -> Option<u64> {
        let of_ids =
            self.store.next_id_deadline_ms().map(|ms| ms.saturating_add(self.store.grace_ms));
        of_ids.into_iter().chain(self.next_deadline_ms()).min()
    }

    /// Returns a random key with its database, if both `numbers` are random. With `is_volatile`,
    /// only keys with an expiry time are considered. All keys are about equally likely.
    pub fn choose(&self, numbers: [u64; 2], is_volatile: bool) -> Option<(u8, item::Item<'_>)> {
        self.store.choose(numbers, is_volatile)
    }

    /// The store, for the samples of eviction.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// The record of the keys that queries and entries read.
    pub(crate) fn lookups(&self) -> &Lookups {
        &self.store.lookups
    }

    /// The bits of use of a key, or `None` if it is absent. They belong to no state that nodes share.
    pub(crate) fn usage_mut(&mut self, key: &Key, is_volatile: bool) -> Option<UsedKey<'_>> {
        self.store.usage_mut(key, is_volatile)
    }

    /// Returns the usage bits of a key that another node has named by a hint.
    pub(crate) fn hinted_usage_mut(&mut self, hint: u64, is_volatile: bool) -> Option<UsedKey<'_>> {
        self.store.hinted_usage_mut(hint, is_volatile)
    }

    /// Whether [`Fsm::choose`] has a key to choose from.
    pub(crate) fn has_evictable_keys(&self, is_volatile: bool) -> bool {
        if is_volatile { self.store.has_volatile_keys() } else { self.store.totals().keys > 0 }
    }

    /// The number of entries that it takes to remove what has expired at a log time. It is an
    /// estimate if many collections have expired members.
    pub(crate) fn entries_to_expire(&self, at_ms: u64) -> usize {
        let now_ms = at_ms.saturating_sub(self.store.grace_ms);
        let keys = self.store.count_due_keys(now_ms);
        let members = self.store.estimate_due_members(now_ms);
        let ids = self.store.estimate_due_ids(now_ms);
        keys.max(members).max(ids).div_ceil(MAX_EXPIRED_PER_ENTRY)
    }

    /// The hash of a key's name, with the cluster's secret.
    pub fn name_hash(&self, name: &[u8]) -> u64 {
        self.store.hasher().name_hash(name)
    }

    /// Finds a key, even if it has expired but is not removed yet.
    pub fn find(&self, key: &Key) -> Option<item::Item<'_>> {
        self.store.find(key)
    }

    /// The number of keys, including expired keys that are not removed yet.
    pub fn keys(&self) -> u64 {
        self.unfinished.as_ref().map_or_else(|| self.store.totals().keys, |entry| entry.keys_before)
    }

    /// The number of sessions, including expired ones that are not removed yet.
    pub fn sessions(&self) -> usize {
        self.sessions.count()
    }

    /// The id of the user who has opened a session.
    pub fn owner_of_session(&self, id: u64) -> Option<u64> {
        self.sessions.owner_of(id)
    }

    /// Whether a write of a session may have been executed already.
    pub fn is_retry(&self, stamp: SessionStamp) -> bool {
        self.sessions.knows(stamp)
    }

    /// Whether the deduplication table of a write is open, and doesn't have that write yet.
    pub(crate) fn accepts_write_id(&self, stamp: SessionStamp) -> bool {
        self.sessions.accepts_write_id(stamp)
    }

    /// Whether a deduplication table exists, and isn't sealed.
    pub(crate) fn is_dedup_table_open(&self, table: u64) -> bool {
        self.sessions.is_dedup_table_open(table)
    }

    /// The memory that sessions take.
    pub fn sessions_bytes(&self) -> u64 {
        self.sessions.memory_bytes()
    }

    /// The size of the keys and the sessions. It follows from the state, so it is the same on all nodes of
    /// one version.
    #[inline]
    pub fn size(&self) -> Footprint {
        if let Some(entry) = &self.unfinished {
            return entry.size_before;
        }
        let mut size = self.store.size();
        size += Footprint::exactly(self.sessions.memory_bytes());
        size
    }

    /// The memory that the keys and the sessions count for.
    pub fn memory_bytes(&self) -> u64 {
        self.size().charge_bytes
    }

    /// How much of the memory limit the data set uses. The weight counts as far as its own limit leaves
    /// less room, so one comparison checks both limits.
    #[inline]
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes_without(Footprint::default())
    }

    /// The same once some items are removed.
    #[inline]
    pub fn used_bytes_without(&self, removed: Footprint) -> u64 {
        let size = self.size() - removed;
        let further_bytes =
            self.memory_settings.map_or(0, |settings| settings.further_weight_bytes());
        size.charge_bytes.max(size.weight_bytes.saturating_sub(further_bytes))
    }

    /// An upper bound of the size of a snapshot before compression, with its head. Rows and sessions
    /// take no more there than they weigh.
    pub fn uncompressed_bytes(&self) -> u64 {
        /// What an item takes beside its name and its value, with a byte for the header of its piece.
        const ITEM_BYTES: u64 = 26;
        /// The head without sessions and users, and the header and the footer of the file.
        const FIXED_BYTES: u64 = 4 << 10;

        let saved_bytes = self.keys() * (item::OVERHEAD_BYTES - ITEM_BYTES);
        // Subscriptions, scripts and the data of a move count for no memory limit, but are stored too.
        let hidden_bytes = self.store.totals_of(HIDDEN).size.weight_bytes;
        let bytes = self.size().weight_bytes.saturating_sub(saved_bytes) + hidden_bytes;
        // Large items have a piece for every few of them.
        bytes + bytes / 4096 + FIXED_BYTES + self.users.size_bytes() as u64
    }

    /// That size, rounded down to whole MiB.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        (self.uncompressed_bytes() >> 20) << 20
    }

    /// Whether an import has begun and not ended.
    pub(crate) fn is_importing(&self) -> bool {
        self.store.import_mode.is_some()
    }

    /// The mode of such an import.
    pub(crate) fn import_mode(&self) -> Option<Mode> {
        self.store.import_mode
    }

    /// The number of imports that have ended without a failed command, since this node's start or the last
    /// snapshot that it has installed.
    pub(crate) fn whole_imports(&self) -> u64 {
        self.store.whole_imports
    }

    /// A number that changes with each step of an import.
    pub(crate) fn import_steps(&self) -> u64 {
        self.store.import_steps
    }

    /// The cluster's time at the last command, in milliseconds since 1970; 0 if there was none.
    pub(crate) fn written_ms(&self) -> u64 {
        to_wall_ms(self.log_time_ms, self.wall_offset_ms)
    }

    /// The keyspace notifications that the cluster sends.
    pub fn notified_classes(&self) -> Classes {
        self.store.classes
    }

    /// Whether a subscriber gets the keyspace notifications of all shards.
    pub(crate) fn notifies_all_shards(&self) -> bool {
        self.store.notifies_all_shards
    }

    /// The time of the last backup that a node has noted, in milliseconds since 1970, or 0.
    pub(crate) fn last_backup_ms(&self) -> u64 {
        self.store.last_backup_ms
    }

    /// Notes in the events that the entry with this index and stamp is next.
    pub(crate) fn mark_entry(&mut self, index: u64, stamp_ms: u64) {
        let wall_ms = to_wall_ms(stamp_ms, self.wall_offset_ms);
        self.store.events.emit(|| Event::Entry { index, wall_ms });
    }

    /// The events that aren't taken yet.
    pub(crate) fn events(&self) -> &[Event] {
        self.store.events.0.as_deref().unwrap_or_default()
    }

    /// Names the client of the next entry in the events.
    pub fn set_writer(&mut self, writer: Option<Writer>) {
        let had_writer = self.store.writer.is_some();
        self.store.writer = writer;
        if had_writer {
            self.store.events.emit(|| Event::Writer(None));
        }
    }

    /// The hash of all keys, sessions, users, log time and its offset, the settings, the cluster
    /// format, the secret and the base of serial numbers.
    pub fn contents_hash(&self) -> u64 {
        if let Some(entry) = &self.unfinished {
            return entry.hash_before;
        }
        self.contents_hash_with(self.store.totals().hash)
    }

    /// The same between two entries, given the hash of all keys.
    pub(super) fn contents_hash_with(&self, keys_hash: u64) -> u64 {
        let keys = keys_hash ^ self.store.hasher().salt();
        let time = (self.log_time_ms, self.wall_offset_ms);
        let settings = (self.memory_settings, self.election_timeout);
        contents_hash(
            keys,
            &self.users,
            &self.sessions,
            time,
            settings,
            self.format,
            self.serial_base,
        )
    }

    /// The hash that nodes compare at the same index. It also covers the members of the cluster,
    /// which this module doesn't know, by `membership_hash`.
    pub fn state_hash(&self, membership_hash: u64) -> u64 {
        hash::words([self.contents_hash(), membership_hash, hash::VERSION, 0])
    }

    /// Frees memory of cleared databases, about as much as `budget_keys` keys take. Returns whether
    /// there is more to free.
    pub fn reclaim(&mut self, budget_keys: usize) -> bool {
        self.store.reclaim(budget_keys)
    }

    /// Continues a pass of [`Store::defragment`]. Returns whether there is more to do.
    pub(crate) fn defragment(&mut self, cursor: &mut DefragCursor, budget_bytes: usize) -> bool {
        self.store.defragment(cursor, budget_bytes)
    }

    /// Whether a snapshot is being taken.
    pub(crate) fn is_taking_snapshot(&self) -> bool {
        self.store.walk.is_some()
    }
}
