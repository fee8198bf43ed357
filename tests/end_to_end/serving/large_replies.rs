//! Pipelines whose replies are larger than the buffers of their connection.

use crate::support::processes::Cluster;
use crate::support::resp_client::RespClient;

const VALUE_BYTES: usize = 1 << 20;

/// Makes small reads, after which the front end expects small replies. Then sends 100 MiB of reads
/// between two writes, before it takes any reply. The connection may leave 48 MiB untaken.
pub fn check_pipeline(client: &mut RespClient, read: &str) {
    client.ask(&["CONFIG", "SET", "client-output-buffer-limit", "normal 48mb 0 0"]);
    for key in ["a", "b"] {
        client.ask(&["SET", key, &"x".repeat(VALUE_BYTES)]);
        client.ask(&["HSET", &format!("{{{key}}}hash"), "field", &"x".repeat(VALUE_BYTES)]);
    }
    client.send("HLEN absent\r\n".repeat(100).as_bytes());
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
