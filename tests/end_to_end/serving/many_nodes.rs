//! Clusters of several nodes: no acknowledged write is lost, whichever node is killed. A node can't
//! join if it is unreachable, belongs to another cluster, or uses the name of a member.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::request::{Condition, Consistency, ErrorKind, Expiry, Key, RoleName};

use crate::support::processes::load::{Load, Written};
use crate::support::processes::{Cluster, User, eventually};
use crate::wire::{Wire, found, get, keeps_the_order_of_a_pipeline};

const WRITERS: usize = 8;

/// A longer time without a successful write is an outage, even on a slow machine.
const OUTAGE: Duration = Duration::from_secs(30);

/// The segments are so small that nodes are also killed while they change to the next one.
const SMALL: [&str; 2] = ["--segment-bytes", "1048576"];

/// Checks that all running nodes have all acknowledged writes, and the same values.
pub fn all_agree(cluster: &Cluster, written: &Written) {
    cluster.wait_caught_up();
    let running = || cluster.nodes.iter().filter(|node| node.is_running());
    let mut all = Vec::new();
    for node in running() {
        all.push((&node.name, written.verify(&mut node.user(), Consistency::Linearizable)));
    }
    // Each node has served a linearizable read, so it can apply all writes now.
    cluster.wait_caught_up();
    for node in running() {
        all.push((&node.name, written.verify(&mut node.user(), Consistency::Stale)));
    }
    for (name, found) in &all {
        assert!(*found == all[0].1, "{name} has other values than {}", all[0].0);
    }
}

/// Returns a random number below `limit`. It is printed, so that the output of a failed test shows
/// it.
pub fn random_below(limit: u64) -> u64 {
    use std::hash::{BuildHasher, RandomState};
    let number = RandomState::new().hash_one(()) % limit;
    println!("after {number} more writes");
    number
}

/// The leader is killed ten times at a random moment, and then all nodes at once.
#[test]
fn kill_9_of_leaders_loses_nothing_acknowledged() {
    let mut cluster = Cluster::of(3, &SMALL);
    let load = Load::start(&cluster, "load", WRITERS);
    let mut gaps = Vec::new();
    for _ in 0..10 {
        load.wait_for(50 + random_below(500));
        let leader = cluster.wait_leader();
        cluster.nodes[leader].kill9();
        load.wait_for(50);
        cluster.nodes[leader].start();
        gaps.push(load.take_longest_gap());
    }
    load.wait_for(50 + random_below(500));
    cluster.nodes.iter_mut().for_each(|node| node.kill9());
    cluster.nodes.iter_mut().for_each(|node| node.start());
    load.wait_for(200);
    gaps.push(load.take_longest_gap());
    println!("without a successful write, leader killed ten times, then all: {gaps:.1?}");
    println!("{} writes acknowledged", load.acknowledged());
    let written = load.stop();
    all_agree(&cluster, &written);
    assert!(gaps.iter().all(|&gap| gap < OUTAGE), "{gaps:?}");
}

/// The leader is suspended until another one is elected and has acknowledged a write. When it
/// resumes, it finds a read on its socket, and may not have received any message from its
/// successor. It must not answer that read from its old data.
#[test]
fn a_resumed_leader_serves_no_stale_reads() {
    let cluster = Cluster::of(3, &[]);
    for round in 0..6 {
        let leader = cluster.wait_leader();
        let paused = &cluster.nodes[leader];
        let (old, new) = (format!("old {round}"), format!("new {round}"));
        paused.user().set("a", old.clone()).expect("the write succeeds");
        let mut wire = Wire::to(paused);
        wire.send(&get("a"));
        assert_eq!(wire.receive(found(old.as_bytes()).len()), found(old.as_bytes()));
        paused.pause();
        wire.send(&get("a"));
        let others = cluster.addresses().into_iter().filter(|address| *address != paused.address);
        let mut others = User::new(others);
        eventually("another node accepts a write", || {
            others.set("a", new.clone()).map_err(|error| error.to_string())
        });
        paused.resume();
        assert_eq!(wire.receive(found(new.as_bytes()).len()), found(new.as_bytes()));
    }
}

/// Each node is stopped under load, one after the other. It finishes its requests first.
#[test]
fn sigterm_of_each_in_turn_loses_nothing() {
    let mut cluster = Cluster::of(3, &SMALL);
    let load = Load::start(&cluster, "load", WRITERS);
    for node in 0..3 {
        load.wait_for(100);
        let status = cluster.nodes[node].sigterm();
        assert!(status.success(), "{status}");
        load.wait_for(100);
        cluster.nodes[node].start();
        cluster.wait_serving(node);
    }
    let gap = load.take_longest_gap();
    println!("longest time without a successful write: {gap:.1?}");
    let written = load.stop();
    all_agree(&cluster, &written);
}

