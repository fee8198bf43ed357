//! The role of a node, as ROLE and INFO report it.
//!
//! Clients check that an address has the role with which SENTINEL or CLUSTER has listed it. At the
//! usual port, each voter is a master, and a read replica is a replica of the master that sentinels
//! name. At the cluster port, a shard has one master, and its other nodes are replicas.

use crate::commands::context::node_context::NodeContext;
use crate::commands::plan::WriteStatus;
use crate::commands::reply::writer::Writer;
use crate::commands::state::Port;
use crate::request::Status;
use crate::request::sentinel::{Directory, host_and_port};

/// The address of a node, as Redis shows it.
pub struct Endpoint {
    pub host: String,
    pub port: u32,
}

/// The role of a node at the usual port or at the cluster port.
pub enum Role {
    /// It is a master. These other members work, each with the last entry on its disk.
    Master(Vec<(Endpoint, u64)>),
    /// It is a replica of this master.
    Replica(Endpoint),
}

impl Role {
    /// The role of a node at a port. Other nodes are listed with their ports of the same kind.
    pub fn of(node: &dyn NodeContext, port: Port) -> Self {
        let directory = node.directory();
        let endpoint = |address: &str| endpoint_of(&directory, address, port);
        if let Some((master, port)) = directory.master_at(port == Port::Cluster) {
            let host = host_and_port(&master.address).0.to_owned();
            return Self::Replica(Endpoint { host, port });
        }
        let replicas = node.health().replicas.into_iter();
        let replicas = replicas.filter_map(|it| Some((endpoint(&it.client_address)?, it.durable)));
        Self::Master(replicas.collect())
    }
}

/// The address of a member's port of this kind, if it has one.
fn endpoint_of(directory: &Directory, client_address: &str, port: Port) -> Option<Endpoint> {
    let (host, usual_port) = host_and_port(client_address);
    let port = match port {
        Port::Cluster => {
            let mut members = directory.nodes.iter().chain(&directory.read_replicas);
            members.find(|member| member.address == client_address)?.cluster_port
        }
        _ => usual_port.parse().ok()?,
    };
    (port > 0).then(|| Endpoint { host: host.to_owned(), port })
}

/// The function that writes the reply to ROLE at a port.
pub fn writer_for(port: Port) -> WriteStatus {
    match port {
        Port::Usual => |status, node, out| write(Role::of(node, Port::Usual), status, out),
        Port::Cluster => |status, node, out| write(Role::of(node, Port::Cluster), status, out),
        Port::Sentinel => |_, node, out| {
            out.array(2);
            out.bulk("sentinel");
            out.list(&[&node.directory().name]);
        },
    }
}

fn write(role: Role, status: &Status, out: &mut Writer<'_>) {
    match role {
        Role::Master(replicas) => {
            out.array(3);
            out.bulk("master");
            out.integer(status.applied.cast_signed());
            out.array(replicas.len());
            for (Endpoint { host, port }, durable) in replicas {
                out.list(&[host, port.to_string(), durable.to_string()]);
            }
        }
        Role::Replica(Endpoint { host, port }) => {
            out.array(5);
            out.bulks(["slave", &host]);
            out.integer(port.into());
            out.bulk(if status.leader.is_some() { "connected" } else { "connect" });
            out.integer(status.applied.cast_signed());
        }
    }
}
