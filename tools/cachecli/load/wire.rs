//! The interface to a protocol: how to write requests, and where a reply ends.

/// A reply. It borrows from the buffer that it was received in.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// A write or a command that sets the connection up succeeded.
    Done,
    /// The value that a read returned.
    Value(&'a [u8]),
    /// The key of a read is missing.
    Missing,
    /// The request failed: a short name for statistics, and a sentence for people.
    Failed { kind: &'a str, message: &'a str },
}

/// A protocol whose replies arrive in the order of the requests.
pub trait Wire {
    /// Appends the commands that set a connection up. Returns the number of their replies.
    fn put_setup(&self, _output: &mut Vec<u8>) -> usize {
        0
    }

    /// Whether a run begins only when those commands are answered. Its time then excludes the TLS
    /// handshakes.
    fn is_setup_awaited(&self) -> bool {
        false
    }

    /// Appends a request that reads a key.
    fn put_get(&self, key: &[u8], output: &mut Vec<u8>);

    /// Appends a request that writes a key.
    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>);

    /// Returns the first reply and its length in bytes, or `None` while it is incomplete.
    ///
    /// # Errors
    ///
    /// If the bytes are no reply of this protocol. The connection can't be used any more.
    fn parse<'a>(&self, reads: bool, input: &'a [u8])
    -> Result<Option<(Reply<'a>, usize)>, String>;
}

/// Returns a message as text, even if it is damaged.
pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or("(not UTF-8)")
}
