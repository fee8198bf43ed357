//! The main job of raftcache, with real processes, sockets and disks.
//!
//! These are the only such tests in the first tier. They need no shell and no other tool, and they
//! assume nothing about the speed of the machine.

#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/mod.rs"]
mod support;

use std::io::{Read, Write};
use std::net::TcpStream;

use raftcache::client::Error;
use raftcache::request::Consistency::Linearizable;
use raftcache::request::ErrorKind;
use support::processes::churn::SMALL_FILES;
use support::processes::load::Load;
use support::processes::{Cluster, Node, PATIENCE, run};
use support::resp_client::RespClient;

/// Runs a test at a follower of three nodes, whose timeouts no busy machine reaches.
fn at_a_follower(test: impl FnOnce(&Node)) {
    let cluster = Cluster::of(3, &[&SMALL_FILES[..], &["--request-timeout-ms=60000"]].concat());
    let leader = cluster.hold_leader();
    test(&cluster.nodes[(leader + 1) % 3]);
    assert_eq!(cluster.wait_leader(), leader, "the node has remained a follower");
}

/// Sends a request on a new connection, and checks the beginning of the reply.
#[track_caller]
fn assert_reply(node: &Node, request: &[u8], expected: &[u8]) {
    let mut stream = TcpStream::connect(&node.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request).unwrap();

    let mut reply = vec![0; expected.len()];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(reply.escape_ascii().to_string(), expected.escape_ascii().to_string());
}

/// The bytes of the SET that the README shows.
fn set_of_the_readme() -> Vec<u8> {
    let readme = include_str!("../../README.md");
    let line = readme.lines().find(|line| line.starts_with("01  |")).unwrap();
    let digits = line.split([' ', '|']).filter(|digits| !digits.is_empty());
    digits.map(|digits| u8::from_str_radix(digits, 16).unwrap()).collect()
}

#[test]
fn each_protocol_reads_through_a_follower_what_the_one_before_has_written() {
    at_a_follower(|follower| {
        assert_reply(follower, &set_of_the_readme(), b"\x01");

        let mut redis = RespClient::to(&follower.address);
        assert_eq!(redis.ask(&["GET", "K_0"]).text(), "$V_0");
        assert_eq!(redis.ask(&["SET", "K_0", "redis"]).text(), "+OK");

        assert!(follower.http_get("/v1/keys/K_0").ends_with("\r\n\r\nredis"));
        let put = b"PUT /v1/keys/K_0 HTTP/1.0\r\nContent-Length: 4\r\n\r\nhttp";
        assert_reply(follower, put, b"HTTP/1.1 20");

        assert_reply(follower, b"GET K_0\nSET K_0 text\n", b"http\nSuccess\n");

        assert_reply(follower, b"\x02\x03\0\0\0K_0", b"\x01\x04\0\0\0text");
    });
}

#[test]
fn cachecli_writes_reads_and_shows_the_members() {
    at_a_follower(|follower| {
        let address = format!("--addr=redis://{}", follower.address);
        let cachecli = |line: &str, code| {
            let args = [&address, "--timeout-ms=60000"].into_iter().chain(line.split(' '));
            run("cachecli", &Vec::from_iter(args), code)
        };

        cachecli("get greeting", 1);
        assert_eq!(cachecli("set greeting hello", 0), "OK\n");
        assert_eq!(cachecli("get greeting", 0), "hello\n");

        let (_, port) = follower.address.rsplit_once(':').unwrap();
        assert_eq!(cachecli(&format!("-p {port} hset user name Ada"), 0), "1\n");

        cachecli("runset", 0);
        assert!(cachecli("runget", 0).contains("K_9 = V_9"));

        let status = cachecli("status --output raw", 0);
        let count = |role| status.matches(role).count();
        assert_eq!([count("\tleader\t"), count("\tfollower\t")], [1, 2], "{status}");
    });
}

#[test]
fn the_demo_tells_its_story_with_any_number_of_nodes() {
    for (nodes, reads) in [("1", 1), ("2", 1), ("3", 2)] {
        let story = run("cached", &["demo", "--nodes", nodes], 0);
        let count = story.lines().find_map(|line| line.strip_suffix(" writes were acknowledged."));
        let count: usize = count.unwrap().parse().unwrap();

        assert!(count >= 1000, "{story}");
        assert_eq!(story.matches(&format!("\n{count} were read back")).count(), reads, "{story}");
        assert!(story.contains("Writes paused for ") && story.ends_with("Done.\n"), "{story}");
        assert!(story.lines().count() < 24, "{story}");
    }
    assert!(run("cached", &["demo", "--nodes", "0"], 2).contains("--nodes"));
}

#[test]
fn no_acknowledged_write_is_lost_to_kills_and_restarts() {
    let mut cluster = Cluster::of(3, &SMALL_FILES);
    let load = Load::start(&cluster, "key", 2);

    // Each killed leader stays away for so long that it needs a snapshot.
    for _ in 0..3 {
        load.wait_for(50);
        let leader = cluster.wait_leader();
        cluster.nodes[leader].kill9();
        cluster.outrun_absent_nodes();
        cluster.nodes[leader].start();
        cluster.wait_restored(leader);
    }

    load.wait_for(50);
    cluster.nodes.iter_mut().for_each(Node::kill9);
    let written = load.stop();
    cluster.nodes.iter_mut().for_each(Node::start);
    for node in &cluster.nodes {
        written.verify(&mut node.user(), Linearizable);
    }
    cluster.assert_equal_state_hashes();
}

#[test]
fn a_leader_without_a_majority_acknowledges_nothing() {
    let mut cluster = Cluster::of(3, &SMALL_FILES);
    let leader = cluster.wait_leader();
    cluster.nodes[(leader + 1) % 3].kill9();
    cluster.nodes[(leader + 2) % 3].kill9();

    let error = cluster.nodes[leader].user().set("key", "value").unwrap_err();
    assert!(matches!(error, Error::Unknown(_) | Error::Refused(ErrorKind::NoLeader, _)), "{error}");
}
