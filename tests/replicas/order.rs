//! The requests of one connection take effect in order, even if the leader changes while some of
//! them are in flight.

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{Command, ErrorKind, Expiry, Key, Reply, Request};

use crate::cluster::{Cluster, id};
use crate::members::settled;
use crate::{error, get, increment, is_stored, set, set_for, stale, together, value};

/// Cuts two of five nodes off from the others, and returns the others.
fn cut_off(cluster: &mut Cluster, two: [NodeId; 2]) -> Vec<NodeId> {
    let others: Vec<_> = (1..=5).map(id).filter(|node| !two.contains(node)).collect();
    for (one, other) in two.iter().flat_map(|&one| others.iter().map(move |&other| (one, other))) {
        cluster.cut_links.extend([(one, other), (other, one)]);
    }
    others
}

/// A follower has forwarded a write and a read behind it. The old leader serves the read and then
/// refuses the write, because another leader has replaced it. If the follower sent the write again,
/// the read would have missed a write that was sent before it.
#[test]
fn a_write_is_not_sent_again_after_a_later_read_was_served() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.leader().unwrap();
    let follower = cluster.follower();
    cluster.call(leader, 1, set("k", "old"));
    let others = cut_off(&mut cluster, [leader, follower]);
    let write = cluster.send(follower, 1, set("k", "new"));
    let read = cluster.send(follower, 1, get("k"));
    cluster.run_until("another leader", |cluster| {
        others.contains(&cluster.leader().unwrap_or(leader))
    });
    // The old leader is the first to be reached by the others again.
    cluster.cut_links.retain(|&(from, to)| from != leader && to != leader);
    let applied = cluster.nodes[&leader].router.group().fsm().applied();
    cluster.run_until("the old leader to apply more", |cluster| {
        cluster.nodes[&leader].router.group().fsm().applied() > applied
    });
    cluster.run_ms(3);
    cluster.cut_links.clear();
    let (write, read) = (cluster.wait_for(write), cluster.wait_for(read));
    assert_eq!(value(&read).as_deref(), Some("old"));
    assert_eq!(error(&write).0, ErrorKind::NoLeader);
    assert_eq!(value(&cluster.call(follower, 1, get("k"))).as_deref(), Some("old"));
}

/// A follower is paused while the leader changes. It then gets a new write for the next leader, and
/// an earlier write that the old leader has refused. It must not forward that one after the new write.
#[test]
fn a_refused_write_is_not_sent_again_after_a_later_write() {
    let mut cluster = settled(5);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.paused.insert(leader);
    let first = cluster.send(follower, 1, set("k", "first"));
    cluster.run_ms(2);
    cluster.paused.insert(follower);
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    cluster.run_ms(10);
    // The follower gets this request after the message of the new leader, but before the refusal of
    // the old one.
    let second = cluster.send(follower, 1, set("k", "second"));
    cluster.paused.remove(&leader);
    cluster.run_ms(100);
    cluster.paused.clear();
    let (first, second) = (cluster.wait_for(first), cluster.wait_for(second));
    assert!(is_stored(&second) && is_stored(&first), "{first:?} {second:?}");
    assert_eq!(value(&cluster.call(follower, 1, get("k"))).as_deref(), Some("second"));
}

/// A read must not be sent again after a later read of its connection. Otherwise the later one
/// could return an older value.
#[test]
fn a_read_is_not_sent_again_after_a_later_read() {
    let mut cluster = Cluster::new(5);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.paused.insert(leader);
    cluster.send(follower, 1, set("x", "v"));
    let first = cluster.send(follower, 1, get("n"));
    cluster.run_ms(2);
    cluster.paused.insert(follower);
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let next = cluster.leader().unwrap();
    let count = |cluster: &mut Cluster| {
        for _ in 0..20 {
            cluster.send(next, 2, increment("n"));
            cluster.run_ms(1);
        }
    };
    count(&mut cluster);
    let second = cluster.send(follower, 1, get("n"));
    cluster.paused.remove(&follower);
    count(&mut cluster);
    let (first, second) = (cluster.wait_for(first), cluster.wait_for(second));
    let number = |reply: &Reply| value(reply).map(|n| n.parse::<u32>().unwrap());
    let is_in_order = matches!(first, Reply::Error(..)) || number(&first) <= number(&second);
    assert!(is_in_order, "{first:?} {second:?}");
}

