//! The limits on the memory, work and time that clients may demand.

use std::time::Duration;

use crate::protocol;

/// Limits for each client, and for all clients together.
#[derive(Debug, Clone)]
pub struct ClientLimits {
    /// The maximum sizes of requests and replies.
    pub protocol: protocol::Limits,
    /// Maximum number of connections. A further one is closed at once.
    pub connections: usize,
    /// Unanswered requests at which a connection isn't read any more.
    pub pipeline_requests: usize,
    /// Bytes of unread replies at which a connection isn't read any more. Further replies wait
    /// without being encoded.
    pub output_pause_bytes: usize,
    /// Bytes of unread replies at which a connection is closed. This has to be larger than the
    /// largest reply.
    pub output_limit_bytes: usize,
    /// Bytes of incomplete requests and unread replies of all connections together. A connection
    /// that grows beyond this total is closed.
    pub buffers_total_bytes: usize,
    /// Work for clients between two turns, in decoded commands. A kilobyte read or written counts
    /// as much as a command, and so does a microsecond of encoding.
    pub work_per_turn: usize,
    /// Maximum time in which a client reads nothing of its replies.
    pub slow_reader_timeout: Duration,
    /// Maximum time until a request that has begun to arrive is complete.
    pub partial_request_timeout: Duration,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            protocol: protocol::Limits::default(),
            connections: 10_000,
            pipeline_requests: 1024,
            output_pause_bytes: 1 << 20,
            output_limit_bytes: 128 << 20,
            buffers_total_bytes: 512 << 20,
            work_per_turn: 8192,
            slow_reader_timeout: Duration::from_secs(60),
            partial_request_timeout: Duration::from_secs(30),
        }
    }
}
