//! Blocking commands: which waiter gets an element, and what ends a wait.

use raftcache::acl::{AuthContext, Calls};
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::Unblock;
use raftcache::request::security::{Rule, SecurityChange};
use raftcache::request::{
    Answer, Batch, Call, Command, Consistency, ErrorKind, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::read_replicas::add_read_replica;
use crate::{set, with_small_journals};

type Asked = (NodeId, Ticket);

fn three() -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let roles = cluster.roles();
    (cluster, roles)
}

pub fn show(value: &Value) -> String {
    match (value, value.text()) {
        (_, Some(text)) => String::from_utf8_lossy(text).into_owned(),
        (Value::Integer(number), _) => number.to_string(),
        (Value::Null, _) => "nil".to_owned(),
        _ => Vec::from_iter(value.elements().map(show)).join(" "),
    }
}

/// Sends a command as a Redis client. The time is the number of its connection.
fn send(cluster: &mut Cluster, node: NodeId, line: &str) -> Asked {
    let asked = send_for_next_turn(cluster, node, line);
    cluster.run_ms(1);
    asked
}

fn send_for_next_turn(cluster: &mut Cluster, node: NodeId, line: &str) -> Asked {
    let ticket = Ticket { connection: cluster.now_ms, number: 1 << 32 };
    send_with_ticket(cluster, node, ticket, line)
}

pub fn send_with_ticket(cluster: &mut Cluster, node: NodeId, ticket: Ticket, line: &str) -> Asked {
    let call = Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap();
    let auth = AuthContext { calls: Calls::One(call.declaration()), ..AuthContext::default() };
    cluster
        .input(node, Input::Request { ticket, request: Request::run(Command::Call(call)), auth });
    (node, ticket)
}

