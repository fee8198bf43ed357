//! Snapshots in real clusters: the log stays short, and no restart, new member or killed node loses
//! data.

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, Expiry, Key, Reply, Request, SessionStamp, Ttl,
};

use crate::faults::network::{Cut, Network};
use crate::faults::transfers::{HALF_WAY, LARGE};
use crate::serving::many_nodes::{all_agree, random_below};
use crate::support::processes::churn::{COMPACTING, Churn, Data};
use crate::support::processes::load::Load;
use crate::support::processes::{Cluster, User, eventually};

const WRITERS: usize = 4;

/// Data that is overwritten so often that a snapshot is always being written.
const HOT: Data = Data { name: "hot", keys: 400, value_bytes: 600 };

/// More data than fits into the log.
const MUCH: Data = Data { name: "much", keys: 20_000, value_bytes: 60 };

/// The data is overwritten a hundred times. It must not use more of the disk than a few times its
/// size, and a restart must find all of it.
#[test]
fn the_log_stays_short_and_a_restart_loses_nothing() {
    let mut cluster = Cluster::one(&COMPACTING);
    let mut user = cluster.user();
    MUCH.write(&mut user, 0);
    let mut most = 0;
    for round in 0..100 {
        HOT.write(&mut user, round);
        most = most.max(cluster.nodes[0].disk_bytes());
        // Otherwise the size would depend on how much CPU time the snapshot thread gets.
        eventually("no snapshot is being written", || {
            let files = cluster.nodes[0].files("snapshot-");
            (files == cluster.nodes[0].snapshots()).then_some(()).ok_or(format!("{files:?}"))
        });
    }
    const UNCOMPRESSED_BYTES: u64 = 2_100_000;
    // 24 MB were written to the log. The disk may hold two snapshots, an unfinished one, and the
    // log since the older one, which may grow to the uncompressed size of a snapshot.
    let snapshot = cluster.nodes[0].snapshots().last().map_or(0, |(_, bytes)| *bytes);
    assert!(snapshot > 1_000_000, "{snapshot}");
    assert!(most < 7 * UNCOMPRESSED_BYTES, "{most} bytes at most, a snapshot has {snapshot}");
    cluster.nodes[0].wait_compacted();
    let keys = user.status().expect("the node returns its status").keys;
    assert_eq!(keys, 20_400);
    for _ in 0..2 {
        let before = user.status().expect("the node returns its status");
        cluster.nodes[0].restart();
        cluster.wait_serving(0);
        MUCH.verify(&mut user, 0, Consistency::Linearizable);
        HOT.verify(&mut user, 99, Consistency::Linearizable);
        assert_eq!(user.status().expect("the node returns its status").keys, keys);
        assert!(user.status().expect("the node returns its status").applied >= before.applied);
        HOT.write(&mut user, 99);
    }
}

/// Nodes are killed one after the other, and then all at once, while they write snapshots all the
/// time.
#[test]
fn kill_9_amid_snapshots_loses_nothing_acknowledged() {
    let flags = ["--segment-bytes", "65536", "--snapshot-log-bytes", "65536"];
    let mut cluster = Cluster::of(3, &flags);
    let load = Load::start(&cluster, "load", WRITERS);
    let churn = Churn::start(&cluster, HOT);
    for round in 0..10 {
        load.wait_for(20 + random_below(200));
        cluster.nodes[round % 3].restart();
    }
    load.wait_for(20 + random_below(200));
    cluster.nodes.iter_mut().for_each(|node| node.kill9());
    cluster.nodes.iter_mut().for_each(|node| node.start());
    churn.wait_for(10);
    churn.stop();
    let written = load.stop();
    HOT.write(&mut cluster.user(), 1000);
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
    for node in &cluster.nodes {
        HOT.verify(&mut node.user(), 1000, Consistency::Stale);
        let taken = node.log().matches(" takes a snapshot at").count();
        assert!(taken >= 10, "{} has taken {taken}", node.name);
    }
}

