//! The state machine: the data set, and what log entries do to it.
//!
//! Every node applies the same entries in the same order, so all nodes have the same state. For
//! this to hold, nothing but the log may influence the state. This module has no clock, no
//! randomness and no I/O, and the state never depends on the order of a hash table.
//!
//! # How a command is applied
//!
//! A client's write travels through the log as a [`Proposal`]. It holds a stamp, which is the
//! log time at which the leader proposed it, and an [`Action`], which is usually a batch of
//! commands. [`Fsm::apply`] then does the following:
//!
//! 1. It advances log time and removes keys and sessions that have expired.
//! 2. If the write belongs to a session and was executed before, it returns the earlier reply; see
//!    [`sessions`].
//! 3. It checks the guards of the batch, executes the commands and returns their answers.
//!
//! A long entry can be applied in several parts; see [`apply`].
//!
//! Batches that only read don't go through the log. [`Fsm::query`] answers them from the current
//! state.
//!
//! # Expiry
//!
//! A deadline is a log time. From then on, no command sees the key any more, but the key is removed
//! later: each entry removes at most [`MAX_EXPIRED_PER_ENTRY`] keys, those with the earliest
//! deadlines first. So a million keys that expire together don't delay a request. [`Fsm::keys`] and
//! [`Fsm::memory_bytes`] include a key until it is removed.
//!
//! Log time only advances when an entry is applied. A node may therefore answer a read for a later
//! time than its own log time. [`Fsm::has_deadline_by`] tells when this is not safe, because an
//! entry that is not applied yet may extend a deadline.
//!
//! # Memory and eviction
//!
//! This module decides nothing about eviction, and applying an entry never fails for lack of
//! memory. Before the leader proposes a write, it gets a bound on its growth from `forecast`, or its
//! true growth from the [`preview`]. If there is no room for that, it refuses the write, or it
//! proposes to delete other keys first. `group::capacity` has these rules.
//!
//! # Comparing nodes
//!
//! [`Fsm::state_hash`] covers everything that an entry can change. It is updated with each write,
//! so nodes can compare their states often. It depends only on the state, not on the writes that
//! led to it. The same is true of [`Fsm::memory_bytes`].
//!
//! # Where to find what
//!
//! | module | contents |
//! |---|---|
//! | [`command`], [`origin`] | the content of a log entry, and its encoding |
//! | [`apply`] | applying an entry, at once or in parts |
//! | `view`, [`execute`], [`edit`] | reads, writes, and the writes that change a string in place |
//! | [`call`], `objects` | runs the commands of the value types, long ones as jobs; opens and stores their keys |
//! | [`preview`] | the keys at the end of the leader's log, on which scripts and trials run |
//! | [`operation`] | runs the commands that `request::operation` declares |
//! | `notify` | keyspace notifications |
//! | `import` | the transactions of `cachecli import`, and the grace of the keys that it follows |
//! | `shard`, `moves` | the slots that a shard serves; encoding and installing those that move |
//! | [`sessions`], [`reply`] | executing a repeated write only once; the replies that are kept for this |
//! | [`memory`] | the memory limit and the eviction policy of the cluster |
//! | [`store`] | the sixteen databases, with their totals |
//! | [`slots`], [`key_hash`] | the hash table that finds keys, and the place of a key in it |
//! | `prefetched` | the hashes of the keys that are looked up next |
//! | [`expiry`] | the index of deadlines |
//! | [`heap`], [`item`], [`form`] | the memory of keys and values, and their layout |
//! | [`walk`], [`snapshot`] | taking a snapshot while writes go on, and restoring it |
//! | [`hash`], [`hasher`] | the hash functions for keys and for the state hash, and the cluster's secret |
//! | [`limits`], [`estimate`] | limits, and an estimate of how much work a batch causes |
//! | `forecast` | how much memory and work a write needs after the pending ones |
//! | [`answer_size`] | refusing a batch before it runs, if its reply would be too large |
//! | `reply_forecast` | the likely size of a reply, by which a pipeline is paced |

pub mod answer_size;
pub mod apply;
pub mod call;
pub mod command;
pub mod edit;
pub mod estimate;
pub mod execute;
pub mod expiry;
pub(crate) mod forecast;
pub mod form;
pub mod hash;
pub mod hasher;
pub mod heap;
pub(crate) mod import;
pub mod item;
pub mod key_hash;
pub mod limits;
pub mod memory;
pub(crate) mod moves;
mod notify;
mod objects;
pub mod operation;
pub mod origin;
mod prefetched;
pub mod preview;
pub mod reply;
pub(crate) mod reply_forecast;
pub mod sessions;
mod shard;
pub mod slots;
pub mod snapshot;
pub mod store;
#[cfg(test)]
mod tests;
mod view;
pub mod walk;

pub use call::Job;
pub use command::{Action, MAX_TIME_MS, Proposal, to_log_ms, to_wall_ms};
pub use limits::{Limits, SessionLimits};
pub use memory::MemorySettings;
pub use origin::Origin;
pub use snapshot::{Restore, RestoreError, SnapshotHead};
pub use walk::{Piece, SnapshotProgress};

