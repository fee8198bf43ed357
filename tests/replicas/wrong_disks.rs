//! A node notices a disk that has lost entries, and only one process with an identity counts.

use raftcache::raft::{NodeId, Recovered};
use raftcache::replica::group::{
    AcknowledgedIndexes, Input, PeerMessage, Report, Run, RunEvent, RunVerdict,
};
use raftcache::request::{Reply, Request};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::{leave, settled};
use crate::{get, is_stored, set, value};

const CLONE: Run = Run(1);

fn warnings(cluster: &mut Cluster, node: NodeId) -> String {
    let Reply::Status(status) = cluster.call(node, 9, Request::Status) else { unreachable!() };
    status.warnings.join("\n")
}

fn write(cluster: &mut Cluster, value: &str) {
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, set("k", value))));
    cluster.run_ms(200);
}

/// Starts a node that is down from an old copy of its write-ahead log, and without the acknowledged
/// indexes that it has recorded since.
fn roll_back(cluster: &mut Cluster, node: NodeId, copy: Recovered) {
    cluster.expects_faults = true;
    cluster.acknowledged.remove(&node);
    cluster.start(node.0, copy);
}

fn verdict(cluster: &Cluster, node: NodeId, on: NodeId, run: Run) -> RunVerdict {
    cluster.nodes[&node].router.group().run_verdict(on, run)
}

/// Without the rule, the copy and the node that has missed the write would elect a leader.
#[test]
fn an_old_copy_does_not_help_to_elect_a_leader_that_lacks_a_write() {
    let mut cluster = settled(3);
    let (leader, copied) = (cluster.leader().unwrap(), cluster.follower());
    let lagging = remaining_node(leader, copied);
    write(&mut cluster, "old");
    let copy = cluster.nodes[&copied].journal.clone();
    cluster.stuck_disks.insert(lagging);
    write(&mut cluster, "new");
    let [leader_disk, lagging_disk, _] = [leader, lagging, copied].map(|it| cluster.kill(it));
    cluster.stuck_disks.clear();
    cluster.start(lagging.0, lagging_disk);
    roll_back(&mut cluster, copied, copy);
    cluster.run_ms(5000);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.faults[&copied].contains("--rebuild"));
    assert!(warnings(&mut cluster, lagging).contains(&format!("node{} doesn't count", copied.0)));
    cluster.start(leader.0, leader_disk);
    assert_eq!(value(&cluster.call(lagging, 1, get("k"))).unwrap(), "new");
    // The node remembers the loss, even if no other node does.
    cluster.cut_links.extend([(leader, copied), (lagging, copied)]);
    cluster.faults.clear();
    cluster.restart(copied);
    cluster.run_ms(10);
    assert!(cluster.faults.contains_key(&copied));
}

/// After all nodes have moved, each may know only the address of the one that `--join` names.
#[test]
fn a_node_votes_once_a_majority_has_told_what_it_knows_even_through_another_node() {
    let mut cluster = settled(5);
    let [first, second, third, ..] = [1, 2, 3, 4, 5].map(|number| cluster.kill(id(number)));
    cluster.cut_links.extend([(id(2), id(3)), (id(3), id(2))]);
    cluster.start(1, first);
    cluster.start(2, second);
    cluster.run_ms(4000);
    assert!(warnings(&mut cluster, id(2)).contains("doesn't vote until"));
    cluster.start(3, third);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
}

#[test]
fn a_node_with_a_shorter_log_does_not_lower_the_majority() {
    let mut cluster = settled(5);
    let [disk, ..] = [1, 2, 3, 4, 5].map(|number| cluster.kill(id(number)));
    cluster.start(1, disk);
    let runs = vec![(id(1), cluster.nodes[&id(1)].run)];
    let report = Box::new(Report { voters: vec![id(1)], runs, ..Report::default() });
    cluster.input(id(1), Input::Peer { from: id(2), message: PeerMessage::Report(report) });
    cluster.run_ms(4000);
    assert!(warnings(&mut cluster, id(1)).contains("doesn't vote until"));
}

