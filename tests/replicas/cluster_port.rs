//! The cluster port: when a follower redirects to the leader, and what its reads see after READONLY.

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::shards::{Order, Overview, result_of, slot_of};
use raftcache::request::{
    Answer, Batch, Call, Command, Consistency, ErrorKind, Guard, Key, Reply, Request,
};

use crate::blocking::send_with_ticket;
use crate::cluster::{Cluster, id};
use crate::{error, get, increment, is_stored, set, stale, value};

/// A connection at the cluster port of every node, and one at the usual port.
const CLIENT: u64 = 7;
const USUAL: u64 = 8;

fn start_with(set: impl FnOnce(&mut Cluster)) -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::with(3, |it| {
        it.with_ports = (1..=3).map(id).collect();
        set(it);
    });
    cluster.run_ms(500);
    (1..=3).for_each(|number| cluster.input(id(number), Input::ClusterClient(CLIENT)));
    let roles = cluster.roles();
    (cluster, roles)
}

fn start() -> (Cluster, [NodeId; 3]) {
    start_with(|_| {})
}

fn moved(key: &str, to: NodeId) -> Reply {
    let slot = slot_of(key.as_bytes());
    Reply::Error(ErrorKind::Refused, format!("MOVED {slot} client{}:5001", to.0))
}

fn is_moved(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_, reason) if reason.starts_with("MOVED"))
}

fn call(line: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()))
}

/// Sends a request with this number, as the commands of Redis with these names have made it.
fn send_as(
    cluster: &mut Cluster,
    node: NodeId,
    number: u64,
    names: &str,
    request: Request,
) -> (NodeId, Ticket) {
    let declared = names.split(' ').map(|name| find_declaration(name.as_bytes()).unwrap());
    let calls = match Vec::from_iter(declared)[..] {
        [only] => Calls::One(only),
        ref all => Calls::Many(Vec::from_iter(all.iter().map(|&command| (command, 0))).into()),
    };
    let ticket = Ticket { connection: CLIENT, number };
    cluster.input(
        node,
        Input::Request { ticket, request, auth: AuthContext { calls, ..AuthContext::default() } },
    );
    (node, ticket)
}

/// Sends a GET of a client that has sent READONLY.
fn send_after_readonly(cluster: &mut Cluster, node: NodeId, key: &str) -> (NodeId, Ticket) {
    let calls = Calls::One(find_declaration(b"get").unwrap());
    let auth = AuthContext { calls, follows_readonly: true, ..AuthContext::default() };
    cluster.send_with_claim(node, CLIENT, get(key), auth)
}

fn read_after_readonly(cluster: &mut Cluster, node: NodeId, key: &str) -> Option<String> {
    let asked = send_after_readonly(cluster, node, key);
    value(&cluster.wait_for(asked))
}

pub fn transfer(cluster: &mut Cluster, to: NodeId) {
    let request = Request::Transfer { to: Some(format!("node{}", to.0)) };
    assert_eq!(cluster.call(to, 99, request), Reply::Done);
    cluster.run_ms(100);
}

fn read(cluster: &mut Cluster, key: &str) -> Option<String> {
    let leader = cluster.leader().unwrap();
    value(&cluster.call(leader, USUAL, get(key)))
}

#[test]
fn a_former_leader_redirects_commands_with_keys_and_only_at_the_cluster_port() {
    let (mut cluster, [old, new, _]) = start();
    assert!(is_stored(&cluster.call(old, CLIENT, set("k", "before"))));
    transfer(&mut cluster, new);
    assert_eq!(cluster.call(old, CLIENT, set("k", "after")), moved("k", new));
    assert_eq!(cluster.call(old, CLIENT, get("other")), moved("other", new));
    assert_eq!(read(&mut cluster, "k").as_deref(), Some("before"));

    for keyless in [Request::run(Command::Count { db: 0 }), call("PUBLISH news 1")] {
        assert!(matches!(cluster.call(old, CLIENT, keyless), Reply::Answers(_)));
    }
    assert!(is_stored(&cluster.call(old, USUAL, set("k", "forwarded"))));
    assert!(is_stored(&cluster.call(new, CLIENT, set("k", "direct"))));
}