use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use apply::Unfinished;
use estimate::WorkEstimate;
use execute::View;
use sessions::Sessions;
use store::Store;

use crate::acl::Users;
use crate::format::Format;
use crate::mutants::{self, Mutant};
use crate::request::shards::elsewhere;
use crate::request::{Batch, Command, ElectionTimeout, Expected, Key, Reply, SessionStamp};

/// The maximum number of expired keys that an entry removes, and of idle sessions. All nodes must
/// use the same number, so changing it means changing the format of the log.
pub const MAX_EXPIRED_PER_ENTRY: usize = 64;

/// By how much an action may increase the size of the data set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Growth {
    /// The increase to be expected. Keys are evicted for it.
    pub likely_bytes: u64,
    /// An upper bound, whatever the writes before the action do.
    pub max_bytes: u64,
}

impl Growth {
    /// A growth that is known.
    pub(crate) const fn exactly(bytes: u64) -> Self {
        Self { likely_bytes: bytes, max_bytes: bytes }
    }
}

impl AddAssign for Growth {
    fn add_assign(&mut self, other: Self) {
        self.likely_bytes += other.likely_bytes;
        self.max_bytes += other.max_bytes;
    }
}

impl SubAssign for Growth {
    fn sub_assign(&mut self, other: Self) {
        self.likely_bytes -= other.likely_bytes;
        self.max_bytes -= other.max_bytes;
    }
}

/// Combines the salted hash of all keys with the rest of a state.
fn contents_hash(
    keys: u64,
    users: &Users,
    sessions: &Sessions,
    (now_ms, offset_ms): (u64, i64),
    (memory, election_timeout): (Option<MemorySettings>, Option<ElectionTimeout>),
    format: Format,
) -> u64 {
    let keys = keys ^ users.hash() ^ offset_ms.cast_unsigned() ^ memory.map_or(0, |it| it.hash());
    let keys = keys ^ election_timeout.map_or(0, |it| hash::words([it.millis().into(), 0, 0, 0]));
    hash::words([keys, sessions.state_hash(), now_ms, format.0.into()])
}

/// The state after applying the log up to some index.
#[derive(Debug)]
pub struct Fsm {
    limits: Limits,
    format: Format,
    applied: u64,
    log_time_ms: u64,
    wall_offset_ms: i64,
    memory_settings: Option<MemorySettings>,
    election_timeout: Option<ElectionTimeout>,
    store: Store,
    sessions: Sessions,
    users: Arc<Users>,
    unfinished: Option<Unfinished>,
    last_work_bytes: usize,
    last_expired_count: usize,
}

impl Fsm {
    /// The empty state before the first entry.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            format: Format::V1,
            applied: 0,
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

    /// Loads keys that will be used next into the processor's caches; see [`Expected`].
    pub fn prefetch(&self, keys: &Expected) {
        self.store.prefetch(keys);
    }

    /// Answers a batch that only reads, as of log time `at_ms` or the current log time, whichever
    /// is later. A batch with a write gets an error.
    pub fn query(&self, batch: &Batch, at_ms: u64) -> Reply {
        if self.refuses(batch) { elsewhere() } else { self.view(at_ms).query(batch) }
    }

    /// Does the same, but returns a job if the calls need more than `rows`, from which it takes
    /// what they have used. The seed is for their random choices.
    pub fn try_query(
        &self,
        batch: &Batch,
        at_ms: u64,
        seed: u64,
        rows: &mut usize,
    ) -> Result<Reply, Box<Job>> {
        let refuses = if mutants::on(Mutant::MovingSlotRead) { false } else { self.refuses(batch) };
        if refuses {
            return Ok(elsewhere());
        }
        self.view(at_ms).try_query(batch, seed, rows)
    }

