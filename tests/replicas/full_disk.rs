//! Nodes with full disks. `set_room` sets how much a disk still stores.

use crate::agreement::restart_corrupted;
use crate::cluster::{Cluster, id, remaining_node};
use crate::files::Files;
use crate::members::settled;
use crate::{error, get, is_stored, set, set_for, value};
use raftcache::fsm::{Fsm, Limits, Restore};
use raftcache::raft::{EntryId, NodeId, SnapshotMeta, WriteSeq};
use raftcache::replica::group::{DiskUsage, Input, SnapshotReport};
use raftcache::request::{Command, ErrorKind, Expiry, Key, Reply, Request};

fn fill(cluster: &mut Cluster, node: u128, room_bytes: u64) {
    cluster.nodes.get_mut(&id(node)).expect("the node runs").set_room(room_bytes);
    cluster.run_ms(100);
}

/// All nodes except the leader.
fn followers(cluster: &Cluster) -> Vec<NodeId> {
    let leader = cluster.leader();
    cluster.nodes.keys().copied().filter(|&node| Some(node) != leader).collect()
}

/// Fills these nodes' disks, and makes the leader log more than they can store before it learns
/// that they are full.
fn overfill(cluster: &mut Cluster, full: &[NodeId]) {
    let leader = cluster.leader().expect("a leader");
    full.iter().for_each(|node| cluster.nodes.get_mut(node).expect("the node runs").set_room(3000));
    for n in 0..20 {
        cluster.send(leader, n, set("k", &"x".repeat(1000)));
    }
    cluster.run_ms(1000);
}

/// Restarts nodes, which keep their free space.
fn restart(cluster: &mut Cluster, nodes: &[NodeId]) {
    for &node in nodes {
        let room_bytes = cluster.nodes[&node].room_bytes;
        cluster.restart(node);
        cluster.nodes.get_mut(&node).expect("the node runs").set_room(room_bytes);
    }
}

fn term(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().raft().term().0
}

fn has_uncommitted(cluster: &Cluster, node: NodeId) -> bool {
    let raft = cluster.nodes[&node].router.group().raft();
    raft.commit() < raft.last().index
}

/// With one full disk, the cluster still accepts all writes.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_with_a_full_disk_hands_over_and_no_write_is_refused() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().expect("a leader");
    cluster.nodes.get_mut(&leader).expect("the node runs").set_room(1000);
    let at_once = cluster.send(leader, 3, set("k", "in the same turn"));
    assert!(is_stored(&cluster.wait_for(at_once)));
    for round in 0..200 {
        for node in 1..=3 {
            let asked = cluster.send(id(node), 1, set("k", &round.to_string()));
            assert!(is_stored(&cluster.wait_for(asked)), "round {round} at {node}");
            let reply = cluster.call(id(node), 2, get("k"));
            assert_eq!(value(&reply), Some(round.to_string()), "at {node}");
        }
    }
    let successor = cluster.leader().expect("a leader");
    assert_ne!(successor, leader);
    // The full node's reserve was not used for entries that the other nodes can store.
    let full = &cluster.nodes[&leader];
    assert!(full.room_bytes > 500, "{}", full.room_bytes);
    cluster.nodes.get_mut(&leader).expect("the node runs").set_room(u64::MAX);
    cluster.run_until("the full node to catch up", |cluster| {
        let applied = |node| cluster.nodes[&node].router.group().fsm().applied();
        applied(leader) == applied(successor)
    });
}

/// Leadership can't be transferred to a node with a full disk, even if a client asks for it.
#[test]
fn leadership_is_not_transferred_to_a_full_node() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    let full = cluster.follower();
    fill(&mut cluster, full.0, 1000);
    let name = Some(format!("node{}", full.0));
    let reply = cluster.call(leader, 1, Request::Transfer { to: name });
    assert!(matches!(reply, Reply::Error(..)), "{reply:?}");
    assert!(matches!(cluster.call(leader, 1, Request::Transfer { to: None }), Reply::Done));
    let next = cluster.leader().expect("a leader");
    assert!(next != full && next != leader, "{next} leads");
}

/// With two of three disks full, every node refuses writes and says that they had no effect. Keys
/// still expire, because that takes little space.
#[test]
fn if_most_disks_are_full_writes_are_refused_and_reads_work() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    for n in 0..100 {
        let short = set_for(&format!("short{n}"), "v", Expiry::AfterMs(500 + 15 * n));
        assert!(is_stored(&cluster.call(leader, 1, short)));
    }
    assert!(is_stored(&cluster.call(leader, 1, set("k", "before"))));
    let others: Vec<_> = (1..=3).map(id).filter(|&node| node != leader).collect();
    others.iter().for_each(|node| fill(&mut cluster, node.0, 2000));
    for node in 1..=3 {
        let reply = cluster.call(id(node), 1, set("k", "after"));
        assert_eq!(error(&reply).0, ErrorKind::DiskFull, "at {node}: {reply:?}");
        assert_eq!(value(&cluster.call(id(node), 1, get("k"))).as_deref(), Some("before"));
    }
    cluster.run_ms(4000);
    for other in &others {
        assert!(cluster.nodes[other].room_bytes > 1500, "ticks took too much space");
    }
    for node in 1..=3 {
        assert_eq!(value(&cluster.call(id(node), 1, get("short99"))), None, "at {node}");
        assert_eq!(cluster.nodes[&id(node)].router.group().fsm().keys(), 1, "at {node}");
    }
    fill(&mut cluster, others[0].0, u64::MAX);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "after"))));
}

