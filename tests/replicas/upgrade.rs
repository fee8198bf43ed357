//! Clusters of two versions, and raising their format. Most of them start with format 1.

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{
    Answer, Batch, Command, Consistency, ErrorKind, Key, Many, Operation, Reply, Request,
    SessionStamp, Upgrade, Value, Verb,
};
use raftcache::util::format::Format;

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::{assert_refused, join, with_format};
use crate::{error, get, is_stored, members, set, value};

const UPGRADE: Request = Request::Upgrade { check: false };
const CHECK: Request = Request::Upgrade { check: true };
const RAISED: Reply = Reply::Upgrade(Upgrade { from: Format::V1, to: Format::NEWEST });

/// Three nodes that could be upgraded: the leader, and both followers.
fn three() -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.call(cluster.follower(), 1, CHECK), RAISED);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    (cluster, [leader, follower, remaining_node(leader, follower)])
}

/// The formats of all running nodes, once they have learned of the last commit.
fn formats(cluster: &mut Cluster) -> Vec<u8> {
    cluster.run_ms(200);
    cluster.nodes.values().map(|node| node.router.group().fsm().format().0).collect()
}

fn go_back(cluster: &mut Cluster, node: NodeId) {
    cluster.old.insert(node);
    cluster.restart(node);
}

#[test]
fn only_an_upgrade_raises_the_format_and_a_second_one_changes_nothing() {
    let (mut cluster, [leader, follower, _]) = three();
    assert_eq!(formats(&mut cluster), [1, 1, 1]);
    let (first, second) = (cluster.send(leader, 1, UPGRADE), cluster.send(follower, 1, UPGRADE));
    assert_eq!(cluster.wait_for(first), RAISED);
    assert_eq!(
        cluster.wait_for(second),
        Reply::Upgrade(Upgrade { from: Format::NEWEST, to: Format::NEWEST })
    );
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);
}

#[test]
fn a_member_that_is_not_ready_blocks_the_upgrade_and_is_named() {
    type Fault = fn(&mut Cluster, NodeId);
    let too_old = format!("runs 0.1.0, which can't read {}", Format::NEWEST);
    let faults: [(Fault, &str); 5] = [
        (|cluster, node| cluster.stuck_disks.extend([node]), "lags behind"),
        (go_back, &too_old),
        (|cluster, node| drop(cluster.kill(node)), "doesn't respond"),
        (
            |cluster, node| cluster.input(cluster.leader().unwrap(), Input::PeerDisconnected(node)),
            "doesn't respond",
        ),
        (|cluster, node| cluster.nodes.get_mut(&node).unwrap().set_room(1000), "has a full disk"),
    ];
    for (fault, reason) in faults {
        let (mut cluster, [_, follower, victim]) = three();
        fault(&mut cluster, victim);
        cluster.run_ms(1000);
        assert!(is_stored(&cluster.call(follower, 1, set("k", "v"))));
        for request in [CHECK, UPGRADE] {
            assert_refused(
                cluster.call(follower, 1, request),
                &format!("node{} {reason}", victim.0),
            );
        }
        assert!(!formats(&mut cluster).contains(&Format::NEWEST.0));
    }
}

#[test]
fn an_old_learner_blocks_the_upgrade() {
    let (mut cluster, [leader, ..]) = three();
    cluster.old.insert(id(4));
    cluster.stuck_disks.insert(id(4));
    cluster.start_newcomer(4);
    assert_eq!(cluster.call(leader, 1, join(4)), Reply::Done);
    cluster.run_ms(200);
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4+");
    assert_refused(cluster.call(leader, 1, UPGRADE), "node4 runs 0.1.0");
}

#[test]
fn an_upgrade_is_not_forwarded_to_an_old_leader() {
    let (mut cluster, [leader, follower, old]) = three();
    go_back(&mut cluster, old);
    cluster.run_ms(500);
    let name = format!("node{}", old.0);
    assert_eq!(cluster.call(leader, 1, Request::Transfer { to: Some(name.clone()) }), Reply::Done);
    assert_refused(cluster.call(follower, 1, UPGRADE), &format!("{name} runs 0.1.0"));
}

#[test]
fn an_old_node_is_not_admitted_once_the_entry_is_in_the_log() {
    let (mut cluster, nodes @ [leader, ..]) = three();
    cluster.old.insert(id(4));
    cluster.start_newcomer(4);
    cluster.stuck_disks.extend(nodes);
    let upgrade = cluster.send(leader, 1, UPGRADE);
    assert_refused(cluster.call(leader, 2, join(4)), "node4 runs 0.1.0");
    cluster.stuck_disks.clear();
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert_refused(cluster.call(leader, 2, join(4)), "node4 runs 0.1.0");
}