/// A former leader gets a snapshot, and its log has entries beyond it that others replace. Reads
/// behind those writes were served without them, so the writes must not be sent again.
#[test]
fn a_write_beyond_a_snapshot_is_not_sent_again() {
    let mut cluster = Cluster::with(5, |cluster| cluster.snapshot_log_bytes = 5000);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.call(leader, 1, set("k", "old"));
    let others = cut_off(&mut cluster, [leader, follower]);
    for _ in 0..200 {
        cluster.send(leader, 2, set("other", "v"));
    }
    let write = cluster.send(follower, 1, set("k", "new"));
    let read = cluster.send(follower, 1, get("k"));
    cluster.run_until("another leader", |cluster| {
        others.contains(&cluster.leader().unwrap_or(leader))
    });
    let next = cluster.leader().unwrap();
    for n in 0..30 {
        cluster.call(next, 2, set(&format!("k{n}"), &"value ".repeat(100)));
    }
    cluster.cut_links.retain(|&(from, to)| from != leader && to != leader);
    cluster.run_until("the snapshot", |cluster| cluster.nodes[&leader].files.received > 0);
    cluster.call(next, 2, set("more", "v"));
    cluster.run_ms(10);
    cluster.cut_links.clear();
    let (write, read) = (cluster.wait_for(write), cluster.wait_for(read));
    assert_eq!(value(&read).as_deref(), Some("old"));
    assert!(!is_stored(&write), "{write:?}");
}

/// A read waits for log time, because one of its keys is about to expire. A later read of the
/// connection must not be served before it, or it could return an older value.
#[test]
fn no_read_overtakes_a_read_that_waits_for_log_time() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("brief", "v", Expiry::AfterMs(1000)));
    cluster.call(leader, 1, set("k", "old"));
    cluster.run_ms(950);
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    cluster.run_ms(100);
    let both = ["brief", "k"].map(|key| Command::Get(Key::new(key)));
    let first = cluster.send(leader, 2, together(both.into()));
    let second = cluster.send(leader, 2, get("k"));
    cluster.run_ms(5);
    cluster.send(leader, 3, set("k", "new"));
    cluster.run_ms(50);
    cluster.stuck_disks.clear();
    let Reply::Answers(answers) = cluster.wait_for(first) else { panic!() };
    let first = value(&Reply::Answers(answers[1..].to_vec()));
    assert_eq!(first, value(&cluster.wait_for(second)));
}

#[test]
fn a_read_that_waits_for_log_time_is_served_before_a_later_write() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("k", "old", Expiry::AfterMs(1000)));
    cluster.run_ms(950);
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    cluster.run_ms(100);

    let read = cluster.send(leader, 2, get("k"));
    cluster.run_ms(5);
    cluster.send(leader, 2, set("k", "new"));
    cluster.run_ms(5);
    assert!(cluster.reply(read).is_none(), "the read waits for log time");
    cluster.stuck_disks.clear();
    assert_eq!(value(&cluster.wait_for(read)), None);
}

/// Another key expires in each millisecond. If each read took its time only when it is first in its
/// queue, the pipeline would follow these keys until the last has expired.
#[test]
fn the_reads_of_a_pipeline_wait_for_log_time_together() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let keys = Vec::from_iter((0..500).map(|number| number.to_string()));
    for (key, lifetime_ms) in keys.iter().zip(1000..) {
        cluster.send(leader, 1, set_for(key, "v", Expiry::AfterMs(lifetime_ms)));
    }
    cluster.run_ms(1005);

    let reads = Vec::from_iter(keys.iter().map(|key| cluster.send(leader, 2, get(key))));
    cluster.run_ms(1);
    assert!(cluster.reply(reads[499]).is_none(), "a read waits for log time");
    cluster.run_ms(50);
    assert_eq!(cluster.reply(reads[499]).and_then(value).as_deref(), Some("v"));
}

#[test]
fn a_follower_forwards_a_write_at_once_although_other_connections_have_read_since() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let [leader, follower, _] = cluster.roles();
    let index_before = cluster.raft(leader).last().index;
    let read = cluster.send(follower, 1, get("k"));
    cluster.send(follower, 2, get("k"));
    cluster.send(follower, 1, set("k", "new"));

    cluster.run_ms(2);
    assert_eq!(cluster.raft(leader).last().index, index_before.next());
    assert_eq!(value(&cluster.wait_for(read)), None);
}

/// A leader that stops must not exit in the turn in which it hands over. Otherwise, requests that
/// the other nodes have just forwarded to it would have an unknown outcome.
#[test]
fn a_stopping_leader_loses_no_forwarded_request() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.run_ms(200);
    cluster.input(leader, Input::Stop);
    let mut asked = Vec::new();
    cluster.run_until_mut("the node to stop", |cluster| {
        asked.push(cluster.send(follower, 1, increment("n")));
        cluster.nodes[&leader].drained
    });
    // The process has exited, but its last messages still arrive.
    cluster.paused.insert(leader);
    for asked in asked {
        let reply = cluster.wait_for(asked);
        assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
    }
}

/// A read that timed out while it waited for log time must not hold up a later read of the
/// connection.
#[test]
fn a_read_does_not_wait_for_one_that_timed_out() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("brief", "v", Expiry::AfterMs(1000)));
    cluster.call(leader, 1, set("k", "v"));
    cluster.run_ms(950);
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    cluster.run_ms(100);
    let first = cluster.send(leader, 2, get("brief"));
    cluster.run_ms(2000);
    let second = cluster.send(leader, 2, get("k"));
    assert_eq!(error(&cluster.wait_for(first)).0, ErrorKind::Busy);
    assert_eq!(value(&cluster.wait_for(second)).as_deref(), Some("v"));
}

