//! Changes what all shards have in common: users, functions, stored scripts, and some settings.

use crate::replica::shards::errors::{ShardResult, unknown};
use crate::replica::shards::task::{Target, TaskContext, run_call, side_by_side};
use crate::request::shards::{Change, Order, ShardId};
use crate::request::{Answer, Call, Command, Reply, Request, Value};
use crate::types::Script;
use crate::types::hidden::notifications::{set_all_shards, set_classes, sets_all_shards};
use crate::types::hidden::scripts::NewSource;

/// A node remembers this many scripts as stored in all shards.
const MAX_SCRIPTS: usize = 256;

fn has_succeeded(reply: &Reply) -> bool {
    let Reply::Answers(answers) = reply else { return false };
    !matches!(answers[..], [Answer::Value(Value::Error(_))])
}

/// Changes users or functions in the first shard, and copies them to all others. With
/// `allows_reload`, a FUNCTION LOAD succeeds even if its exact source is loaded already.
pub async fn change(cx: &TaskContext, request: Request, allows_reload: bool) -> ShardResult {
    let first = cx.first();
    let fetch = async || cx.order::<Change>(first, Order::Common).await.or(Err(unknown()));
    let mut reply = cx.send(first, request.clone()).await?;
    let mut common = fetch().await?;

    if allows_reload
        && !has_succeeded(&reply)
        && let Some(again) = reload_of(&request, &common)
    {
        reply = cx.send(first, run_call(again)).await?;
        common = fetch().await?;
    }
    if !has_succeeded(&reply) {
        return Ok(reply);
    }

    let copy_to = |shard| cx.order::<()>(shard, common.clone());
    let copies = side_by_side(cx.shards().into_iter().skip(1).map(copy_to)).await;
    if copies.iter().all(Result::is_ok) { Ok(reply) } else { Err(unknown()) }
}

/// Returns FUNCTION LOAD REPLACE for a plain FUNCTION LOAD whose exact source is loaded already.
fn reload_of(request: &Request, common: &Change) -> Option<Call> {
    let Request::Run { batch, .. } = request else { return None };
    let [Command::Call(call)] = &batch.commands[..] else { return None };
    let Change::Common(.., loaded) = common else { return None };
    if call.definition().script() != Some(Script::LoadLibrary) || call.args().len() != 3 {
        return None;
    }

    let script = &call.args()[2];
    memchr::memmem::find(loaded, script)?;
    Some(Call::internal([&b"function"[..], b"load", b"replace", script]))
}

/// Stops requiring TLS. That very requirement may be what keeps this shard from reaching the first,
/// so it begins here. If the first shard still requires TLS later, it will say so again.
pub async fn allow_plain(cx: &TaskContext, request: Request) -> ShardResult {
    let allows_reload = false;
    if cx.own() == cx.first() {
        return change(cx, request, allows_reload).await;
    }
    cx.send(cx.own(), request.clone()).await?;
    change(&cx.without_deadline(), request, allows_reload).await.or(Err(unknown()))
}

/// Runs a batch with script sources or with SCRIPT FLUSH, which are its `calls`. Then it does the
/// same to the scripts of the other shards, because the client may name a digest there next. A
/// shard that misses this says NOSCRIPT.
pub async fn spread_scripts(
    cx: &TaskContext,
    request: Request,
    target: Target,
    calls: Vec<Call>,
) -> ShardResult {
    let run = async |shard| cx.send(shard, request.clone()).await.map(|reply| (reply, shard));
    let (reply, source) = cx.at(target, run).await?;
    if reply == Reply::GuardFailed {
        return Ok(reply);
    }

    let cx = cx.as_node().within(cx.timeout() / 5);
    for call in calls {
        match NewSource::of(&call) {
            Some(script) => spread_script(&cx, source, script).await,
            None => {
                cx.net().scripts.clear();
                send_to_others(&cx, source, &call).await;
            }
        }
    }
    Ok(reply)
}

