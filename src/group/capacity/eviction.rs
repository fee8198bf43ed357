//! Eviction: which keys are deleted when the data set has reached its memory limit.
//!
//! The leader chooses the victims and proposes an entry that deletes them. A key that was written
//! since it was chosen is *spared*, but only once while memory is lacking. Otherwise a busy key
//! could never be evicted. Because the log decides, all replicas keep the same keys,
//! although each has seen other clients.
//!
//! As in Redis, a victim is the worst of a few keys drawn at random. The next best candidates stay
//! in a pool and compete again. So a few draws per victim come close to an exact order of all keys.
//! How recently and how often keys are used is an estimate ([`Usage`]).
//!
//! Each node only sees the reads that it serves. So from format 2 on, followers send the hashes of
//! the keys that were read there to the leader. Under a heavy load they send only a sample.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::key_usage::Usage;
use crate::fsm::Fsm;
use crate::fsm::data::item::{Item, NEVER};
use crate::mutants::{self, Mutant};
use crate::raft::{EntryId, Time};
use crate::request::shards::slot_of;
use crate::request::{
    Answer, Batch, Command, Condition, EvictionOrder, EvictionPolicy, Expiry, Key, Only, Reply,
    Test,
};

/// The number of keys that are drawn for each victim. Redis draws five.
const DRAWS_PER_VICTIM: usize = 8;

/// The search for a victim fails after this many such draws.
const MAX_ATTEMPTS: usize = 4;

/// The largest number of candidates in the pool.
const POOL_SIZE: usize = 16;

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

/// The shortest time between two messages in which a follower names the keys that were read.
const READS_INTERVAL: Duration = Duration::from_millis(50);

/// The largest number of keys in such a message.
pub const MAX_READ_KEYS: usize = 4096;

/// A key that could be evicted.
#[derive(Debug, Clone)]
struct Candidate {
    key: Key,
    hash: u64,
    version: u64,
    memory_bytes: u64,
    /// The key with the highest score is evicted first.
    score: u64,
    has_deadline: bool,
}

/// The victims of an entry that is not applied yet.
#[derive(Debug)]
struct ProposedVictims {
    entry: EntryId,
    hashes: Vec<u64>,
    bytes: u64,
}

