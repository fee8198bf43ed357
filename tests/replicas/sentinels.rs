//! The nodes as sentinels: they agree on the master, and tell their subscribers of each change.

use raftcache::acl::Login;
use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{Input, MemberReport, PeerMessage};
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::{Availability, Reply, Request};

use crate::cluster::{Cluster, id};
use crate::members::{is_voter, join};
use crate::read_replicas::add_read_replica;

const SUBSCRIBER: u64 = 5;

fn start_with(count: u128, set: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::with(count, set);
    cluster.run_ms(500);
    (1..=count).for_each(|number| subscribe(&mut cluster, id(number)));
    cluster
}

fn start() -> (Cluster, [NodeId; 3]) {
    let cluster = start_with(3, |_| {});
    let roles = cluster.roles();
    (cluster, roles)
}

fn subscribe(cluster: &mut Cluster, node: NodeId) {
    let request = request_for(&[((TopicKind::Channel, "+switch-master".into()), true)].into());
    assert_eq!(cluster.call(node, SUBSCRIBER, request), Reply::Done);
}

fn named_by(cluster: &Cluster, node: NodeId) -> Option<NodeId> {
    let directory = cluster.nodes[&node].router.directory();
    directory.named().map(|listed| id(listed.node))
}

#[track_caller]
fn assert_all_name(cluster: &Cluster, master: NodeId) {
    for &node in cluster.nodes.keys() {
        assert_eq!(named_by(cluster, node), Some(master), "the master of {node}");
    }
}

/// The new masters that a node has announced to its subscriber.
fn switches(cluster: &Cluster, node: NodeId) -> Vec<NodeId> {
    let bytes = cluster.pushed.get(&(node, SUBSCRIBER)).cloned().unwrap_or_default();
    let text = String::from_utf8(bytes).unwrap();
    let hosts = text.lines().filter_map(|line| line.strip_prefix("mymaster ")?.split(' ').nth(2));
    hosts.map(|host| id(host.trim_start_matches("client").parse().unwrap())).collect()
}

fn transfer(cluster: &mut Cluster, to: NodeId) {
    let request = Request::Transfer { to: Some(format!("node{}", to.0)) };
    assert_eq!(cluster.call(to, 99, request), Reply::Done);
    cluster.run_ms(100);
}

/// Jedis stayed with a dead node that only its own sentinel had named.
#[test]
fn restarted_nodes_name_the_same_master_and_all_announce_its_failure() {
    let (mut cluster, [master, second, third]) = start();
    for (leader, restarted) in [(second, third), (third, second)] {
        transfer(&mut cluster, leader);
        cluster.restart(restarted);
        cluster.run_ms(1);
        subscribe(&mut cluster, restarted);
        cluster.run_ms(2000);
        assert_all_name(&cluster, master);
    }
    assert!(
        (1..=3).all(|node| switches(&cluster, id(node)).is_empty()),
        "an election is no change"
    );

    cluster.crash_process(master);
    cluster.run_ms(3000);
    assert_all_name(&cluster, third);
    assert_eq!([switches(&cluster, second), switches(&cluster, third)], [[third], [third]]);
}

#[test]
fn the_successor_of_a_dead_leader_is_named_right_after_its_election() {
    let (mut cluster, [master, second, third]) = start();
    cluster.crash_process(master);
    [second, third].into_iter().for_each(|node| cluster.input(node, Input::LinkLost(master)));
    cluster.run_until("a leader", |it| it.leader().is_some());
    cluster.run_ms(3);
    assert_all_name(&cluster, cluster.leader().unwrap());
}

#[test]
fn a_leader_that_has_just_restarted_keeps_the_master() {
    let (mut cluster, [master, second, third]) = start();
    transfer(&mut cluster, second);
    cluster.restart(third);
    cluster.run_ms(350);
    transfer(&mut cluster, third);
    cluster.run_ms(2000);
    assert_all_name(&cluster, master);
    assert!(switches(&cluster, second).is_empty());
}

#[test]
fn a_leader_that_has_just_joined_keeps_the_master() {
    let (mut cluster, [master, ..]) = start();
    cluster.start_newcomer(4);
    assert_eq!(cluster.call(master, 90, join(4)), Reply::Done);
    cluster.run_until("a fourth voter", |it| is_voter(it, id(4)));
    cluster.run_ms(60);
    transfer(&mut cluster, id(4));
    assert_all_name(&cluster, master);
}

