//! Read replicas serve like followers, count for no majority, and keep their role.

use std::time::Duration;

use raftcache::acl::AuthContext;
use raftcache::raft::{Membership, NodeId, Role};
use raftcache::replica::group::Input;
use raftcache::request::{Answer, ErrorKind, RebuildReason, Reply, Request};

use crate::agreement::{restart_corrupted, write_until_next_sample};
use crate::cluster::{Cluster, id};
use crate::members::{assert_refused, join, leave, settled};
use crate::replacements::start_namesake;
use crate::{error, get, is_stored, members, set, stale, value, warnings};

/// Starts an empty node with the flag, and waits until it serves as a read replica.
pub fn add_read_replica(cluster: &mut Cluster, number: u128) -> NodeId {
    let node = id(number);
    cluster.with_replica_flag.insert(node);
    cluster.start_newcomer(number);
    assert_eq!(cluster.call(id(1), 90, join(number)), Reply::Done);
    cluster.run_ms(1500);
    assert!(cluster.raft(node).applied_membership().is_read_replica(node));
    node
}

/// Three voters and the read replicas 4 and 5. Also returns the leader and its two followers.
fn with_two_replicas() -> (Cluster, [NodeId; 3]) {
    let mut cluster = settled(3);
    assert!(is_stored(&cluster.call(id(1), 1, set("precious", "right"))));
    add_read_replica(&mut cluster, 4);
    add_read_replica(&mut cluster, 5);
    let roles = cluster.roles();
    (cluster, roles)
}

fn promote(node: NodeId) -> Request {
    Request::Promote { name: format!("node{}", node.0) }
}

fn membership(cluster: &Cluster) -> &Membership {
    cluster.raft(cluster.leader().unwrap()).applied_membership()
}

