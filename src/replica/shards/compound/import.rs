//! Divides the steps of `cachecli import` among the shards.
//!
//! Every shard takes every step, with its own commands, and stores the position. So a step that is
//! sent again runs only where it is missing. That holds because no slot moves during an import.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::replica::shards::errors::{ShardResult, refused, unknown};
use crate::replica::shards::task::{
    Target, TaskContext, answers_of, run_all, run_call, side_by_side,
};
use crate::request::shards::{CROSSSLOT, Details, Map, Order, Place, Report, ShardId};
use crate::request::{Answer, Batch, Call, Command, Reply, Value};
use crate::types::hidden::import::{MIXED, follows};

/// The reply of one shard to IMPORT STATE.
struct ImportState {
    position: Bytes,
    failures: i64,
}

/// The commands of a step that one shard gets.
#[derive(Default)]
struct ShardCommands {
    commands: Vec<Command>,
    /// For each of them, the place of the command in the client's batch that it comes from.
    places: Vec<usize>,
}

/// Returns the newest map, with only the shards that have slots. This node's own may be old.
async fn newest_map(cx: &TaskContext) -> ShardResult<Map> {
    let report: Report = cx.order(cx.first(), Order::Report).await?;
    let mut map = report.standing.unwrap_or_default().map;
    map.shards.retain(|shard| !shard.slots.is_empty());
    Ok(map)
}

/// Whether the operator has paused the moves, and the last one of this map has ended.
async fn is_paused(cx: &TaskContext, map: &Map) -> bool {
    let details = cx.order::<Details>(cx.first(), Order::Details).await;
    map.moving.is_none() && details.is_ok_and(|details| details.is_paused)
}

async fn state_of(cx: &TaskContext, shard: ShardId) -> ShardResult<ImportState> {
    let request = run_call(Call::internal([&b"import"[..], b"state"]));
    let mut answers = answers_of(cx.send(shard, request).await?)?;
    if let Some(Answer::Value(value)) = answers.pop()
        && let Ok(Value::List(list)) = value.unpacked()
        && let [Value::Bytes(position), Value::Integer(failures)] = &list[..]
    {
        return Ok(ImportState { position: position.clone(), failures: *failures });
    }
    Err(unknown())
}

/// Answers IMPORT STATE. If the positions differ, the import can only be ended.
pub async fn state(cx: &TaskContext) -> ShardResult {
    let map = newest_map(cx).await?;
    let states = side_by_side(map.shards.iter().map(|shard| state_of(cx, shard.id))).await;
    let states = states.into_iter().collect::<ShardResult<Vec<ImportState>>>()?;

    let position = match &states[..] {
        [first, rest @ ..] if rest.iter().all(|state| state.position == first.position) => {
            first.position.clone()
        }
        _ if states.iter().any(|state| follows(&state.position)) => {
            format!("follow {MIXED}").into()
        }
        _ => format!("copy {MIXED}").into(),
    };

    let failures = Value::Integer(states.iter().map(|state| state.failures).sum());
    Ok(Reply::Answers(vec![Answer::Value(Value::List(vec![Value::Bytes(position), failures]))]))
}

/// Runs a batch that begins with IMPORT STEP from the position `old`.
pub async fn step(cx: &TaskContext, batch: Batch, old: Bytes) -> ShardResult {
    let batch = cx.checked(batch).await?;
    let map = newest_map(cx).await?;
    if old.is_empty() && !cx.shard_state().map.is_balanced() && !is_paused(cx, &map).await {
        return Err(refused(
            "slots are moving: wait until `cachecli shards` shows them balanced, or run `cachecli \
             shards pause`",
        ));
    }

    let parts = divide(&batch, &map)?;
    let cx = &cx.as_node();
    let run = async |(&shard, part): (&ShardId, &ShardCommands)| {
        let mut commands = part.commands.clone();
        // An import whose shards have different positions is ended in each at its own.
        if old.ends_with(MIXED.as_bytes()) {
            let own = state_of(cx, shard).await?.position;
            commands = vec![Command::Call(Call::internal([&b"import"[..], b"step", &own, b""]))];
        }
        let send = async |shard| cx.send(shard, run_all(commands.clone())).await;
        cx.at(Target::Shard(shard), send).await
    };
    let replies = side_by_side(parts.iter().map(run)).await;
    let replies = replies.into_iter().collect::<ShardResult<Vec<Reply>>>()?;

    let mut answers = vec![Answer::Done; batch.commands.len()];
    for (part, reply) in parts.values().zip(replies) {
        for (&place, answer) in part.places.iter().zip(answers_of(reply)?) {
            answers[place] = answer;
        }
    }
    Ok(Reply::Answers(answers))
}

fn divide(batch: &Batch, map: &Map) -> ShardResult<BTreeMap<ShardId, ShardCommands>> {
    let mut parts =
        BTreeMap::from_iter(map.shards.iter().map(|shard| (shard.id, ShardCommands::default())));
    for (place, command) in batch.commands.iter().enumerate() {
        let singles = match command {
            Command::Many(many) => Command::all_of(many).collect(),
            _ => vec![command.clone()],
        };
        for single in singles {
            // All shards get the step itself, which comes first.
            let only = if place == 0 { None } else { only_shard_of(&single, map)? };
            for (&shard, part) in &mut parts {
                if only.is_none_or(|only| only == shard) {
                    part.commands.push(single.clone());
                    part.places.push(place);
                }
            }
        }
    }
    Ok(parts)
}

/// The shard that has to run a command; `None` if all have to.
fn only_shard_of(command: &Command, map: &Map) -> ShardResult<Option<ShardId>> {
    let mut place = Place::Anywhere;
    Place::each_of(command, &mut |other| place = place.and(other));
    match place {
        Place::Several if matches!(command, Command::Clear { .. }) => Ok(None),
        Place::Several => Err(refused(format!("{}: {CROSSSLOT}", command.name()))),
        Place::Slot(slot) => Ok(map.owner(slot).map(|shard| shard.id)),
        Place::Anywhere | Place::First => Ok(Some(map.first())),
    }
}