#[test]
fn a_master_that_was_paused_follows_the_others_and_tells_its_subscribers() {
    let (mut cluster, [master, ..]) = start();
    cluster.paused.insert(master);
    cluster.run_ms(3000);
    let new = cluster.leader().unwrap();
    cluster.paused.clear();
    cluster.run_ms(2000);
    assert_all_name(&cluster, new);
    assert!((1..=3).all(|node| switches(&cluster, id(node)) == [new]));
}

#[test]
fn a_leader_that_is_cut_off_does_not_replace_the_master() {
    let (mut cluster, [master, second, third]) = start();
    transfer(&mut cluster, second);
    for other in [master, third] {
        cluster.cut(second, other);
        cluster.input(second, Input::LinkLost(other));
    }
    cluster.run_ms(3000);
    cluster.cut_links.clear();
    cluster.run_ms(4000);
    assert_all_name(&cluster, master);
    assert!(switches(&cluster, master).is_empty() && switches(&cluster, third).is_empty());
}

#[test]
fn a_node_without_a_link_to_the_leader_learns_the_choice_from_another() {
    let mut cluster = start_with(5, |_| {});
    let master = cluster.leader().unwrap();
    let others = Vec::from_iter((1..=5).map(id).filter(|&node| node != master));
    transfer(&mut cluster, others[0]);
    cluster.cut(others[0], others[1]);
    cluster.crash_process(master);
    cluster.run_ms(3000);
    assert_all_name(&cluster, others[0]);
    assert_eq!(switches(&cluster, others[1]), [others[0]]);
}

#[test]
fn a_removed_master_is_replaced_by_a_voter() {
    let (mut cluster, [master, second, _]) = start();
    transfer(&mut cluster, second);
    let reply = cluster.call(second, 99, Request::Leave { name: format!("node{}", master.0) });
    assert_eq!(reply, Reply::Done);
    cluster.kill(master);
    cluster.run_ms(100);
    assert_all_name(&cluster, second);
}

#[test]
fn the_sentinels_learn_the_ports_of_each_other() {
    let mut cluster = start_with(3, |it| it.with_ports = [id(1), id(2)].into());
    let ports_at_3 = |cluster: &Cluster| {
        let directory = cluster.nodes[&id(3)].router.directory();
        Vec::from_iter(directory.voters().map(|listed| listed.sentinel_port))
    };
    cluster.run_ms(500);
    assert_eq!(ports_at_3(&cluster), [26379, 26379, 0]);
    cluster.with_ports.clear();
    cluster.restart(id(2));
    cluster.run_ms(2000);
    assert_eq!(ports_at_3(&cluster), [26379, 0, 0]);
}

fn state_at(cluster: &Cluster, node: NodeId, member: NodeId) -> &'static str {
    cluster.nodes[&node].router.directory().state_of(member.0).name()
}

#[test]
fn an_election_changes_the_state_of_no_other_member() {
    let (mut cluster, [leader, one, another]) = start();
    let [healthy, hung] = [4, 5].map(|number| add_read_replica(&mut cluster, number));
    cluster.paused.insert(hung);
    cluster.run_ms(2100);

    cluster.crash_process(leader);
    for _ in 0..500 {
        cluster.run_ms(10);
        for node in [one, another, healthy] {
            let states =
                [one, another, healthy, hung].map(|member| state_at(&cluster, node, member));
            assert_eq!(states, ["serving", "serving", "serving", "down"], "at {node}");
        }
    }
    assert!(cluster.leader().is_some());
    assert_eq!(state_at(&cluster, one, leader), "down");
}

/// A node that copies the log reports no problem before it has reached the entry that has added it.
#[test]
fn a_member_that_reports_an_old_index_does_not_serve() {
    let (mut cluster, [leader, follower, _]) = start();
    cluster.paused.insert(follower);
    cluster.network.push_back((
        follower,
        leader,
        PeerMessage::Member(MemberReport::Applied(Index(1))),
    ));
    assert_eq!(state_at(&cluster, leader, follower), "serving");

    cluster.run_ms(200);
    assert_eq!(state_at(&cluster, leader, follower), "loading");
}