async fn spread_script(cx: &TaskContext, source: ShardId, script: NewSource<'_>) {
    let digest = script.digest();
    // A source that doesn't compile isn't stored.
    let query = Call::internal([b"_hasscript", digest.as_bytes()]);
    let is_stored = Reply::Answers(vec![Answer::Value(Value::Integer(1))]);
    let reply = cx.send(source, run_call(query)).await;
    if reply != Ok(is_stored) {
        return;
    }

    send_to_others(cx, source, &script.copy(digest.as_bytes())).await;
    let scripts = &mut cx.net().scripts;
    if scripts.len() >= MAX_SCRIPTS {
        scripts.clear();
    }
    scripts.insert(digest);
}

async fn send_to_others(cx: &TaskContext, source: ShardId, call: &Call) {
    let others = cx.shards().into_iter().filter(|&shard| shard != source);
    side_by_side(others.map(|shard| cx.send(shard, run_call(call.clone())))).await;
}

/// Answers SCRIPT EXISTS, beginning at the shard `source`. A script counts only if each shard that has
/// slots and answers has it. Otherwise a client would never load again what one shard has missed.
pub async fn find_scripts(cx: &TaskContext, request: Request, source: ShardId) -> ShardResult {
    let reply = cx.send(source, request.clone()).await?;
    let Some(mut flags) = list_in(&reply) else { return Ok(reply) };

    let cx = cx.as_node().within(cx.timeout() / 5);
    let shard_state = cx.shard_state();
    let owners = shard_state.map.shards.iter().filter(|shard| !shard.slots.is_empty());
    let others = owners.filter(|shard| shard.id != source);
    let replies = side_by_side(others.map(|shard| cx.send(shard.id, request.clone()))).await;

    for theirs in replies.iter().flatten().filter_map(list_in) {
        for (flag, their_flag) in flags.iter_mut().zip(theirs) {
            if their_flag == Value::Integer(0) {
                *flag = their_flag;
            }
        }
    }
    Ok(Reply::Answers(vec![Answer::Value(Value::List(flags))]))
}

/// The elements of a reply that is one list.
fn list_in(reply: &Reply) -> Option<Vec<Value>> {
    let Reply::Answers(answers) = reply else { return None };
    let [Answer::Value(value)] = &answers[..] else { return None };
    let Ok(Value::List(list)) = value.clone().unpacked() else { return None };
    Some(list)
}

/// Changes the settings for notifications in this shard. With `notify-all-shards`, a subscriber
/// expects the same events from all shards, so the others get both settings too.
pub async fn configure_notifications(cx: &TaskContext, request: Request) -> ShardResult {
    let concerns_all =
        |command: &Command| matches!(command, Command::Call(call) if sets_all_shards(call));
    let names_all =
        matches!(&request, Request::Run { batch, .. } if batch.commands.iter().any(concerns_all));
    let reply = cx.send(cx.own(), request).await?;

    let cx = cx.without_deadline();
    cx.catch_up().await.or(Err(unknown()))?;
    if !names_all && !cx.look(|group| group.fsm().notifies_all_shards()).await {
        return Ok(reply);
    }

    let others = cx.shards().into_iter().filter(|&shard| shard != cx.own());
    let copies = side_by_side(others.map(|shard| copy_notifications(&cx, shard))).await;
    if copies.iter().all(Result::is_ok) { Ok(reply) } else { Err(unknown()) }
}

/// Gives another shard the settings for notifications of this one.
pub async fn copy_notifications(cx: &TaskContext, to: ShardId) -> ShardResult<()> {
    let cx = cx.as_node();
    let classes = cx.look(|group| group.fsm().notified_classes()).await;
    cx.send(to, run_call(set_classes(classes))).await?;

    let is_on = cx.look(|group| group.fsm().notifies_all_shards()).await;
    cx.send(to, run_call(set_all_shards(is_on))).await?;
    Ok(())
}
