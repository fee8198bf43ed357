//! The requests of clients that take several steps, or several shards. Each runs alone in its stream.

use std::collections::BTreeMap;

use super::net::{is_elsewhere, unknown};
use super::task::{Cx, Outcome, all, answers_of, run_all};
use crate::format::Format;
use crate::fsm::sharding::moves::{cursor_at, slot_at};
use crate::request::call::pubsub::{Changes, request_for};
use crate::request::shards::{
    Change, Order, Place, SLOTS, ShardId, Slots, Stage, elsewhere, result_of, slot_of,
};
use crate::request::{
    Answer, Batch, Call, Command, ErrorKind, FORMAT_1_PARTS, Reply, Request, Value, Verb,
    max_answer_bytes,
};
use crate::types::hidden::outbox::slots_query;
use crate::types::hidden::scripts::NewText;
use crate::types::{Pinned, Script};

/// A node remembers this many scripts as stored in all shards.
const MAX_SCRIPTS: usize = 256;

/// The slot of a command that has one key in database 0.
fn slot_of_command(command: &Command) -> usize {
    let mut slot = 0;
    command.each_key(&mut |key| slot = slot_of(&key.name));
    slot
}

fn has_succeeded(reply: &Reply) -> bool {
    matches!(reply, Reply::Answers(all) if !matches!(all[..], [Answer::Value(Value::Error(_))]))
}

fn may_have_run<T>(outcome: &Outcome<T>) -> bool {
    matches!(outcome, Ok(_) | Err(Reply::Error(ErrorKind::Unknown, _)))
}

/// The error for a whole request, which must not deny a part that may have been written.
fn failure_of(error: Reply, has_written: bool) -> Reply {
    if has_written { unknown() } else { error }
}

/// The ids of all shards that may serve, beginning with the first.
fn shards(cx: &Cx) -> Vec<ShardId> {
    let standing = cx.standing();
    standing.map.shards.iter().filter(|it| it.stage != Stage::Gone).map(|it| it.id).collect()
}

/// Runs MGET, MSET, DEL or EXISTS on the keys of several slots.
pub async fn split(cx: &Cx, batch: Batch) -> Outcome {
    let mut has_written = false;
    let batch = cx.checked(batch).await?;
    let Some(many) = batch.many() else {
        return scatter(cx, batch.commands, &mut has_written).await.map(Reply::Answers);
    };
    let (cx, limit_bytes) = (Cx { deadline: None, ..cx.clone() }, max_answer_bytes(Format::NEWEST));
    let (mut rest, mut items, mut count, mut bytes) = (Command::all_of(many), Vec::new(), 0, 0);
    for _ in 0..many.count().div_ceil(FORMAT_1_PARTS) {
        let some = rest.by_ref().take(FORMAT_1_PARTS).collect();
        for answer in scatter(&cx, some, &mut has_written).await? {
            match answer {
                Answer::Integer(found) => count += found,
                Answer::Item(_) | Answer::Collection(_) => {
                    bytes += items.push_mut(answer).size_bytes()
                }
                _ => {}
            }
        }
        if bytes > limit_bytes {
            return Err(Reply::too_large_to_answer(limit_bytes));
        }
    }
    Ok(Reply::Answers(vec![match many.verb() {
        Verb::Get => Answer::Nested(Some(items)),
        Verb::Set => Answer::Done,
        Verb::Exists | Verb::Delete => Answer::Integer(count),
    }]))
}

/// Sends each shard its commands. A refused part is split anew.
async fn scatter(cx: &Cx, commands: Vec<Command>, has_written: &mut bool) -> Outcome<Vec<Answer>> {
    let (mut answers, end) = (vec![None; commands.len()], cx.deadline());
    loop {
        let (mut parts, mut failure) = (BTreeMap::<_, Vec<_>>::new(), None);
        for (i, command) in commands.iter().enumerate().filter(|it| answers[it.0].is_none()) {
            let owner = cx.net().owner(slot_of_command(command));
            owner.inspect(|&shard| parts.entry(shard).or_default().push(i));
        }
        let request = |part: &[usize]| run_all(part.iter().map(|&i| commands[i].clone()).collect());
        let replies = all(parts.iter().map(|(&shard, part)| cx.send(shard, request(part)))).await;
        for (part, reply) in parts.into_values().zip(replies) {
            *has_written |= may_have_run(&reply) && commands[0].is_write();
            match reply.and_then(answers_of) {
                Ok(some) => part.into_iter().zip(some).for_each(|(i, it)| answers[i] = Some(it)),
                Err(error) if is_elsewhere(&error) => {}
                Err(error) => failure = Some(error),
            }
        }
        let result = match failure {
            None if answers.iter().all(Option::is_some) => {
                return Ok(answers.into_iter().flatten().collect());
            }
            None => cx.retry(end, elsewhere()).await,
            Some(error) => Err(error),
        };
        result.map_err(|error| failure_of(error, *has_written))?;
    }
}

