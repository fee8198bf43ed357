//! Wrong wall clocks change no TTL. Soon after the clocks are corrected, absolute expiry times are
//! correct again too.

use std::collections::VecDeque;

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::replica::lifecycle::decision::Holdings;
use raftcache::request::{
    Answer, Call, Command, Condition, Expiry, Key, Operation, Reply, Request, Ttl, Value,
};
use raftcache::server::lifecycle::handle::holdings;

use crate::cluster::{Cluster, id};
use crate::full_disk::measure_disk;
use crate::members::settled;
use crate::{error, is_stored, set, set_for};

const DAY_MS: i64 = 24 * 3600 * 1000;
const LIFE_MS: u64 = 3_600_000;

/// Three nodes, and the time at which the key `k` expires.
fn three() -> (Cluster, u64) {
    let mut cluster = Cluster::with(3, |cluster| cluster.snapshot_log_bytes = 500);
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(LIFE_MS)))));
    let end_ms = cluster.now().wall_ms + LIFE_MS;
    cluster.run_ms(200);
    (cluster, end_ms)
}

fn set_clocks(cluster: &mut Cluster, ahead_ms: [i64; 3]) {
    cluster.wall_ahead_ms = (1..=3).map(id).zip(ahead_ms).collect();
}

/// Restarts all nodes with these errors of their clocks. With `reboots`, their machines restart too.
fn restart_all(cluster: &mut Cluster, reboots: bool, ahead_ms: [i64; 3]) {
    cluster.write_clock_notes();
    cluster.boot += u128::from(reboots);
    set_clocks(cluster, ahead_ms);
    (1..=3).for_each(|node| cluster.restart(id(node)));
}

fn millis(cluster: &mut Cluster, node: NodeId, command: Command) -> u64 {
    match cluster.call(node, 2, Request::run(command)) {
        Reply::Answers(answers) if let [Answer::Ttl(Ttl::Ms(ms))] = answers[..] => ms,
        other => panic!("{other:?}"),
    }
}

/// Checks by its TTL that a key expires within two seconds of this true time.
#[track_caller]
fn assert_ends(cluster: &mut Cluster, node: NodeId, key: &'static str, end_ms: u64) {
    let found_ms = millis(cluster, node, Command::Ttl(Key::new(key))) + cluster.now().wall_ms;
    assert!(found_ms.abs_diff(end_ms) < 2000, "{found_ms}, not {end_ms}");
}

fn offset_days(cluster: &Cluster) -> i64 {
    (offset_ms(cluster) + DAY_MS / 2).div_euclid(DAY_MS)
}

#[test]
fn a_restart_of_all_processes_ignores_the_wall_clocks() {
    for error_ms in [DAY_MS, -DAY_MS] {
        let (mut cluster, end_ms) = three();
        cluster.run_ms(10_000);
        restart_all(&mut cluster, false, [error_ms; 3]);
        assert_ends(&mut cluster, id(1), "k", end_ms);
    }
}

#[test]
fn a_new_leader_waits_for_a_third_guess_if_two_differ() {
    for third_comes in [true, false] {
        let (mut cluster, end_ms) = three();
        cluster.write_clock_notes();
        // The machines are down for a minute. The first then starts in 1970.
        cluster.paused.extend([1, 2, 3].map(id));
        cluster.run_ms(60_000);
        cluster.boot += 1;
        let in_1970_ms = -(cluster.now().wall_ms as i64);
        set_clocks(&mut cluster, [in_1970_ms, 0, 0]);
        (1..=3).for_each(|node| cluster.restart(id(node)));
        cluster.paused.retain(|&node| node == id(3));
        cluster.cut_links.extend([1, 2].map(|node| (id(node), id(3))));
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let ttl = || Request::run(Command::Ttl(Key::new("k")));
        let asked = [(1, ttl()), (2, ttl()), (1, set("a", "v")), (2, set("b", "v"))];
        let asked = (3..).zip(asked).map(|(n, (node, request))| cluster.send(id(node), n, request));
        let asked: Vec<_> = asked.collect();
        cluster.run_ms(2000);
        assert!(asked.iter().all(|&it| cluster.reply(it).is_none()), "{:?}", cluster.replies);
        if third_comes {
            cluster.paused.clear();
            cluster.cut_links.clear();
            asked.iter().for_each(|&it| assert!(matches!(cluster.wait_for(it), Reply::Answers(_))));
            assert_ends(&mut cluster, id(1), "k", end_ms);
        } else {
            cluster.run_ms(3100);
            assert_ends(&mut cluster, id(1), "k", end_ms + 65_500);
        }
    }
}

