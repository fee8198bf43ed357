//! A first shard that has lost its disks doesn't serve beside the other shards. Of two shards, the
//! first has the key `b`, and the second `a`.

use std::fs;
use std::net::TcpStream;

use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::security::node_key::{PASSWORD, start, wait_voter};
use crate::support::processes::{Node, eventually};
use crate::support::resp_client::RespClient;

const REFUSAL: &str = "-CLUSTERDOWN another cluster contacts";

pub fn lose_disk(node: &mut Node) {
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
}

/// Connects at the first moment at which the node has opened its port.
fn connect(node: &Node) -> RespClient {
    eventually("the port is open", || {
        TcpStream::connect(&node.address).map_err(|error| error.to_string())
    });
    RespClient::to(&node.address)
}

/// Asks for the lock, which must never be granted, until the node gives as its reason that another
/// cluster contacts it.
fn expect_refusal(client: &mut RespClient) {
    eventually("the node refuses the lock", || {
        let reply = ask(client, "SET a other NX");
        assert!(reply.starts_with('-'), "{reply}");
        if reply.starts_with(REFUSAL) { Ok(()) } else { Err(reply) }
    });
}

#[test]
fn an_empty_first_shard_grants_no_held_lock_until_it_is_relinked() {
    for size in [1, 3] {
        let mut shards = Shards::start(2, size, &[]);
        shards.add(1);
        check(&mut shards.client(0), "SET a holder NX => +OK");
        shards.all.nodes[..size].iter_mut().for_each(lose_disk);
        // The second start finds directories that are no longer empty.
        for _ in 0..2 {
            shards.all.nodes[..size].iter_mut().for_each(|node| node.start());
            for node in &shards.all.nodes[..size] {
                let mut client = connect(node);
                expect_refusal(&mut client);
                check(&mut client, &format!("GET a => {REFUSAL}"));
                node.wait_warning("not serving: the node");
            }
            shards.says("cachecli --addr $1 status", 4, "shards relink");
            shards.all.nodes[..size].iter_mut().for_each(|node| node.kill9());
        }

        shards.all.nodes[..size].iter_mut().for_each(|node| node.start());
        shards.all.nodes[0].wait_warning("not serving: the node");
        let relink = format!("cachecli shards relink --force $1 {}", shards.address(1));
        shards.says(&relink, 0, "2 shards are linked");
        // The client's node may be a follower, which gets the map a moment after its leader.
        eventually("the first shard serves again", || match ask(&mut shards.client(0), "GET a") {
            reply if reply == "$holder" => Ok(()),
            reply => Err(reply),
        });
        check(&mut shards.client(0), "SET a other NX => $-1\nSET b new => +OK");
        let said = shell(&shards.all, "cachecli --addr $1 status || true", 0);
        assert!(!said.contains("calls this node"), "{said}");
    }
}

#[test]
fn with_a_password_an_empty_first_shard_grants_no_held_lock() {
    let mut shards = Shards::start(2, 1, &[]);
    for node in &mut shards.all.nodes {
        lose_disk(node);
        start(node, PASSWORD);
        wait_voter(node);
    }
    let cli = "cachecli --password-file node1.password";
    shards.says(&format!("{cli} shards add --yes $2 && {cli} set a holder"), 0, "OK");
    lose_disk(&mut shards.all.nodes[0]);
    shards.all.nodes[0].start();
    let mut client = connect(&shards.all.nodes[0]);
    check(&mut client, &format!("AUTH {PASSWORD} => +OK"));
    expect_refusal(&mut client);
    shards.says(&format!("{cli} --addr $1 status"), 4, "calls this node");
    shards.says(&format!("{cli} shards relink --force $1 $2"), 0, "2 shards are linked");
    check(&mut client, "GET a => $holder");
}

#[test]
fn an_empty_first_shard_serves_once_the_calls_end_and_with_data_it_only_warns() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    lose_disk(&mut shards.all.nodes[0]);
    shards.all.nodes[0].start();
    let mut client = connect(&shards.all.nodes[0]);
    expect_refusal(&mut client);

    shards.all.nodes[1].kill9();
    eventually("the node serves", || match ask(&mut client, "SET a other") {
        reply if reply == "+OK" => Ok(()),
        reply => Err(reply),
    });
    shards.cli(0, "status");

    shards.all.nodes[1].start();
    shards.all.nodes[0].wait_warning("calls this node");
    assert!(!shards.cli(4, "status").contains("not serving"));
    check(&mut client, "APPEND a s => :6");
}

#[test]
fn an_empty_cluster_takes_the_place_of_another_shard_at_its_address() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    lose_disk(&mut shards.all.nodes[1]);
    shards.all.nodes[1].start();
    shards.all.nodes[1].wait_log("don't know each other's keys");
    shards.leader(1);
    shards.says("cachecli shards relink --force $1 $2", 0, "2 shards are linked");
    check(&mut shards.client(1), "MSET a 1 b 2 => +OK");
}
