//! No write takes the data set beyond its hard limit, and a full cache can still be used and emptied.

use raftcache::replica::group::Input;
use raftcache::request::{
    Answer, Batch, Call, Command, Condition, Consistency, ErrorKind, EvictionPolicy, Expiry, Guard,
    Key, MemoryChange, MemoryLimit, Reply, Request, SessionStamp, Value,
};

use crate::cluster::Cluster;
use crate::collections::{call, fill};
use crate::members::settled;
use crate::{all_agree, get, set, set_for, together, value};

const LIMIT_BYTES: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 512 << 10;
const CEILING_BYTES: u64 = LIMIT_BYTES + RESERVE_BYTES;

const POLICIES: [EvictionPolicy; 3] =
    [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileLru];

fn limited(eviction: EvictionPolicy) -> Cluster {
    let mut cluster = Cluster::with(3, |it| {
        it.memory = MemoryLimit { bytes: LIMIT_BYTES, eviction };
        it.memory_reserve_bytes = RESERVE_BYTES;
    });
    cluster.run_ms(500);
    cluster
}

fn command(request: Request) -> Command {
    let Request::Run { mut batch, .. } = request else { panic!("{request:?}") };
    batch.commands.remove(0)
}

fn eval(text: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &["EVAL", text, "0"]).unwrap()))
}

fn copy(from: &str, to: &str) -> Command {
    Command::Copy { from: Key::new(from.to_owned()), to: Key::new(to.to_owned()), replace: true }
}

fn is_out_of_memory(reply: &Reply) -> bool {
    match reply {
        Reply::Answers(answers) => match &answers[0] {
            Answer::Value(value) => {
                matches!(value.clone().unpacked(), Ok(Value::Error(text)) if text.contains("OOM"))
            }
            _ => false,
        },
        Reply::Error(ErrorKind::OutOfMemory, _) => true,
        _ => panic!("{reply:?}"),
    }
}

/// Sends writes at once, and counts those that are done. All others must have got OOM.
fn done(cluster: &mut Cluster, writes: impl IntoIterator<Item = Request>) -> usize {
    let [leader, ..] = cluster.roles();
    let sent = Vec::from_iter(writes.into_iter().map(|write| cluster.send(leader, 1, write)));
    let mut count = 0;
    for asked in sent {
        // After large replies, a pipeline waits until its client has taken them.
        if cluster.held.contains(&asked) {
            cluster.input(leader, Input::Resume(asked.1));
        }
        count += usize::from(!is_out_of_memory(&cluster.wait_for(asked)));
    }
    count
}

fn integer(cluster: &mut Cluster, line: &str) -> i64 {
    match cluster.call(cluster.follower(), 9, call(line)) {
        Reply::Answers(it) if let [Answer::Value(Value::Integer(number))] = it[..] => number,
        reply => panic!("{line}: {reply:?}"),
    }
}

fn peak_bytes(cluster: &Cluster) -> u64 {
    cluster.nodes.values().map(|node| node.router.counts().peak_memory_bytes).max().unwrap()
}

fn used_bytes(cluster: &Cluster) -> u64 {
    cluster.nodes[&cluster.leader().unwrap()].router.group().fsm().memory_bytes()
}

/// The weight, which has the memory limit too while no node has measured its volume.
fn weight_bytes(cluster: &Cluster) -> u64 {
    cluster.nodes[&cluster.leader().unwrap()].router.group().fsm().size().weight_bytes
}

fn evicted(cluster: &Cluster) -> u64 {
    cluster.nodes.values().map(|node| node.router.counts().evicted).sum()
}

fn pages(count: usize) -> impl Iterator<Item = Request> {
    (0..count).map(|n| set_for(&format!("page{n}"), &"v".repeat(10_000), Expiry::AfterMs(900_000)))
}

fn lower_limit(cluster: &mut Cluster, bytes: u64) {
    let change = MemoryChange { bytes: Some(bytes), eviction: None };
    assert_eq!(cluster.call(cluster.follower(), 8, Request::Configure(change.into())), Reply::Done);
}

