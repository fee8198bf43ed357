//! The map: which shards exist, where their nodes are, and which slots each of them owns.

use bytes::Bytes;

use super::set::{SLOTS, Slots};
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_options, wire_structs};

/// The maximum number of shards.
pub const MAX_SHARDS: usize = 64;

/// A shard is known by the id of its cluster.
pub type ShardId = u128;

/// A member of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// Its incarnation.
    pub id: u128,
    /// Its address for other nodes.
    pub peer_address: String,
    /// Its address for clients.
    pub client_address: String,
    /// Its port for clients of Redis Cluster, or 0.
    pub cluster_port: u32,
}

/// The stages in the life of a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// It gets its share of the slots.
    #[default]
    Active,
    /// It gives up its slots.
    Leaving,
    /// It also gives up slots that are too large for a short move.
    Forced,
    /// It has nothing left, and is dropped from the map once it knows that.
    Gone,
}

/// A shard in the map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shard {
    /// The id of its cluster.
    pub id: ShardId,
    /// Its name, as operators see it.
    pub name: String,
    /// Its stage.
    pub stage: Stage,
    /// The slots that it owns.
    pub slots: Slots,
    /// Its voters, the last known leader first.
    pub nodes: Vec<Node>,
    /// The public keys that follow from its node keys, the newest last.
    pub keys: Vec<Bytes>,
    /// Whether all shards have these keys, so that an older one may be retired.
    pub keys_are_spread: bool,
}

/// A move of slots. Nodes hold back the requests for them while it is in the map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Move {
    /// The revision that has opened the move.
    pub id: u64,
    /// The shard that gives the slots.
    pub source: ShardId,
    /// The shard that gets them.
    pub target: ShardId,
    /// The slots.
    pub slots: Slots,
    /// The revision that has named their lasting owner, or 0 while the move is open.
    pub decided_at: u64,
}

/// The map. The log of the first shard decides it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Map {
    /// Counts the changes.
    pub revision: u64,
    /// The last revision that has changed the owner of a slot.
    pub moved_at: u64,
    /// All shards, beginning with the first.
    pub shards: Vec<Shard>,
    /// The present move.
    pub moving: Option<Move>,
    /// Every shard's new versions are above this one, which is set when they are relinked.
    pub least_version: u64,
    /// The reason why slots don't move, or nothing.
    pub problem: String,
}

impl Map {
    /// Finds a shard.
    pub fn get(&self, id: ShardId) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// The id of the first shard.
    pub fn first(&self) -> ShardId {
        self.shards.first().map_or(0, |shard| shard.id)
    }

    /// The shard that owns a slot.
    pub fn owner(&self, slot: usize) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.slots.has(slot))
    }

    /// The move whose data is being copied.
    pub fn open_move(&self) -> Option<&Move> {
        self.moving.as_ref().filter(|moving| moving.decided_at == 0)
    }

    /// The slots of a shard. One that isn't in the map has none.
    pub fn slots_of(&self, id: ShardId) -> Slots {
        self.get(id).map(|shard| shard.slots.clone()).unwrap_or_default()
    }

    /// Returns each shard with the number of slots that it has beyond its share, or lacks.
    pub fn excesses(&self) -> impl Iterator<Item = (&Shard, isize)> + Clone {
        let active = self.shards.iter().filter(|shard| shard.stage == Stage::Active).count();
        self.shards.iter().scan(0, move |rank, shard| {
            let mut share = 0;
            if shard.stage == Stage::Active {
                // The first active shards each get one slot of the remainder.
                share = SLOTS / active + usize::from(*rank < SLOTS % active);
                *rank += 1;
            }
            Some((shard, shard.slots.count() as isize - share as isize))
        })
    }

    /// Whether no slot has to move, and no shard to be dropped.
    pub fn is_balanced(&self) -> bool {
        let has_share =
            |(shard, excess): (&Shard, isize)| shard.stage == Stage::Active && excess == 0;
        self.moving.is_none() && self.excesses().all(has_share)
    }

    /// Whether each slot has one owner, and each shard an id and a name of its own.
    pub fn is_valid(&self) -> bool {
        if !(1..=MAX_SHARDS).contains(&self.shards.len()) || self.shards[0].stage != Stage::Active {
            return false;
        }
        if self.revision.max(self.least_version) >= 1 << 62 {
            return false;
        }

        let is_unique = |shard: &Shard| {
            let is_same = |other: &&Shard| other.id == shard.id || other.name == shard.name;
            self.shards.iter().filter(is_same).count() == 1
        };
        if !self.shards.iter().all(is_unique) {
            return false;
        }

        // If the sizes add up to all slots, and the union has them all, no slot has two owners.
        let sets = || self.shards.iter().map(|shard| &shard.slots);
        sets().map(Slots::count).sum::<usize>() == SLOTS
            && sets().fold(Slots::default(), |all, slots| all.with(slots)).count() == SLOTS
    }
}

wire_enum! { Stage, "unknown stage of a shard";
    0 (Stage::Active);
    1 (Stage::Leaving);
    2 (Stage::Forced);
    3 (Stage::Gone);
}

wire_options!(Move);

wire_structs! {
    Node { id, peer_address, client_address, cluster_port }
    Shard { id, name, stage, slots, nodes, keys, keys_are_spread }
    Move { id, source, target, slots, decided_at }
    Map { revision, moved_at, shards, moving, least_version, problem }
}
