//! Failures one at a time: leaders that fail, processes that pause, and links, disks and clocks
//! with faults. So each test knows exactly what has to happen.

use std::collections::BTreeMap;
use std::time::Duration;

use raftcache::raft::{NodeId, ReadMode, Recovered, Term};
use raftcache::replica::group::{Forward, Input, PeerMessage, Ticket};
use raftcache::replica::router::Router;
use raftcache::request::{Answer, Command, Condition, ErrorKind, Expiry, Key, Reply, Request, Ttl};

use crate::cluster::{Cluster, id};
use crate::{error, get, increment, is_stored, set, set_for, stale, value, with_small_journals};

/// Checks that every node returns every key, from its own state and up to date with the leader.
fn assert_all_have(cluster: &mut Cluster, keys: &[String]) {
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for &node in &nodes {
        let asked: Vec<_> = keys.iter().map(|key| cluster.send(node, 7, get(key))).collect();
        for (asked, key) in asked.into_iter().zip(keys) {
            let reply = cluster.wait_for(asked);
            assert_eq!(value(&reply).as_ref(), Some(key), "{key} at {node}");
        }
        for key in keys {
            let reply = cluster.call(node, 7, stale(key));
            assert_eq!(value(&reply).as_ref(), Some(key), "{key} at {node}, stale");
        }
    }
}

/// A new leader has every committed write, and so have its followers.
#[test]
fn every_key_is_read_on_every_node_after_twenty_failovers() {
    let mut cluster = Cluster::new(3);
    let mut keys = Vec::new();
    for round in 0..20 {
        let leader = cluster.leader().unwrap();
        for node in 1..=3 {
            let key = format!("{round} {node}");
            assert!(is_stored(&cluster.call(id(node), 1, set(&key, &key))));
            keys.push(key);
        }
        let journal = cluster.kill(leader);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        assert_all_have(&mut cluster, &keys);
        cluster.start(leader.0, journal);
        cluster.run_ms(50);
    }
    assert_all_have(&mut cluster, &keys);
}

/// With slow disks, a candidate must wait for its voters' disks. If it gave up before, no leader
/// could be elected as long as the disks are slow.
#[test]
fn a_leader_is_elected_if_disks_are_slower_than_an_election_timeout() {
    for (nodes, sync_ms) in [(1, 700), (3, 700), (3, 1100), (5, 700)] {
        let mut cluster = Cluster::new(nodes);
        cluster.fsync_ms = sync_ms;
        let leader = cluster.leader().unwrap();
        let journal = cluster.kill(leader);
        if nodes == 1 {
            cluster.start(leader.0, journal);
        }
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        let node = *cluster.nodes.keys().next().unwrap();
        assert!(is_stored(&cluster.call(node, 1, set("k", "v"))), "{nodes}, {sync_ms} ms");
    }
}

/// After a restart, a node must not serve reads before it has applied all committed entries.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_read_after_a_restart_of_all_nodes_sees_every_write() {
    for round in 0..20 {
        let mut cluster = Cluster::new(3);
        let keys: Vec<String> = (0..10 + round).map(|n| format!("k{n}")).collect();
        for key in &keys {
            assert!(is_stored(&cluster.call(id(1), 1, set(key, key))));
        }
        let journals: Vec<Recovered> = (1..=3).map(|n| cluster.kill(id(n))).collect();
        for (n, journal) in journals.into_iter().enumerate() {
            cluster.start(n as u128 + 1, journal);
        }
        let last = keys.last().unwrap();
        let asked: Vec<_> = (1..=3).map(|n| cluster.send(id(n), 1, get(last))).collect();
        for asked in asked {
            assert_eq!(value(&cluster.wait_for(asked)).as_ref(), Some(last), "{asked:?}");
        }
    }
}

