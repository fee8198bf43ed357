//! State checks: nodes whose states differ although their logs agree. The tests cause this by
//! changing the value of a write in a node's write-ahead log before it restarts.

use crate::cluster::{Cluster, id, remaining_node};
use crate::{all_agree, error, get, is_stored, set, value, with_journals_of, with_small_journals};
use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{Index, NodeId, Payload, Recovered};
use raftcache::replica::group::integrity::state_check::SAMPLE_EVERY;
use raftcache::replica::group::{Input, PeerMessage, StateMessage};
use raftcache::request::{Command, ErrorKind, Request};

/// Writes until every node has kept the hash of its state once more.
pub fn write_until_next_sample(cluster: &mut Cluster, through: NodeId) {
    let last = |cluster: &Cluster| cluster.nodes[&through].router.group().raft().last().index.0;
    let until = (last(cluster) / SAMPLE_EVERY + 1) * SAMPLE_EVERY + 10;
    while last(cluster) < until {
        write_hundred_keys(cluster, through);
    }
}

fn write_hundred_keys(cluster: &mut Cluster, through: NodeId) {
    let asked: Vec<_> =
        (0..100).map(|n| cluster.send(through, n, set(&format!("k{n}"), "v"))).collect();
    for asked in asked {
        assert!(is_stored(&cluster.wait_for(asked)));
    }
}

/// Changes the value that the first SET of `key` has written.
fn corrupt(journal: &mut Recovered, key: &str) {
    rewrite(journal, key, "wrong");
}

fn repair(journal: &mut Recovered, key: &str) {
    rewrite(journal, key, "right");
}

fn rewrite(journal: &mut Recovered, key: &str, written: &'static str) {
    for entry in &mut journal.entries {
        let Payload::Command(command) = &mut entry.payload else { continue };
        let mut proposal = Proposal::decode(command.clone()).expect("a proposal");
        let Action::Run { batch, .. } = &mut proposal.action else { continue };
        if let Command::Set { key: name, value, .. } = &mut batch.commands[0]
            && &name.name[..] == key.as_bytes()
        {
            *value = written.into();
            *command = proposal.encode();
            return;
        }
    }
    panic!("{key} was never set");
}

fn voters(count: u128) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(count);
    cluster.expects_faults = true;
    let leader = cluster.leader().expect("a leader");
    assert!(is_stored(&cluster.call(leader, 1, set("precious", "right"))));
    cluster.run_ms(100);
    (cluster, leader)
}

/// Returns a cluster of three in which the leader and a follower have different states, and the
/// third node is cut off. So no majority agrees, and both have stopped serving.
fn two_undecided() -> (Cluster, NodeId, NodeId) {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    let away = remaining_node(leader, wrong);
    restart_corrupted(&mut cluster, wrong);
    cluster.run_ms(500);
    for node in [leader, wrong] {
        cluster.cut_links.extend([(node, away), (away, node)]);
    }
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("both to stop", |cluster| {
        cluster.faults.len() == 2
            && cluster.faults.values().all(|fault| fault.contains("no majority"))
    });
    (cluster, leader, wrong)
}

pub fn restart_corrupted(cluster: &mut Cluster, node: NodeId) {
    cluster.restart_with(node, |journal| corrupt(journal, "precious"));
}

fn installed_snapshots(cluster: &Cluster, node: NodeId) -> usize {
    cluster.nodes[&node].files.received
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_with_a_wrong_state_stops_serving_and_gets_the_leaders() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    restart_corrupted(&mut cluster, wrong);
    let reply = cluster.call(wrong, 2, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("wrong"), "the fault is not found yet");
    write_until_next_sample(&mut cluster, leader);
    let written_ms = cluster.now_ms;
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    assert!(
        cluster.now_ms < written_ms + 500,
        "the node has answered the first question of the state check too late"
    );
    assert!(cluster.faults[&wrong].contains("differs from a majority"), "{:?}", cluster.faults);
    let reply = cluster.call(wrong, 3, get("precious"));
    assert_eq!(error(&reply).0, ErrorKind::NotServing, "{reply:?}");
    // The other nodes accept writes in the meantime.
    let mut n = 0;
    cluster.run_until_mut("the node to serve again", |cluster| {
        n += 1;
        cluster.send(leader, 100 + n, set(&format!("meanwhile{n}"), "v"));
        cluster.faults.is_empty()
    });
    let reply = cluster.call(wrong, 4, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("right"));
    // The node has forgotten the hashes of its old state, so it isn't found wrong again.
    cluster.run_ms(15_000);
    assert_eq!(installed_snapshots(&cluster, wrong), 1);
    // It continues like the others, even after a restart.
    write_until_next_sample(&mut cluster, wrong);
    cluster.restart(wrong);
    all_agree(&mut cluster);
    cluster.run_ms(15_000);
    assert_eq!(cluster.faults.len(), 0, "{:?}", cluster.faults);
}

