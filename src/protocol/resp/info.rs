//! INFO: the node's state in the form that monitoring tools for Redis read.

use std::fmt::{self, Display, Write as _};

use super::call::{Call, Continuation, Plan, PlanResult, commands};
use super::format::integer;
use super::session::REDIS_VERSION;
use super::write::Writer;
use crate::protocol::node_context::NodeInfo;
use crate::request::syntax::SYNTAX;
use crate::request::{Answer, Command, DATABASES, Request, Status};

commands! {
    group "server"
    /// Describes the node.
    "info" -1 NODE [Dangerous] => info;
}

/// The names and values in a section. Only those of the wanted sections are formatted.
type Fields<'a> = &'a [(&'a str, &'a dyn Display)];

/// The maximum number of words of INFO.
const MAX_SECTIONS: usize = 64;

fn info(call: &mut Call<'_>) -> PlanResult {
    if call.count() > MAX_SECTIONS {
        return Err(SYNTAX);
    }
    let mut sections: Vec<_> = (1..call.count()).map(|i| call.text(i).to_lowercase()).collect();
    if sections.iter().any(|name| matches!(&name[..], "all" | "everything" | "default")) {
        sections.clear();
    }
    let node_info = call.node.node_info();
    let write = move |status: &_, counts: &_, out: &mut Writer<'_>| {
        out.verbatim(&describe(&sections, &node_info, status, counts));
    };
    Ok(Plan::Request((Request::Status, Continuation::Info(Box::new(write), None))))
}

/// Returns commands that count the keys of each database, and those with a TTL.
pub(super) fn count_keys() -> Vec<Command> {
    let counts = |db| [Command::Count { db }, Command::CountExpiring { db }];
    (0..DATABASES).flat_map(counts).collect()
}

/// Returns the `wanted` sections, or all if none is named: those of Redis that apply to this node,
/// and `raftcache`.
fn describe(wanted: &[String], node_info: &NodeInfo, status: &Status, counts: &[Answer]) -> String {
    let is_wanted =
        |title| wanted.is_empty() || wanted.iter().any(|name| name.eq_ignore_ascii_case(title));
    let mut text = String::new();
    let mut section = |title, fields: Fields<'_>| {
        if is_wanted(title) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            let _ = write!(text, "{gap}# {title}\r\n");
            for (name, value) in fields {
                let _ = write!(text, "{name}:{value}\r\n");
            }
        }
    };
    let others = status.members.iter().filter(|member| member.name != status.name);
    let server: Fields<'_> = &[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &"standalone"),
        ("raftcache_version", &env!("CARGO_PKG_VERSION")),
        ("os", &std::env::consts::OS),
        ("arch_bits", &usize::BITS),
        ("process_id", &node_info.process_id),
        // Some tools check that the id has 40 digits, as in Redis.
        ("run_id", &format_args!("{:032x}{:08x}", status.node, node_info.process_id)),
        ("tcp_port", &node_info.port),
        ("uptime_in_seconds", &node_info.uptime_s),
        ("uptime_in_days", &(node_info.uptime_s / 86_400)),
    ];
    section("Server", server);
    let clients: Fields<'_> = &[
        ("connected_clients", &node_info.clients),
        ("maxclients", &node_info.clients_limit),
        ("blocked_clients", &node_info.blocked_clients),
    ];
    section("Clients", clients);
    let memory: Fields<'_> = &[
        ("used_memory", &status.memory_bytes),
        ("used_memory_human", &Human(status.memory_bytes)),
        ("used_memory_rss", &node_info.resident_bytes),
        ("used_memory_rss_human", &Human(node_info.resident_bytes)),
        ("maxmemory", &node_info.memory.bytes),
        ("maxmemory_human", &Human(node_info.memory.bytes)),
        ("maxmemory_policy", &node_info.memory.eviction.name()),
    ];
    section("Memory", memory);
    let persistence: Fields<'_> =
        &[("loading", &"0"), ("aof_enabled", &"1"), ("aof_current_size", &status.log_bytes)];
    section("Persistence", persistence);
    let stats: Fields<'_> = &[
        ("total_connections_received", &node_info.connections),
        ("total_commands_processed", &node_info.requests),
        ("keyspace_hits", &node_info.hits),
        ("keyspace_misses", &node_info.misses),
        ("expired_keys", &node_info.expired),
        ("evicted_keys", &node_info.evicted),
    ];
    section("Stats", stats);
    // Every node accepts writes, so each reports itself as a master with the other nodes as
    // replicas.
    let replication: Fields<'_> = &[
        ("role", &"master"),
        ("connected_slaves", &others.count()),
        ("master_replid", &format_args!("{:032x}00000000", status.cluster)),
        ("master_repl_offset", &status.commit),
    ];
    section("Replication", replication);
    section("Cluster", &[("cluster_enabled", &"0")]);
    let raftcache: Fields<'_> = &[
        ("raft_node", &status.name),
        ("raft_role", &status.role.name()),
        ("raft_leader", &status.leader.as_deref().unwrap_or_default()),
        ("raft_term", &status.term),
        ("raft_commit", &status.commit),
        ("raft_applied", &status.applied),
        ("raft_members", &status.members.len()),
    ];
    section("Raftcache", raftcache);
    section("Keyspace", &[]);
    for (db, pair) in counts.chunks_exact(2).enumerate() {
        let (keys, expiring) = (integer(&pair[0]), integer(&pair[1]));
        if keys > 0 && is_wanted("Keyspace") {
            let _ = write!(text, "db{db}:keys={keys},expires={expiring},avg_ttl=0\r\n");
        }
    }
    text
}

/// A number of bytes, formatted as Redis does.
struct Human(u64);

impl Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 4] =
            [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
        match UNITS.into_iter().find(|&(bytes, _)| self.0 >= bytes) {
            Some((bytes, unit)) => write!(f, "{:.2}{unit}", self.0 as f64 / bytes as f64),
            None => write!(f, "{}B", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        let human = |bytes| Human(bytes).to_string();
        assert_eq!([0, 1023, 1024, 1536].map(human), ["0B", "1023B", "1.00K", "1.50K"]);
        assert_eq!(human(5 << 30), "5.00G");
        assert_eq!(human(u64::MAX), "16777216.00T");
    }
}