/// A follower was away while the log that it needs was deleted, so the leader sends it a snapshot.
/// A new member gets a snapshot as well, and becomes a voter. Writes continue.
#[test]
fn nodes_that_need_deleted_log_get_a_snapshot() {
    let mut cluster = Cluster::of(3, &COMPACTING);
    let follower = (cluster.wait_leader() + 1) % 3;
    cluster.nodes[follower].kill9();
    let mut user = cluster.user();
    MUCH.write(&mut user, 0);
    let load = Load::start(&cluster, "load", WRITERS);
    let churn = Churn::start(&cluster, HOT);
    cluster.outrun_absent_nodes();
    cluster.nodes[follower].start();
    cluster.wait_restored(follower);
    load.wait_for(100);
    let newcomer = cluster.add_joining();
    cluster.nodes[newcomer].start();
    cluster.wait_voter(newcomer);
    cluster.wait_restored(newcomer);
    load.wait_for(100);
    churn.stop();
    let written = load.stop();
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
    MUCH.verify(&mut cluster.nodes[newcomer].user(), 0, Consistency::Stale);
    MUCH.verify(&mut cluster.nodes[follower].user(), 0, Consistency::Stale);
    // After a restart, the node begins with the snapshot that it was sent.
    cluster.nodes[newcomer].restart();
    cluster.wait_serving(newcomer);
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
    written.verify(&mut cluster.nodes[newcomer].user(), Consistency::Stale);
}

/// Starts three nodes with much data, and a new one whose snapshot the network has stopped halfway.
fn start_transfer() -> (Cluster, Network, Load, usize) {
    let (mut cluster, mut network) = Network::around(3, &COMPACTING);
    LARGE.write(&mut cluster.user(), 1);
    cluster.outrun_absent_nodes();

    let newcomer = cluster.add_joining();
    network.put_before(&mut cluster.nodes[newcomer]);
    network.cut_incoming(newcomer, Cut::SnapshotsAt(HALF_WAY));
    let load = Load::start(&cluster, "load", WRITERS);
    cluster.nodes[newcomer].start();
    cluster.nodes[newcomer].wait_receiving();
    (cluster, network, load, newcomer)
}

fn finish_and_check(cluster: &Cluster, load: Load, newcomer: usize) {
    cluster.wait_voter(newcomer);
    cluster.wait_restored(newcomer);
    load.wait_for(50);
    let written = load.stop();
    all_agree(cluster, &written);
    cluster.assert_equal_state_hashes();
    LARGE.verify(&mut cluster.nodes[newcomer].user(), 1, Consistency::Stale);
}

#[test]
fn a_new_node_that_is_killed_while_it_receives_a_snapshot_still_joins() {
    let (mut cluster, network, load, newcomer) = start_transfer();
    for _ in 0..3 {
        cluster.nodes[newcomer].kill9();
        load.wait_for(20);
        cluster.nodes[newcomer].start();
        cluster.nodes[newcomer].wait_receiving();
    }
    network.heal();
    finish_and_check(&cluster, load, newcomer);
}

#[test]
fn a_new_node_joins_although_the_leader_that_sends_the_snapshot_is_killed() {
    let (mut cluster, network, load, newcomer) = start_transfer();
    let (leader, _) = cluster
        .statuses()
        .into_iter()
        .find(|(_, status)| status.role == raftcache::request::RoleName::Leader)
        .expect("there is a leader");
    cluster.nodes[leader].kill9();
    network.heal();
    // The remaining nodes are a majority.
    load.wait_for(20);
    cluster.wait_voter(newcomer);
    cluster.nodes[leader].start();
    finish_and_check(&cluster, load, newcomer);
}

fn set_for(user: &mut User, key: &'static str, expiry: Expiry) {
    let set = user.ask(async |client| {
        client.set_with(Key::new(key), Bytes::from("value"), expiry, Condition::Always).await
    });
    set.expect("the write succeeds");
}

