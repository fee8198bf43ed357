//! KEYS returns the keys of one moment, while writes go on.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Answer, Command, Condition, Expiry, Key, Reply, Request};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::together;

/// A listing of this many keys takes several turns.
const KEYS: usize = 40_000;

fn key(prefix: &str, number: usize) -> Key {
    Key::new(format!("{prefix}{number}"))
}

fn filled() -> Cluster {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    let set = |number| Command::set(key("old", number), "v");
    for first in (0..KEYS).step_by(10_000) {
        cluster.call(leader, 1, together((first..first + 10_000).map(set).collect()));
    }
    cluster
}

fn send_keys(cluster: &mut Cluster, node: NodeId, connection: u64) -> (NodeId, Ticket) {
    let ticket = Ticket { connection, number: cluster.now_ms };
    let pattern = Some("*".into());
    let request = Request::run(Command::Scan { db: 0, cursor: 0, count: 1000, pattern });
    let calls = Calls::One(find_declaration(b"keys").unwrap());
    let auth = AuthContext { calls, ..AuthContext::default() };
    cluster.input(node, Input::Request { ticket, request, auth });
    (node, ticket)
}

fn names_in(reply: Reply) -> Vec<Bytes> {
    let Reply::Answers(mut answers) = reply else { panic!("{reply:?}") };
    let Answer::Names { cursor: 0, names } = answers.remove(0) else {
        panic!("it has only a part")
    };
    names
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn each_renamed_key_is_listed_under_exactly_one_name() {
    let mut cluster = filled();
    let [leader, follower, _] = cluster.roles();
    let listings = [(leader, 2), (leader, 3), (follower, 2)]
        .map(|(node, connection)| send_keys(&mut cluster, node, connection));

    let mut renamed = 0;
    while listings.iter().any(|&listing| cluster.reply(listing).is_none()) {
        let rename =
            |number| [Command::Delete(key("old", number)), Command::set(key("new", number), "v")];
        cluster.send(leader, 1, together((renamed..renamed + 100).flat_map(rename).collect()));
        renamed += 100;
        cluster.run_ms(1);
    }

    for listing in listings {
        let names = names_in(cluster.wait_for(listing));
        let new_count = names.iter().filter(|name| name.starts_with(b"new")).count();
        assert!(new_count > 0, "no write was applied during the listing");

        let name_of = |number| key(if number < new_count { "new" } else { "old" }, number).name;
        assert_eq!(names.len(), KEYS);
        assert!(BTreeSet::from_iter(names) == BTreeSet::from_iter((0..KEYS).map(name_of)));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_flush_during_a_listing_leaves_only_the_later_keys() {
    let mut cluster = filled();
    let leader = cluster.leader().unwrap();
    let listing = send_keys(&mut cluster, leader, 2);
    let commands = vec![Command::Clear { db: Some(0) }, Command::set(key("new", 0), "v")];
    cluster.send(leader, 1, together(commands));

    assert_eq!(names_in(cluster.wait_for(listing)), ["new0"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn keys_that_expire_together_during_a_listing_are_all_left_out() {
    let mut cluster = filled();
    let leader = cluster.leader().unwrap();
    let expire = |number| Command::Set {
        key: key("mortal", number),
        value: "v".into(),
        expiry: Expiry::AfterMs(100),
        condition: Condition::Always,
    };
    let due_ms = cluster.now_ms + 100;
    cluster.call(leader, 1, together((0..1000).map(expire).collect()));
    cluster.run_ms(due_ms - 5 - cluster.now_ms);

    let listing = send_keys(&mut cluster, leader, 2);
    assert_eq!(names_in(cluster.wait_for(listing)).len(), KEYS);
}