fn told(cluster: &mut Cluster, asked: Asked) -> String {
    match cluster.wait_for(asked) {
        Reply::Error(kind, _) => kind.name().to_owned(),
        Reply::Answers(answers) => match &answers[..] {
            [Answer::Value(value)] => show(&value.clone().unpacked().unwrap()),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn run(cluster: &mut Cluster, line: &str) -> String {
    let asked = send(cluster, cluster.leader().unwrap(), line);
    told(cluster, asked)
}

/// The numbers of blocked clients and of their keys.
fn blocked(cluster: &Cluster, node: NodeId) -> (u64, u64) {
    let counts = cluster.nodes[&node].router.counts();
    (counts.waiters, counts.blocking_keys)
}

fn block(cluster: &mut Cluster, node: NodeId, line: &str) -> Asked {
    let (before, asked) = (blocked(cluster, node), send(cluster, node, line));
    cluster.run_until(line, |cluster| blocked(cluster, node) > before);
    asked
}

#[test]
fn a_push_wakes_only_the_oldest_waiter_and_needs_no_heartbeat() {
    let (mut cluster, [leader, follower, _]) = three();
    let lines = ["BLPOP a q q 0", "BLMOVE q b LEFT LEFT 0", "BLMPOP 0 1 q LEFT", "BRPOP q 0"];
    block(&mut cluster, follower, "BZPOPMIN q 0");
    let waiters = lines.map(|line| block(&mut cluster, follower, line));
    cluster.run_ms(10_000);
    assert_eq!(blocked(&cluster, follower), (5, 2));
    for (waiter, reply) in waiters.into_iter().zip(["q x", "x", "q x", "q x"]) {
        let (began_ms, last) = (cluster.now_ms, cluster.raft(leader).last().index.0);
        run(&mut cluster, "RPUSH q x");
        assert_eq!(told(&mut cluster, waiter), reply);
        assert_eq!(cluster.now_ms - began_ms, 10, "each message and each sync takes 1 ms");
        cluster.run_ms(7);
        assert_eq!(cluster.raft(leader).last().index.0, last + 2);
    }
    assert_eq!(blocked(&cluster, follower), (1, 1));
}

#[test]
fn a_loser_keeps_its_place_and_a_closed_connection_takes_nothing() {
    let (mut cluster, [leader, follower, _]) = three();
    let [winner, closed, loser, last] =
        [leader, follower, follower, follower].map(|node| block(&mut cluster, node, "BLPOP q 1"));
    cluster.input(follower, Input::ConnectionClosed { connection: closed.1.connection });
    for waiter in [winner, loser] {
        run(&mut cluster, "RPUSH q x");
        assert_eq!(told(&mut cluster, waiter), "q x");
        cluster.run_ms(50);
    }
    assert_eq!(told(&mut cluster, last), "nil");
    assert_eq!(blocked(&cluster, follower), (0, 0));
}

#[test]
fn a_client_that_pipelines_a_push_and_a_pop_comes_after_older_waiters() {
    let (mut cluster, nodes) = three();
    for node in nodes {
        let older = block(&mut cluster, node, "BLPOP q 1");
        let push = Command::Call(Call::parse(0, &["RPUSH", "q", "x", "y"]).unwrap());
        cluster.send(node, cluster.now_ms, Request::run(push));
        let newer = send(&mut cluster, node, "BLPOP q 0.001");
        assert_eq!([older, newer].map(|it| told(&mut cluster, it)), ["q x", "q y"]);
    }
}

#[test]
fn a_waiter_gets_its_element_whenever_the_leader_fails() {
    for ms in 0..8 {
        let (mut cluster, [leader, follower, _]) = three();
        let [first, second] = [(); 2].map(|()| block(&mut cluster, follower, "BLPOP q 0"));
        run(&mut cluster, "RPUSH q a");
        cluster.run_ms(ms);
        cluster.kill(leader);
        send(&mut cluster, follower, "RPUSH q b");
        assert_eq!([first, second].map(|it| told(&mut cluster, it)), ["q a", "q b"]);
    }
}

#[test]
fn a_timeout_and_an_unblock_wait_for_the_outcome_of_an_attempt() {
    for (stuck_ms, reply) in [(200, "q x"), (4000, "q x"), (14_000, "unknown")] {
        let (mut cluster, nodes @ [_, follower, _]) = three();
        let waiter = block(&mut cluster, follower, "BLPOP q 0.05");
        run(&mut cluster, "RPUSH q x");
        cluster.stuck_disks.extend(nodes);
        cluster.run_ms(100);
        cluster.input(follower, Input::Unblock(waiter.1.connection, Unblock::Error));
        cluster.run_ms(stuck_ms);
        cluster.stuck_disks.clear();
        assert_eq!(told(&mut cluster, waiter), reply);
    }
}

#[test]
fn each_group_and_each_id_of_a_stream_has_its_own_queue() {
    let (mut cluster, [_, follower, _]) = three();
    for line in ["XADD s 1 f old", "XGROUP CREATE s idle 9", "XGROUP CREATE s g $"] {
        run(&mut cluster, line);
    }
    let [idle, later, new, first, second] = [
        "XREADGROUP GROUP idle a BLOCK 0 STREAMS s >",
        "XREAD BLOCK 500 STREAMS s 9",
        "XREAD BLOCK 0 STREAMS $ s + $",
        "XREADGROUP GROUP g a BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP g b BLOCK 0 STREAMS s >",
    ]
    .map(|line| block(&mut cluster, follower, line));
    run(&mut cluster, "XADD s 2 f v");
    assert_eq!([new, first].map(|it| told(&mut cluster, it)), ["s 2-0 f v"; 2]);
    run(&mut cluster, "XGROUP DESTROY s g");
    assert!(told(&mut cluster, second).starts_with("NOGROUP"));
    cluster.call(follower, 1, Request::run(Command::Clear { db: None }));
    assert!(told(&mut cluster, idle).starts_with("NOGROUP"));
    assert_eq!(told(&mut cluster, later), "nil");
}

#[test]
fn a_snapshot_wakes_waiters_and_a_node_that_stays_cut_off_ends_them() {
    let mut cluster = with_small_journals(3);
    cluster.run_ms(200);
    let [leader, late, third] = cluster.roles();
    let [first, second] = [(); 2].map(|()| block(&mut cluster, late, "BLPOP q 0"));
    cluster.cut(leader, late);
    run(&mut cluster, "RPUSH q x");
    (0..300).for_each(|_| _ = cluster.call(leader, 1, set("k", "v")));
    cluster.cut_links.clear();
    assert_eq!(told(&mut cluster, first), "q x");
    assert_eq!(cluster.nodes[&late].router.counts().snapshots_installed, 1);
    [leader, third].into_iter().for_each(|other| cluster.cut(late, other));
    assert_eq!(told(&mut cluster, second), "no_leader");
}

#[test]
fn a_waiter_that_has_lost_its_permission_leaves_the_element_to_the_next() {
    let (mut cluster, [leader, follower, _]) = three();
    let waiters = ["BLPOP q 0", "BRPOP q 0"].map(|line| block(&mut cluster, follower, line));
    let rules = Rule::parse(b"-blpop").unwrap().into_iter().collect();
    let change = SecurityChange::SetUser { name: "default".to_owned(), rules };
    cluster.call(leader, 1, Request::Secure(change));
    run(&mut cluster, "RPUSH q x");
    assert_eq!(waiters.map(|it| told(&mut cluster, it)), ["no_permission", "q x"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_keys_of_all_waiters_are_limited() {
    let mut cluster = settled(1);
    let (node, line) = (cluster.leader().unwrap(), format!("BLPOP {}0", "q ".repeat(10_000)));
    let waiters = [(); 25].map(|()| block(&mut cluster, node, &line));
    assert_eq!(run(&mut cluster, &line), "refused");
    cluster.input(node, Input::Unblock(waiters[0].1.connection, Unblock::Timeout));
    assert_eq!(told(&mut cluster, waiters[0]), "nil");
    block(&mut cluster, node, &line);
}

fn hang_up(cluster: &mut Cluster, (node, ticket): Asked) {
    cluster.input(node, Input::Unblock(ticket.connection, Unblock::Close));
}

#[test]
fn no_attempt_begins_for_a_client_that_hangs_up_during_its_earlier_request() {
    for role in 0..2 {
        let (mut cluster, nodes) = three();
        run(&mut cluster, "RPUSH q job");
        cluster.stuck_disks.extend(nodes);
        cluster.send(nodes[role], cluster.now_ms, set("slow", "write"));
        let waiter = send(&mut cluster, nodes[role], "BRPOP q 0");
        cluster.run_ms(50);
        hang_up(&mut cluster, waiter);
        cluster.stuck_disks.clear();
        assert_eq!(cluster.wait_for(waiter), no_leader());
        assert_eq!(run(&mut cluster, "LLEN q"), "1");
    }
}

#[test]
fn no_attempt_begins_if_the_end_of_its_connection_arrives_in_the_same_turn() {
    let (mut cluster, [leader, ..]) = three();
    run(&mut cluster, "RPUSH q job");
    let waiter = send_for_next_turn(&mut cluster, leader, "BRPOP q 0");
    hang_up(&mut cluster, waiter);
    assert_eq!(cluster.wait_for(waiter), no_leader());
    let (_, ticket) = send_for_next_turn(&mut cluster, leader, "BRPOP q 0");
    cluster.input(leader, Input::ConnectionClosed { connection: ticket.connection });
    cluster.run_ms(50);
    assert_eq!(run(&mut cluster, "LLEN q"), "1");
}

#[test]
fn a_queued_attempt_is_dropped_as_soon_as_its_client_hangs_up() {
    let (mut cluster, [leader, follower, other]) = three();
    run(&mut cluster, "RPUSH q job");
    cluster.paused.extend([leader, other]);
    cluster.run_until("the loss of the leader", |it| it.raft(follower).leader().is_none());
    let waiter = send(&mut cluster, follower, "BRPOP q 0");
    hang_up(&mut cluster, waiter);
    cluster.run_ms(2);
    assert_eq!(cluster.reply(waiter), Some(&no_leader()));
    cluster.paused.clear();
    cluster.run_ms(3000);
    assert_eq!(run(&mut cluster, "LLEN q"), "1");
}

fn no_leader() -> Reply {
    Reply::Error(ErrorKind::NoLeader, "no leader, not applied: retry later".to_owned())
}

#[test]
fn the_oldest_waiter_of_all_nodes_comes_first() {
    let (mut cluster, [leader, follower, other]) = three();
    let nodes = [follower, other, leader, follower, leader, other];
    let waiters = nodes.map(|node| block(&mut cluster, node, "BLPOP q 0"));
    for waiter in waiters {
        let began_ms = cluster.now_ms;
        run(&mut cluster, "RPUSH q x");
        // A client that arrives at the leader just now has the shortest path to the log.
        send(&mut cluster, leader, "BLPOP q 0");
        assert_eq!(told(&mut cluster, waiter), "q x");
        assert!(cluster.now_ms - began_ms < 20, "{} ms", cluster.now_ms - began_ms);
        cluster.run_ms(20);
    }
}

#[test]
fn a_waiter_at_a_read_replica_is_served_but_delays_no_pop() {
    let (mut cluster, [leader, follower, _]) = three();
    let replica = add_read_replica(&mut cluster, 4);
    let waiter = block(&mut cluster, replica, "BLPOP q 0");
    run(&mut cluster, "RPUSH q x");
    assert_eq!(told(&mut cluster, waiter), "q x");

    // The voters' waiters keep their order among each other.
    let [distant, older, younger] =
        [replica, follower, leader].map(|node| block(&mut cluster, node, "BLPOP q 0"));
    cluster.paused.insert(replica);
    for waiter in [older, younger] {
        let began_ms = cluster.now_ms;
        run(&mut cluster, "RPUSH q x");
        assert_eq!(told(&mut cluster, waiter), "q x");
        assert!(cluster.now_ms - began_ms < 20, "{} ms", cluster.now_ms - began_ms);
    }
    cluster.paused.clear();
    run(&mut cluster, "RPUSH q y");
    assert_eq!(told(&mut cluster, distant), "q y");
}

#[test]
fn waiters_that_are_gone_delay_a_queue_once_and_briefly() {
    for is_killed in [false, true] {
        let (mut cluster, [leader, follower, other]) = three();
        let gone = [(); 20].map(|()| block(&mut cluster, follower, "BLPOP q 0"));
        let waiters = [other, leader].map(|node| block(&mut cluster, node, "BLPOP q 0"));
        if is_killed {
            cluster.kill(follower);
        } else {
            for (_, Ticket { connection, .. }) in gone {
                cluster.input(follower, Input::ConnectionClosed { connection });
            }
        }
        let mut took_ms = Vec::new();
        for served in 1..=2 {
            let began_ms = cluster.now_ms;
            run(&mut cluster, "RPUSH q x");
            cluster.run_until("a pop", |it| {
                waiters.iter().flat_map(|w| it.reply(*w)).count() == served
            });
            took_ms.push(cluster.now_ms - began_ms);
            cluster.run_ms(50);
        }
        assert!(took_ms[0] < 150 && took_ms[1] < 20, "{took_ms:?}");
    }
}

#[test]
fn a_node_keeps_the_turn_of_its_waiter_that_has_hung_up() {
    let (mut cluster, [leader, follower, _]) = three();
    let [closed, _, next] =
        [follower, leader, follower].map(|node| block(&mut cluster, node, "BLPOP q 0"));
    cluster.input(follower, Input::ConnectionClosed { connection: closed.1.connection });
    let began_ms = cluster.now_ms;
    run(&mut cluster, "RPUSH q x");
    assert_eq!(told(&mut cluster, next), "q x");
    assert!(cluster.now_ms - began_ms < 20);
}

#[test]
fn a_blocked_reader_is_served_between_writes() {
    for (at, start) in [(0, "$"), (1, "$"), (0, "+"), (1, "+")] {
        let (mut cluster, nodes) = three();
        let reader = block(&mut cluster, nodes[at], &format!("XREAD BLOCK 0 STREAMS s {start}"));
        for (number, line) in (0..).zip(["XADD s 1 f v", "XADD s 2 f v", "XTRIM s MAXLEN 0"]) {
            send_with_ticket(&mut cluster, nodes[0], Ticket { connection: 1, number }, line);
        }
        assert_eq!(told(&mut cluster, reader), "s 1-0 f v");
    }
}

#[test]
fn a_blocked_reader_sees_a_transaction_as_a_whole() {
    let (mut cluster, [leader, follower, _]) = three();
    let reader = block(&mut cluster, follower, "XREAD BLOCK 0 STREAMS s +");
    for lines in [&["XADD s 1 f v", "XTRIM s MAXLEN 0"][..], &["XADD s 2 f v", "XADD s 3 f v"]] {
        let call = |line: &&str| Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap();
        let batch = Batch::all(lines.iter().map(call).map(Command::Call).collect());
        let consistency = Consistency::Linearizable;
        cluster.call(leader, 1, Request::Run { batch, consistency, session: None });
    }
    assert_eq!(told(&mut cluster, reader), "s 2-0 f v 3-0 f v");
}

#[test]
fn a_reader_may_name_a_stream_twice() {
    let (mut cluster, [_, follower, _]) = three();
    let reader = block(&mut cluster, follower, "XREAD BLOCK 0 STREAMS s s 0 1");
    run(&mut cluster, "XADD s 2 f v");
    assert_eq!(told(&mut cluster, reader), "s 2-0 f v s 2-0 f v");
}

#[test]
fn an_attempt_that_waits_for_an_older_waiter_takes_nothing_after_its_client_has_gone() {
    let (mut cluster, [_, follower, other]) = three();
    for (node, Ticket { connection, .. }) in
        [follower, other].map(|it| block(&mut cluster, it, "BLPOP q 0"))
    {
        if node == other {
            run(&mut cluster, "RPUSH q x");
            cluster.run_ms(40);
        }
        cluster.input(node, Input::ConnectionClosed { connection });
    }
    cluster.run_ms(500);
    assert_eq!(run(&mut cluster, "LLEN q"), "1");
}

#[test]
fn a_blocked_claim_gets_an_entry_once_that_is_idle() {
    for at in [0, 1] {
        let (mut cluster, nodes) = three();
        run(&mut cluster, "XGROUP CREATE s g 0 MKSTREAM");
        run(&mut cluster, "XADD s 1 f v");
        run(&mut cluster, "XREADGROUP GROUP g ada STREAMS s >");
        let (began_ms, last) = (cluster.now_ms, cluster.raft(nodes[0]).last().index.0);
        let line = "XREADGROUP GROUP g bob BLOCK 0 CLAIM 2000 STREAMS s >";
        let waiter = block(&mut cluster, nodes[at], line);
        assert!(told(&mut cluster, waiter).starts_with("s 1-0 f v"));
        assert!(
            (1990..2100).contains(&(cluster.now_ms - began_ms)),
            "{}",
            cluster.now_ms - began_ms
        );
        assert!(cluster.raft(nodes[0]).last().index.0 <= last + 4, "the waiter polls the log");
    }
}

#[test]
fn a_blocked_claim_gets_a_released_entry_at_its_next_look() {
    for at in [0, 1] {
        let (mut cluster, nodes) = three();
        run(&mut cluster, "XGROUP CREATE s g 0 MKSTREAM");
        run(&mut cluster, "XADD s 1 f v");
        run(&mut cluster, "XREADGROUP GROUP g ada STREAMS s >");
        let line = "XREADGROUP GROUP g bob BLOCK 0 CLAIM 60000 STREAMS s >";
        let waiter = block(&mut cluster, nodes[at], line);

        cluster.run_ms(20);
        let released_ms = cluster.now_ms;
        assert_eq!(run(&mut cluster, "XNACK s g FAIL IDS 1 1"), "1");
        assert!(told(&mut cluster, waiter).starts_with("s 1-0 f v"));
        assert!(cluster.now_ms - released_ms < 250);
    }
}

/// Pauses both followers while a pop is in flight at this role, and returns the pop.
fn pop_in_a_stall(role: usize) -> (Cluster, Asked) {
    let (mut cluster, nodes) = three();
    run(&mut cluster, "RPUSH q x");
    cluster.paused.extend(nodes.into_iter().filter(|&node| node != nodes[role]));
    let pop = send(&mut cluster, nodes[role], "BRPOP q 1");
    cluster.run_ms(5000);
    assert_eq!(cluster.reply(pop), None, "role {role}");
    (cluster, pop)
}

#[test]
fn a_pop_in_flight_survives_a_stall_of_the_other_nodes() {
    for role in [0, 1] {
        let (mut cluster, pop) = pop_in_a_stall(role);
        cluster.paused.clear();
        let told = told(&mut cluster, pop);

        // A pop that has had no effect ends with its connection, and leaves the element.
        let left = run(&mut cluster, "LLEN q");
        assert!(
            matches!((&told[..], &left[..]), ("q x", "0") | ("no_leader", "1")),
            "{told}, {left}"
        );
    }
}

#[test]
fn a_pop_in_flight_ends_when_its_client_hangs_up_or_after_thirteen_seconds() {
    for role in [0, 1] {
        let (mut cluster, pop) = pop_in_a_stall(role);
        hang_up(&mut cluster, pop);
        cluster.run_ms(800);
        assert!(matches!(cluster.reply(pop), Some(Reply::Error(ErrorKind::Unknown, _))));

        let (mut cluster, pop) = pop_in_a_stall(role);
        cluster.run_ms(7900);
        assert_eq!(cluster.reply(pop), None);
        cluster.run_ms(200);
        assert!(matches!(cluster.reply(pop), Some(Reply::Error(ErrorKind::Unknown, _))));
    }
}

/// A node without a leader asks the nodes of other shards to leave, and ends their blocking commands.
#[test]
fn a_pop_of_another_shards_client_waits_for_its_outcome_although_it_is_sent_away() {
    let (mut cluster, [leader, one, another]) = three();
    run(&mut cluster, "RPUSH q x");
    cluster.paused.extend([one, another]);
    let ticket = Ticket { connection: (1 << 60) + 1, number: 0 };
    let pop = send_with_ticket(&mut cluster, leader, ticket, "BRPOP q 0");
    cluster.run_ms(3000);

    hang_up(&mut cluster, pop);
    cluster.run_ms(2000);
    assert_eq!(cluster.reply(pop), None);
}
