//! The one module that decides by our own sentences.
//!
//! The wire formats of released versions, and the errors of the Rust client, carry some facts only as
//! English. These functions turn such a text into a value. They look only at the parts that we have
//! worded, so a name or a path within a text doesn't change the result. A caller asks for the
//! [`reason`] of an error, and matches on the [`Reason`].
//!
//! `tests/repository/compared_texts.rs` pins the texts. A new fact gets a type instead.

use std::fmt::{self, Display};

use super::shards::{CROSSSLOT, ELSEWHERE, UNREACHABLE};
use super::warnings::{CATALOGUE, Kind};
use super::{ErrorKind, Reply};

/// The reason for an error after which the client can retry.
pub const NO_LEADER: &str = "no leader, not applied: retry later";

/// The reason for an error after which a retry may have a second effect.
pub const OUTCOME_UNKNOWN: &str = "may or may not have been applied";

/// The reason for a request that a broken tunnel has interrupted.
pub const INTERRUPTED: &str = "a node of another shard has failed, not applied: retry later";

/// The reason with which a leader refuses a write, before it has an entry, because of its table.
pub(crate) const TABLE_ENDED: &str = "the deduplication table is sealed or has expired";

/// The reason for the unknown outcome of a write whose number its session has left behind.
pub(crate) const BELOW_WINDOW: &str = "the sequence is below the session's window";

/// The refusal of a node that can't pass on a request to join.
pub const NOT_A_MEMBER: &str = "it is not a member of the cluster";

/// The only refusal for an unauthenticated node, whatever its hello has guessed right.
pub const NO_COMMON_KEY: &str = "the nodes have no node key in common; if one belongs to another \
                                 cluster, start it with an empty data directory and --join";

/// The beginning of the reason for a link without certificates, if a node has refused a certificate.
pub const TLS_FAILED: &str = "TLS failed";

/// The reason for an error, where its kind doesn't tell enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The node has no leader, and knows no more about the cause.
    NoLeader,
    /// The request may still take effect.
    OutcomeUnknown,
    /// The slot is moving to another shard.
    Elsewhere,
    /// The keys are in several shards.
    CrossSlot,
    /// Another shard doesn't serve.
    ShardUnreachable,
    /// The tunnel to another shard has broken.
    Interrupted,
    /// The deduplication table accepts no more writes.
    TableEnded,
    /// The session has had writes with far higher numbers.
    BelowWindow,
    /// The peer hasn't joined the cluster.
    NotAMember,
    /// The peer has other node keys.
    NoCommonKey,
    /// One node has refused the certificate of the other.
    TlsFailed,
}

/// Reads the reason from the text of an error. Returns `None` for a text that no caller acts on.
pub fn reason(text: &str) -> Option<Reason> {
    let reason = match text {
        NO_LEADER => Reason::NoLeader,
        ELSEWHERE => Reason::Elsewhere,
        CROSSSLOT => Reason::CrossSlot,
        UNREACHABLE => Reason::ShardUnreachable,
        INTERRUPTED => Reason::Interrupted,
        TABLE_ENDED => Reason::TableEnded,
        BELOW_WINDOW => Reason::BelowWindow,
        NOT_A_MEMBER => Reason::NotAMember,

        // These texts are followed by a cause.
        _ if text.starts_with(OUTCOME_UNKNOWN) => Reason::OutcomeUnknown,
        _ if text.starts_with(TLS_FAILED) => Reason::TlsFailed,

        // These texts follow the address of a node.
        _ if text.ends_with(NO_COMMON_KEY) => Reason::NoCommonKey,
        _ => return None,
    };
    Some(reason)
}

impl Reason {
    /// Whether the text of an error gives this reason.
    pub fn matches(self, text: &str) -> bool {
        reason(text) == Some(self)
    }

