//! What a shard does with whole slots: it chooses those of a move, copies them, and lists their keys.

use std::time::Duration;

use bytes::Bytes;

use crate::fsm::sharding::moves::Departure;
use crate::replica::group::Group;
use crate::replica::shards::errors::{ShardResult, refused};
use crate::replica::shards::health::Members;
use crate::replica::shards::task::{TaskContext, run_call};
use crate::request::shards::{
    Change, MAX_SLOT_BYTES, MOVE_BYTES, Move, Order, ShardId, Slots, Stage, Survey,
};
use crate::request::{Reply, Value};
use crate::types::hidden::scripts;

/// The most memory that a list of the names in a slot may take.
const MAX_LISTED_BYTES: usize = 16 << 20;

/// The number of steps of a scan in one turn.
const STEPS_PER_TURN: usize = 16;

const IMPORTING: &str = "an import is unfinished";
const FENCED: &str =
    "the source shard was rolled back to an old copy: run `cachecli shards relink`";

/// Chooses the slots for a move, unless all shards that may become its target have a lower format.
pub async fn pick(cx: &TaskContext, count: u32) -> ShardResult<(Slots, u64)> {
    let map = cx.shard_state().map.clone();
    let mut refusal = None;
    for (target, _) in map.excesses().filter(|&(_, excess)| excess < 0) {
        if cx.net().is_down(target.id) {
            continue;
        }
        refusal = refusal_for_format(cx, target.id).await.unwrap_or_default();
        if refusal.is_none() {
            break;
        }
    }

    if let Some(refusal) = refusal {
        return Err(refusal);
    }
    cx.look(move |group| choose(group, count)).await
}

/// The error if a shard has a lower format than this one, so that it could misread the values.
async fn refusal_for_format(cx: &TaskContext, target: ShardId) -> ShardResult<Option<Reply>> {
    let own = cx.look(|group| group.fsm().format()).await;
    let known = cx.net().format_of(target);
    if known.is_some_and(|known| known >= own) {
        return Ok(None);
    }

    let (Survey { format, .. }, _): (Survey, Members) =
        cx.order(target, Order::Survey(cx.own())).await?;
    let reason =
        || format!("the source has {own}, and a target only {format}: run `cachecli upgrade`");
    Ok((format < own).then(|| refused(reason())))
}

/// Chooses at most `count` slots, from the highest one downwards. Returns them with their size.
fn choose(group: &Group, count: u32) -> ShardResult<(Slots, u64)> {
    let fsm = group.fsm();
    let own = fsm.shard_state().ok_or_else(|| refused("this cluster is not a shard"))?;
    if fsm.is_importing() {
        return Err(refused(IMPORTING));
    }
    if own.marks.doubt.is_some() {
        return Err(refused(FENCED));
    }

    let is_forced = own.map.get(own.id).is_some_and(|listed| listed.stage == Stage::Forced);
    let mut chosen = Slots::default();
    let mut chosen_bytes = 0;
    for slot in own.slots.iter().rev() {
        let bytes = fsm.size_of_slot(slot).memory_bytes;
        let is_full = chosen_bytes + bytes > MOVE_BYTES || chosen.count() >= count as usize;
        if is_full && !chosen.is_empty() {
            break;
        }
        // The requests for a slot wait while it moves, so a large one would be an outage.
        if bytes <= MAX_SLOT_BYTES || is_forced {
            chosen = chosen.with(&Slots::of(slot..slot + 1));
            chosen_bytes += bytes;
        }
    }

    if chosen.is_empty() {
        return Err(refused(
            "each of its slots has more than 64 MiB: `shards remove --force` moves those too",
        ));
    }
    Ok((chosen, chosen_bytes))
}

/// The open move with this id. A node that is loading a snapshot has none.
fn open_move(group: &Group, id: u64) -> ShardResult<Move> {
    let not_open = || refused("the move isn't open at its source");
    let own = group.fsm().shard_state().filter(|_| group.serves()).ok_or_else(not_open)?;
    let open = own.map.open_move().filter(|open| open.id == id).ok_or_else(not_open)?;
    if group.fsm().is_importing() {
        return Err(refused(IMPORTING));
    }
    // It may lack the keys of these slots, or have old ones.
    if own.marks.doubt.is_some() {
        return Err(refused(FENCED));
    }
    Ok(open.clone())
}

/// Writes the slots of a move, which have this size, to the log of its target. Any failure ends the
/// move permanently.
pub async fn copy(cx: &TaskContext, id: u64, bytes: u64) -> ShardResult<()> {
    let target = cx.look(move |group| open_move(group, id)).await?.target;
    if let Some(refusal) = refusal_for_format(cx, target).await? {
        return Err(refusal);
    }

    // A shard gets the stored scripts with its first slots. Later ones reach all shards as they arrive.
    if cx.shard_state().map.slots_of(target).is_empty() {
        let stored = cx.look(|group| group.fsm().hidden_rows(scripts::HIDDEN[0])).await;
        for call in scripts::copies(&stored) {
            cx.send(target, run_call(call)).await?;
        }
    }

    let mut departure = Departure::default();
    for number in 0.. {
        let encode_next = move |group: &Group| {
            let open = open_move(group, id)?;
            let piece = departure.next_piece(group.fsm(), &open.slots);
            ShardResult::Ok((piece, departure))
        };
        let (piece, advanced) = cx.look(encode_next).await?;
        let Some(records) = piece else { break };
        departure = advanced;

        // The target makes room for the whole move before it takes the first piece.
        let growth_bytes = if number == 0 { bytes } else { 0 };
        cx.order::<()>(target, Change::Piece { id, number, growth_bytes, records }).await?;
    }
    Ok(())
}

/// The number of keys that this shard stores in a slot.
pub fn count_keys(group: &Group, slot: usize) -> u64 {
    group.fsm().size_of_slot(slot).keys
}

/// Returns the names of at most `count` keys that this shard stores in a slot.
pub async fn list_keys(cx: &TaskContext, slot: usize, count: u64) -> ShardResult<Vec<Value>> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut names = Vec::new();
    let mut name_bytes = 0;
    let mut cursor = Some(0);
    while names.len() < count
        && let Some(start) = cursor
    {
        let (found, next) = cx.look(move |group| scan_slot(group, slot, start)).await;
        for name in found.into_iter().take(count - names.len()) {
            name_bytes += size_of::<Value>() + name.len();
            names.push(Value::Bytes(name));
        }
        if name_bytes > MAX_LISTED_BYTES {
            return Err(refused("the names exceed 16 MiB: ask for fewer, or use SCAN"));
        }

        cursor = next;
        cx.sleep(Duration::ZERO).await;
    }
    Ok(names)
}

/// Returns the names that one turn finds, and the cursor for the next turn if there may be more.
fn scan_slot(group: &Group, slot: usize, mut cursor: u64) -> (Vec<Bytes>, Option<u64>) {
    let slots = Slots::of(slot..slot + 1);
    let mut names = Vec::new();
    for _ in 0..STEPS_PER_TURN {
        let has_more =
            group.fsm().visit(&slots, &mut cursor, |item| names.push(item.name().to_vec().into()));
        if !has_more {
            return (names, None);
        }
    }
    (names, Some(cursor))
}
