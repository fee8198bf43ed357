//! The headers `If-Match` and `If-None-Match`. The ETag of a key is its version in quotes.
//!
//! Every GET and HEAD that would get 200 checks `If-Match`, and then `If-None-Match`. A weak ETag
//! matches only in `If-None-Match`. Keys have no dates or ranges, so `If-Modified-Since`,
//! `If-Unmodified-Since` and `If-Range` are ignored. A condition on a write that supports none gets
//! 400.

use super::head::Head;
use super::response::{Response, bad_request};
use crate::request::Condition;

const ONLY_ONE: &str = "only one of nx, xx, version and their headers is allowed";

/// The versions that a header names.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Versions {
    /// All versions, for `*`.
    All,
    /// These versions. ETags that no node gives are left out, because they never match.
    Listed(Vec<u64>),
}

impl Versions {
    /// Reads a header, if the request has it. An ETag may begin with `prefix`.
    fn of(head: &Head, name: &str, prefix: &[u8]) -> Option<Self> {
        let tags: Vec<&[u8]> = head.list_elements(name).collect();
        let version = |tag: &&[u8]| version_of(tag.strip_prefix(prefix).unwrap_or(tag));
        match tags[..] {
            [] => None,
            _ if tags.contains(&&b"*"[..]) => Some(Self::All),
            _ => Some(Self::Listed(tags.iter().filter_map(version).collect())),
        }
    }

    /// Whether a version is one of them. It is 0 for a missing key, and `None` for a document.
    fn contain(&self, version: Option<u64>) -> bool {
        match self {
            Self::All => version != Some(0),
            Self::Listed(versions) => version.is_some_and(|version| versions.contains(&version)),
        }
    }
}

/// ETags are compared as text, so `"07"` is not version 7.
fn version_of(tag: &[u8]) -> Option<u64> {
    let text = str::from_utf8(tag.strip_prefix(b"\"")?.strip_suffix(b"\"")?).ok()?;
    text.parse().ok().filter(|version: &u64| version.to_string() == text)
}

/// The conditions in the headers of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conditions {
    required: Option<Versions>,
    excluded: Option<Versions>,
}

impl Conditions {
    /// Reads the conditions, if there are any. Weak ETags match only in `If-None-Match`. A proxy
    /// makes an ETag weak when it compresses the value.
    pub fn of(head: &Head) -> Option<Self> {
        let required = Versions::of(head, "If-Match", b"");
        let excluded = Versions::of(head, "If-None-Match", b"W/");
        (required.is_some() || excluded.is_some()).then_some(Self { required, excluded })
    }

    /// Turns the response to a read into 412 or 304 if a condition fails. An error stays as it is.
    pub fn apply(&self, response: Response) -> Response {
        if !response.is_ok() {
            return response;
        }

        let version = response.etag().and_then(version_of);
        if self.required.as_ref().is_some_and(|required| !required.contain(version)) {
            return Response::condition_failed();
        }
        if self.excluded.as_ref().is_some_and(|excluded| excluded.contain(version)) {
            return response.not_modified();
        }
        response
    }

    /// Returns the condition under which a key that was read with this version is written, or
    /// `None` if it isn't. `If-None-Match` needs none, because ETags name past versions, and a key
    /// never gets one back.
    pub fn after_read(&self, version: u64) -> Option<Condition> {
        let key_exists = version != 0;
        if key_exists
            && let Some(excluded) = &self.excluded
            && excluded.contain(Some(version))
        {
            return None;
        }

        let Some(required) = &self.required else { return Some(Condition::Always) };
        required.contain(Some(version)).then_some(Condition::IfVersion(version))
    }
}

/// A condition for a write.
#[derive(Debug)]
pub enum Precondition {
    /// The state machine checks this condition.
    Holds(Condition),
    /// The state machine has no such condition, so the key is read first.
    NeedsRead(Conditions),
}

/// The condition for a write in the headers.
pub fn of_write(head: &Head) -> Result<Option<Precondition>, Response> {
    let Some(conditions) = Conditions::of(head) else { return Ok(None) };
    let name = if conditions.required.is_some() { "If-Match" } else { "If-None-Match" };
    check_etags(head, name)?;

    let condition = match (&conditions.required, &conditions.excluded) {
        (Some(_), Some(_)) => return Err(bad_request(ONLY_ONE)),
        (Some(Versions::All), _) => Condition::IfPresent,
        (Some(Versions::Listed(versions)), _) if versions.len() == 1 => {
            Condition::IfVersion(versions[0])
        }
        (_, Some(Versions::All)) if head.method == "PUT" => Condition::IfAbsent,
        _ => return Ok(Some(Precondition::NeedsRead(conditions))),
    };
    Ok(Some(Precondition::Holds(condition)))
}

/// Returns an error unless this header has `*` or ETags. An ETag without its quotes would never
/// match, and the mistake would go unnoticed.
fn check_etags(head: &Head, name: &str) -> Result<(), Response> {
    let tags: Vec<_> = head.list_elements(name).filter(|tag| !tag.is_empty()).collect();
    let is_valid = |tag: &&[u8]| match tag.strip_prefix(b"W/").unwrap_or(tag) {
        [b'"', inner @ .., b'"'] => !inner.contains(&b'"'),
        _ => *tag == b"*",
    };
    if tags.is_empty() || !tags.iter().all(is_valid) {
        return Err(bad_request(&format!("{name} must be * or a list of ETags, in their quotes")));
    }
    Ok(())
}

/// Returns the only condition, or [`Condition::Always`] if there is none.
pub fn at_most_one(mut conditions: Vec<Precondition>) -> Result<Precondition, Response> {
    if conditions.len() > 1 {
        return Err(bad_request(ONLY_ONE));
    }
    Ok(conditions.pop().unwrap_or(Precondition::Holds(Condition::Always)))
}