/// Nodes with full disks must not hand leadership to each other for ever. They must not hand it to
/// a node with space, either, as long as most disks are full: it could accept entries that the
/// others can't store. Their no-ops take almost no space.
#[test]
fn leadership_stays_with_one_full_node() {
    for (count, full) in [(3, 2), (5, 3)] {
        let mut cluster = Cluster::new(count);
        cluster.run_ms(100);
        let leader = cluster.leader().expect("a leader");
        let others: Vec<_> = (1..=count).map(id).filter(|&node| node != leader).collect();
        others[..full].iter().for_each(|node| fill(&mut cluster, node.0, 2000));
        cluster.kill(leader);
        cluster.paused.extend(&others[full..]);
        cluster.run_until("a full leader", |cluster| cluster.leader().is_some());
        cluster.paused.clear();
        let leads = cluster.leader().expect("a leader");
        // The new leader doesn't know yet which disks are full, and the other nodes reply first.
        let others_full = || others[..full].iter().filter(|&&node| node != leads);
        cluster.cut_links.extend(others_full().map(|&node| (node, leads)));
        cluster.run_ms(100);
        cluster.cut_links.clear();
        cluster.run_ms(3000);
        assert_eq!(cluster.leader(), Some(leads), "of {count} nodes");
        assert!(term(&cluster, leads) < 10, "of {count} nodes");
        let reply = cluster.call(others[0], 1, get("k"));
        assert_eq!(value(&reply), None, "a read has failed");
    }
}

/// A full disk has enough space in reserve for the first entry of a new leader. So reads work even
/// if nothing else can be stored.
#[test]
fn a_full_disk_stores_the_first_entry_of_a_new_leader() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().expect("a leader");
    let others: Vec<_> = (1..=3).map(id).filter(|&node| node != leader).collect();
    others.iter().for_each(|node| fill(&mut cluster, node.0, 0));
    cluster.restart(leader);
    for node in 1..=3 {
        assert_eq!(value(&cluster.call(id(node), 1, get("k"))), None, "at {node}");
    }
}

/// A read that was forwarded to a failed leader is served again. It must not see a later write of its
/// connection, which was also forwarded to that leader.
#[test]
fn a_read_that_is_served_again_does_not_see_a_later_write() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    assert!(is_stored(&cluster.call(leader, 1, set("k", "old"))));
    let reader = cluster.follower();
    fill(&mut cluster, reader.0, 10_000);
    cluster.cut_links.insert((leader, reader));
    let again = cluster.send(reader, 8, get("k"));
    let overtaken = cluster.send(reader, 9, get("k"));
    let write = cluster.send(reader, 9, set("k", "new"));
    cluster.run_ms(20);
    cluster.kill(leader);
    let reply = cluster.wait_for(again);
    assert!(matches!(value(&reply).as_deref(), Some("old" | "new")), "{reply:?}");
    assert!(is_stored(&cluster.wait_for(write)));
    assert_eq!(value(&cluster.wait_for(overtaken)).as_deref(), Some("old"));
    assert_eq!(value(&cluster.call(reader, 9, get("k"))).as_deref(), Some("new"));
}

/// A leader with a wrong state hands over to a node with a full disk, which can at least serve
/// reads.
#[test]
fn a_leader_with_a_wrong_state_hands_over_to_a_full_node() {
    let mut cluster = Cluster::new(3);
    cluster.expects_faults = true;
    let leader = cluster.leader().expect("a leader");
    assert!(is_stored(&cluster.call(leader, 1, set("precious", "right"))));
    let wrong = cluster.follower();
    cluster.run_ms(100);
    restart_corrupted(&mut cluster, wrong);
    cluster.run_ms(100);
    let remaining_node = remaining_node(leader, wrong);
    for node in [remaining_node, leader] {
        cluster.nodes.get_mut(&node).expect("the node runs").set_room(100_000);
        cluster.run_ms(100);
    }
    // Only the node with the wrong state has disk space, so it leads, until the fault is found and
    // it hands over.
    cluster.run_until("the node to get a snapshot", |cluster| {
        cluster.nodes[&wrong].files.received == 1
    });
    let reply = cluster.call(leader, 2, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("right"));
}

/// One disk is full, and one of the two others stalls. Then the reserve of the full disk is used.
#[test]
fn the_reserve_of_a_full_disk_is_used_if_another_disk_stalls() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    let others: Vec<_> = (1..=3).map(id).filter(|&node| node != leader).collect();
    fill(&mut cluster, others[0].0, 10_000);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    assert_eq!(cluster.nodes[&others[0]].room_bytes, 10_000, "the reserve was used too early");
    cluster.stuck_disks.insert(others[1]);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "w"))));
    assert!(cluster.nodes[&others[0]].room_bytes < 10_000);
}

