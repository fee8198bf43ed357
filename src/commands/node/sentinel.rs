//! SENTINEL: the commands with which clients of Redis find a node that serves.
//!
//! They have the category of INFO. StackExchange.Redis takes a server that answers SENTINEL MASTERS
//! for a mere sentinel, unless INFO corrects that. It then finds no sentinel at the usual port, which
//! is the reason for the sentinel port.
//!
//! Only read replicas are listed as replicas. Every voter says at its usual port that it is a master,
//! and clients such as Predis fail if a listed replica does that.

use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::writer::Writer;
use crate::commands::state::Port;
use crate::request::sentinel::{Directory, Listed, host_and_port, long_id};
use crate::request::syntax::CommandError;
use crate::request::{Availability, Category};
use crate::types::{Flags, commands};

commands! {
    static COMMANDS: [Spec];

    group "sentinel"
    /// Returns the address of a node that serves.
    "SENTINEL GET-MASTER-ADDR-BY-NAME master-name"
    "sentinel|get-master-addr-by-name" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
    /// Describes the node that clients should use as their master.
    "SENTINEL MASTER master-name"
    "sentinel|master" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
    /// Returns a list whose only element is the reply to SENTINEL MASTER.
    "SENTINEL MASTERS"
    "sentinel|masters" 2 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
    /// Describes the read replicas.
    "SENTINEL REPLICAS master-name"
    "sentinel|replicas" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
    /// Describes all voters but the one that answers.
    "SENTINEL SENTINELS master-name"
    "sentinel|sentinels" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
    /// Describes the read replicas. It is the older name of SENTINEL REPLICAS.
    "SENTINEL SLAVES master-name"
    "sentinel|slaves" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => answer;
}

/// The fields about a sentinel's own link to a server, which all records have. Nodes watch each other
/// by the heartbeats of Raft instead, and count one as silent after a second.
const LINK_FIELDS: [[&str; 2]; 6] = [
    ["link-pending-commands", "0"],
    ["link-refcount", "1"],
    ["last-ping-sent", "0"],
    ["last-ok-ping-reply", "0"],
    ["last-ping-reply", "0"],
    ["down-after-milliseconds", "1000"],
];

/// The further fields of a master that mean nothing here. They have the defaults of Redis.
const MASTER_FIELDS: [[&str; 2]; 4] = [
    ["info-refresh", "0"],
    ["role-reported-time", "0"],
    ["failover-timeout", "180000"],
    ["parallel-syncs", "1"],
];

/// The further fields of a replica that never change. The priority 0 says that no failover promotes it.
const REPLICA_FIELDS: [[&str; 2]; 5] = [
    ["info-refresh", "0"],
    ["role-reported-time", "0"],
    ["master-link-down-time", "0"],
    ["slave-priority", "0"],
    ["replica-announced", "1"],
];

/// The further fields of a sentinel, which has never voted in a failover.
const SENTINEL_FIELDS: [[&str; 2]; 3] =
    [["last-hello-message", "0"], ["voted-leader", "?"], ["voted-leader-epoch", "0"]];

/// Refuses a command that the sentinel port doesn't offer.
pub fn check_offered(spec: &Spec) -> Result<(), CommandError> {
    if spec.has(Flags::FOR_SENTINELS) || spec.is_in(Category::Connection) {
        return Ok(());
    }
    let advice = "this port is only a sentinel, so use the address that SENTINEL names";
    Err(format!("ERR unknown command '{}': {advice}", spec.name).into())
}

/// The node that this one names. A node that is cut off names none, which makes clients ask their
/// next sentinel.
pub fn named_master(directory: &Directory, availability: Availability) -> Option<&Listed> {
    directory.nodes.iter().find(|node| node.is_named && availability == Availability::Serving)
}

/// The other voters, each with the port at which it is the same kind of sentinel as this node at `port`.
pub fn other_sentinels(directory: &Directory, port: Port) -> Vec<(&Listed, String)> {
    let others = directory.nodes.iter().filter(|node| !node.is_own);
    if port != Port::Sentinel {
        return others.map(|node| (node, host_and_port(&node.address).1.to_owned())).collect();
    }
    let others = others.filter(|node| node.sentinel_port > 0);
    others.map(|node| (node, node.sentinel_port.to_string())).collect()
}