#[test]
fn a_follower_serves_if_the_leader_has_no_cluster_port() {
    let (mut cluster, [leader, follower, _]) = start();
    cluster.with_ports.remove(&leader);
    cluster.restart(leader);
    cluster.run_ms(2000);
    transfer(&mut cluster, leader);
    assert!(is_stored(&cluster.call(follower, CLIENT, set("k", "v"))));
}

#[test]
fn a_follower_serves_if_it_reaches_the_leader_only_by_a_relay() {
    let (mut cluster, [leader, follower, _]) = start();
    cluster.cut(leader, follower);
    cluster.run_ms(1500);
    assert!(is_stored(&cluster.call(follower, CLIENT, set("k", "v"))));
}

#[test]
fn no_client_is_sent_to_a_leader_that_has_gone_silent() {
    for is_noticed in [true, false] {
        let (mut cluster, [leader, follower, _]) = start();
        _ = if is_noticed { cluster.crash_process(leader) } else { cluster.kill(leader) };
        cluster.run_ms(if is_noticed { 2 } else { 110 });
        let reply = cluster.call(follower, CLIENT, set("k", "v"));
        assert!(is_stored(&reply) || reply == moved("k", cluster.leader().unwrap()), "{reply:?}");
    }
}

/// The leader changes at each moment of a pipeline. A client repeats what has got MOVED, so that must
/// have had no effect, and no later write may have had one.
#[test]
fn each_increment_of_a_pipeline_counts_once_and_in_order_across_a_transfer() {
    for delay_ms in 0..12 {
        let (mut cluster, [old, new, _]) = start_with(|it| it.fsync_ms = 3);
        let mut asked = Vec::new();
        for ms in 0..40 {
            if ms == delay_ms {
                cluster.send(old, 99, Request::Transfer { to: Some(format!("node{}", new.0)) });
            }
            asked.extend([(); 2].map(|()| cluster.send(old, CLIENT, increment("n"))));
            cluster.run_ms(1);
        }
        let replies = Vec::from_iter(asked.into_iter().map(|it| cluster.wait_for(it)));
        let applied = replies.iter().take_while(|reply| !is_moved(reply)).count();
        for (count, reply) in (1..).zip(&replies[..applied]) {
            assert_eq!(*reply, Reply::Answers(vec![Answer::Integer(count)]));
        }
        assert!(applied < replies.len(), "the former leader never redirects");
        assert!(replies[applied..].iter().all(|it| *it == moved("n", new)), "{replies:?}");
        assert_eq!(read(&mut cluster, "n").unwrap_or("0".to_owned()), applied.to_string());
    }
}

#[test]
fn a_write_in_the_log_of_a_deposed_leader_is_answered_and_not_redirected() {
    let (mut cluster, [old, one, another]) = start();
    // The followers store the entry, but the leader doesn't learn that.
    cluster.cut_links.extend([(one, old), (another, old)]);
    let stored = cluster.send(old, CLIENT, increment("n"));
    cluster.run_until("another leader", |it| it.leader().is_some_and(|leader| leader != old));
    let later = cluster.send(old, CLIENT, increment("n"));
    cluster.cut_links.clear();
    assert_eq!(cluster.wait_for(stored), Reply::Answers(vec![Answer::Integer(1)]));
    assert_eq!(cluster.wait_for(later), moved("n", cluster.leader().unwrap()));
    assert_eq!(read(&mut cluster, "n").as_deref(), Some("1"));
}

#[test]
fn a_replaced_write_is_redirected_together_with_those_behind_it() {
    let (mut cluster, [old, one, another]) = start();
    cluster.cut(old, one);
    cluster.cut(old, another);
    let replaced = cluster.send(old, CLIENT, increment("a"));
    cluster.run_until("another leader", |it| it.leader().is_some_and(|leader| leader != old));
    cluster.run_ms(700);
    let later = cluster.send(old, CLIENT, increment("b"));
    cluster.cut_links.clear();
    let new = cluster.leader().unwrap();
    assert_eq!(cluster.wait_for(replaced), moved("a", new));
    assert_eq!(cluster.wait_for(later), moved("b", new));
    assert_eq!([read(&mut cluster, "a"), read(&mut cluster, "b")], [None, None]);
}

