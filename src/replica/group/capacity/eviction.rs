//! Eviction: which keys are deleted when the data set has reached its memory limit.
//!
//! The leader chooses the victims and proposes an entry that deletes them. A key that was written
//! since it was chosen is *spared*, but only once while memory is lacking. Otherwise a busy key
//! could never be evicted. Because the log decides, all nodes keep the same keys, although each has
//! seen other clients.
//!
//! As in Redis, the choice is approximate. A *sample* is a few hundred keys from random leaves of the
//! hash table, which keeps the [`Usage`] of each key beside its entry. The worst sixteenth of a sample
//! become victims. So only the items of victims are read. LRU ranks keys by their idle time, and LFU
//! by how soon keys of their kind have been used again; see `reuse`.
//!
//! Each node only sees the reads that it serves. So followers report the keys that
//! were read there to the leader; see `read_reports`.

use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashSet;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::key_usage::{TICK_BITS, TICK_MASK, Usage};
pub use super::read_reports::MAX_READ_KEYS;
use super::read_reports::ReadReports;
use super::reuse::ReuseCounts;
use crate::fsm::Fsm;
use crate::fsm::data::footprint::Footprint;
use crate::fsm::data::hash_table::Sampled;
use crate::fsm::data::item::{Item, NEVER};
use crate::fsm::data::store::UsedKey;
use crate::raft::{EntryId, Term, Time};
use crate::request::shards::slot_of;
use crate::request::{
    Answer, Batch, Command, Condition, EvictionOrder, EvictionPolicy, Expiry, Key, Only, Reply,
    Test,
};

/// The number of keys in a sample, and how many of them there are for each victim. Redis samples
/// five.
const SAMPLE_KEYS: usize = 512;
const KEYS_PER_VICTIM: usize = 16;

/// The size of a sample, and the keys per victim, if only keys with an expiry time are sampled.
/// Such keys are sampled one by one, which takes longer.
const VOLATILE_SAMPLE_KEYS: usize = 128;
const VOLATILE_KEYS_PER_VICTIM: usize = 8;

/// The search for a victim fails after this many samples.
const MAX_SAMPLES: usize = 2;

/// The largest number of keys that one entry deletes, and of victims that a turn chooses besides
/// those for writes. Deleting them takes some milliseconds.
pub const MAX_VICTIMS_PER_ENTRY: usize = 512;

/// An entry has no more victims when their names reach this length. An entry contains each name
/// twice, and has to fit into a frame between nodes.
const MAX_NAMES_BYTES_PER_ENTRY: usize = 256 << 10;

/// The largest number of entries with victims that are proposed and not applied yet.
const MAX_ENTRIES_IN_FLIGHT: usize = 64;

/// The largest number of spared keys that are remembered.
const MAX_SPARED: usize = 1 << 16;

/// A key of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SampledKey {
    /// The key with the highest score is evicted first.
    score: u64,
    db: u8,
    sampled: Sampled,
}

/// A key that was chosen.
#[derive(Debug, Clone)]
struct Victim {
    key: Key,
    hash: u64,
    version: u64,
    size: Footprint,
}

/// The victims of an entry that is not applied yet.
#[derive(Debug)]
struct ProposedVictims {
    entry: EntryId,
    hashes: Vec<u64>,
    size: Footprint,
}

/// Chooses victims, and knows those that are not deleted yet.
#[derive(Debug)]
pub struct Evictions {
    policy: EvictionPolicy,
    /// Since when uses are noted although the policy doesn't need them, because a client has asked.
    asked_at: Option<Time>,
    read_reports: ReadReports,
    /// What an LFU policy has learned. It is `None` while this node doesn't evict by such a policy.
    reuse: Option<ReuseCounts>,
    /// The term of the last applied entry.
    applied_term: Term,
    rng: Xoshiro256PlusPlus,
    /// The rest of the last sample, and the number of victims that it may still give.
    sample: BinaryHeap<SampledKey>,
    victims_left: usize,
    /// Victims that are not proposed yet, and the length of their names together.
    chosen: Vec<Victim>,
    names_bytes: usize,
    /// The last applied entry when no victim was found or none could be proposed. Another attempt
    /// makes sense only when more is applied.
    pub no_victims_at: Option<EntryId>,
    in_flight: VecDeque<ProposedVictims>,
    /// The hashes of all victims that are not deleted yet.
    victim_hashes: HashSet<u64, FixedState>,
    /// The hashes of the keys that were spared since memory last sufficed.
    spared: BTreeSet<u64>,
    /// The size of the victims.
    pub victims: Footprint,
    /// Number of keys that were deleted because this node chose them.
    pub evicted: u64,
}