/// A leader is paused for longer than an election takes. When it continues, a read has arrived, but
/// no message about the new leader. The pauses start at different times after the last heartbeats.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_paused_leader_serves_no_outdated_reads() {
    for mode in [ReadMode::Lease, ReadMode::ReadIndex] {
        for since_election in (0..600).step_by(40) {
            let mut cluster = Cluster::with_read_mode(3, mode);
            let leader = cluster.leader().unwrap();
            cluster.run_ms(since_election);
            cluster.call(leader, 1, set("k", "old"));
            assert_eq!(value(&cluster.call(leader, 1, get("k"))).as_deref(), Some("old"));
            cluster.paused.insert(leader);
            for node in 1..=3 {
                cluster.cut_links.insert((id(node), leader));
            }
            let before = cluster.send(leader, 2, get("k"));
            cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
            let other = cluster.leader().unwrap();
            assert!(is_stored(&cluster.call(other, 1, set("k", "new"))));
            let after = cluster.send(leader, 3, get("k"));
            cluster.paused.clear();
            cluster.run_ms(100);
            assert_eq!((cluster.reply(before), cluster.reply(after)), (None, None), "{mode:?}");
            cluster.cut_links.clear();
            for asked in [before, after] {
                let reply = cluster.wait_for(asked);
                assert_eq!(value(&reply).as_deref(), Some("new"), "{mode:?}");
            }
        }
    }
}

/// The clock must be read after all inputs of the turn have arrived. Otherwise, a pause between the
/// two could make an expired lease look valid.
#[test]
fn a_turn_reads_the_clock_once_after_taking_all_inputs() {
    let mut cluster = Cluster::new(1);
    let now = cluster.now();
    let router: &mut Router = &mut cluster.nodes.get_mut(&id(1)).unwrap().router;
    let ticket = Ticket { connection: 1, number: 1 };
    let remaining = std::cell::Cell::new(3);
    let arrived = std::iter::from_fn(|| {
        remaining.set(remaining.get() - 1);
        (remaining.get() > 0).then_some(Input::Request {
            ticket,
            request: Request::Ping,
            auth: Default::default(),
        })
    });
    let effects = router.turn(arrived, || {
        assert_eq!(remaining.get(), 0, "the clock is read too early");
        now
    });
    assert_eq!(effects.replies.len(), 2);
}

#[test]
fn a_message_that_arrives_twice_takes_effect_once() {
    let mut cluster = Cluster::new(3);
    cluster.duplicates_messages = true;
    let follower = cluster.follower();
    for expected in 1..=50 {
        let reply = cluster.call(follower, 1, increment("n"));
        assert_eq!(reply, Reply::Answers(vec![Answer::Integer(expected)]));
    }
    let asked: Vec<_> = (0..100).map(|_| cluster.send(follower, 1, increment("n"))).collect();
    for (asked, expected) in asked.into_iter().zip(51..) {
        assert_eq!(cluster.wait_for(asked), Reply::Answers(vec![Answer::Integer(expected)]));
    }
}

/// Sends a node a forwarded increment that is meant for the leader of `term`, and returns its
/// reply, which has to come in the same turn.
fn reply_to_forward(
    cluster: &mut Cluster,
    (from, to): (NodeId, NodeId),
    term: Term,
    number: u64,
) -> Reply {
    let forward = Forward {
        id: number,
        term,
        timeout: Duration::from_secs(3),
        connection: 1,
        request: increment("n"),
        auth: Default::default(),
        run: Default::default(),
        ended_id: 0,
        follows: None,
    };
    let message = PeerMessage::Forward(forward);
    let now = cluster.now();
    let node = cluster.nodes.get_mut(&to).unwrap();
    let effects = node.router.turn([Input::Peer { from, message }].into_iter(), || now);
    let mut said = Vec::new();
    for (told, message) in effects.messages {
        match message {
            PeerMessage::Forward(_) => panic!("the request was forwarded again, to {told}"),
            PeerMessage::ForwardReply { id, answer } => said.push((told, id, answer.reply)),
            _ => {}
        }
    }
    let [(told, id, reply)] = &said[..] else { panic!("{said:?}") };
    assert_eq!((*told, *id), (from, number));
    reply.clone()
}

