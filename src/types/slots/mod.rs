//! The slots into which Redis Cluster divides all keys, and the map that gives them to the shards.
//!
//! `request::shards` exports these types for `cachecli`.

mod map;
mod set;
mod shard_state;

pub use map::{MAX_SHARDS, Map, Move, Node, Shard, ShardId, Stage};
pub use set::{SLOTS, Slots, slot_of};
pub use shard_state::{Fence, Hold, Marks, ShardState, WitnessView};
