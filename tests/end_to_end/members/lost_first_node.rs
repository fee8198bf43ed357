//! A node without `--join` that has lost its disk doesn't serve beside its old cluster.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use raftcache::request::Request;
use raftcache::server::peers::auth::access::Access;
use raftcache::server::peers::dial::dial;

use crate::disks::disasters::shell;
use crate::security::node_key::{PASSWORD, call, hello, start_with_auth, wait_voter};
use crate::support::processes::{Cluster, Node, PATIENCE, eventually};
use crate::support::resp_client::RespClient;

/// Connects at the first moment at which the node has opened its port.
fn first_connection(node: &Node) -> TcpStream {
    eventually("the port is open", || {
        TcpStream::connect(&node.address).map_err(|error| error.to_string())
    })
}

/// Connects as early, and logs in if there is a password.
fn connect(node: &Node, password: Option<&str>) -> RespClient {
    drop(first_connection(node));
    let mut client = RespClient::to(&node.address);
    if let Some(password) = password {
        assert_eq!(client.ask(&["AUTH", password]).text(), "+OK");
    }
    client
}

fn lose_disk(node: &mut Node) {
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
}

/// Lets the first node take its old place, for which it would otherwise wait a minute. Then checks
/// that it has the lock of the old cluster.
fn rejoin(cluster: &Cluster, password: Option<&str>) {
    let node = &cluster.nodes[0];
    node.wait_log("a member called");
    let (old, peer_address) = (node.name.clone(), node.peer_address.clone());
    let replace = Request::Replace { old, peer_address };
    eventually("the request is accepted", || call(&cluster.nodes[1], replace.clone()));
    wait_voter(node);
    let mut client = connect(node, password);
    eventually("the node has the old data", || match client.ask(&["GET", "lock"]).text() {
        reply if reply == "$a" => Ok(()),
        reply => Err(reply),
    });
}

/// Connects like a member of another cluster. With an addressee it is a link, otherwise a probe.
pub fn call_from_other_cluster(node: &Node, addressee: Option<u128>) {
    let (mut hello, access) = (hello(5, addressee), Access::default());
    hello.sender.member = true;
    let dialled =
        node.user().ask(async |_| dial(&node.peer_address, &hello, &access, PATIENCE).await);
    assert!(dialled.is_err(), "the caller has no node key");
}

#[test]
fn it_grants_no_lock_that_is_held_and_rejoins() {
    let mut cluster = Cluster::of(3, &[]);
    assert_eq!(connect(&cluster.nodes[0], None).ask(&["SET", "lock", "a", "NX"]).text(), "+OK");
    lose_disk(&mut cluster.nodes[0]);
    cluster.nodes[0].start();
    let (mut stream, mut reply) = (first_connection(&cluster.nodes[0]), String::new());
    // The connection may end instead, because the node starts over.
    let _ = stream.write_all(b"*4\r\n$3\r\nSET\r\n$4\r\nlock\r\n$1\r\nb\r\n$2\r\nNX\r\n");
    let _ = BufReader::new(stream).read_line(&mut reply);
    assert!(reply.is_empty() || reply.starts_with("-CLUSTERDOWN"), "{reply}");
    rejoin(&cluster, None);
}

/// The old cluster doesn't prove the password when it connects, so the node doesn't rejoin by
/// itself.
#[test]
fn with_a_password_it_serves_no_data_until_it_is_told_to_join() {
    let mut cluster = start_with_auth(3);
    let set = |client: &mut RespClient, holder| client.ask(&["SET", "lock", holder, "NX"]).text();
    assert_eq!(set(&mut connect(&cluster.nodes[0], Some(PASSWORD)), "a"), "+OK");
    lose_disk(&mut cluster.nodes[0]);
    // The second start finds a directory that is no longer empty.
    for _ in 0..2 {
        cluster.nodes[0].start();
        let node = &cluster.nodes[0];
        let mut client = connect(node, Some(PASSWORD));
        for reply in [set(&mut client, "b"), client.ask(&["GET", "lock"]).text()] {
            assert!(reply.starts_with("-CLUSTERDOWN another cluster contacts"), "{reply}");
        }
        eventually("PING fails", || match client.ask(&["PING"]).text() {
            reply if reply.starts_with("-MASTERDOWN") => Ok(()),
            reply => Err(reply),
        });
        // With a second member, the new cluster would no longer count as unused.
        let join =
            Request::Join { name: "new".to_owned(), peer_address: node.peer_address.clone() };
        assert!(call(node, join).unwrap_err().contains("another cluster contacts"));
        let said = shell(&cluster, "cachecli --password-file node1.password status", 4);
        assert!(said.contains("not serving: the member") && said.contains("--join"), "{said}");
        cluster.nodes[0].kill9();
    }
    cluster.nodes[0].join = vec![cluster.nodes[1].address.clone()];
    cluster.nodes[0].start();
    rejoin(&cluster, Some(PASSWORD));
}

#[test]
fn a_node_with_data_keeps_serving_and_its_status_fails_until_the_calls_end() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    node.user().set("k", "v").unwrap();
    call_from_other_cluster(node, None);
    shell(&cluster, "cachecli status", 0);
    call_from_other_cluster(node, Some(5));
    let said = shell(&cluster, "cachecli status", 4);
    assert!(said.contains("calls this node") && !said.contains("not serving"), "{said}");
    assert_eq!(shell(&cluster, "cachecli set k w > /dev/null && cachecli get k", 0).trim(), "w");
    eventually("the status succeeds again", || {
        let said = shell(&cluster, "cachecli status || echo failed", 0);
        if said.contains("failed") { Err(said) } else { Ok(()) }
    });
}

#[test]
fn an_unused_node_serves_again_once_the_calls_end() {
    let cluster = start_with_auth(1);
    let mut client = connect(&cluster.nodes[0], Some(PASSWORD));
    call_from_other_cluster(&cluster.nodes[0], Some(5));
    cluster.nodes[0].wait_log("not serving: the member");
    assert!(client.ask(&["SET", "k", "v"]).text().starts_with("-CLUSTERDOWN"));
    eventually("a read succeeds", || match client.ask(&["EXISTS", "k"]).text() {
        reply if reply == ":0" => Ok(()),
        reply => Err(reply),
    });
}

/// Scripts write as soon as the port is open.
#[test]
fn the_time_for_which_a_new_node_listens_is_no_part_of_the_request_timeout() {
    let mut cluster = Cluster::empty(&["--request-timeout-ms", "1000"]);
    cluster.add();
    cluster.nodes[0].start();
    let mut client = connect(&cluster.nodes[0], None);
    assert_eq!(client.ask(&["EXISTS", "k"]).text(), ":0");
}
