//! What applied entries have done, for the clients that wait for it.
//!
//! Events are not part of the replicated state. A node records them only while it has a listener,
//! and passes them on once their entry is finished.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;

use super::key::Key;
use crate::types::slots::Slots;

/// Bytes of unsent pushed messages beyond which a connection is closed.
pub(crate) const MAX_PUSHED_BYTES: usize = 32 << 20;

/// Something that has happened in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An entry begins. It is recorded only while a new subscriber or a WATCH needs its index.
    Entry {
        /// Its index.
        index: u64,
        /// The time of its proposal by the leader's wall clock, in milliseconds since 1970.
        wall_ms: u64,
    },
    /// A key was written, or has a new expiry time.
    Changed(Key),
    /// A key was deleted or evicted, or was removed after it had expired.
    Removed(Key),
    /// The next changes are made by this client, or by none of this node.
    Writer(Option<Writer>),
    /// One database was cleared, or all.
    Flushed(Option<u8>),
    /// This shard has received slots. Their keys have no events of their own.
    SlotsArrived(Slots),
    /// A message for the subscribers of this node.
    Message {
        /// The name of the channel.
        channel: Bytes,
        /// The content.
        payload: Bytes,
        /// Whether the channel is a shard channel.
        is_shard: bool,
    },
    /// The subscriptions of a connection have changed.
    Subscriptions {
        /// The process instance that serves the connection.
        run: u64,
        /// The number of the change in that process instance.
        sequence: u64,
    },
    /// The leader has deleted the subscriptions of this process instance.
    RunEnded(u64),
    /// A snapshot has replaced the state, so the events of some entries are missing. It also counts
    /// as such a gap if the leader has deleted the subscriptions of this node's process instance.
    Gap,
    /// The node hasn't been able to follow the log for the request timeout.
    Stalled,
}

/// The client of an entry, if it may be one of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// A request of a client of this node.
    Request {
        /// The number of the connection.
        connection: u64,
        /// The number of the request in that connection.
        number: u64,
    },
    /// The id under which this node has forwarded the write.
    Forward(u64),
}

/// Encoded messages that clients get without a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Push {
    /// The numbers of the connections.
    pub to: Arc<[u64]>,
    /// The bytes for those that speak RESP2, if they get any.
    pub resp2: Bytes,
    /// The bytes for those that speak RESP3.
    pub resp3: Bytes,
    /// The request whose change of subscriptions has taken effect at this place among the messages.
    pub confirms: Option<u64>,
}

/// Appends a string to the bytes of a [`Push`].
pub(crate) fn put_bulk(buffer: &mut Vec<u8>, bytes: &[u8]) {
    let _ = write!(buffer, "${}\r\n", bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.extend_from_slice(b"\r\n");
}

/// The counts about the subscribers of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubscriberCounts {
    /// Number of connections with a subscription.
    pub clients: u64,
    /// Number of different channels.
    pub channels: u64,
    /// Number of different patterns.
    pub patterns: u64,
    /// Number of different shard channels.
    pub shard_channels: u64,
    /// Number of messages since the start, each counted once for each receiver.
    pub deliveries: u64,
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