#[test]
fn a_leader_with_a_wrong_state_hands_over_and_gets_its_successors() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    restart_corrupted(&mut cluster, wrong);
    let to = Some(format!("node{}", wrong.0));
    cluster.run_ms(500);
    cluster.call(leader, 1, Request::Transfer { to });
    cluster.run_until("the node to lead", |cluster| cluster.leader() == Some(wrong));
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(wrong));
    assert_eq!(cluster.faults.len(), 1, "{:?}", cluster.faults);
    cluster.run_until("the node to serve again", |cluster| cluster.faults.is_empty());
    let reply = cluster.call(wrong, 4, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("right"));
    write_until_next_sample(&mut cluster, wrong);
    all_agree(&mut cluster);
}

/// A leader that finds its state wrong must not hand over to a node with the same fault.
#[test]
fn leadership_does_not_go_to_a_node_with_a_wrong_state() {
    let (mut cluster, leader) = voters(5);
    let wrong: Vec<_> = (1..=5).map(id).filter(|&node| node != leader).skip(2).collect();
    for &node in &wrong {
        restart_corrupted(&mut cluster, node);
        cluster.run_ms(500);
    }
    let to = Some(format!("node{}", wrong[0].0));
    cluster.call(leader, 1, Request::Transfer { to });
    cluster.run_until("the node to lead", |cluster| cluster.leader() == Some(wrong[0]));
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("both to stop", |cluster| cluster.faults.len() == 2);
    cluster.run_until("another leader", |cluster| {
        assert_ne!(cluster.leader(), Some(wrong[1]));
        cluster.leader() != Some(wrong[0])
    });
    cluster.run_until("both to serve again", |cluster| cluster.faults.is_empty());
}

/// The leader compares states even if there are no new entries. Its snapshot is too old to help, so
/// it takes a new one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_restarted_node_with_a_wrong_state_is_found_without_writes() {
    let mut cluster = with_journals_of(3, 400_000);
    cluster.expects_faults = true;
    let leader = cluster.leader().expect("a leader");
    while cluster.nodes.values().any(|node| node.files.count() == 0) {
        write_hundred_keys(&mut cluster, leader);
    }
    assert!(is_stored(&cluster.call(leader, 1, set("precious", "right"))));
    write_until_next_sample(&mut cluster, leader);
    cluster.run_ms(5000);
    assert_eq!(cluster.nodes[&leader].files.count(), 1, "the leader has only an old snapshot");
    let wrong = cluster.follower();
    restart_corrupted(&mut cluster, wrong);
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    cluster.run_until("the node to serve again", |cluster| cluster.faults.is_empty());
    let reply = cluster.call(wrong, 4, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("right"));
    assert_eq!(installed_snapshots(&cluster, wrong), 1);
}

/// The log of a node with a wrong state is correct, so its disk and its vote still count.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_with_a_wrong_state_still_stores_and_votes() {
    (0..10).for_each(assert_stores_and_votes);
}

fn assert_stores_and_votes(seed: u64) {
    let (mut cluster, leader) = voters(3);
    cluster.run_ms(seed);
    let wrong = cluster.follower();
    let other = remaining_node(leader, wrong);
    restart_corrupted(&mut cluster, wrong);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    cluster.kill(leader);
    cluster.run_until("the third node to lead", |cluster| {
        let role = cluster.nodes[&wrong].router.group().raft().role().name();
        assert_eq!(role, "follower", "the node lets others become candidates first");
        cluster.leader() == Some(other)
    });
    assert!(is_stored(&cluster.call(other, 5, set("precious", "newer"))));
    cluster.run_until("the node to serve again", |cluster| cluster.faults.is_empty());
    let reply = cluster.call(wrong, 4, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("newer"));
}