fn answer(call: &mut Invocation<'_>) -> PlanResult {
    // A client whose node has just died waits here for the election, so one attempt is enough.
    if call.node.catch_up().is_pending() {
        return Ok(Plan::Pending);
    }
    let directory = &call.node.directory();
    let name = &directory.name;
    let is_known = call.len() == 2 || &call[2] == name.as_bytes();
    let master = named_master(directory, call.node.availability()).filter(|_| is_known);
    let sentinels = other_sentinels(directory, call.state.port);
    call.reply(|out| match (call.spec.name.trim_start_matches("sentinel|"), master) {
        ("get-master-addr-by-name", Some(it)) => {
            out.list(&<[_; 2]>::from(host_and_port(&it.address)))
        }
        ("get-master-addr-by-name", None) => out.null_array(),
        _ if !is_known => out.error(&format!("ERR No such master with that name: use '{name}'")),
        ("master", Some(master)) => describe_master(directory, master, sentinels.len(), out),
        ("master", None) => out.error("MASTERDOWN this node has no leader: use another node"),
        ("masters", Some(master)) => {
            out.array(1);
            describe_master(directory, master, sentinels.len(), out);
        }
        ("sentinels", _) => {
            out.array(sentinels.len());
            for (node, port) in &sentinels {
                let own_name = node.address.rsplit_once(':').unwrap_or_default().0;
                let own_name = format!("{own_name}:{port}");
                write_record(node, [&own_name, port, "sentinel"], &SENTINEL_FIELDS, out);
            }
        }
        ("replicas" | "slaves", Some(master)) => {
            out.array(directory.read_replicas.len());
            for replica in &directory.read_replicas {
                describe_replica(replica, master, out);
            }
        }
        _ => out.array(0),
    })
}

fn describe_master(directory: &Directory, node: &Listed, sentinels: usize, out: &mut Writer<'_>) {
    let term = directory.term.to_string();
    let sentinels = sentinels.to_string();
    let quorum = (directory.nodes.len() / 2 + 1).to_string();
    let replicas = directory.read_replicas.len().to_string();
    let mut fields = vec![
        ["config-epoch", &term],
        ["num-slaves", &replicas],
        ["num-other-sentinels", &sentinels],
        ["quorum", &quorum],
    ];
    fields.extend(MASTER_FIELDS);
    write_record(node, [&directory.name, host_and_port(&node.address).1, "master"], &fields, out);
}

fn describe_replica(replica: &Listed, master: &Listed, out: &mut Writer<'_>) {
    let (master_host, master_port) = host_and_port(&master.address);
    let offset = replica.durable.to_string();
    let mut fields = vec![
        ["master-link-status", if replica.is_down { "err" } else { "ok" }],
        ["master-host", master_host],
        ["master-port", master_port],
        ["slave-repl-offset", &offset],
    ];
    fields.extend(REPLICA_FIELDS);
    let port = host_and_port(&replica.address).1;
    write_record(replica, [&replica.address, port, "slave"], &fields, out);
}

/// Writes the fields that all records have, and `further` ones. As in Redis, numbers are strings too.
fn write_record(
    node: &Listed,
    [name, port, role]: [&str; 3],
    further: &[[&str; 2]],
    out: &mut Writer<'_>,
) {
    let (host, id) = (host_and_port(&node.address).0, long_id(node.node));
    let flags = if node.is_down { format!("s_down,{role}") } else { role.to_owned() };
    let mut fields =
        vec![["name", name], ["ip", host], ["port", port], ["runid", &id], ["flags", &flags]];
    fields.extend(LINK_FIELDS);
    if node.is_down {
        fields.push(["s-down-time", "0"]);
    }
    fields.push(["role-reported", role]);
    fields.extend(further);
    out.map(fields.len());
    out.bulks(fields.into_iter().flatten());
}