/// A write times out while a read behind it waits for it. A later read must not be served before
/// that one.
#[test]
fn no_read_overtakes_a_read_behind_a_write_that_timed_out() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    cluster.stuck_disks = (1..=3).map(id).filter(|&node| node != leader).collect();
    let write = cluster.send(leader, 1, set("k", "new"));
    cluster.run_ms(2000);
    let first = cluster.send(leader, 1, get("k"));
    assert_eq!(error(&cluster.wait_for(write)).0, ErrorKind::Unknown);
    let second = cluster.send(leader, 1, get("k"));
    cluster.run_ms(10);
    cluster.stuck_disks.clear();
    let found = [first, second].map(|asked| value(&cluster.wait_for(asked)).unwrap());
    assert_ne!(found, ["new", "old"]);
}

/// A read that has waited for log time must be served before a later read of its connection.
#[test]
fn a_read_that_has_waited_is_served_before_later_ones() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 9, increment("n"));
    cluster.call(leader, 9, set("large", &"x".repeat(1 << 20)));
    cluster.call(leader, 9, set_for("brief", "v", Expiry::AfterMs(1000)));
    cluster.run_ms(950);
    cluster.stuck_disks.extend([id(1), id(2), id(3)]);
    cluster.run_ms(100);
    // All of them arrive in one turn. A turn serves sixteen of the large reads.
    let both = ["brief", "n"].map(|key| Command::Get(Key::new(key)));
    let first = cluster.send(leader, 5, together(both.into()));
    let large = |cluster: &mut Cluster, count| {
        (0..count).for_each(|_| assert_eq!(cluster.send(leader, 1, get("large")).0, leader));
    };
    large(&mut cluster, 160);
    let second = cluster.send(leader, 5, get("n"));
    large(&mut cluster, 320);
    cluster.run_ms(3);
    cluster.stuck_disks.clear();
    for _ in 0..40 {
        cluster.send(leader, 9, increment("n"));
        cluster.run_ms(1);
    }
    let number = |reply: &Reply| value(reply).unwrap().parse::<u32>().unwrap();
    let Reply::Answers(answers) = cluster.wait_for(first) else { panic!() };
    let first = number(&Reply::Answers(answers[1..].to_vec()));
    let second = number(&cluster.wait_for(second));
    assert!(first <= second, "{first}, then {second}");
}

/// A stopping node that leads again must not take itself for its successor.
#[test]
fn a_stopping_node_that_leads_again_hands_over_again() {
    let mut cluster = Cluster::new(3);
    let old = cluster.leader().unwrap();
    cluster.run_ms(200);
    cluster.input(old, Input::Stop);
    cluster.run_until("the node to hand over", |cluster| cluster.nodes[&old].drained);
    let next = cluster.leader().unwrap();
    cluster.send(next, 1, Request::Transfer { to: Some(format!("node{}", old.0)) });
    cluster.run_until_mut("the old leader to lead again", |cluster| {
        let leads = cluster.leader() == Some(old);
        if !leads {
            cluster.nodes.get_mut(&old).unwrap().drained = false;
        }
        leads
    });
    assert!(!cluster.nodes[&old].drained);
}

/// A linearizable read waits for its read index. A stale read behind it must wait as well.
#[test]
fn no_stale_read_overtakes_a_linearizable_one() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    for n in 0..20 {
        cluster.call(leader, 2, set("k", &n.to_string()));
        let asked = [get("k"), stale("k")].map(|request| cluster.send(follower, 1, request));
        let [linearizable, stale] = asked.map(|asked| value(&cluster.wait_for(asked)));
        assert_eq!(linearizable, stale);
    }
}

/// When a connection is closed, its queued writes are dropped. Then no later write of that
/// connection may be sent again.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_closed_connection_leaves_no_gap_between_its_writes() {
    for closed_after_ms in 1..20_u8 {
        let mut cluster = Cluster::new(3);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        cluster.run_ms(100);
        cluster.send(leader, 50, Request::Transfer { to: None });
        for n in 0..closed_after_ms {
            let value = char::from(b'a' + n).to_string().into();
            let append = Command::Append { key: Key::new("k"), value };
            cluster.send(follower, 1, Request::run(append));
            cluster.run_ms(1);
        }
        cluster.input(follower, Input::ConnectionClosed { connection: 1 });
        cluster.run_ms(1000);
        let found = value(&cluster.call(leader, 2, get("k"))).unwrap_or_default();
        assert!("abcdefghijklmnopqrstuvwxyz".starts_with(&found), "{closed_after_ms}: {found}");
    }
}

/// When a write times out together with a read behind it, later stale reads must not wait for that
/// write.
#[test]
fn a_stale_read_does_not_wait_for_a_write_that_timed_out() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    for node in (1..=3).map(id).filter(|&node| node != leader) {
        cluster.kill(node);
    }
    let both = [set("k", "new"), get("k")].map(|request| cluster.send(leader, 1, request));
    for asked in both {
        cluster.wait_for(asked);
    }
    assert_eq!(value(&cluster.call(leader, 1, stale("k"))).as_deref(), Some("old"));
}
