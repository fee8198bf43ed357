//! Bursts of large requests at real nodes. `tests/replicas/bursts.rs` has the seeded mixes.

use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient, command};

/// Lets 40 writes of 4 MB become complete at the same time, and a small one behind them.
pub fn check_burst_of_writes(connect: impl Fn() -> RespClient) {
    let mut writers = Vec::new();
    for number in 0..40 {
        let key = format!("page:{}", number % 8);
        let request = command(&["SET".into(), key.into(), vec![b'x'; 4_000_000]]);
        let mut writer = connect();
        writer.send(&request[..request.len() - 2]);
        writers.push(writer);
    }

    let mut other = connect();
    for writer in &mut writers {
        writer.send(b"\r\n");
    }
    assert_eq!(other.ask(&["SET", "small", "1"]).text(), "+OK");
    for writer in &mut writers {
        assert_eq!(writer.receive().text(), "+OK");
    }
}

#[test]
fn bursts_of_large_writes_and_reads_are_served_at_a_follower_with_io_threads() {
    let cluster = Cluster::of(3, &["--io-threads=4", "--request-timeout-ms=60000"]);
    let follower = &cluster.nodes[(cluster.wait_leader() + 1) % 3];
    check_burst_of_writes(|| RespClient::to(&follower.address));

    // Counted for each client, the replies would exceed the budget of all buffers.
    let mut writer = RespClient::to(&follower.address);
    assert_eq!(writer.ask(&["SETRANGE", "large", "15999999", "x"]).integer(), Some(16_000_000));
    let mut readers = Vec::from_iter((0..40).map(|_| RespClient::to(&follower.address)));
    for reader in &mut readers {
        reader.send(&command(&["GET".into(), "large".into()]));
    }
    for reader in &mut readers {
        assert!(matches!(reader.receive(), Reply::Bulk(_, value) if value.len() == 16_000_000));
    }
}