/// A sync that takes longer than a heartbeat must not make writes fail as "disk full".
#[test]
fn slow_syncs_beside_a_full_disk_refuse_no_write() {
    let mut cluster = Cluster::new(3);
    let (leader, full) = (cluster.leader().expect("a leader"), cluster.follower());
    fill(&mut cluster, full.0, 10_000);
    cluster.fsync_ms = 250;
    let mut asked = Vec::new();
    for connection in 0..200 {
        asked.push(cluster.send(leader, connection, set("k", "v")));
        cluster.run_ms(10);
    }
    assert!(asked.into_iter().all(|asked| is_stored(&cluster.wait_for(asked))));
    assert_eq!(cluster.nodes[&full].room_bytes, 10_000, "the reserve was used");
}

/// A leader can send more entries than fit before it learns that a disk is full. There must still
/// be space for terms and votes, so that the nodes can elect another leader.
#[test]
fn a_full_disk_has_space_for_votes() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    let others: Vec<_> = (1..=3).map(id).filter(|&node| node != leader).collect();
    cluster.run_ms(100);
    // The leader sends all entries before it learns that the disks are full.
    for other in &others {
        cluster.nodes.get_mut(other).expect("the node runs").set_room(3000);
        cluster.cut_links.insert((*other, leader));
    }
    let large = "x".repeat(1000);
    cluster.stuck_disks.extend(&others);
    for n in 0..20 {
        cluster.send(leader, n, set("k", &large));
        cluster.run_ms(1);
    }
    cluster.stuck_disks.clear();
    cluster.run_ms(50);
    let stored = cluster.nodes[&others[0]].journal_entries();
    assert_eq!(stored.iter().filter(|entry| entry.size() > large.len()).count(), 2);
    cluster.kill(leader);
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|leads| leads != leader)
    });
}

/// When most disks have space again, a full leader hands over to a node with space.
#[test]
fn a_full_leader_hands_over_once_most_disks_have_space() {
    let mut cluster = Cluster::new(3);
    let with_space = cluster.leader().expect("a leader");
    followers(&cluster).iter().for_each(|node| fill(&mut cluster, node.0, 2000));
    let journal = cluster.kill(with_space);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    cluster.start(with_space.0, journal);
    cluster.run_ms(3000);
    let leader = cluster.leader().expect("a leader");
    assert_ne!(leader, with_space);
    let remaining_node = followers(&cluster)
        .into_iter()
        .find(|&node| node != with_space)
        .expect("there are three nodes");
    fill(&mut cluster, remaining_node.0, u64::MAX);
    cluster.run_until("a node with disk space to lead", |cluster| cluster.leader() != Some(leader));
    cluster.run_ms(100);
    assert!(is_stored(&cluster.call(with_space, 1, set("k", "after"))));
}

/// A new leader's log may contain entries that full disks can't store. Its no-op comes after them,
/// so it can't serve reads, and lets one of the full nodes lead.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn reads_work_if_full_disks_cannot_store_the_log_of_a_new_leader() {
    for (count, full) in [(3, 2), (5, 3)] {
        let mut cluster = Cluster::new(count);
        cluster.run_ms(100);
        let others = followers(&cluster);
        overfill(&mut cluster, &others[..full]);
        for round in 0..10 {
            cluster.run_ms(37 * round);
            let all: Vec<_> = cluster.nodes.keys().copied().collect();
            restart(&mut cluster, &all);
            cluster.run_ms(5000);
            let reply = cluster.call(others[0], 30, get("k"));
            assert!(matches!(reply, Reply::Answers(_)), "{count}, round {round}: {reply:?}");
        }
    }
}

/// If full disks can't store the newest entries of the leader, it lets one of the full nodes lead.
/// Otherwise keys could not expire, because that takes an entry. Leadership must not change again
/// and again, however much clients write.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn keys_expire_if_full_disks_cannot_store_the_log_of_the_leader() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let others = followers(&cluster);
    let short = set_for("short", "v", Expiry::AfterMs(3000));
    assert!(is_stored(&cluster.call(others[0], 1, short)));
    overfill(&mut cluster, &others);
    for n in 0..20_000 {
        let node = id(1 + n % 3);
        cluster.send(node, n as u64, set("k", &"x".repeat(1000)));
        cluster.run_ms(1);
    }
    for node in 1..=3 {
        let reply = cluster.call(id(node), 30_000, get("short"));
        assert_eq!(value(&reply), None, "at {node}: {reply:?}");
        assert!(term(&cluster, id(node)) < 6, "term {}", term(&cluster, id(node)));
    }
}

/// One of the two full nodes has failed, so the other has no majority without the leader.
#[test]
fn a_leader_does_not_step_down_if_the_others_are_no_majority() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().expect("a leader");
    let others = followers(&cluster);
    cluster.kill(others[1]);
    overfill(&mut cluster, &others[..1]);
    let began = term(&cluster, leader);
    cluster.run_ms(20_000);
    assert_eq!((cluster.leader(), term(&cluster, leader)), (Some(leader), began));
    // The entries are sent again soon after there is space, however long that took.
    assert!(has_uncommitted(&cluster, leader));
    fill(&mut cluster, others[0].0, u64::MAX);
    cluster.run_ms(500);
    assert!(!has_uncommitted(&cluster, leader));
}

