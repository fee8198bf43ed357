//! The members of a cluster, with their roles, addresses and states. SENTINEL, CLUSTER, ROLE, INFO and
//! the status all show this one list; `replica/router/health/directory.rs` has the rules for the states.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

#[cfg(feature = "server")]
pub use crate::types::hidden::subscriptions::SWITCH_CHANNEL;
use crate::util::encoding::{Malformed, Reader, wire_enum, wire_structs};

/// The name under which clients ask for the cluster, unless `--sentinel-name` gives another.
pub const DEFAULT_NAME: &str = "mymaster";

/// The cluster as one node sees it.
#[derive(Debug, Default)]
pub struct Directory {
    /// The name under which clients of Sentinel ask for it.
    pub name: String,
    /// The node's term.
    pub term: u64,
    pub members: Vec<Listed>,
    /// Whether the node is a read replica, or is joining as one.
    pub is_of_read_replica: bool,
    /// Whether the node is a voter, and has had no leader for so long that its clients should ask the
    /// sentinels again.
    pub dismisses_clients: bool,
    /// The voters that the node names in place of a master, if it has long had no leader.
    pub stand_ins: Vec<u128>,
    /// The stand-in to which the node sends the clients of its cluster port. It is out of touch with
    /// this node, so it doesn't send them back for the same reason.
    pub cluster_stand_in: Option<u128>,
    /// The number of answers that have named a stand-in. Successive directories share it.
    pub stand_in_answers: Arc<AtomicUsize>,
}

impl Directory {
    /// The member with this incarnation.
    pub fn member(&self, node: u128) -> Option<&Listed> {
        self.members.iter().find(|member| member.node == node)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Listed> {
        self.members.iter().filter(|member| member.role == MemberRole::Voter)
    }

    pub fn read_replicas(&self) -> impl Iterator<Item = &Listed> {
        self.members.iter().filter(|member| member.role == MemberRole::ReadReplica)
    }

    /// The voter to which the clients of Sentinel are sent.
    pub fn named(&self) -> Option<&Listed> {
        self.voters().find(|voter| voter.is_named)
    }

    /// Returns the stand-in whose turn it is, and passes the turn on.
    pub fn next_stand_in(&self) -> Option<&Listed> {
        if self.stand_ins.is_empty() {
            return None;
        }
        let turn = self.stand_in_answers.fetch_add(1, Relaxed);
        self.member(self.stand_ins[turn % self.stand_ins.len()])
    }

    /// Whether the member with this incarnation is a read replica.
    pub fn is_read_replica(&self, node: u128) -> bool {
        self.read_replicas().any(|replica| replica.node == node)
    }

    /// The state of a node. One that is still joining counts as loading.
    pub fn state_of(&self, node: u128) -> MemberState {
        self.member(node).map_or(MemberState::Loading, |member| member.state)
    }

    /// The host and the port of this node's master, if this node is a replica at its usual port or at
    /// its cluster port.
    pub fn master_at(&self, is_cluster_port: bool) -> Option<(&str, u32)> {
        // As in CLUSTER NODES, it is the leader or a stand-in, or else the first voter with such a port.
        let with_port = self.voters().filter(|voter| is_cluster_port && voter.cluster_port > 0);
        let is_master =
            |voter: &Listed| voter.is_leader || Some(voter.node) == self.cluster_stand_in;
        if let Some(master) = with_port.min_by_key(|voter| !is_master(voter)) {
            let (host, _) = host_and_port(&master.address);
            return (!master.is_own).then_some((host, master.cluster_port));
        }
        if !self.is_of_read_replica {
            return None;
        }

        // Until the sentinels name a master, any voter serves as one. A first copy may have none yet.
        let Some(master) = self.named().or(self.voters().next()) else { return Some(("?", 0)) };
        let (host, port) = host_and_port(&master.address);
        Some((host, port.parse().unwrap_or(0)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    Voter,
    /// It becomes a voter once it has caught up.
    Learner,
    ReadReplica,
}

/// Whether clients can use a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemberState {
    Serving,
    /// It runs, but copies the data, lags, or has another problem.
    #[default]
    Loading,
    /// It is dead, hangs or is cut off.
    Down,
}

impl MemberState {
    /// The word in INFO and in the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Loading => "loading",
            Self::Down => "down",
        }
    }
}

/// A member in the directory.
#[derive(Debug)]
pub struct Listed {
    /// Its incarnation.
    pub node: u128,
    pub role: MemberRole,
    pub state: MemberState,
    /// Its address for clients.
    pub address: String,
    /// Its port for clients of Redis Cluster, or 0.
    pub cluster_port: u32,
    /// The port at which another node is only a sentinel, or 0.
    pub sentinel_port: u16,
    /// The last entry that it is known to have on its disk, or 0.
    pub durable: u64,
    /// The time since its last report; zero if it sends none.
    pub silence: Duration,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether the clients of Sentinel are sent to it.
    pub is_named: bool,
    /// Whether it is the node that answers.
    pub is_own: bool,
}

impl Listed {
    pub fn serves(&self) -> bool {
        self.state == MemberState::Serving
    }
}

/// The part of a member's record that other shards need besides their map.
#[derive(Debug, Clone, Copy)]
pub struct Vitals {
    pub node: u128,
    pub state: MemberState,
    pub durable: u64,
}

wire_enum! { MemberState, "unknown state of a member";
    0 (MemberState::Serving);
    1 (MemberState::Loading);
    2 (MemberState::Down);
}

wire_structs! { Vitals { node, state, durable } }

/// Splits an address as Redis shows it: an IPv6 address has no brackets.
pub fn host_and_port(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port)
}

/// Shows the id of a node or a cluster with the 40 digits that clients of Redis expect.
pub fn long_id(id: u128) -> String {
    format!("{id:032x}00000000")
}
