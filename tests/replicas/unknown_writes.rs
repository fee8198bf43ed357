//! Every request that names the key of a write with an unknown outcome tells the truth about it.

use raftcache::replica::group::PeerMessage;
use raftcache::request::{Call, Command, ErrorKind, Reply, Request};

use crate::cluster::Cluster;
use crate::error;

const LENGTH: &str = "return redis.call('LLEN', KEYS[1])";

fn start() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    cluster
}

fn call(args: &[&str]) -> Request {
    Request::run(Command::Call(Call::parse(0, args).unwrap()))
}

fn is_forwarded_soon(cluster: &mut Cluster, connection: u64) -> bool {
    (0..200).any(|_| {
        cluster.run_ms(1);
        cluster.network.iter().any(|(.., message)| match message {
            PeerMessage::Forward(forward) => forward.connection == connection,
            _ => false,
        })
    })
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn writes_and_scripts_wait_for_an_unknown_write_of_their_key() {
    let looks =
        [&["EVAL", LENGTH, "1", "k"][..], &["EVAL_RO", LENGTH, "1", "k"], &["RPUSH", "k", "2"]];
    for (write, look) in [
        call(&["EVAL", "return redis.call('RPUSH', KEYS[1], 1)", "1", "k"]),
        Request::run(Command::Clear { db: None }),
    ]
    .into_iter()
    .flat_map(|write| looks.map(|look| (write.clone(), look)))
    {
        let mut cluster = start();
        let [leader, follower, third] = cluster.roles();
        cluster.stuck_disks.extend([follower, third]);
        assert_eq!(error(&cluster.call(follower, 1, write)).0, ErrorKind::Unknown);

        let asked = cluster.send(follower, 2, call(look));
        assert!(!is_forwarded_soon(&mut cluster, 2), "{look:?}");
        assert_eq!((cluster.leader(), cluster.reply(asked)), (Some(leader), None));
        cluster.stuck_disks.clear();
        assert!(matches!(cluster.wait_for(asked), Reply::Answers(_)));
    }
}

#[test]
fn an_unknown_script_holds_back_no_script_on_another_key() {
    let mut cluster = start();
    let [_, follower, third] = cluster.roles();
    cluster.stuck_disks.extend([follower, third]);
    let write = call(&["EVAL", "return redis.call('RPUSH', KEYS[1], 1)", "1", "k"]);
    assert_eq!(error(&cluster.call(follower, 1, write)).0, ErrorKind::Unknown);

    cluster.send(follower, 2, call(&["EVAL", LENGTH, "1", "other"]));
    assert!(is_forwarded_soon(&mut cluster, 2));
}

/// The first run of a script needs an entry, which stores its source.
#[test]
fn a_read_only_script_whose_entry_is_not_committed_has_a_known_outcome() {
    for role in 0..2 {
        let mut cluster = start();
        let nodes = cluster.roles();
        cluster.stuck_disks.extend(&nodes[1..]);
        let reply = cluster.call(nodes[role], 1, call(&["EVAL_RO", LENGTH, "1", "k"]));
        assert_eq!(error(&reply).0, ErrorKind::NoLeader);
    }
}
