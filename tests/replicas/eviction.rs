//! Eviction: when memory is full, the same keys are deleted on every node.

use raftcache::raft::NodeId;
use raftcache::replica::group::Ticket;
use raftcache::request::{
    Answer, Call, Command, ErrorKind, EvictionPolicy, Expiry, Key, MemoryLimit, Reply, Request,
};

use crate::cluster::{Cluster, id};
use crate::{error, get, is_stored, set, set_for, together, value};

const LIMIT_BYTES: u64 = 1 << 20;

/// The size of most values. With its name and the overhead, such a key takes about a thousandth of
/// the limit.
const VALUE_BYTES: usize = 970;

fn cluster(eviction: EvictionPolicy) -> Cluster {
    Cluster::with(3, |cluster| cluster.memory = MemoryLimit { bytes: LIMIT_BYTES, eviction })
}

fn large(key: &str) -> Request {
    set(key, &"v".repeat(VALUE_BYTES))
}

fn memory(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.values().map(|node| node.router.group().fsm().memory_bytes()).collect()
}

/// Waits until all nodes have applied the same entries, and checks that their states are equal.
fn assert_agree(cluster: &mut Cluster) {
    let states = |cluster: &Cluster| -> Vec<_> {
        let fsms = cluster.nodes.values().map(|node| node.router.group().fsm());
        fsms.map(|fsm| (fsm.applied(), fsm.contents_hash())).collect()
    };
    cluster.run_until("all nodes to catch up", |cluster| {
        let states = states(cluster);
        states.iter().all(|state| state.0 == states[0].0)
    });
    let states = states(cluster);
    assert!(states.iter().all(|state| state == &states[0]), "{states:?}");
}

