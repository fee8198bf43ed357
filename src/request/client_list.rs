//! The named connections of a node, which CLIENT LIST also shows on all other nodes.

use std::time::Duration;

use crate::util::encoding::{Malformed, Reader, wire_structs};

/// The time by which each connection in a list delays the next list, so that describing and sending
/// thousands of connections takes a small part of a node's time.
pub(crate) const PAUSE_PER_CLIENT: Duration = Duration::from_micros(500);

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