/// A node with a wrong state may be the only one left with an acknowledged write. It leads until
/// another node has that write as well, but serves no clients.
#[test]
fn a_node_with_a_wrong_state_leads_until_another_can() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    let other = remaining_node(leader, wrong);
    restart_corrupted(&mut cluster, wrong);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    for node in [leader, wrong] {
        cluster.cut_links.extend([(node, other), (other, node)]);
    }
    assert!(is_stored(&cluster.call(leader, 5, set("precious", "newer"))));
    cluster.kill(leader);
    cluster.cut_links.clear();
    let asked = cluster.send(other, 6, get("precious"));
    cluster.run_until("the third node to lead", |cluster| cluster.leader() == Some(other));
    assert_eq!(value(&cluster.wait_for(asked)).as_deref(), Some("newer"));
    cluster.run_until("the node to serve again", |cluster| cluster.faults.is_empty());
    let reply = cluster.call(wrong, 4, get("precious"));
    assert_eq!(value(&reply).as_deref(), Some("newer"));
}

/// A node with a wrong state fails. The others apply more entries, and forget the state that they
/// had when the fault was found. That must not look like another fault.
#[test]
fn a_wrong_node_that_fails_stops_no_other() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    restart_corrupted(&mut cluster, wrong);
    // Nothing is written, so the check is about an index at which nodes keep no hash.
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    cluster.kill(wrong);
    cluster.faults.clear();
    for round in 0..20 {
        assert!(is_stored(&cluster.call(leader, 1, set("k", &round.to_string()))));
        cluster.run_ms(1000);
        assert!(cluster.faults.is_empty(), "{round}: {:?}", cluster.faults);
    }
}

/// A wrong node that fails must not keep others from being found.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_wrong_node_that_fails_hides_no_other() {
    let (mut cluster, leader) = voters(5);
    let followers: Vec<_> = (1..=5).map(id).filter(|&node| node != leader).collect();
    restart_corrupted(&mut cluster, followers[0]);
    cluster.run_until("the node to stop serving", |cluster| {
        cluster.faults.contains_key(&followers[0])
    });
    cluster.kill(followers[0]);
    cluster.faults.clear();
    write_hundred_keys(&mut cluster, leader);
    restart_corrupted(&mut cluster, followers[1]);
    cluster.run_until("the other node to stop serving", |cluster| {
        cluster.faults.contains_key(&followers[1])
    });
    cluster.run_until("the other node to serve again", |cluster| cluster.faults.is_empty());
}

/// A node whose state is wrong doesn't count in state checks until it has a new state, however long
/// that takes.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_with_a_wrong_state_does_not_count_in_checks() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    let other = remaining_node(leader, wrong);
    restart_corrupted(&mut cluster, wrong);
    cluster.loses_snapshot_messages = true;
    cluster.run_until("the node to stop serving", |cluster| cluster.faults.contains_key(&wrong));
    for _ in 0..3 {
        cluster.run_ms(5000);
        let files = cluster.take_snapshot_files(other);
        let journal = cluster.kill(other);
        cluster.run_ms(8000);
        assert_eq!(cluster.faults.len(), 1, "{:?}", cluster.faults);
        assert!(
            is_stored(&cluster.call(leader, 2, set("k", "v"))),
            "a write has failed, although two of three nodes could store it"
        );
        cluster.start_with(other.0, journal, files);
    }
    cluster.loses_snapshot_messages = false;
    cluster.run_until("the node to serve again", |cluster| cluster.faults.is_empty());
}

/// Two nodes have stopped because their states differ. One of them learns the majority's hash at an
/// index. If it has passed that index and forgotten its own hash, this says nothing about its
/// state.
#[test]
fn a_stopped_node_accepts_a_check_result_only_for_a_later_index() {
    for (ahead, expected) in [(0, "no majority"), (1, "differs from a majority")] {
        let (mut cluster, leader, wrong) = two_undecided();
        let applied = cluster.nodes[&wrong].router.group().raft().applied().index;
        let index = Index(if ahead == 0 { 1 } else { applied.0 + ahead });
        let message = PeerMessage::State(StateMessage::Verdict { index, hash: Some(1) });
        cluster.input(wrong, Input::Peer { from: leader, message });
        cluster.run_ms(10);
        assert!(cluster.faults[&wrong].contains(expected), "{:?}", cluster.faults);
    }
}

/// The leader waits for a node whose answer could decide, but not for ever.
#[test]
fn a_node_that_never_answers_does_not_delay_a_check_for_ever() {
    let (mut cluster, leader) = voters(3);
    let wrong = cluster.follower();
    let other = remaining_node(leader, wrong);
    restart_corrupted(&mut cluster, wrong);
    cluster.silent_about_state.insert(other);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_until("all nodes to stop serving", |cluster| cluster.faults.len() == 3);
    cluster.silent_about_state.clear();
    cluster.run_until("the nodes to serve again", |cluster| cluster.faults.is_empty());
    assert_eq!(installed_snapshots(&cluster, wrong), 1);
}