/// Writes these keys, `at_once` of them per millisecond, and returns the replies. The data set must
/// never be much larger than its limit.
fn fill(
    cluster: &mut Cluster,
    node: NodeId,
    keys: std::ops::Range<u32>,
    at_once: u32,
) -> Vec<Reply> {
    let mut asked: Vec<(NodeId, Ticket)> = Vec::new();
    for i in keys {
        asked.push(cluster.send(node, 1, large(&format!("key{i}"))));
        if i % at_once == 0 {
            cluster.run_ms(1);
            let most = LIMIT_BYTES + LIMIT_BYTES / 8 + 20 * u64::from(at_once) * 1100;
            assert!(memory(cluster).iter().all(|&bytes| bytes <= most), "{:?}", memory(cluster));
        }
    }
    asked.into_iter().map(|asked| cluster.wait_for(asked)).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn three_times_the_limit_is_written_and_all_nodes_keep_the_same_keys() {
    for policy in
        [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysRandom]
    {
        for from in 1..=2 {
            let mut cluster = cluster(policy);
            let replies = fill(&mut cluster, id(from), 0..3000, 10);
            assert!(replies.iter().all(is_stored), "{policy:?}");
            cluster.run_ms(100);
            assert_agree(&mut cluster);
            let bytes = memory(&cluster)[0];
            assert!(bytes <= LIMIT_BYTES && bytes > LIMIT_BYTES * 9 / 10, "{policy:?}: {bytes}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn all_nodes_keep_the_same_keys_after_twenty_failovers() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let leader = cluster.leader().unwrap();
    fill(&mut cluster, leader, 5000..6000, 10);
    for round in 0..20_u32 {
        // The keys of two rounds fit into the slack above the limit. A new leader can't evict keys
        // at once, and the last one may have had no time to do so.
        let keys = round * 50..(round + 1) * 50;
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        let asked: Vec<_> =
            keys.map(|i| cluster.send(follower, 1, large(&format!("key{i}")))).collect();
        cluster.run_ms(u64::from(round));
        cluster.restart(leader);
        for asked in asked {
            let reply = cluster.wait_for(asked);
            let is_expected = is_stored(&reply) || error(&reply).0 == ErrorKind::Unknown;
            assert!(is_expected, "{reply:?}");
        }
    }
    assert!(is_stored(&cluster.call(id(1), 1, large("last"))));
    cluster.run_ms(100);
    assert_agree(&mut cluster);
    assert!(memory(&cluster)[0] <= LIMIT_BYTES, "{:?}", memory(&cluster));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn volatile_policies_evict_only_keys_with_a_ttl() {
    for policy in [
        EvictionPolicy::VolatileLru,
        EvictionPolicy::VolatileLfu,
        EvictionPolicy::VolatileRandom,
        EvictionPolicy::VolatileTtl,
    ] {
        let mut cluster = cluster(policy);
        let leader = cluster.leader().unwrap();
        for i in 0..500 {
            let expiry = Expiry::AfterMs(1_000_000 + 1000 * i);
            let value = "v".repeat(VALUE_BYTES);
            cluster.call(leader, 1, set_for(&format!("soon{i}"), &value, expiry));
        }
        // The limit is about 1,000 keys, so the writes fit if the keys with a TTL are evicted.
        let replies = fill(&mut cluster, leader, 0..900, 1);
        assert!(replies.iter().all(is_stored), "{policy:?}");
        let mut left = Vec::new();
        for i in 0..500 {
            if value(&cluster.call(leader, 1, get(&format!("soon{i}")))).is_some() {
                left.push(i);
            }
        }
        assert!((50..130).contains(&left.len()), "{policy:?}: {} are left", left.len());
        if policy == EvictionPolicy::VolatileTtl {
            let mean = left.iter().sum::<u64>() / left.len() as u64;
            assert!(mean > 400, "keys with early expiry times are left: {left:?}");
        }
        // No other key may be evicted.
        let replies = fill(&mut cluster, leader, 900..1200, 1);
        let refused = replies.iter().filter(|reply| !is_stored(reply));
        assert!(refused.clone().count() > 100, "{policy:?}");
        refused.for_each(|reply| assert_eq!(error(reply).0, ErrorKind::OutOfMemory));
        for i in 0..900 {
            let reply = cluster.call(leader, 1, get(&format!("key{i}")));
            assert!(value(&reply).is_some(), "{policy:?}: key{i} is gone");
        }
        assert_agree(&mut cluster);
    }
}

#[test]
fn volatile_policies_keep_a_hash_of_which_only_the_fields_expire() {
    for policy in [EvictionPolicy::VolatileLru, EvictionPolicy::VolatileTtl] {
        let mut cluster = cluster(policy);
        let leader = cluster.leader().unwrap();
        let call =
            |line: &str| Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap());
        let commands = vec![call("HSET hash f v"), call("HEXPIRE hash 1000 FIELDS 1 f")];
        cluster.call(leader, 1, together(commands));

        let replies = fill(&mut cluster, leader, 0..1200, 1);
        assert!(!replies.iter().all(is_stored), "{policy:?}");
        let found = cluster.call(leader, 1, Request::run(Command::Exists(Key::new("hash"))));
        assert_eq!(found, Reply::Answers(vec![Answer::Integer(1)]), "{policy:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn used_keys_are_not_evicted() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu] {
        let mut cluster = cluster(policy);
        let leader = cluster.leader().unwrap();
        fill(&mut cluster, leader, 0..900, 10);
        for i in 900..3000 {
            // The test reads fifty of the old keys again and again.
            let reply = cluster.call(leader, 1, get(&format!("key{}", i % 50)));
            assert!(value(&reply).is_some(), "{policy:?}: key{} is gone at {i}", i % 50);
            assert!(is_stored(&cluster.call(leader, 1, large(&format!("key{i}")))));
            cluster.run_ms(10);
        }
    }
}

/// The least recently used key is chosen, and is then written before the entry that deletes it. It
/// must stay, or an acknowledged write would be lost at once.
#[test]
fn a_key_that_is_written_after_it_was_chosen_stays() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let leader = cluster.leader().unwrap();
    let half = |c: &str| c.repeat(LIMIT_BYTES as usize * 6 / 10);
    assert!(is_stored(&cluster.call(leader, 1, set("old", &half("1")))));
    let again = cluster.send(leader, 1, set("old", &half("2")));
    assert!(is_stored(&cluster.wait_for(again)), "the old value was not evicted for the new one");
    cluster.run_ms(100);
    let now = value(&cluster.call(leader, 1, get("old")));
    assert!(now.is_some_and(|now| now.starts_with('2')));
    // The key was chosen and has survived. Its memory counts again, so it can be evicted later.
    assert!(is_stored(&cluster.call(leader, 1, set("new", &half("3")))));
    cluster.run_ms(100);
    assert_eq!(value(&cluster.call(leader, 1, get("old"))), None);
    assert_agree(&mut cluster);
}

/// After the limit is lowered, keys are evicted even if no client writes.
#[test]
fn keys_are_evicted_when_the_limit_is_lowered() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let leader = cluster.leader().unwrap();
    fill(&mut cluster, leader, 0..900, 10);
    let limit = MemoryLimit { bytes: LIMIT_BYTES / 4, eviction: EvictionPolicy::AllKeysRandom };
    cluster.set_memory_limit(limit);
    cluster.run_ms(100);
    assert!(memory(&cluster).iter().all(|&bytes| bytes <= limit.bytes), "{:?}", memory(&cluster));
    assert!(is_stored(&cluster.call(leader, 1, large("new"))));
    assert_agree(&mut cluster);
}

/// When there was no key to evict, the leader tries again only after it has applied more. A new
/// policy must end that, because all writes are refused.
#[test]
fn a_new_policy_takes_effect_at_once() {
    let mut cluster = cluster(EvictionPolicy::VolatileLru);
    let leader = cluster.leader().unwrap();
    fill(&mut cluster, leader, 0..900, 10);
    let full = (0..300).any(|n| !is_stored(&cluster.call(leader, 1, large(&format!("more{n}")))));
    assert!(full, "no write was refused, although no key has a TTL");
    let limit = MemoryLimit { bytes: LIMIT_BYTES, eviction: EvictionPolicy::AllKeysLru };
    cluster.set_memory_limit(limit);
    assert!(is_stored(&cluster.call(leader, 1, large("new"))));
}

/// When a node starts, it holds the journal in memory besides the data set. So the memory limit
/// also limits the journal.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_memory_limit_bounds_the_journal_after_a_snapshot() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    cluster.snapshot_log_bytes = 5000;
    (1..=3).for_each(|node| cluster.restart(id(node)));
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let mut longest = 0;
    for round in 0..5 {
        for at in (0..900).step_by(50) {
            fill(&mut cluster, leader, at..at + 50, 10);
            let journal_bytes =
                cluster.nodes.values().map(|node| node.journal_bytes()).max().unwrap();
            longest = longest.max(if round > 0 { journal_bytes } else { 0 });
        }
    }
    // A snapshot comes at half of the limit, or up to a quarter earlier.
    assert!((LIMIT_BYTES * 3 / 8..LIMIT_BYTES * 3 / 4).contains(&longest), "{longest} bytes");
}

#[test]
fn no_key_is_evicted_for_a_value_that_cannot_fit() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let leader = cluster.leader().unwrap();
    fill(&mut cluster, leader, 0..900, 10);
    let reply = cluster.call(leader, 1, set("huge", &"v".repeat(LIMIT_BYTES as usize)));
    assert_eq!(error(&reply).0, ErrorKind::OutOfMemory);
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&leader].router.group().fsm().keys(), 900);
}