/// Each of these pipelines once made every node use many times its memory limit, and again at each
/// restart.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_pipeline_of_short_commands_passes_the_hard_limit() {
    let long = "x".repeat(40_000);
    let window = |n| format!("redis.call('LPOP', 'none') redis.call('ZADD', {n}, 1, '{long}')");
    let renew = |n| format!("redis.call('DEL', 'none') redis.call('SUNIONSTORE', {n}, 'members')");
    let kinds: [&dyn Fn(usize) -> Request; 8] = [
        &|n| call(&format!("SORT ids GET item* STORE {n}")),
        &|n| call(&format!("ZUNIONSTORE {n} 1 members")),
        &|n| call(&format!("SETBIT {n} 800000 1")),
        &|n| call(&format!("ZADD {n} 1 {long}")),
        &|n| call(&format!("XREADGROUP GROUP g {n}{long} STREAMS events >")),
        &|n| eval(&window(n)),
        &|n| eval(&renew(n)),
        &|n| {
            let there = command(call(&format!("LMOVE inbox work{n} LEFT LEFT")));
            let back = command(call(&format!("LMOVE work{n} inbox LEFT LEFT")));
            together(vec![there, copy(&format!("work{n}"), &n.to_string()), back])
        },
    ];
    for (number, kind) in kinds.into_iter().enumerate() {
        for policy in POLICIES {
            let mut cluster = limited(policy);
            let items = (0..10).map(|n| set(&format!("item{n}"), &"v".repeat(10_000)));
            let sources = [
                fill("RPUSH ids", " #", 10),
                fill("SADD members", " member#", 2000),
                call("XGROUP CREATE events g 0 MKSTREAM"),
                call(&format!("RPUSH inbox {long}")),
            ];
            let count = done(&mut cluster, items.chain(sources).chain((0..36).map(kind)));
            let peak = peak_bytes(&cluster);
            assert!(count > 14 + 3, "kind {number}, {policy:?}: only {count} were done");
            assert!(peak <= CEILING_BYTES, "kind {number}, {policy:?}: {peak} bytes");
            all_agree(&mut cluster);
        }
    }
}

#[test]
fn a_transaction_that_does_not_fit_is_refused_whole_and_evicts_nothing() {
    for policy in POLICIES {
        let mut cluster = limited(policy);
        done(&mut cluster, pages(50).chain([call(&format!("RPUSH inbox {}", "x".repeat(50_000)))]));
        let copies = (0..100).map(|n| copy("work", &n.to_string()));
        let moving = command(call("LMOVE inbox work LEFT LEFT"));
        assert_eq!(done(&mut cluster, [together([moving].into_iter().chain(copies).collect())]), 0);
        assert_eq!((integer(&mut cluster, "LLEN inbox"), evicted(&cluster)), (1, 0), "{policy:?}");
    }
}

/// `cachecli del` was told to delete keys, because its session didn't fit.
#[test]
fn a_full_cache_opens_sessions_up_to_half_of_the_reserve() {
    const ATTEMPTS: usize = 1500;
    let mut cluster = limited(EvictionPolicy::NoEviction);
    let [leader, ..] = cluster.roles();
    done(&mut cluster, pages(110));
    let small = (0..200).map(|number| set(&format!("small{number}"), "v"));
    assert!(done(&mut cluster, small) < 200, "the cache is full");

    let asked = [(); ATTEMPTS].map(|()| cluster.send(leader, 1, Request::OpenSession));
    let replies = asked.map(|asked| cluster.wait_for(asked));
    let Reply::SessionOpened { session } = replies[0] else { panic!("{:?}", replies[0]) };
    assert!(is_out_of_memory(&replies[ATTEMPTS - 1]));
    let half_bytes = LIMIT_BYTES + RESERVE_BYTES / 2;
    assert!((half_bytes - 1000..=half_bytes).contains(&weight_bytes(&cluster)));

    let delete = Request::Run {
        batch: Batch::of(Command::Delete(Key::new("page0"))),
        consistency: Consistency::Linearizable,
        session: Some(SessionStamp { session, sequence: 1 }),
    };
    assert_eq!(cluster.call(leader, 1, delete), Reply::Answers(vec![Answer::Integer(1)]));
}

