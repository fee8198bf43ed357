//! Replays seeded workloads under LRU and LFU, and prints the hit ratios that the manual shows.

use super::*;

/// The number of keys that fit.
const ROOM: u32 = 2000;

/// The number of requests of a workload. The first third warms the cache, and isn't counted.
const REQUESTS: u32 = 36 * ROOM;

/// The keys from this number on are outside of Zipf's law.
const OTHER_KEYS: u32 = 10_000_000;

/// The time between two requests in microseconds, by how long an unused key stays under LRU: about
/// 3 seconds, 3 minutes and 3 hours.
const PACES: [(&str, u64); 3] = [("seconds", 1000), ("minutes", 60_000), ("hours", 3_600_000)];

/// A cache with its clock.
struct Replay {
    cache: Cache,
    now: Time,
    step_us: u64,
}

impl Replay {
    fn new(policy: EvictionPolicy, step_us: u64) -> Self {
        let expiry_bytes = if policy.is_volatile() { 24 } else { 0 };
        let cache = Cache::new(policy, u64::from(ROOM) * (KEY_BYTES + expiry_bytes));
        Self { cache, now: Time::ZERO, step_us }
    }

    fn look_up(&mut self, key: u32) -> bool {
        self.now = Time::from_micros(self.now.micros() + self.step_us);
        self.cache.look_up(&name_of(key), self.now)
    }

    /// Looks keys up, and returns the hits in percent.
    fn run(&mut self, keys: &[u32]) -> f64 {
        let hits = keys.iter().filter(|&&key| self.look_up(key)).count();
        100.0 * hits as f64 / keys.len() as f64
    }
}

fn name_of(key: u32) -> Bytes {
    format!("{key:08}").into()
}

/// The keys of a workload. `change` gets the number of each request, and a key by Zipf's law.
fn workload(alpha: f64, change: impl Fn(u32, u32) -> u32) -> Vec<u32> {
    let mut zipf = Zipf::new(alpha, 20 * ROOM);
    (0..REQUESTS).map(|request| change(request, zipf.choose())).collect()
}

fn zipf(alpha: f64) -> Vec<u32> {
    workload(alpha, |_, key| key)
}

/// Prints two hit ratios, and checks that LFU leads by this many percentage points.
fn assert_lead(what: &str, [lru, lfu]: [f64; 2], min_lead: f64) {
    println!("{what}: lru {lru:.1} %, lfu {lfu:.1} %");
    assert!(lfu >= lru + min_lead, "{what}: lru {lru:.1} %, lfu {lfu:.1} %");
}

/// Measures both policies at each pace.
fn compare(what: &str, min_lead: f64, measure: impl Fn(&mut Replay) -> f64) {
    for (stay, step_us) in PACES {
        let policies = [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu];
        let ratios = policies.map(|policy| measure(&mut Replay::new(policy, step_us)));
        assert_lead(&format!("{what}, keys stay for {stay}"), ratios, min_lead);
    }
}

