//! Tests of whole clusters. Network, disks and clocks are simulated: each test lets
//! time pass by the millisecond, and decides which messages are lost. See [`cluster`].

mod agreement;
mod archives;
mod await_durable;
mod backlog;
mod backups;
mod blocking;
mod bundles;
mod bursts;
mod chaos;
mod clocks;
mod cluster;
mod cluster_port;
mod collections;
mod commits;
mod connections;
mod copy_on_write;
#[path = "../support/counted_memory.rs"]
mod counted_memory;
mod eviction;
mod expiry;
mod failover;
mod failures;
#[path = "../support/fences.rs"]
mod fences;
mod files;
mod floor;
mod forwarded_writes;
mod front_end;
mod full_disk;
mod hard_limit;
mod health;
mod lag;
mod listings;
mod long_entries;
mod members;
mod memory;
mod migration;
#[path = "../sim/old_version.rs"]
mod old_version;
mod order;
mod outages;
mod pipelines;
mod pressure;
mod pubsub;
mod read_permits;
mod read_replicas;
mod rebuilds;
mod relays;
mod released;
mod removals;
mod replacements;
mod replay;
mod scripts;
mod sentinels;
mod slow_links;
mod snapshots;
#[path = "../support/tiers.rs"]
mod tiers;
mod tracking;
mod transactions;
mod turns;
mod unknown_writes;
mod upgrade;
mod users;
mod waiting;
mod waiting_reads;
mod watches;
mod weights;
mod windows;
mod without_entry;
mod wrong_disks;

use bytes::Bytes;
use cluster::{CLUSTER, Cluster, id};
use members::settled;
use raftcache::fsm::MAX_EXPIRED_PER_ENTRY;
use raftcache::raft::{ReadMode, Recovered};
use raftcache::replica::group::{Input, Peer};
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Item, Key, Reply, Request,
    Ttl,
};
use raftcache::util::format::Program;

fn set(key: &str, value: &str) -> Request {
    set_for(key, value, Expiry::Never)
}

fn set_for(key: &str, value: &str, expiry: Expiry) -> Request {
    let (key, value) = (Key::new(key.to_owned()), value.to_owned().into());
    Request::run(Command::Set { key, value, expiry, condition: Condition::Always })
}

fn get(key: &str) -> Request {
    Request::run(Command::Get(Key::new(key.to_owned())))
}

/// One batch with all these commands.
fn together(commands: Vec<Command>) -> Request {
    let batch = Batch::all(commands);
    Request::Run { batch, consistency: Consistency::Linearizable, session: None }
}

fn stale(key: &str) -> Request {
    let batch = Batch::of(Command::Get(Key::new(key.to_owned())));
    Request::Run { batch, consistency: Consistency::Stale, session: None }
}

fn increment(key: &str) -> Request {
    Request::run(Command::Increment { key: Key::new(key.to_owned()), by: 1 })
}

/// The value in a reply to a GET; `None` if the key doesn't exist.
fn value(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Answers(answers) => match &answers[..] {
            [Answer::Item(item)] => {
                item.as_ref().map(|Item { value, .. }| String::from_utf8(value.to_vec()).unwrap())
            }
            other => panic!("no value: {other:?}"),
        },
        other => panic!("no value: {other:?}"),
    }
}

fn is_stored(reply: &Reply) -> bool {
    matches!(reply, Reply::Answers(answers) if matches!(answers[..], [Answer::Stored { .. }]))
}

fn error(reply: &Reply) -> (ErrorKind, &str) {
    match reply {
        Reply::Error(kind, reason) => (*kind, reason),
        other => panic!("no error: {other:?}"),
    }
}

fn members(cluster: &mut Cluster) -> String {
    let leader = cluster.leader().unwrap();
    let Reply::Members(members) = cluster.call(leader, 99, Request::Members) else { panic!() };
    let show = |m: &raftcache::request::MemberInfo| {
        format!("{}{}", m.name, if m.voter { "" } else { "+" })
    };
    members.iter().map(show).collect::<Vec<_>>().join(" ")
}

/// The warnings in the status of a node, one per line.
fn warnings(cluster: &mut Cluster, node: raftcache::raft::NodeId) -> String {
    let Reply::Status(status) = cluster.call(node, 99, Request::Status) else { panic!() };
    status.warnings.join("\n")
}

#[test]
fn a_write_through_any_node_is_read_on_every_node() {
    let mut cluster = Cluster::new(3);
    for writer in 1..=3 {
        let written = format!("by {writer}");
        assert!(is_stored(&cluster.call(id(writer), 1, set("k", &written))));
        for reader in 1..=3 {
            let reply = cluster.call(id(reader), 2, get("k"));
            assert_eq!(value(&reply).as_deref(), Some(written.as_str()), "read at {reader}");
        }
    }
}

