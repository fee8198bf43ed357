//! Divides the steps of `cachecli import` among the shards.
//!
//! Every shard takes every step, with its own commands, and stores the position. So a step that is
//! sent again runs only where it is missing. That holds because no slot moves during an import.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::net::{is_elsewhere, unknown};
use super::task::{Cx, Outcome, all, answers_of, refused, run_all};
use crate::request::shards::{CROSSSLOT, Map, Order, Place, Report, ShardId};
use crate::request::{Answer, Batch, Call, Command, Reply, Request, Value};
use crate::types::hidden::import::{MIXED, follows};

/// Returns the newest map, with only the shards that have slots. This node's own may be old.
async fn map(cx: &Cx) -> Outcome<Map> {
    let report: Report = cx.order(cx.standing().first, Order::Report).await?;
    let mut map = report.standing.unwrap_or_default().map;
    map.shards.retain(|shard| shard.slots.count() > 0);
    Ok(map)
}

async fn state_of(cx: &Cx, shard: ShardId) -> Outcome<(Bytes, i64)> {
    let request = Request::run(Command::Call(Call::internal([&b"import"[..], b"state"])));
    if let Some(Answer::Value(value)) = answers_of(cx.send(shard, request).await?)?.pop()
        && let Ok(Value::List(list)) = value.unpacked()
        && let [Value::Bytes(position), Value::Integer(failures)] = &list[..]
    {
        return Ok((position.clone(), *failures));
    }
    Err(unknown())
}

/// Answers IMPORT STATE. If the positions differ, the import can only be ended.
pub async fn state(cx: &Cx) -> Outcome {
    let states = all(map(cx).await?.shards.iter().map(|it| state_of(cx, it.id))).await;
    let states = states.into_iter().collect::<Outcome<Vec<_>>>()?;
    let position = match &states[..] {
        [(position, _), rest @ ..] if rest.iter().all(|it| it.0 == position) => position.clone(),
        _ if states.iter().any(|it| follows(&it.0)) => format!("follow {MIXED}").into(),
        _ => format!("copy {MIXED}").into(),
    };
    let failures = Value::Integer(states.iter().map(|it| it.1).sum());
    Ok(Reply::Answers(vec![Answer::Value(Value::List(vec![Value::Bytes(position), failures]))]))
}

/// Runs a batch that begins with IMPORT STEP from the position `old`.
pub async fn step(cx: &Cx, batch: Batch, old: Bytes) -> Outcome {
    let batch = cx.checked(batch).await?;
    let (cx, map) = (&cx.as_node(), map(cx).await?);
    if old.is_empty() && !cx.standing().map.is_balanced() {
        return Err(refused("slots are moving: wait until `cachecli shards` shows them balanced"));
    }
    let mut parts = BTreeMap::from_iter(map.shards.iter().map(|it| (it.id, Vec::new())));
    for (i, command) in batch.commands.iter().enumerate() {
        let singles = match command {
            Command::Many(many) => Command::all_of(many).collect(),
            _ => vec![command.clone()],
        };
        for command in singles {
            let mut place = Place::Anywhere;
            Place::each_of(&command, &mut |other| place = place.and(other));
            let only = match place {
                _ if i == 0 => None,
                Place::Several if matches!(command, Command::Clear { .. }) => None,
                Place::Several => return Err(refused(format!("{}: {CROSSSLOT}", command.name()))),
                Place::Slot(slot) => map.owner(slot).map(|it| it.id),
                Place::Anywhere | Place::First => Some(map.first()),
            };
            let takers = parts.iter_mut().filter(|(id, _)| only.is_none_or(|it| it == **id));
            takers.for_each(|(_, part)| part.push((i, command.clone())));
        }
    }
    let run = async |(&shard, part): (&ShardId, &Vec<(usize, Command)>)| {
        let mut commands = Vec::from_iter(part.iter().map(|it| it.1.clone()));
        if old.ends_with(MIXED.as_bytes()) {
            let own = state_of(cx, shard).await?.0;
            commands = vec![Command::Call(Call::internal([&b"import"[..], b"step", &own, b""]))];
        }
        loop {
            match cx.send(shard, run_all(commands.clone())).await {
                Err(error) if is_elsewhere(&error) => cx.retry(cx.deadline(), error).await?,
                result => return result,
            }
        }
    };
    let replies = all(parts.iter().map(run)).await.into_iter().collect::<Outcome<Vec<_>>>()?;
    let mut answers = vec![Answer::Done; batch.commands.len()];
    for (part, reply) in parts.values().zip(replies) {
        part.iter().zip(answers_of(reply)?).for_each(|(&(i, _), answer)| answers[i] = answer);
    }
    Ok(Reply::Answers(answers))
}
