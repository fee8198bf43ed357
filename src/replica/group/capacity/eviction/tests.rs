//! Tests of eviction with a real state machine, and without a cluster.

mod hit_ratios;

use super::*;
use crate::fsm::{Action, Limits, Proposal};
use crate::util::format::Format;

/// The memory of a key with a name of eight bytes.
const KEY_BYTES: u64 = 72 + 8 + 100;

struct Node {
    fsm: Fsm,
    evictions: Evictions,
}

impl Node {
    fn new(policy: EvictionPolicy) -> Self {
        let mut fsm = Fsm::new(Limits::default());
        fsm.apply_format(1, Format::NEWEST, None);
        Self { fsm, evictions: Evictions::new(policy, 1) }
    }

    fn apply(&mut self, batch: &Batch, now: Time) -> (EntryId, Reply) {
        let index = self.fsm.applied() + 1;
        let action = Action::Run { batch: batch.clone(), session: None };
        let reply = self.fsm.apply(index, &Proposal { stamp_ms: 1, action });
        self.evictions.note_writes(&batch.commands, &mut self.fsm, now);
        (EntryId::new(1, index), reply)
    }

    /// Returns whether the key was found.
    fn read(&mut self, key: &Key, now: Time) -> bool {
        self.evictions.note_use_of(key, &mut self.fsm, now);
        self.fsm.find(key).is_some()
    }
}

/// A cache as applications use it: a missing key is computed and stored.
struct Cache {
    leader: Node,
    follower: Option<Node>,
    limit_bytes: u64,
}

impl Cache {
    fn new(policy: EvictionPolicy, limit_bytes: u64) -> Self {
        Self { leader: Node::new(policy), follower: None, limit_bytes }
    }

    fn apply(&mut self, batch: &Batch, now: Time) -> (EntryId, Reply) {
        if let Some(follower) = &mut self.follower {
            follower.apply(batch, now);
        }
        self.leader.apply(batch, now)
    }

    /// Stores a key, and evicts others until the data set is within its limit.
    fn store(&mut self, key: Key, expiry: Expiry, now: Time) {
        let value = Bytes::from_static(&[7; 100]);
        let set = Command::Set { key, value, expiry, condition: Condition::Always };
        self.apply(&Batch::of(set), now);

        let Node { fsm, evictions } = &mut self.leader;
        while fsm.used_bytes_without(evictions.victims) > self.limit_bytes {
            assert!(evictions.choose_victim(fsm, now));
        }
        if let Some(batch) = evictions.batch() {
            let (entry, reply) = self.apply(&batch, now);
            self.leader.evictions.on_proposed(Some(entry));
            self.leader.evictions.on_applied(entry, &reply);
        }
    }

    /// Returns whether the key was found. Under a volatile policy, a new key gets an expiry time,
    /// which is never reached.
    fn look_up(&mut self, name: &Bytes, now: Time) -> bool {
        let key = Key::new(name.clone());
        if self.leader.read(&key, now) {
            return true;
        }

        let is_volatile = self.leader.evictions.policy.is_volatile();
        self.store(key, if is_volatile { Expiry::AfterMs(1000) } else { Expiry::Never }, now);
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
        if let Some(position) = found {
            self.order.remove(position);
        }
        self.order.push_back(key);
        if self.order.len() > room {
            self.order.pop_front();
        }
        found.is_some()
    }
}

/// Zipf's law: the probability of the key of rank k is proportional to k to the power of -alpha.
struct Zipf {
    sums: Vec<f64>,
    rng: Xoshiro256PlusPlus,
}

impl Zipf {
    fn new(alpha: f64, keys: u32) -> Self {
        let mut sum = 0.0;
        let add = |rank| {
            sum += f64::from(rank).powf(-alpha);
            sum
        };
        Self { sums: (1..=keys).map(add).collect(), rng: Xoshiro256PlusPlus::seed_from_u64(7) }
    }

    /// Chooses a random key. The most popular one is 0.
    fn choose(&mut self) -> u32 {
        let at = self.rng.random::<f64>() * self.sums[self.sums.len() - 1];
        u32::try_from(self.sums.partition_point(|&sum| sum < at)).unwrap()
    }
}