#[test]
fn five_nodes_survive_the_loss_of_two() {
    let mut cluster = Cluster::of(5, &SMALL);
    let load = Load::start(&cluster, "load", WRITERS);
    load.wait_for(200);
    let leader = cluster.wait_leader();
    let other = (leader + 1) % 5;
    cluster.nodes[leader].kill9();
    cluster.nodes[other].kill9();
    load.wait_for(200);
    println!("longest time without a successful write: {:.1?}", load.take_longest_gap());
    cluster.nodes[leader].start();
    cluster.nodes[other].start();
    load.wait_for(200);
    let written = load.stop();
    all_agree(&cluster, &written);
}

/// With two of three nodes dead, no write is acknowledged, and each request is answered in time.
#[test]
fn without_a_majority_nothing_is_acknowledged() {
    let mut cluster = Cluster::of(3, &["--request-timeout-ms", "500"]);
    cluster.user().set_patiently("before", "1");
    // The remaining node must have the write, too.
    cluster.wait_caught_up();
    let leader = cluster.wait_leader();
    let (killed, left) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[leader].kill9();
    cluster.nodes[killed].kill9();
    let mut user = cluster.nodes[left].user();
    for _ in 0..3 {
        let error = user.set("after", "1").expect_err("there is no majority");
        let is_known = matches!(error, Error::Refused(ErrorKind::NoLeader, _) | Error::Unknown(_));
        assert!(is_known, "{error:?}");
        let error = user.get("before").expect_err("the value may be outdated");
        assert!(matches!(error, Error::Refused(ErrorKind::NoLeader, _)), "{error:?}");
    }
    let stale =
        user.ask(async |client| client.get_with(Key::new("before"), Consistency::Stale).await);
    let value = stale.expect("a stale read needs no other node").map(|item| item.value);
    assert_eq!(value, Some(Bytes::from("1")));
    cluster.nodes[leader].start();
    cluster.nodes[killed].start();
    cluster.wait_leader();
    cluster.user().set_patiently("after", "2");
    let value = eventually("a read", || user.get("after").map_err(|error| error.to_string()));
    assert_eq!(value, Some(Bytes::from("2")));
}

/// A node that can't be reached doesn't become a voter, and the cluster keeps working.
#[test]
fn an_unreachable_node_can_not_join() {
    let mut cluster = Cluster::of(3, &["--request-timeout-ms", "1000"]);
    let nobody = cluster.add();
    let address = cluster.nodes[nobody].peer_address.clone();
    let mut user = cluster.nodes[0].user();
    let error = user.ask(async |client| client.join("ghost".to_owned(), address.clone()).await);
    let error = error.expect_err("no node is there").to_string();
    assert!(error.contains(&address), "the error doesn't name the address: {error}");
    user.set("a", "1").expect("the majority hasn't changed");
    let members =
        user.ask(async |client| client.members().await).expect("the node lists the members");
    assert_eq!(members.iter().filter(|member| member.voter).count(), 3, "{members:?}");
}

/// A new node uses the name of a running member. The new node's log says what to do, and the member
/// stays.
#[test]
fn a_node_with_the_name_of_a_member_can_not_join() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.user().set("a", "1").expect("the write succeeds");
    let impostor = cluster.add_joining();
    let name = cluster.nodes[1].name.clone();
    cluster.nodes[impostor].name.clone_from(&name);
    cluster.nodes[impostor].start();
    eventually("the log says why", || {
        let log = cluster.nodes[impostor].log();
        if log.contains(&name) && log.contains("--id") { Ok(()) } else { Err(log) }
    });
    let status = cluster.nodes[1].user().status().expect("the node returns its status");
    assert_eq!(status.members.len(), 3, "{status:?}");
    assert!(status.members.iter().any(|member| member.node == status.node && member.voter));
    cluster.user().set("a", "2").expect("the write succeeds");
}

/// Joining twice does no harm, and a follower can be asked as well.
#[test]
fn a_node_may_join_twice_and_through_a_follower() {
    let mut cluster = Cluster::of(3, &[]);
    let follower = (cluster.wait_leader() + 1) % 3;
    let newcomer = cluster.add();
    let address = cluster.nodes[follower].address.clone();
    cluster.nodes[newcomer].join = vec![format!("http://{address}")];
    cluster.nodes[newcomer].start();
    cluster.wait_voter(newcomer);
    let mut user = cluster.nodes[follower].user();
    let (name, peer) =
        (cluster.nodes[newcomer].name.clone(), cluster.nodes[newcomer].peer_address.clone());
    for _ in 0..2 {
        let (name, peer) = (name.clone(), peer.clone());
        user.ask(async |client| client.join(name, peer).await).expect("a member may join again");
    }
    let members =
        user.ask(async |client| client.members().await).expect("the node lists the members");
    assert_eq!(members.len(), 4, "{members:?}");
    assert!(members.iter().all(|member| member.voter), "{members:?}");
}