#[test]
fn what_a_stale_disk_has_acknowledged_no_longer_counts_for_a_commit() {
    let mut cluster = settled(5);
    let (leader, copied) = (cluster.leader().unwrap(), cluster.follower());
    let copy = cluster.nodes[&copied].journal.clone();
    cluster.stuck_disks.extend((1..=5).map(id).filter(|it| ![leader, copied].contains(it)));
    let asked = cluster.send(leader, 1, set("k", "v"));
    cluster.run_ms(200);
    cluster.kill(copied);
    roll_back(&mut cluster, copied, copy);
    for is_committed in [false, true] {
        cluster.run_ms(100);
        cluster.stuck_disks.pop_first();
        cluster.run_ms(100);
        assert_eq!(cluster.reply(asked).is_some(), is_committed);
    }
}

/// The node can't ask the voters that it knows, because they have all been replaced.
#[test]
fn a_node_with_an_outdated_configuration_still_gets_to_vote() {
    let mut cluster = settled(3);
    let (leader, away) = (cluster.leader().unwrap(), cluster.follower());
    let disk = cluster.kill(away);
    for (new, old) in [(4, remaining_node(leader, away)), (5, leader)] {
        cluster.start_newcomer(new);
        let join = Request::Join { name: format!("node{new}"), peer_address: format!("peer{new}") };
        assert_eq!(cluster.call(leader, 1, join), Reply::Done);
        cluster.run_ms(1000);
        assert_eq!(cluster.call(id(new), 1, leave(old)), Reply::Done);
        cluster.kill(old);
    }
    cluster.kill(id(5));
    cluster.run_until("the end of the term", |cluster| cluster.leader().is_none());
    cluster.start(away.0, disk);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
}

#[test]
fn two_old_copies_of_three_leave_no_majority_and_all_say_so() {
    let mut cluster = settled(3);
    let copies = [1, 2].map(|number| cluster.nodes[&id(number)].journal.clone());
    write(&mut cluster, "new");
    for (number, copy) in (1..).zip(copies) {
        cluster.kill(id(number));
        roll_back(&mut cluster, id(number), copy);
    }
    cluster.run_ms(3000);
    for node in (1..=3).map(id) {
        assert!(warnings(&mut cluster, node).contains("`cached recover`"), "{node}");
    }
}

/// A rebuild would need a leader, and on the complete node it would discard the only copy of a write.
#[test]
fn an_old_copy_and_a_diverged_log_add_up_to_no_majority() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(1000);
    let (complete, copied) = (cluster.leader().unwrap(), cluster.follower());
    let lagging = remaining_node(complete, copied);
    let (copy, lagging_disk) = (cluster.nodes[&copied].journal.clone(), cluster.kill(lagging));
    ["paid", "twice"].into_iter().for_each(|value| write(&mut cluster, value));
    let [disk, _] = [complete, copied].map(|it| cluster.kill(it));
    roll_back(&mut cluster, copied, copy);
    cluster.start(lagging.0, lagging_disk);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    cluster.start(complete.0, disk);
    cluster.run_ms(5000);
    for node in [complete, copied, lagging] {
        let said = warnings(&mut cluster, node);
        assert!(said.contains("`cached recover`") && !said.contains("restart it with"), "{said}");
        assert!(
            said.contains(&format!("node{} doesn't count, because it has", complete.0)),
            "{said}"
        );
    }
}

#[test]
fn a_tail_that_the_next_leader_has_replaced_is_no_loss() {
    let mut cluster = settled(5);
    let (old, follower) = (cluster.leader().unwrap(), cluster.follower());
    let others: Vec<_> = (1..=5).map(id).filter(|it| ![old, follower].contains(it)).collect();
    let apart = |a, b| [(a, b), (b, a)];
    cluster
        .cut_links
        .extend(others.iter().flat_map(|&it| [apart(it, old), apart(it, follower)]).flatten());
    (1..=3).for_each(|connection| _ = cluster.send(old, connection, set("k", "tail")));
    cluster.run_ms(200);
    let tail = cluster.nodes[&follower].journal.entries.last().unwrap().id;
    assert_eq!(
        cluster.nodes[&follower].router.group().acknowledged_indexes().acknowledged[&follower]
            .entry,
        tail
    );
    cluster.kill(old);
    cluster.run_until("the next leader", |cluster| cluster.leader().is_some());
    // The follower has stored the new term and deleted its tail, but has no new entry yet.
    let term = cluster.nodes[&cluster.leader().unwrap()].router.group().raft().term();
    cluster.cut_links.clear();
    cluster.restart_with(follower, |disk| {
        (disk.hard_state.term, disk.hard_state.vote) = (term, None);
        disk.entries.truncate(disk.entries.len() - 3);
    });
    write(&mut cluster, "new");
    assert_eq!(value(&cluster.call(follower, 1, get("k"))).unwrap(), "new");
}