/// The number of victims per turn is limited. A large value among many small ones must succeed all
/// the same.
#[test]
fn a_large_value_can_replace_many_small_ones() {
    let mut cluster = cluster(EvictionPolicy::AllKeysRandom);
    let leader = cluster.leader().unwrap();
    let asked: Vec<_> = (0..4000)
        .map(|i| cluster.send(leader, i % 50, set(&format!("key{i}"), &"v".repeat(200))))
        .collect();
    for asked in asked {
        assert!(is_stored(&cluster.wait_for(asked)));
    }
    let large = cluster.send(leader, 1, set("large", &"v".repeat(600 << 10)));
    // Other writes succeed in the meantime.
    let small = cluster.send(leader, 2, set("small", "v"));
    assert!(is_stored(&cluster.wait_for(large)));
    assert!(is_stored(&cluster.wait_for(small)));
    cluster.run_ms(100);
    assert!(memory(&cluster)[0] <= LIMIT_BYTES, "{:?}", memory(&cluster));
    assert_agree(&mut cluster);
}

/// The largest possible size of a copy counts all earlier copies that aren't applied yet. A hundred
/// copies of a small value must not empty the cache because of that estimate.
#[test]
fn copies_evict_no_key_while_there_is_memory() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let leader = cluster.leader().unwrap();
    fill(&mut cluster, leader, 0..500, 10);
    cluster.call(leader, 1, set("small", "v"));
    let asked: Vec<_> = (0..100)
        .map(|i| {
            let (from, to) = (Key::new("small"), Key::new(format!("copy{i}")));
            cluster.send(leader, 1, Request::run(Command::Copy { from, to, replace: true }))
        })
        .collect();
    let replies = asked.into_iter().map(|asked| cluster.wait_for(asked));
    let copied = replies.filter(|reply| matches!(reply, Reply::Answers(_))).count() as u64;
    assert!(copied > 5, "{copied}");
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&leader].router.group().fsm().keys(), 501 + copied);
}

