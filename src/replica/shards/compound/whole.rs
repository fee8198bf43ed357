//! The commands on all of database 0: counts, flushes and scans.
//!
//! A shard runs such a command on the slots that it has at that moment. So each batch ends with a query
//! for those slots, and the answers show whether a move has come between.

use crate::fsm::sharding::moves::{cursor_at, slot_at};
use crate::raft::Time;
use crate::replica::shards::errors::{
    ShardResult, failure_of, may_have_run, unknown, unreachable, withheld,
};
use crate::replica::shards::net::Net;
use crate::replica::shards::task::{Target, TaskContext, answers_of, side_by_side};
use crate::request::shards::{SLOTS, ShardId, Slots, elsewhere, result_of, slot_of};
use crate::request::{Answer, Command, Reply, Request};
use crate::types::hidden::outbox::slots_query;

/// The answer of one shard.
struct ShardAnswer {
    answer: Answer,
    /// The slots that the shard served at that moment.
    served: Slots,
    /// The slots whose keys it stored, which includes those that it was giving away.
    stored: Slots,
}

async fn ask(cx: &TaskContext, shard: ShardId, request: &Request) -> ShardResult<ShardAnswer> {
    let mut request = request.clone();
    if let Request::Run { batch, .. } = &mut request {
        batch.commands.push(Command::Call(slots_query()));
    }
    let mut answers = answers_of(cx.send(shard, request).await?)?;
    let (served, stored) = result_of(&answers).ok_or_else(unknown)?;
    Ok(ShardAnswer { answer: answers.swap_remove(0), served, stored })
}

/// Waits until no slot is moving.
async fn await_end_of_move(cx: &TaskContext, end: Time) -> ShardResult<()> {
    let find_outcome = |net: &mut Net| {
        if net.is_move_stuck() {
            return Some(Err(unreachable()));
        }
        net.shard_state().map.moving.is_none().then_some(Ok(()))
    };
    cx.until(end, find_outcome).await.unwrap_or_else(|| Err(elsewhere()))
}

/// Counts or flushes in all shards, and again until that has covered each slot exactly once.
pub async fn count_or_flush(cx: &TaskContext, request: Request, is_flush: bool) -> ShardResult {
    let end = cx.deadline();
    let mut has_written = false;
    loop {
        await_end_of_move(cx, end).await.map_err(|error| failure_of(error, has_written))?;
        // A fenced shard was replaced or rolled back, so it may store keys that it doesn't own.
        if cx.net().is_any_fenced() {
            return Err(failure_of(withheld(), has_written));
        }

        let shard_state = cx.shard_state();
        let owners = shard_state.map.shards.iter().filter(|shard| !shard.slots.is_empty());
        let parts = side_by_side(owners.map(|shard| ask(cx, shard.id, &request))).await;
        has_written |= is_flush && parts.iter().any(may_have_run);

        let mut sum = 0;
        let mut served = Slots::default();
        let mut stored_count = 0;
        for part in parts {
            let part = part.map_err(|error| failure_of(error, has_written))?;
            served = served.with(&part.served);
            stored_count += part.stored.count();
            if let Answer::Integer(count) = part.answer {
                sum += count;
            }
        }
        // The shards answer at different moments. If a move came between, a slot may be missed,
        // because no shard served it, or covered twice, because two stored it.
        if served.count() == SLOTS && stored_count == SLOTS {
            let answer = if is_flush { Answer::Done } else { Answer::Integer(sum) };
            return Ok(Reply::Answers(vec![answer]));
        }

        // A flush in a session can't be retried: the shards would take it for a duplicate, and
        // repeat their stored replies without flushing.
        if is_flush && matches!(request, Request::Run { session: Some(_), .. }) {
            return Err(unknown());
        }
        cx.retry(end, failure_of(elsewhere(), has_written)).await?;
    }
}

/// Takes a step of a scan, which stops at a slot that the shard doesn't serve.
pub async fn scan(cx: &TaskContext, request: Request, cursor: u64) -> ShardResult {
    let step = async |shard| {
        let part = ask(cx, shard, &request).await?;
        let end_slot = part.served.range_of(slot_at(cursor)).ok_or_else(elsewhere)?.end;
        let Answer::Names { cursor: mut next, mut names } = part.answer else {
            return Err(unknown());
        };
        names.retain(|name| slot_of(name) < end_slot);

        // The next step goes to the owner of the following slot. After the last slot, the scan
        // ends.
        if next == 0 || next >= cursor_at(end_slot) {
            next = cursor_at(end_slot % SLOTS);
        }
        Ok(Reply::Answers(vec![Answer::Names { cursor: next, names }]))
    };
    cx.at(Target::Slot(slot_at(cursor)), step).await
}

/// Takes a step of a scan of this shard alone.
pub async fn scan_own(cx: &TaskContext, request: Request) -> ShardResult {
    let part = ask(cx, cx.own(), &request).await?;
    Ok(Reply::Answers(vec![part.answer]))
}