/// Chooses victims, and knows those that are not deleted yet.
#[derive(Debug)]
pub struct Evictions {
    policy: EvictionPolicy,
    usage: Usage,
    /// Since when uses are noted although the policy doesn't need them, because a client has asked.
    asked_at: Option<Time>,
    /// The hashes of keys that were read here and that the leader hasn't been told of.
    read_keys: Vec<u64>,
    /// The time from which it may be told again.
    read_keys_due_at: Time,
    rng: Xoshiro256PlusPlus,
    /// At most [`POOL_SIZE`] candidates, ordered by score.
    pool: Vec<Candidate>,
    /// Victims that are not proposed yet, and the length of their names together.
    chosen: Vec<Candidate>,
    names_bytes: usize,
    /// The last applied entry when no victim was found or none could be proposed. Another attempt
    /// makes sense only when more is applied.
    pub no_victims_at: Option<EntryId>,
    in_flight: VecDeque<ProposedVictims>,
    /// The hashes of all victims that are not deleted yet.
    victim_hashes: BTreeSet<u64>,
    /// The hashes of the keys that were spared since memory last sufficed.
    spared: BTreeSet<u64>,
    /// The memory that the victims take.
    pub victim_bytes: u64,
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
            usage: Usage::default(),
            asked_at: None,
            read_keys: Vec::new(),
            read_keys_due_at: Time::ZERO,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            pool: Vec::new(),
            chosen: Vec::new(),
            names_bytes: 0,
            no_victims_at: None,
            in_flight: VecDeque::new(),
            victim_hashes: BTreeSet::new(),
            spared: BTreeSet::new(),
            victim_bytes: 0,
            evicted: 0,
        }
    }

    /// Changes the policy.
    pub fn set_policy(&mut self, policy: EvictionPolicy) {
        self.policy = policy;
        self.pool.clear();
        // The old policy may have found no victim where the new one does.
        self.no_victims_at = None;
        if !self.is_by_usage() {
            (self.usage, self.asked_at) = (Usage::default(), None);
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
    pub(in crate::group) fn has_chosen(&self) -> bool {
        !self.chosen.is_empty()
    }

    /// Notes that no memory is lacking, so that each key may be spared again.
    pub(in crate::group) fn forget_spared(&mut self) {
        if !self.spared.is_empty() {
            self.spared.clear();
        }
    }

    /// Whether another entry with victims may be proposed.
    pub fn can_propose(&self) -> bool {
        self.in_flight.len() < MAX_ENTRIES_IN_FLIGHT
    }

    /// Notes that the existing keys of these commands were used.
    pub fn note_use(&mut self, commands: &[Command], fsm: &Fsm, now: Time) {
        if !self.is_by_usage() && self.asked_at.is_none() {
            return;
        }
        let Self { usage, rng, .. } = self;
        for command in commands {
            command.each_key(&mut |key| {
                if fsm.find(key).is_some() {
                    usage.note(hash_of(fsm, key.db, &key.name), now, rng.random(), fsm.keys());
                }
            });
        }
    }

    /// Keeps the existing keys of a read on a follower for its leader.
    pub fn keep_for_leader(&mut self, commands: &[Command], fsm: &Fsm) {
        if !self.is_by_usage() {
            return;
        }
        for command in commands {
            command.each_key(&mut |key| {
                if self.read_keys.len() < MAX_READ_KEYS && fsm.find(key).is_some() {
                    self.read_keys.push(hash_of(fsm, key.db, &key.name));
                }
            });
        }
    }

    /// Takes the hashes of these keys, if there are any and the leader is to be told now.
    pub fn take_read_keys(&mut self, now: Time) -> Option<Vec<u64>> {
        if self.read_keys.is_empty() || now < self.read_keys_due_at {
            return None;
        }
        self.read_keys_due_at = now + READS_INTERVAL;
        Some(std::mem::take(&mut self.read_keys))
    }

    /// Notes that the keys with these hashes were read on a follower.
    pub fn note_read_keys(&mut self, hashes: &[u64], fsm: &Fsm, now: Time) {
        if self.is_by_usage() {
            hashes
                .iter()
                .for_each(|&hash| self.usage.note(hash, now, self.rng.random(), fsm.keys()));
        }
    }

    /// For how many seconds a key has not been used, and how often it is used, on a logarithmic
    /// scale from 0 to 255. Noting uses costs time and memory, so under a policy that doesn't need
    /// them it begins only with the first question.
    pub fn usage_of(&mut self, key: &Key, fsm: &Fsm, now: Time) -> [u32; 2] {
        let hash = hash_of(fsm, key.db, &key.name);
        let mut idle_s = self.usage.idle(hash, now) / 4;
        if !self.is_by_usage() {
            let known_s = now.since(*self.asked_at.get_or_insert(now)).as_secs();
            idle_s = idle_s.min(u32::try_from(known_s).unwrap_or(u32::MAX));
        }
        [idle_s, self.usage.frequency(hash, now).into()]
    }

    /// Chooses another victim. Returns false if none was found.
    pub fn choose_victim(&mut self, fsm: &Fsm, now: Time) -> bool {
        for _ in 0..MAX_ATTEMPTS {
            (0..DRAWS_PER_VICTIM).for_each(|_| self.draw(fsm, now));
            while let Some(candidate) = self.pool.pop() {
                if self.is_still_valid(&candidate, fsm, now) {
                    self.victim_hashes.insert(candidate.hash);
                    self.victim_bytes += candidate.memory_bytes;
                    self.names_bytes += candidate.key.name.len();
                    self.chosen.push(candidate);
                    return true;
                }
            }
        }
        false
    }

    /// Draws a key at random, and puts it into the pool if its score is high enough.
    fn draw(&mut self, fsm: &Fsm, now: Time) {
        let numbers = [self.rng.random(), self.rng.random()];
        let Some((db, item)) = fsm.choose(numbers, self.policy.is_volatile()) else { return };
        let hash = hash_of(fsm, db, item.name());
        let is_known = self.pool.iter().any(|other| other.hash == hash);
        // Expired keys are deleted anyway.
        let is_due = !item.is_live(fsm.log_time_ms());
        // An entry that is applied in part may write its keys again, with the same version. The
        // eviction wouldn't notice that, and could delete a key that has lost its deadline.
        let may_change = item.version() > fsm.version_at(fsm.applied());
        if is_known || is_due || may_change || self.victim_hashes.contains(&hash) {
            return;
        }
        let score = self.score(hash, item, now);
        let mut place = self.pool.partition_point(|other| other.score < score);
        if self.pool.len() >= POOL_SIZE {
            // The pool is full, so the candidate with the lowest score is dropped.
            if place == 0 {
                return;
            }
            self.pool.remove(0);
            place -= 1;
        }
        let key = Key { db, name: Bytes::copy_from_slice(item.name()) };
        let (version, memory_bytes) = (item.version(), item.memory_bytes());
        let has_deadline = item.deadline_ms() != NEVER;
        let candidate = Candidate { key, hash, version, memory_bytes, score, has_deadline };
        self.pool.insert(place, candidate);
    }

    fn score(&self, hash: u64, item: Item, now: Time) -> u64 {
        match self.policy.order() {
            Some(EvictionOrder::Lru) => u64::from(self.usage.idle(hash, now)),
            // Of the keys that are used equally often, the one unused for longest goes first.
            Some(EvictionOrder::Lfu) => {
                let rarity = u64::from(u8::MAX - self.usage.frequency(hash, now));
                rarity << 32 | u64::from(self.usage.idle(hash, now))
            }
            Some(EvictionOrder::Ttl) => u64::MAX - item.end_ms(),
            Some(EvictionOrder::Random) | None => 0,
        }
    }

    /// Whether a candidate has neither been written nor used since it was drawn.
    fn is_still_valid(&self, candidate: &Candidate, fsm: &Fsm, now: Time) -> bool {
        let Some(item) = fsm.find(&candidate.key) else { return false };
        // One key of a slot that is moving would make the shard refuse all victims of the entry.
        let Key { db, name } = &candidate.key;
        fsm.standing().is_none_or(|own| *db != 0 || own.serves(slot_of(name)))
            && item.version() == candidate.version
            && item.is_live(fsm.log_time_ms())
            && self.score(candidate.hash, item, now) >= candidate.score
    }

    /// The batch that deletes the chosen victims, if there are any.
    pub fn batch(&self) -> Option<Batch> {
        let commands: Vec<Command> = self.chosen.iter().map(|it| self.eviction_of(it)).collect();
        (!commands.is_empty()).then_some(Batch::all(commands))
    }

    /// The command that evicts a victim. The state machine knows an eviction by its shape.
    fn eviction_of(&self, victim: &Candidate) -> Command {
        let key = victim.key.clone();
        let is_volatile = self.policy.is_volatile();
        let was_spared = self.spared.contains(&victim.hash);
        let was_spared = if mutants::on(Mutant::BusyKeyNeverEvicted) { false } else { was_spared };
        let (condition, removal) = if was_spared && !is_volatile {
            (Condition::Always, Command::Delete(key.clone()))
        } else if was_spared && victim.has_deadline {
            // A pending write may take the deadline away, and the key then has to stay.
            let only = Only::IfAny;
            let only =
                if mutants::on(Mutant::PersistedKeyEvicted) { Only::IfEarlier } else { only };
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
        let bytes = chosen.iter().map(|victim| victim.memory_bytes).sum();
        match entry {
            Some(entry) => self.in_flight.push_back(ProposedVictims { entry, hashes, bytes }),
            None => self.forget_victims(&hashes, bytes),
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
                if matches!(answer, Answer::Nested(Some(steps)) if steps[..] == [Answer::Integer(1)])
                {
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
        let is_over = |proposed: &mut ProposedVictims| {
            proposed.entry.index <= entry.index || proposed.entry.term < entry.term
        };
        while let Some(proposed) = self.in_flight.pop_front_if(is_over) {
            self.forget_victims(&proposed.hashes, proposed.bytes);
        }
    }

    fn forget_victims(&mut self, hashes: &[u64], bytes: u64) {
        self.victim_bytes -= bytes;
        for hash in hashes {
            self.victim_hashes.remove(hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::{Action, Limits, Proposal};

    /// A cache as applications use it: a missing key is computed and stored.
    struct Cache {
        fsm: Fsm,
        evictions: Evictions,
        limit_bytes: u64,
    }

    impl Cache {
        fn apply(&mut self, batch: Batch) -> (EntryId, Reply) {
            let index = self.fsm.applied() + 1;
            let action = Action::Run { batch, session: None };
            let reply = self.fsm.apply(index, &Proposal { stamp_ms: 1, action });
            (EntryId::new(1, index), reply)
        }

        /// Returns whether the key was found.
        fn look_up(&mut self, name: &Bytes, now: Time) -> bool {
            let key = Key::new(name.clone());
            let get = Batch::of(Command::Get(key.clone()));
            self.evictions.note_use(&get.commands, &self.fsm, now);
            if self.fsm.find(&key).is_some() {
                return true;
            }
            let (value, condition) = (Bytes::from_static(&[7; 100]), Condition::Always);
            let set = Command::Set { key, value, expiry: Expiry::Never, condition };
            let set = Batch::of(set);
            self.apply(set.clone());
            self.evictions.note_use(&set.commands, &self.fsm, now);
            while self.fsm.memory_bytes() - self.evictions.victim_bytes > self.limit_bytes {
                assert!(self.evictions.choose_victim(&self.fsm, now));
            }
            if let Some(batch) = self.evictions.batch() {
                let (entry, reply) = self.apply(batch);
                self.evictions.on_proposed(Some(entry));
                self.evictions.on_applied(entry, &reply);
            }
            false
        }
    }

    /// An exact LRU order of all keys, to compare with.
    #[derive(Default)]
    struct Exact {
        order: VecDeque<u32>,
    }

    impl Exact {
        fn look_up(&mut self, key: u32, room: usize) -> bool {
            let found = self.order.iter().rposition(|&other| other == key);
            found.and_then(|at| self.order.remove(at));
            self.order.push_back(key);
            if self.order.len() > room {
                self.order.pop_front();
            }
            found.is_some()
        }
    }

    /// Draws a key by Zipf's law: the probability of the key of rank k is proportional to 1/k.
    fn skewed(rng: &mut Xoshiro256PlusPlus, sums: &[f64]) -> u32 {
        let at = rng.random::<f64>() * sums[sums.len() - 1];
        u32::try_from(sums.partition_point(|&sum| sum < at)).unwrap()
    }

    /// Measures how many of a thousand look-ups find their key, with an exact order and with each
    /// policy.
    #[test]
    fn policies_find_as_many_keys_as_an_exact_lru_order() {
        const KEYS: usize = 10_000;
        const ROOM: usize = 1000;
        let mut sums = Vec::new();
        (1..=KEYS).fold(0.0, |sum, rank| {
            sums.push(sum + 1.0 / rank as f64);
            sum + 1.0 / rank as f64
        });
        let names: Vec<Bytes> = (0..KEYS).map(|i| format!("key{i:05}").into()).collect();
        let cache = |policy| Cache {
            fsm: Fsm::new(Limits::default()),
            evictions: Evictions::new(policy, 1),
            limit_bytes: ROOM as u64 * (72 + 8 + 100),
        };
        let policies =
            [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysRandom];
        let mut caches = policies.map(cache);
        let (mut exact, mut rng) = (Exact::default(), Xoshiro256PlusPlus::seed_from_u64(7));
        let mut found = [0; 4];
        for step in 0..100_000 {
            let (key, now) = (skewed(&mut rng, &sums), Time::from_millis(step * 10));
            let is_counted = usize::from(step >= 20_000);
            found[3] += is_counted * usize::from(exact.look_up(key, ROOM));
            for (cache, found) in caches.iter_mut().zip(&mut found) {
                *found += is_counted * usize::from(cache.look_up(&names[key as usize], now));
            }
        }
        let [lru, lfu, random, exact] = found.map(|found| found / 80);
        println!(
            "found of 1000 look-ups: exact order {exact}, lru {lru}, lfu {lfu}, random {random}"
        );
        assert!(lru + 10 >= exact, "exact order {exact}, lru {lru}");
        assert!(lfu > lru && random + 30 < lru, "lru {lru}, lfu {lfu}, random {random}");
        assert!(caches.iter().all(|cache| cache.fsm.keys() == ROOM as u64));
        assert!(caches.iter().all(|cache| cache.evictions.evicted > 10_000));
    }

    /// An entry with 512 names of 64 KiB, each of them twice, would be larger than a frame between
    /// nodes. No follower would ever get it, and nothing could be committed any more.
    #[test]
    fn an_entry_that_deletes_victims_fits_into_a_frame() {
        let mut cache = Cache {
            fsm: Fsm::new(Limits::default()),
            evictions: Evictions::new(EvictionPolicy::AllKeysRandom, 1),
            limit_bytes: u64::MAX,
        };
        for i in 0..100_u8 {
            let name = Bytes::from(vec![i; 60_000]);
            cache.look_up(&name, Time::ZERO);
        }
        while !cache.evictions.is_full() {
            assert!(cache.evictions.choose_victim(&cache.fsm, Time::ZERO));
        }
        let batch = cache.evictions.batch().expect("victims were chosen");
        assert!(batch.size_bytes() < 1 << 20, "{} bytes", batch.size_bytes());
    }
}