/// Two nodes that take each other for the leader could forward a request to and fro for ever. So a
/// node refuses a forwarded request unless it leads in the term that the sender means.
#[test]
fn a_forwarded_request_is_never_forwarded_again() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let followers: Vec<NodeId> =
        cluster.nodes.keys().copied().filter(|&node| node != leader).collect();
    let link = (followers[1], followers[0]);
    let term = cluster.nodes[&leader].router.group().raft().term();
    let before = Term(term.0 - 1);
    for (number, of) in [(1, term), (2, term.next()), (3, before)] {
        let reply = reply_to_forward(&mut cluster, link, of, number);
        assert_eq!(error(&reply).0, ErrorKind::NoLeader);
    }
    // The leader also refuses requests that are meant for a leader of another term, because their
    // senders have given them up, or will do so.
    let link = (followers[1], leader);
    for (number, of) in [(4, term.next()), (5, before)] {
        let reply = reply_to_forward(&mut cluster, link, of, number);
        assert_eq!(error(&reply).0, ErrorKind::NoLeader);
    }
    cluster.run_ms(100);
    assert_eq!(value(&cluster.call(leader, 1, get("n"))), None);
}

fn ttl_ms(reply: &Reply) -> u64 {
    match reply {
        Reply::Answers(answers) => match answers[..] {
            [Answer::Ttl(Ttl::Ms(ms))] => ms,
            _ => panic!("no ttl: {answers:?}"),
        },
        other => panic!("no ttl: {other:?}"),
    }
}

/// The leader's disk stalls for seconds, while keys expire. The other nodes store the writes, and
/// in the end one of them leads. When the disk works again, the keys with longer TTLs are still
/// there.
#[test]
fn a_disk_that_stalls_neither_stops_writes_nor_expires_keys_early() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let begun = cluster.now_ms;
    cluster.call(leader, 1, set_for("brief", "v", Expiry::AfterMs(2000)));
    cluster.call(leader, 1, set_for("long", "v", Expiry::AfterMs(60_000)));
    let set_at = cluster.now_ms;
    cluster.stuck_disks.insert(leader);
    let during_stall =
        cluster.call(leader, 1, set_for("during stall", "v", Expiry::AfterMs(60_000)));
    assert!(is_stored(&during_stall), "the write has failed, although a majority could store it");
    assert!(cluster.now_ms < set_at + 100, "it took {} ms", cluster.now_ms - set_at);
    let mut gone = false;
    while cluster.now_ms < set_at + 5000 {
        for node in 1..=3 {
            let asked_at = cluster.now_ms;
            let present = value(&cluster.call(id(node), 3, get("brief"))).is_some();
            assert!(!(gone && present), "the key came back on {node}");
            assert!(!present || asked_at <= set_at + 2001, "the key was seen too late on {node}");
            assert!(
                present || cluster.now_ms >= begun + 2000,
                "the key was gone too early on {node}"
            );
            gone |= !present;
        }
        assert!(is_stored(&cluster.call(leader, 2, set("k", "v"))));
        cluster.run_ms(20);
    }
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|other| other != leader)
    });
    assert!(cluster.now_ms < set_at + 7000, "it took {} ms", cluster.now_ms - set_at);
    cluster.stuck_disks.clear();
    cluster.run_ms(1000);
    for node in 1..=3 {
        let ttl = Request::run(Command::Ttl(Key::new("long")));
        let ttl_ms = ttl_ms(&cluster.call(id(node), 4, ttl));
        let expected = 60_000 - (cluster.now_ms - set_at);
        assert!(ttl_ms.abs_diff(expected) < 100, "{ttl_ms}, not {expected}, on {node}");
        assert_eq!(value(&cluster.call(id(node), 4, get("during stall"))).as_deref(), Some("v"));
        assert_eq!(value(&cluster.call(id(node), 4, get("brief"))), None);
    }
}

/// Wall clocks are set a day forward or back, on one node or on all.
#[test]
fn setting_a_wall_clock_does_not_change_ttls() {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    for (jump, all) in [(DAY_MS, false), (-DAY_MS, false), (DAY_MS, true), (-DAY_MS, true)] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.leader().unwrap();
        cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(10_000)));
        let set_at = cluster.now_ms;
        let set: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        for node in set.into_iter().filter(|&node| all || node == leader) {
            cluster.wall_ahead_ms.insert(node, jump);
        }
        let look = |cluster: &mut Cluster| {
            for node in cluster.nodes.keys().copied().collect::<Vec<_>>() {
                let ttl = Request::run(Command::Ttl(Key::new("k")));
                let ttl_ms = ttl_ms(&cluster.call(node, 2, ttl));
                let expected = 10_000 - (cluster.now_ms - set_at);
                assert!(ttl_ms.abs_diff(expected) < 100, "{ttl_ms}, not {expected}, on {node}");
            }
        };
        cluster.run_ms(2000);
        // The next leader has an estimate of log time, so its wall clock doesn't matter.
        cluster.kill(leader);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        look(&mut cluster);
        cluster.run_until("the expiry time", |cluster| cluster.now_ms > set_at + 10_100);
        let other = cluster.leader().unwrap();
        assert_eq!(value(&cluster.call(other, 2, get("k"))), None);
    }
}

