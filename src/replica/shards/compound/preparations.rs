//! Steps that some requests need before they can be sent to their shard. After such a step, the
//! request is routed again.

use crate::replica::shards::errors::ShardResult;
use crate::replica::shards::task::{Target, TaskContext, answers_of};
use crate::request::shards::{Change, Order, ShardId};
use crate::request::{Answer, Call, Request};
use crate::types::Pinned;

/// Makes a client's session known to `shard`, unless that shard knows it already. Sessions are
/// opened in the first shard, so the session's owner is looked up there.
pub async fn introduce(cx: &TaskContext, session: u64, shard: ShardId) -> ShardResult<()> {
    let owner_in = async |shard| cx.order::<Option<u64>>(shard, Order::Owner(session)).await;
    if owner_in(shard).await?.is_some() {
        return Ok(());
    }
    // If the first shard doesn't know the session either, the write will fail with the error that
    // its session has expired.
    let Some(owner) = owner_in(cx.first()).await? else { return Ok(()) };
    cx.order(shard, Change::Session(session, owner)).await
}

/// Replaces each `$` of a blocking XREAD with the stream's current last id, so that the client
/// misses no stream entry if the slot moves while it waits. `query` is the request that returns
/// those ids.
pub async fn pin_ids(
    cx: &TaskContext,
    target: Target,
    call: Call,
    query: Request,
) -> ShardResult<Call> {
    let ask = async |shard| cx.send(shard, query.clone()).await;
    let mut answers = answers_of(cx.at(target, ask).await?)?;
    let Some(Answer::Value(ids)) = answers.pop() else { return Ok(call) };
    Ok(call.with_last_ids(ids, Pinned::BeforeAttempt).unwrap_or(call))
}

/// Waits until the first shard, which has all subscriptions, has published the pub/sub messages
/// that a client has sent through `shard`. Like any task, this begins only after the client's
/// earlier requests have ended.
pub async fn await_messages(cx: &TaskContext, shard: ShardId) -> ShardResult<()> {
    if shard != cx.first() {
        cx.order::<()>(shard, Order::Relayed).await?;
    }
    cx.net().published.remove(&cx.connection_id);
    Ok(())
}