/// A leader that is cut off chooses victims, but other entries replace those that delete them. When
/// it leads again, it must not count their memory as free.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn victims_of_a_replaced_entry_are_counted_again() {
    let mut cluster = cluster(EvictionPolicy::AllKeysLru);
    let old = cluster.leader().unwrap();
    fill(&mut cluster, old, 0..900, 10);
    let others: Vec<NodeId> = (1..=3).map(id).filter(|&other| other != old).collect();
    for &other in &others {
        cluster.cut_links.extend([(old, other), (other, old)]);
    }
    for i in 1000..1900 {
        cluster.send(old, 2, large(&format!("key{i}")));
    }
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(old));
    cluster.cut_links.clear();
    cluster.run_ms(1000);
    let to = Some(format!("node{}", old.0));
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.call(leader, 3, Request::Transfer { to }), Reply::Done);
    cluster.run_until("the old leader", |cluster| cluster.leader() == Some(old));
    let replies = fill(&mut cluster, old, 2000..2300, 1);
    assert!(replies.iter().all(is_stored));
    cluster.run_ms(100);
    assert!(memory(&cluster).iter().all(|&bytes| bytes <= LIMIT_BYTES), "{:?}", memory(&cluster));
    assert_agree(&mut cluster);
}

/// Expired keys are deleted anyway, so the leader waits for their memory and evicts no others.
#[test]
fn no_key_is_evicted_while_expired_keys_free_memory() {
    let mut cluster = cluster(EvictionPolicy::VolatileTtl);
    let leader = cluster.leader().unwrap();
    for i in 0..900 {
        let value = "v".repeat(VALUE_BYTES);
        cluster.send(leader, 1, set_for(&format!("key{i}"), &value, Expiry::AfterMs(5000)));
    }
    cluster.run_ms(5000);
    let replies = fill(&mut cluster, leader, 1000..1900, 100);
    assert!(replies.iter().all(is_stored));
    let evicted = cluster.nodes[&leader].router.counts().evicted;
    assert_eq!(evicted, 0, "all keys had expired, or were about to");
}

/// Otherwise a client that stays with one follower would lose its hottest keys first.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn keys_that_are_read_only_on_a_follower_are_kept() {
    for eviction in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu] {
        let memory = MemoryLimit { bytes: LIMIT_BYTES, eviction };
        let mut cluster = Cluster::with(3, |it| it.memory = memory);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        cluster.run_ms(1000);
        fill(&mut cluster, leader, 0..50, 10);
        let mut found = 0;
        for first in (100..3000).step_by(100) {
            let is_there = |i| value(&cluster.call(follower, 2, get(&format!("key{i}")))).is_some();
            found = (0..50).map(is_there).filter(|&is_there| is_there).count();
            cluster.run_ms(250);
            fill(&mut cluster, leader, first..first + 100, 10);
        }
        assert!(found >= 48, "{eviction:?} has kept {found} of 50");
    }
}

/// A follower reported only the first 4,096 reads of a burst, so the leader evicted the other keys.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_leader_learns_of_every_read_in_a_burst_at_a_follower() {
    const KEYS: u64 = 13_000;
    let memory = MemoryLimit { bytes: 16 * LIMIT_BYTES, eviction: EvictionPolicy::AllKeysLru };
    let mut cluster = Cluster::with(3, |it| it.memory = memory);
    let [leader, follower, _] = cluster.roles();
    let key = |number: u64| Key::new(number.to_string());
    for number in 0..KEYS {
        cluster.send(leader, number % 50, set(&number.to_string(), "v"));
        cluster.run_ms(u64::from(number % 100 == 0));
    }
    cluster.run_ms(5000);

    let idle_keys = |cluster: &mut Cluster| {
        let is_idle = |&number: &u64| match cluster.call(leader, 1, Request::Usage(key(number))) {
            Reply::Answers(answers) => matches!(answers[0], Answer::Integer(4..)),
            reply => panic!("{reply:?}"),
        };
        (0..KEYS).step_by(100).filter(is_idle).count() as u64
    };
    assert_eq!(idle_keys(&mut cluster), KEYS / 100);

    // All keys are read in the same millisecond.
    for first in (0..KEYS).step_by(1000) {
        let reads = (first..first + 1000).map(|number| Command::Get(key(number)));
        cluster.send(follower, first, together(reads.collect()));
    }
    cluster.run_ms(200);
    assert_eq!(idle_keys(&mut cluster), 0);
}
