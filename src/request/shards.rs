//! What shards and `cachecli shards` ask of a node. This is not a stable API.

#[cfg(feature = "server")]
pub(crate) mod dedup;
mod facts;
pub(crate) mod moved;
mod place;
pub mod relink;

use bytes::Bytes;

pub use facts::{Details, Health, Overview, Room, Settings, SlotSize, Survey};
#[cfg(feature = "server")]
pub(crate) use place::Place;

use super::client_command::ClientCommand;
use super::{Answer, ErrorKind, Reply, Request, Value};
pub use crate::types::slots::{
    Fence, Hold, MAX_SHARDS, Map, Marks, Move, Node, SLOTS, Shard, ShardId, ShardState, Slots,
    Stage, WitnessView, slot_of,
};
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_structs};

/// The name of the first shard.
pub const FIRST_NAME: &str = "first";

/// The reason with which a shard refuses data that it doesn't serve at the moment.
pub const ELSEWHERE: &str = "TRYAGAIN the slot is moving to another shard, not applied";

/// The reason why a request can't be atomic.
pub const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The reason with which a node refuses a request for another shard that it doesn't reach.
pub const UNREACHABLE: &str = "a shard doesn't serve, not applied: retry later";

/// The weight up to which slots share a move.
pub const MOVE_BYTES: u64 = 4 << 20;

/// The size of the largest slot that moves, unless its shard is removed by force.
pub const MAX_SLOT_BYTES: u64 = 64 << 20;

/// The log time for which moves wait after a [`Change::Hold`].
pub const HOLD_MS: u64 = 10_000;

/// The error with the reason [`ELSEWHERE`].
pub fn elsewhere() -> Reply {
    Reply::Error(ErrorKind::Busy, ELSEWHERE.to_owned())
}

/// A request about shards. Its result is encoded by [`answer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Puts a change into the log.
    Change(Change),
    /// Returns a linearizable [`Report`].
    Report,
    /// Returns the ids of the node and of its shard, and the map as the node knows it.
    Layout,
    /// Returns the [`Change::Common`] for the other shards.
    Common,
    /// Returns the user who has opened this session, if it exists.
    Owner(u64),
    /// Chooses at most this many slots for a move, and returns them with their size in bytes.
    Pick(u32),
    /// Copies the slots of the open move with this id and size to its target.
    Copy(u64, u64),
    /// Returns the node's [`Overview`].
    Overview,
    /// Returns linearizable [`Details`].
    Details,
    /// Ends once the first shard has published the messages that are in the outbox now.
    Relayed,
    /// Has the first shard apply a [`Change::Hold`], and waits for the end of the present move.
    Hold(u64, bool),
    /// Returns the number of keys in a slot, as an integer.
    CountKeys(u32),
    /// Returns at most this many names of keys in a slot, as a list.
    Keys(u32, u64),
    /// Returns the named connections of the shard's node with this id, as far as they are known.
    Clients(u128),
    /// Returns the node's [`Overview`], with the read replicas behind the voters of each shard, and the
    /// states of the members.
    OverviewWithReplicas,
    /// Returns the node's [`Survey`] for the shard with this id, the read replicas, and the states of
    /// the members.
    Survey(ShardId),
    /// Has all other nodes execute a command that this node has executed, and returns their
    /// [`Tally`](super::client_command::Tally).
    ForClientsElsewhere(ClientCommand),
    /// Has all nodes of this shard execute a command, and returns their tally.
    ForClientsOfShard(ClientCommand),
    /// Returns the shard's [`Room`].
    Room,
}

/// An entry of the log that concerns shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Tells a cluster which shard it is, and which is the first.
    Link {
        /// The id of the cluster.
        id: ShardId,
        /// Its name, if it is being added, and otherwise nothing.
        name: String,
        /// The first shard.
        first: Shard,
        /// The sessions up to this id count as ended, if one of the two clusters was restored.
        horizon: u64,
    },
    /// Stores a newer map. In the first shard, it has to replace the given revision.
    Map(u64, Map),
    /// Stores the users, functions and hash secret that this first shard had at this index.
    Common(ShardId, u64, Bytes),
    /// Stores a part of the data of an open move.
    Piece {
        /// The id of the move.
        id: u64,
        /// The number of the piece, from 0.
        number: u32,
        /// The memory that has to be free for the whole move.
        growth_bytes: u64,
        /// The data.
        records: Bytes,
    },
    /// Opens the first shard's session with this id and user, unless it is known or has ended.
    Session(u64, u64),
    /// Stores a node's port for clients of Redis Cluster.
    Port(u128, u32),
    /// Fences the shard: it stops serving any slots that might no longer be its own, according to
    /// another shard's view of it.
    Doubt(WitnessView),
    /// Pauses the moves, or resumes them.
    Pause(bool),
    /// Begins or renews the hold of the tool with this number, or ends it.
    Hold(u64, bool),
    /// Opens the deduplication table with the first id, and seals the tables with the other ids.
    Receipts(u64, Vec<u64>),
}