/// The hash of a key. Keys with the same name in two databases are different.
fn hash_of(fsm: &Fsm, db: u8, name: &[u8]) -> u64 {
    (fsm.name_hash(name) ^ u64::from(db)).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

impl Evictions {
    /// Creates the state for a policy.
    pub fn new(policy: EvictionPolicy, seed: u64) -> Self {
        Self {
            policy,
            asked_at: None,
            read_reports: ReadReports::default(),
            reuse: None,
            applied_term: Term::default(),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            sample: BinaryHeap::new(),
            victims_left: 0,
            chosen: Vec::new(),
            names_bytes: 0,
            no_victims_at: None,
            in_flight: VecDeque::new(),
            victim_hashes: HashSet::default(),
            spared: BTreeSet::new(),
            victims: Footprint::default(),
            evicted: 0,
        }
    }

    /// Changes the policy.
    pub fn set_policy(&mut self, policy: EvictionPolicy) {
        if policy != self.policy {
            self.reuse = None;
        }
        self.policy = policy;
        self.sample.clear();
        // The old policy may have found no victim where the new one does.
        self.no_victims_at = None;
        if !self.is_by_usage() {
            self.asked_at = None;
        }
    }

    fn is_by_usage(&self) -> bool {
        matches!(self.policy.order(), Some(EvictionOrder::Lru | EvictionOrder::Lfu))
    }

    /// Whether the chosen victims fill an entry.
    pub fn is_full(&self) -> bool {
        self.chosen.len() >= MAX_VICTIMS_PER_ENTRY || self.names_bytes >= MAX_NAMES_BYTES_PER_ENTRY
    }

    /// Whether there are victims that are not proposed yet.
    pub(in crate::replica::group) fn has_chosen(&self) -> bool {
        !self.chosen.is_empty()
    }

    /// Notes that no memory is lacking, so that each key may be spared again.
    pub(in crate::replica::group) fn forget_spared(&mut self) {
        if !self.spared.is_empty() {
            self.spared.clear();
        }
    }

    /// Whether another entry with victims may be proposed.
    pub fn can_propose(&self) -> bool {
        self.in_flight.len() < MAX_ENTRIES_IN_FLIGHT
    }

    /// Notes that the writes among these commands have used their keys, as far as those exist.
    pub fn note_writes(&mut self, commands: &[Command], fsm: &mut Fsm, now: Time) {
        if !self.notes_use() {
            return;
        }
        for command in commands.iter().filter(|command| command.changes_keys()) {
            command.each_key(&mut |key| self.note_use_of(key, fsm, now));
        }
    }

    /// Whether the policy or a client needs to know when keys are used.
    #[inline]
    pub fn notes_use(&self) -> bool {
        self.is_by_usage() || self.asked_at.is_some()
    }

    /// Notes that a key was used, if it exists.
    pub fn note_use_of(&mut self, key: &Key, fsm: &mut Fsm, now: Time) {
        if let Some(used) = fsm.usage_mut(key, self.counts_only_volatile_keys()) {
            self.note_use(used, now);
        }
    }

    /// Whether a use has to find out if its key has an expiry time, which means reading the item.
    #[inline]
    fn counts_only_volatile_keys(&self) -> bool {
        self.reuse.is_some() && self.policy.is_volatile()
    }

    #[inline]
    fn note_use(&mut self, used: UsedKey, now: Time) {
        let usage = Usage(*used.bits);
        *used.bits = usage.after_use(now, self.rng.random()).0;

        if let Some(reuse) = &mut self.reuse
            && used.is_evictable
        {
            let is_current = reuse.count_use(usage, now);
            if !is_current {
                self.reuse = None;
            }
        }
    }

    /// Keeps a key that was used on a follower for its leader, if it exists.
    pub fn keep_for_leader(&mut self, key: &Key, fsm: &Fsm) {
        if self.is_by_usage()
            && self.read_reports.admit(&mut self.rng)
            && let Some(hint) = fsm.store().hint_for(key)
        {
            self.read_reports.push(hint);
        }
    }

    /// Whether these keys fill a message, which has to be taken before another key is kept.
    pub(in crate::replica::group) fn has_full_report(&self) -> bool {
        self.read_reports.is_full()
    }

    /// Takes the hashes of these keys, if a message to the leader is due.
    pub fn take_read_keys(&mut self, now: Time) -> Option<Vec<u64>> {
        self.read_reports.take(now)
    }

    /// Notes that the keys with these hashes were read on a follower.
    pub fn note_read_keys(&mut self, hashes: &[u64], fsm: &mut Fsm, now: Time) {
        if !self.is_by_usage() {
            return;
        }

        for &hint in hashes {
            if let Some(used) = fsm.hinted_usage_mut(hint, self.counts_only_volatile_keys()) {
                self.note_use(used, now);
            }
        }
    }

    /// For how many seconds a key has not been used, and how often it is used, on a logarithmic
    /// scale from 0 to 255. Noting uses costs time and memory, so under a policy that doesn't need
    /// them it begins only with the first question.
    pub fn usage_of(&mut self, key: &Key, fsm: &Fsm, now: Time) -> [u32; 2] {
        let usage = Usage(fsm.store().usage(key).unwrap_or(0));
        let mut idle_s = usage.idle(now) / 4;
        if !self.is_by_usage() {
            let asked_at = *self.asked_at.get_or_insert(now);
            let known_s = now.since(asked_at).as_secs();
            idle_s = idle_s.min(u32::try_from(known_s).unwrap_or(u32::MAX));
        }
        [idle_s, usage.frequency(now).into()]
    }

    /// Chooses another victim. Returns false if none was found.
    pub fn choose_victim(&mut self, fsm: &mut Fsm, now: Time) -> bool {
        let mut samples = 0;
        loop {
            if self.victims_left == 0 || self.sample.is_empty() {
                if samples == MAX_SAMPLES {
                    return false;
                }
                samples += 1;
                self.take_sample(fsm, now);
            }

            let Some(candidate) = self.sample.pop() else { continue };
            let Some(victim) = self.victim_for(candidate, fsm) else { continue };

            self.victims_left -= 1;
            self.victim_hashes.insert(victim.hash);
            self.victims += victim.size;
            self.names_bytes += victim.key.name.len();
            self.chosen.push(victim);
            return true;
        }
    }

    /// Replaces the sample with a new one.
    fn take_sample(&mut self, fsm: &Fsm, now: Time) {
        let is_volatile = self.policy.is_volatile();
        let (most_keys, keys_per_victim) = match is_volatile {
            true => (VOLATILE_SAMPLE_KEYS, VOLATILE_KEYS_PER_VICTIM),
            false => (SAMPLE_KEYS, KEYS_PER_VICTIM),
        };
        // A larger sample of a small data set would only have the same keys more often.
        let wanted_keys = most_keys.min(keys_per_victim + fsm.keys() as usize);
        if self.policy.order() == Some(EvictionOrder::Lfu) {
            let reuse = self.reuse.get_or_insert_with(ReuseCounts::new);
            reuse.begin_sample(fsm.store().evictable_keys(is_volatile));
        }

        let mut candidates = std::mem::take(&mut self.sample).into_vec();
        candidates.clear();
        while candidates.len() < wanted_keys {
            let count_before = candidates.len();
            fsm.store().sample(self.rng.random(), is_volatile, |db, sampled, deadline_ms| {
                let score = self.score(Usage(sampled.usage), deadline_ms, now);
                candidates.push(SampledKey { score, db, sampled });
            });
            if candidates.len() == count_before {
                break;
            }
        }

        self.victims_left = candidates.len().div_ceil(keys_per_victim);
        self.sample = candidates.into();
    }

    fn score(&mut self, usage: Usage, deadline_ms: u64, now: Time) -> u64 {
        let rank = match self.policy.order() {
            Some(EvictionOrder::Lru) => u64::from(usage.idle(now)),
            // Of the keys with the same rank, the one unused for longest goes first.
            Some(EvictionOrder::Lfu) => {
                let reuse = self.reuse.as_mut().expect("the sample has begun the counts");
                let rank = reuse.count_and_rank(usage, now);
                u64::from(rank) << TICK_BITS | u64::from(usage.idle(now).min(TICK_MASK))
            }
            Some(EvictionOrder::Ttl) => return u64::MAX - deadline_ms,
            Some(EvictionOrder::Random) | None => 0,
        };
        // Chance decides between equals. Otherwise the highest database and slot would lose first.
        rank << 16 | u64::from(self.rng.random::<u16>())
    }

    /// Reads the item of a candidate. Returns it as a victim, unless it has been used since the sample
    /// or must not be evicted now.
    fn victim_for(&self, candidate: SampledKey, fsm: &Fsm) -> Option<Victim> {
        let SampledKey { db, sampled, .. } = candidate;
        for item in fsm.store().unused_since(db, sampled) {
            let hash = hash_of(fsm, db, item.name());
            if self.may_evict(candidate, item, fsm) && !self.victim_hashes.contains(&hash) {
                return Some(Victim {
                    key: Key { db, name: Bytes::copy_from_slice(item.name()) },
                    hash,
                    version: item.version(),
                    size: Footprint::of(item),
                });
            }
        }
        None
    }

    fn may_evict(&self, SampledKey { score, db, .. }: SampledKey, item: Item, fsm: &Fsm) -> bool {
        // Expired keys are deleted anyway.
        if !item.is_live(fsm.log_time_ms()) {
            return false;
        }
        // An entry that is applied in part may write its keys again, with the same version. The
        // eviction wouldn't notice that, and could delete a key that no longer has an expiry time.
        if item.version() > fsm.version_at(fsm.applied()) {
            return false;
        }
        // One key of a slot that is moving would make the shard refuse all victims of the entry.
        if db == 0 && fsm.shard_state().is_some_and(|own| !own.serves(slot_of(item.name()))) {
            return false;
        }
        // Since the sample, the key's expiry time may have been removed or postponed.
        if self.policy.order() == Some(EvictionOrder::Ttl) && u64::MAX - item.end_ms() < score {
            return false;
        }
        !self.policy.is_volatile() || item.deadline_ms() != NEVER
    }

    /// The batch that deletes the chosen victims, if there are any.
    pub fn batch(&self) -> Option<Batch> {
        let commands: Vec<Command> =
            self.chosen.iter().map(|victim| self.eviction_of(victim)).collect();
        (!commands.is_empty()).then_some(Batch::all(commands))
    }

    /// The command that evicts a victim. The state machine knows an eviction by its shape.
    fn eviction_of(&self, victim: &Victim) -> Command {
        let key = victim.key.clone();
        let is_volatile = self.policy.is_volatile();
        let was_spared = self.spared.contains(&victim.hash);
        let (condition, removal) = if was_spared && !is_volatile {
            (Condition::Always, Command::Delete(key.clone()))
        } else if was_spared {
            // A pending write may remove the expiry time, and the key then has to stay.
            let only = Only::IfAny;
            let removal =
                Command::ExpireOnly { key: key.clone(), expiry: Expiry::AfterMs(0), only };
            (Condition::Always, removal)
        } else {
            (Condition::IfVersion(victim.version), Command::Delete(key.clone()))
        };
        Command::Chain { tests: vec![Test { key, condition }], then: vec![removal] }
    }

    /// Notes that the chosen victims are in this entry, or that it could not be proposed.
    pub fn on_proposed(&mut self, entry: Option<EntryId>) {
        let chosen = std::mem::take(&mut self.chosen);
        self.names_bytes = 0;
        let hashes: Vec<u64> = chosen.iter().map(|victim| victim.hash).collect();
        let mut size = Footprint::default();
        for victim in &chosen {
            size += victim.size;
        }
        match entry {
            Some(entry) => self.in_flight.push_back(ProposedVictims { entry, hashes, size }),
            None => self.forget_victims(&hashes, size),
        }
    }

    /// Notes that an entry is applied, with this reply.
    pub fn on_applied(&mut self, entry: EntryId, reply: &Reply) {
        if let Some(proposed) = self.in_flight.front().filter(|proposed| proposed.entry == entry)
            && let Reply::Answers(answers) = reply
        {
            if self.spared.len() >= MAX_SPARED {
                self.spared.clear();
            }
            for (&hash, answer) in proposed.hashes.iter().zip(answers) {
                let is_deleted = matches!(answer, Answer::Nested(Some(steps))
                    if steps[..] == [Answer::Integer(1)]);
                if is_deleted {
                    self.evicted += 1;
                    self.spared.remove(&hash);
                } else {
                    self.spared.insert(hash);
                }
            }
        }

        self.on_skipped(entry);
    }

    /// Notes that everything up to this entry is applied. Victims in entries up to there are
    /// deleted. Victims in later entries of an earlier term will not be, because those entries are
    /// replaced.
    pub fn on_skipped(&mut self, entry: EntryId) {
        // A former leader takes no samples and sees only a part of the uses, so its counts would mislead.
        if entry.term != self.applied_term {
            self.applied_term = entry.term;
            self.reuse = None;
        }

        let is_over = |proposed: &mut ProposedVictims| {
            proposed.entry.index <= entry.index || proposed.entry.term < entry.term
        };
        while let Some(proposed) = self.in_flight.pop_front_if(is_over) {
            self.forget_victims(&proposed.hashes, proposed.size);
        }
    }

    fn forget_victims(&mut self, hashes: &[u64], size: Footprint) {
        self.victims -= size;
        for hash in hashes {
            self.victim_hashes.remove(hash);
        }
    }
}

#[cfg(test)]
mod tests;