/// The full nodes can't reach each other, so neither can lead. Each attempt takes some of their
/// reserves, so the attempts must become rare.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn full_nodes_that_cannot_lead_try_less_and_less_often() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().expect("a leader");
    let others = followers(&cluster);
    cluster.cut_links.extend([(others[0], others[1]), (others[1], others[0])]);
    overfill(&mut cluster, &others);
    let began = term(&cluster, leader);
    cluster.run_ms(60_000);
    let terms = term(&cluster, leader) - began;
    assert!((2..10).contains(&terms), "{terms} terms");
    cluster.cut_links.clear();
    cluster.run_ms(120_000);
    assert!(matches!(cluster.call(leader, 30, get("k")), Reply::Answers(_)));
    // The full node could lead this time, so the next leader doesn't wait as long.
    others.iter().for_each(|node| fill(&mut cluster, node.0, u64::MAX));
    let name = Some(format!("node{}", leader.0));
    assert!(matches!(cluster.call(others[0], 31, Request::Transfer { to: name }), Reply::Done));
    cluster.run_ms(1000);
    assert_eq!(cluster.leader(), Some(leader));
    overfill(&mut cluster, &others);
    cluster.run_ms(5000);
    assert_ne!(cluster.leader(), Some(leader));
}

/// One of the full disks has lost entries. It may lack some that are committed, so the leader must
/// not step down for it.
#[test]
fn a_leader_does_not_step_down_for_a_disk_that_lost_entries() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().expect("a leader");
    let others = followers(&cluster);
    overfill(&mut cluster, &others);
    let began = term(&cluster, leader);
    cluster.expects_faults = true;
    cluster.restart_with(others[0], |journal| drop(journal.entries.pop()));
    cluster.nodes.get_mut(&others[0]).expect("the node runs").set_room(0);
    cluster.run_ms(10_000);
    assert!(cluster.faults[&others[0]].contains("has lost entries"));
    assert_eq!((cluster.leader(), term(&cluster, leader)), (Some(leader), began));
}

/// There are always entries that aren't committed yet, but not because of full disks.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_that_commits_entries_does_not_step_down() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    let others = followers(&cluster);
    let began = term(&cluster, leader);
    for n in 0..2200 {
        cluster.send(leader, n, set("k", "v"));
        cluster.run_ms(1);
        assert!(!(5..2000).contains(&n) || has_uncommitted(&cluster, leader));
        if n == 2000 {
            let full =
                |node| cluster.nodes.get_mut(&node).expect("the node runs").set_room(100_000);
            others.iter().copied().for_each(full);
        }
    }
    cluster.run_ms(3000);
    assert_eq!((cluster.leader(), term(&cluster, leader)), (Some(leader), began));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_disk_that_is_too_small_for_a_snapshot_refuses_it_for_longer_each_time() {
    let mut cluster = crate::with_small_journals(3);
    let (leader, small) = (cluster.leader().unwrap(), cluster.follower());
    let journal = cluster.kill(small);
    for n in 0..300 {
        cluster.call(leader, 1, set(&format!("k{n}"), "v"));
    }
    cluster.start(small.0, journal);
    cluster.nodes.get_mut(&small).unwrap().files.is_too_small = true;
    let mut begun_ms = Vec::new();
    for attempt in 1..=4 {
        cluster.run_until("an attempt", |cluster| cluster.nodes[&small].files.begun == attempt);
        begun_ms.push(cluster.now_ms);
    }
    for (pair, wait_ms) in begun_ms.windows(2).zip([2000, 4000, 8000]) {
        assert!((wait_ms..wait_ms + 2000).contains(&(pair[1] - pair[0])), "{begun_ms:?}");
    }
    cluster.run_ms(500);
    let said = crate::warnings(&mut cluster, small);
    assert!(said.contains("doesn't fit on the disk") && said.contains("16 s"), "{said}");
    cluster.nodes.get_mut(&small).unwrap().files.is_too_small = false;
    cluster.run_until("the snapshot", |cluster| cluster.nodes[&small].files.received == 1);
    cluster.run_ms(100);
    assert_eq!(crate::warnings(&mut cluster, small), "");
}

/// A cluster with 30 large values, its leader, and a follower that is about to need their snapshot.
fn with_large_values() -> (Cluster, NodeId, NodeId) {
    let mut cluster = crate::with_journals_of(3, 50_000);
    let [leader, late, _] = cluster.roles();
    let journal = cluster.kill(late);
    for n in 0..30 {
        cluster.call(leader, 1, set(&format!("k{n}"), &"x".repeat(10_000)));
    }
    cluster.start(late.0, journal);
    (cluster, leader, late)
}

fn delete_most_values(cluster: &mut Cluster, leader: NodeId) {
    for n in 0..25 {
        cluster.call(leader, 1, delete(&format!("k{n}")));
    }
}

fn newest_snapshot(cluster: &Cluster, node: NodeId) -> EntryId {
    cluster.nodes[&node].journal.snapshot.as_ref().unwrap().last
}

/// Lets a follower refuse a snapshot so often that it ignores further offers for 32 seconds.
fn refuse_snapshots(cluster: &mut Cluster, small: NodeId) {
    cluster.nodes.get_mut(&small).unwrap().files.is_too_small = true;
    for attempt in 1..=5 {
        cluster.run_until("an attempt", |cluster| cluster.nodes[&small].files.begun == attempt);
    }
    cluster.run_ms(500);
    assert!(crate::warnings(cluster, small).contains("32 s"));
    cluster.nodes.get_mut(&small).unwrap().files.is_too_small = false;
}