/// A client would repeat the second write after MOVED, although the first may be missing.
#[test]
fn a_write_behind_one_with_an_unknown_outcome_is_refused_and_not_redirected() {
    let (mut cluster, [leader, follower, third]) = start();
    // The follower forwards the first write, because it has no recent message from the leader.
    cluster.cut_links.insert((leader, follower));
    cluster.run_ms(110);
    cluster.stuck_disks.extend([leader, follower, third]);
    let first = cluster.send(follower, CLIENT, increment("n"));
    cluster.run_ms(5);
    cluster.cut_links.clear();
    cluster.run_ms(60);
    let second = cluster.send(follower, CLIENT, increment("n"));
    assert_eq!(error(&cluster.wait_for(first)).0, ErrorKind::Unknown);
    assert_eq!(error(&cluster.wait_for(second)).0, ErrorKind::NoLeader);
}

#[test]
fn all_that_was_read_behind_a_moved_gets_moved_even_if_the_leader_is_lost() {
    let (mut cluster, [leader, follower, _]) = start();
    cluster.keeps_fences = true;
    let first = cluster.send(follower, CLIENT, set("a", "1"));
    let own_read = send_after_readonly(&mut cluster, follower, "a");
    let announcement = cluster.send(follower, CLIENT, call("PUBLISH news a"));
    for asked in [first, own_read, announcement] {
        assert_eq!(cluster.wait_for(asked), moved("a", leader));
    }

    cluster.crash_process(leader);
    cluster.run_ms(1000);
    transfer(&mut cluster, follower);
    // The front end hasn't decoded these so far, because the client reads its replies slowly.
    let write = send_as(&mut cluster, follower, 1000, "set", set("b", "2"));
    let pop = send_as(&mut cluster, follower, 1001, "blpop", call("BLPOP a 0"));
    assert_eq!(cluster.wait_for(write), moved("b", leader));
    assert_eq!(cluster.wait_for(pop), moved("a", leader));

    cluster.input(follower, Input::LiftFence(Ticket { connection: CLIENT, number: 1002 }));
    let anew = send_as(&mut cluster, follower, 1002, "set", set("b", "3"));
    assert!(is_stored(&cluster.wait_for(anew)));
}

#[test]
fn a_write_that_was_in_flight_does_not_overtake_a_redirected_one() {
    let (mut cluster, [leader, follower, _]) = start();
    assert_eq!(cluster.call(follower, CLIENT, set("k", "1")), moved("k", leader));
    cluster.crash_process(leader);
    cluster.run_ms(5);
    assert_eq!(cluster.call(follower, CLIENT, set("k", "2")), moved("k", leader));
}

/// Otherwise a client would be sent back and forth between the former leader and the new one.
#[test]
fn a_new_leader_serves_at_once_a_connection_that_has_only_read_there() {
    let (mut cluster, [old, new, _]) = start();
    assert_eq!(read_after_readonly(&mut cluster, new, "k"), None);
    cluster.send(old, 99, Request::Transfer { to: Some(format!("node{}", new.0)) });
    cluster.run_until("the new leader", |it| it.leader() == Some(new));
    assert!(is_stored(&cluster.call(new, CLIENT, set("k", "v"))));
}

/// go-redis follows only three redirections.
#[test]
fn a_new_leader_sends_no_client_back_to_the_former_one() {
    let (mut cluster, [old, new, _]) = start();
    assert_eq!(cluster.call(new, CLIENT, set("k", "1")), moved("k", old));
    cluster.send(old, 99, Request::Transfer { to: Some(format!("node{}", new.0)) });
    cluster.run_until("the new leader", |it| it.leader() == Some(new));
    assert_eq!(cluster.call(new, CLIENT, set("k", "2")), moved("k", new));
    assert!(is_stored(&cluster.call(new, CLIENT, set("k", "2"))));
}

#[test]
fn each_write_of_a_bundle_is_redirected_with_its_own_slot() {
    let (mut cluster, [leader, follower, _]) = start();
    let keys = ["a", "b", "c"];
    let send = |(number, key)| send_as(&mut cluster, follower, number, "set", set(key, "v"));
    let asked = Vec::from_iter((1..).zip(keys).map(send));
    for (asked, key) in asked.into_iter().zip(keys) {
        assert_eq!(cluster.wait_for(asked), moved(key, leader));
    }
}