#[test]
fn a_member_that_goes_back_at_the_last_moment_is_left_out_until_it_is_new_again() {
    let (mut cluster, [leader, _, late]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.run_ms(1);
    go_back(&mut cluster, late);
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    assert_eq!(error(&cluster.call(late, 1, set("k", "w"))).0, ErrorKind::NoLeader);
    let Reply::Status(status) = cluster.call(leader, 1, Request::Status) else { panic!() };
    assert!(status.warnings[0].starts_with(&format!("node{} runs 0.1.0", late.0)), "{status:?}");
    cluster.old.clear();
    cluster.restart(late);
    assert_eq!(value(&cluster.call(late, 1, get("k"))).unwrap(), "v");
}

#[test]
fn the_cluster_keeps_its_format_if_a_majority_goes_back_at_the_last_moment() {
    let (mut cluster, [leader, second, third]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.run_ms(1);
    go_back(&mut cluster, second);
    go_back(&mut cluster, third);
    assert_eq!(error(&cluster.wait_for(upgrade)).0, ErrorKind::Unknown);
    cluster.run_until("an old leader", |it| it.leader().is_some_and(|next| next != leader));
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    assert_eq!(formats(&mut cluster), [1, 1, 1]);
    assert_eq!(cluster.nodes[&leader].router.group().raft().format(), None);
}

#[test]
fn a_command_of_a_higher_format_is_refused_until_the_upgrade() {
    let (mut cluster, nodes) = three();
    let increx = Operation::parse(0, &["INCREX".into(), "k".into()]).unwrap();
    let increx = Request::run(Command::Operation(increx));
    assert_eq!(formats(&mut cluster), [1, 1, 1]);
    for node in nodes {
        assert_refused(cluster.call(node, 1, increx.clone()), "`cachecli upgrade`");
    }
    assert!(matches!(cluster.call(cluster.leader().unwrap(), 1, UPGRADE), Reply::Upgrade(_)));
    // This follower has yet to apply the entry again.
    let follower = cluster.follower();
    cluster.restart(follower);
    cluster.run_ms(1);
    let counted = Answer::Value(Value::List(vec![Value::Integer(1); 2]));
    assert_eq!(cluster.call(follower, 1, increx), Reply::Answers(vec![counted]));
}

fn run(commands: Vec<Command>) -> Request {
    let (batch, consistency) = (Batch::all(commands), Consistency::Linearizable);
    Request::Run { batch, consistency, session: None }
}

/// A node of 0.3 would stop at a new command, and would apply a new option as a syntax error.
#[test]
fn calls_and_options_of_format_4_stay_out_of_the_log_until_the_upgrade() {
    let mut cluster = with_format(Format::V3, 3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let call = |args: &[&str]| Command::Call(raftcache::request::Call::parse(0, args).unwrap());
    cluster.call(leader, 1, run(vec![call(&["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"])]));
    let mut requests = Vec::new();
    for line in [
        "XDELEX s IDS 1 1",
        "XACKDEL s g IDS 1 1",
        "XADD s KEEPREF * a b",
        "XTRIM s MAXLEN 0 ACKED",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
        "BITOP DIFF d a b",
        "ZUNION 1 z AGGREGATE COUNT",
        "ZINTERSTORE y 1 z AGGREGATE COUNT",
    ] {
        let args = Vec::from_iter(line.split(' '));
        let script = "redis.call('SET', 'k', 'v') return redis.pcall(unpack(ARGV))";
        requests.push(run(vec![call(&args)]));
        requests.push(run(vec![Command::set(Key::new("k"), "v"), call(&args)]));
        requests.push(run(vec![call(&[&["EVAL", script, "0"], &args[..]].concat())]));
    }
    for request in &requests {
        for node in [leader, follower] {
            let reply = format!("{:?}", cluster.call(node, 1, request.clone()));
            assert!(reply.contains("needs format 4"), "{request:?}: {reply}");
            assert!(reply.contains("`cachecli upgrade`"), "{request:?}: {reply}");
        }
    }
    assert_eq!(cluster.call(leader, 1, get("k")), Reply::Answers(vec![Answer::Item(None)]));
    assert!(matches!(cluster.call(leader, 1, UPGRADE), Reply::Upgrade(_)));
    for request in requests {
        let reply = format!("{:?}", cluster.call(follower, 1, request));
        assert!(!reply.contains("Error"), "{reply}");
    }
}

/// Version 0.1 would refuse the batch, and couldn't decode the list of keys.
#[test]
fn more_than_ten_thousand_keys_need_the_upgrade() {
    let (mut cluster, [leader, follower, _]) = three();
    let names: Vec<_> = (0..10_001).map(|number| number.to_string()).collect();
    let sets = run(names.iter().map(|name| Command::set(Key::new(name.clone()), "v")).collect());
    let delete = Many::new(Verb::Delete, 0, names.iter().map(String::as_bytes)).unwrap();
    let delete = Request::run(Command::Many(delete));
    for request in [&sets, &delete] {
        assert_refused(cluster.call(follower, 1, request.clone()), "`cachecli upgrade`");
    }
    assert_eq!(cluster.call(leader, 1, UPGRADE), RAISED);
    assert!(matches!(cluster.call(follower, 1, sets), Reply::Answers(_)));
    assert_eq!(cluster.call(follower, 1, delete), Reply::Answers(vec![Answer::Integer(10_001)]));
}

/// These requests come from a protocol whose replies have at most 64 MiB.
#[test]
fn the_leader_refuses_a_batch_that_it_could_not_answer_in_both_formats() {
    let (mut cluster, [leader, follower, _]) = three();
    assert!(is_stored(&cluster.call(leader, 1, set("k", &"v".repeat(1 << 20)))));
    let mut commands = vec![Command::Get(Key::new("k")); 64];
    commands.push(Command::Delete(Key::new("k")));
    for _ in 0..2 {
        let reply = cluster.call(follower, 1, run(commands.clone()));
        assert!(reply == Reply::too_large_to_answer(64 << 20));
        assert!(matches!(cluster.call(leader, 1, UPGRADE), Reply::Upgrade(_)));
    }
    let reply = cluster.call(follower, 1, run(commands.split_off(1)));
    assert!(matches!(reply, Reply::Answers(answers) if answers[63] == Answer::Integer(1)));
}

/// The refusal says that the write was not applied, which would be false.
#[test]
fn a_retry_is_not_refused_for_values_that_have_grown_since() {
    let (mut cluster, [leader, ..]) = three();
    let opened = cluster.call(leader, 1, Request::OpenSession);
    let Reply::SessionOpened { session } = opened else { panic!("{opened:?}") };
    let mut commands = vec![Command::Get(Key::new("k")); 64];
    commands.push(Command::set(Key::new("k"), vec![0; 1 << 20]));
    let (batch, consistency) = (Batch::all(commands), Consistency::Linearizable);
    let session = Some(SessionStamp { session, sequence: 1 });
    let request = Request::Run { batch, consistency, session };
    let first = cluster.call(leader, 1, request.clone());
    assert!(matches!(first, Reply::Answers(_)) && cluster.call(leader, 1, request) == first);
}

/// Its journal would have to wait for space to mark the identity, and so would its votes.
#[test]
fn a_follower_whose_disk_has_just_filled_up_stores_the_entry_later() {
    let (mut cluster, [leader, _, full]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.nodes.get_mut(&full).unwrap().set_room(1000);
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert_eq!(cluster.nodes[&full].router.group().raft().format(), None);
    cluster.nodes.get_mut(&full).unwrap().set_room(u64::MAX);
    cluster.run_ms(1000);
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);
}

/// The node has entries of the current term before it gets the one that raised the format.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_that_joins_an_upgraded_cluster_does_not_ask_for_the_upgrade() {
    let (mut cluster, [leader, ..]) = three();
    (0..20).for_each(|_| _ = cluster.call(leader, 1, set("large", &"x".repeat(1 << 20))));
    assert_eq!(cluster.call(leader, 1, UPGRADE), RAISED);
    cluster.start_newcomer(4);
    cluster.send(leader, 1, join(4));
    let increx = Operation::parse(0, &["INCREX".into(), "k".into()]).unwrap();
    let reply = cluster.call(id(4), 1, Request::run(Command::Operation(increx)));
    assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
}

#[test]
fn format_2_is_raised_once_version_0_2_is_gone_and_keeps_its_secret_and_settings() {
    let mut cluster = with_format(Format::V2, 3);
    let [leader, follower, _] = cluster.roles();
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    go_back(&mut cluster, follower);
    let too_old = format!("runs 0.2.0, which can't read {}", Format::NEWEST);
    assert_refused(cluster.call(leader, 1, UPGRADE), &too_old);
    cluster.old = [id(4)].into();
    cluster.restart(follower);
    let kept = |cluster: &Cluster| {
        let fsm = cluster.nodes[&leader].router.group().fsm();
        (fsm.name_hash(b"k"), fsm.memory_settings().unwrap())
    };
    let (before, raised) = (kept(&cluster), Upgrade { from: Format::V2, to: Format::NEWEST });
    assert_eq!(cluster.call(follower, 1, UPGRADE), Reply::Upgrade(raised));
    assert_eq!((formats(&mut cluster), kept(&cluster)), (vec![Format::NEWEST.0; 3], before));
    assert_eq!(value(&cluster.call(follower, 1, get("k"))).unwrap(), "v");
    cluster.start_newcomer(4);
    assert_refused(cluster.call(leader, 1, join(4)), "node4 runs 0.2.0");
}