fn compare_warm(what: &str, min_lead: f64, keys: &[u32]) {
    let (warming, counted) = keys.split_at(keys.len() / 3);
    compare(what, min_lead, |replay| {
        replay.run(warming);
        assert!(replay.cache.leader.evictions.evicted > 0, "the cache isn't full");
        replay.run(counted)
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lfu_leads_under_zipfs_law() {
    compare_warm("Zipf 0.8", 6.5, &zipf(0.8));
    compare_warm("Zipf 1.0", 4.5, &zipf(1.0));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lfu_leads_among_keys_that_are_used_once() {
    let keys = workload(1.0, |request, key| match request % 4 {
        0 => OTHER_KEYS + request,
        _ => key,
    });
    compare_warm("keys that are used once", 5.0, &keys);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lfu_leads_with_a_periodic_scan() {
    let keys = workload(1.0, |request, key| match request % (8 * ROOM) {
        position if position < 2 * ROOM => OTHER_KEYS + position,
        _ => key,
    });
    compare_warm("a periodic scan", 4.0, &keys);
}

/// Past uses say nothing after a shift, which is the best case for LRU.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lfu_keeps_up_with_a_shifting_hot_set() {
    let keys = workload(1.0, |request, key| key + request / (8 * ROOM) * 20 * ROOM);
    compare_warm("a shifting hot set", -1.0, &keys);
}

/// A job has no expiry time, and is read once before it is deleted. If such uses counted, the cached
/// keys that were never read would seem to be as valuable.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn volatile_lfu_is_not_misled_by_busy_keys_without_a_ttl() {
    const WAITING_JOBS: u32 = ROOM / 2;
    let keys = zipf(0.8);
    let job = |number: u32| Key::new(name_of(OTHER_KEYS + number));
    let measure = |mut replay: Replay| {
        replay.cache.limit_bytes += u64::from(WAITING_JOBS) * KEY_BYTES;
        let mut hits = 0;
        for (request, &key) in (0..REQUESTS).zip(&keys) {
            let Replay { cache, now, .. } = &mut replay;
            if let Some(oldest) = request.checked_sub(WAITING_JOBS) {
                assert!(cache.leader.read(&job(oldest), *now), "a job was evicted");
                cache.apply(&Batch::of(Command::Delete(job(oldest))), *now);
            }
            cache.store(job(request), Expiry::Never, *now);
            hits += u32::from(replay.look_up(key) && request >= REQUESTS / 3);
        }
        100.0 * f64::from(hits) / f64::from(REQUESTS - REQUESTS / 3)
    };

    for (stay, step_us) in PACES {
        let policies = [EvictionPolicy::VolatileLru, EvictionPolicy::VolatileLfu];
        let ratios = policies.map(|policy| measure(Replay::new(policy, step_us)));
        assert_lead(&format!("volatile, beside jobs, keys stay for {stay}"), ratios, 6.0);
    }
}

/// Compares the policies in the time after `prepare`, in which LFU has to learn anew. That function
/// gets keys to warm the cache with.
fn compare_after(what: &str, prepare: impl Fn(&mut Replay, &[u32])) {
    let keys = zipf(0.8);
    let (warming, counted) = keys[..12 * ROOM as usize].split_at(8 * ROOM as usize);
    compare(what, 0.0, |replay| {
        prepare(replay, warming);
        assert!(replay.cache.leader.evictions.reuse.is_none(), "the node has kept counts");
        replay.run(counted)
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_former_follower_evicts_no_worse_than_lru() {
    compare_after("a former follower", |replay, keys| {
        replay.cache.follower = Some(Node::new(replay.cache.leader.evictions.policy));
        // The follower sees all writes, and a third of the reads.
        for keys in keys.chunks(3) {
            let follower = replay.cache.follower.as_mut().unwrap();
            follower.read(&Key::new(name_of(keys[0])), replay.now);
            replay.run(keys);
        }
        replay.cache.leader = replay.cache.follower.take().unwrap();
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_restarted_node_evicts_no_worse_than_lru() {
    compare_after("a restarted node", |replay, keys| {
        replay.run(keys);
        // A snapshot has no bits of use.
        let Node { fsm, evictions } = &mut replay.cache.leader;
        *evictions = Evictions::new(evictions.policy, 2);
        for &key in keys {
            if let Some(used) = fsm.usage_mut(&Key::new(name_of(key)), false) {
                *used.bits = 0;
            }
        }
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_cache_that_fills_only_after_days_evicts_no_worse_than_lru() {
    compare_after("a cache that fills after days", |replay, keys| {
        // The cache was full once, and has learned from that.
        replay.run(keys);
        replay.cache.apply(&Batch::of(Command::Clear { db: None }), replay.now);

        // For four days, each of the keys that fit is read every two hours.
        let step_us = std::mem::replace(&mut replay.step_us, 7_200_000_000 / u64::from(ROOM));
        let evicted = replay.cache.leader.evictions.evicted;
        replay.run(&Vec::from_iter((0..48 * ROOM).map(|request| request % ROOM)));
        assert_eq!(replay.cache.leader.evictions.evicted, evicted);
        replay.step_us = step_us;
    });
}