#[test]
fn waiters_and_subscribers_stay_and_a_new_blocking_command_is_redirected() {
    let (mut cluster, [old, new, _]) = start();
    const SUBSCRIBER: u64 = 9;
    cluster.input(old, Input::ClusterClient(SUBSCRIBER));
    let subscribe =
        |name: &'static str| request_for(&[((TopicKind::Shard, name.into()), true)].into());
    assert_eq!(cluster.call(old, SUBSCRIBER, subscribe("news")), Reply::Done);
    let ticket = |number| Ticket { connection: CLIENT, number };
    let waiter = send_with_ticket(&mut cluster, old, ticket(1), "BLPOP jobs 0");
    cluster.run_ms(200);

    transfer(&mut cluster, new);
    assert_eq!(cluster.call(old, SUBSCRIBER, subscribe("more")), Reply::Done);
    cluster.call(new, CLIENT, call("SPUBLISH news hello"));
    cluster.call(new, CLIENT, call("RPUSH jobs first second"));
    assert!(matches!(cluster.wait_for(waiter), Reply::Answers(_)));
    assert!(cluster.pushed[&(old, SUBSCRIBER)].ends_with(b"hello\r\n"));

    let next = send_with_ticket(&mut cluster, old, ticket(2), "BLPOP jobs 0");
    assert_eq!(cluster.wait_for(next), moved("jobs", new));
}

#[test]
fn a_transaction_is_redirected_unless_it_follows_watch_or_only_reads() {
    let (mut cluster, [leader, follower, _]) = start();
    let Reply::Answers(answers) = cluster.call(leader, USUAL, set("k", "v")) else { panic!() };
    let [Answer::Stored { version }] = answers[..] else { panic!() };
    let guards = vec![Guard { key: Key::new("k"), version }];
    let batch = Batch { guards, commands: vec![Command::set(Key::new("k"), "watched")] };
    let watched = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    let asked = send_as(&mut cluster, follower, 1, "multi exec", watched.clone());
    assert!(is_stored(&cluster.wait_for(asked)));

    let asked = send_as(&mut cluster, follower, 2, "multi exec", get("k"));
    assert_eq!(value(&cluster.wait_for(asked)).as_deref(), Some("watched"));
    let asked = send_as(&mut cluster, follower, 3, "multi exec", set("k", "plain"));
    assert_eq!(cluster.wait_for(asked), moved("k", leader));

    // Behind a MOVED it must neither overtake that write nor be repeated without its WATCH.
    let Request::Run { mut batch, consistency, session } = watched else { panic!() };
    batch.guards = vec![Guard { key: Key::new("absent"), version: 0 }];
    let write = send_as(&mut cluster, follower, 4, "set", set("x", "1"));
    let watched = Request::Run { batch, consistency, session };
    let asked = send_as(&mut cluster, follower, 5, "multi exec", watched.clone());
    assert_eq!(cluster.wait_for(write), moved("x", leader));
    assert_eq!(cluster.wait_for(asked), Reply::GuardFailed);

    // The front end may have passed it on before it has got the MOVED.
    let asked = send_as(&mut cluster, follower, 6, "set", watched);
    assert_eq!(cluster.wait_for(asked), Reply::GuardFailed);
}

#[test]
fn a_read_after_readonly_sees_every_acknowledged_write() {
    let (mut cluster, [leader, follower, _]) = start();
    for round in 0..20 {
        let written = round.to_string();
        assert!(is_stored(&cluster.call(leader, CLIENT, set("k", &written))));
        assert_eq!(read_after_readonly(&mut cluster, follower, "k"), Some(written));
    }
}

#[test]
fn a_read_after_readonly_waits_for_an_election_and_is_redirected_without_any_leader() {
    let (mut cluster, [leader, follower, third]) = start();
    cluster.call(leader, CLIENT, set("k", "old"));
    cluster.run_ms(100);
    cluster.cut_links.insert((leader, follower));
    cluster.call(leader, CLIENT, set("k", "new"));
    cluster.crash_process(leader);
    cluster.run_ms(2);
    assert_eq!(value(&cluster.call(follower, USUAL, stale("k"))).as_deref(), Some("old"));
    assert_eq!(read_after_readonly(&mut cluster, follower, "k").as_deref(), Some("new"));

    cluster.crash_process(third);
    cluster.run_ms(1000);
    let counts = Batch::of(Command::Count { db: 0 });
    let info = Request::Run { batch: counts, consistency: Consistency::Stale, session: None };
    let asked = cluster.send(follower, CLIENT, info);
    cluster.run_ms(2);
    assert!(matches!(cluster.reply(asked), Some(Reply::Answers(_))), "INFO needs no leader");

    // The client's library has sent READONLY, and its user hasn't asked for stale data.
    cluster.run_ms(3000);
    let asked = send_after_readonly(&mut cluster, follower, "k");
    assert!(is_moved(&cluster.wait_for(asked)));
}

