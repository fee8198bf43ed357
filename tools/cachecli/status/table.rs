//! Turns the answers of the nodes into the rows, the JSON and the warnings of `status`.

use jiff::Timestamp;
use raftcache::request::Security;
use raftcache::request::warnings::Warning;
use serde_json::{Value, json};

use super::{Node, guards, member_json};
use crate::output::size;
use crate::security;

pub const HEADER: [&str; 11] =
    ["id", "client", "peer", "role", "term", "commit", "applied", "log", "keys", "memory", "lag"];

/// The parts of the output of `status` that are collected shard by shard.
#[derive(Default)]
pub struct Table {
    pub rows: Vec<Vec<String>>,
    pub json: Vec<Value>,
    pub warnings: String,
    /// The security that each node has reported, with the node's name.
    pub security: Vec<(String, Security)>,
    /// The report of the node that has applied most, in the earliest shard that has such a report.
    pub latest_security: Option<Security>,
    /// Whether any shard has no leader.
    pub lacks_leader: bool,
}

impl Table {
    /// Adds the nodes of a shard, or of a cluster without shards. `home` is the id of that cluster.
    pub fn add(&mut self, nodes: &[Node], home: u128) {
        let commit = nodes.iter().filter_map(|node| Some(node.of(home)?.commit)).max().unwrap_or(0);
        for node in nodes {
            let lag = node.of(home).map(|status| commit.saturating_sub(status.applied));
            self.rows.push(row(node, lag));
            self.json.push(node_json(node, lag));
        }

        for node in nodes {
            self.warnings += &warnings(node, home);
        }

        let own = nodes.iter().filter(|node| node.of(home).is_some());
        self.security.extend(own.filter_map(|node| Some((node.name(), node.security?))));
        if self.latest_security.is_none() {
            self.latest_security = latest_security(nodes, home);
        }

        let knows_leader =
            |node: &Node| node.of(home).is_some_and(|status| status.leader.is_some());
        let has_leader =
            nodes.iter().any(|node| knows_leader(node) || node.reported_role.is_some());
        self.lacks_leader |= !has_leader;
    }
}

/// The security of the node that has applied most. `None` if no node has applied an entry.
fn latest_security(nodes: &[Node], home: u128) -> Option<Security> {
    let reports = nodes.iter().filter_map(|node| Some((node.of(home)?.applied, node.security?)));
    let (applied, security) = reports.max_by_key(|&(applied, _)| applied)?;
    (applied > 0).then_some(security)
}

/// Returns the warnings that a node reports, and one if it belongs to another cluster or doesn't
/// answer.
fn warnings(node: &Node, home: u128) -> String {
    let mut texts = Vec::new();
    if let Err(error) = &node.status
        && node.reported_role.is_none()
    {
        texts.push(error.to_string());
    }
    if let Some(status) = node.answer() {
        texts.extend(status.warnings.iter().cloned());
        if ![0, home].contains(&status.cluster) {
            texts.push(format!("belongs to another cluster ({:032x})", status.cluster));
        }
    }
    texts.iter().map(|text| format!("warning: {}: {text}\n", node.name())).collect()
}

fn row(node: &Node, lag: Option<u64>) -> Vec<String> {
    let member = &node.member;
    let mut row =
        vec![member.name.clone(), member.client_address.clone(), member.peer_address.clone()];
    match &node.status {
        Ok(status) => row.extend([
            node.role(status.role.name()).to_owned(),
            status.term.to_string(),
            status.commit.to_string(),
            status.applied.to_string(),
            size(status.log_bytes),
            status.keys.to_string(),
            size(status.memory_bytes),
            lag.map_or("-".to_owned(), |lag| lag.to_string()),
        ]),
        Err(_) => {
            row.push(node.role(node.reported_role.unwrap_or("unreachable")).to_owned());
            row.resize(HEADER.len(), "-".to_owned());
        }
    }
    row
}

fn node_json(node: &Node, lag: Option<u64>) -> Value {
    let mut json = member_json(node);
    security::add_fields(&mut json, node.security);
    guards::add_fields(&mut json, node.guards.as_ref());
    match &node.status {
        Ok(status) => {
            json["role"] = status.role.name().into();
            json["state"] = json!(node.state);
            json["known_leader"] = json!(status.leader);
            json["term"] = status.term.into();
            json["last"] = status.last.into();
            json["durable"] = status.durable.into();
            json["commit"] = status.commit.into();
            json["applied"] = status.applied.into();
            json["lag"] = json!(lag);

            json["log_bytes"] = status.log_bytes.into();
            json["disk_used_bytes"] = json!(node.disk_used_bytes);
            json["disk_free_bytes"] = json!(node.disk_free_bytes);
            json["keys"] = status.keys.into();
            json["memory_bytes"] = status.memory_bytes.into();
            json["memory_limit_bytes"] = status.memory_limit_bytes.into();
            json["state_hash"] = format!("{:016x}", status.state_hash).into();

            json["log_time_ms"] = status.log_time_ms.into();
            json["clock_offset_ms"] = status.clock_offset_ms.into();
            json["cluster"] = format!("{:032x}", status.cluster).into();

            json["warnings"] = json!(status.warnings);
            json["warning_details"] = node.warnings().iter().map(Warning::to_json).collect();
            json["history_since_ms"] = json!(node.history_since.map(Timestamp::as_millisecond));
        }
        Err(error) => {
            json["role"] = node.reported_role.unwrap_or("unreachable").into();
            json["state"] = json!(node.reported_role.is_none().then_some("down"));
            json["error"] = error.to_string().into();
        }
    }
    json
}