/// Runs one command on all of database 0 in a shard. Returns its answer, the slots that the shard
/// served at that moment, and those whose keys it stored.
async fn with_slots(
    cx: &Cx,
    shard: ShardId,
    request: &Request,
) -> Outcome<(Answer, (Slots, Slots))> {
    let mut request = request.clone();
    if let Request::Run { batch, .. } = &mut request {
        batch.commands.push(Command::Call(slots_query()));
    }
    let mut answers = answers_of(cx.send(shard, request).await?)?;
    let slots = result_of(&answers).ok_or_else(unknown)?;
    Ok((answers.swap_remove(0), slots))
}

/// Counts or flushes in all shards, and again until that has covered each slot exactly once.
pub async fn everywhere(cx: &Cx, request: Request, is_write: bool) -> Outcome {
    let (end, mut has_written) = (cx.deadline(), false);
    loop {
        cx.until(end, |net| net.standing.map.moving.is_none().then_some(()))
            .await
            .ok_or_else(|| failure_of(elsewhere(), has_written))?;
        let standing = cx.standing();
        let owners = standing.map.shards.iter().filter(|it| it.slots.count() > 0);
        let results = all(owners.map(|it| with_slots(cx, it.id, &request))).await;
        has_written |= is_write && results.iter().any(may_have_run);
        let (mut sum, mut covered, mut stored) = (0, Slots::default(), 0);
        for result in results {
            let (answer, slots) = result.map_err(|it| failure_of(it, has_written))?;
            (covered, stored) = (covered.with(&slots.0), stored + slots.1.count());
            sum += if let Answer::Integer(count) = answer { count } else { 0 };
        }
        if covered.count() == SLOTS && stored == SLOTS {
            return Ok(Reply::Answers(vec![if is_write {
                Answer::Done
            } else {
                Answer::Integer(sum)
            }]));
        } else if matches!(request, Request::Run { session: Some(_), .. }) && is_write {
            return Err(unknown());
        }
        cx.retry(end, failure_of(elsewhere(), has_written)).await?;
    }
}

/// Takes a step of a scan, which stops at a slot that the shard doesn't serve.
pub async fn scan(cx: &Cx, request: Request, cursor: u64) -> Outcome {
    let step = async |shard| {
        let (answer, (served, _)) = with_slots(cx, shard, &request).await?;
        let end = served.range_of(slot_at(cursor)).ok_or_else(elsewhere)?.end;
        let Answer::Names { cursor, mut names } = answer else { return Err(unknown()) };
        names.retain(|name| slot_of(name) < end);
        let cursor =
            if (1..cursor_at(end)).contains(&cursor) { cursor } else { cursor_at(end % SLOTS) };
        Ok(Reply::Answers(vec![Answer::Names { cursor, names }]))
    };
    cx.at(Some(slot_at(cursor)), step).await
}

/// Takes a step of a scan of this shard alone.
pub async fn scan_own(cx: &Cx, request: Request) -> Outcome {
    Ok(Reply::Answers(vec![with_slots(cx, cx.standing().id, &request).await?.0]))
}

/// Opens a session of the first shard in another one, unless it is known there.
pub async fn introduce(cx: &Cx, session: u64, shard: ShardId) -> Outcome<()> {
    let owner_in = async |shard| cx.order::<Option<u64>>(shard, Order::Owner(session)).await;
    if owner_in(shard).await?.is_none()
        && let Some(owner) = owner_in(cx.standing().first).await?
    {
        cx.order::<()>(shard, Change::Session(session, owner)).await?;
    }
    Ok(())
}

