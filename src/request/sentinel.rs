//! What a node tells clients about the nodes and their roles, mostly as a sentinel of Redis.

#[cfg(feature = "server")]
pub use crate::types::hidden::subscriptions::SWITCH_CHANNEL;

/// The name under which clients ask for the cluster, unless `--sentinel-name` gives another.
pub const DEFAULT_NAME: &str = "mymaster";

/// The cluster as a sentinel shows it.
#[derive(Debug, Default)]
pub struct Directory {
    /// The name under which clients ask for it.
    pub name: String,
    /// The node's term.
    pub term: u64,
    /// The voters.
    pub nodes: Vec<Listed>,
    /// The read replicas.
    pub read_replicas: Vec<Listed>,
}

impl Directory {
    /// Whether the member with this incarnation is a read replica.
    pub fn is_read_replica(&self, node: u128) -> bool {
        self.read_replicas.iter().any(|replica| replica.node == node)
    }

    /// The master of this node and its port, if this node is a replica at its usual port or at its
    /// cluster port.
    pub fn master_at(&self, is_cluster_port: bool) -> Option<(&Listed, u32)> {
        // As in CLUSTER NODES, it is the leader, or else the first voter that has such a port.
        let with_port = self.nodes.iter().filter(|node| is_cluster_port && node.cluster_port > 0);
        if let Some(master) = with_port.min_by_key(|node| !node.is_leader) {
            return (!master.is_own).then_some((master, master.cluster_port));
        }
        if !self.read_replicas.iter().any(|replica| replica.is_own) {
            return None;
        }
        // Until the sentinels name a master, any voter serves as one.
        let master = self.nodes.iter().min_by_key(|node| !node.is_named)?;
        Some((master, host_and_port(&master.address).1.parse().unwrap_or(0)))
    }
}

/// A node in the directory.
#[derive(Debug)]
pub struct Listed {
    /// Its incarnation.
    pub node: u128,
    /// Its address for clients.
    pub address: String,
    /// Its port for clients of Redis Cluster, or 0.
    pub cluster_port: u32,
    /// The port at which another node is only a sentinel, or 0.
    pub sentinel_port: u16,
    /// The last entry that it is known to have on its disk, or 0.
    pub durable: u64,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether the clients of Sentinel are sent to it.
    pub is_named: bool,
    /// Whether it is the node that answers.
    pub is_own: bool,
    /// Whether it doesn't serve.
    pub is_down: bool,
}

/// Splits an address as Redis shows it: an IPv6 address has no brackets.
pub fn host_and_port(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port)
}

/// Shows the id of a node or a cluster with the 40 digits that clients of Redis expect.
pub fn long_id(id: u128) -> String {
    format!("{id:032x}00000000")
}
