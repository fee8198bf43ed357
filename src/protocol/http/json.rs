//! Reads and writes JSON.
//!
//! The only thing that is read is an object of strings, pair by pair. So the memory that a body
//! takes doesn't depend on how it is nested, or on how many small parts it has.

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::{Value, json};

use crate::commands::table;
use crate::request::directory::Directory;
use crate::request::shards::{Move, Overview, Shard, Stage};
use crate::request::value::Token;
use crate::request::{self, Declaration, Health, MemberInfo, Security, Status, operation};
use crate::types::Flags;
use crate::util::format::{Format, VERSION};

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
    let describe = |command: &Declaration| {
        let usage = if *command == operation::DECLARATION { operation::USAGE } else { "" };
        json!({ "name": command.name, "usage": usage, "summary": command.summary })
    };
    let offered = table::ALL.iter().filter(|spec| !spec.has(Flags::NEEDS_RESP));
    offered.map(|spec| describe(spec)).collect()
}

/// The document of `/shards`.
pub fn shards(overview: &Overview) -> Value {
    let map = &overview.map;
    let shards = Value::from_iter(map.shards.iter().map(|shard| describe_shard(shard, overview)));
    let name = |id| map.get(id).map(|shard| &shard.name);
    let describe_move =
        |moving: &Move| json!({ "from": name(moving.source), "to": name(moving.target) });

    json!({
        "shards": shards,
        "slots_to_move": map.excesses().map(|(_, excess)| excess.max(0)).sum::<isize>(),
        "move": map.moving.as_ref().map(describe_move),
        "problem": map.problem,
    })
}

/// The entry of one shard in that document.
fn describe_shard(shard: &Shard, overview: &Overview) -> Value {
    let survey = overview.health_of(shard.id).and_then(|health| health.survey.as_ref());
    let health = match survey {
        _ if overview.is_down(shard.id) => "down",
        Some(survey) if survey.is_in_doubt => "in doubt",
        None if shard.id != overview.own => "unknown",
        _ => "serving",
    };

    json!({
        "name": shard.name,
        "own": shard.id == overview.own,
        "leaving": shard.stage != Stage::Active,
        "slots": shard.slots.count(),
        "leader": shard.nodes.first().map(|node| &node.client_address),
        "health": health,
        "keys": survey.map(|survey| survey.keys),
        "memory_bytes": survey.map(|survey| survey.memory_bytes),
        "memory_limit_bytes": survey.map(|survey| survey.limit_bytes),
    })
}

/// The reply of a command as a JSON document.
pub fn result(value: &request::Value) -> Value {
    serde_json::from_slice(&result_text(value, usize::MAX).unwrap_or_default()).unwrap_or_default()
}

/// The text of that document, or `None` if it is over the limit. A map becomes a list of pairs,
/// because its names needn't be text.
pub fn result_text(value: &request::Value, limit_bytes: usize) -> Option<Vec<u8>> {
    let mut out = br#"{"result":"#.to_vec();
    let mut open = Vec::new();
    value.each_token(&mut |token| {
        if out.len() <= limit_bytes {
            write_token(token, &mut open, &mut out);
        }
    });
    out.push(b'}');
    (out.len() <= limit_bytes).then_some(out)
}

/// A JSON array whose closing bracket isn't written yet.
struct OpenArray {
    /// The number of its elements that aren't complete.
    missing: usize,
    /// Whether its elements are the pairs of a map.
    has_pairs: bool,
}

/// Writes a token with its brackets and its comma. The innermost array is last in `open`.
fn write_token(token: Token, open: &mut Vec<OpenArray>, out: &mut Vec<u8>) {
    // A pair has no token of its own, so its name opens it.
    if open.last().is_some_and(|array| array.has_pairs) {
        out.push(b'[');
        open.push(OpenArray { missing: 2, has_pairs: false });
    }

    if let Token::List(count @ 1..) | Token::Set(count @ 1..) | Token::Map(count @ 1..) = token {
        out.push(b'[');
        open.push(OpenArray { missing: count, has_pairs: matches!(token, Token::Map(_)) });
        return;
    }
    write_element(token, out).expect("a vector takes all bytes");

    // The element may complete its array, which may in turn complete the outer one.
    while let Some(array) = open.last_mut() {
        array.missing -= 1;
        if array.missing > 0 {
            out.push(b',');
            break;
        }
        out.push(b']');
        open.pop();
    }
}

/// Writes a value without elements. A double becomes a string, because it can have more digits than
/// readers of JSON keep.
fn write_element(token: Token, out: &mut Vec<u8>) -> serde_json::Result<()> {
    let element = match token {
        Token::Null | Token::NullList => Value::Null,
        Token::Integer(number) => json!(number),
        Token::Double(text) | Token::Status(text) => return serde_json::to_writer(out, text),
        Token::Error(text) => json!({ "error": text }),
        Token::Bytes(bytes) => match str::from_utf8(bytes) {
            Ok(text) => return serde_json::to_writer(out, text),
            Err(_) => {
                let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                out.extend(br#"{"hex":""#);
                out.extend(digits.map(|digit| b"0123456789abcdef"[usize::from(digit)]));
                out.extend(br#""}"#);
                return Ok(());
            }
        },
        Token::List(_) | Token::Set(_) | Token::Map(_) => json!([]),
    };
    serde_json::to_writer(out, &element)
}

/// The document of `/status`. Ids and the hash are strings, because they don't fit into a double.
pub fn status(
    status: &Status,
    format: Format,
    security: &Security,
    health: &Health,
    directory: &Directory,
) -> Value {
    let leader = status.members.iter().find(|member| member.leader);
    let followers = status.members.iter().filter(|member| !member.leader);
    let me = status.members.iter().find(|member| member.node == status.node);

    let member = |member: &MemberInfo| {
        json!({
            "id": member.name,
            "address": member.peer_address,
            "client_address": member.client_address,
            "voter": member.voter,
            "read_replica": directory.is_read_replica(member.node),
            "state": directory.state_of(member.node).name(),
            "durable_index": durable_index(member, status, health),
        })
    };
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

/// The last entry on the disk of a member. A follower knows it from the leader's reports, by the
/// member's client address. So it doesn't know it for members that share an address.
fn durable_index(member: &MemberInfo, status: &Status, health: &Health) -> Option<u64> {
    if member.node == status.node {
        return Some(status.durable);
    }
    if member.durable.is_some() {
        return member.durable;
    }

    let address = &member.client_address;
    let at_address = status.members.iter().filter(|other| other.client_address == *address);
    if at_address.count() != 1 {
        return None;
    }
    let reported = health.replicas.iter().find(|replica| replica.client_address == *address)?;
    (reported.durable > 0).then_some(reported.durable)
}