#[test]
fn a_session_opens_far_above_a_lowered_limit() {
    let mut cluster = limited(EvictionPolicy::NoEviction);
    done(&mut cluster, pages(110));
    lower_limit(&mut cluster, LIMIT_BYTES / 8);
    assert!(used_bytes(&cluster) > LIMIT_BYTES / 8 + RESERVE_BYTES);

    let reply = cluster.call(cluster.follower(), 1, Request::OpenSession);
    assert!(matches!(reply, Reply::SessionOpened { .. }), "{reply:?}");
}

/// A dry run ignores guards and sessions, and can't tell whether a version will match.
#[test]
fn a_write_keeps_its_guards_its_session_and_its_conditions_after_a_dry_run() {
    let mut cluster = limited(EvictionPolicy::NoEviction);
    let [leader, ..] = cluster.roles();
    done(&mut cluster, [fill("SADD s", " member#", 12_000)]);
    let run = |guards, session| {
        let commands = vec![command(call("SINTERSTORE t s none")), command(call("RPUSH log x"))];
        let (batch, consistency) = (Batch { guards, commands }, Consistency::Linearizable);
        Request::Run { batch, consistency, session }
    };
    let guarded =
        cluster.send(leader, 1, run(vec![Guard { key: Key::new("s"), version: 1 }], None));
    let seen = cluster.send(leader, 2, eval("return redis.call('LLEN', 'log')"));
    assert_eq!(cluster.wait_for(guarded), Reply::GuardFailed);
    assert_eq!(cluster.wait_for(seen), cluster.call(leader, 2, eval("return 0")));

    let Reply::SessionOpened { session } = cluster.call(leader, 1, Request::OpenSession) else {
        panic!("there is memory for a session")
    };
    let once = run(Vec::new(), Some(SessionStamp { session, sequence: 1 }));
    assert_eq!(done(&mut cluster, [once.clone(), once]), 2);
    assert_eq!(integer(&mut cluster, "LLEN log"), 1);

    let (expiry, condition) = (Expiry::Never, Condition::IfVersion(0));
    let first = Command::Set { key: Key::new("k"), value: "v".into(), expiry, condition };
    let copies = (0..9).map(|n| command(call(&format!("SUNIONSTORE {n} s"))));
    assert_eq!(done(&mut cluster, [together([first].into_iter().chain(copies).collect())]), 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_full_cache_takes_a_small_result_of_large_sources_and_evicts_for_a_large_one() {
    let mut cluster = limited(EvictionPolicy::VolatileLru);
    let sets = [fill("SADD a both", " a#", 9000), fill("SADD b both", " b#", 9000)];
    assert_eq!(done(&mut cluster, sets.into_iter().chain(pages(100))), 102);
    assert_eq!(integer(&mut cluster, "SINTERSTORE small a b"), 1);
    assert_eq!(integer(&mut cluster, "SUNIONSTORE large a b"), 18_001);
    cluster.run_ms(100);
    assert!(used_bytes(&cluster) <= LIMIT_BYTES && peak_bytes(&cluster) <= CEILING_BYTES);
}

#[test]
fn many_pending_writes_to_one_key_evict_nothing_and_are_not_refused() {
    for policy in POLICIES {
        let mut cluster = limited(policy);
        done(&mut cluster, pages(70));
        assert_eq!(done(&mut cluster, vec![set("one", &"v".repeat(100_000)); 30]), 30);
        assert_eq!(evicted(&cluster), 0, "{policy:?}");
    }
}

/// A consumer that keeps acknowledging changes the stream's version although all producers wait.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_key_that_is_written_all_the_time_is_evicted() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileLru] {
        let mut cluster = limited(policy);
        let [leader, follower, _] = cluster.roles();
        let (add, mut sent) = (call(&format!("XADD s * f {}", "x".repeat(20_000))), Vec::new());
        for n in 0..300 {
            let expiry = Expiry::AfterMs(900_000 + n);
            cluster.send(leader, 2, Request::run(Command::Expire { key: Key::new("s"), expiry }));
            sent.push(cluster.send(follower, 1, add.clone()));
            cluster.run_ms(1);
        }
        assert!(evicted(&cluster) >= 4, "{policy:?}: {} evictions", evicted(&cluster));
        assert!(sent.into_iter().all(|asked| !is_out_of_memory(&cluster.wait_for(asked))));
        assert!(peak_bytes(&cluster) <= LIMIT_BYTES * 9 / 8 + 25_000, "{policy:?}");
        all_agree(&mut cluster);
    }
}

