//! The commands on all of database 0: counts, flushes, scans, KEYS and RANDOMKEY.
//!
//! A shard runs such a command on the slots that it has at that moment. So each batch ends with a query
//! for those slots, and the answers show whether a move has come between.

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::fsm::listing::{size_of_name, too_many_keys};
use crate::fsm::sharding::moves::{cursor_at, slot_at};
use crate::raft::Time;
use crate::replica::shards::errors::{
    ShardResult, failure_of, may_have_run, unknown, unreachable, withheld,
};
use crate::replica::shards::net::Net;
use crate::replica::shards::task::{Target, TaskContext, answers_of, side_by_side};
use crate::request::shards::{SLOTS, ShardId, Slots, elsewhere, result_of, slot_of};
use crate::request::{Answer, Command, Reply, Request, max_answer_bytes};
use crate::types::hidden::outbox::slots_query;
use crate::util::format::Format;

/// The answer of one shard.
struct ShardAnswer {
    shard: ShardId,
    answer: Answer,
    /// The slots that the shard served at that moment.
    served: Slots,
    /// The slots whose keys it stored, which includes those that it was giving away.
    stored: Slots,
}

impl ShardAnswer {
    /// The number of keys, if the request has counted them.
    fn count(&self) -> u64 {
        if let Answer::Integer(count) = self.answer { count.unsigned_abs() } else { 0 }
    }

    /// The cursor and the names of a scan.
    fn into_names(self) -> ShardResult<(u64, Vec<Bytes>)> {
        let Answer::Names { cursor, names } = self.answer else { return Err(unknown()) };
        Ok((cursor, names))
    }
}

fn reply_with_names(cursor: u64, names: Vec<Bytes>) -> ShardResult {
    Ok(Reply::Answers(vec![Answer::Names { cursor, names }]))
}

async fn ask(cx: &TaskContext, shard: ShardId, request: &Request) -> ShardResult<ShardAnswer> {
    let mut request = request.clone();
    if let Request::Run { batch, .. } = &mut request {
        batch.commands.push(Command::Call(slots_query()));
    }
    let mut answers = answers_of(cx.send(shard, request).await?)?;
    let (served, stored) = result_of(&answers).ok_or_else(unknown)?;
    Ok(ShardAnswer { shard, answer: answers.swap_remove(0), served, stored })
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

/// Counts or flushes in all shards.
pub async fn count_or_flush(cx: &TaskContext, request: Request, is_flush: bool) -> ShardResult {
    let parts = ask_all(cx, request, is_flush).await?;
    let count: u64 = parts.iter().map(ShardAnswer::count).sum();
    let answer = if is_flush { Answer::Done } else { Answer::Integer(count.cast_signed()) };
    Ok(Reply::Answers(vec![answer]))
}

/// Sends a request to all shards, and again until that has covered each slot exactly once.
async fn ask_all(
    cx: &TaskContext,
    request: Request,
    is_flush: bool,
) -> ShardResult<Vec<ShardAnswer>> {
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

        let parts = parts.into_iter().collect::<ShardResult<Vec<_>>>();
        let parts = parts.map_err(|error| failure_of(error, has_written))?;
        let served = parts.iter().fold(Slots::default(), |all, part| all.with(&part.served));
        let stored_count: usize = parts.iter().map(|part| part.stored.count()).sum();
        // The shards answer at different moments. If a move came between, a slot may be missed,
        // because no shard served it, or covered twice, because two stored it.
        if served.count() == SLOTS && stored_count == SLOTS {
            return Ok(parts);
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
        let (mut next, mut names) = part.into_names()?;
        names.retain(|name| slot_of(name) < end_slot);

        // The next step goes to the owner of the following slot. After the last slot, the scan
        // ends.
        if next == 0 || next >= cursor_at(end_slot) {
            next = cursor_at(end_slot % SLOTS);
        }
        reply_with_names(next, names)
    };
    cx.at(Target::Slot(slot_at(cursor)), step).await
}

/// Takes a step of a scan of this shard alone.
pub async fn scan_own(cx: &TaskContext, request: Request) -> ShardResult {
    let part = ask(cx, cx.own(), &request).await?;
    Ok(Reply::Answers(vec![part.answer]))
}

/// Lists the keys of all shards, one shard after the other. A slot that has moved meanwhile is listed by
/// its next owner.
pub async fn list(cx: &TaskContext, request: Request) -> ShardResult {
    // Each shard may take as long as its keys need.
    let cx = &cx.without_deadline();
    let mut end = None;
    let mut missing = Slots::all();
    let mut all_names = Vec::new();
    let mut all_bytes = 0;

    while let Some(slot) = missing.ranges().first().map(|range| range.start) {
        let part = cx.at(Target::Slot(slot), async |shard| ask(cx, shard, &request).await).await?;
        let listed = part.served.within(&missing);
        let (_, mut names) = part.into_names()?;
        names.retain(|name| listed.has(slot_of(name)));
        all_bytes += names.iter().map(|name| size_of_name(name)).sum::<usize>();
        if all_bytes > max_answer_bytes(Format::NEWEST) {
            return Err(too_many_keys());
        }
        all_names.append(&mut names);
        missing = missing.without(&listed);

        // The map of this node may be outdated.
        if listed.is_empty() {
            cx.retry(*end.get_or_insert_with(|| cx.deadline()), elsewhere()).await?;
        } else {
            end = None;
        }
    }
    reply_with_names(0, all_names)
}

/// Lists the keys of the slots that this shard serves.
pub async fn list_own(cx: &TaskContext, request: Request) -> ShardResult {
    let part = ask(cx, cx.own(), &request).await?;
    let listed = part.served.clone();
    let (_, mut names) = part.into_names()?;
    names.retain(|name| listed.has(slot_of(name)));
    reply_with_names(0, names)
}

/// Chooses a shard by its share of the keys, and lets it choose a key.
pub async fn random_key(cx: &TaskContext, request: Request, seed: u64) -> ShardResult {
    let is_flush = false;
    let parts = ask_all(cx, Request::run(Command::Count { db: 0 }), is_flush).await?;
    // The shard chooses its key by the same seed. With equal choices, some keys would never come.
    let mut rng = SmallRng::seed_from_u64(!seed);
    let Ok(chosen) = parts.choose_weighted(&mut rng, ShardAnswer::count) else {
        return reply_with_names(0, Vec::new());
    };

    let part = ask(cx, chosen.shard, &request).await?;
    let served = part.served.clone();
    let (_, mut names) = part.into_names()?;
    names.retain(|name| served.has(slot_of(name)));

    // If the shard has lost its keys meanwhile, the cursor makes the client's session ask again.
    reply_with_names(u64::from(names.is_empty()), names)
}
