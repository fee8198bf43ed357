//! The limits on what a client may send and get, in every protocol.

/// The largest sizes of requests and replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The name of a key. A stored key has a lower limit.
    pub key_bytes: usize,
    /// A value.
    pub value_bytes: usize,
    /// The name or address of a node.
    pub name_bytes: usize,
    /// Number of commands in a batch, and of guards in a batch.
    pub batch_commands: usize,
    /// A whole request.
    pub request_bytes: usize,
    /// A whole reply. A larger one is replaced by an error.
    pub reply_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes: 16 << 20,
            value_bytes: 16 << 20,
            name_bytes: 1 << 10,
            batch_commands: 10_000,
            request_bytes: 32 << 20,
            reply_bytes: 64 << 20,
        }
    }
}
