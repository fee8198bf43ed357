//! What a node tells about its shard and about the others, beyond its report.

use crate::types::slots::{Map, ShardId, Slots, WitnessView};
use crate::util::encoding::{Malformed, Reader, Wire, wire_options, wire_structs};
use crate::util::format::Format;

/// The size of a slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlotSize {
    /// The number of its keys.
    pub keys: u64,
    /// Their weight.
    pub memory_bytes: u64,
}

/// The facts that `cachecli shards` needs before it changes anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Details {
    /// A number that all shards of a cluster have in common, and all that is restored from their
    /// backups. It follows from the hash secret, so it is 0 in a cluster that began with format 1.
    pub lineage: u64,
    /// The slots whose keys the shard has, including those of a move that has arrived completely.
    pub received: Slots,
    /// The size of each slot.
    pub sizes: Vec<SlotSize>,
    /// Whether the shard is fenced, because it has proof that it was replaced or rolled back.
    pub is_in_doubt: bool,
    /// Whether the operator has paused the moves.
    pub is_paused: bool,
    /// Whether a backup keeps the slots from moving.
    pub is_held: bool,
}

impl Details {
    /// The size of some slots together.
    pub fn size_of(&self, slots: &Slots) -> SlotSize {
        let mut sum = SlotSize::default();
        for size in slots.iter().filter_map(|slot| self.sizes.get(slot)) {
            sum.keys = sum.keys.saturating_add(size.keys);
            sum.memory_bytes = sum.memory_bytes.saturating_add(size.memory_bytes);
        }
        sum
    }
}

/// The sizes that [`Details`] and a report lack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Room {
    /// The weight of the data set.
    pub weight_bytes: u64,
    /// The limit for that weight.
    pub weight_limit_bytes: u64,
    /// The memory that each slot takes.
    pub charges: Vec<u64>,
}

/// The settings that each shard has for itself, and that should be the same in all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The value of `maxmemory-policy`.
    pub policy: String,
    /// The value of `notify-keyspace-events`.
    pub notified: String,
    /// The value of `notify-all-shards`.
    pub notifies_all_shards: bool,
}

/// The answer of a shard to a probe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// Its cluster format.
    pub format: Format,
    /// The number of its keys.
    pub keys: u64,
    /// The size of its data set.
    pub memory_bytes: u64,
    /// The limit of that size.
    pub limit_bytes: u64,
    /// Its settings, if it has told them.
    pub settings: Option<Settings>,
    /// Whether it is fenced, because it has proof that it was rolled back.
    pub is_in_doubt: bool,
    /// The slots that it should serve, and won't before `relink`.
    pub withheld: Slots,
    /// Its view of the shard that sent the probe, according to its map.
    pub testimony: WitnessView,
    /// Its nodes that have a list of named connections.
    pub listing_nodes: Vec<u128>,
    /// The time of the last backup that has ended in this shard, in milliseconds since 1970, or 0.
    pub last_backup_ms: u64,
}

/// What a node knows about a shard from its probes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The id of the shard.
    pub shard: ShardId,
    /// Whether none of its nodes has answered for the request timeout.
    pub is_down: bool,
    /// Whether the node has a tunnel to it with TLS, or belongs to it.
    pub has_tls: bool,
    /// Its last answer.
    pub survey: Option<Survey>,
}

/// Everything that a node knows about the shards, without asking any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Overview {
    /// The id of the node.
    pub node: u128,
    /// The id of its cluster.
    pub own: ShardId,
    /// Its map. The revision is 0 if the cluster never had shards.
    pub map: Map,
    /// The health of the shards that it has probed.
    pub health: Vec<Health>,
}

impl Overview {
    /// The health of a shard, once the node has probed it.
    pub fn health_of(&self, shard: ShardId) -> Option<&Health> {
        self.health.iter().find(|health| health.shard == shard)
    }

    /// Whether a shard doesn't answer this node.
    pub fn is_down(&self, shard: ShardId) -> bool {
        self.health_of(shard).is_some_and(|health| health.is_down)
    }

    /// Whether this node reaches a shard; `None` until its probes have shown that.
    pub fn reaches(&self, shard: ShardId) -> Option<bool> {
        let health = self.health_of(shard)?;
        if health.is_down {
            return Some(false);
        }
        health.survey.as_ref().map(|_| true)
    }

    /// The number of slots of a shard that the clients of this node can't use.
    pub fn failed_slots(&self, shard: ShardId) -> usize {
        self.health_of(shard).map_or(0, |health| health.failed_slots(&self.map))
    }
}

impl Health {
    /// Whether the shard is fenced, because it has proof that it was rolled back.
    pub fn is_in_doubt(&self) -> bool {
        self.survey.as_ref().is_some_and(|survey| survey.is_in_doubt)
    }

    /// The number of the shard's slots that the clients of the node can't use.
    pub fn failed_slots(&self, map: &Map) -> usize {
        let Some(shard) = map.get(self.shard) else { return 0 };
        match &self.survey {
            _ if self.is_down => shard.slots.count(),
            Some(survey) if !survey.withheld.is_empty() => {
                shard.slots.within(&survey.withheld).count()
            }
            _ => 0,
        }
    }
}

/// Any number is valid, because the other shard may have a newer format than this version reads.
impl Wire for Format {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.u8().map(Self)
    }
}

wire_options!(Settings Survey);

wire_structs! {
    SlotSize { keys, memory_bytes }
    Room { weight_bytes, weight_limit_bytes, charges }
    Details { lineage, received, sizes, is_in_doubt, is_paused, is_held }
    Settings { policy, notified, notifies_all_shards }
    Survey {
        format, keys, memory_bytes, limit_bytes, settings, is_in_doubt, withheld, testimony,
        listing_nodes, last_backup_ms
    }
    Health { shard, is_down, has_tls, survey }
    Overview { node, own, map, health }
}
