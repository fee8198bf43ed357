//! What applied entries have done, for the clients that wait for it.
//!
//! Events are no part of the replicated state. A node records them only while it has a listener, and
//! passes them on once their entry is finished.

use bytes::Bytes;

use super::key::Key;

/// Something that has happened in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A key was written or removed, or has a new deadline.
    Changed(Key),
    /// One database was cleared, or all.
    Flushed(Option<u8>),
    /// A message for the subscribers of this node.
    Message {
        /// The name of the channel.
        channel: Bytes,
        /// The content.
        payload: Bytes,
        /// Whether the channel is a shard channel.
        is_shard: bool,
    },
    /// A snapshot has replaced the state, so the events of some entries are missing.
    Gap,
}

/// The recorded events, or `None` without a listener.
#[derive(Debug, Default)]
pub struct Events(pub Option<Vec<Event>>);

impl Events {
    /// Records an event if there is a listener.
    #[inline]
    pub fn emit(&mut self, event: impl FnOnce() -> Event) {
        if let Some(events) = &mut self.0 {
            events.push(event());
        }
    }

    /// The number of recorded events.
    pub fn count(&self) -> usize {
        self.0.as_ref().map_or(0, Vec::len)
    }
}
