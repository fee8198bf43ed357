//! Pipelined SETs of a Redis client share an entry, and each has the outcome that it would have alone.

use raftcache::acl::{Calls, Claim};
use raftcache::format::Format;
use raftcache::group::{Input, Ticket};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::request::security::{KeyAccess, Rule, SecurityChange};
use raftcache::request::{ErrorKind, Reply, Request};

use crate::cluster::{Cluster, id};
use crate::{error, get, is_stored, set, value};

fn start(format: Format, memory_bytes: u64) -> Cluster {
    let mut cluster = Cluster::with(3, |it| (it.format, it.memory.bytes) = (format, memory_bytes));
    cluster.run_ms(200);
    cluster
}

fn send(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> Vec<(NodeId, Ticket)> {
    let claim = Claim { calls: Calls::One(find_declaration(b"set").unwrap()), ..Claim::default() };
    let send = |(number, request)| {
        let ticket = Ticket { connection: cluster.now_ms, number };
        cluster.input(node, Input::Request { ticket, request, claim: claim.clone() });
        (node, ticket)
    };
    (1 << 32..).zip(requests).map(send).collect()
}

fn run(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> Vec<Reply> {
    send(cluster, node, requests).into_iter().map(|asked| cluster.wait_for(asked)).collect()
}

fn sets(count: usize) -> Vec<Request> {
    (0..count).map(|number| set("k", &number.to_string())).collect()
}

#[test]
fn sets_share_entries_from_format_3_on_while_memory_is_ample() {
    for (format, bytes, entries) in
        [(Format::V3, 1 << 30, 2), (Format::V2, 1 << 30, 40), (Format::V3, 1 << 20, 40)]
    {
        let mut cluster = start(format, bytes);
        for node in cluster.roles() {
            let mut replies = run(&mut cluster, node, sets(40));
            assert!(replies.iter().all(is_stored));
            replies.dedup();
            assert_eq!(replies.len(), entries, "the number of versions");
        }
    }
}

#[test]
fn a_client_that_sees_versions_gets_one_for_each_write() {
    let mut cluster = start(Format::V3, 1 << 30);
    let [first, second] = ["a", "b"].map(|it| cluster.send(id(1), 1, set("k", it)));
    assert_ne!(cluster.wait_for(first), cluster.wait_for(second));
}

#[test]
fn a_key_without_the_right_fails_alone() {
    let mut cluster = start(Format::V3, 1 << 30);
    let rules = vec![Rule::ResetKeys, Rule::Keys(KeyAccess::ALL, "k".into())];
    let change = SecurityChange::SetUser { name: "default".to_owned(), rules };
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, Request::Secure(change));
    let replies = run(&mut cluster, leader, vec![set("k", "v"), set("x", "v"), set("k", "v")]);
    assert_eq!(Vec::from_iter(replies.iter().map(is_stored)), [true, false, true]);
}

#[test]
fn bundles_and_reads_keep_their_order_whenever_the_leader_dies() {
    for after_ms in 0..12 {
        let mut cluster = start(Format::V3, 1 << 30);
        let [leader, follower, _] = cluster.roles();
        let requests = [sets(40), vec![get("k")], sets(3), vec![get("k")]].concat();
        let asked = send(&mut cluster, follower, requests);
        cluster.run_ms(after_ms);
        cluster.kill(leader);
        let replies = asked.into_iter().map(|asked| cluster.wait_for(asked));
        let reads = replies.filter(|reply| !is_stored(reply)).map(|reply| value(&reply).unwrap());
        assert_eq!(Vec::from_iter(reads), ["39", "2"], "after {after_ms} ms");
    }
}

#[test]
fn every_command_hears_of_an_unknown_outcome() {
    let mut cluster = start(Format::V3, 1 << 30);
    let [leader, followers @ ..] = cluster.roles();
    cluster.stuck_disks.extend(followers);
    let replies = run(&mut cluster, leader, sets(5));
    assert!(replies.iter().all(|reply| error(reply).0 == ErrorKind::Unknown), "{replies:?}");
}