    /// Whether a reply of this kind can have this reason.
    fn occurs_with(self, kind: ErrorKind) -> bool {
        match self {
            Self::NoLeader | Self::Interrupted => kind == ErrorKind::NoLeader,
            Self::OutcomeUnknown | Self::BelowWindow => kind == ErrorKind::Unknown,
            Self::Elsewhere => kind == ErrorKind::Busy,
            Self::TableEnded => kind == ErrorKind::SessionExpired,
            Self::CrossSlot => kind == ErrorKind::Refused,
            Self::ShardUnreachable => matches!(kind, ErrorKind::NoLeader | ErrorKind::Refused),
            // These are failures of a connection, and not replies.
            Self::NotAMember | Self::NoCommonKey | Self::TlsFailed => false,
        }
    }
}

impl Reply {
    /// The reason of an error, or `None` if the reply is no error or its kind tells all.
    #[inline]
    pub(crate) fn reason(&self) -> Option<Reason> {
        let Self::Error(kind, text) = self else { return None };
        reason(text).filter(|reason| reason.occurs_with(*kind))
    }
}

/// The text of an error without its promise that the request had no effect.
pub(crate) fn cause_of(text: &str) -> &str {
    text.split_once(", not applied").map_or(text, |(cause, _)| cause)
}

/// The kind of a warning, unless this version doesn't know its text.
pub(super) fn kind_of_warning(text: &str) -> Option<Kind> {
    if begins_with_caller(text) {
        return Some(Kind::CalledByOtherCluster);
    }
    if text.strip_prefix("not serving: ").is_some_and(begins_with_caller) {
        return Some(Kind::BlockedByOtherCluster);
    }

    let row = CATALOGUE.iter().find(|row| has_opening(text, row.opening))?;
    Some(row.kind)
}

/// Whether a text begins by describing a node of another cluster, whose name is in quotes.
fn begins_with_caller(text: &str) -> bool {
    let callers = ["the member \"", "the node \"", "the restored node \""];
    callers.iter().any(|caller| text.starts_with(caller))
}

fn has_opening(text: &str, opening: &str) -> bool {
    let mut words = text.split(' ');
    let is_next = |expected: &str| {
        let Some(word) = words.next() else { return false };
        match expected.split_once('{') {
            Some((before_value, _)) => word.starts_with(before_value),
            None => word == expected || word.strip_suffix([',', ':']) == Some(expected),
        }
    };
    !opening.is_empty() && opening.split(' ').all(is_next)
}

/// The settings that all shards have to share. A [`Report`](super::shards::Report) has them as a
/// sentence, which `cachecli` of version 0.3 compares as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms<'a> {
    /// The cluster format, as in "format 5".
    pub format: &'a str,
    /// The name of the eviction policy.
    pub policy: &'a str,
    /// Whether a node needs a password to join.
    pub has_password: bool,
    /// Whether nodes must use TLS with each other.
    pub requires_tls: bool,
}

impl<'a> Terms<'a> {
    /// Parses the sentence of a report.
    pub fn read(sentence: &'a str) -> Self {
        let mut parts = sentence.split(", ");
        Self {
            format: parts.next().unwrap_or_default(),
            policy: parts.next().unwrap_or_default(),
            has_password: parts.next() == Some("a password"),
            requires_tls: parts.next() == Some("TLS between nodes required"),
        }
    }
}

impl Display for Terms<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { format, policy, .. } = self;
        let password = if self.has_password { "a" } else { "no" };
        let tls = if self.requires_tls { "required" } else { "not required" };
        write!(f, "{format}, {policy}, {password} password, TLS between nodes {tls}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_read_beside_a_cause_or_an_address() {
        let cause = "(there is no majority, because b can't be reached)";
        assert_eq!(reason(&format!("{OUTCOME_UNKNOWN} {cause}")), Some(Reason::OutcomeUnknown));
        assert_eq!(reason(&format!("{NO_LEADER} {cause}")), None);
    }

    #[test]
    fn a_reply_has_a_reason_only_with_the_right_kind() {
        let reason_with = |kind| Reply::Error(kind, ELSEWHERE.to_owned()).reason();
        assert_eq!(reason_with(ErrorKind::Busy), Some(Reason::Elsewhere));
        assert_eq!(reason_with(ErrorKind::Refused), None);
        assert_eq!(Reply::Done.reason(), None);
    }
}
