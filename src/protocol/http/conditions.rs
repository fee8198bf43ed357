//! The headers `If-Match` and `If-None-Match`. The ETag of a key is its version in quotes.

use super::head::Head;
use super::response::{Response, bad_request};
use crate::request::Condition;

/// The versions that `If-None-Match` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Versions {
    /// All versions, for `*`.
    All,
    /// These versions. ETags that no node gives are left out, because they never match.
    Listed(Vec<u64>),
}

impl Versions {
    /// Reads `If-None-Match`, if the request has it. RFC 9110 lets weak ETags match here, which is
    /// what a proxy makes of an ETag when it compresses the value.
    pub fn excluded_by(head: &Head) -> Option<Self> {
        let tags: Vec<&[u8]> = head.list_elements("If-None-Match").collect();
        let version = |tag: &&[u8]| version_of(tag.strip_prefix(b"W/").unwrap_or(tag));
        match tags[..] {
            [] => None,
            _ if tags.contains(&&b"*"[..]) => Some(Self::All),
            _ => Some(Self::Listed(tags.iter().filter_map(version).collect())),
        }
    }

    /// Whether a version is one of them.
    pub fn contain(&self, version: u64) -> bool {
        match self {
            Self::All => true,
            Self::Listed(versions) => versions.contains(&version),
        }
    }
}

fn version_of(tag: &[u8]) -> Option<u64> {
    str::from_utf8(tag.strip_prefix(b"\"")?.strip_suffix(b"\"")?).ok()?.parse().ok()
}

/// A condition for a write.
#[derive(Debug)]
pub enum Precondition {
    /// The state machine checks this condition.
    Holds(Condition),
    /// The key has none of these versions.
    IsNot(Versions),
}

/// The conditions for a write in the headers.
pub fn of_write(head: &Head) -> Result<Vec<Precondition>, Response> {
    let matching = match head.value("If-Match")? {
        None => None,
        Some("*") => Some(Condition::IfPresent),
        Some(tag) => {
            let wrong = || bad_request("If-Match must be * or the ETag of a GET");
            Some(Condition::IfVersion(version_of(tag.as_bytes()).ok_or_else(wrong)?))
        }
    };
    // An ETag without its quotes would never match, and the write would go through unnoticed.
    let is_valid = |tag: &[u8]| tag == b"*" || tag.ends_with(b"\"");
    if !head.list_elements("If-None-Match").all(is_valid) {
        return Err(bad_request("If-None-Match must be * or a list of ETags, in their quotes"));
    }
    let excluded = Versions::excluded_by(head).map(|versions| match versions {
        Versions::All => Precondition::Holds(Condition::IfAbsent),
        listed => Precondition::IsNot(listed),
    });
    Ok(matching.map(Precondition::Holds).into_iter().chain(excluded).collect())
}

/// Returns the only condition, or [`Condition::Always`] if there is none.
pub fn at_most_one(mut conditions: Vec<Precondition>) -> Result<Precondition, Response> {
    if conditions.len() > 1 {
        return Err(bad_request("only one of nx, xx, version and their headers is allowed"));
    }
    Ok(conditions.pop().unwrap_or(Precondition::Holds(Condition::Always)))
}
