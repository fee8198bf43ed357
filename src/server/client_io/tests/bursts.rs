//! Tests of bursts at I/O threads that lag behind the ordering thread.

use super::node::Node;
use crate::server::frontend::ClientLimits;

const BUDGET_BYTES: usize = 64 << 20;
const VALUE_BYTES: usize = 1_000_000;

#[test]
fn large_replies_in_the_mail_make_further_reads_wait() {
    let limits = ClientLimits { buffers_total_bytes: BUDGET_BYTES, ..ClientLimits::default() };
    let mut node = Node::with(1, &limits);
    let mut clients = Vec::from_iter((0..100).map(|_| node.connect()));
    let fill = format!("SETRANGE large {} x", VALUE_BYTES - 1);
    assert_eq!(node.ask(&mut clients[0], &fill), format!(":{VALUE_BYTES}"));
    node.settle();

    for client in &clients {
        client.send("GET large");
    }
    let mailed_bytes = node.run_ahead_of_threads();
    let free_bytes = BUDGET_BYTES - mailed_bytes;
    assert!((VALUE_BYTES..=2 * VALUE_BYTES).contains(&free_bytes), "{free_bytes} bytes are free");

    for client in &mut clients {
        assert!(node.read_until(client, "x\r\n").len() > VALUE_BYTES);
    }
}