/// Deletes make little log, so the leader's next snapshot might never be due.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_disk_that_is_too_small_gets_a_smaller_snapshot_soon_after_the_data_has_shrunk() {
    let (mut cluster, leader, small) = with_large_values();
    refuse_snapshots(&mut cluster, small);

    delete_most_values(&mut cluster, leader);
    cluster.run_ms(15_000);
    assert_eq!(cluster.nodes[&small].files.received, 1);
    crate::all_agree(&mut cluster);
}

/// The measurement of a disk that has this much free space, and nothing to delete.
fn disk_usage(cluster: &Cluster, node: NodeId, free_bytes: u64) -> DiskUsage {
    let mut usage = usage_with_previous_snapshot(cluster, node, free_bytes);
    usage.previous_snapshot_bytes = 0;
    usage.written_bytes = cluster.nodes[&node].written_bytes;
    usage
}

/// Reports that a node's disk has this much free space, and nothing to delete.
pub fn measure_disk(cluster: &mut Cluster, node: NodeId, free_bytes: u64) {
    let usage = disk_usage(cluster, node, free_bytes);
    cluster.input(node, Input::DiskUsage(Box::new(usage)));
}

/// If the other follower is down, all writes wait for this one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_refused_snapshot_is_fetched_as_soon_as_space_is_freed() {
    let (mut cluster, _, small) = with_large_values();
    measure_disk(&mut cluster, small, 1 << 30);
    refuse_snapshots(&mut cluster, small);

    // The downloads have failed with this much space, so its return after a dip is no news.
    for free_bytes in [1 << 30, 1000, 1 << 30] {
        measure_disk(&mut cluster, small, free_bytes);
        cluster.run_ms(3000);
    }
    assert_eq!(cluster.nodes[&small].files.begun, 5);
    assert!(crate::warnings(&mut cluster, small).contains("doesn't fit"));

    measure_disk(&mut cluster, small, 2 << 30);
    cluster.run_ms(3000);
    assert_eq!(cluster.nodes[&small].files.received, 1);
    assert_eq!(crate::warnings(&mut cluster, small), "");
}

#[test]
fn a_full_leader_says_that_too_many_disks_are_full_only_if_no_successor_can_help() {
    for (count, full_followers, is_said) in
        [(1, 0, false), (3, 0, false), (3, 1, true), (3, 2, true)]
    {
        let mut cluster = settled(count);
        let leader = cluster.leader().unwrap();
        for follower in followers(&cluster).into_iter().take(full_followers) {
            fill(&mut cluster, follower.0, 0);
        }
        cluster.run_ms(500);
        fill(&mut cluster, leader.0, 0);
        cluster.run_ms(1);

        let said = crate::warnings(&mut cluster, leader);
        assert!(said.contains("the disk is full"), "{said}");
        assert_eq!(
            said.contains("too many members"),
            is_said,
            "{full_followers} of {count}: {said}"
        );
    }
}

/// Each attempt may fill the follower's disk for a moment.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_snapshot_that_is_hardly_smaller_does_not_end_a_refusal() {
    let (mut cluster, leader, small) = with_large_values();
    let overwrite_until_snapshot = |cluster: &mut Cluster, bytes| {
        let before = newest_snapshot(cluster, leader);
        while newest_snapshot(cluster, leader) == before {
            cluster.call(leader, 1, set("k0", &"x".repeat(bytes)));
        }
    };
    let journal = cluster.kill(small);
    overwrite_until_snapshot(&mut cluster, 10_000);
    cluster.run_ms(11_000);
    cluster.start(small.0, journal);
    refuse_snapshots(&mut cluster, small);

    overwrite_until_snapshot(&mut cluster, 9000);
    cluster.run_ms(15_000);
    assert_eq!(cluster.nodes[&small].files.begun, 5);
}

/// A foreign file fills every volume, which also changes the limit for the weight. Each journal has so
/// much of its segment left. Checks that the leader stays, and returns whether it stored that limit.
fn stores_new_limit_with(unused_bytes: u64) -> bool {
    let mut cluster = settled(3);
    let nodes @ [leader, ..] = cluster.roles();
    let began = term(&cluster, leader);
    let mut limit_with = |free_bytes| {
        for node in nodes {
            let mut usage = disk_usage(&cluster, node, free_bytes);
            usage.unused_bytes = unused_bytes;
            cluster.input(node, Input::DiskUsage(Box::new(usage)));
        }
        cluster.run_ms(5000);

        assert_eq!(term(&cluster, leader), began, "with {unused_bytes} unused bytes");
        assert_eq!(value(&cluster.call(leader, 1, get("k"))), None);
        cluster.nodes[&leader].router.group().fsm().memory_settings().unwrap().volume_bytes
    };

    let first_limit = limit_with(3 << 10);
    assert_eq!(limit_with(3 << 30), 1 << 30);
    first_limit == 1 << 10
}