/// If a machine is restored with its memory, its process instance has the same id as before.
#[test]
fn an_instance_that_has_forgotten_its_own_acknowledgements_is_told() {
    let mut cluster = settled(3);
    let (leader, node) = (cluster.leader().unwrap(), cluster.follower());
    let copy = cluster.nodes[&node].journal.clone();
    write(&mut cluster, "new");
    cluster.next_instance = Some(cluster.nodes[&node].run);
    cluster.kill(node);
    roll_back(&mut cluster, node, copy);
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&node));
    assert!(warnings(&mut cluster, leader).contains("--rebuild"));
}

#[test]
fn the_loss_of_a_clone_is_not_held_against_its_original() {
    let mut cluster = settled(3);
    let (leader, node) = (cluster.leader().unwrap(), cluster.follower());
    write(&mut cluster, "old");
    cluster.paused.insert(node);
    let evidence = AcknowledgedIndexes { is_lost: true, ..AcknowledgedIndexes::default() };
    let message = PeerMessage::Report(Box::new(Report { evidence, ..Report::default() }));
    cluster.run_ms(10);
    cluster.input(leader, Input::Run(node, RunEvent::Connected(CLONE)));
    cluster.input(leader, Input::Peer { from: node, message });
    cluster.run_ms(200);
    assert!(warnings(&mut cluster, leader).contains("doesn't count"));
    cluster.input(leader, Input::Run(node, RunEvent::Connected(cluster.nodes[&node].run)));
    cluster.paused.clear();
    write(&mut cluster, "new");
    assert_eq!(value(&cluster.call(node, 1, get("k"))).unwrap(), "new");
    assert_eq!(warnings(&mut cluster, leader), "");
}

#[test]
fn a_second_instance_is_refused_as_long_as_the_first_one_answers() {
    let mut cluster = settled(3);
    let (leader, node) = (cluster.leader().unwrap(), cluster.follower());
    let (third, first) = (remaining_node(leader, node), cluster.nodes[&node].run);
    cluster.input(leader, Input::Run(node, RunEvent::Appeared(CLONE)));
    cluster.run_ms(10);
    assert_eq!(verdict(&cluster, leader, node, CLONE), RunVerdict::Refused);
    assert_eq!(verdict(&cluster, leader, leader, CLONE), RunVerdict::Refused);
    assert!(warnings(&mut cluster, leader).contains("a second process has the identity"));
    cluster.run_ms(400);

    cluster.paused.insert(node);
    for asked in [leader, third] {
        cluster.input(asked, Input::Run(node, RunEvent::Appeared(CLONE)));
    }
    cluster.run_ms(290);
    assert_eq!(verdict(&cluster, leader, node, CLONE), RunVerdict::Pending);
    cluster.run_ms(20);
    assert_eq!(verdict(&cluster, leader, node, CLONE), RunVerdict::Admitted);
    assert_eq!(cluster.closed_runs, [(leader, node, first)], "a follower doesn't decide");
    cluster.input(leader, Input::Run(node, RunEvent::Connected(CLONE)));
    cluster.run_ms(100);
    assert_eq!(cluster.closed_runs[1..], [(third, node, first)]);
    assert_eq!(verdict(&cluster, third, node, CLONE), RunVerdict::Admitted);
    assert_eq!(verdict(&cluster, third, node, first), RunVerdict::Pending);
}

/// Otherwise two process instances with one identity could each vote at the node that has admitted
/// them.
#[test]
fn an_instance_that_one_node_refuses_does_not_vote_at_another() {
    let mut cluster = settled(3);
    let (leader, node) = (cluster.leader().unwrap(), cluster.follower());
    cluster.kill(leader);
    cluster.run_ms(10);
    for _ in 0..5 {
        cluster.input(node, Input::Run(leader, RunEvent::Refuses));
        cluster.run_ms(1000);
    }
    assert_eq!(cluster.leader(), None);
    assert!(warnings(&mut cluster, node).contains("refuses this process"));
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
}