    fn view(&self, at_ms: u64) -> View<'_> {
        debug_assert!(!self.is_applying(), "a read must not see a part of an entry");
        let (now_ms, offset_ms) = (self.log_time_ms.max(at_ms), self.wall_offset_ms);
        View::new(&self.store, now_ms, offset_ms)
    }

    /// Whether a key that the batch reads or counts expires after the current log time, but not
    /// after `at_ms`. A read for `at_ms` should then wait until log time has reached it, because an
    /// entry that is not applied yet may extend the deadline.
    pub fn has_deadline_by(&self, batch: &Batch, at_ms: u64) -> bool {
        let in_reach = |deadline_ms| self.log_time_ms < deadline_ms && deadline_ms <= at_ms;
        let live = |db, now_ms| self.store.count_live(db, now_ms);
        let is_any_in_reach =
            |db| at_ms > self.log_time_ms && live(db, at_ms) < live(db, self.log_time_ms);
        let mut found = false;
        let mut see = |key: &Key| {
            // Behind a member that is due already, another may be in reach.
            let next_ms = |item: item::Item| item.member_deadline_ms().max(self.log_time_ms + 1);
            found |= self
                .store
                .find(key)
                .is_some_and(|it| in_reach(it.end_ms()) || in_reach(next_ms(it)));
        };
        batch.guards.iter().for_each(|guard| see(&guard.key));
        batch.commands.iter().for_each(|command| command.each_key(&mut see));
        let mut parts = batch.commands.iter().flat_map(Command::steps);
        found
            || parts.any(|part| match part {
                Command::Call(call) => {
                    call.reads_other_keys()
                        && at_ms > self.log_time_ms
                        && self.next_deadline_ms().is_some_and(|due| due <= at_ms)
                }
                _ => part.database().is_some_and(is_any_in_reach),
            })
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

    /// The earliest deadline of all keys. If it is not after the current log time, expired keys are
    /// left, and the next entry removes some of them.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.store.next_deadline_ms().map(|ms| ms.saturating_add(self.store.grace_ms))
    }

    /// Returns a random key with its database, if both `numbers` are random. With `is_volatile`,
    /// only keys with a deadline are considered. All keys are about equally likely.
    pub fn choose(&self, numbers: [u64; 2], is_volatile: bool) -> Option<(u8, item::Item<'_>)> {
        self.store.choose(numbers, is_volatile)
    }

    /// Whether [`Fsm::choose`] has a key to choose from.
    pub(crate) fn has_evictable_keys(&self, is_volatile: bool) -> bool {
        if is_volatile { self.store.has_volatile_keys() } else { self.store.totals().keys > 0 }
    }

    /// The number of entries that it takes to remove what has expired at a log time. It is an
    /// estimate if many collections have expired members.
    pub(crate) fn entries_to_expire(&self, at_ms: u64) -> usize {
        let now_ms = at_ms.saturating_sub(self.store.grace_ms);
        let due = self.store.count_due_keys(now_ms).max(self.store.estimate_due_members(now_ms));
        due.div_ceil(MAX_EXPIRED_PER_ENTRY)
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

    /// The memory that sessions take.
    pub fn sessions_bytes(&self) -> u64 {
        self.sessions.memory_bytes()
    }

    /// The memory that keys and sessions take. It is computed from the state by a formula, so it is
    /// the same on all nodes. The result is close to what the allocator really uses, and not lower.
    pub fn memory_bytes(&self) -> u64 {
        match &self.unfinished {
            Some(entry) => entry.memory_bytes_before,
            None => self.store.totals().memory_bytes + self.sessions.memory_bytes(),
        }
    }

    /// About the size of a snapshot before compression, rounded down to whole MiB. There, a key has
    /// a third of its overhead.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.memory_bytes().saturating_sub(self.keys() * (item::OVERHEAD_BYTES * 2 / 3)) >> 20 << 20
    }

    /// Whether a write that may add `growth_bytes` stays within the memory limit, if writes that
    /// are proposed but not applied yet add `in_flight_bytes`. A write that adds nothing is always
    /// allowed.
    pub fn fits(&self, growth_bytes: u64, in_flight_bytes: u64, limit_bytes: u64) -> bool {
        let sum = self.memory_bytes().saturating_add(in_flight_bytes).saturating_add(growth_bytes);
        growth_bytes == 0 || sum <= limit_bytes
    }

    /// Estimates how many bytes an action adds to the data set if it is applied next. Reads and
    /// deletes count as 0.
    pub fn growth(&self, action: &Action) -> Growth {
        match action {
            Action::Run { batch, .. } | Action::Scripted { batch, .. } => {
                forecast::Forecast::default().cost(self, batch, forecast::Measuring::NEVER).growth
            }
            _ => Growth::exactly(action.growth_bytes()),
        }
    }

    /// Checks whether a batch may be proposed or run as a query. If not, returns the message for
    /// the client, whose request fails with `ErrorKind::Invalid`. Entries of the log are not
    /// checked again.
    pub fn check(&self, batch: &Batch) -> Result<(), String> {
        self.limits.check(batch)?;
        // A single command copies or changes at most one value, whose size is limited. For the
        // commands in a single `When` or `Chain`, only the limit of the entry applies.
        let altered = match batch.commands.len() {
            0 | 1 => 0,
            _ => WorkEstimate::of(batch, &self.store).altered_bytes,
        };
        self.limits.check_altered(altered)
    }

    /// Returns the error for a batch whose answers would exceed a limit if it were applied now.
    pub fn check_answers(&self, batch: &Batch, limit_bytes: usize) -> Result<(), Reply> {
        let (now_ms, offset_ms) = (self.log_time_ms, self.wall_offset_ms);
        let view = View::new(&self.store, now_ms, offset_ms);
        let fits = answer_size::answers_fit(batch, &view, limit_bytes);
        if fits { Ok(()) } else { Err(Reply::too_large_to_answer(limit_bytes)) }
    }

    /// The hash of all keys, sessions, users, log time and its offset, the settings, the cluster
    /// format and the secret.
    pub fn contents_hash(&self) -> u64 {
        if let Some(entry) = &self.unfinished {
            return entry.hash_before;
        }
        let keys = self.store.totals().hash ^ self.store.hasher().salt();
        let time = (self.log_time_ms, self.wall_offset_ms);
        let settings = (self.memory_settings, self.election_timeout);
        contents_hash(keys, &self.users, &self.sessions, time, settings, self.format)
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
}
