//! Tickets, which identify requests, and the ranges of their numbers.
//!
//! Every request belongs to a connection. Requests that come from no socket of this node get a
//! connection number from a range of their own, so that one table can hold them all.
//!
//! | connection numbers | source |
//! |---|---|
//! | from 0 | a client of this node |
//! | from 2⁶⁰ | the sharding layer: one of its tasks, or a client of another shard |
//! | from 2⁶² | this node itself, with one number for each purpose |
//! | from 2⁶³ | a client of another node of this cluster |

const FIRST_OF_NODE: u64 = 1 << 62;
const FIRST_OF_PEERS: u64 = 1 << 63;

/// Identifies a request: the connection that sent it, and its number on that connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// The number of the connection on this node.
    pub connection: u64,
    /// Counts the requests of the connection upwards.
    pub number: u64,
}

/// The sender of the requests of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestSource {
    /// A client of this node.
    Client,
    /// The sharding layer, for one of its tasks or for a client of another shard.
    Shard,
    /// The empty reads by which this node catches up for its clients.
    CatchUp,
    /// The tasks of the server, and the changes that the router asks for by itself.
    Node,
    /// The changes of this node's subscriptions.
    Subscriptions,
    /// The empty writes by which this node settles unknown outcomes.
    Settling,
    /// Another node, which forwards the requests of one of its connections.
    Peer,
}

impl Ticket {
    /// The connection of the reads by which a node catches up for its clients.
    pub const CATCH_UP: u64 = FIRST_OF_NODE;
    /// The connection of the requests that the tasks of the server make.
    pub const OWN: u64 = FIRST_OF_NODE + 1;
    /// The connection of [`RequestSource::Settling`].
    pub(crate) const SETTLING: u64 = FIRST_OF_NODE + 2;
    /// The connection of [`RequestSource::Subscriptions`].
    pub(crate) const SUBSCRIPTIONS: u64 = FIRST_OF_NODE + 3;
    /// The connection of the changes that the router asks for by itself.
    pub(crate) const OWN_CHANGES: u64 = FIRST_OF_NODE + 4;

    /// The sharding layer numbers its connections and its requests from here on.
    pub(crate) const FIRST_OF_SHARDS: u64 = 1 << 60;
    /// The tasks of the server number their requests from here on. A catch-up for a client has the
    /// number of that client's connection, which is lower.
    pub(crate) const FIRST_OWN_NUMBER: u64 = FIRST_OF_NODE;
    /// The router numbers its own changes from here on, which no task of the server reaches.
    pub(crate) const FIRST_NUMBER_OF_OWN_CHANGES: u64 = Self::FIRST_OWN_NUMBER + (1 << 61);

    /// The sender of the request.
    #[inline]
    pub(crate) fn source(self) -> RequestSource {
        RequestSource::of(self.connection)
    }

    /// Whether the sharding layer has given the request its number.
    pub(crate) fn is_numbered_by_shards(self) -> bool {
        self.number >= Self::FIRST_OF_SHARDS
    }

    /// Whether a task of the server waits for the reply.
    pub(crate) fn is_of_server(self) -> bool {
        matches!(self.source(), RequestSource::Node | RequestSource::CatchUp)
            && self.number > Self::FIRST_OWN_NUMBER
    }

    /// The number that stands for a connection of another node, given a hash of both.
    pub(crate) fn connection_of_peer(hash: u64) -> u64 {
        hash | FIRST_OF_PEERS
    }
}

impl RequestSource {
    /// The sender behind the number of a connection.
    #[inline]
    pub fn of(connection: u64) -> Self {
        match connection {
            ..Ticket::FIRST_OF_SHARDS => Self::Client,
            Ticket::FIRST_OF_SHARDS..FIRST_OF_NODE => Self::Shard,
            Ticket::CATCH_UP => Self::CatchUp,
            Ticket::SETTLING => Self::Settling,
            Ticket::SUBSCRIPTIONS => Self::Subscriptions,
            FIRST_OF_PEERS.. => Self::Peer,
            _ => Self::Node,
        }
    }

    /// Whether this node serves the client itself. Only such a connection has a window, and only
    /// its end is reported to the router.
    #[inline]
    pub fn is_own_client(self) -> bool {
        matches!(self, Self::Client | Self::Shard)
    }
}
