//! Tests of the product as users run it: real processes, real sockets and a real disk.
//!
//! They kill processes at random moments and check that no acknowledged write is lost. Killing a
//! process doesn't lose what the system has cached for the disk. `wal_crash` tests that, by
//! simulating a power failure.

mod cluster;

#[path = "end_to_end/bad_input.rs"]
mod bad_input;
#[path = "end_to_end/damage.rs"]
mod damage;
#[path = "end_to_end/disasters.rs"]
mod disasters;
#[path = "end_to_end/eviction.rs"]
mod eviction;
#[path = "end_to_end/failover.rs"]
mod failover;
#[path = "end_to_end/founding.rs"]
mod founding;
#[path = "end_to_end/full_disk.rs"]
mod full_disk;
#[path = "end_to_end/invitations.rs"]
mod invitations;
#[path = "end_to_end/io_threads.rs"]
mod io_threads;
#[path = "end_to_end/large_requests.rs"]
mod large_requests;
#[path = "end_to_end/logs.rs"]
mod logs;
#[path = "end_to_end/many_nodes.rs"]
mod many_nodes;
#[path = "end_to_end/membership.rs"]
mod membership;
#[path = "end_to_end/memory.rs"]
mod memory;
#[path = "end_to_end/node_key.rs"]
mod node_key;
#[path = "end_to_end/one_node.rs"]
mod one_node;
#[path = "end_to_end/operators.rs"]
mod operators;
#[path = "end_to_end/rebuilds.rs"]
mod rebuilds;
#[expect(clippy::unwrap_used, reason = "a failure here is a failed test")]
#[path = "redis/wire.rs"]
mod resp;
#[path = "end_to_end/snapshots.rs"]
mod snapshots;
#[path = "end_to_end/start.rs"]
mod start;
#[path = "end_to_end/text_and_http.rs"]
mod text_and_http;
#[path = "end_to_end/tls.rs"]
mod tls;
#[path = "end_to_end/wire.rs"]
mod wire;
#[path = "end_to_end/wrong_disks.rs"]
mod wrong_disks;