/// Measures how many of a thousand look-ups find their key, with an exact order and with each
/// policy.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn policies_find_as_many_keys_as_an_exact_lru_order() {
    compare_with_exact_order(|rank| format!("key{rank:05}"));
}

/// Keys with one hash tag are neighbours, so a leaf may have only busy keys, or only idle ones.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn hash_tags_lower_no_hit_rate() {
    compare_with_exact_order(|rank| format!("{{{:02}}}{:04}", rank / 500, rank % 500));
}

/// `name_of` gives the key of each rank a name of eight bytes.
fn compare_with_exact_order(name_of: fn(usize) -> String) {
    const KEYS: usize = 10_000;
    const ROOM: usize = 1000;
    let names: Vec<Bytes> = (0..KEYS).map(|i| name_of(i).into()).collect();

    let cache = |policy| Cache::new(policy, ROOM as u64 * KEY_BYTES);
    let policies =
        [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysRandom];
    let mut caches = policies.map(cache);

    let mut exact = Exact::default();
    let mut zipf = Zipf::new(1.0, KEYS as u32);
    let mut found = [0; 4];
    for step in 0..100_000 {
        let key = zipf.choose();
        let now = Time::from_millis(step * 10);
        let is_counted = usize::from(step >= 20_000);
        found[3] += is_counted * usize::from(exact.look_up(key, ROOM));
        for (cache, found) in caches.iter_mut().zip(&mut found) {
            *found += is_counted * usize::from(cache.look_up(&names[key as usize], now));
        }
    }

    let [lru, lfu, random, exact] = found.map(|found| found / 80);
    println!("found of 1000 look-ups: exact order {exact}, lru {lru}, lfu {lfu}, random {random}");
    assert!(lru + 10 >= exact, "exact order {exact}, lru {lru}");
    assert!(lfu > lru && random + 30 < lru, "lru {lru}, lfu {lfu}, random {random}");
    assert!(caches.iter().all(|cache| cache.leader.fsm.keys() == ROOM as u64));
    assert!(caches.iter().all(|cache| cache.leader.evictions.evicted > 10_000));
}

#[test]
fn what_lfu_has_learned_ends_with_the_term_and_with_the_policy() {
    let mut cache = Cache::new(EvictionPolicy::AllKeysLfu, 10 * KEY_BYTES);
    let learn = |cache: &mut Cache, first: u32| {
        for number in first..first + 100 {
            cache.look_up(&format!("{number:08}").into(), Time::ZERO);
        }
        assert!(cache.leader.evictions.reuse.is_some());
    };

    learn(&mut cache, 0);
    cache.leader.evictions.set_policy(EvictionPolicy::AllKeysLfu);
    assert!(cache.leader.evictions.reuse.is_some(), "the policy is the same");
    cache.leader.evictions.set_policy(EvictionPolicy::VolatileLfu);
    assert!(cache.leader.evictions.reuse.is_none());

    cache.leader.evictions.set_policy(EvictionPolicy::AllKeysLfu);
    learn(&mut cache, 100);
    let first_of_new_leader = EntryId::new(2, cache.leader.fsm.applied() + 1);
    cache.leader.evictions.on_applied(first_of_new_leader, &Reply::Done);
    assert!(cache.leader.evictions.reuse.is_none());
}

/// An entry with 512 names of 64 KiB, each of them twice, would be larger than a frame between
/// nodes. No follower would ever get it, and nothing could be committed any more.
#[test]
fn an_entry_that_deletes_victims_fits_into_a_frame() {
    let mut cache = Cache::new(EvictionPolicy::AllKeysRandom, u64::MAX);
    for i in 0..100_u8 {
        let name = Bytes::from(vec![i; 60_000]);
        cache.look_up(&name, Time::ZERO);
    }

    while !cache.leader.evictions.is_full() {
        assert!(cache.leader.evictions.choose_victim(&mut cache.leader.fsm, Time::ZERO));
    }
    let batch = cache.leader.evictions.batch().expect("victims were chosen");
    assert!(batch.size_bytes() < 1 << 20, "{} bytes", batch.size_bytes());
}
