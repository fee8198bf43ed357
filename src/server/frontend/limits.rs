//! The limits on the memory, work and time that clients may demand.

use std::time::Duration;

use crate::protocol::plain_lines::PlainLines;
use crate::protocol::{self, Protocol};
use crate::replica::group::requests::account::USUAL_BUDGET_BYTES;
use crate::request::max_answer_bytes;
use crate::util::format::Format;

/// Limits for each client, and for all clients together.
#[derive(Debug, Clone)]
pub struct ClientLimits {
    /// The maximum sizes of requests and replies.
    pub protocol: protocol::Limits,
    /// Number of threads that read and write the sockets, including the event loop's thread.
    pub io_threads: usize,
    /// The number of sockets from which these threads share them. For fewer, waking a thread takes
    /// longer than the system calls.
    pub pool_from_sockets: usize,
    /// Maximum number of connections. A further one gets an error, and is closed.
    pub connections: usize,
    /// Unanswered requests at which a connection's further requests have to wait.
    pub pipeline_requests: usize,
    /// Bytes of unread replies at which a connection's further requests have to wait, and further
    /// replies aren't encoded. If more bytes of requests wait, the replies may grow to that size.
    pub output_pause_bytes: usize,
    /// Bytes of unread replies at which a connection is closed.
    pub output_limit_bytes: usize,
    /// The largest budget for buffers, which holds the input, requests and replies of all connections.
    pub buffers_total_bytes: usize,
    /// The most that [`Self::buffers_per_client_bytes`] may be on this machine.
    pub headroom_share_bytes: usize,
    /// Work for clients between two turns, in decoded commands. A kilobyte read or written counts
    /// as much as a command, and so does a microsecond of encoding.
    pub work_per_turn: usize,
    /// Maximum time in which a client with unread replies neither reads nor sends. A client of RESP
    /// that has logged in may pause for longer, until its memory is needed.
    pub slow_reader_timeout: Duration,
    /// Maximum time in which nothing more of an incomplete request arrives. Such a client may pause
    /// for longer here too.
    pub partial_request_timeout: Duration,
    /// The time after which a connection without requests is closed; zero for never.
    pub idle_timeout: Duration,
    /// The idle time after which TCP keepalive checks that a client is still connected; zero for
    /// never.
    pub keepalive: Duration,
    /// The protocol of a connection whose plain lines are valid both in the text protocol and as
    /// inline commands of Redis.
    pub plain_lines: PlainLines,
    /// For how long such a connection has to be silent before its first write is executed.
    pub plain_lines_wait: Duration,
    /// Whether the sentinel port serves clients without a login.
    pub is_sentinel_open: bool,
}

impl ClientLimits {
    /// The limits for one protocol. RESP allows larger replies than the other protocols.
    pub fn of(&self, protocol: Protocol) -> protocol::Limits {
        match protocol {
            Protocol::Resp => {
                protocol::Limits { reply_bytes: max_answer_bytes(Format::NEWEST), ..self.protocol }
            }
            _ => self.protocol,
        }
    }

    /// Takes the hard limit of `client-output-buffer-limit`. It can only lower the default, which 0
    /// stands for.
    pub(crate) fn set_output_limit(&mut self, bytes: usize) {
        let most_bytes = Self::default().output_limit_bytes;
        self.output_limit_bytes = if bytes == 0 { most_bytes } else { bytes.min(most_bytes) };
    }

    /// Bytes up to which a connection is read although its requests have to wait, because it
    /// doesn't read its replies.
    pub fn buffers_per_client_bytes(&self) -> usize {
        self.headroom_share_bytes.min(self.buffers_total_bytes / 8)
    }
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            protocol: protocol::Limits::default(),
            io_threads: 1,
            pool_from_sockets: 16,
            connections: 10_000,
            pipeline_requests: 1024,
            output_pause_bytes: 1 << 20,
            output_limit_bytes: 256 << 20,
            buffers_total_bytes: USUAL_BUDGET_BYTES,
            headroom_share_bytes: usize::MAX,
            work_per_turn: 8192,
            slow_reader_timeout: Duration::from_secs(60),
            partial_request_timeout: Duration::from_secs(30),
            idle_timeout: Duration::ZERO,
            keepalive: Duration::from_secs(300),
            plain_lines: PlainLines::default(),
            plain_lines_wait: Duration::from_millis(10),
            is_sentinel_open: false,
        }
    }
}