/// A node that has already passed the index in question is asked about a later one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn nodes_that_have_passed_an_index_are_asked_about_a_later_one() {
    for start in 0..12 {
        let (mut cluster, leader) = voters(3);
        let wrong = cluster.follower();
        let other = remaining_node(leader, wrong);
        restart_corrupted(&mut cluster, wrong);
        for round in start..start + 300 {
            // Some questions get lost. When they are repeated, the node has applied more.
            match round % 12 {
                0 => drop(cluster.cut_links.insert((leader, other))),
                6 => cluster.cut_links.clear(),
                _ => {}
            }
            cluster.send(leader, 1, set("k", &round.to_string()));
            cluster.run_ms(100);
            assert!(cluster.faults.keys().all(|&node| node == wrong), "{:?}", cluster.faults);
        }
        assert_eq!(installed_snapshots(&cluster, wrong), 1, "the wrong state was not found");
    }
}

/// A majority agrees as soon as the third node is back, or a restarted node has another state.
#[test]
fn a_majority_that_forms_later_decides() {
    for restarts in [false, true] {
        let (mut cluster, _, wrong) = two_undecided();
        if restarts {
            cluster.restart_with(wrong, |journal| repair(journal, "precious"));
        } else {
            cluster.cut_links.clear();
        }
        cluster.run_until("all nodes to serve again", |cluster| cluster.faults.is_empty());
        let reply = cluster.call(wrong, 4, get("precious"));
        assert_eq!(value(&reply).as_deref(), Some("right"), "{restarts}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn without_a_majority_all_nodes_stop_and_say_why() {
    for (count, dead, wrong) in [(2, 0, 1), (5, 2, 1), (3, 0, 2)] {
        let (mut cluster, leader) = voters(count);
        let followers: Vec<_> = (1..=count).map(id).filter(|&node| node != leader).collect();
        let (wrong, others) = followers.split_at(wrong);
        for (n, node) in wrong.iter().enumerate() {
            // Each of these nodes gets a different state.
            assert!(is_stored(&cluster.call(leader, 1, set(&format!("own{n}"), "right"))));
            cluster.run_ms(100);
            cluster.restart_with(*node, |journal| corrupt(journal, &format!("own{n}")));
            cluster.run_ms(500);
        }
        others[..dead].iter().for_each(|node| drop(cluster.kill(*node)));
        write_until_next_sample(&mut cluster, leader);
        cluster.run_until("all nodes to stop serving", |cluster| {
            cluster.faults.len() == cluster.nodes.len()
        });
        for node in cluster.nodes.keys().copied().collect::<Vec<_>>() {
            let reply = cluster.call(node, 9, get("precious"));
            assert!(error(&reply).1.contains("no majority agrees"), "{count}: {reply:?}");
        }
        // Only a restart builds the state from the disk again.
        cluster.run_ms(10_000);
        assert_eq!(cluster.faults.len(), cluster.nodes.len());
    }
}

/// The membership is part of the state hash. Adding, promoting and removing members must not look
/// like a fault.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_change_of_members_is_no_fault() {
    let mut cluster = with_small_journals(3);
    let leader = cluster.leader().expect("a leader");
    write_until_next_sample(&mut cluster, leader);
    cluster.start_newcomer(4);
    cluster.call(leader, 1, Request::Join { name: "node4".into(), peer_address: "peer4".into() });
    cluster.run_until("the new node to get a snapshot", |cluster| {
        installed_snapshots(cluster, id(4)) == 1
    });
    write_until_next_sample(&mut cluster, leader);
    cluster.restart(id(4));
    // A node that was cut off in the meantime gets the new membership with a snapshot.
    let away = (1..=3).map(id).find(|&node| node != leader).expect("a follower");
    for node in 1..=4 {
        cluster.cut_links.extend([(id(node), away), (away, id(node))]);
    }
    let gone = Request::Leave { name: "node4".into() };
    cluster.call(leader, 1, gone);
    write_until_next_sample(&mut cluster, leader);
    cluster.cut_links.clear();
    cluster
        .run_until("the node to get a snapshot", |cluster| installed_snapshots(cluster, away) == 1);
    write_until_next_sample(&mut cluster, leader);
    cluster.run_ms(15_000);
    assert!(cluster.faults.is_empty(), "{:?}", cluster.faults);
}