/// If a follower could forward a forwarded command again, it could enter the log several times.
#[test]
fn an_increment_through_a_follower_adds_exactly_one() {
    let mut cluster = Cluster::new(3);
    let follower = cluster.follower();
    for expected in 1..=20 {
        let reply = cluster.call(follower, 1, increment("n"));
        assert_eq!(reply, Reply::Answers(vec![Answer::Integer(expected)]));
    }
}

#[test]
fn a_pipeline_is_executed_in_order_on_every_node_in_every_read_mode() {
    for mode in [ReadMode::Lease, ReadMode::ReadIndex] {
        let mut cluster = Cluster::with_read_mode(3, mode);
        for node in [cluster.leader().unwrap(), cluster.follower()] {
            cluster.call(node, 1, set("k", "0"));
            let mut asked = Vec::new();
            for round in 1..=50 {
                asked.push((cluster.send(node, 1, get("k")), round - 1));
                cluster.send(node, 1, set("k", &round.to_string()));
                asked.push((cluster.send(node, 1, get("k")), round));
                if round % 7 == 0 {
                    cluster.run_ms(1);
                }
            }
            for (asked, expected) in asked {
                let reply = cluster.wait_for(asked);
                assert_eq!(value(&reply), Some(expected.to_string()), "{mode:?} at {node}");
            }
        }
    }
}

/// If a follower forwarded a write only after the reads before it, each change from reading to
/// writing would take a round trip.
#[test]
fn a_pipeline_of_reads_and_writes_takes_one_round_trip_to_the_leader() {
    let mut cluster = settled(3);
    let follower = cluster.follower();
    let takes_ms = |cluster: &mut Cluster, requests: &[Request]| {
        let begun = cluster.now_ms;
        let ask = |request: &Request| cluster.send(follower, 1, request.clone());
        let asked: Vec<_> = requests.iter().map(ask).collect();
        asked.into_iter().for_each(|asked| drop(cluster.wait_for(asked)));
        cluster.now_ms - begun
    };
    let write = takes_ms(&mut cluster, &[set("k", "v")]);
    let round = |_| [get("k"), set("k", "v"), get("k"), get("k")];
    let mixed: Vec<_> = (0..10).flat_map(round).collect();
    assert_eq!(
        takes_ms(&mut cluster, &mixed),
        write,
        "while the writes are not applied on the follower"
    );
    cluster.run_ms(100);
    assert_eq!(takes_ms(&mut cluster, &mixed), write, "after they are applied there");
}

/// When there is a leader again, all queued requests are sent at once. One after the other, they
/// would take a round trip each.
#[test]
fn a_pipeline_that_waited_for_a_leader_takes_one_round_trip() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.kill(leader);
    cluster.run_until("the followers to notice", |cluster| cluster.leader().is_none());
    let others: Vec<_> = cluster.nodes.keys().copied().collect();
    let ask = |n: usize| cluster.send(others[n % 2], 1, set("k", "v"));
    let asked: Vec<_> = (0..40).map(ask).collect();
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    let begun = cluster.now_ms;
    asked.into_iter().for_each(|asked| assert!(is_stored(&cluster.wait_for(asked))));
    let follower = cluster.follower();
    let elected = cluster.now_ms - begun;
    let begun = cluster.now_ms;
    cluster.call(follower, 1, set("k", "v"));
    let round_trip = cluster.now_ms - begun;
    assert!(elected < 4 * round_trip, "{elected} ms, and one round trip takes {round_trip}");
}

/// A former leader has writes in its log that the next leader applies, and reads between them. The
/// reads must be executed between the writes, and not be forwarded to the next leader together with
/// a later write.
#[test]
fn a_read_between_two_writes_sees_the_first_after_a_failover() {
    for mode in [ReadMode::Lease, ReadMode::ReadIndex] {
        let mut cluster = Cluster::with_read_mode(3, mode);
        let old = cluster.leader().unwrap();
        cluster.call(old, 1, set("k", "0"));
        // The followers store what the leader sends, but the leader gets no replies.
        cluster.cut_links.extend((1..=3).map(|node| (id(node), old)));
        let reads = ["1", "2"].map(|next| {
            let read = cluster.send(old, 1, get("k"));
            cluster.send(old, 1, set("k", next));
            read
        });
        cluster
            .run_until("another leader", |cluster| cluster.leader().is_some_and(|new| new != old));
        cluster.send(old, 1, set("k", "3"));
        cluster.cut_links.clear();
        let values = reads.map(|read| value(&cluster.wait_for(read)).unwrap());
        assert_eq!(values, ["0", "1"], "{mode:?}");
    }
}

#[test]
fn a_stale_read_on_a_follower_sees_the_last_write_of_its_connection() {
    let mut cluster = Cluster::new(3);
    let follower = cluster.follower();
    for round in 0..20 {
        let written = round.to_string();
        assert!(is_stored(&cluster.call(follower, 1, set("k", &written))));
        let reply = cluster.call(follower, 1, stale("k"));
        assert_eq!(value(&reply), Some(written));
    }
}