/// The state of a shard, or of a cluster that may become one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Its present id, voters and keys, and the name in `--shard`.
    pub shard: Shard,
    /// What it has stored, if it was ever linked.
    pub standing: Option<ShardState>,
    /// The serial number of its last entry, which is no lower than the ids of its sessions.
    pub index: u64,
    /// The number of its keys.
    pub keys: u64,
    /// The size of its data set.
    pub memory_bytes: u64,
    /// The limit of that size.
    pub limit_bytes: u64,
    /// The settings that have to be equal in all shards, as text.
    pub settings: String,
    /// The hash of its users, functions and hash secret.
    pub common_hash: u64,
    /// Whether it has messages that the first shard has yet to publish.
    pub has_messages: bool,
}

impl Order {
    /// The size of its large parts.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Change(Change::Common(.., bytes) | Change::Piece { records: bytes, .. }) => {
                bytes.len()
            }
            _ => 0,
        }
    }

    /// Whether an administrator may give it. The others are for nodes.
    pub fn is_for_operators(&self) -> bool {
        matches!(
            self,
            Self::Report
                | Self::Details
                | Self::Room
                | Self::Common
                | Self::Change(Change::Link { .. } | Change::Map(..) | Change::Pause(_))
        )
    }
}

impl From<Order> for Request {
    fn from(order: Order) -> Self {
        Self::Shards(Box::new(order))
    }
}

impl From<Change> for Request {
    fn from(change: Change) -> Self {
        Order::Change(change).into()
    }
}

/// The reply with the result of an order.
pub fn answer(result: &impl Wire) -> Reply {
    Reply::Answers(vec![Answer::Value(Value::Bytes(result.encoded().into()))])
}

/// Reads the result in the last of these answers.
pub fn result_of<T: Wire>(answers: &[Answer]) -> Option<T> {
    let Answer::Value(Value::Bytes(bytes)) = answers.last()? else { return None };
    T::decode_all(bytes.clone()).ok()
}

wire_enum! { Order, "unknown order";
    0 (Order::Change(change)) change;
    1 (Order::Report);
    2 (Order::Layout);
    3 (Order::Common);
    4 (Order::Owner(session)) session;
    5 (Order::Pick(count)) count;
    6 (Order::Copy(id, bytes)) id, bytes;
    8 (Order::Overview);
    9 (Order::Details);
    10 (Order::Relayed);
    11 (Order::Hold(holder, is_on)) holder, is_on;
    12 (Order::CountKeys(slot)) slot;
    13 (Order::Keys(slot, count)) slot, count;
    14 (Order::Clients(node)) node;
    16 (Order::OverviewWithReplicas);
    17 (Order::Survey(asker)) asker;
    18 (Order::ForClientsElsewhere(command)) command;
    19 (Order::ForClientsOfShard(command)) command;
    20 (Order::Room);
}

wire_enum! { Change, "unknown change of a shard";
    0 (Change::Link { id, name, first, horizon }) id, name, first, horizon;
    1 (Change::Map(replaces, map)) replaces, map;
    2 (Change::Common(first, index, common)) first, index, common;
    3 (Change::Piece { id, number, growth_bytes, records }) id, number, growth_bytes, records;
    4 (Change::Session(id, owner)) id, owner;
    5 (Change::Port(node, port)) node, port;
    6 (Change::Doubt(testimony)) testimony;
    7 (Change::Pause(is_on)) is_on;
    8 (Change::Hold(holder, is_on)) holder, is_on;
    9 (Change::Receipts(opened, sealed)) opened, sealed;
}

wire_structs! {
    Report {
        shard, standing, index, keys, memory_bytes, limit_bytes, settings, common_hash, has_messages
    }
}
