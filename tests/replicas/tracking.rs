//! The order of invalidations and replies at a follower.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::tracking::{Mode, Note};

use crate::blocking::send_with_ticket;
use crate::cluster::Cluster;
use crate::members::settled;

/// Returns a cluster, and a follower whose connection 1 has cached the key `k`.
fn with_cached_key() -> (Cluster, NodeId) {
    let mut cluster = settled(3);
    let follower = cluster.follower();
    let read = Note::Read(1, Some(vec!["k".into()]));
    for note in [Note::Mode(Some(Mode::default())), read, Note::Replied(1)] {
        cluster.input(follower, Input::Track(1, note));
    }
    cluster.run_ms(200);
    (cluster, follower)
}

/// Sends a write, and returns what its connection has been pushed when it gets the reply.
fn pushed_by_reply(cluster: &mut Cluster, node: NodeId, line: &str) -> String {
    let asked = send_with_ticket(cluster, node, Ticket { connection: 1, number: 1 }, line);
    cluster.wait_for(asked);
    String::from_utf8(cluster.pushed.remove(&(node, 1)).unwrap_or_default()).unwrap()
}

#[test]
fn the_invalidation_of_an_own_write_comes_with_its_reply() {
    for has_later_read in [false, true] {
        let (mut cluster, follower) = with_cached_key();
        cluster.fsync_ms = 7;
        if has_later_read {
            cluster.input(follower, Input::Track(1, Note::Read(2, Some(vec!["other".into()]))));
        }
        let pushed = pushed_by_reply(&mut cluster, follower, "HSET k f v");
        assert_eq!(pushed, ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_that_lags_invalidates_all_keys_and_passes_the_reply_on() {
    let (mut cluster, follower) = with_cached_key();
    let leader = cluster.leader().unwrap();
    // The follower needs long for an earlier entry.
    cluster.long_call_ms.insert(follower, 3000);
    let members = (0..20_000).map(|number| format!(" {number}")).collect::<String>();
    for (number, line) in (0..).zip([&format!("SADD big{members}"), "SUNIONSTORE copy big big"]) {
        let asked = send_with_ticket(&mut cluster, leader, Ticket { connection: 2, number }, line);
        cluster.wait_for(asked);
    }
    let began_ms = cluster.now_ms;
    let pushed = pushed_by_reply(&mut cluster, follower, "HSET k f v");
    assert_eq!(pushed, ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    assert!(cluster.now_ms - began_ms < 1000);
}