/// A restarted node has no estimate of log time, and its wall clock is wrong. If it is elected, it
/// takes over the estimate of a voter.
#[test]
fn a_new_leader_without_an_estimate_gets_log_time_from_its_voters() {
    let mut restarted_leaders = 0;
    for pause in 0..20 {
        let mut cluster = Cluster::new(3);
        let (leader, restarted) = (cluster.leader().unwrap(), cluster.follower());
        let other = *cluster.nodes.keys().find(|&&n| n != leader && n != restarted).unwrap();
        cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(60_000)));
        let set_at = cluster.now_ms;
        cluster.run_ms(100 + pause);
        for node in [restarted, other] {
            cluster.wall_ahead_ms.insert(node, 24 * 3600 * 1000);
        }
        cluster.kill(leader);
        cluster.restart(restarted);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        restarted_leaders += usize::from(cluster.leader() == Some(restarted));
        let ttl = Request::run(Command::Ttl(Key::new("k")));
        let ttl_ms = ttl_ms(&cluster.call(other, 2, ttl));
        let expected = 60_000 - (cluster.now_ms - set_at);
        assert!(ttl_ms.abs_diff(expected) < 100, "{ttl_ms}, not {expected}");
    }
    assert!(restarted_leaders > 0, "the restarted node was never elected");
}

/// A key's expiry time has passed, but no entry that says so can become durable. If a read reported
/// the key as gone, a new leader with a slower clock could bring it back.
#[test]
fn a_key_is_not_reported_as_gone_before_the_log_says_so() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(1000)));
    cluster.call(leader, 1, set("other", "v"));
    cluster.run_ms(950);
    assert_eq!(value(&cluster.call(leader, 2, get("k"))).as_deref(), Some("v"));
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    cluster.run_ms(100);
    let asked: Vec<_> = (1..=3).map(|node| cluster.send(id(node), 3, get("k"))).collect();
    let other = cluster.send(leader, 4, get("other"));
    cluster.run_ms(150);
    for &asked in &asked {
        assert_eq!(cluster.reply(asked), None, "{asked:?}");
    }
    assert!(cluster.reply(other).is_some(), "a key without a TTL can't be read");
    cluster.stuck_disks.clear();
    for asked in asked {
        assert_eq!(value(&cluster.wait_for(asked)), None, "{asked:?}");
    }
}

/// Clients use the version as a fencing token for locks, so it must never go back, even after a
/// failover.
#[test]
fn versions_increase_across_keys_and_leaders() {
    let mut cluster = Cluster::new(3);
    let mut last = 0;
    for round in 0..10 {
        let leader = cluster.leader().unwrap();
        for key in ["a", "b", "a"] {
            let lock = Command::Set {
                key: Key::new(key),
                value: "holder".into(),
                expiry: Expiry::AfterMs(50),
                condition: Condition::IfAbsent,
            };
            let reply = cluster.call(leader, round, Request::run(lock));
            let Reply::Answers(answers) = &reply else { panic!("{reply:?}") };
            if let [Answer::Stored { version }] = answers[..] {
                assert!(version > last, "{version} behind {last}");
                last = version;
            }
        }
        let journal = cluster.kill(leader);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        cluster.start(leader.0, journal);
        cluster.run_ms(100);
    }
    assert!(last > 0);
}