/// A leader that proposed an entry which no follower can store would have to step down, and so would
/// the next one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_without_a_grant_proposes_its_settings_only_once_there_is_space() {
    // The grant begins beyond 8 KiB of padding. The steps are smaller than the entry, so one of them
    // leaves a grant that is too small for it.
    let stored = Vec::from_iter((8000..8500).step_by(50).map(stores_new_limit_with));
    assert_eq!((stored.first(), stored.last()), (Some(&false), Some(&true)));
}

/// Otherwise the leader would fill its own disk again and again.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_that_is_low_on_space_takes_no_smaller_snapshot_for_a_follower() {
    let (mut cluster, leader, small) = with_large_values();
    refuse_snapshots(&mut cluster, small);
    let refused = newest_snapshot(&cluster, leader);
    delete_most_values(&mut cluster, leader);

    // A follower with more room would become the leader.
    for node in [followers(&cluster), vec![leader]].concat() {
        measure_disk(&mut cluster, node, 1 << 20);
    }
    cluster.run_ms(15_000);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(newest_snapshot(&cluster, leader), refused);
    assert_eq!(cluster.nodes[&small].files.begun, 5, "the follower no longer ignores the offer");
}

/// A follower is silent for seconds while it verifies a large file.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_download_that_pauses_is_not_replaced_by_a_smaller_snapshot() {
    let (mut cluster, leader, late) = with_large_values();
    cluster.run_until("a transfer", |cluster| !cluster.nodes[&leader].files.sending.is_empty());
    cluster.loses_snapshot_messages = true;
    let sent = newest_snapshot(&cluster, leader);

    delete_most_values(&mut cluster, leader);
    cluster.run_ms(5000);
    assert_eq!(newest_snapshot(&cluster, leader), sent);
    assert_eq!(cluster.nodes[&leader].files.sending.get(&late), Some(&sent));
}

/// The node that has stored the entry can't commit it, and each of its terms would last twice as long.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_full_leader_that_has_deleted_its_oversized_entry_goes_first_in_the_next_elections() {
    for offset_ms in (0..400).step_by(37) {
        let mut cluster = Cluster::new(3);
        cluster.run_ms(100 + offset_ms);
        let [leader, behind, roomy] = cluster.roles();

        // One full node lacks a committed entry, so it can't lead or help to commit.
        fill(&mut cluster, behind.0, 0);
        assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
        let began = term(&cluster, leader);

        cluster.stuck_disks.insert(leader);
        cluster.send(leader, 2, set("large", &"x".repeat(1000)));
        cluster.run_ms(10);
        fill(&mut cluster, leader.0, 500);
        cluster.run_until("the entry to be withdrawn", |cluster| !has_uncommitted(cluster, leader));
        cluster.stuck_disks.clear();
        assert!(has_uncommitted(&cluster, roomy));

        cluster.run_ms(30_000);
        assert_eq!(value(&cluster.call(roomy, 3, get("k"))), Some("v".into()));
        let terms = term(&cluster, roomy) - began;
        assert!((1..=2).contains(&terms), "{terms} terms after {offset_ms} ms");
    }
}

/// The disks turn out to be full only when they get the entry, and votes would wait behind it.
#[test]
fn one_large_write_on_full_disks_stops_neither_reads_nor_expiry() {
    // The leader comes first.
    for (count, full) in [(1, 0..1), (3, 0..3), (3, 0..2), (3, 1..3), (5, 0..3)] {
        let mut cluster = settled(count);
        let leader = cluster.leader().unwrap();
        let nodes = [vec![leader], followers(&cluster)].concat();
        cluster.call(leader, 1, set("k", "v"));
        cluster.call(leader, 1, set_for("short", "v", Expiry::AfterMs(1000)));
        cluster.stuck_disks.extend(&nodes[full.clone()]);
        let large = cluster.send(leader, 2, set("k", &"x".repeat(100_000)));
        cluster.run_ms(10);
        for node in &nodes[full] {
            cluster.nodes.get_mut(node).unwrap().set_room(3000);
        }
        cluster.run_until("the entry to be withdrawn", |cluster| {
            cluster.stuck_disks.iter().all(|&node| !has_uncommitted(cluster, node))
        });
        cluster.stuck_disks.clear();
        assert!(!is_stored(&cluster.wait_for(large)));
        for node in nodes {
            assert_eq!(value(&cluster.call(node, 3, get("k"))).as_deref(), Some("v"));
            assert_eq!(value(&cluster.call(node, 3, get("short"))), None);
        }
    }
}

/// A snapshot is finished only when its last entry is durable. Until then, its file would take the
/// space that the entry waits for.
#[test]
fn a_full_node_takes_no_snapshot_of_entries_that_it_has_not_stored() {
    let mut cluster = Cluster::with(3, |cluster| cluster.snapshot_log_bytes = 5000);
    let (leader, full) = (cluster.leader().expect("a leader"), cluster.follower());
    cluster.run_ms(100);
    cluster.stuck_disks.insert(full);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "not stored by the full node"))));
    cluster.run_ms(100);
    let grown = |room_bytes| Input::Durable {
        seq: WriteSeq(0),
        journal_bytes: 10_000,
        written_bytes: 10_000,
        room_bytes,
    };
    cluster.input(full, grown(0));
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&full].files.taken, 0);
    cluster.input(full, grown(u64::MAX));
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&full].files.taken, 1);
}

