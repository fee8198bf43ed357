//! Predicts whether each shard has room for the keys that a new map will move to it.

use std::collections::BTreeMap;

use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{MAX_SLOT_BYTES, Map, ShardId, Stage};

use super::refused;
use super::touched::Touched;
use crate::commands::Failure;
use crate::output::size;

/// Refuses a map if a shard would exceed its limit, or couldn't get rid of a slot. `shards` has all that
/// lose or gain slots.
pub fn check(shards: &Touched, map: &Map) -> Result<(), Failure> {
    for source in map.shards.iter().filter(|shard| shard.stage == Stage::Leaving) {
        let sizes = shards.get(&source.id).map(Candidate::details);
        let mut sizes = sizes.iter().flat_map(|details| &details.sizes);
        if let Some(slot) = sizes.position(|size| size.memory_bytes > MAX_SLOT_BYTES) {
            return Err(refused(format!(
                "slot {slot} of shard {} has more than {}: add --force, with which its clients wait \
                 while it moves",
                source.name,
                size(MAX_SLOT_BYTES)
            )));
        }
    }

    let bytes_of = |source, slot| shards.get(&source).map_or(0, |source| slot_bytes(source, slot));
    for (target, arriving) in arrivals(map, bytes_of) {
        let Some(target) = shards.get(&target) else { continue };
        let present = target.report().memory_bytes;
        let limit = target.report().limit_bytes;
        let needed = present.saturating_add(arriving);
        if needed > limit {
            return Err(refused(format!(
                "the keys don't fit: shard {} would need {}, and its limit is {}. Raise its \
                 maxmemory, or add --force, with which it evicts keys or stops the moves",
                target.name(),
                size(needed),
                size(limit),
            )));
        }
    }
    Ok(())
}

fn slot_bytes(source: &Candidate, slot: usize) -> u64 {
    let size = source.details().sizes.get(slot);
    size.map_or(0, |size| size.memory_bytes)
}

/// Returns the bytes that each target will get. Like the coordinator, this takes the highest slots of
/// each source that aren't too large to move, and fills the targets in their order.
fn arrivals(map: &Map, bytes_of: impl Fn(ShardId, usize) -> u64) -> BTreeMap<ShardId, u64> {
    let departures = map.excesses().flat_map(|(source, excess)| {
        let sizes = source.slots.iter().rev().map(|slot| bytes_of(source.id, slot));
        let movable =
            sizes.filter(|&bytes| bytes <= MAX_SLOT_BYTES || source.stage == Stage::Forced);
        movable.take(excess.max(0).unsigned_abs())
    });
    let vacancies = map
        .excesses()
        .flat_map(|(target, excess)| std::iter::repeat_n(target.id, excess.min(0).unsigned_abs()));

    let mut arrivals = BTreeMap::<ShardId, u64>::new();
    for (target, bytes) in vacancies.zip(departures) {
        let sum = arrivals.entry(target).or_default();
        *sum = sum.saturating_add(bytes);
    }
    arrivals
}

#[cfg(test)]
mod tests {
    use raftcache::request::shards::{SLOTS, Shard, Slots};

    use super::*;

    #[test]
    fn the_highest_slots_go_to_the_earliest_target() {
        let shard = |id, slots| Shard { id, slots, ..Shard::default() };
        let shards =
            vec![shard(1, Slots::all()), shard(2, Slots::default()), shard(3, Slots::default())];
        let mut map = Map { shards, ..Map::default() };
        let only_the_last = |_, slot| u64::from(slot == SLOTS - 1);
        assert_eq!(arrivals(&map, only_the_last), [(2, 1), (3, 0)].into());

        map.shards = vec![shard(1, Slots::of(0..100)), shard(2, Slots::of(100..SLOTS))];
        map.shards[1].stage = Stage::Leaving;
        assert_eq!(arrivals(&map, |_, _| 2), [(1, 2 * (SLOTS as u64 - 100))].into());
    }

    #[test]
    fn a_slot_that_is_too_large_to_move_needs_room_only_if_its_shard_is_removed_by_force() {
        let shard = |id, slots| Shard { id, slots, ..Shard::default() };
        let shards = vec![shard(1, Slots::default()), shard(2, Slots::all())];
        let mut map = Map { shards, ..Map::default() };
        let bytes_of = |_, slot| if slot == SLOTS - 1 { MAX_SLOT_BYTES + 1 } else { 1 };
        assert_eq!(arrivals(&map, bytes_of), [(1, SLOTS as u64 / 2)].into());

        map.shards[1].stage = Stage::Forced;
        assert_eq!(arrivals(&map, bytes_of), [(1, MAX_SLOT_BYTES + SLOTS as u64)].into());
    }
}