#[test]
fn a_stale_read_needs_no_leader_even_if_a_write_follows() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.call(follower, 1, set("k", "v"));
    cluster.run_ms(100);
    cluster.kill(leader);
    let read = cluster.send(follower, 1, stale("k"));
    let write = cluster.send(follower, 1, set("k", "w"));
    let reply = cluster.wait_for(read);
    assert_eq!(value(&reply).as_deref(), Some("v"));
    assert_eq!(cluster.leader(), None, "the read has waited for the election");
    assert!(is_stored(&cluster.wait_for(write)));
}

#[test]
fn without_a_majority_errors_say_whether_a_write_may_take_effect() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    for node in (1..=3).map(id).filter(|&node| node != leader) {
        cluster.kill(node);
        cluster.input(leader, Input::LinkLost(node));
    }
    let write = cluster.send(leader, 1, set("k", "v"));
    cluster.run_ms(1500);
    let late = cluster.send(leader, 2, set("k", "w"));
    let read = cluster.send(leader, 3, get("k"));
    let reply = cluster.wait_for(write);
    assert_eq!(error(&reply).0, ErrorKind::Unknown, "the entry may still be committed");
    let reply = cluster.wait_for(late);
    assert_eq!(error(&reply).0, ErrorKind::NoLeader, "the write was never proposed");
    let reply = cluster.wait_for(read);
    let (kind, reason) = error(&reply);
    assert_eq!(kind, ErrorKind::NoLeader);
    assert!(reason.starts_with("no leader, not applied"), "{reason}");
    for node in (1..=3).map(id).filter(|&node| node != leader) {
        assert!(reason.contains(&format!("node{}", node.0)), "{reason} does not name {node}");
    }
}

#[test]
fn a_write_forwarded_to_a_failed_leader_gets_its_result_once_another_leads() {
    let mut cluster = settled(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    let asked = cluster.send(follower, 1, set("k", "v"));
    cluster.run_ms(20);
    cluster.stuck_disks.clear();
    cluster.kill(leader);
    let before = cluster.now_ms;
    let reply = cluster.wait_for(asked);
    assert!(is_stored(&reply), "{reply:?}");
    assert!(
        cluster.now_ms - before < 3000,
        "the client was told only at the timeout, not at the election"
    );
}

#[test]
fn a_write_whose_entry_is_replaced_is_sent_again_and_takes_effect_once() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    for node in 1..=3 {
        cluster.cut_links.insert((leader, id(node)));
    }
    let asked = cluster.send(leader, 1, increment("n"));
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    cluster.cut_links.clear();
    assert_eq!(cluster.wait_for(asked), Reply::Answers(vec![Answer::Integer(1)]));
    assert_eq!(value(&cluster.call(leader, 2, get("n"))).unwrap(), "1");
}

#[test]
fn a_leader_that_is_cut_off_serves_no_outdated_reads() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    for node in 1..=3 {
        cluster.cut_links.insert((leader, id(node)));
        cluster.cut_links.insert((id(node), leader));
    }
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let other = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(other, 1, set("k", "new"))));
    let asked = cluster.send(leader, 2, get("k"));
    cluster.run_ms(200);
    assert_eq!(cluster.reply(asked), None);
    cluster.cut_links.clear();
    assert_eq!(value(&cluster.wait_for(asked)).as_deref(), Some("new"));
}

#[test]
fn a_leadership_transfer_loses_no_request() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let mut asked = Vec::new();
    asked.push(cluster.send(leader, 50, Request::Transfer { to: None }));
    for round in 0..100 {
        for node in 1..=3 {
            asked.push(cluster.send(id(node), node as u64, increment("n")));
        }
        if round % 3 == 0 {
            cluster.run_ms(1);
        }
    }
    for asked in asked {
        let reply = cluster.wait_for(asked);
        assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
    }
    assert_ne!(cluster.leader(), Some(leader));
    assert_eq!(value(&cluster.call(leader, 9, get("n"))).as_deref(), Some("300"));
}

#[test]
fn a_stopping_leader_hands_over_leadership_first() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let writes: Vec<_> = (0..10).map(|n| cluster.send(leader, n, increment("n"))).collect();
    cluster.input(leader, Input::Stop);
    let late = cluster.send(leader, 20, increment("n"));
    cluster.run_until("the node to stop", |cluster| cluster.nodes[&leader].drained);
    assert_ne!(cluster.leader(), Some(leader));
    for asked in writes.into_iter().chain([late]) {
        let reply = cluster.wait_for(asked);
        assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
    }
}

#[test]
fn a_single_node_stops_without_a_successor() {
    let mut cluster = settled(1);
    let asked = cluster.send(id(1), 1, set("k", "v"));
    cluster.input(id(1), Input::Stop);
    cluster.run_until("the node to stop", |cluster| cluster.nodes[&id(1)].drained);
    assert!(is_stored(&cluster.wait_for(asked)), "a write from before the stop was refused");
    let late = cluster.call(id(1), 1, set("k", "w"));
    assert_eq!(error(&late).0, ErrorKind::NoLeader);
}

