//! Subscribers while nodes fail, fall behind or lose their majority.

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::{Answer, Call, Command, ErrorKind, Reply, Request, Value};

use crate::cluster::{Cluster, id};
use crate::members::settled;
use crate::tiers::few_or_all;

fn start(set: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::with(3, set);
    cluster.run_ms(200);
    cluster
}

/// A cluster in which only the returned node is left.
fn without_majority() -> (Cluster, NodeId) {
    let mut cluster = start(|_| ());
    let [leader, node, other] = cluster.roles();
    cluster.kill(leader);
    cluster.kill(other);
    cluster.run_ms(1000);
    (cluster, node)
}

fn subscription(channel: &'static str, is_on: bool) -> Request {
    request_for(&[((TopicKind::Channel, channel.into()), is_on)].into())
}

fn subscribe(cluster: &mut Cluster, node: NodeId, connection: u64) {
    assert_eq!(cluster.call(node, connection, subscription("news", true)), Reply::Done);
}

fn message(number: usize) -> Request {
    let args = ["PUBLISH", "news", &format!("#{number}")];
    Request::run(Command::Call(Call::parse(0, &args).unwrap()))
}

#[track_caller]
fn assert_counted(cluster: &mut Cluster, node: NodeId, subscribers: i64) {
    let expected = Reply::Answers(vec![Answer::Value(Value::Integer(subscribers))]);
    assert_eq!(cluster.call(node, 0, message(0)), expected);
}

fn received(cluster: &Cluster, node: NodeId, connection: u64) -> Vec<usize> {
    let bytes = cluster.pushed.get(&(node, connection)).map_or(&[][..], Vec::as_slice);
    let lines = str::from_utf8(bytes).unwrap().lines();
    lines.filter_map(|line| line.strip_prefix('#')?.parse().ok()).collect()
}

fn receivers(reply: &Reply) -> i64 {
    let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
    let [Answer::Value(Value::Integer(count))] = answers[..] else { panic!("{reply:?}") };
    count
}

#[test]
fn a_subscription_takes_effect_between_the_writes_of_its_pipeline() {
    for role in 0..2 {
        for is_leader_killed in [false, true] {
            let mut cluster = start(|_| ());
            let nodes = cluster.roles();
            let node = nodes[role + usize::from(is_leader_killed)];
            if is_leader_killed {
                cluster.kill(nodes[0]);
            }

            let [on, off] = [true, false].map(|is_on| subscription("news", is_on));
            let pipeline = [message(1), on, message(2), off, message(3)];
            let asked = pipeline.map(|request| cluster.send(node, 1, request));
            let replies = asked.map(|asked| cluster.wait_for(asked));
            assert_eq!([0, 2, 4].map(|place| receivers(&replies[place])), [0, 1, 0]);
            assert_eq!(received(&cluster, node, 1), [2]);
        }
    }
}

#[test]
fn a_read_waits_until_the_subscription_before_it_has_taken_effect() {
    let mut cluster = start(|_| ());
    let nodes @ [leader, ..] = cluster.roles();
    cluster.stuck_disks.extend(nodes);

    let pipeline = [subscription("news", true), crate::stale("k")];
    let [subscribed, read] = pipeline.map(|request| cluster.send(leader, 1, request));
    cluster.run_ms(20);
    assert_eq!([cluster.reply(subscribed), cluster.reply(read)], [None, None]);

    cluster.stuck_disks.clear();
    assert_eq!(crate::value(&cluster.wait_for(read)), None);
}

#[test]
fn changes_of_subscriptions_wait_neither_for_each_other_nor_for_reads() {
    let mut cluster = start(|_| ());
    let nodes @ [leader, ..] = cluster.roles();
    cluster.stuck_disks.extend(nodes);
    let last_before = cluster.raft(leader).last().index.0;

    let pipeline = [crate::get("k"), subscription("a", true), subscription("b", true)];
    let asked = pipeline.map(|request| cluster.send(leader, 1, request));
    cluster.run_ms(1);
    assert!(cluster.reply(asked[0]).is_none(), "the read has to wait for its round");
    assert_eq!(cluster.raft(leader).last().index.0, last_before + 2);
}

