//! Pipelines with large replies, which wait for their client.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::Unblock;
use raftcache::request::{Call, Command, ErrorKind, Expiry, Key, Reply, Request};

use crate::blocking::send_with_ticket;
use crate::cluster::Cluster;
use crate::{error, get, increment, set, together, value};

type Asked = (NodeId, Ticket);

const VALUE_BYTES: usize = 500_000;

/// The size of the replies that a client may get without taking any: a window and two values, twice.
const UNTAKEN_BYTES: usize = 10 << 20;

fn call(line: &str) -> Command {
    Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap())
}

/// Starts a cluster with a large string, and a hash with a large and a small field.
fn start() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, large) = (cluster.leader().unwrap(), "x".repeat(VALUE_BYTES));
    cluster.call(leader, 0, set("string", &large));
    cluster.call(leader, 0, Request::run(call(&format!("HSET hash large {large} small 1"))));
    cluster.run_ms(200);
    cluster
}

fn send_all(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> Vec<Asked> {
    requests.into_iter().map(|request| cluster.send(node, 1, request)).collect()
}

fn untaken_bytes(cluster: &Cluster) -> usize {
    cluster.replies.values().map(Reply::size_bytes).sum()
}

/// Takes the replies as a slow client does, and checks that few are ever made ahead of it.
fn take_slowly(cluster: &mut Cluster, asked: &[Asked]) -> Vec<Reply> {
    let mut take = |asked: &Asked| {
        if cluster.held.contains(asked) {
            cluster.run_ms(30);
            cluster.input(asked.0, Input::Resume(asked.1));
        }
        cluster.run_until("a reply", |cluster| cluster.replies.contains_key(asked));
        assert!(untaken_bytes(cluster) < UNTAKEN_BYTES, "{} bytes", untaken_bytes(cluster));
        cluster.wait_for(*asked)
    };
    asked.iter().map(&mut take).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_paused_blocking_command_that_is_given_up_leaves_the_requests_before_it_alone() {
    let mut cluster = start();
    let leader = cluster.roles()[0];
    let mut requests = vec![get("string"); 40];
    requests.extend([Request::Ping, Request::Ping]);
    let asked = send_all(&mut cluster, leader, requests);
    let last = Ticket { number: asked[41].1.number + 1, ..asked[41].1 };
    let waiter = send_with_ticket(&mut cluster, leader, last, "BLPOP q 0");
    cluster.run_ms(30);
    assert!(cluster.reply(asked[39]).is_none(), "the window isn't full");

    cluster.input(leader, Input::Unblock(last.connection, Unblock::Close));
    let replies = take_slowly(&mut cluster, &asked);
    assert!(replies[..40].iter().all(|reply| value(reply).is_some()));
    assert_eq!(replies[40..], [Reply::Pong, Reply::Pong]);
    assert_eq!(error(&take_slowly(&mut cluster, &[waiter])[0]).0, ErrorKind::NoLeader);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn large_reads_wait_for_their_client_and_keep_a_later_write_out_of_the_log() {
    let reads = [
        get("string"),
        together(vec![Command::Get(Key::new("string")), Command::Get(Key::new("absent"))]),
        Request::run(call("HGET hash large")),
        Request::run(call("HGETALL hash")),
        Request::run(call("HGETEX hash FIELDS 1 large")),
        together(vec![call("HSET other a b"), call("HVALS hash")]),
        Request::run(call("EVAL return(redis.call('GET',KEYS[1])) 1 string")),
    ];
    for read in reads {
        for role in 0..2 {
            let mut cluster = start();
            let node = cluster.roles()[role];
            let mut requests = vec![increment("counter")];
            requests.extend(std::iter::repeat_n(read.clone(), 40));
            requests.extend([set("string", "new"), get("string")]);
            let asked = send_all(&mut cluster, node, requests);
            // The client takes longer than the request timeout.
            cluster.run_ms(6000);
            let seen = value(&cluster.call(node, 2, get("string"))).unwrap();
            assert_eq!(seen.len(), VALUE_BYTES, "the write has overtaken {read:?}");
            let replies = take_slowly(&mut cluster, &asked);
            assert!(replies[1..=40].iter().all(|it| it.size_bytes() > VALUE_BYTES), "{read:?}");
            assert_eq!(value(&replies[42]).as_deref(), Some("new"));
        }
    }
}

#[test]
fn reads_wait_if_an_earlier_write_of_their_pipeline_makes_them_large() {
    let [from, to] = ["string", "new"].map(Key::new);
    let writes = [
        set("new", &"x".repeat(VALUE_BYTES)),
        Request::run(Command::Rename { from, to: to.clone(), replace: true }),
        Request::run(Command::SetRange { key: to, offset: VALUE_BYTES as u32, value: "x".into() }),
    ];
    for write in writes {
        let mut cluster = start();
        let requests = [vec![write], vec![get("new"); 40]].concat();
        let follower = cluster.follower();
        let asked = send_all(&mut cluster, follower, requests);
        let replies = take_slowly(&mut cluster, &asked);
        assert!(replies[1..].iter().all(|reply| reply.size_bytes() > VALUE_BYTES));
    }
}

#[test]
fn reads_wait_if_a_follower_has_the_reply_to_a_write_that_it_has_not_applied() {
    let mut cluster = start();
    let follower = cluster.follower();
    let [from, to] = ["string", "new"].map(Key::new);
    let applied_before = cluster.nodes[&follower].router.group().fsm().applied();
    cluster.call(follower, 1, Request::run(Command::Rename { from, to, replace: true }));
    assert_eq!(cluster.nodes[&follower].router.group().fsm().applied(), applied_before);

    let requests = [vec![increment("counter")], vec![get("new"); 40]].concat();
    let asked = send_all(&mut cluster, follower, requests);
    let replies = take_slowly(&mut cluster, &asked);
    assert!(replies[1..].iter().all(|reply| reply.size_bytes() > VALUE_BYTES));
}

#[test]
fn a_connection_that_is_never_idle_forgets_its_applied_writes() {
    for role in 0..2 {
        let mut cluster = start();
        let node = cluster.roles()[role];
        let round =
            [format!("HSET record field {}", "x".repeat(2000)), "HGETALL record".to_owned()];
        // A commit takes several rounds. All these writes together would fill the window for one read.
        let mut asked = Vec::new();
        for _ in 0..2500 {
            let requests = round.iter().map(|line| Request::run(call(line))).collect();
            asked.extend(send_all(&mut cluster, node, requests));
            cluster.run_ms(1);
            assert!(cluster.reply(asked[asked.len() - 1]).is_none(), "the connection is idle");
        }
        assert!(cluster.held.is_empty());
    }
}

#[test]
fn pops_leave_their_elements_in_the_list_until_the_client_has_room() {
    let mut cluster = start();
    let (leader, push) = (cluster.roles()[0], format!("RPUSH list {}", "x".repeat(VALUE_BYTES)));
    (0..40).for_each(|_| drop(cluster.call(leader, 0, Request::run(call(&push)))));
    let asked = send_all(&mut cluster, leader, vec![Request::run(call("LPOP list 2")); 20]);
    let replies = take_slowly(&mut cluster, &asked);
    assert!(replies.iter().all(|reply| reply.size_bytes() > 2 * VALUE_BYTES));
}

#[test]
fn small_replies_from_a_large_collection_cause_no_pause() {
    let mut cluster = start();
    let round = ["HGET hash small", "HSET hash small 2"].map(|line| Request::run(call(line)));
    let follower = cluster.follower();
    let asked = send_all(&mut cluster, follower, (0..100).flat_map(|_| round.clone()).collect());
    take_slowly(&mut cluster, &asked);
    assert!(cluster.held.is_empty());
}

#[test]
fn a_follower_expects_a_large_value_before_it_has_learned_of_its_commit() {
    let (key, expiry) = (Key::new("new"), Expiry::AfterMs(100_000));
    let get_and_expire = together(vec![Command::Get(key.clone()), Command::Expire { key, expiry }]);
    for read in [get("new"), get_and_expire] {
        let mut cluster = start();
        let [leader, follower, _] = cluster.roles();
        cluster.call(leader, 2, set("new", &"x".repeat(VALUE_BYTES)));
        let requests = [vec![increment("counter")], vec![read; 40]].concat();
        let asked = send_all(&mut cluster, follower, requests);
        let replies = take_slowly(&mut cluster, &asked);
        assert!(replies[1..].iter().all(|reply| reply.size_bytes() > VALUE_BYTES));
    }
}

/// Has another client make the hash `new` large, in a way that no estimate foresees.
fn surprise(cluster: &mut Cluster, leader: NodeId) {
    let [from, to] = ["hash", "new"].map(Key::new);
    cluster.send(leader, 2, Request::run(Command::Copy { from, to, replace: true }));
}

#[test]
fn reads_are_paused_when_their_replies_turn_out_to_be_large() {
    let mut cluster = start();
    let leader = cluster.roles()[0];
    surprise(&mut cluster, leader);
    let reads = vec![Request::run(call("HGET new large")); 100];
    let asked = send_all(&mut cluster, leader, [vec![increment("counter")], reads].concat());
    cluster.run_ms(100);
    assert!(untaken_bytes(&cluster) < 17 << 20);
    let (made, held) = asked.split_at(asked.iter().position(|it| *it == cluster.held[0]).unwrap());
    made.iter().for_each(|&asked| drop(cluster.wait_for(asked)));
    assert!(take_slowly(&mut cluster, held).iter().all(|it| it.size_bytes() > VALUE_BYTES));
}

#[test]
fn one_turn_makes_few_replies_even_if_a_later_write_is_in_the_log() {
    let mut cluster = start();
    let leader = cluster.roles()[0];
    surprise(&mut cluster, leader);
    let reads = vec![Request::run(call("HGET new large")); 60];
    let requests = [vec![increment("counter")], reads, vec![Request::run(call("HDEL new large"))]];
    let asked = send_all(&mut cluster, leader, requests.concat());
    cluster.run_until("the last write", |cluster| cluster.replies.contains_key(&asked[61]));
    assert!(untaken_bytes(&cluster) < 17 << 20);
    assert!(asked[1..=60].iter().all(|&it| cluster.wait_for(it).size_bytes() > VALUE_BYTES));
}

#[test]
fn without_a_leader_all_windows_of_a_pipeline_fail_after_one_timeout() {
    let mut cluster = start();
    let [leader, follower, other] = cluster.roles();
    cluster.kill(leader);
    cluster.kill(other);
    let asked = send_all(&mut cluster, follower, vec![get("string"); 40]);
    cluster.run_ms(6000);
    assert!(asked.iter().all(|&it| error(cluster.reply(it).unwrap()).0 == ErrorKind::NoLeader));
}

#[test]
fn the_held_write_of_a_closed_connection_has_no_effect() {
    let mut cluster = start();
    let leader = cluster.roles()[0];
    send_all(&mut cluster, leader, [vec![get("string"); 12], vec![set("k", "v")]].concat());
    cluster.run_ms(50);
    let (_, held) = cluster.held[0];
    cluster.input(leader, Input::Resume(held));
    cluster.input(leader, Input::ConnectionClosed { connection: 1 });
    cluster.run_ms(50);
    assert_eq!(value(&cluster.call(leader, 2, get("k"))), None);
}

#[test]
fn a_pipeline_of_xreadgroup_waits_only_for_the_entries_that_its_groups_will_get() {
    for (start_id, read_id, new_bytes, is_held) in [
        ("$", ">", 4000, false),
        ("$", ">", 1_000_000, true),
        ("0", ">", 4000, true),
        ("$", "0", 4000, true),
    ] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.leader().unwrap();
        let add = format!("XADD events * n {}", "x".repeat(4000));
        cluster.call(leader, 0, together(vec![call(&add); 300]));
        let groups = (0..20).map(|n| call(&format!("XGROUP CREATE events g{n} {start_id}")));
        cluster.call(leader, 0, together(groups.collect()));
        let add = format!("XADD events * n {}", "x".repeat(new_bytes));
        cluster.call(leader, 0, Request::run(call(&add)));

        let read = |n| call(&format!("XREADGROUP GROUP g{n} me STREAMS events {read_id}"));
        let last_before = cluster.raft(leader).last().index.0;
        send_all(&mut cluster, leader, (0..20).map(read).map(Request::run).collect());
        cluster.run_ms(1);
        let begun = cluster.raft(leader).last().index.0 - last_before;
        assert_eq!(begun < 20, is_held, "from {start_id}, {begun} reads of {read_id} have begun");
    }
}
