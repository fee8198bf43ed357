//! SENTINEL: the commands with which clients of Redis find a node that serves.
//!
//! They have the category of INFO. StackExchange.Redis takes a server that answers SENTINEL MASTERS
//! for a mere sentinel, unless INFO corrects that.

use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::writer::Writer;
use crate::request::Availability;
use crate::request::sentinel::{Directory, Listed, host_and_port, long_id};
use crate::types::commands;

commands! {
    static COMMANDS: [Spec];

    group "sentinel"
    /// Returns the address of a node that serves.
    "SENTINEL GET-MASTER-ADDR-BY-NAME master-name"
    "sentinel|get-master-addr-by-name" 3 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
    /// Describes that node.
    "SENTINEL MASTER master-name"
    "sentinel|master" 3 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
    /// Returns a list of that one description.
    "SENTINEL MASTERS"
    "sentinel|masters" 2 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
    /// Describes all voters but that node.
    "SENTINEL REPLICAS master-name"
    "sentinel|replicas" 3 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
    /// Describes all voters but the one that answers.
    "SENTINEL SENTINELS master-name"
    "sentinel|sentinels" 3 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
    /// Is the older name of SENTINEL REPLICAS.
    "SENTINEL SLAVES master-name"
    "sentinel|slaves" 3 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] => answer;
}

fn answer(call: &mut Invocation<'_>) -> PlanResult {
    // A client whose node has just died waits here for the election, so one attempt is enough.
    if call.node.catch_up().is_pending() {
        return Ok(Plan::Pending);
    }
    let directory = call.node.directory();
    let (name, nodes) = (&directory.name, directory.nodes.iter());
    let is_known = call.len() == 2 || &call[2] == name.as_bytes();
    // A node that is cut off names no master, which makes clients ask their next sentinel.
    let serves = call.node.availability() == Availability::Serving;
    let master = nodes.clone().find(|it| it.is_named && is_known && serves);
    let list = |role, nodes: Vec<&Listed>, out: &mut Writer<'_>| {
        out.array(nodes.len());
        nodes.into_iter().for_each(|node| describe(&directory, node, role, out));
    };
    call.reply(|out| match (call.spec.name.trim_start_matches("sentinel|"), master) {
        ("get-master-addr-by-name", Some(it)) => {
            out.list(&<[_; 2]>::from(host_and_port(&it.address)))
        }
        ("get-master-addr-by-name", None) => out.null_array(),
        _ if !is_known => out.error(&format!("ERR No such master with that name: use '{name}'")),
        ("master", Some(master)) => describe(&directory, master, "master", out),
        ("master", None) => out.error("MASTERDOWN this node has no leader: use another node"),
        ("masters", _) => list("master", Vec::from_iter(master), out),
        ("sentinels", _) => list("sentinel", nodes.filter(|it| !it.is_own).collect(), out),
        _ => list("slave", nodes.filter(|it| !it.is_named && serves).collect(), out),
    })
}

/// Writes the fields that clients read. As in Redis, numbers are strings too.
fn describe(directory: &Directory, node: &Listed, role: &str, out: &mut Writer<'_>) {
    let ((host, port), voters) = (host_and_port(&node.address), directory.nodes.len() as u64);
    let [term, others, quorum] =
        [directory.term, voters - 1, voters / 2 + 1].map(|number| number.to_string());
    let flags = if node.is_down { format!("s_down,{role}") } else { role.to_owned() };
    let name = if role == "master" { &directory.name } else { &node.address };
    let id = long_id(node.node);
    let mut fields = vec!["name", name, "ip", host, "port", port, "runid", &id, "flags", &flags];
    fields.extend(["role-reported", role]);
    if role == "master" {
        fields.extend(["config-epoch", &term, "quorum", &quorum]);
        fields.extend(["num-slaves", &others, "num-other-sentinels", &others]);
    } else if role == "slave" {
        fields.extend(["master-link-status", if node.is_down { "err" } else { "ok" }]);
    }
    out.map(fields.len() / 2);
    out.bulks(fields);
}