/// The PERSIST comes at each moment around the second choice of the key.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_busy_key_that_has_lost_its_ttl_is_not_evicted() {
    let mut kept = 0;
    for busy_ms in 0..12 {
        let mut cluster = limited(EvictionPolicy::VolatileLru);
        let [leader, ..] = cluster.roles();
        let expire = |expiry| Request::run(Command::Expire { key: Key::new("k"), expiry });
        done(&mut cluster, [set_for("k", &"v".repeat(600_000), Expiry::AfterMs(900_000))]);
        cluster.send(leader, 1, set("other", &"v".repeat(460_000)));
        for n in 0..busy_ms {
            cluster.send(leader, 2, expire(Expiry::AfterMs(800_000 + n)));
            cluster.run_ms(1);
        }
        let reply = cluster.call(leader, 2, expire(Expiry::Never));
        if reply == Reply::Answers(vec![Answer::Integer(1)]) {
            cluster.run_ms(100);
            assert!(value(&cluster.call(leader, 1, get("k"))).is_some(), "after {busy_ms} ms");
            kept += 1;
        }
    }
    assert!((2..12).contains(&kept), "{kept}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn expiry_keeps_up_with_batches_so_that_no_live_key_is_evicted_or_refused() {
    let keys = |n| {
        let key = |i| command(set_for(&format!("{n}:{i}"), "value", Expiry::AfterMs(5)));
        together((0..500).map(key).collect())
    };
    let fields = |n| fill("HSETEX h PX 5 FIELDS 500", &format!(" {n}:# value"), 500);
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysRandom] {
        for batch in [&keys as &dyn Fn(usize) -> Request, &fields] {
            let mut cluster = limited(policy);
            let [leader, ..] = cluster.roles();
            done(&mut cluster, [call("HSET h stays 1")].into_iter().chain(pages(50)));
            let mut sent = Vec::new();
            for n in 0..60 {
                sent.push(cluster.send(leader, 1, batch(n)));
                cluster.run_ms(2);
            }
            assert!(sent.into_iter().all(|asked| !is_out_of_memory(&cluster.wait_for(asked))));
            assert_eq!(evicted(&cluster), 0, "{policy:?}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn expired_keys_do_not_pile_up_between_writes_while_there_is_memory() {
    let mut cluster = settled(3);
    let [leader, ..] = cluster.roles();
    for n in 0..100 {
        let key = |i| command(set_for(&format!("{n}:{i}"), "value", Expiry::AfterMs(1)));
        cluster.send(leader, 1, together((0..500).map(key).collect()));
        cluster.run_ms(1);
        let keys = cluster.nodes[&leader].router.group().fsm().keys();
        assert!(keys < 20 * 500, "{keys} keys after {n} ms");
    }
}

/// The keys are too many for one round of ticks, so half are still there when the write comes.
#[test]
fn no_live_key_is_evicted_while_expired_ones_are_left() {
    let mut cluster = limited(EvictionPolicy::AllKeysRandom);
    let [leader, ..] = cluster.roles();
    let short = (0..8000).map(|n| command(set_for(&n.to_string(), "v", Expiry::AfterMs(1000))));
    let live = (0..2000).map(|n| command(set(&format!("live{n}"), "v")));
    done(&mut cluster, [together(live.collect()), together(short.collect())]);
    cluster.run_ms(100);
    cluster.run_until("the first removals", |it| it.nodes[&leader].router.counts().expired > 1);
    assert_eq!(done(&mut cluster, [set("large", &"v".repeat(700_000))]), 1);
    cluster.run_ms(100);
    assert_eq!(evicted(&cluster), 0);
}

fn queues(cluster: &mut Cluster) {
    let entries = (1..=200).map(|n| call(&format!("XADD events {n} job {}", "x".repeat(1000))));
    let jobs = fill("RPUSH jobs", &format!(" {}#", "x".repeat(1000)), 200);
    let group = call("XGROUP CREATE events g 0 MKSTREAM");
    assert_eq!(done(cluster, [jobs, group].into_iter().chain(entries)), 202);
}

/// Takes elements out of both queues in each way, and checks that all are done.
fn drain(cluster: &mut Cluster) {
    let script = "redis.call('RPOPLPUSH', 'jobs', 'active') return redis.call('SET', 'lock', 1)";
    let (from, to) = (Key::new("page0"), Key::new("a longer name for the garbage"));
    let writes = [
        call("LMOVE jobs working LEFT LEFT"),
        call("XREADGROUP GROUP g worker COUNT 5 STREAMS events >"),
        call("XREADGROUP GROUP g worker STREAMS events >"),
        call("XAUTOCLAIM events g other 0 0"),
        eval(script),
        eval("for i = 1, 9 do redis.call('ZADD', 'reserved', 1, redis.call('LPOP', 'jobs')) end"),
        Request::run(Command::Rename { from, to, replace: true }),
        Request::run(Command::Expire {
            key: Key::new("working"),
            expiry: Expiry::AfterMs(900_000),
        }),
    ];
    for write in writes {
        assert_eq!(done(cluster, [write.clone()]), 1, "{write:?}");
    }
    assert_eq!((integer(cluster, "LLEN working"), integer(cluster, "LLEN active")), (1, 1));
    assert_eq!(done(cluster, [set("plain", "v"), eval("redis.call('SET', 'plain', 1)")]), 0);
}

#[test]
fn a_full_queue_is_drained_although_scripts_have_taken_all_that_they_may() {
    let mut cluster = limited(EvictionPolicy::NoEviction);
    queues(&mut cluster);
    done(&mut cluster, pages(100));
    let grow =
        |n| eval(&format!("redis.call('DEL', 'none') redis.call('SET', {n}, ('x'):rep(3e3))"));
    assert!((50..150).contains(&done(&mut cluster, (0..200).map(grow))));
    let swap = |n| eval(&format!("redis.call('DEL', {n}) redis.call('SET', {n}, ('x'):rep(2e4))"));
    assert!(done(&mut cluster, (0..50).map(swap)) <= 1, "removing a little is no draining");
    drain(&mut cluster);
}

/// Consumers keep writes pending all the time, none of which can bring a key to evict.
#[test]
fn busy_consumers_make_no_script_and_no_refusal_wait() {
    let mut cluster = limited(EvictionPolicy::VolatileLru);
    let [leader, ..] = cluster.roles();
    queues(&mut cluster);
    done(&mut cluster, (0..800).map(|n| set(&n.to_string(), &"v".repeat(1000))));
    let mut sent = Vec::new();
    for ms in 0..30 {
        cluster.send(leader, 1, call("LMOVE jobs working LEFT LEFT"));
        if ms == 5 {
            sent.push(cluster.send(leader, 2, set("plain", &"v".repeat(2000))));
            sent.push(cluster.send(leader, 3, eval("return redis.call('RPOPLPUSH', 'jobs', 'a')")));
        }
        cluster.run_ms(1);
    }
    let refused = sent.into_iter().map(|asked| cluster.reply(asked).map(is_out_of_memory));
    assert_eq!(Vec::from_iter(refused), [Some(true), Some(false)]);
}

#[test]
fn a_busy_key_is_evicted_for_a_large_write_that_waits() {
    let mut cluster = limited(EvictionPolicy::AllKeysLru);
    let [leader, ..] = cluster.roles();
    done(&mut cluster, [fill("RPUSH jobs", &format!(" {}", "x".repeat(1000)), 800)]);
    let large = cluster.send(leader, 2, set("large", &"v".repeat(700_000)));
    for _ in 0..30 {
        cluster.send(leader, 1, call("LPOP jobs"));
        cluster.run_ms(1);
    }
    assert!(cluster.reply(large).is_some_and(crate::is_stored));
}

#[test]
fn a_dry_run_that_takes_too_long_names_the_flag_to_raise() {
    let mut cluster = limited(EvictionPolicy::NoEviction);
    let [leader, ..] = cluster.roles();
    done(&mut cluster, [fill("SADD s", " member#", 15_000)]);
    cluster.stuck_workers = true;
    let reply = cluster.call(leader, 1, call("SUNIONSTORE t s"));
    assert!(crate::error(&reply).1.contains("--request-timeout-ms"), "{reply:?}");
    assert_eq!(done(&mut cluster, [set("next", "v")]), 1);
}

#[test]
fn the_reserve_is_there_after_the_limit_was_lowered_and_no_failover_renews_it() {
    let mut cluster = Cluster::with(3, |it| it.memory_reserve_bytes = RESERVE_BYTES);
    cluster.run_ms(500);
    queues(&mut cluster);
    done(&mut cluster, pages(200));
    let before_bytes = used_bytes(&cluster);
    lower_limit(&mut cluster, LIMIT_BYTES);
    drain(&mut cluster);
    for round in 0..3 {
        let name = "x".repeat(20_000);
        let read = |n| call(&format!("XREADGROUP GROUP g {round}{n}{name} STREAMS events >"));
        let count = done(&mut cluster, (0..20).map(read));
        assert_eq!(count > 0, round == 0, "{count} were done in round {round}");
        let transfer = Request::Transfer { to: None };
        assert_eq!(cluster.call(cluster.leader().unwrap(), 1, transfer), Reply::Done);
        cluster.run_ms(200);
    }
    assert!(peak_bytes(&cluster) <= before_bytes + RESERVE_BYTES);
}

#[test]
fn writes_go_on_while_keys_are_evicted_down_to_a_lowered_limit() {
    let mut cluster = Cluster::with(3, |it| {
        it.memory_reserve_bytes = RESERVE_BYTES;
        it.memory.eviction = EvictionPolicy::AllKeysRandom;
    });
    cluster.run_ms(500);
    let keys = (0..40_000).map(|n| command(set(&n.to_string(), "v")));
    done(&mut cluster, [together(keys.collect())]);
    lower_limit(&mut cluster, LIMIT_BYTES);
    assert_eq!(done(&mut cluster, [set("new", "v")]), 1);
    assert!(weight_bytes(&cluster) > CEILING_BYTES, "the write has waited for all evictions");
}

#[test]
fn sessions_that_take_a_quarter_of_the_limit_cause_a_warning() {
    let mut cluster = limited(EvictionPolicy::AllKeysLru);
    let [leader, ..] = cluster.roles();
    let warns_after = |cluster: &mut Cluster, sessions| {
        let open = |_| cluster.send(leader, 1, Request::OpenSession);
        for asked in Vec::from_iter((0..sessions).map(open)) {
            assert!(matches!(cluster.wait_for(asked), Reply::SessionOpened { .. }));
        }
        crate::warnings(cluster, leader).contains("sessions take 25 % of the memory limit")
    };

    // Each takes 256 bytes.
    assert!(!warns_after(&mut cluster, 1023));
    assert!(warns_after(&mut cluster, 1));
}