#[test]
fn a_node_that_stops_without_a_successor_serves_the_reads_that_have_begun() {
    let mut cluster = settled(1);
    let [read, write] = [get("k"), increment("k")].map(|request| cluster.send(id(1), 1, request));
    cluster.input(id(1), Input::Stop);

    assert_eq!(value(&cluster.wait_for(read)), None);
    assert!(matches!(cluster.wait_for(write), Reply::Answers(_)), "the write had begun");
}

#[test]
fn a_key_expires_at_the_same_time_on_every_node_and_stays_away() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("other", "v", Expiry::AfterMs(100_000)));
    let asked_at = cluster.now_ms;
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(1000)));
    let set_at = cluster.now_ms;
    let mut gone = false;
    // Every millisecond counts only around the expiry time.
    while cluster.now_ms < set_at + 1200 {
        for node in 1..=3 {
            let begun = cluster.now_ms;
            let present = value(&cluster.call(id(node), 2, get("k"))).is_some();
            assert!(!(gone && present), "the key came back on {node}");
            assert!(!present || begun <= set_at + 1001, "the key was seen too late on {node}");
            assert!(
                present || cluster.now_ms >= asked_at + 1000,
                "the key was gone too early on {node}"
            );
            gone |= !present;
        }
        let is_near = (set_at + 950..set_at + 1100).contains(&cluster.now_ms);
        cluster.run_ms(if is_near { 1 } else { 20 });
    }
    assert!(gone);
    for node in cluster.nodes.values() {
        assert_eq!(node.router.group().fsm().keys(), 1, "the key is only hidden, not deleted");
    }
}

/// With one tick at a time, a million keys kept their memory for three minutes.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn many_expired_keys_are_removed_quickly_without_writes() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    for first in (0..40_000).step_by(10_000) {
        let (expiry, condition) = (Expiry::AfterMs(1000), Condition::Always);
        let set = |i: u32| Command::Set {
            key: Key::new(i.to_string()),
            value: "v".into(),
            expiry,
            condition: condition.clone(),
        };
        cluster.call(leader, 1, together((first..first + 10_000).map(set).collect()));
    }
    cluster.run_ms(1300);
    for node in cluster.nodes.values() {
        let fsm = node.router.group().fsm();
        assert_eq!(fsm.keys(), 0);
        assert!(fsm.applied() < 2 * 40_000 / MAX_EXPIRED_PER_ENTRY as u64, "too many ticks");
    }
}

/// One entry deletes a limited number of expired keys. Reads must not find the others, either.
#[test]
fn keys_with_the_same_expiry_time_expire_together() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let keys = || (0..70 * MAX_EXPIRED_PER_ENTRY).map(|i| Key::new(i.to_string()));
    let (value, expiry) = (Bytes::from("v"), Expiry::AfterMs(100));
    let set =
        |key| Command::Set { key, value: value.clone(), expiry, condition: Condition::Always };
    cluster.call(leader, 1, together(keys().map(set).collect()));
    cluster.run_ms(80);
    let mut were_hidden = false;
    while cluster.nodes[&leader].router.group().fsm().keys() > 0 {
        let reply = cluster.call(leader, 1, together(keys().map(Command::Exists).collect()));
        let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
        assert!(
            answers.iter().all(|answer| *answer == answers[0]),
            "some keys are seen longer than others"
        );
        let stored = cluster.nodes[&leader].router.group().fsm().keys();
        were_hidden |= answers[0] == Answer::Integer(0) && stored > 0;
        cluster.run_ms(1);
    }
    assert!(were_hidden, "no keys were hidden before they were deleted");
}

#[test]
fn an_expiry_time_survives_a_failover_and_a_restart_of_all_nodes() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(10_000)));
    let set_at = cluster.now_ms;
    let journal = cluster.kill(leader);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    cluster.start(leader.0, journal);
    let other = cluster.leader().unwrap();
    let ttl = Request::run(Command::Ttl(Key::new("k")));
    let remaining_ms = |reply: Reply| match reply {
        Reply::Answers(answers) => match answers[..] {
            [Answer::Ttl(Ttl::Ms(ms))] => ms,
            _ => panic!("no ttl: {answers:?}"),
        },
        other => panic!("no ttl: {other:?}"),
    };
    let expected = 10_000 - (cluster.now_ms - set_at);
    let ttl_ms = remaining_ms(cluster.call(other, 1, ttl.clone()));
    assert!(ttl_ms.abs_diff(expected) < 100, "{ttl_ms} ms instead of {expected}");
    // All nodes restart, so none has an estimate of log time, and the wall clocks decide.
    let journals: Vec<Recovered> = (1..=3).map(|n| cluster.kill(id(n))).collect();
    for (n, journal) in journals.into_iter().enumerate() {
        cluster.start(n as u128 + 1, journal);
    }
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let ttl_ms = remaining_ms(cluster.call(leader, 1, ttl));
    let expected = 10_000 - (cluster.now_ms - set_at);
    assert!(ttl_ms.abs_diff(expected) < 100, "{ttl_ms} ms instead of {expected}");
    cluster.run_until("the expiry time", |cluster| cluster.now_ms > set_at + 10_100);
    assert_eq!(value(&cluster.call(leader, 1, get("k"))), None);
}