#[test]
fn subscribers_learn_that_a_read_replica_joins_hangs_and_returns() {
    let (mut cluster, [_, sentinel, _]) = start();
    let topics =
        ["+slave", "+sdown", "-sdown"].map(|name| ((TopicKind::Channel, name.into()), true));
    assert_eq!(cluster.call(sentinel, SUBSCRIBER, request_for(&topics.into())), Reply::Done);
    let take_events = |cluster: &mut Cluster| {
        let text =
            String::from_utf8(cluster.pushed.remove(&(sentinel, SUBSCRIBER)).unwrap()).unwrap();
        assert!(text.contains("slave client4") && text.contains(" @ mymaster client"), "{text}");
        Vec::from_iter(text.lines().filter(|line| line.starts_with(['+', '-']))).join(" ")
    };

    let replica = add_read_replica(&mut cluster, 4);
    assert_eq!(take_events(&mut cluster), "+slave -sdown");
    cluster.paused.insert(replica);
    cluster.run_ms(5000);
    assert_eq!(take_events(&mut cluster), "+sdown");
    cluster.paused.clear();
    cluster.run_ms(5000);
    assert_eq!(take_events(&mut cluster), "-sdown");
}

#[test]
fn voters_dismiss_their_clients_only_after_ten_seconds_without_a_leader() {
    let (mut cluster, nodes @ [master, one, another]) = start();
    let dismissing = |cluster: &Cluster| {
        nodes.map(|node| cluster.nodes[&node].router.directory().dismisses_clients)
    };
    assert_all_name(&cluster, master);
    for (from, to) in [(master, one), (master, another), (one, another)] {
        cluster.cut(from, to);
    }

    cluster.run_ms(9900);
    assert_eq!(dismissing(&cluster), [false; 3]);
    cluster.run_ms(2000);
    assert_eq!(dismissing(&cluster), [true; 3]);
    cluster.cut_links.clear();
    cluster.run_ms(2000);
    assert_eq!(dismissing(&cluster), [false; 3]);
}

fn stand_ins(cluster: &Cluster, node: NodeId) -> Vec<NodeId> {
    cluster.nodes[&node].router.directory().stand_ins.iter().map(|&voter| id(voter)).collect()
}

/// Cuts some of five nodes off from the others, and returns those.
fn partition(cluster: &mut Cluster, minority: &[NodeId]) -> Vec<NodeId> {
    let majority = Vec::from_iter((1..=5).map(id).filter(|node| !minority.contains(node)));
    for &one in minority {
        for &other in &majority {
            cluster.cut(one, other);
        }
    }
    majority
}

#[test]
fn a_minority_names_the_voters_of_the_majority_but_not_during_an_election() {
    let mut cluster = start_with(5, |_| {});
    let minority = [cluster.leader().unwrap(), cluster.follower()];
    let majority = partition(&mut cluster, &minority);

    cluster.run_ms(2900);
    assert!((1..=5).all(|node| stand_ins(&cluster, id(node)).is_empty()));
    cluster.run_ms(3000);
    for node in minority {
        let mut named = stand_ins(&cluster, node);
        named.sort();
        assert_eq!(named, majority);
    }
    assert!(majority.iter().all(|&node| stand_ins(&cluster, node).is_empty()));

    cluster.cut_links.clear();
    cluster.run_ms(2000);
    assert!((1..=5).all(|node| stand_ins(&cluster, id(node)).is_empty()));
}

/// Jedis would stay with the dead voter, because the master of the others doesn't change.
#[test]
fn a_voter_that_was_down_before_the_partition_is_no_stand_in() {
    let mut cluster = start_with(5, |_| {});
    let master = cluster.leader().unwrap();
    let followers = Vec::from_iter((1..=5).map(id).filter(|&node| node != master));
    let [dead, cut_off] = [followers[0], followers[1]];
    cluster.kill(dead);
    cluster.run_ms(6000);

    partition(&mut cluster, &[cut_off]);
    cluster.run_ms(6000);
    let named = stand_ins(&cluster, cut_off);
    assert!(named.len() == 3 && !named.contains(&dead), "{named:?}");
}

