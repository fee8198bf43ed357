//! What travels between shards. The group only lends these types to its inputs and effects.

use super::pushes::SharedPush;
use super::requests::ticket::Ticket;
use crate::acl::AuthContext;
use crate::request::shards::{ShardId, WitnessView};
use crate::request::{Reply, Request};
use crate::types::Unblock;
use crate::util::format::Format;

/// An event of a tunnel: a connection on which the *sending node* is a client of the *receiving
/// node*, which is in another shard. Events arrive in order and at most once, and none is lost
/// before its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tunnel {
    /// As an effect, the caller has to connect to this shard at this address. As an input, a node of
    /// this shard has connected.
    Open(ShardId, String),
    /// The connection has to end, or has ended.
    Closed,
    /// The other end is alive. With its first one, the receiving node says that it serves.
    Alive,
    /// The sending node has to stop sending, and to close the tunnel once it has all replies.
    Leaving,
    /// A request of one of the sending node's connections.
    Request(Ticket, Request, AuthContext),
    /// The blocking command of such a connection has to end.
    Unblock(u64, Unblock),
    /// Such a connection has ended, or has to.
    End(u64),
    /// The reply to a request.
    Reply(Ticket, Reply),
    /// Messages for subscribers.
    Push(SharedPush),
    /// This request waits until its client has taken the replies before it.
    Paused(Ticket),
    /// The client has taken them. Only a `Paused` is answered with this.
    Resume(Ticket),
    /// The other side's version reads this format. The caller tells the receiving node after
    /// `Open`, and the receiving node answers with its own.
    Reads(Format),
    /// The caller tells the sending node that the connection is established.
    Connected {
        /// Whether it is encrypted.
        has_tls: bool,
    },
    /// The caller tells the sending node that the receiving node has refused it. The value is the
    /// other shard's signed view of this shard.
    Dismissed(WitnessView),
}

/// The part that a node has in a tunnel. Each end numbers its tunnels itself: the router those that
/// it opens, and the caller those that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelEnd {
    /// The sending node, which has opened the tunnel.
    Guest = 0,
    /// The receiving node, which has accepted it.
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