/// A cluster, its leader, and a follower that is about to need the leader's snapshot.
fn with_a_late_follower() -> (Cluster, NodeId, NodeId) {
    let mut cluster = crate::with_small_journals(3);
    cluster.run_ms(200);
    let [leader, late, _] = cluster.roles();
    cluster.cut(leader, late);
    for _ in 0..300 {
        cluster.call(leader, 1, set("k", "v"));
    }
    cluster.cut_links.clear();
    (cluster, leader, late)
}

/// A measurement of a node's disk, on which a segment and the previous snapshot take 1 MiB each.
fn usage_with_previous_snapshot(cluster: &Cluster, node: NodeId, free_bytes: u64) -> DiskUsage {
    let mut usage = DiskUsage::default();
    usage.free_bytes = Some(free_bytes);
    usage.previous_snapshot_bytes = 1 << 20;
    usage.segment_bytes = 1 << 20;
    usage.newest_snapshot = cluster.nodes[&node].journal.snapshot.as_ref().map(|it| it.last);
    usage
}

#[test]
fn a_leader_low_on_space_gives_up_the_log_for_its_peers_before_its_older_snapshot() {
    let (mut cluster, leader, _) = with_a_late_follower();
    cluster.loses_snapshot_messages = true;
    cluster.run_until("a pin", |cluster| cluster.nodes[&leader].pinned.is_some());

    // Returns whether the leader still pins its log, and whether it has verified its snapshot.
    let mut measure = |free_bytes, history_bytes, pinned_bytes| {
        let mut usage = usage_with_previous_snapshot(&cluster, leader, free_bytes);
        usage.history_bytes = history_bytes;
        usage.pinned_bytes = pinned_bytes;
        cluster.input(leader, Input::DiskUsage(Box::new(usage)));
        cluster.run_ms(10);

        let node = &cluster.nodes[&leader];
        (node.pinned.is_some(), node.files.verified > 0)
    };
    assert_eq!(measure(7 << 20, 0, 1000), (true, false));
    assert_eq!(measure(1 << 20, 6 << 20, 1000), (true, false), "the history goes first");
    assert_eq!(measure(1 << 20, 0, 1000), (false, false));
    assert_eq!(measure(1 << 20, 0, 0), (false, true));
}

/// Makes a leader low on space while it sends its older snapshot, and returns its files afterwards.
fn run_low_on_space_during_a_transfer(is_newest_damaged: bool) -> Files {
    let (mut cluster, leader, late) = with_a_late_follower();
    cluster.run_until("a transfer", |cluster| !cluster.nodes[&leader].files.sending.is_empty());
    cluster.loses_snapshot_messages = true;

    let newest = |cluster: &Cluster| cluster.nodes[&leader].journal.snapshot.as_ref().unwrap().last;
    let sent = cluster.nodes[&leader].files.sending[&late];
    while newest(&cluster) == sent {
        cluster.call(leader, 1, set("k", "v"));
    }
    cluster.run_ms(10);
    assert_eq!(cluster.nodes[&leader].files.sending.get(&late), Some(&sent));

    let usage = usage_with_previous_snapshot(&cluster, leader, 1 << 20);
    cluster.nodes.get_mut(&leader).unwrap().files.fails_verification = is_newest_damaged;
    cluster.input(leader, Input::DiskUsage(Box::new(usage)));
    cluster.run_ms(10);
    cluster.take_snapshot_files(leader)
}

/// The space of a deleted file isn't free while it is open.
#[test]
fn a_leader_low_on_space_closes_its_older_snapshot_when_that_is_deleted() {
    let files = run_low_on_space_during_a_transfer(false);
    assert_eq!((files.verified, files.sending.len()), (1, 0));
}

#[test]
fn a_download_whose_sender_is_silent_is_deleted() {
    let (mut cluster, _, late) = with_a_late_follower();
    cluster.run_until("a download", |cluster| cluster.nodes[&late].files.receiving.is_some());
    cluster.loses_snapshot_messages = true;
    cluster.run_ms(11_000);
    assert_eq!(cluster.nodes[&late].files.received, 0);
    assert!(cluster.nodes[&late].files.receiving.is_none());
}

/// Tells a node without a snapshot that so many bytes are free, and that its segments have 1 MiB.
fn leave_free(cluster: &mut Cluster, node: NodeId, free_bytes: u64) {
    let mut usage = DiskUsage::default();
    usage.free_bytes = Some(free_bytes);
    usage.segment_bytes = 1 << 20;
    usage.written_bytes = cluster.nodes[&node].written_bytes;
    cluster.input(node, Input::DiskUsage(Box::new(usage)));
    cluster.run_ms(100);
}

fn last_index(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().raft().last().index.0
}

#[test]
fn a_follower_drops_a_command_that_exceeds_its_grant_and_asks_again_once_it_fits() {
    let mut cluster = settled(3);
    let [leader, short, _] = cluster.roles();
    leave_free(&mut cluster, short, 7 << 20);
    assert!(is_stored(&cluster.call(leader, 1, set("large", &"x".repeat(3 << 20)))));
    cluster.run_ms(100);
    assert!(last_index(&cluster, short) < last_index(&cluster, leader));

    leave_free(&mut cluster, short, 11 << 20);
    assert_eq!(last_index(&cluster, short), last_index(&cluster, leader));
}

