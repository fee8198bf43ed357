//! The messages that a turn has for clients.

use std::sync::Arc;

use bytes::Bytes;

use crate::request::event::Push;
use crate::request::shards::Slots;

/// A [`Push`] whose bytes may end with a part that it shares with others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedPush {
    /// The numbers of the connections that get it.
    pub to: Arc<[u64]>,
    /// The first bytes for those that speak RESP2, if they get any.
    pub resp2: Bytes,
    /// The first bytes for those that speak RESP3.
    pub resp3: Bytes,
    /// The bytes that follow either of these, unless that is empty. All pushes of a large message
    /// share them, whatever their pattern and their protocol.
    pub tail: Bytes,
    /// The request whose change of subscriptions has taken effect at this place among the messages.
    pub confirms: Option<u64>,
    /// The request whose reply must not be sent before this push; 0 stands for all requests that
    /// have no reply yet. Without one, the push follows the replies to all requests so far.
    pub precedes: Option<u64>,
    /// The slots that have left this shard. The receivers speak Redis Cluster, and lose their
    /// subscriptions to the shard channels of these slots.
    pub lost_slots: Slots,
}

impl SharedPush {
    /// The whole bytes for a connection that speaks RESP3, or RESP2. This copies the tail.
    pub fn joined(&self, is_resp3: bool) -> Bytes {
        let head = if is_resp3 { &self.resp3 } else { &self.resp2 };
        if head.is_empty() || self.tail.is_empty() {
            return head.clone();
        }
        [&head[..], &self.tail].concat().into()
    }
}

impl From<&SharedPush> for Push {
    fn from(push: &SharedPush) -> Self {
        let resp2 = push.joined(false);
        let resp3 = push.joined(true);
        Self { to: push.to.clone(), resp2, resp3, confirms: push.confirms }
    }
}

impl From<Push> for SharedPush {
    fn from(Push { to, resp2, resp3, confirms }: Push) -> Self {
        Self { to, resp2, resp3, confirms, ..Self::default() }
    }
}