#[test]
fn a_new_node_joins_and_becomes_a_voter_by_itself() {
    let mut cluster = Cluster::new(1);
    for n in 0..50 {
        cluster.call(id(1), 1, set(&format!("k{n}"), "v"));
    }
    for newcomer in 2..=4 {
        cluster.start_newcomer(newcomer);
        let via = id(newcomer - 1);
        let (name, peer_address) = (format!("node{newcomer}"), format!("peer{newcomer}"));
        let join = Request::Join { name, peer_address };
        assert_eq!(
            cluster.call(via, 1, join.clone()),
            Reply::Done,
            "a member has refused the request"
        );
        cluster.run_until("the new node to become a voter", |cluster| {
            cluster.nodes[&id(1)].router.group().raft().membership().is_voter(id(newcomer))
        });
        assert_eq!(
            cluster.call(via, 1, join),
            Reply::Done,
            "a repeated request has another result"
        );
    }
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4");
    assert_eq!(value(&cluster.call(id(4), 1, get("k49"))).as_deref(), Some("v"));
}

#[test]
fn a_join_is_refused_if_no_node_or_the_wrong_one_is_at_the_address() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let join = |name: &str, peer_address: &str| {
        let (name, peer_address) = (name.to_owned(), peer_address.to_owned());
        Request::Join { name, peer_address }
    };
    let reply = cluster.call(leader, 1, join("node9", "nowhere"));
    assert_eq!(error(&reply), (ErrorKind::Refused, "cannot reach nowhere"));
    let peer = |node: u128, name: &str, cluster: Option<u128>, rebuild: bool| Peer {
        node: id(node),
        cluster: cluster.map(raftcache::raft::ClusterId),
        name: name.to_owned(),
        client_address: "client".to_owned(),
        rebuild,
        member: false,
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    };
    cluster.nodes_by_address.insert("other".into(), peer(8, "node8", Some(1234), false));
    let reply = cluster.call(leader, 1, join("node8", "other"));
    assert!(error(&reply).1.contains("another cluster"), "{reply:?}");
    cluster.nodes_by_address.insert("namesake".into(), peer(9, "node1", None, false));
    let reply = cluster.call(leader, 1, join("node1", "namesake"));
    assert!(error(&reply).1.contains("is alive"), "{reply:?}");
    let reply = cluster.call(leader, 1, join("node7", "namesake"));
    assert!(error(&reply).1.contains("is called"), "{reply:?}");
    let removed = Peer { member: true, ..peer(8, "node8", Some(CLUSTER.0), false) };
    cluster.nodes_by_address.insert("removed".into(), removed);
    let reply = cluster.call(leader, 1, join("node8", "removed"));
    assert!(error(&reply).1.contains("was removed"), "{reply:?}");
    assert_eq!(members(&mut cluster), "node1 node2 node3");
}

#[test]
fn a_removed_member_learns_of_its_removal_even_if_it_led() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let leave = |node: raftcache::raft::NodeId| Request::Leave { name: format!("node{}", node.0) };
    assert_eq!(cluster.call(leader, 1, leave(leader)), Reply::Done);
    cluster.run_until("the node to learn of it", |cluster| cluster.nodes[&leader].removed);
    cluster.kill(leader);
    let other = cluster.leader().unwrap();
    let reply = cluster.call(other, 1, leave(leader));
    assert_eq!(error(&reply).0, ErrorKind::Refused, "no member has that name now");
    assert!(
        is_stored(&cluster.call(follower, 1, set("k", "v"))),
        "the two remaining members commit nothing"
    );
    assert_eq!(cluster.nodes.len(), 2);
    let last = if other == follower { cluster.follower() } else { follower };
    assert_eq!(cluster.call(other, 1, leave(last)), Reply::Done);
    assert!(is_stored(&cluster.call(other, 1, set("k", "w"))), "the last member commits nothing");
    let reply = cluster.call(other, 1, leave(other));
    assert!(error(&reply).1.contains("last voter"), "{reply:?}");
}

#[test]
fn a_removal_that_leaves_too_few_running_voters_is_refused() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let dead = cluster.follower();
    cluster.kill(dead);
    cluster.run_ms(2000);
    let alive = *cluster.nodes.keys().find(|&&node| node != leader).unwrap();
    let leave = Request::Leave { name: format!("node{}", alive.0) };
    let reply = cluster.call(leader, 1, leave);
    assert_eq!(error(&reply).0, ErrorKind::Refused, "{reply:?}");
    let leave = Request::Leave { name: format!("node{}", dead.0) };
    assert_eq!(cluster.call(leader, 1, leave), Reply::Done, "the failed member can't be removed");
}

