//! The role of a node, as ROLE and INFO report it.
//!
//! Clients check that an address has the role with which SENTINEL or CLUSTER has listed it. At the
//! usual port, each voter is a master, and a read replica is a replica of the master that sentinels
//! name. At the cluster port, a shard has one master, and its other nodes are replicas.

use crate::commands::plan::WriteStatus;
use crate::commands::reply::writer::ReplyWriter;
use crate::commands::state::Port;
use crate::request::Status;
use crate::request::directory::{Directory, Listed, MemberState, host_and_port};

/// The address of a node, as Redis shows it.
pub struct Endpoint<'a> {
    pub host: &'a str,
    pub port: u32,
}

/// The role of a node at the usual port or at the cluster port.
pub enum Role<'a> {
    /// It is a master. These other members aren't down.
    Master(Vec<(Endpoint<'a>, &'a Listed)>),
    /// It is a replica of this master.
    Replica(Endpoint<'a>),
}

impl<'a> Role<'a> {
    /// The role of a node at a port. Other nodes are listed with their ports of the same kind.
    pub fn of(directory: &'a Directory, port: Port) -> Self {
        if let Some((host, port)) = directory.master_at(port == Port::Cluster) {
            return Self::Replica(Endpoint { host, port });
        }

        let is_listed = |member: &&Listed| !member.is_own && member.state != MemberState::Down;
        let mut replicas = Vec::from_iter(directory.members.iter().filter(is_listed));
        replicas.sort_by_key(|member| &member.address);
        let with_endpoint = |member| Some((endpoint_of(member, port)?, member));
        Self::Master(replicas.into_iter().filter_map(with_endpoint).collect())
    }
}

/// The address of a member's port of this kind, if it has one.
fn endpoint_of(member: &Listed, port: Port) -> Option<Endpoint<'_>> {
    let (host, usual_port) = host_and_port(&member.address);
    let port = if port == Port::Cluster { member.cluster_port } else { usual_port.parse().ok()? };
    (port > 0).then_some(Endpoint { host, port })
}

/// The state of a replica's link to its master.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MasterLink {
    Down,
    Syncing,
    Up,
}

impl MasterLink {
    pub fn of(directory: &Directory, status: &Status) -> Self {
        // A node has a term once a leader sends it its first copy, but can't name that leader yet.
        let is_copying = status.members.is_empty() && status.term > 0;
        if status.leader.is_none() && !is_copying {
            return Self::Down;
        }
        if directory.state_of(status.node) == MemberState::Serving {
            Self::Up
        } else {
            Self::Syncing
        }
    }
}

/// The function that writes the reply to ROLE at a port.
pub fn writer_for(port: Port) -> WriteStatus {
    match port {
        Port::Usual => |status, node, out| write(node.view().directory, Port::Usual, status, out),
        Port::Cluster => {
            |status, node, out| write(node.view().directory, Port::Cluster, status, out)
        }
        Port::Sentinel => |_, node, out| {
            out.array(2);
            out.bulk("sentinel");
            out.list(&[&node.view().directory.name]);
        },
    }
}

fn write(directory: &Directory, port: Port, status: &Status, out: &mut ReplyWriter<'_>) {
    match Role::of(directory, port) {
        Role::Master(mut replicas) => {
            // Unlike INFO, this has no field for a state.
            replicas.retain(|(_, member)| member.serves());
            out.array(3);
            out.bulk("master");
            out.integer(status.applied.cast_signed());
            out.array(replicas.len());
            for (Endpoint { host, port }, member) in replicas {
                out.list(&[host, &port.to_string(), &member.durable.to_string()]);
            }
        }
        Role::Replica(Endpoint { host, port }) => {
            out.array(5);
            out.bulks(["slave", host]);
            out.integer(port.into());
            out.bulk(match MasterLink::of(directory, status) {
                MasterLink::Down => "connect",
                MasterLink::Syncing => "sync",
                MasterLink::Up => "connected",
            });
            out.integer(status.applied.cast_signed());
        }
    }
}
