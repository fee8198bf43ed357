//! What becomes of requests that wait for a busy leader. Here the workers are stuck for as long as
//! a test likes, so a long entry or a script can represent any backlog.

use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{Input, PeerMessage, StateMessage, Ticket};
use raftcache::request::{Answer, Call, Command, ErrorKind, Reply, Request};

use crate::blocking::{send_with_ticket, show};
use crate::cluster::Cluster;
use crate::collections::call;
use crate::{error, get, increment, value};

type Asked = (NodeId, Ticket);

/// The default request timeout.
const TIMEOUT_MS: u64 = 3000;

/// The connection that keeps the leader busy.
const HEAVY: u64 = 50;

fn three() -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::with(3, |cluster| {
        cluster.applied_bytes_per_turn = 10_000;
        cluster.snapshot_log_bytes = 1 << 20;
    });
    cluster.run_ms(500);
    let roles = cluster.roles();
    (cluster, roles)
}

/// Lets all nodes get stuck in an entry. Later entries are committed, but not applied.
fn stall_applying(cluster: &mut Cluster) {
    cluster.stuck_workers = true;
    let long = call(&format!("RPUSH long{}", " x".repeat(500)));
    cluster.send(cluster.leader().unwrap(), HEAVY, long);
    cluster.run_ms(10);
}

/// Sends a request to each node, so that all of them reach the leader just behind a script. That
/// script waits for the workers, and keeps them in the queue.
fn behind_script(
    cluster: &mut Cluster,
    mut send: impl FnMut(&mut Cluster, NodeId) -> Asked,
) -> [Asked; 3] {
    let [leader, one, another] = cluster.roles();
    stall_applying(cluster);
    let forwarded = [one, another].map(|follower| send(cluster, follower));
    cluster.run_ms(1);
    let script = Call::parse(0, &["EVAL", "return redis.call('LLEN', 'long')", "0"]).unwrap();
    cluster.send(leader, HEAVY, Request::run(Command::Call(script)));
    [send(cluster, leader), forwarded[0], forwarded[1]]
}

fn send_blocking(cluster: &mut Cluster, node: NodeId, line: &str) -> Asked {
    send_with_ticket(cluster, node, Ticket { connection: 100, number: 1 }, line)
}