/// Loses all messages between these nodes and the others.
fn isolate(cluster: &mut Cluster, nodes: &[NodeId]) {
    let others = Vec::from_iter(cluster.nodes.keys().copied().filter(|it| !nodes.contains(it)));
    for &node in nodes {
        others.iter().for_each(|&other| cluster.cut(node, other));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn it_serves_writes_and_linearizable_reads_and_stays_a_learner() {
    let (mut cluster, [leader, ..]) = with_two_replicas();
    for (writer, reader) in [(leader, id(4)), (id(4), id(5)), (id(5), leader)] {
        let written = format!("by {writer}");
        assert!(is_stored(&cluster.call(writer, 1, set("k", &written))));
        assert_eq!(value(&cluster.call(reader, 2, get("k"))), Some(written));
    }
    cluster.run_ms(10_000);
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4+ node5+");
    let Reply::Members(listed) = cluster.call(id(4), 1, Request::ReadReplicas) else { panic!() };
    assert_eq!(Vec::from_iter(listed.iter().map(|it| it.node)), [4, 5]);
    for node in [leader, id(4)] {
        assert_eq!(warnings(&mut cluster, node), "");
    }
}

#[test]
fn while_it_is_cut_off_it_serves_only_stale_reads_and_never_campaigns() {
    let (mut cluster, [leader, ..]) = with_two_replicas();
    isolate(&mut cluster, &[id(4), id(5)]);
    assert!(is_stored(&cluster.call(leader, 1, set("precious", "newer"))));
    assert_eq!(error(&cluster.call(id(4), 1, get("precious"))).0, ErrorKind::NoLeader);
    assert_eq!(value(&cluster.call(id(4), 2, stale("precious"))).as_deref(), Some("right"));
    // Clients of Redis Cluster send READONLY by themselves.
    cluster.input(id(4), Input::ClusterClient(3));
    let auth = AuthContext { follows_readonly: true, ..AuthContext::default() };
    let asked = cluster.send_with_claim(id(4), 3, get("precious"), auth);
    assert_eq!(error(&cluster.wait_for(asked)).0, ErrorKind::NoLeader);
    for _ in 0..3000 {
        cluster.run_ms(1);
        assert!(matches!(cluster.raft(id(4)).role(), Role::Follower(_)));
    }
    let warning =
        "the leader doesn't hear the read replica node4 and node5, which affects no write";
    assert_eq!(warnings(&mut cluster, leader), warning);
}

#[test]
fn a_leader_with_only_read_replicas_commits_nothing_and_loses_its_lease() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    isolate(&mut cluster, &[leader, id(4), id(5)]);
    let write = cluster.send(leader, 1, set("precious", "lost"));
    cluster.run_until("another leader", |it| it.leader().is_some_and(|next| next != leader));
    assert!(is_stored(&cluster.call(follower, 1, set("precious", "newer"))));
    assert!(!is_stored(&cluster.wait_for(write)));
    for node in [leader, id(4)] {
        assert_eq!(error(&cluster.call(node, 2, get("precious"))).0, ErrorKind::NoLeader);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn with_one_voter_down_no_fault_of_a_read_replica_delays_a_write() {
    type Fault = fn(&mut Cluster);
    let faults: [Fault; 5] = [
        |_| {},
        |cluster| _ = cluster.paused.insert(id(4)),
        |cluster| _ = cluster.stuck_disks.insert(id(4)),
        |cluster| cluster.nodes.get_mut(&id(4)).unwrap().set_room(0),
        |cluster| _ = cluster.crash_process(id(4)),
    ];
    let took_ms = faults.map(|fault| {
        let (mut cluster, [leader, follower, _]) = with_two_replicas();
        cluster.crash_process(follower);
        fault(&mut cluster);
        let began_ms = cluster.now_ms;
        for _ in 0..1000 {
            assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
        }
        cluster.now_ms - began_ms
    });
    assert!(took_ms.iter().all(|&it| it <= took_ms[0] + 10), "{took_ms:?}");
}

#[test]
fn wait_counts_read_replicas() {
    let (mut cluster, [leader, ..]) = with_two_replicas();
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    let wait = Request::AwaitDurable { others: 4, own: true, within: Duration::from_secs(1) };
    assert_eq!(cluster.call(leader, 1, wait), Reply::Answers([4, 1].map(Answer::Integer).into()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn wrong_states_of_read_replicas_outvote_no_voter() {
    let (mut cluster, [leader, follower, other]) = with_two_replicas();
    cluster.expects_faults = true;
    // Three of the five members have the same wrong state.
    for node in [follower, id(4), id(5)] {
        restart_corrupted(&mut cluster, node);
    }
    cluster.run_ms(500);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("a node to stop serving", |cluster| !cluster.faults.is_empty());
    cluster.run_until("all to serve again", |cluster| {
        assert!(![leader, other].iter().any(|node| cluster.faults.contains_key(node)));
        cluster.faults.is_empty()
    });
    cluster.run_ms(12_000);
    for node in [follower, id(4), id(5)] {
        assert_eq!(value(&cluster.call(node, 2, get("precious"))).as_deref(), Some("right"));
    }
}

#[test]
fn a_dead_one_does_not_delay_the_state_checks_of_the_voters() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    cluster.expects_faults = true;
    cluster.crash_process(id(4));
    cluster.run_ms(1000);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_ms(100);
    restart_corrupted(&mut cluster, follower);
    write_until_next_sample(&mut cluster, leader);
    let written_ms = cluster.now_ms;
    cluster.run_until("the voter to stop", |cluster| cluster.faults.contains_key(&follower));
    assert!(cluster.now_ms < written_ms + 500, "{} ms", cluster.now_ms - written_ms);
}

#[test]
fn wrong_clocks_of_read_replicas_move_no_expiry_time() {
    let (mut cluster, [leader, ..]) = with_two_replicas();
    cluster.wall_ahead_ms.extend([id(4), id(5)].map(|node| (node, 3_600_000)));
    // The voters' clocks disagree with each other, so those of the read replicas would decide.
    cluster.wall_ahead_ms.extend([(id(1), 0), (id(2), 20_000), (id(3), -20_000)]);
    cluster.run_ms(5000);
    assert_eq!(cluster.nodes[&leader].router.group().fsm().wall_offset_ms(), 0);
}

#[test]
fn a_small_one_lowers_no_limit_and_stops_serving_when_the_data_outgrows_it() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    cluster.expects_faults = true;
    (cluster.machine_limit_bytes, cluster.memory.bytes) = (1 << 20, 1 << 20);
    let small = add_read_replica(&mut cluster, 4);
    assert_eq!(cluster.nodes[&leader].router.group().memory_limit().bytes, 1 << 30);
    assert_eq!(warnings(&mut cluster, leader), "", "its flags don't matter");

    for number in 0..20 {
        let write = set(&format!("k{number}"), &"x".repeat(100_000));
        assert!(is_stored(&cluster.call(leader, 1, write)));
    }
    cluster.run_ms(100);
    let reply = cluster.call(small, 1, get("k1"));
    assert_eq!(error(&reply).0, ErrorKind::NotServing);
    assert!(warnings(&mut cluster, small).contains("this read replica is too small"));
    assert!(cluster.nodes[&small].router.group().fsm().memory_bytes() < 1_300_000);
    assert_refused(cluster.call(leader, 1, promote(small)), "doesn't serve");

    cluster.machine_limit_bytes = 1 << 30;
    cluster.restart(small);
    cluster.run_ms(3000);
    assert!(value(&cluster.call(small, 1, get("k19"))).is_some());
    assert_eq!(cluster.call(leader, 1, promote(small)), Reply::Done);
}

/// Otherwise the process could be killed for its memory at each start, and never say why.
#[test]
fn a_small_one_does_not_load_a_snapshot_that_is_too_large() {
    let mut cluster = Cluster::with(3, |it| it.snapshot_log_bytes = 500);
    cluster.run_ms(1000);
    cluster.expects_faults = true;
    cluster.machine_limit_bytes = 20_000;
    let small = add_read_replica(&mut cluster, 4);
    let files = cluster.take_snapshot_files(small);
    let journal = cluster.crash_process(small);
    for number in 0..60 {
        let write = set(&format!("k{number}"), &"x".repeat(1000));
        assert!(is_stored(&cluster.call(id(1), 1, write)));
    }
    cluster.start_with(small.0, journal, files);
    cluster.run_until("the replica to stop", |cluster| cluster.faults.contains_key(&small));
    cluster.run_ms(1000);
    assert!(cluster.faults[&small].contains("too small"));
    assert_eq!(cluster.nodes[&small].router.group().fsm().keys(), 0);
}

fn snapshots_written(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.counts().snapshots_written
}

/// Writes 60 values of this size.
fn fill(cluster: &mut Cluster, bytes: usize) {
    for number in 0..60 {
        let write = set(&format!("k{number}"), &"x".repeat(bytes));
        assert!(is_stored(&cluster.call(id(1), 1, write)));
    }
}

/// The leader's last snapshot, or its log, still has the large data set.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_small_one_joins_a_cluster_whose_data_set_has_shrunk() {
    for snapshot_log_bytes in [40_000, 1 << 30] {
        let mut cluster = Cluster::with(3, |it| it.snapshot_log_bytes = snapshot_log_bytes);
        cluster.run_ms(1000);
        fill(&mut cluster, 1000);
        fill(&mut cluster, 1);
        cluster.expects_faults = true;
        cluster.machine_limit_bytes = 20_000;
        cluster.with_replica_flag.insert(id(4));
        cluster.start_newcomer(4);
        cluster.send(id(1), 90, join(4));
        cluster.run_until("a past state", |cluster| cluster.faults.contains_key(&id(4)));
        cluster.run_ms(5000);
        assert_eq!(value(&cluster.call(id(4), 1, get("k59"))).unwrap(), "x");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_new_one_checks_its_memory_before_it_has_the_entry_that_adds_it() {
    let mut cluster = settled(3);
    for _ in 0..3 {
        fill(&mut cluster, 100_000);
    }
    fill(&mut cluster, 1);
    cluster.expects_faults = true;
    cluster.machine_limit_bytes = 1 << 20;
    cluster.with_replica_flag.insert(id(4));
    cluster.start_newcomer(4);
    cluster.send(id(1), 90, join(4));
    cluster.run_until("the replica to stop", |cluster| cluster.faults.contains_key(&id(4)));
    assert!(!cluster.raft(id(4)).membership().contains(id(4)));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_small_one_requests_only_one_snapshot_and_serves_after_a_restart_with_less_data() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    cluster.expects_faults = true;
    cluster.machine_limit_bytes = 20_000;
    let small = add_read_replica(&mut cluster, 4);
    fill(&mut cluster, 1000);
    cluster.restart(small);
    cluster.run_ms(5000);
    let written = snapshots_written(&cluster, leader);
    assert!(written > 0);
    for _ in 0..3 {
        fill(&mut cluster, 1000);
        cluster.run_ms(5000);
    }
    assert_eq!(snapshots_written(&cluster, leader), written);
    assert_eq!(cluster.nodes[&small].files.begun, 1, "it doesn't fetch that snapshot again");
    assert_eq!(error(&cluster.call(small, 1, get("k1"))).0, ErrorKind::NotServing);

    fill(&mut cluster, 1);
    cluster.restart(small);
    cluster.run_ms(5000);
    assert_eq!(value(&cluster.call(small, 1, get("k59"))).unwrap(), "x");
}

#[test]
fn it_gets_entries_in_batches_but_its_reads_do_not_wait_for_one() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    let last_index = |cluster: &Cluster, node| cluster.raft(node).last().index;
    let (began_ms, mut appends) = (cluster.now_ms, 0);
    for _ in 0..100 {
        let before = last_index(&cluster, id(4));
        assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
        appends += u64::from(last_index(&cluster, id(4)) > before);
    }
    assert!(appends <= (cluster.now_ms - began_ms) / 10 + 1, "{appends} appends");
    cluster.run_ms(15);
    assert_eq!(last_index(&cluster, id(4)), last_index(&cluster, leader));

    let [at_follower_ms, at_replica_ms] = [follower, id(4)].map(|node| {
        let began_ms = cluster.now_ms;
        for number in 0..100 {
            assert!(is_stored(&cluster.call(leader, 1, set("k", &number.to_string()))));
            assert_eq!(value(&cluster.call(node, 1, get("k"))).unwrap(), number.to_string());
        }
        cluster.now_ms - began_ms
    });
    assert!(at_replica_ms <= at_follower_ms + 200, "{at_replica_ms} ms against {at_follower_ms}");
}

#[test]
fn only_one_that_keeps_up_is_promoted() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    assert_refused(cluster.call(leader, 1, promote(id(9))), "no member is called");
    cluster.stuck_disks.insert(id(4));
    cluster.paused.insert(id(5));
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    cluster.run_ms(1000);
    assert_refused(cluster.call(leader, 1, promote(id(4))), "lags behind");
    assert_refused(cluster.call(follower, 1, promote(id(5))), "doesn't respond");
    cluster.stuck_disks.clear();
    // The request can be repeated, and any node takes it.
    for node in [id(4), follower] {
        assert_eq!(cluster.call(node, 1, promote(id(4))), Reply::Done);
    }
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4 node5+");
    assert!(warnings(&mut cluster, id(4)).contains("remove the flag"));
    let transfer = Request::Transfer { to: Some("node4".into()) };
    assert_eq!(cluster.call(leader, 1, transfer), Reply::Done);
}

/// The promotion would count at once, and could never be committed or taken back.
#[test]
fn one_whose_disk_hangs_in_an_idle_cluster_is_not_promoted() {
    let mut cluster = settled(1);
    let replica = add_read_replica(&mut cluster, 2);
    cluster.stuck_disks.insert(replica);
    assert_eq!(error(&cluster.call(id(1), 1, promote(replica))).0, ErrorKind::Refused);
    assert!(is_stored(&cluster.call(id(1), 1, set("k", "v"))));
}

#[test]
fn one_that_has_missed_its_promotion_still_votes() {
    let (mut cluster, [leader, follower, other]) = with_two_replicas();
    let asked = cluster.send(leader, 1, promote(id(4)));
    cluster.run_until("the proposal", |it| it.raft(leader).membership().is_voter(id(4)));
    cluster.cut_links.insert((leader, id(4)));
    assert_eq!(cluster.wait_for(asked), Reply::Done);
    cluster.run_ms(10);
    cluster.crash_process(leader);
    assert!(cluster.raft(id(4)).membership().is_read_replica(id(4)));
    // Three of the four voters are needed now.
    cluster
        .run_until("a leader", |it| it.leader().is_some_and(|it| [follower, other].contains(&it)));
    assert!(is_stored(&cluster.call(follower, 1, set("k", "v"))));
}

#[test]
fn the_flag_counts_only_at_the_first_join() {
    let (mut cluster, [_, follower, _]) = with_two_replicas();
    cluster.with_replica_flag = [follower].into();
    for (node, warning) in [(id(4), "add the flag"), (follower, "remove the flag")] {
        cluster.restart(node);
        cluster.run_ms(2000);
        assert!(warnings(&mut cluster, node).contains(warning));
    }
    cluster.nodes_by_address.get_mut("peer4").unwrap().read_replica = false;
    assert_eq!(cluster.call(id(1), 1, join(4)), Reply::Done);
    cluster.run_ms(2000);
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4+ node5+");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_replacement_needs_the_same_role_and_a_rebuilt_node_gets_it() {
    let new = id(9);
    for (is_replica, has_flag, rebuild) in (0..8).map(|it| (it & 1 > 0, it & 2 > 0, it & 4 > 0)) {
        let (mut cluster, [leader, follower, _]) = with_two_replicas();
        let old = if is_replica { id(4) } else { follower };
        cluster.with_replica_flag.extend(has_flag.then_some(new));
        let mut request = start_namesake(&mut cluster, new, old, rebuild);
        if rebuild {
            cluster.kill(old);
            cluster.run_ms(2000);
        } else {
            let (old, peer_address) = (format!("node{}", old.0), "peer9".to_owned());
            request = Request::Replace { old, peer_address };
        }
        let reply = cluster.call(leader, 1, request);
        if !rebuild && has_flag != is_replica {
            assert_refused(reply, "needs the same role");
            continue;
        }
        assert_eq!(reply, Reply::Done);
        cluster.run_ms(3000);
        let members = membership(&cluster);
        assert!(!members.contains(old));
        assert_eq!(
            (members.is_read_replica(new), members.is_voter(new)),
            (is_replica, !is_replica)
        );
    }
}

#[test]
fn it_is_repaired_although_a_voter_is_down() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    cluster.crash_process(follower);
    cluster.crash_process(id(4));
    cluster.run_ms(2000);
    let repair = Request::Rebuild { name: "node4".into(), reason: RebuildReason::Damaged };
    assert_eq!(cluster.call(leader, 1, repair), Reply::Done);
}

#[test]
fn one_with_the_name_of_a_voter_is_told_to_take_another() {
    let mut cluster = settled(3);
    cluster.with_replica_flag.insert(id(9));
    let request = start_namesake(&mut cluster, id(9), id(1), false);
    let reply = cluster.call(id(1), 1, request);
    assert!(!error(&reply).1.contains("leave"), "{reply:?}");
    assert_refused(reply, "a name of its own with --id");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn read_replicas_leave_room_for_voters_and_replacements() {
    let (mut cluster, [leader, follower, _]) = with_two_replicas();
    for number in 6..=27 {
        let replica = add_read_replica(&mut cluster, number);
        cluster.kill(replica);
    }
    cluster.kill(follower);
    cluster.run_ms(2000);

    cluster.with_replica_flag.insert(id(28));
    cluster.start_newcomer(28);
    let reply = cluster.call(leader, 1, join(28));
    assert!(error(&reply).1.ends_with("node27, node6, node7, node8, node9"), "{reply:?}");
    assert_refused(reply, "`cachecli leave`");
    assert_eq!(cluster.call(leader, 1, leave(id(27))), Reply::Done);
    assert_eq!(cluster.call(leader, 1, join(28)), Reply::Done);

    cluster.with_replica_flag.insert(id(41));
    for (new, old) in [(id(40), follower), (id(41), id(6))] {
        let request = start_namesake(&mut cluster, new, old, true);
        assert_eq!(cluster.call(leader, 1, request), Reply::Done);
        cluster.run_until("the replacement", |cluster| !membership(cluster).contains(old));
    }

    // Voters can take the remaining places.
    (50..=54).for_each(|number| cluster.start_newcomer(number));
    for number in 50..54 {
        assert_eq!(cluster.call(leader, 1, join(number)), Reply::Done);
    }
    assert_refused(cluster.call(leader, 1, join(54)), "node7, node8, node9");
    let rebuild = Request::Rebuild { name: "node4".into(), reason: RebuildReason::Unwanted(4) };
    assert_refused(cluster.call(leader, 1, rebuild), "only from an empty data directory");
}