/// Replaces each `$` of a blocking XREAD by an id, so that it misses no entry if its slot moves.
pub async fn resolve_ids(cx: &Cx, slot: Option<usize>, call: Call, query: Call) -> Outcome<Call> {
    let ask = async |shard| cx.send(shard, Request::run(Command::Call(query.clone()))).await;
    Ok(match answers_of(cx.at(slot, ask).await?)?.pop() {
        Some(Answer::Value(ids)) => call.with_last_ids(ids, Pinned::BeforeAttempt).unwrap_or(call),
        _ => call,
    })
}

/// Changes subscriptions of which some concern this node's shard, and the others the first one.
pub async fn subscribe(cx: &Cx, own: Changes, others: Changes) -> Outcome {
    let standing = cx.standing();
    let reply = cx.send(standing.id, request_for(&own)).await?;
    if reply == Reply::Done
        && cx.send(standing.first, request_for(&others)).await != Ok(Reply::Done)
    {
        cx.net().closed.push(cx.stream);
        return Err(unknown());
    }
    Ok(reply)
}

/// Changes users or functions in the first shard, and copies them to all others.
pub async fn change_common(cx: &Cx, request: Request, is_cluster_client: bool) -> Outcome {
    let first = cx.standing().first;
    let mut reply = cx.send(first, request.clone()).await?;
    let mut common: Change = cx.order(first, Order::Common).await.or(Err(unknown()))?;
    // A cluster client loads a library on every master, so the same text may come again.
    if let (Request::Run { batch, .. }, Change::Common(.., bytes)) = (&request, &common)
        && let [Command::Call(call)] = &batch.commands[..]
        && is_cluster_client
        && call.definition().script() == Some(Script::LoadLibrary)
        && call.words().len() == 3
        && !has_succeeded(&reply)
        && memchr::memmem::find(bytes, &call.words()[2]).is_some()
    {
        let again = Call::internal([&b"function"[..], b"load", b"replace", &call.words()[2]]);
        reply = cx.send(first, Request::run(Command::Call(again))).await?;
        common = cx.order(first, Order::Common).await.or(Err(unknown()))?;
    }
    let copies = shards(cx).into_iter().skip(1).map(|it| cx.order::<()>(it, common.clone()));
    if !has_succeeded(&reply) || all(copies).await.iter().all(Result::is_ok) {
        Ok(reply)
    } else {
        Err(unknown())
    }
}

/// Runs a batch with texts of scripts or with SCRIPT FLUSH, and then does the same to the scripts of
/// the other shards. A client may name a digest there next. A shard that misses this says NOSCRIPT.
pub async fn spread_scripts(cx: &Cx, request: Request, place: Place, calls: Vec<Call>) -> Outcome {
    let slot = if let Place::Slot(slot) = place { Some(slot) } else { None };
    let (reply, at) = cx.at(slot, async |it| Ok((cx.send(it, request.clone()).await?, it))).await?;
    let patience = cx.net().timeout / 5;
    let cx = Cx { deadline: Some(cx.now() + patience), ..cx.as_node() };
    let send = async |to, call: &Call| cx.send(to, Request::run(Command::Call(call.clone()))).await;
    for call in calls.into_iter().filter(|_| reply != Reply::GuardFailed) {
        let copy = match NewText::of(&call) {
            None => {
                cx.net().scripts.clear();
                call
            }
            Some(text) => {
                let digest = text.digest();
                // A text that doesn't compile isn't stored.
                let stored = send(at, &Call::internal([b"_hasscript", digest.as_bytes()])).await;
                if stored != Ok(Reply::Answers(vec![Answer::Value(Value::Integer(1))])) {
                    continue;
                }
                text.copy(digest.as_bytes())
            }
        };
        all(shards(&cx).into_iter().filter(|&it| it != at).map(|it| send(it, &copy))).await;
        let scripts = &mut cx.net().scripts;
        if scripts.len() >= MAX_SCRIPTS {
            scripts.clear();
        }
        scripts.insert(String::from_utf8_lossy(&copy.words()[1]).into_owned());
    }
    Ok(reply)
}