/// A member that restarts doesn't join again, so it doesn't matter that no node is at the address
/// of `--join`.
#[test]
fn a_member_restarts_although_its_join_address_is_dead() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.user().set("a", "1").expect("the write succeeds");
    let follower = (cluster.wait_leader() + 1) % 3;
    cluster.nodes[follower].kill9();
    let nobody = cluster.add();
    let address = cluster.nodes[nobody].address.clone();
    cluster.nodes[follower].join = vec![address];
    cluster.nodes[follower].start();
    cluster.wait_serving(follower);
    cluster.wait_leader();
    assert_eq!(cluster.nodes[follower].user().get("a"), Ok(Some(Bytes::from("1"))));
}

/// A member that has lost its disk must not come back under its old identity, because it could vote
/// a second time in the same term. It gets a new identity.
#[test]
fn a_rebuilt_member_gets_a_new_identity() {
    let mut cluster = Cluster::of(3, &[]);
    let mut user = cluster.user();
    user.set("a", "1").expect("the write succeeds");
    let follower = (cluster.wait_leader() + 1) % 3;
    let before = cluster.nodes[follower].user().status().expect("the node returns its status");
    cluster.nodes[follower].kill9();
    std::fs::remove_dir_all(&cluster.nodes[follower].data_dir)
        .expect("the directory can be removed");
    let own = cluster.nodes[follower].address.clone();
    cluster.nodes[follower].join = cluster.addresses();
    cluster.nodes[follower].join.retain(|address| *address != own);
    cluster.nodes[follower].flags.push("--rebuild".to_owned());
    cluster.nodes[follower].start();
    eventually("the node is back with a new identity", || {
        let status = cluster.nodes[follower].user().status().map_err(|error| error.to_string())?;
        assert_ne!(status.node, before.node, "the rebuilt node has a new identity");
        let is_voter =
            |member: &raftcache::request::MemberInfo| member.node == status.node && member.voter;
        match status.members.iter().any(is_voter) {
            true if status.members.len() == 3 => Ok(()),
            _ => Err(format!("{status:?}")),
        }
    });
    let mut user = cluster.nodes[follower].user();
    assert_eq!(user.get("a"), Ok(Some(Bytes::from("1"))));
}

/// A member of one cluster can't join another one, and neither cluster is harmed.
#[test]
fn a_node_of_another_cluster_can_not_join() {
    let mut cluster = Cluster::of(3, &[]);
    let stranger = cluster.add();
    cluster.nodes[stranger].start();
    cluster.wait_serving(stranger);
    let mut theirs = cluster.nodes[stranger].user();
    theirs.set("a", "theirs").expect("the write succeeds");
    let id = theirs.status().expect("the node returns its status").cluster;
    let (name, peer) =
        (cluster.nodes[stranger].name.clone(), cluster.nodes[stranger].peer_address.clone());
    let mut ours = cluster.nodes[0].user();
    ours.set("a", "ours").expect("the write succeeds");
    let joined = ours.ask(async |client| client.join(name, peer).await);
    joined.expect_err("the node belongs to another cluster");
    assert_eq!(ours.get("a"), Ok(Some(Bytes::from("ours"))));
    let members =
        ours.ask(async |client| client.members().await).expect("the node lists the members");
    assert_eq!(members.len(), 3, "{members:?}");
    assert_ne!(ours.status().expect("the node returns its status").cluster, id);
}

#[test]
fn a_pipeline_through_a_follower_keeps_its_order() {
    let cluster = Cluster::of(3, &[]);
    let follower = (cluster.wait_leader() + 1) % 3;
    keeps_the_order_of_a_pipeline(&cluster.nodes[follower]);
}

/// A write through any node is visible at once through all others.
#[test]
fn every_node_serves_what_any_node_acknowledged() {
    let cluster = Cluster::of(3, &[]);
    let mut users: Vec<User> = cluster.nodes.iter().map(|node| node.user()).collect();
    for number in 0..60 {
        let value = Bytes::from(format!("{number}"));
        users[number % 3].set("a", value.clone()).expect("the write succeeds");
        for user in &mut users {
            assert_eq!(user.get("a"), Ok(Some(value.clone())));
        }
    }
}