#[test]
fn an_unsubscribe_behind_a_write_succeeds_without_a_leader() {
    let (mut cluster, node) = without_majority();
    let pipeline = [message(1), subscription("news", false)];
    let [published, ended] = pipeline.map(|request| cluster.send(node, 1, request));
    assert!(matches!(cluster.wait_for(published), Reply::Error(ErrorKind::NoLeader, _)));
    assert_eq!(cluster.wait_for(ended), Reply::Done);
}

#[test]
fn a_stale_read_behind_an_unsubscribe_needs_no_leader() {
    let (mut cluster, node) = without_majority();
    let pipeline = [subscription("news", false), crate::stale("k")];
    let [ended, read] = pipeline.map(|request| cluster.send(node, 1, request));
    assert_eq!(cluster.wait_for(ended), Reply::Done);
    assert_eq!(crate::value(&cluster.wait_for(read)), None);
}

#[test]
fn a_read_waits_for_no_later_change_of_subscriptions() {
    let mut cluster = start(|_| ());
    let [leader, node, other] = cluster.roles();
    cluster.kill(leader);
    cluster.run_until("the leader to be missed", |cluster| cluster.raft(node).leader().is_none());

    // The next change is always on its way before the one ahead of it has taken effect.
    let read = cluster.send(node, 1, crate::get("k"));
    for _ in 0..1500 {
        cluster.send(node, 1, subscription("news", true));
        cluster.run_ms(1);
    }
    assert!(cluster.leader().is_some_and(|leader| leader == node || leader == other));
    assert_eq!(cluster.reply(read).map(crate::value), Some(None));
}

#[test]
fn a_failover_loses_no_message_and_the_dead_leaders_subscribers_stop_counting() {
    let mut cluster = start(|_| ());
    let all @ [leader, follower, other] = cluster.roles();
    all.into_iter().for_each(|node| subscribe(&mut cluster, node, 1));
    assert_counted(&mut cluster, other, 3);
    for number in 1..40 {
        cluster.send(other, 0, message(number));
        cluster.run_ms(1);
        if number == 20 {
            cluster.kill(leader);
        }
    }
    cluster.run_ms(8000);
    assert_eq!(received(&cluster, follower, 1), Vec::from_iter(0..40));
    assert_counted(&mut cluster, other, 2);
    assert!(cluster.closed.is_empty());
}

#[test]
fn a_restarted_node_delivers_nothing_from_its_log_and_its_old_instance_stops_counting() {
    let mut cluster = start(|_| ());
    let [leader, follower, _] = cluster.roles();
    subscribe(&mut cluster, follower, 1);
    assert_counted(&mut cluster, leader, 1);
    cluster.restart(follower);
    cluster.pushed.clear();
    subscribe(&mut cluster, follower, 1);
    cluster.run_ms(500);
    assert!(cluster.pushed.is_empty());
    assert_counted(&mut cluster, leader, 1);
}

#[test]
fn a_snapshot_closes_the_subscribers() {
    let mut cluster = start(|it| it.snapshot_log_bytes = 500);
    let [leader, follower, other] = cluster.roles();
    subscribe(&mut cluster, follower, 1);
    [leader, other].into_iter().for_each(|node| cluster.cut(node, follower));
    (0..100).for_each(|_| assert_counted(&mut cluster, leader, 1));
    cluster.cut_links.clear();
    cluster
        .run_until("a snapshot", |it| it.nodes[&follower].router.counts().snapshots_installed > 0);
    cluster.run_ms(500);
    assert!(cluster.closed.contains(&(follower, 1)) && cluster.pushed.is_empty());
    assert_counted(&mut cluster, leader, 0);
}

#[test]
fn a_node_that_the_leader_has_given_up_closes_its_subscribers() {
    let mut cluster = start(|_| ());
    let [leader, follower, _] = cluster.roles();
    subscribe(&mut cluster, follower, 1);
    cluster.paused.insert(follower);
    cluster.run_ms(6000);
    assert_counted(&mut cluster, leader, 0);
    cluster.paused.clear();
    cluster.run_until("the close", |it| it.closed.contains(&(follower, 1)));
}

