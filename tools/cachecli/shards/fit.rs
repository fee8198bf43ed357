//! Predicts whether each shard has room for the keys that a new map will move to it.

use std::collections::BTreeMap;

use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{MAX_SLOT_BYTES, MOVE_BYTES, Map, Order, Room, ShardId, Stage};

use super::contact::Contact;
use super::orders::{client_of, order};
use super::refused;
use super::touched::Touched;
use crate::args::Options;
use crate::commands::Failure;
use crate::output::size;

/// Refuses a map if a shard would exceed a limit, or couldn't get rid of a slot. `shards` has all that
/// lose or gain slots. Those in `known` may not be reachable at their addresses in the map.
pub async fn check(
    options: &Options,
    shards: &Touched,
    known: impl Iterator<Item = &mut Contact>,
    map: &Map,
) -> Result<(), Failure> {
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

    let mut known = BTreeMap::from_iter(known.map(|contact| (contact.id(), contact)));
    let mut rooms = BTreeMap::new();
    for (&id, shard) in shards {
        let client = match known.get_mut(&id) {
            Some(contact) => &mut contact.client,
            None => &mut client_of(options, &shard.shard()),
        };
        rooms.insert(id, order(client, Order::Room).await?);
    }

    let weight_of =
        |source, slot| shards.get(&source).map_or(0, |source| slot_weight(source, slot));
    let charge_of = |source, slot| {
        rooms.get(&source).and_then(|room: &Room| room.charges.get(slot).copied()).unwrap_or(0)
    };
    let weights = arrivals(map, weight_of, weight_of);
    let move_bytes = heaviest_move(shards, map);
    for (id, charge) in arrivals(map, weight_of, charge_of) {
        let Some(target) = shards.get(&id) else { continue };

        // The keys of a move are unpacked until all of them have arrived.
        let arriving = weights[&id].min(charge.saturating_add(move_bytes));
        let needed = target.report().memory_bytes.saturating_add(arriving);
        check_limit(target, "", needed, target.report().limit_bytes, "Raise its maxmemory")?;
    }
    for (id, arriving) in weights {
        let (Some(target), Some(room)) = (shards.get(&id), rooms.get(&id)) else { continue };
        let needed = room.weight_bytes.saturating_add(arriving);
        check_limit(
            target,
            "a weight of ",
            needed,
            room.weight_limit_bytes,
            "Enlarge its volumes",
        )?;
    }
    Ok(())
}

fn check_limit(
    target: &Candidate,
    measure: &str,
    needed_bytes: u64,
    limit_bytes: u64,
    advice: &str,
) -> Result<(), Failure> {
    if needed_bytes <= limit_bytes {
        return Ok(());
    }
    Err(refused(format!(
        "the keys don't fit: shard {} would need {measure}{}, and its limit is {}. {advice}, or add \
         --force, with which it evicts keys or stops the moves",
        target.name(),
        size(needed_bytes),
        size(limit_bytes),
    )))
}

/// An upper bound for the weight of one move.
fn heaviest_move(shards: &Touched, map: &Map) -> u64 {
    let sources = map.excesses().filter(|&(_, excess)| excess > 0);
    let sources = sources.filter_map(|(source, _)| shards.get(&source.id));
    let weights = sources.flat_map(|source| &source.details().sizes).map(|size| size.memory_bytes);
    weights.filter(|&bytes| bytes <= MAX_SLOT_BYTES).fold(MOVE_BYTES, u64::max)
}

fn slot_weight(source: &Candidate, slot: usize) -> u64 {
    let size = source.details().sizes.get(slot);
    size.map_or(0, |size| size.memory_bytes)
}

/// Returns the bytes that each target will get. Like the coordinator, this takes the highest slots of
/// each source that aren't too heavy to move, and fills the targets in their order.
fn arrivals(
    map: &Map,
    weight_of: impl Fn(ShardId, usize) -> u64,
    bytes_of: impl Fn(ShardId, usize) -> u64,
) -> BTreeMap<ShardId, u64> {
    let departures = map.excesses().flat_map(|(source, excess)| {
        let can_move = |&slot: &usize| {
            weight_of(source.id, slot) <= MAX_SLOT_BYTES || source.stage == Stage::Forced
        };
        let movable = source.slots.iter().rev().filter(can_move);
        movable.map(|slot| bytes_of(source.id, slot)).take(excess.max(0).unsigned_abs())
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
        assert_eq!(arrivals(&map, only_the_last, only_the_last), [(2, 1), (3, 0)].into());

        map.shards = vec![shard(1, Slots::of(0..100)), shard(2, Slots::of(100..SLOTS))];
        map.shards[1].stage = Stage::Leaving;
        assert_eq!(arrivals(&map, |_, _| 9, |_, _| 2), [(1, 2 * (SLOTS as u64 - 100))].into());
    }

    #[test]
    fn a_slot_that_is_too_large_to_move_needs_room_only_if_its_shard_is_removed_by_force() {
        let shard = |id, slots| Shard { id, slots, ..Shard::default() };
        let shards = vec![shard(1, Slots::default()), shard(2, Slots::all())];
        let mut map = Map { shards, ..Map::default() };
        let bytes_of = |_, slot| if slot == SLOTS - 1 { MAX_SLOT_BYTES + 1 } else { 1 };
        assert_eq!(arrivals(&map, bytes_of, bytes_of), [(1, SLOTS as u64 / 2)].into());

        map.shards[1].stage = Stage::Forced;
        assert_eq!(arrivals(&map, bytes_of, bytes_of), [(1, MAX_SLOT_BYTES + SLOTS as u64)].into());
    }
}
