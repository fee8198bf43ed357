//! What travels between shards. The group only lends these types to its inputs and effects.

use super::pushes::SharedPush;
use super::requests::ticket::Ticket;
use crate::acl::Claim;
use crate::format::Format;
use crate::request::shards::{ShardId, Testimony};
use crate::request::{Reply, Request};
use crate::types::Unblock;

/// An event of a tunnel: a connection on which a node, the *guest*, is a client of a node in another
/// shard, the *host*. Events arrive in order and at most once, and none is lost before its end.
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
    /// This request waits until its client has taken the replies before it. This needs a guest whose
    /// program reads format 4.
    Paused(Ticket),
    /// The client has taken them. Only a `Paused` is answered with this.
    Resume(Ticket),
    /// The other side's program reads this format. The caller tells the host after `Open`, and the
    /// host tells a guest that reads format 4. Without this, it is format 3.
    Reads(Format),
    /// The caller tells the guest that the connection stands.
    Connected {
        /// Whether it is encrypted.
        has_tls: bool,
    },
    /// The caller tells the guest that the host has refused it, with this signed testimony.
    Dismissed(Testimony),
}

/// The part that a node has in a tunnel. Each end numbers its tunnels itself: the replica those that
/// it opens, and the caller those that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelEnd {
    /// The node has opened the tunnel.
    Guest = 0,
    /// The node has accepted it.
    Host = 1,
}

impl TunnelEnd {
    /// Returns a number for a tunnel. The other end's numbers differ from it, whatever their serial.
    pub fn number(self, serial: u64) -> u64 {
        2 * serial + self as u64
    }

    /// The end that has chosen a number.
    pub fn of(number: u64) -> Self {
        if number % 2 == Self::Guest as u64 { Self::Guest } else { Self::Host }
    }
}
