//! The steps that have to precede a request to a single shard. The request is routed again after them.

use crate::request::shards::{Change, Order, ShardId};
use crate::request::{Answer, Call, ErrorKind, Reply, Request};
use crate::shards::errors::Outcome;
use crate::shards::task::{Target, TaskContext, answers_of};
use crate::types::Pinned;

/// Opens a session of the first shard in another one, unless it is known there.
pub async fn introduce(cx: &TaskContext, session: u64, shard: ShardId) -> Outcome<()> {
    let owner_in = async |shard| cx.order::<Option<u64>>(shard, Order::Owner(session)).await;
    if owner_in(shard).await?.is_some() {
        return Ok(());
    }
    // If the first shard doesn't know it either, the write will be told that it has expired.
    let Some(owner) = owner_in(cx.first()).await? else { return Ok(()) };
    cx.order(shard, Change::Session(session, owner)).await
}

/// Replaces each `$` of a blocking XREAD by an id, so that it misses no entry if its slot moves.
/// `query` finds those ids.
pub async fn pin_ids(
    cx: &TaskContext,
    target: Target,
    call: Call,
    query: Request,
) -> Outcome<Call> {
    let ask = async |shard| cx.send(shard, query.clone()).await;
    let Some(Answer::Value(ids)) = answers_of(cx.at(target, ask).await?)?.pop() else {
        return Ok(call);
    };
    Ok(call.with_last_ids(ids, Pinned::BeforeAttempt).unwrap_or(call))
}

/// Waits until the messages that a client has sent through a shard are published. Like any task, this
/// begins only after the client's earlier requests have ended.
pub async fn await_messages(cx: &TaskContext, shard: ShardId) -> Outcome<()> {
    if shard != cx.first() {
        match cx.order::<()>(shard, Order::Relayed).await {
            // A node of version 0.3 can't tell.
            Ok(()) | Err(Reply::Error(ErrorKind::Refused, _)) => {}
            Err(error) => return Err(error),
        }
    }
    cx.net().published.remove(&cx.connection_id);
    Ok(())
}