/// Runs a cluster without these links. Returns the longest time in milliseconds in which no write
/// succeeded, and the number of new terms.
fn run_without_links(count: u128, cut: &[(NodeId, NodeId)]) -> (u64, u64) {
    let mut cluster = Cluster::new(count);
    cluster.run_ms(200);
    cluster.cut_links.extend(cut.iter().copied());
    let term = |cluster: &Cluster| {
        cluster.nodes.values().map(|node| node.router.group().raft().term().0).max().unwrap()
    };
    let (begun, before) = (cluster.now_ms, term(&cluster));
    let (mut last, mut gap) = (begun, 0);
    let mut asked = BTreeMap::new();
    while cluster.now_ms < begun + 10_000 {
        for node in 1..=count {
            let waiting = *asked
                .entry(node)
                .or_insert_with(|| cluster.send(id(node), 1, set(&format!("k{node}"), "v")));
            if let Some(reply) = cluster.replies.remove(&waiting) {
                asked.remove(&node);
                if is_stored(&reply) {
                    gap = gap.max(cluster.now_ms - last);
                    last = cluster.now_ms;
                }
            }
        }
        cluster.run_ms(1);
    }
    (gap.max(cluster.now_ms - last), term(&cluster) - before)
}

/// Checks that the cluster works without these links. As long as one node and a majority reach each
/// other, elections must come to an end, and writes succeed again within 3 s. It takes two election
/// timeouts until a leader without a majority steps down, and some more until another one has won.
fn assert_works_without_links(count: u128, cut: &[(u128, u128)]) {
    let links: Vec<_> = cut.iter().map(|&(from, to)| (id(from), id(to))).collect();
    let (gap, terms) = run_without_links(count, &links);
    assert!(gap < 3000, "{links:?}: no client could write for {gap} ms");
    assert!(terms <= 4, "{links:?}: {terms} terms");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn any_link_of_three_nodes_can_fail_in_one_or_both_directions() {
    for (a, b) in [(1, 2), (2, 3), (3, 1)] {
        assert_works_without_links(3, &[(a, b)]);
        assert_works_without_links(3, &[(b, a)]);
        assert_works_without_links(3, &[(a, b), (b, a)]);
    }
}

/// One node receives everything, but its messages are lost; or the other way round.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_that_can_only_send_or_only_receive_does_no_harm() {
    for node in 1..=3 {
        let others: Vec<u128> = (1..=3).filter(|&other| other != node).collect();
        let cannot_receive: Vec<_> = others.iter().map(|&other| (other, node)).collect();
        let cannot_send: Vec<_> = others.iter().map(|&other| (node, other)).collect();
        assert_works_without_links(3, &cannot_receive);
        assert_works_without_links(3, &cannot_send);
    }
}

/// Two pairs of nodes can't reach each other, but a fifth node can reach all of them.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_that_connects_two_halves_is_enough() {
    for bridge in 1..=5 {
        let others: Vec<u128> = (1..=5).filter(|&node| node != bridge).collect();
        let mut cut = Vec::new();
        for &a in &others[..2] {
            for &b in &others[2..] {
                cut.extend([(a, b), (b, a)]);
            }
        }
        assert_works_without_links(5, &cut);
    }
}

/// One node can reach all others, which can't reach each other.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_that_connects_all_others_is_enough() {
    for hub in 1..=5 {
        let spokes: Vec<u128> = (1..=5).filter(|&node| node != hub).collect();
        let cut: Vec<_> = spokes
            .iter()
            .flat_map(|&a| spokes.iter().filter(move |&&b| a != b).map(move |&b| (a, b)))
            .collect();
        assert_works_without_links(5, &cut);
    }
}

/// A leader starts a transfer to a node, and is cut off at that moment. Later it leads again. The
/// old transfer must not affect requests then.
#[test]
fn a_failed_leadership_transfer_is_forgotten() {
    for pause in [0, 1, 2, 3, 5, 50, 400, 700] {
        let mut cluster = Cluster::new(3);
        cluster.run_ms(200);
        let leader = cluster.leader().unwrap();
        let to = cluster.follower();
        cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", to.0)) });
        cluster.run_ms(pause);
        for node in 1..=3 {
            cluster.cut_links.extend([(id(node), leader), (leader, id(node))]);
        }
        cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
        cluster.cut_links.clear();
        cluster.run_ms(500);
        let back = Request::Transfer { to: Some(format!("node{}", leader.0)) };
        let other = cluster.leader().unwrap();
        assert_eq!(cluster.call(other, 1, back), Reply::Done, "pause {pause}");
        cluster.run_until("the transfer", |cluster| cluster.leader() == Some(leader));
        let begun = cluster.now_ms;
        assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))), "pause {pause}");
        assert!(cluster.now_ms < begun + 500, "pause {pause}");
        assert!(!cluster.nodes[&leader].router.group().raft().is_transferring());
    }
}