#[test]
fn a_stopping_leader_redirects_for_a_moment_if_it_has_cluster_clients() {
    let keeps =
        |cluster: &Cluster, node| cluster.nodes[&node].router.keeps_connections(cluster.now().time);
    let (mut cluster, [leader, ..]) = start();
    cluster.input(leader, Input::Stop);
    cluster.run_ms(1);
    let reply = cluster.call(leader, CLIENT, set("k", "v"));
    assert_eq!(reply, moved("k", cluster.leader().unwrap()));
    assert!(keeps(&cluster, leader));
    cluster.run_ms(1100);
    assert!(!keeps(&cluster, leader));

    let (mut cluster, [leader, follower, _]) = start();
    cluster.input(leader, Input::ConnectionClosed { connection: CLIENT });
    cluster.run_ms(1);
    [leader, follower].into_iter().for_each(|node| cluster.input(node, Input::Stop));
    cluster.run_until("a successor", |cluster| {
        cluster.raft(leader).leader().is_some_and(|node| node != leader)
    });
    cluster.run_ms(1);
    assert!(!keeps(&cluster, leader) && !keeps(&cluster, follower));
}

#[test]
fn a_leader_that_is_cut_off_redirects_a_key_whose_write_it_can_never_settle() {
    let (mut cluster, [leader, one, another]) = start();
    cluster.cut(leader, one);
    cluster.cut(leader, another);
    assert_eq!(error(&cluster.call(leader, CLIENT, increment("n"))).0, ErrorKind::Unknown);
    cluster.run_ms(1500);

    let directory = cluster.nodes[&leader].router.directory().clone();
    let stand_in = id(directory.cluster_stand_in.unwrap());
    assert_eq!(cluster.call(leader, CLIENT, increment("n")), moved("n", stand_in));
    assert_eq!(directory.master_at(true), Some((&format!("client{}", stand_in.0)[..], 5001)));
    assert_eq!(error(&cluster.call(leader, USUAL, increment("n"))).0, ErrorKind::NoLeader);

    let order = Request::from(Order::OverviewWithReplicas);
    let Reply::Answers(answers) = cluster.call(leader, USUAL, order) else { panic!() };
    let (overview, vitals): (Overview, Vec<(u128, u8, u64)>) = result_of(&answers).unwrap();
    assert_eq!(overview.map.shards[0].nodes[0].id, stand_in.0);
    assert!(vitals.iter().all(|&(node, ..)| node != stand_in.0), "it would be marked as failed");

    cluster.cut_links.clear();
    cluster.run_ms(1000);
    assert_eq!(cluster.call(leader, CLIENT, get("n")), moved("n", cluster.leader().unwrap()));
}

/// The write may sit in a socket, and take effect after the one that the client would send elsewhere.
#[test]
fn a_node_that_is_cut_off_does_not_redirect_the_key_of_a_write_that_it_has_forwarded() {
    let (mut cluster, [leader, follower, third]) = start();
    cluster.cut(follower, leader);
    cluster.cut(follower, third);
    assert_eq!(error(&cluster.call(follower, USUAL, increment("n"))).0, ErrorKind::Unknown);
    cluster.run_ms(1500);

    assert!(is_moved(&cluster.call(follower, CLIENT, increment("other"))));
    assert_eq!(error(&cluster.call(follower, CLIENT, increment("n"))).0, ErrorKind::NoLeader);
}

/// A client that never pauses would otherwise always have a request waiting, and never see MOVED.
#[test]
fn a_request_that_waits_for_a_leader_is_redirected_once_there_is_a_stand_in() {
    let (mut cluster, [leader, one, another]) = start();
    cluster.cut(leader, one);
    cluster.cut(leader, another);
    cluster.run_ms(2000);

    let asked = cluster.send(leader, CLIENT, increment("n"));
    cluster.run_ms(10);
    assert_eq!(cluster.reply(asked), None);
    assert!(is_moved(&cluster.wait_for(asked)));
}
