//! The small background tasks: maintaining a deduplication table, emptying the outbox, and naming the
//! cluster port.

use std::time::Duration;

use crate::replica::group::requests::fence::asks_for_retry;
use crate::replica::shards::errors::ShardResult;
use crate::replica::shards::net::Net;
use crate::replica::shards::task::{TaskContext, answers_of, run_call};
use crate::request::Call;
use crate::request::shards::dedup::{FIRST_DEDUP_TABLE, SealedTable};
use crate::request::shards::{Change, ShardId};
use crate::types::hidden::outbox::{MESSAGES, OUTBOX};
use crate::util::encoding::{Wire, digest};

/// The maximum number of messages in one entry.
const RELAYED_AT_ONCE: usize = 1000;

/// The pause after a task has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Keeps a deduplication table open in another shard, and seals the tables of lost writes.
pub async fn keep_dedup_tables(cx: &TaskContext, shard: ShardId, seed: u64) {
    loop {
        let end = cx.now() + cx.timeout();
        let Some(asked) = cx.until(end, |net| net.due_renewal(shard)).await else { continue };

        // Each attempt has a new id. A late one could otherwise reopen a table that has ended.
        let attempt = cx.net().next_number();
        let opened = FIRST_DEDUP_TABLE | digest(&(seed, attempt).encoded());
        let renewal = Change::Receipts(opened, asked.clone());
        let result = cx.order(shard, renewal).await;
        store_renewal(&mut cx.net(), shard, opened, &asked, &result);

        if result.is_err() {
            // Lost writes have little time.
            cx.sleep(if asked.is_empty() { PAUSE } else { PAUSE / 10 }).await;
        }
    }
}

/// Stores the result of an order to open a table and to seal those that were `asked`.
fn store_renewal(
    net: &mut Net,
    shard: ShardId,
    opened: u64,
    asked: &[u64],
    result: &ShardResult<Vec<SealedTable>>,
) {
    let now = net.now;
    let Some(link) = net.link_mut(shard) else { return };
    match result {
        Ok(sealed) => {
            let replies = link.dedup_tables.renew(now, opened, asked, sealed);
            net.traffic.replies.extend(replies);
        }
        Err(error) if asks_for_retry(error) => link.dedup_tables.refusal = None,
        Err(error) => link.dedup_tables.refusal = Some(error.clone()),
    }
    net.notify();
}

/// Has the first shard publish the oldest messages of the outbox, and then removes them.
pub async fn relay(cx: &TaskContext) {
    if try_to_relay(cx).await.is_err() {
        cx.sleep(PAUSE).await;
    }
}

async fn try_to_relay(cx: &TaskContext) -> ShardResult<()> {
    let outbox = cx.look(|group| group.fsm().hidden_rows(OUTBOX)).await;
    let messages = outbox.in_section(MESSAGES).take(RELAYED_AT_ONCE);
    let Some(first_number) = messages.clone().next().map(|row| row.name.number) else {
        return Ok(());
    };
    let end_number = first_number + messages.len() as u64;

    let shard = cx.own().encoded();
    let start = first_number.encoded();
    let head = [&b"_relay"[..], &shard, &start];
    let publish = Call::internal(head.into_iter().chain(messages.map(|row| row.value)));
    answers_of(cx.send(cx.first(), run_call(publish)).await?)?;

    let remove = Call::internal([b"_relayed", &end_number.encoded()[..]]);
    answers_of(cx.send(cx.own(), run_call(remove)).await?)?;
    Ok(())
}

/// Stores this node's port for clients of Redis Cluster in its shard.
pub async fn name_port(cx: &TaskContext, node: u128, port: u16) {
    // The caller looks again after the pause.
    let _ = cx.order::<()>(cx.own(), Change::Port(node, port.into())).await;
    cx.sleep(PAUSE).await;
}
