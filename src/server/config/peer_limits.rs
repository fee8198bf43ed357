//! The limits for the connections between nodes. They have no flags.

use std::time::Duration;

/// Limits for the connections between nodes.
#[derive(Debug, Clone)]
pub struct PeerLimits {
    /// Maximum size of a frame. The largest one is a reply.
    pub frame_bytes: usize,
    /// Bytes that may wait to be written to the urgent link of a node.
    pub urgent_queue_bytes: usize,
    /// Bytes that may wait to be written to the link for entries of a node. A single frame may
    /// exceed this.
    pub entries_queue_bytes: usize,
    /// The limit that replaces `entries_queue_bytes` for a reply to a forwarded request. Unlike an
    /// entry, such a reply can't be sent again later.
    pub replies_queue_bytes: usize,
    /// Maximum number of connections that other nodes have opened.
    pub incoming_connections: usize,
    /// Maximum number of silent connections, and of those in a handshake. A further one closes the
    /// oldest.
    pub unidentified_connections: usize,
    /// Bytes of incomplete frames on all connections together. A connection that grows beyond this
    /// total is closed.
    pub partial_frames_total_bytes: usize,
    /// Maximum time until a new connection has sent its hello.
    pub hello_timeout: Duration,
    /// Maximum time for each step of connecting a link. This and its two neighbours grow with the
    /// election timeout.
    pub dial_timeout: Duration,
    /// Maximum time for each step of finding out which node is at an address.
    pub probe_timeout: Duration,
    /// A connection that accepts no data for this time counts as broken.
    pub stall_timeout: Duration,
    /// Pause before the first new attempt to connect. It doubles with each further one.
    pub backoff_min: Duration,
    /// Maximum pause between two attempts to connect.
    pub backoff_max: Duration,
}

impl Default for PeerLimits {
    fn default() -> Self {
        Self {
            frame_bytes: 129 << 20,
            urgent_queue_bytes: 1 << 20,
            entries_queue_bytes: 64 << 20,
            replies_queue_bytes: 512 << 20,
            incoming_connections: 128,
            unidentified_connections: 64,
            partial_frames_total_bytes: 1 << 30,
            hello_timeout: Duration::from_secs(5),
            dial_timeout: Duration::from_secs(2),
            probe_timeout: Duration::from_secs(2),
            stall_timeout: Duration::from_secs(5),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
        }
    }
}