/// A node that is low on space without a step is full after this time, and its leader knows that.
const SETTLING_MS: u64 = 1200;

fn delete(key: &str) -> Request {
    Request::run(Command::Delete(Key::new(key.to_owned())))
}

/// Otherwise it would never get the deletes that end its shortage.
#[test]
fn a_full_follower_still_gets_entries_while_the_majority_has_room() {
    let mut cluster = settled(3);
    let [leader, full, _] = cluster.roles();
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    leave_free(&mut cluster, full, 5 << 20);
    cluster.run_ms(SETTLING_MS);
    assert!(cluster.nodes[&leader].router.group().raft().is_full(full));

    cluster.call(leader, 1, delete("k"));
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&full].router.group().fsm().keys(), 0);
}

/// The follower has no room for an entry before the deletes, but it has for the data that they leave.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_without_room_for_a_value_catches_up_once_that_is_deleted() {
    let mut cluster = crate::with_journals_of(3, 1 << 20);
    cluster.run_ms(200);
    let [leader, full, _] = cluster.roles();
    leave_free(&mut cluster, full, 4 << 20);
    cluster.run_ms(SETTLING_MS);
    assert!(is_stored(&cluster.call(leader, 1, set("large", &"x".repeat(5 << 20)))));
    cluster.run_ms(3000);
    assert!(last_index(&cluster, full) < last_index(&cluster, leader));
    assert_eq!(cluster.nodes[&full].files.begun, 0);

    cluster.call(leader, 1, delete("large"));
    cluster.run_ms(1000);
    assert_eq!(cluster.nodes[&full].files.received, 1);
    crate::all_agree(&mut cluster);
}

#[test]
fn full_nodes_take_deletes_at_each_node_unless_their_journals_have_no_room() {
    let mut cluster = settled(3);
    let nodes = cluster.roles();
    let [leader, one, another] = nodes;
    for key in ["0", "1", "2", "last"] {
        assert!(is_stored(&cluster.call(leader, 1, set(key, "v"))));
    }
    for node in [one, another, leader] {
        leave_free(&mut cluster, node, 5 << 20);
    }
    cluster.run_ms(SETTLING_MS);

    for (number, node) in nodes.into_iter().enumerate() {
        let refused = cluster.send(node, 2, set("new", "v"));
        let deleted = cluster.send(node, 2, delete(&number.to_string()));
        assert_eq!(error(&cluster.wait_for(refused)).0, ErrorKind::DiskFull);
        assert!(matches!(cluster.wait_for(deleted), Reply::Answers(_)), "at {node}");
    }
    assert_eq!(cluster.nodes[&leader].router.group().fsm().keys(), 1);

    for node in [one, another] {
        fill(&mut cluster, node.0, 2000);
    }
    cluster.run_ms(1000);
    assert_eq!(error(&cluster.call(leader, 1, delete("last"))).0, ErrorKind::DiskFull);
}

/// The download would fill the disk, and fail.
#[test]
fn an_offer_that_does_not_fit_waits_until_the_follower_has_room() {
    let (mut cluster, _, late) = with_a_late_follower();
    let measure = |cluster: &mut Cluster, free_bytes| {
        let mut usage = DiskUsage::default();
        usage.free_bytes = Some(free_bytes);
        cluster.input(late, Input::DiskUsage(Box::new(usage)));
    };
    measure(&mut cluster, 10);
    cluster.run_ms(3000);
    assert_eq!(cluster.nodes[&late].files.begun, 0);

    measure(&mut cluster, 1 << 30);
    cluster.run_until("the snapshot", |cluster| cluster.nodes[&late].files.received == 1);
}

#[test]
fn a_leader_low_on_space_keeps_sending_its_older_snapshot_if_the_newest_is_damaged() {
    let files = run_low_on_space_during_a_transfer(true);
    assert_eq!(files.verified, 1);
    assert_eq!(files.sending.len(), 1);
}

/// The leader may offer a newer snapshot while the last chunk of an older one is being stored.
#[test]
fn a_received_snapshot_that_is_no_longer_wanted_is_deleted_unless_it_may_be_in_use() {
    let mut cluster = crate::with_small_journals(3);
    cluster.run_ms(200);
    let [leader, follower, _] = cluster.roles();
    for _ in 0..300 {
        cluster.call(leader, 1, set("k", "v"));
    }
    cluster.run_ms(100);

    let own = cluster.nodes[&follower].journal.snapshot.clone().expect("a snapshot");
    let later = EntryId::new(own.last.term.0, own.last.index.0 + 10_000);
    for last in [own.last, later] {
        let mut head = Vec::new();
        Fsm::new(Limits::default()).begin_snapshot().encode(&mut head);
        let restore = Box::new(Restore::new(head.into(), Limits::default()).unwrap());
        let meta = SnapshotMeta { last, ..own.clone() };
        let complete = SnapshotReport::Complete { meta, size_bytes: 100, restore };
        cluster.input(follower, Input::Snapshot(complete));
    }

    cluster.run_ms(10);
    assert_eq!(cluster.nodes[&follower].files.removed, [later]);
}