#[test]
fn leadership_is_transferred_to_the_named_member() {
    let mut cluster = Cluster::new(3);
    for node in [3, 1, 2] {
        let to = Some(format!("node{node}"));
        let follower = cluster.follower();
        assert_eq!(cluster.call(follower, 1, Request::Transfer { to }), Reply::Done);
        cluster.run_until("the transfer", |cluster| cluster.leader() == Some(id(node)));
    }
    let reply = cluster.call(id(1), 1, Request::Transfer { to: Some("nobody".into()) });
    assert_eq!(error(&reply).0, ErrorKind::Refused);
}

/// A cluster whose nodes take snapshots often, and keep no applied entries in memory.
fn with_small_journals(count: u128) -> Cluster {
    with_journals_of(count, 5000)
}

fn with_journals_of(count: u128, snapshot_log_bytes: u64) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.snapshot_log_bytes = snapshot_log_bytes;
    for node in 1..=count {
        cluster.restart(id(node));
    }
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    cluster
}

/// Waits until all nodes have applied the same entries, and checks that their states are equal.
fn all_agree(cluster: &mut Cluster) {
    let position = |cluster: &Cluster| -> Vec<u64> {
        cluster.nodes.values().map(|node| node.router.group().fsm().applied()).collect()
    };
    cluster.run_until("all nodes to apply the same entries", |cluster| {
        position(cluster).windows(2).all(|pair| pair[0] == pair[1])
    });
    let hashes = cluster.nodes.values().map(|node| node.router.group().fsm().contents_hash());
    let hashes: std::collections::BTreeSet<u64> = hashes.collect();
    assert_eq!(hashes.len(), 1, "states differ");
}

/// Sends so many writes, and checks that the nodes take many snapshots, but seldom together.
fn assert_snapshots_are_spread(cluster: &mut Cluster, writes: usize) {
    let leader = cluster.leader().unwrap();
    let taken = |cluster: &Cluster| cluster.nodes.values().map(|it| it.files.taken).sum::<usize>();
    let mut at_once = 0;
    for _ in 0..writes {
        let before = taken(cluster);
        cluster.call(leader, 1, set("k", "v"));
        cluster.run_ms(2);
        at_once += usize::from(taken(cluster) > before + 1);
    }
    assert!(taken(cluster) >= 15 && at_once <= 1, "{at_once} of {}", taken(cluster));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn nodes_seldom_take_their_snapshots_at_the_same_time() {
    assert_snapshots_are_spread(&mut with_journals_of(3, 20_000), 2000);
}

#[test]
fn a_node_that_was_down_too_long_catches_up_by_snapshot_under_load() {
    let mut cluster = with_small_journals(3);
    let leader = cluster.leader().unwrap();
    let away = cluster.follower();
    let files = cluster.take_snapshot_files(away);
    let journal = cluster.kill(away);
    for n in 0..300 {
        cluster.call(leader, 1, set(&format!("k{}", n % 100), &format!("value {n}")));
    }
    cluster.call(leader, 1, set_for("brief", "v", Expiry::AfterMs(60_000)));
    cluster.start_with(away.0, journal, files);
    let mut reads = Vec::new();
    for n in 0..300 {
        cluster.send(leader, 1, set(&format!("l{n}"), "v"));
        reads.push(cluster.send(away, 3, get("k99")));
        cluster.run_ms(1);
    }
    // Some of these reads waited when the state was replaced. None may see the old state.
    for asked in reads {
        assert_eq!(value(&cluster.wait_for(asked)).as_deref(), Some("value 299"));
    }
    cluster.run_until("the snapshot", |cluster| cluster.nodes[&away].files.received > 0);
    assert_eq!(value(&cluster.call(away, 2, get("k99"))).as_deref(), Some("value 299"));
    all_agree(&mut cluster);
    // The node can restart from the snapshot that it was sent.
    cluster.restart(away);
    assert_eq!(value(&cluster.call(away, 2, get("l299"))).as_deref(), Some("v"));
    all_agree(&mut cluster);
}

/// If a newer snapshot replaced the one in transfer, the transfer would start again each time. With
/// frequent snapshots, it would never end.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_transfer_resumes_after_a_lost_message_even_if_there_is_a_newer_snapshot() {
    for lost_ms in 5..15 {
        let mut cluster = with_small_journals(3);
        let leader = cluster.leader().unwrap();
        let away = cluster.follower();
        let files = cluster.take_snapshot_files(away);
        let journal = cluster.kill(away);
        for n in 0..100 {
            cluster.call(leader, 1, set(&format!("k{n}"), &"value ".repeat(100)));
        }
        cluster.start_with(away.0, journal, files);
        cluster.run_until("the transfer to start", |cluster| cluster.nodes[&away].files.begun > 0);
        let newest = cluster.nodes[&leader].files.count();
        let mut ms = 0;
        cluster.run_until_mut("the transfer to end", |cluster| {
            ms += 1;
            if ms == lost_ms {
                cluster.cut_links.extend([(leader, away), (away, leader)]);
            } else if ms == lost_ms + 2 {
                cluster.cut_links.clear();
            }
            if ms % 5 == 0 {
                cluster.send(leader, 1, set("large", &"value ".repeat(500)));
            }
            cluster.nodes[&away].files.received > 0
        });
        assert!(ms > 250, "no message of the transfer was lost");
        assert!(cluster.nodes[&leader].files.count() > newest, "the leader has no newer snapshot");
        assert_eq!(
            cluster.nodes[&away].files.begun, 1,
            "the transfer started again after a loss at {lost_ms} ms"
        );
    }
}