#[test]
fn a_voter_that_falls_silent_just_before_the_others_is_a_stand_in() {
    let (mut cluster, [master, one, another]) = start();
    cluster.cut(master, one);
    while state_at(&cluster, master, one) != "down" {
        cluster.run_ms(10);
    }

    cluster.cut(master, another);
    cluster.run_ms(6000);
    let named = stand_ins(&cluster, master);
    assert!(named.contains(&one) && named.contains(&another), "{named:?}");
}

#[test]
fn a_voter_that_has_not_reported_yet_is_a_stand_in() {
    let (mut cluster, [master, cut_off, unheard]) = start();
    cluster.cut(cut_off, unheard);
    cluster.restart(cut_off);
    cluster.run_ms(1000);
    assert_eq!(state_at(&cluster, cut_off, unheard), "loading");

    cluster.cut(cut_off, master);
    cluster.run_ms(6000);
    let named = stand_ins(&cluster, cut_off);
    assert!(named.contains(&master) && named.contains(&unheard), "{named:?}");
}

/// Jedis would stay with the stand-in, and get no message when that dies.
#[test]
fn a_node_that_has_named_a_stand_in_announces_the_master_when_it_returns() {
    let mut cluster = start_with(5, |_| {});
    let master = cluster.leader().unwrap();
    let followers = Vec::from_iter((1..=5).map(id).filter(|&node| node != master));
    let minority @ [asked, unasked] = [followers[0], followers[1]];
    partition(&mut cluster, &minority);
    cluster.run_ms(6000);
    assert!(cluster.nodes[&asked].router.directory().next_stand_in().is_some());

    cluster.cut_links.clear();
    cluster.run_ms(5000);
    assert_all_name(&cluster, master);
    assert_eq!(switches(&cluster, asked), [master]);
    assert_eq!(switches(&cluster, unasked), []);
}

#[test]
fn a_leader_with_a_password_of_its_own_serves_and_keeps_its_leadership() {
    let (mut cluster, [_, follower, _]) = start();
    cluster.with_requirepass.insert(follower);
    cluster.restart(follower);
    cluster.run_ms(2000);
    let router = &cluster.nodes[&follower].router;
    assert!(router.group().users_for_clients().user_of(Login::ANONYMOUS).is_err());
    assert_eq!(router.availability(cluster.now().time), Availability::Serving);

    transfer(&mut cluster, follower);
    cluster.run_ms(5000);
    assert_eq!(cluster.leader(), Some(follower));
}

/// Stops a node, and returns the master that it names when it closes its connections.
fn stop(cluster: &mut Cluster, node: NodeId) -> Option<NodeId> {
    cluster.input(node, Input::Stop);
    cluster.run_ms(1);
    cluster.run_until("the end of the connections", |cluster| {
        !cluster.nodes[&node].router.keeps_connections(cluster.now().time)
    });
    named_by(cluster, node)
}

#[test]
fn a_master_that_stops_makes_the_leader_the_master_before_it_closes_its_connections() {
    for is_leader in [true, false] {
        let (mut cluster, [master, second, _]) = start();
        if !is_leader {
            transfer(&mut cluster, second);
        }

        let named = stop(&mut cluster, master).unwrap();
        assert!(named != master && Some(named) == cluster.leader(), "{is_leader}: {named}");
        cluster.run_ms(2);
        assert_all_name(&cluster, named);
        cluster.run_ms(500);
        assert_all_name(&cluster, named);
    }
}

#[test]
fn a_stopping_leader_that_has_just_become_the_master_passes_that_on() {
    let (mut cluster, [master, leader, third]) = start();
    transfer(&mut cluster, leader);
    cluster.input(leader, Input::Stop);
    assert_eq!(stop(&mut cluster, master), Some(leader));
    cluster.run_ms(200);
    assert_all_name(&cluster, third);
}

#[test]
fn a_master_without_a_successor_closes_its_connections_at_once() {
    let mut cluster = start_with(1, |_| {});
    let stopped_at = cluster.now_ms;
    assert_eq!(stop(&mut cluster, id(1)), Some(id(1)));
    assert!(cluster.now_ms <= stopped_at + 2);
}