#[test]
fn a_long_time_without_a_turn_is_no_gap() {
    let mut cluster = settled(1);
    subscribe(&mut cluster, id(1), 1);
    cluster.run_ms(200);
    cluster.now_ms += 10_000;
    assert_counted(&mut cluster, id(1), 1);
    assert_eq!(received(&cluster, id(1), 1), [0]);
}

#[test]
fn a_lone_node_unsubscribes_and_keeps_only_the_subscribers_of_local_channels() {
    let mut cluster = start(|_| ());
    let [leader, follower, other] = cluster.roles();
    [1, 2].into_iter().for_each(|connection| subscribe(&mut cluster, follower, connection));
    [leader, other].into_iter().for_each(|node| _ = cluster.kill(node));
    assert_eq!(cluster.call(follower, 2, subscription("news", false)), Reply::Done);
    assert_eq!(cluster.call(follower, 3, subscription("+switch-master", true)), Reply::Done);
    cluster.run_ms(12_000);
    assert_eq!(cluster.closed, [(follower, 1)].into());
}

#[test]
fn a_removal_is_repeated_and_spares_a_later_subscription() {
    let mut cluster = start(|_| ());
    let [leader, ..] = cluster.roles();
    (1..=3).for_each(|connection| subscribe(&mut cluster, leader, connection));
    cluster.nodes.values_mut().for_each(|node| node.set_room(0));
    cluster.run_ms(200);
    let refusal = cluster.call(leader, 4, subscription("news", true));
    assert!(matches!(refusal, Reply::Error(ErrorKind::DiskFull, _)), "{refusal:?}");
    cluster.input(leader, Input::ConnectionClosed { connection: 1 });
    for connection in [2, 3] {
        assert_eq!(cluster.call(leader, connection, subscription("news", false)), Reply::Done);
    }
    cluster.nodes.values_mut().for_each(|node| node.set_room(u64::MAX));
    // Each failure postpones the removals, so this gets ahead of them.
    cluster
        .run_until_mut("room", |it| it.call(leader, 3, subscription("news", true)) == Reply::Done);
    cluster.run_ms(500);
    assert_counted(&mut cluster, leader, 1);
    cluster.run_until("the message", |it| !it.pushed.is_empty());
    assert_eq!(Vec::from_iter(cluster.pushed.into_keys()), [(leader, 3)]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_large_delivery_takes_several_turns_and_keeps_its_order() {
    let mut cluster = start(|_| ());
    let [leader, ..] = cluster.roles();
    let both = [TopicKind::Channel, TopicKind::Pattern].map(|kind| ((kind, "news".into()), true));
    (1..=500).for_each(|it| _ = cluster.send(leader, it, request_for(&both.clone().into())));
    (0..300).for_each(|number| _ = cluster.send(leader, 0, message(number)));
    cluster.run_until("the first messages", |it| !it.pushed.is_empty());
    assert!(received(&cluster, leader, 500).len() <= 200);
    cluster.run_ms(20);
    assert_eq!(received(&cluster, leader, 500), Vec::from_iter((0..600).map(|it| it / 2)));
}

fn publish_to(channel: &str, number: usize) -> Request {
    let args = ["PUBLISH", channel, &format!("#{number}")];
    Request::run(Command::Call(Call::parse(0, &args).unwrap()))
}

#[test]
fn a_subscriber_gets_the_messages_that_are_in_flight_when_its_node_reads_subscribe() {
    for at in 0..3 {
        let mut cluster = start(|_| ());
        let (leader, node) = (cluster.roles()[0], cluster.roles()[at]);
        cluster.call(node, 0, message(1));
        cluster.send(leader, 0, message(2));
        let asked = cluster.send(node, 1, subscription("news", true));
        cluster.run_until("the reply", |it| {
            assert!(it.pushed.is_empty() || it.reply(asked).is_some(), "a message comes first");
            it.reply(asked).is_some()
        });
        assert_eq!(received(&cluster, node, 1), [2]);
    }
}

#[test]
fn collected_messages_keep_their_order_with_those_of_other_channels() {
    let mut cluster = start(|_| ());
    let [leader, follower, _] = cluster.roles();
    subscribe(&mut cluster, follower, 1);
    for (number, channel) in ["news", "b", "news", "a", "other", "news"].into_iter().enumerate() {
        cluster.send(leader, 0, publish_to(channel, number));
    }
    ["a", "b"].into_iter().for_each(|it| _ = cluster.send(follower, 1, subscription(it, true)));
    cluster.run_ms(100);
    assert_eq!(received(&cluster, follower, 1), [0, 1, 2, 3, 5]);
}

#[test]
fn leaving_and_joining_in_one_pipeline_loses_no_message_and_doubles_none() {
    for (joined, expected) in [("news", &[1][..]), ("next", &[1, 0])] {
        let mut cluster = start(|_| ());
        let [leader, follower, _] = cluster.roles();
        subscribe(&mut cluster, follower, 1);
        cluster.send(leader, 0, publish_to("next", 0));
        cluster.send(leader, 0, publish_to("news", 1));
        cluster.send(follower, 1, subscription("news", false));
        cluster.send(follower, 1, subscription(joined, true));
        cluster.run_ms(100);
        assert_eq!(received(&cluster, follower, 1), expected);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_subscribe_that_fails_delivers_nothing() {
    let mut cluster = start(|_| ());
    let [leader, follower, _] = cluster.roles();
    cluster.send(leader, 0, message(1));
    let patterns =
        (0..50_001).map(|number| ((TopicKind::Pattern, format!("{number}").into()), true));
    let changes = patterns.chain([((TopicKind::Channel, "news".into()), true)]).collect();
    assert_ne!(cluster.call(follower, 1, request_for(&changes)), Reply::Done);
    assert_counted(&mut cluster, leader, 0);
    cluster.run_ms(100);
    assert!(cluster.pushed.is_empty());
}

#[test]
fn a_node_that_catches_up_after_its_start_collects_no_old_messages() {
    let mut cluster = start(|_| ());
    let [leader, follower, _] = cluster.roles();
    let journal = cluster.kill(follower);
    (1..10).for_each(|number| _ = cluster.call(leader, 0, message(number)));
    cluster.start(follower.0, journal);
    subscribe(&mut cluster, follower, 1);
    assert_counted(&mut cluster, leader, 1);
    cluster.run_ms(100);
    assert_eq!(received(&cluster, follower, 1), [0]);
}

/// The SUBSCRIBE comes before the node's first message from the leader, while the node catches up,
/// or later.
#[test]
fn a_starting_node_collects_the_messages_from_the_moment_that_it_reads_subscribe() {
    for delay_ms in 0..few_or_all(5, 120) {
        let mut cluster = start(|_| ());
        let [leader, follower, _] = cluster.roles();
        let journal = cluster.kill(follower);
        cluster.call(leader, 0, message(1));
        cluster.run_ms(150);
        cluster.start(follower.0, journal);
        cluster.run_ms(delay_ms);
        cluster.send(leader, 0, message(2));
        subscribe(&mut cluster, follower, 1);
        cluster.run_ms(10);
        assert_eq!(received(&cluster, follower, 1), [2], "after {delay_ms} ms");
    }
}

#[test]
fn a_subscription_behind_a_write_gets_the_messages_of_others_from_its_arrival_on() {
    for role in 0..2 {
        for gap_ms in [0, 5] {
            let mut cluster = start(|_| ());
            let nodes @ [leader, ..] = cluster.roles();
            let node = nodes[role];

            // All messages are committed together, and the subscription only afterwards.
            cluster.stuck_disks.extend(nodes);
            cluster.send(leader, 2, message(1));
            cluster.send(node, 1, message(2));
            cluster.run_ms(gap_ms);
            let subscribed = cluster.send(node, 1, subscription("news", true));
            cluster.run_ms(5);
            cluster.send(leader, 2, message(3));
            cluster.run_ms(5);

            cluster.stuck_disks.clear();
            assert_eq!(cluster.wait_for(subscribed), Reply::Done);
            assert_eq!(received(&cluster, node, 1), [1, 3]);
        }
    }
}
