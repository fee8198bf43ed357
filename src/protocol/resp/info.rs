//! INFO: the node's state in the form that monitoring tools for Redis read.

use std::fmt::Write as _;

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

/// The sections that a client has asked for, and what is known of the node so far.
struct Info {
    /// Names in lower case. Empty means all sections.
    sections: Vec<String>,
    node_info: NodeInfo,
}

/// All sections: those of Redis that apply to this node, and `raftcache`.
const SECTIONS: [&str; 9] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cluster",
    "raftcache",
    "keyspace",
];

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
    let info = Info { sections, node_info: call.node.node_info() };
    let write = move |status: &_, counts: &_, out: &mut Writer<'_>| info.write(status, counts, out);
    Ok(Plan::Request((Request::Status, Continuation::Info(Box::new(write), None))))
}

/// Returns commands that count the keys of each database, and those with a TTL.
pub(super) fn count_keys() -> Vec<Command> {
    let counts = |db| [Command::Count { db }, Command::CountExpiring { db }];
    (0..DATABASES).flat_map(counts).collect()
}

impl Info {
    fn write(&self, status: &Status, counts: &[Answer], out: &mut Writer<'_>) {
        let mut text = String::new();
        for section in SECTIONS {
            let is_wanted = self.sections.iter().any(|name| name == section);
            if !self.sections.is_empty() && !is_wanted {
                continue;
            }
            if !text.is_empty() {
                text += "\r\n";
            }
            let title = section[..1].to_uppercase() + &section[1..];
            let _ = write!(text, "# {title}\r\n");
            for (name, value) in self.fields(section, status) {
                let _ = write!(text, "{name}:{value}\r\n");
            }
            if section == "keyspace" {
                text += &keyspace(counts);
            }
        }
        out.verbatim(&text);
    }

    fn fields(&self, section: &str, status: &Status) -> Vec<(&'static str, String)> {
        let node_info = &self.node_info;
        let others = status.members.iter().filter(|member| member.name != status.name);
        let text = |text: &str| text.to_owned();
        match section {
            "server" => vec![
                ("redis_version", text(REDIS_VERSION)),
                ("redis_mode", text("standalone")),
                ("raftcache_version", text(env!("CARGO_PKG_VERSION"))),
                ("os", text(std::env::consts::OS)),
                ("arch_bits", usize::BITS.to_string()),
                ("process_id", node_info.process_id.to_string()),
                // Some tools check that the id has 40 digits, as in Redis.
                ("run_id", format!("{:032x}{:08x}", status.node, node_info.process_id)),
                ("tcp_port", node_info.port.to_string()),
                ("uptime_in_seconds", node_info.uptime_s.to_string()),
                ("uptime_in_days", (node_info.uptime_s / 86_400).to_string()),
            ],
            "clients" => vec![
                ("connected_clients", node_info.clients.to_string()),
                ("maxclients", node_info.clients_limit.to_string()),
                ("blocked_clients", node_info.blocked_clients.to_string()),
            ],
            "memory" => vec![
                ("used_memory", status.memory_bytes.to_string()),
                ("used_memory_human", human(status.memory_bytes)),
                ("used_memory_rss", node_info.resident_bytes.to_string()),
                ("used_memory_rss_human", human(node_info.resident_bytes)),
                ("maxmemory", node_info.memory.bytes.to_string()),
                ("maxmemory_human", human(node_info.memory.bytes)),
                ("maxmemory_policy", text(node_info.memory.eviction.name())),
            ],
            "persistence" => vec![
                ("loading", text("0")),
                ("aof_enabled", text("1")),
                ("aof_current_size", status.log_bytes.to_string()),
            ],
            "stats" => vec![
                ("total_connections_received", node_info.connections.to_string()),
                ("total_commands_processed", node_info.requests.to_string()),
                ("keyspace_hits", node_info.hits.to_string()),
                ("keyspace_misses", node_info.misses.to_string()),
                ("expired_keys", node_info.expired.to_string()),
                ("evicted_keys", node_info.evicted.to_string()),
            ],
            // Every node accepts writes, so each reports itself as a master with the other nodes as
            // replicas.
            "replication" => vec![
                ("role", text("master")),
                ("connected_slaves", others.count().to_string()),
                ("master_replid", format!("{:032x}00000000", status.cluster)),
                ("master_repl_offset", status.commit.to_string()),
            ],
            "cluster" => vec![("cluster_enabled", text("0"))],
            "raftcache" => vec![
                ("raft_node", status.name.clone()),
                ("raft_role", text(status.role.name())),
                ("raft_leader", status.leader.clone().unwrap_or_default()),
                ("raft_term", status.term.to_string()),
                ("raft_commit", status.commit.to_string()),
                ("raft_applied", status.applied.to_string()),
                ("raft_members", status.members.len().to_string()),
            ],
            _ => Vec::new(),
        }
    }
}

fn keyspace(counts: &[Answer]) -> String {
    let mut text = String::new();
    for (db, pair) in counts.chunks_exact(2).enumerate() {
        let (keys, expiring) = (integer(&pair[0]), integer(&pair[1]));
        if keys > 0 {
            let _ = write!(text, "db{db}:keys={keys},expires={expiring},avg_ttl=0\r\n");
        }
    }
    text
}

/// Formats a number of bytes as Redis does.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["K", "M", "G", "T"];
    let mut scaled = (bytes as f64, "B");
    for unit in UNITS {
        if scaled.0 < 1024.0 {
            break;
        }
        scaled = (scaled.0 / 1024.0, unit);
    }
    if scaled.1 == "B" { format!("{bytes}B") } else { format!("{:.2}{}", scaled.0, scaled.1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        assert_eq!([0, 1023, 1024, 1536].map(human), ["0B", "1023B", "1.00K", "1.50K"]);
        assert_eq!(human(5 << 30), "5.00G");
        assert_eq!(human(u64::MAX), "16777216.00T");
    }
}
