//! The named connections of a node, which CLIENT LIST also shows on the other members.

use crate::encoding::{Malformed, Reader, wire_structs};

/// A connection that has a name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedClient {
    /// The number of the connection.
    pub id: u64,
    /// Whether it has a subscription.
    pub is_subscriber: bool,
    /// Its line in CLIENT LIST.
    pub line: String,
}

/// The named connections of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientList {
    /// The time for which the list is shown, unless a newer one comes.
    pub valid_ms: u32,
    /// The connections.
    pub clients: Vec<NamedClient>,
}

wire_structs! {
    NamedClient { id, is_subscriber, line }
    ClientList { valid_ms, clients }
}