/// A key with a TTL of one second expires on all nodes in time, even if the leader that accepted it
/// is dead by then. It never comes back.
#[test]
fn a_key_expires_on_every_node_even_after_failover() {
    let mut cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    let expiry = Expiry::AfterMs(1000);
    let set = cluster.nodes[leader].user().ask(async |client| {
        let value = Bytes::from("short");
        client.set_with(Key::new("a"), value, expiry, Condition::Always).await
    });
    set.expect("the write succeeds");
    // All nodes use the clock of this machine, but log time may be up to 1/200 slower.
    let expiry_time = Instant::now() + Duration::from_millis(1006);
    cluster.nodes[leader].kill9();
    let left: Vec<_> = (0..3).filter(|&node| node != leader).collect();
    for &node in &left {
        let mut user = cluster.nodes[node].user();
        eventually("the key has expired", || {
            let begun = Instant::now();
            match user.get("a").map_err(|error| error.to_string())? {
                None => Ok(()),
                Some(_) if begun > expiry_time => panic!("the key is seen after its expiry time"),
                Some(_) => Err("the key still exists".to_owned()),
            }
        });
    }
    // A stale read may see the key for longer, but the key must not come back.
    for &node in &left {
        let mut user = cluster.nodes[node].user();
        let mut stale = || {
            let read =
                user.ask(async |client| client.get_with(Key::new("a"), Consistency::Stale).await);
            read.expect("a stale read needs no other node")
        };
        eventually("the key is gone for stale reads", || match stale() {
            None => Ok(()),
            Some(item) => Err(format!("{item:?}")),
        });
        assert!((0..20).all(|_| stale().is_none()), "the expired key came back");
    }
    cluster.nodes[leader].start();
    cluster.wait_serving(leader);
    for node in &cluster.nodes {
        for _ in 0..10 {
            assert_eq!(
                node.user().get("a"),
                Ok(None),
                "the expired key came back at {}",
                node.name
            );
        }
    }
}

/// A removed leader stops by itself, and the others elect a new one.
#[test]
fn a_removed_leader_stops_and_the_others_continue() {
    let mut cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    cluster.user().set("a", "1").expect("the write succeeds");
    let name = cluster.nodes[leader].name.clone();
    let mut user = cluster.user_from(leader + 1);
    let removed = user.ask(async |client| client.leave(name.clone()).await);
    assert!(matches!(removed, Ok(()) | Err(Error::Unknown(_))), "{removed:?}");
    // If the follower learns of the handover before the old leader's reply, the outcome is unknown,
    // and the node may still be a member. Otherwise the second request is refused.
    if removed.is_err() {
        let again = user.ask(async |client| client.leave(name.clone()).await);
        assert!(matches!(again, Ok(()) | Err(Error::Refused(..))), "{again:?}");
    }
    assert!(cluster.nodes[leader].wait_for_end().success());
    let other = cluster.wait_leader();
    let status = cluster.nodes[other].user().status().expect("the node returns its status");
    assert_eq!(status.role, RoleName::Leader);
    assert_eq!(status.members.len(), 2, "{status:?}");
    assert_eq!(cluster.nodes[other].user().get("a"), Ok(Some(Bytes::from("1"))));
    cluster.nodes[other].user().set("a", "2").expect("the write succeeds");
}

/// Each of these batches takes several turns, when it is written and when it is replayed.
#[test]
fn no_node_shows_a_part_of_a_long_batch() {
    const KEYS: usize = 10_000;
    const ROUNDS: u8 = 20;
    let key = |n: usize| Key::new(format!("key{n}"));
    let read_round = |user: &mut User| {
        let items = eventually("a read", || {
            let keys = vec![key(0), key(KEYS - 1)];
            let read = user.ask(async |client| client.get_many(keys, Consistency::Stale).await);
            read.map_err(|error| error.to_string())
        });
        assert_eq!(items[0], items[1], "the first and the last key are of different batches");
        items[0].as_ref().map_or(0, |item| item.value[0])
    };
    let mut cluster = Cluster::of(3, &[]);
    let mut readers: Vec<User> = cluster.nodes.iter().map(|node| node.user()).collect();
    let addresses = cluster.addresses();
    let writer = std::thread::spawn(move || {
        let mut user = User::new(addresses);
        for round in 1..=ROUNDS {
            let pairs = (0..KEYS).map(|n| (key(n), Bytes::from(vec![round]))).collect();
            user.ask(async |client| client.set_many(pairs).await).unwrap();
        }
    });
    while !writer.is_finished() {
        readers.iter_mut().for_each(|reader| _ = read_round(reader));
    }
    writer.join().unwrap();
    cluster.nodes[2].restart();
    eventually("the replay", || match read_round(&mut readers[2]) {
        ROUNDS => Ok(()),
        round => Err(format!("round {round}")),
    });
}