#[test]
fn absolute_expiry_times_follow_the_clocks_of_a_majority() {
    for days in [3, -3] {
        let (mut cluster, end_ms) = three();
        set_clocks(&mut cluster, [days * DAY_MS, 0, 9000]);
        cluster.run_ms(3000);
        assert_eq!(cluster.nodes[&id(1)].router.group().fsm().wall_offset_ms(), 0);
        set_clocks(&mut cluster, [days * DAY_MS, days * DAY_MS + 500, 0]);
        cluster.run_ms(3000);
        assert_eq!(offset_days(&cluster), days);
        assert_ends(&mut cluster, id(3), "k", end_ms);

        let true_end_ms = cluster.now().wall_ms + LIFE_MS;
        let at_ms = true_end_ms.saturating_add_signed(days * DAY_MS);
        cluster.call(id(3), 1, set_for("at", "v", Expiry::AtMs(at_ms)));
        let args = ["increx", "count", "pxat", &at_ms.to_string()].map(|it| it.to_owned().into());
        let increment = Request::run(Command::Operation(Operation::parse(0, &args).unwrap()));
        let reply = cluster.call(id(3), 1, increment);
        assert!(
            matches!(&reply, Reply::Answers(it) if !matches!(it[0], Answer::Value(Value::Error(_))))
        );
        // The offset has to be in the snapshots that these writes cause.
        (0..20).for_each(|_| _ = cluster.call(id(3), 1, set("other", "v")));
        restart_all(&mut cluster, true, [days * DAY_MS; 3]);
        for key in ["at", "count"] {
            assert_ends(&mut cluster, id(2), key, true_end_ms);
            assert_eq!(millis(&mut cluster, id(2), Command::Deadline(Key::new(key))), at_ms);
        }
        let Reply::Status(status) = cluster.call(id(2), 1, Request::Status) else { panic!() };
        assert!((status.log_time_ms + LIFE_MS).abs_diff(at_ms) < 3000, "{status:?}");
        assert!(status.clock_offset_ms.abs() < 2000, "{status:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_suspect_clock_is_trusted_after_ten_minutes_and_one_before_the_build_never() {
    type ClockFault = fn(&mut Cluster);
    let faults: [(ClockFault, i64); 3] = [
        (
            |cluster| {
                restart_all(cluster, true, [-DAY_MS; 3]);
                cluster.run_ms(2000);
                restart_all(cluster, false, [-DAY_MS; 3]);
            },
            -1,
        ),
        (|cluster| restart_all(cluster, true, [-1000 * DAY_MS; 3]), 0),
        (
            |cluster| {
                (1..=3).for_each(|node| cluster.input(id(node), Input::ClockSynchronised(false)));
                set_clocks(cluster, [DAY_MS; 3]);
            },
            1,
        ),
    ];
    for (cause_fault, days) in faults {
        let (mut cluster, end_ms) = three();
        cause_fault(&mut cluster);
        cluster.run_ms(590_000);
        assert_eq!(offset_days(&cluster), 0);
        cluster.run_ms(20_000);
        assert_eq!(offset_days(&cluster), days);
        assert_ends(&mut cluster, id(1), "k", end_ms);
    }
}

#[test]
fn a_reboot_that_sets_all_clocks_right_expires_no_key() {
    for error_ms in [DAY_MS, -DAY_MS] {
        let (mut cluster, end_ms) = three();
        set_clocks(&mut cluster, [error_ms; 3]);
        cluster.run_ms(3000);
        restart_all(&mut cluster, true, [0; 3]);
        assert_ends(&mut cluster, id(1), "k", end_ms);
    }
}

#[test]
fn absolute_deadlines_are_refused_while_a_majority_finds_the_time_wrong() {
    let cases = [
        ([0, 0, 0], false),
        ([DAY_MS, 0, 0], false),
        ([-DAY_MS, 6000, 14_000], false),
        ([12_000, 13_000, 0], true),
        ([-DAY_MS; 3], true),
    ];
    for (ahead_ms, is_refused) in cases {
        let (mut cluster, at_ms) = three();
        (1..=3).for_each(|node| cluster.input(id(node), Input::ClockSynchronised(false)));
        set_clocks(&mut cluster, ahead_ms);
        cluster.run_ms(100);
        let expire = |ms| Command::Expire { key: Key::new("k"), expiry: Expiry::AtMs(ms) };
        let args = ["increx", "count", "pxat", &at_ms.to_string()].map(|it| it.to_owned().into());
        let absolute = [
            set_for("at", "v", Expiry::AtMs(at_ms)),
            Request::run(Command::When { tests: Vec::new(), then: vec![expire(at_ms)] }),
            Request::run(Command::Operation(Operation::parse(0, &args).unwrap())),
        ];
        for (node, request) in (1..).zip(absolute) {
            let reply = cluster.call(id(node), 1, request);
            assert_eq!(matches!(reply, Reply::Error(..)), is_refused, "{ahead_ms:?}: {reply:?}");
            assert!(!is_refused || error(&reply).1.contains("the cluster's time"));
        }
        for request in [set_for("k", "v", Expiry::AfterMs(5000)), Request::run(expire(0))] {
            assert!(matches!(cluster.call(id(1), 1, request), Reply::Answers(_)));
        }
        (1..=3).for_each(|node| cluster.input(id(node), Input::ClockSynchronised(true)));
        cluster.run_ms(2500);
        assert!(is_stored(&cluster.call(id(1), 1, set_for("at", "v", Expiry::AtMs(at_ms)))));
    }
}

#[test]
fn absolute_expiry_times_are_still_refused_right_after_a_long_election() {
    let (mut cluster, at_ms) = three();
    (1..=3).for_each(|node| cluster.input(id(node), Input::ClockSynchronised(false)));
    set_clocks(&mut cluster, [-DAY_MS; 3]);
    cluster.run_ms(2000);

    let links = [(1, 2), (1, 3), (2, 3)].map(|(from, to)| (id(from), id(to)));
    cluster.cut_links.extend(links);
    cluster.run_ms(6000);
    assert!(cluster.leader().is_none());
    cluster.cut_links.clear();
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());

    let leader = cluster.leader().unwrap();
    let reply = cluster.call(leader, 1, set_for("at", "v", Expiry::AtMs(at_ms)));
    assert!(error(&reply).1.contains("the cluster's time"));
}

/// How far the cluster's time is ahead of the true time.
fn time_error_ms(cluster: &mut Cluster) -> i64 {
    let leader = cluster.leader().unwrap();
    let Reply::Status(status) = cluster.call(leader, 1, Request::Status) else { panic!() };
    status.log_time_ms.checked_signed_diff(cluster.now().wall_ms).unwrap()
}

fn offset_ms(cluster: &Cluster) -> i64 {
    cluster.nodes[&id(1)].router.group().fsm().wall_offset_ms()
}

#[test]
fn clocks_that_agree_closely_correct_an_error_of_a_few_seconds_and_refuse_no_write() {
    let cases = [
        ([-8000; 3], -8000),
        ([2500; 3], 2500),
        ([0, -8000, -8300], -8000),
        ([-9900, -10_200, 0], -9900),
        ([1500; 3], 0),
        ([-8000, 0, 0], 0),
        ([-8000, -7000, -6000], 0),
    ];
    for is_synchronised in [true, false] {
        for (ahead_ms, expected_ms) in cases {
            let (mut cluster, end_ms) = three();
            for node in 1..=3 {
                cluster.input(id(node), Input::ClockSynchronised(is_synchronised));
            }
            set_clocks(&mut cluster, ahead_ms);
            for _ in 0..20 {
                let reply = cluster.call(id(1), 1, set_for("at", "v", Expiry::AtMs(end_ms)));
                assert!(is_stored(&reply), "{ahead_ms:?}: {reply:?}");
            }
            cluster.run_ms(1200);

            let error_ms = time_error_ms(&mut cluster);
            assert!(error_ms.abs_diff(expected_ms) < 100, "{ahead_ms:?}: {error_ms}");
            assert_ends(&mut cluster, id(1), "k", end_ms);
        }
    }
}

#[test]
fn a_lock_is_granted_once_right_after_all_clocks_were_set_back() {
    // Followers report their clocks at their next heartbeat, whereas a single node needs no time.
    for (count, delay_ms) in [(3, 100), (1, 0)] {
        let mut cluster = settled(count);
        let leader = cluster.leader().unwrap();
        assert!(is_stored(&cluster.call(leader, 1, set("started", "v"))));
        cluster.run_ms(2500);
        set_clocks(&mut cluster, [-8000; 3]);
        cluster.run_ms(delay_ms);

        assert_eq!(lock_twice(&mut cluster, leader), [true, false], "{count} nodes");
    }
}

/// Lets two clients, whose clocks are 8 s behind, ask for a lock that ends in 5 s. Returns which got it.
fn lock_twice(cluster: &mut Cluster, node: NodeId) -> [bool; 2] {
    let expiry = Expiry::AtMs(cluster.now().wall_ms - 8000 + 5000);
    let condition = Condition::IfAbsent;
    let lock = Command::Set { key: Key::new("lock"), value: "v".into(), expiry, condition };
    [1, 2].map(|client| is_stored(&cluster.call(node, client, Request::run(lock.clone()))))
}

#[test]
fn a_lock_does_not_overtake_an_offset_that_had_no_room_on_the_disk() {
    let mut cluster = settled(1);
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, set("started", "v"))));
    cluster.run_ms(2500);

    measure_disk(&mut cluster, leader, 1 << 20);
    cluster.run_ms(10);
    set_clocks(&mut cluster, [-8000; 3]);
    cluster.run_ms(100);
    measure_disk(&mut cluster, leader, 1 << 30);
    // The first lock arrives in the turn that proposes the offset, and the second follows that.
    assert_eq!(lock_twice(&mut cluster, leader), [false, true]);

    cluster.run_ms(1000);
    assert_eq!(lock_twice(&mut cluster, leader), [false, false], "the lock has expired early");
}