/// The follower's disk was slow, so the leader doesn't know how much it has stored by now. The
/// leader offers a snapshot, but the follower already has everything in it.
#[test]
fn a_follower_with_more_entries_than_the_leader_knows_needs_no_snapshot() {
    let mut cluster = with_small_journals(3);
    let leader = cluster.leader().unwrap();
    let slow = cluster.follower();
    cluster.run_ms(500);
    cluster.stuck_disks.insert(slow);
    for n in 0..300 {
        cluster.call(leader, 1, set(&format!("k{n}"), "value"));
    }
    cluster.run_ms(500);
    cluster.call(leader, 1, set("last", "value"));
    let files = cluster.take_snapshot_files(slow);
    let received = files.received;
    let journal = cluster.kill_after_writes(slow);
    let first = cluster.nodes[&leader].journal_entries()[0].id.index;
    assert!(
        first.0 > 200 && journal.hard_state.commit > first,
        "{first:?} {:?}",
        journal.hard_state
    );
    cluster.stuck_disks.clear();
    cluster.input(leader, Input::LinkLost(slow));
    cluster.start_with(slow.0, journal, files);
    cluster.call(leader, 1, set("more", "value"));
    assert_eq!(cluster.leader(), Some(leader));
    all_agree(&mut cluster);
    assert_eq!(
        cluster.nodes[&slow].files.received, received,
        "it received a snapshot that it didn't need"
    );
}

#[test]
fn a_new_node_joins_by_snapshot_under_load() {
    let mut cluster = with_small_journals(3);
    let leader = cluster.leader().unwrap();
    for n in 0..200 {
        cluster.call(leader, 1, set(&format!("k{n}"), "value"));
    }
    cluster.start_newcomer(4);
    let join = Request::Join { name: "node4".into(), peer_address: "peer4".into() };
    let joining = cluster.send(leader, 2, join);
    for n in 0..400 {
        cluster.send(leader, 1, set(&format!("m{n}"), "v"));
        cluster.run_ms(2);
    }
    assert_eq!(cluster.wait_for(joining), Reply::Done);
    cluster.run_until("the new node to become a voter", |cluster| {
        cluster.nodes[&leader].router.group().raft().membership().is_voter(id(4))
    });
    assert!(cluster.nodes[&id(4)].files.received > 0, "the new node got no snapshot");
    all_agree(&mut cluster);
}

#[test]
fn a_retry_in_a_session_is_executed_once_even_after_a_snapshot() {
    let mut cluster = with_small_journals(3);
    let leader = cluster.leader().unwrap();
    let Reply::SessionOpened { session } = cluster.call(leader, 1, Request::OpenSession) else {
        panic!("no session");
    };
    let stamp = raftcache::request::SessionStamp { session, sequence: 1 };
    let once = Request::Run {
        batch: Batch::of(Command::Increment { key: Key::new("n"), by: 1 }),
        consistency: Consistency::default(),
        session: Some(stamp),
    };
    let first = cluster.call(leader, 1, once.clone());
    for n in 0..200 {
        cluster.call(leader, 1, set(&format!("k{n}"), "value"));
    }
    for node in 1..=3 {
        cluster.restart(id(node));
    }
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), 2, once.clone()), first, "through {node}");
    }
    assert_eq!(value(&cluster.call(leader, 2, get("n"))).as_deref(), Some("1"));
}

/// Requests that the old leader refuses come back when later requests were already sent. The
/// earlier ones must still be executed first.
#[test]
fn a_leadership_transfer_keeps_the_order_of_each_connection() {
    for pause in 1..12 {
        let mut cluster = Cluster::new(3);
        let follower = cluster.follower();
        cluster.run_ms(100);
        let leader = cluster.leader().unwrap();
        cluster.send(leader, 50, Request::Transfer { to: None });
        let mut asked = Vec::new();
        for round in 0..60 {
            asked.push(cluster.send(follower, 1, set("k", &round.to_string())));
            if round % pause == 0 {
                cluster.run_ms(1);
            }
        }
        let read = cluster.send(follower, 1, get("k"));
        let mut versions = Vec::new();
        for asked in asked {
            match cluster.wait_for(asked) {
                Reply::Answers(answers) => match answers[..] {
                    [Answer::Stored { version }] => versions.push(version),
                    _ => panic!("{answers:?}"),
                },
                other => assert_eq!(error(&other).0, ErrorKind::Unknown, "pause {pause}"),
            }
        }
        assert!(versions.is_sorted(), "executed in another order: {versions:?}");
        assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("59"), "pause {pause}");
    }
}