fn ttl(user: &mut User, key: &'static str) -> Ttl {
    eventually("the node returns a TTL", || {
        let ttl = user.ask(async |client| client.ttl(Key::new(key)).await);
        ttl.map_err(|error| error.to_string())
    })
}

/// Adds 1 to a counter with the only write of a session, so that a repetition has no effect.
fn count_once(user: &mut User, session: u64) -> Result<Reply, Error> {
    let command = Command::Increment { key: Key::new("counter"), by: 1 };
    let request = Request::Run {
        batch: Batch::of(command),
        consistency: Consistency::Linearizable,
        session: Some(SessionStamp { session, sequence: 1 }),
    };
    user.ask(async |client| client.call(request).await)
}

/// Expiry times and sessions are part of the state. They must survive in a node that restarts from
/// a snapshot, in one that is sent a snapshot, and when that one becomes the leader.
#[test]
fn expiry_times_and_sessions_are_in_a_snapshot() {
    let mut cluster = Cluster::of(3, &COMPACTING);
    let mut user = cluster.user();
    set_for(&mut user, "an hour", Expiry::AfterMs(3_600_000));
    set_for(&mut user, "a second", Expiry::AfterMs(1000));
    set_for(&mut user, "no end", Expiry::Never);
    let opened = user.ask(async |client| client.call(Request::OpenSession).await);
    let Ok(Reply::SessionOpened { session }) = opened else { panic!("{opened:?}") };
    let once = Ok(Reply::Answers(vec![Answer::Integer(1)]));
    assert_eq!(count_once(&mut user, session), once);
    let before = ttl(&mut user, "an hour");
    let compact = |cluster: &Cluster| {
        let before: Vec<_> = cluster.nodes.iter().map(|node| node.snapshots()).collect();
        let mut user = cluster.user();
        eventually("every node has two new snapshots", || {
            HOT.write(&mut user, 0);
            let after: Vec<_> = cluster.nodes.iter().map(|node| node.snapshots()).collect();
            let is_old = |(before, after): (&Vec<_>, &Vec<_>)| {
                after.len() < 2 || after.iter().any(|snapshot| before.contains(snapshot))
            };
            match before.iter().zip(&after).any(is_old) {
                true => Err(format!("{after:?}")),
                false => Ok(()),
            }
        });
    };
    compact(&cluster);
    let as_before = |user: &mut User| {
        assert_eq!(count_once(user, session), once, "the write isn't executed twice");
        assert_eq!(user.get("counter"), Ok(Some(Bytes::from("1"))));
        let now = ttl(user, "an hour");
        assert!(matches!((before, now), (Ttl::Ms(b), Ttl::Ms(n)) if n <= b && n > 1_000_000));
        assert_eq!(ttl(user, "no end"), Ttl::Never);
    };
    cluster.nodes.iter_mut().for_each(|node| node.kill9());
    cluster.nodes.iter_mut().for_each(|node| node.start());
    cluster.wait_leader();
    (0..3).for_each(|node| cluster.wait_serving(node));
    as_before(&mut cluster.user());
    cluster.outrun_absent_nodes();

    let newcomer = cluster.add_joining();
    cluster.nodes[newcomer].start();
    cluster.wait_voter(newcomer);
    cluster.wait_restored(newcomer);
    as_before(&mut cluster.nodes[newcomer].user());
    cluster.assert_equal_state_hashes();

    // The new leader continues as its predecessor would have.
    let name = cluster.nodes[newcomer].name.clone();
    eventually("the new node is the leader", || {
        let name = Some(name.clone());
        let moved = cluster.user().ask(async |client| client.transfer(name).await);
        moved.map_err(|error| error.to_string())
    });
    let mut user = cluster.nodes[newcomer].user();
    cluster.wait_serving(newcomer);
    as_before(&mut user);
    eventually("the key with a TTL of a second has expired", || match user.get("a second") {
        Ok(None) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // The same holds after the new leader is killed.
    cluster.nodes[newcomer].kill9();
    cluster.wait_leader();
    as_before(&mut cluster.nodes[0].user());
}