fn told(cluster: &mut Cluster, asked: Asked) -> String {
    match cluster.wait_for(asked) {
        Reply::Error(kind, _) => kind.name().to_owned(),
        Reply::Answers(answers) => match &answers[..] {
            [Answer::Value(value)] => show(&value.clone().unpacked().unwrap()),
            [Answer::Integer(number)] => number.to_string(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// Lets time pass while the leader's entries don't reach a follower, though all else does.
fn run_without_entries_for(cluster: &mut Cluster, follower: NodeId, millis: u64) {
    for _ in 0..millis {
        cluster.network.retain(|(_, to, message)| {
            let is_append = matches!(message, PeerMessage::Raft { envelope, .. }
                if matches!(envelope.message, raftcache::raft::Message::Append(_)));
            !(is_append && *to == follower)
        });
        cluster.run_ms(1);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_committed_pop_waits_for_its_job_on_every_node() {
    let (mut cluster, nodes) = three();
    cluster.call(nodes[0], 1, call("RPUSH jobs a b c"));
    stall_applying(&mut cluster);
    let pops = nodes.map(|node| {
        cluster.run_ms(5);
        send_blocking(&mut cluster, node, "BLPOP jobs 1")
    });
    cluster.run_ms(4 * TIMEOUT_MS);
    assert_eq!(pops.map(|pop| cluster.reply(pop)), [None; 3]);
    cluster.stuck_workers = false;
    assert_eq!(pops.map(|pop| told(&mut cluster, pop)), ["jobs a", "jobs b", "jobs c"]);
}

#[test]
fn a_read_before_a_committed_write_gets_busy_and_those_behind_it_see_it() {
    for place in 0..2 {
        let (mut cluster, nodes) = three();
        stall_applying(&mut cluster);
        let [before, write, after] =
            [get("n"), increment("n"), get("n")].map(|it| cluster.send(nodes[place], 1, it));
        assert_eq!(told(&mut cluster, before), "busy", "at node {place}");
        cluster.run_ms(TIMEOUT_MS);
        let later = cluster.send(nodes[place], 1, crate::stale("n"));
        cluster.run_ms(100);
        cluster.stuck_workers = false;
        assert_eq!(told(&mut cluster, write), "1");
        for read in [after, later] {
            assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("1"), "at node {place}");
        }
    }
}

#[test]
fn a_committed_write_gets_its_result_although_the_leader_dies() {
    let (mut cluster, [leader, follower, _]) = three();
    stall_applying(&mut cluster);
    let write = cluster.send(follower, 1, increment("n"));
    cluster.run_ms(2 * TIMEOUT_MS);
    cluster.kill(leader);
    cluster.run_ms(2 * TIMEOUT_MS);
    cluster.stuck_workers = false;
    assert_eq!(told(&mut cluster, write), "1");
}

#[test]
fn a_write_that_is_not_committed_keeps_its_deadline() {
    let (mut cluster, nodes) = three();
    stall_applying(&mut cluster);
    cluster.stuck_disks.extend(nodes);
    let writes = nodes.map(|node| cluster.send(node, 1, increment("n")));
    cluster.run_ms(TIMEOUT_MS + 10);
    for write in writes {
        assert_eq!(error(cluster.reply(write).unwrap()).0, ErrorKind::Unknown);
    }
}

#[test]
fn a_write_whose_index_another_entry_has_taken_keeps_its_deadline() {
    let (mut cluster, [old, one, another]) = three();
    stall_applying(&mut cluster);
    cluster.cut(old, one);
    cluster.cut(old, another);
    let write = cluster.send(old, 1, increment("n"));
    cluster.run_ms(1);
    let index = cluster.raft(old).last().index;
    cluster.run_ms(1500);
    cluster.cut_links.clear();
    cluster.run_ms(TIMEOUT_MS - 1490);
    assert!(cluster.raft(old).commit() >= index);
    assert_eq!(error(cluster.reply(write).unwrap()).0, ErrorKind::Unknown);
}

#[test]
fn a_node_that_stops_serving_ends_the_wait_of_its_committed_writes() {
    let (mut cluster, [leader, follower, _]) = three();
    cluster.expects_faults = true;
    stall_applying(&mut cluster);
    let write = cluster.send(follower, 1, increment("n"));
    // Without the leader's notices, only the follower's own log extends the wait.
    for _ in 0..2 * TIMEOUT_MS {
        cluster.run_ms(1);
        cluster
            .network
            .retain(|(.., message)| !matches!(message, PeerMessage::ForwardReply { .. }));
    }
    assert_eq!(cluster.reply(write), None);
    let index = Index(cluster.nodes[&follower].router.group().fsm().applied());
    let message = PeerMessage::State(StateMessage::Verdict { index, hash: Some(0) });
    cluster.input(follower, Input::Peer { from: leader, message });
    cluster.run_ms(5);
    assert_eq!(error(cluster.reply(write).unwrap()).0, ErrorKind::Unknown);
}

#[test]
fn a_snapshot_ends_the_wait_of_a_committed_write() {
    let (mut cluster, [leader, follower, third]) = three();
    stall_applying(&mut cluster);
    let write = cluster.send(follower, 1, increment("n"));
    cluster.run_ms(2 * TIMEOUT_MS);
    // The follower's job never ends, and the leader goes on without that node.
    cluster.nodes.get_mut(&follower).unwrap().work.clear();
    cluster.stuck_workers = false;
    cluster.cut(follower, leader);
    cluster.cut(follower, third);
    for _ in 0..30 {
        cluster.call(leader, 2, crate::set("k", &"v".repeat(100_000)));
    }
    // The next leader has no reply to repeat.
    cluster.restart(leader);
    cluster.run_ms(2000);
    assert_eq!(cluster.reply(write), None);
    cluster.cut_links.clear();
    assert_eq!(told(&mut cluster, write), "unknown");
    assert_eq!(cluster.nodes[&follower].router.counts().snapshots_installed, 1);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_without_the_entry_waits_as_long_as_the_leader_says_that_it_is_committed() {
    for (is_leader_lost, outcome) in [(false, "1"), (true, "unknown")] {
        let (mut cluster, [leader, follower, third]) = three();
        stall_applying(&mut cluster);
        let write = cluster.send(follower, 1, increment("n"));
        run_without_entries_for(&mut cluster, follower, 3 * TIMEOUT_MS);
        assert!(cluster.raft(follower).last() < cluster.raft(leader).last());
        if is_leader_lost {
            cluster.cut(follower, leader);
            cluster.cut(follower, third);
        }
        cluster.stuck_workers = false;
        assert_eq!(told(&mut cluster, write), outcome);
    }
}

#[test]
fn a_write_that_waits_too_long_gets_busy_on_every_node_and_has_no_effect() {
    let (mut cluster, nodes) = three();
    let writes = behind_script(&mut cluster, |it, node| it.send(node, 1, increment("n")));
    cluster.run_ms(TIMEOUT_MS * 4 / 5);
    for write in writes {
        assert_eq!(error(cluster.reply(write).unwrap()).0, ErrorKind::Busy);
    }
    cluster.stuck_workers = false;
    assert_eq!(value(&cluster.call(nodes[1], 1, get("n"))), None);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_is_refused_or_done_whenever_the_leader_becomes_free() {
    for free_at_ms in (2200..2350).step_by(20).chain([2900, 2950, 2990]) {
        let (mut cluster, nodes) = three();
        cluster.fsync_ms = 70;
        let writes = behind_script(&mut cluster, |it, node| it.send(node, 1, increment("n")));
        cluster.run_ms(free_at_ms);
        cluster.stuck_workers = false;
        let outcomes = Vec::from_iter(writes.into_iter().map(|it| told(&mut cluster, it)));
        assert!(!outcomes.contains(&"unknown".to_owned()), "after {free_at_ms} ms: {outcomes:?}");
        let done = outcomes.iter().filter(|outcome| *outcome != "busy").count();
        let counted = value(&cluster.call(nodes[0], 1, get("n")));
        assert_eq!(counted.map_or(0, |text| text.parse().unwrap()), done);
    }
}

#[test]
fn the_time_without_a_leader_does_not_count_against_a_write() {
    let (mut cluster, [leader, one, another]) = three();
    cluster.kill(leader);
    cluster.cut(one, another);
    cluster.run_ms(1000);
    let writes = [one, another].map(|node| cluster.send(node, 1, increment("n")));
    cluster.run_ms(TIMEOUT_MS * 3 / 4);
    cluster.cut_links.clear();
    let mut results = writes.map(|write| told(&mut cluster, write));
    results.sort();
    assert_eq!(results, ["1", "2"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_blocked_client_outwaits_a_busy_leader_and_never_guesses_nil() {
    let cases = [("BLPOP jobs 1", "jobs x"), ("BLPOP jobs 0", "jobs x"), ("BLPOP none 1", "nil")];
    for (line, outcome) in cases {
        let (mut cluster, [leader, ..]) = three();
        cluster.call(leader, 1, call("RPUSH jobs x x x"));
        let pops = behind_script(&mut cluster, |it, node| send_blocking(it, node, line));
        cluster.run_ms(2 * TIMEOUT_MS);
        assert!(pops.iter().all(|&pop| cluster.reply(pop).is_none()), "{line}");
        cluster.stuck_workers = false;
        assert_eq!(pops.map(|pop| told(&mut cluster, pop)), [outcome; 3], "{line}");
    }
}

#[test]
fn a_read_gets_busy_only_from_a_leader_with_a_majority() {
    let (mut cluster, [leader, one, another]) = three();
    stall_applying(&mut cluster);
    assert_eq!(error(&cluster.call(leader, 1, get("n"))).0, ErrorKind::Busy);
    cluster.send(one, 1, increment("n"));
    let reads = [leader, one].map(|node| cluster.send(node, 1, get("n")));
    cluster.run_ms(10);
    // The leader's messages still arrive, but it receives none from its followers.
    cluster.cut_links.extend([(one, leader), (another, leader), (one, another), (another, one)]);
    assert_eq!(reads.map(|read| told(&mut cluster, read)), ["no_leader"; 2]);
}

/// The leader doesn't see the client hang up, so the attempt must not wait in its queue for long.
#[test]
fn a_client_that_hangs_up_at_a_follower_of_a_busy_leader_takes_no_job() {
    let (mut cluster, [leader, follower, _]) = three();
    cluster.call(leader, 1, call("RPUSH jobs first"));
    stall_applying(&mut cluster);
    cluster.run_ms(1000);
    let (_, ticket) = send_blocking(&mut cluster, follower, "BLPOP jobs 0");
    cluster.run_ms(300);
    cluster.input(follower, Input::ConnectionClosed { connection: ticket.connection });
    cluster.run_ms(300);
    cluster.stuck_workers = false;
    cluster.run_ms(100);
    let asked = cluster.send(leader, 1, call("LLEN jobs"));
    assert_eq!(told(&mut cluster, asked), "1");
}

#[test]
fn a_pop_behind_a_write_that_exceeds_the_timeout_gets_its_element() {
    let (mut cluster, [leader, ..]) = three();
    cluster.stuck_workers = true;
    cluster.send(leader, 100, call(&format!("RPUSH jobs{}", " x".repeat(500))));
    let ticket = Ticket { connection: 100, number: 1 << 32 };
    send_with_ticket(&mut cluster, leader, ticket, "BLPOP jobs 0");
    cluster.run_ms(TIMEOUT_MS + 500);
    cluster.stuck_workers = false;
    assert_eq!(told(&mut cluster, (leader, ticket)), "jobs x");
}

#[test]
fn a_waiting_write_ends_with_its_connection_on_every_node() {
    let (mut cluster, nodes) = three();
    let kept = behind_script(&mut cluster, |cluster, node| {
        cluster.send(node, 1, increment("dropped"));
        cluster.send(node, 2, increment("kept"))
    });
    cluster.run_ms(10);
    for node in nodes {
        cluster.input(node, Input::ConnectionClosed { connection: 1 });
    }

    // One follower has to repeat its withdrawal.
    let is_withdrawal = |(_, _, message): &(NodeId, NodeId, PeerMessage)| {
        matches!(message, PeerMessage::Withdrawal { .. })
    };
    cluster.run_until("a withdrawal", |cluster| cluster.network.iter().any(is_withdrawal));
    let lost = cluster.network.iter().position(is_withdrawal).unwrap();
    cluster.network.remove(lost);
    cluster.run_ms(1000);

    cluster.stuck_workers = false;
    for write in kept {
        cluster.wait_for(write);
    }
    assert_eq!(value(&cluster.call(nodes[0], 3, get("kept"))).as_deref(), Some("3"));
    assert_eq!(value(&cluster.call(nodes[0], 3, get("dropped"))), None);
}
