//! What a connection with CLIENT TRACKING tells its node.

use std::collections::BTreeSet;

use bytes::Bytes;

pub use super::event::Writer;

/// The options that decide which invalidations a connection gets, and where.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mode {
    /// The connection that gets them instead.
    pub redirect: Option<u64>,
    /// The prefixes of BCAST. Without any, the keys that the connection has read are tracked.
    pub prefixes: BTreeSet<Bytes>,
    /// Whether its own writes are left out (NOLOOP).
    pub skips_own: bool,
}

/// A message from a connection to the router.
#[derive(Debug)]
pub enum Note {
    /// Tracking has these options now, or is off.
    Mode(Option<Mode>),
    /// The read with this number is about to begin. It has these keys, or too many to track.
    Read(u64, Option<Vec<Bytes>>),
    /// The reply that was just encoded has read these keys, but the read wasn't announced.
    Untracked(Vec<Bytes>),
    /// The replies to the reads up to this number are encoded.
    Replied(u64),
    /// The connection sends no more messages, although its socket is still open.
    Ended,
    /// The node tracks at most this many keys; 0 for any number.
    Limit(usize),
}

/// What a node tracks, for INFO and the metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tracked {
    /// Number of connections.
    pub clients: u64,
    /// Number of distinct keys.
    pub keys: u64,
    /// Number of pairs of a key and a connection.
    pub items: u64,
    /// Number of distinct prefixes.
    pub prefixes: u64,
}
