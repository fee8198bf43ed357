//! Predicts whether each shard has room for the keys that a new map will move to it.

use std::collections::BTreeMap;

use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{MAX_SLOT_BYTES, Map, ShardId, Stage};

use super::contact::Contact;
use super::orders::client_of;
use super::refused;
use crate::args::Options;
use crate::commands::Failure;
use crate::output::size;

/// Refuses a map if a shard would exceed its limit, or couldn't get rid of a slot. A shard that doesn't
/// answer is left out, because no slot moves from it or to it.
pub async fn check(options: &Options, map: &Map) -> Result<(), Failure> {
    // Only the shards that will lose or gain slots are asked.
    let mut shards = BTreeMap::new();
    for (shard, _) in map.excesses().filter(|&(_, excess)| excess != 0) {
        if let Ok(contact) = Contact::new(options, client_of(options, shard)).await {
            shards.insert(shard.id, contact);
        }
    }

    for source in map.shards.iter().filter(|shard| shard.stage == Stage::Leaving) {
        let sizes = shards.get(&source.id).and_then(|contact| contact.details());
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

    let bytes_of =
        |source, slot| shards.get(&source).map_or(0, |contact| slot_bytes(contact, slot));
    for (target, arriving) in arrivals(map, bytes_of) {
        let Some(contact) = shards.get(&target) else { continue };
        let present = contact.report().memory_bytes;
        let limit = contact.report().limit_bytes;
        let needed = present.saturating_add(arriving);
        if needed > limit {
            return Err(refused(format!(
                "the keys don't fit: shard {} would need {}, and its limit is {}. Raise its \
                 maxmemory, or add --force, with which it evicts keys or stops the moves",
                contact.name(),
                size(needed),
                size(limit),
            )));
        }
    }
    Ok(())
}

/// The size of a slot. Version 0.3 doesn't tell it, so there it is the average.
fn slot_bytes(source: &Candidate, slot: usize) -> u64 {
    match source.details() {
        Some(details) => details.sizes.get(slot).map_or(0, |size| size.memory_bytes),
        None => source.report().memory_bytes.div_ceil(source.received().count().max(1) as u64),
    }
}

/// Returns the bytes that each target will get. Like the coordinator, this takes the highest slots of
/// each source, and fills the targets in their order.
fn arrivals(map: &Map, bytes_of: impl Fn(ShardId, usize) -> u64) -> BTreeMap<ShardId, u64> {
    let departures = map.excesses().flat_map(|(source, excess)| {
        let slots = source.slots.iter().rev().take(excess.max(0).unsigned_abs());
        slots.map(|slot| bytes_of(source.id, slot))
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
}
