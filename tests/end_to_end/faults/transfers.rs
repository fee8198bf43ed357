//! A node is killed while a snapshot is sent. The network stops the snapshot halfway, so that the
//! test doesn't depend on timing.

use raftcache::request::Consistency;

use super::clients::{Clients, PATIENT, seed};
use super::network::{Cut, Network};
use super::partitions::{finish_and_check, term, wait_successor};
use crate::support::processes::Cluster;
use crate::support::processes::churn::{COMPACTING, Data};

/// A snapshot of this data is sent in several chunks of 1 MiB.
pub const LARGE: Data = Data { name: "large", keys: 80, value_bytes: 100_000 };

/// The size of two and a half chunks.
pub const HALF_WAY: usize = 5 << 19;

struct Transfer {
    cluster: Cluster,
    network: Network,
    clients: Clients,
    leader: usize,
    receiver: usize,
}

/// A follower was away while the log that it needs was deleted. Now the leader is sending it a
/// snapshot, and a part has arrived.
fn start_transfer() -> Transfer {
    let (mut cluster, network) = Network::around(3, &[&PATIENT[..], &COMPACTING].concat());
    let clients = Clients::start(&cluster, seed());
    let leader = cluster.wait_leader();
    let receiver = (leader + 1) % 3;
    clients.wait_at(receiver, 50);
    cluster.nodes[receiver].kill9();
    LARGE.write(&mut cluster.user_from(leader), 0);
    cluster.outrun_absent_nodes();
    network.cut_incoming(receiver, Cut::SnapshotsAt(HALF_WAY));
    cluster.nodes[receiver].start();
    cluster.nodes[receiver].wait_receiving();
    Transfer { cluster, network, clients, leader, receiver }
}

impl Transfer {
    fn completes(self) {
        self.network.heal();
        self.cluster.wait_restored(self.receiver);
        finish_and_check(&self.cluster, self.clients);
        let mut user = self.cluster.nodes[self.receiver].user();
        LARGE.verify(&mut user, 0, Consistency::Stale);
    }
}

#[test]
fn a_follower_is_killed_while_it_is_sent_a_snapshot() {
    let mut transfer = start_transfer();
    for _ in 0..2 {
        let receiver = &mut transfer.cluster.nodes[transfer.receiver];
        receiver.restart();
        receiver.wait_receiving();
    }
    transfer.completes();
}

/// The other two nodes need each other for a majority. The one with all data is elected by the one
/// with half a snapshot, and sends it a new one.
#[test]
fn a_leader_is_killed_while_it_sends_a_snapshot() {
    let mut transfer = start_transfer();
    let leader = transfer.leader;
    let before = term(&transfer.cluster.nodes[leader]);
    transfer.cluster.nodes[leader].kill9();
    let successor = wait_successor(&transfer.cluster, leader, before);
    transfer.network.heal();
    transfer.clients.wait_at(successor, 100);
    transfer.cluster.nodes[leader].start();
    transfer.completes();
}