/// Reads wait for the writes before them on their connection. They must not wait for ever for a
/// write that is no longer in any log.
#[test]
fn a_connection_whose_writes_were_replaced_can_still_read() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    for node in 1..=3 {
        cluster.cut_links.insert((leader, id(node)));
    }
    let lost: Vec<_> = (0..10).map(|n| cluster.send(leader, 1, set("k", &n.to_string()))).collect();
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    cluster.cut_links.clear();
    for asked in lost {
        assert!(is_stored(&cluster.wait_for(asked)));
    }
    let begun = cluster.now_ms;
    assert_eq!(value(&cluster.call(leader, 1, get("k"))).unwrap(), "9");
    assert_eq!(value(&cluster.call(leader, 1, stale("k"))).unwrap(), "9");
    assert!(cluster.now_ms < begun + 500);
}

/// After a restart, a node doesn't know log time. It must not show keys that have expired while it
/// was down.
#[test]
fn a_stale_read_after_a_restart_finds_no_expired_key() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(1000)));
    (0..3).for_each(|_| assert!(is_stored(&cluster.call(leader, 1, set("other", "v")))));
    cluster.run_ms(100);
    let journal = cluster.kill(id(1));
    for node in [2, 3] {
        cluster.kill(id(node));
    }
    cluster.now_ms += 3_600_000;
    cluster.start(1, journal);
    assert_eq!(value(&cluster.call(id(1), 2, stale("other"))).as_deref(), Some("v"));
    assert_eq!(value(&cluster.call(id(1), 2, stale("k"))), None);
}

/// When the first of two writes times out, a read behind the second one must still wait for the
/// second.
#[test]
fn a_read_waits_for_the_last_write_even_if_an_earlier_one_timed_out() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    cluster.stuck_disks = (1..=3).map(id).filter(|&node| node != leader).collect();
    let first = cluster.send(leader, 1, set("k", "first"));
    cluster.run_ms(1000);
    cluster.send(leader, 1, set("k", "second"));
    assert_eq!(error(&cluster.wait_for(first)).0, ErrorKind::Unknown);
    let read = cluster.send(leader, 1, get("k"));
    cluster.run_ms(100);
    cluster.stuck_disks.clear();
    assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("second"));
}

/// A former leader has a pending read and a later write of the same connection, and gets a snapshot
/// that contains the write. The read must not see it.
#[test]
fn a_read_does_not_see_a_later_write_in_a_snapshot() {
    let mut cluster = Cluster::with(3, |cluster| {
        (cluster.read_mode, cluster.snapshot_log_bytes) = (ReadMode::ReadIndex, 5000);
    });
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    let others: Vec<_> = (1..=3).map(id).filter(|&node| node != leader).collect();
    // Nothing reaches the leader, but its own messages still arrive for a moment.
    cluster.cut_links = others.iter().map(|&other| (other, leader)).collect();
    let read = cluster.send(leader, 1, get("k"));
    cluster.send(leader, 1, set("k", "new"));
    cluster.run_ms(3);
    cluster.cut_links.extend(others.iter().map(|&other| (leader, other)));
    cluster.run_until("another leader", |cluster| {
        others.contains(&cluster.leader().unwrap_or(leader))
    });
    let next = cluster.leader().unwrap();
    assert_eq!(value(&cluster.call(next, 2, get("k"))).as_deref(), Some("new"));
    for n in 0..60 {
        cluster.call(next, 2, set(&format!("k{n}"), &"value ".repeat(100)));
    }
    cluster.cut_links.clear();
    let reply = cluster.wait_for(read);
    assert!(
        cluster.nodes[&leader].files.received > 0,
        "the reply came before the snapshot: {reply:?}"
    );
    assert_eq!(error(&reply).0, ErrorKind::NoLeader);
}

#[test]
fn a_stale_read_does_not_overtake_a_forwarded_write_of_its_connection() {
    let mut cluster = Cluster::new(3);
    let follower = cluster.follower();
    cluster.call(follower, 1, set("k", "old"));
    cluster.send(follower, 1, set("k", "new"));
    let read = cluster.send(follower, 1, stale("k"));
    assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("new"));
}

/// A follower restarts while the leader still works on a request that its last process had
/// forwarded. The reply to that request must not reach a client of the new process.
#[test]
fn a_reply_to_an_earlier_process_reaches_no_client() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.stuck_disks.insert(leader);
    let remaining_node =
        *cluster.nodes.keys().find(|&&node| node != leader && node != follower).unwrap();
    cluster.stuck_disks.insert(remaining_node);
    cluster.send(follower, 1, increment("a"));
    cluster.run_ms(10);
    cluster.restart(follower);
    cluster.run_ms(5);
    let other = cluster.send(follower, 1, set("b", "v"));
    cluster.stuck_disks.clear();
    let reply = cluster.wait_for(other);
    assert!(is_stored(&reply), "{reply:?}");
}
