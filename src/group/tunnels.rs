//! What travels between shards. The group only lends these types to its inputs and effects.

use super::pushes::SharedPush;
use super::requests::pending::Ticket;
use crate::acl::Claim;
use crate::request::shards::ShardId;
use crate::request::{Reply, Request};
use crate::types::Unblock;

/// An event of a tunnel: a connection on which a node, the *guest*, is a client of a node in another
/// shard, the *host*. Events arrive in order and at most once, and none is lost before its end.
///
/// The guest gives its tunnels even numbers. The caller gives odd ones to those that it accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tunnel {
    /// As an effect, the caller has to connect to this shard at this address. As an input, a node of
    /// this shard has connected.
    Open(ShardId, String),
    /// The connection has to end, or has ended.
    Closed,
    /// The sender lives. The host's first one says that it serves.
    Alive,
    /// The guest has to stop sending, and to close the tunnel once it has all replies.
    Leaving,
    /// A request of one of the guest's streams.
    Request(Ticket, Request, Claim),
    /// The blocking command of a stream has to end.
    Unblock(u64, Unblock),
    /// A stream has ended, or has to.
    End(u64),
    /// The reply to a request.
    Reply(Ticket, Reply),
    /// Messages for subscribers.
    Push(SharedPush),
    /// This request waits until its client has taken the replies before it. The caller answers this
    /// itself for a guest whose program doesn't read format 4.
    Paused(Ticket),
    /// The client has taken them. Only a `Paused` is answered with this.
    Resume(Ticket),
}
