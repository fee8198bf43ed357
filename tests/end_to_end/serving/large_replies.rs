//! Pipelines whose replies are larger than the buffers of their connection, or are expected to be.

use crate::support::processes::{Cluster, Node};
use crate::support::resp_client::RespClient;

const VALUE_BYTES: usize = 1 << 20;

/// Makes small reads, after which a front end with shards expects small replies. Then sends 100 MiB of reads
/// between two writes, before it takes any reply. The connection may leave 48 MiB untaken.
pub fn check_pipeline(client: &mut RespClient, read: &str) {
    client.ask(&["CONFIG", "SET", "client-output-buffer-limit", "normal 48mb 0 0"]);
    for key in ["a", "b"] {
        client.ask(&["SET", key, &"x".repeat(VALUE_BYTES)]);
        client.ask(&["HSET", &format!("{{{key}}}hash"), "field", &"x".repeat(VALUE_BYTES)]);
    }
    client.send("GET absent\r\n".repeat(100).as_bytes());
    (0..100).for_each(|_| drop(client.receive()));
    let reads = ["a", "b"].map(|key| format!("{}\r\n", read.replace("KEY", key)).repeat(50));
    client.send(format!("INCR n\r\n{}DEL b\r\nDEL {{b}}hash\r\n", reads.concat()).as_bytes());
    // The node gets the time to make all replies, if it wrongly doesn't wait.
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert!(client.receive().integer().is_some());
    for _ in 0..100 {
        let reply = client.receive().text();
        assert!(reply.len() > VALUE_BYTES, "{read}: {reply}");
    }
    assert_eq!([client.receive(), client.receive()].map(|reply| reply.integer()), [Some(1); 2]);
}

#[test]
fn large_reads_after_small_ones_only_slow_their_client_down() {
    for threads in ["--io-threads=1", "--io-threads=2"] {
        let cluster = Cluster::of(3, &[threads]);
        let leader = cluster.wait_leader();
        for node in [leader, (leader + 1) % 3] {
            check_pipeline(&mut RespClient::to(&cluster.nodes[node].address), "HGETALL {KEY}hash");
        }
    }
}

/// Sends a pipeline on a new connection, of which the front end decodes only four pops at first.
/// The other nodes are paused until the first reply. Returns the replies.
pub fn pipeline_through_outage(address: &str, paused: &[&Node], lines: &str) -> Vec<String> {
    let mut client = RespClient::to(address);
    client.ask(&["ECHO", "connected"]);
    paused.iter().for_each(|node| node.pause());
    client.send(lines.as_bytes());
    let first = client.receive().text();
    paused.iter().for_each(|node| node.resume());
    [first].into_iter().chain(lines.lines().skip(1).map(|_| client.receive().text())).collect()
}

#[test]
fn the_writes_that_are_not_decoded_yet_are_refused_behind_a_failed_one() {
    let cluster = Cluster::of(3, &[]);
    let (leader, nodes) = (cluster.wait_leader(), &cluster.nodes);
    let followers = [1, 2].map(|step| &nodes[(leader + step) % 3]);
    RespClient::to(&nodes[leader].address)
        .ask(&[["RPUSH", "list"].as_slice(), &["x"; 60]].concat());
    let lines = "LPOP list\r\n".repeat(60);
    let replies = pipeline_through_outage(&nodes[leader].address, &followers, &lines);
    assert!(replies.iter().all(|reply| reply.starts_with('-')), "{replies:?}");
}

#[test]
fn without_a_leader_the_reads_that_are_not_decoded_yet_fail_with_the_first() {
    let mut cluster = Cluster::of(3, &[]);
    let follower = (cluster.wait_leader() + 1) % 3;
    let mut client = RespClient::to(&cluster.nodes[follower].address);
    client.ask(&["ECHO", "connected"]);
    [1, 2].into_iter().for_each(|step| cluster.nodes[(follower + step) % 3].kill9());
    // Most of these stay in the socket until the first has failed.
    client.send("GET k\r\n".repeat(30_000).as_bytes());
    assert!(client.receive().text().starts_with("-BUSY no leader"));
    // With a timeout for each part of the pipeline, this would take more than half a minute.
    let start = std::time::Instant::now();
    for number in 1..30_000 {
        assert!(client.receive().text().starts_with("-BUSY no leader"));
        assert!(start.elapsed().as_secs() < 20, "only {number} have failed");
    }
}
