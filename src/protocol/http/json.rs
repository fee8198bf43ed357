//! Reads and writes JSON.
//!
//! The only thing that is read is an object of strings, pair by pair. So the memory that a body
//! takes doesn't depend on how it is nested, or on how many small parts it has.

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::{Value, json};

use crate::format::{Format, VERSION};
use crate::request::{self, Health, MemberInfo, Security, Status, operation};

/// Reads an object whose values are strings. More than `limit` pairs are an error.
pub fn pairs(body: &[u8], limit: usize) -> Result<Vec<(String, String)>, serde_json::Error> {
    // Editors on Windows begin a file with a byte order mark.
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let mut reader = serde_json::Deserializer::from_slice(body);
    let pairs = reader.deserialize_map(Pairs { limit })?;
    reader.end()?;
    Ok(pairs)
}

struct Pairs {
    limit: usize,
}

impl<'de> Visitor<'de> for Pairs {
    type Value = Vec<(String, String)>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter) -> std::fmt::Result {
        formatter.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = map.next_entry()? {
            if pairs.len() == self.limit {
                return Err(A::Error::custom(format!("more than {} keys", self.limit)));
            }
            pairs.push(pair);
        }
        Ok(pairs)
    }
}

/// The largest size of a text as a JSON string, in bytes.
pub fn max_text_bytes(text: &str) -> usize {
    let size = |byte: u8| match byte {
        b'"' | b'\\' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.bytes().map(size).sum()
}

/// An object with one pair.
pub fn pair(key: &str, value: &str) -> Value {
    json!({ key: value })
}

/// The document of `/v1/commands`.
pub fn commands() -> Value {
    let describe = |definition: &operation::Definition| {
        let operation::Definition { declaration, usage, .. } = definition;
        json!({ "name": declaration.name, "usage": usage, "summary": declaration.summary })
    };
    operation::definitions().map(describe).collect()
}

/// The reply of an operation as a JSON document.
pub fn result(value: &request::Value) -> Value {
    json!({ "result": element(value) })
}

/// A double becomes a string, because it can have more digits than readers of JSON keep. A map
/// becomes a list of pairs, because its names needn't be text.
fn element(value: &request::Value) -> Value {
    use request::Value::{Bytes, Double, Error, Integer, List, Map, Null, Set, Status};
    match value {
        Null | request::Value::NullList | request::Value::Packed(_) => Value::Null,
        Integer(number) => json!(number),
        Double(text) | Status(text) => json!(text),
        Error(text) => json!({ "error": text }),
        Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "hex": format!("{bytes:x}") }),
        },
        List(values) | Set(values) => values.iter().map(element).collect(),
        Map(pairs) => pairs.iter().map(|(name, value)| [name, value].map(element)).collect(),
    }
}

/// The largest size of the reply of an operation as JSON, in bytes.
pub fn max_result_bytes(value: &request::Value) -> usize {
    const FIXED_BYTES: usize = 32;
    let text = value.text().unwrap_or_default();
    let text_bytes = std::str::from_utf8(text).map_or(2 * text.len(), max_text_bytes);
    FIXED_BYTES + text_bytes + value.elements().map(max_result_bytes).sum::<usize>()
}

/// The document of `/status`. Ids and the hash are strings, because they don't fit into a double.
pub fn status(status: &Status, format: Format, security: &Security, health: &Health) -> Value {
    let leader = status.members.iter().find(|member| member.leader);
    let followers = status.members.iter().filter(|member| !member.leader);
    let me = status.members.iter().find(|member| member.node == status.node);
    let unknown = || json!({ "id": status.name, "address": "", "client_address": "" });
    json!({
        "me": me.map_or_else(unknown, member),
        "leader": leader.map(member),
        "followers": followers.map(member).collect::<Vec<_>>(),
        "role": status.role.name(),
        "health": if status.warnings.is_empty() { "ok" } else { "warning" },
        "warnings": status.warnings,
        "silent_members": health.silent_members,
        "tolerated_failures": health.tolerated_failures,
        "cluster": format!("{:032x}", status.cluster),
        "node": format!("{:032x}", status.node),
        "version": VERSION,
        "max_format": Format::NEWEST.0,
        "cluster_format": format.0,
        "term": status.term,
        "last_index": status.last,
        "durable_index": status.durable,
        "commit_index": status.commit,
        "applied_index": status.applied,
        "log_bytes": status.log_bytes,
        "keys": status.keys,
        "memory_bytes": status.memory_bytes,
        "memory_limit_bytes": status.memory_limit_bytes,
        "state_hash": format!("{:016x}", status.state_hash),
        "log_time_ms": status.log_time_ms,
        "clock_offset_ms": status.clock_offset_ms,
        "login": security.login.name(),
        "anonymous_clients": security.anonymous_clients,
        "nodes_require_tls": security.requires_tls,
        "certificate_days_left": security.certificate_days_left,
    })
}

fn member(member: &MemberInfo) -> Value {
    json!({
        "id": member.name,
        "address": member.peer_address,
        "client_address": member.client_address,
        "voter": member.voter,
    })
}