/// Otherwise absolute expiry times would pass early, although a synchronised clock says otherwise.
#[test]
fn unsynchronised_clocks_do_not_advance_the_time_against_a_synchronised_one() {
    for (ahead_ms, expected_ms) in [(8000, 0), (-8000, -8000)] {
        let (mut cluster, _) = three();
        let [_, followers @ ..] = cluster.roles();
        for follower in followers {
            cluster.input(follower, Input::ClockSynchronised(false));
        }
        cluster.run_ms(100);
        cluster.wall_ahead_ms.extend(followers.map(|follower| (follower, ahead_ms)));
        cluster.run_ms(10_000);

        let error_ms = time_error_ms(&mut cluster);
        assert!(error_ms.abs_diff(expected_ms) < 20, "{ahead_ms}: {error_ms}");
    }
}

/// Otherwise the followers would correct the offset again and again, and all TTLs would be wrong.
#[test]
fn a_leader_whose_clock_is_a_few_seconds_off_does_not_pull_log_time_away() {
    // In the last case, a little jitter would let the followers agree closely now and then.
    for (leader_ms, follower_ms) in [(8000, 0), (-1900, 0), (8000, 520)] {
        let (mut cluster, _) = three();
        let [leader, follower, _] = cluster.roles();
        cluster.wall_ahead_ms.extend([(leader, leader_ms), (follower, -follower_ms)]);
        cluster.run_ms(20_000);

        // At its full rate, the slow correction would have moved it by 100 ms.
        let error_ms = time_error_ms(&mut cluster);
        assert!(error_ms.abs() < 20, "{leader_ms}, {follower_ms}: {error_ms}");
    }
}