/// The successor can't be reached. The leader goes on leading, and writes sent in the meantime
/// succeed.
#[test]
fn a_transfer_to_an_unreachable_node_is_given_up_in_time() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, to) = (cluster.leader().unwrap(), cluster.follower());
    cluster.cut_links.extend([(leader, to), (to, leader)]);
    let transfer = cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", to.0)) });
    cluster.run_ms(1);
    let begun = cluster.now_ms;
    let write = cluster.send(leader, 2, set("k", "v"));
    assert!(is_stored(&cluster.wait_for(write)));
    assert!(cluster.now_ms < begun + 1000, "{} ms", cluster.now_ms - begun);
    assert_eq!(error(&cluster.wait_for(transfer)).0, ErrorKind::Refused);
    assert_eq!(cluster.leader(), Some(leader));
}

/// A leader gives its successor a vote, and is cut off before it learns who was elected.
#[test]
fn the_outcome_of_a_transfer_is_unknown_if_the_next_leader_is_unknown() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, to) = (cluster.leader().unwrap(), cluster.follower());
    let transfer = cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", to.0)) });
    let leads = |cluster: &Cluster| cluster.nodes[&leader].router.group().raft().leader();
    cluster.run_until("the leader to step down", |cluster| leads(cluster).is_none());
    cluster.cut_links.extend((1..=3).map(|node| (id(node), leader)));
    assert_eq!(error(&cluster.wait_for(transfer)).0, ErrorKind::Unknown);
    assert_eq!(cluster.leader(), Some(to));
}

/// A leader is cut off with pending writes. When it is back, it gets a snapshot instead of the
/// entries that would show their outcome. So the clients are told at once that it is unknown.
#[test]
fn the_outcome_of_a_write_is_unknown_if_a_snapshot_replaces_its_entry() {
    let mut cluster = with_small_journals(3);
    cluster.run_ms(500);
    let leader = cluster.leader().unwrap();
    for node in 1..=3 {
        cluster.cut_links.extend([(id(node), leader), (leader, id(node))]);
    }
    let lost: Vec<_> = (0..5).map(|n| cluster.send(leader, n, increment("lost"))).collect();
    let begun = cluster.now_ms;
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let other = cluster.leader().unwrap();
    let value_of_size = "v".repeat(100);
    let kept: Vec<_> =
        (0..300).map(|n| cluster.send(other, n, set(&format!("k{n}"), &value_of_size))).collect();
    for asked in kept {
        assert!(is_stored(&cluster.wait_for(asked)));
    }
    cluster.run_ms(200);
    cluster.cut_links.clear();
    for asked in lost {
        assert_eq!(error(&cluster.wait_for(asked)).0, ErrorKind::Unknown);
    }
    assert!(cluster.nodes[&leader].files.received > 0, "the node needed no snapshot");
    assert!(cluster.now_ms < begun + 2900, "{} ms", cluster.now_ms - begun);
}

/// A node without a leader replies to each kind of request when its deadline passes, and says that
/// it had no effect.
#[test]
fn a_request_that_never_started_gets_its_error_at_the_deadline() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let remaining = cluster.follower();
    for node in 1..=3 {
        if id(node) != remaining {
            cluster.kill(id(node));
        }
    }
    cluster.run_ms(1500);
    let name = format!("node{}", leader.0);
    let join = Request::Join { name: "node9".into(), peer_address: "peer9".into() };
    let requests = [
        get("k"),
        set("k", "v"),
        increment("n"),
        Request::OpenSession,
        Request::Leave { name },
        join,
        Request::Transfer { to: None },
    ];
    let begun = cluster.now_ms;
    let asked: Vec<_> = requests
        .into_iter()
        .enumerate()
        .map(|(connection, request)| cluster.send(remaining, connection as u64, request))
        .collect();
    for asked in asked {
        assert_eq!(error(&cluster.wait_for(asked)).0, ErrorKind::NoLeader, "{asked:?}");
    }
    assert!((begun + 3000..begun + 3100).contains(&cluster.now_ms));
}