#[test]
fn followers_that_get_log_time_late_do_not_change_the_offset() {
    let (mut cluster, _) = three();
    let leader = cluster.leader().unwrap();

    // The delay of the leader's messages grows slowly to 3 s, so that no timeout expires.
    let mut delayed = VecDeque::new();
    for elapsed_ms in 0..12_000 {
        let sent = std::mem::take(&mut cluster.network);
        for (from, to, message) in sent {
            if from == leader {
                let due_ms = elapsed_ms + (elapsed_ms / 2).min(3000);
                delayed.push_back((due_ms, (from, to, message)));
            } else {
                cluster.network.push_back((from, to, message));
            }
        }
        while delayed.front().is_some_and(|&(due_ms, _)| due_ms <= elapsed_ms) {
            cluster.network.extend(delayed.pop_front().map(|(_, message)| message));
        }
        cluster.run_ms(1);
    }

    assert_eq!(cluster.leader(), Some(leader));
    let Reply::Status(status) = cluster.call(cluster.follower(), 1, Request::Status) else {
        panic!()
    };
    assert!(status.log_time_ms + 2500 < cluster.now().wall_ms, "{status:?}");
    assert_eq!(offset_ms(&cluster), 0);
}

#[test]
fn a_new_offset_is_no_write() {
    let mut cluster = Cluster::new(1);
    set_clocks(&mut cluster, [DAY_MS; 3]);
    cluster.run_ms(3000);
    assert_eq!(offset_days(&cluster), 1);
    assert_eq!(holdings(cluster.nodes[&id(1)].router.group()), Some(Holdings::UnusedCluster));
}

#[test]
fn the_offset_is_corrected_between_scripts_that_follow_each_other() {
    let mut cluster = Cluster::with(1, |cluster| cluster.applied_bytes_per_turn = 10_000);
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, set("started", "v"))));
    cluster.run_ms(2500);

    let source = "redis.call('INCR', 'n') for i = 1, 1e6 do end return 1";
    let script = Request::run(Command::Call(Call::parse(0, &["EVAL", source, "0"]).unwrap()));
    let scripts =
        Vec::from_iter((10..16).map(|client| cluster.send(leader, client, script.clone())));
    cluster.run_ms(2);
    set_clocks(&mut cluster, [-8000; 3]);

    assert!(matches!(cluster.wait_for(scripts[3]), Reply::Answers(_)));
    assert_eq!(cluster.reply(scripts[5]), None, "the scripts have ended");
    assert!(offset_ms(&cluster).abs_diff(-8000) < 100, "{}", offset_ms(&cluster));
}
