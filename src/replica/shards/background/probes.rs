//! Asks a shard again and again whether it serves, and what it knows about this one.

use std::sync::Arc;
use std::time::Duration;

use crate::raft::{NodeId, Time};
use crate::replica::group::Group;
use crate::replica::shards::errors::ShardResult;
use crate::replica::shards::health::Members;
use crate::replica::shards::net::Net;
use crate::replica::shards::task::TaskContext;
use crate::request::client_list::{ClientList, PAUSE_PER_CLIENT};
use crate::request::shards::{Change, Order, ShardId, Survey, WitnessView};

/// The longest time between two probes of a shard.
const INTERVAL: Duration = Duration::from_millis(500);

/// Probes a shard until the task is ended.
pub async fn probe(cx: &TaskContext, shard: ShardId) {
    loop {
        let begun_at = cx.now();
        let timeout = cx.timeout();
        let result = ask(&cx.within(timeout / 4), shard).await;

        let interval = INTERVAL.min(timeout / 6);
        let pause = if result.is_ok() { interval } else { interval / 10 };
        store_result(&mut cx.net(), shard, begun_at, result);
        cx.sleep(pause).await;
    }
}

/// Stores the result of a probe, and wakes the waiting connections if it is news.
fn store_result(
    net: &mut Net,
    shard: ShardId,
    begun_at: Time,
    result: ShardResult<(Survey, Members)>,
) {
    let probes = net.probes.entry(shard).or_default();
    let was_down = probes.is_down();
    let is_first = probes.survey.is_none();

    match result {
        Ok((survey, members)) => {
            net.shard_views.insert(shard, survey.testimony.clone());
            if shard != net.own.id && !survey.listing_nodes.is_empty() {
                net.client_lists.offered_by.insert(shard);
            }
            probes.on_answer(survey, members);
        }
        Err(_) => probes.on_failure(begun_at, net.now, net.timeout),
    }

    if is_first || probes.is_down() != was_down || net.due_renewal(shard).is_some() {
        net.notify();
    }
}

/// Probes a shard once. Returns its answer, the *survey*, and the states of its members.
async fn ask(cx: &TaskContext, shard: ShardId) -> ShardResult<(Survey, Members)> {
    cx.order(shard, Order::Survey(cx.own())).await
}

/// Whether another shard's view of this one means that slots have to be fenced, according to the
/// entries that this node has applied.
pub fn is_proof(group: &Group, view: &WitnessView) -> bool {
    let own = group.fsm().shard_state();
    own.is_some_and(|own| own.doubt_after(view).is_some())
}

/// Fences this shard: it stops serving the slots that might no longer be its own, according to
/// another shard's view of it. If that fails, the next probe brings that view again.
pub async fn examine(cx: &TaskContext, view: WitnessView) {
    // Most often this node merely lags behind its own shard.
    if cx.catch_up().await.is_err() {
        return;
    }
    let copy = view.clone();
    if !cx.look(move |group| is_proof(group, &copy)).await {
        return;
    }

    let result = cx.order::<()>(cx.own(), Change::Doubt(view)).await;
    if result.is_ok() {
        log::error!(
            "another shard has proved that this one was replaced or rolled back: see its status"
        );
    }
}

/// Fetches the lists of connections that the last probe has named. After long lists, it delays the next time.
pub async fn fetch_client_lists(cx: &TaskContext, shard: ShardId) {
    let survey = cx.net().probes.get(&shard).and_then(|probes| probes.survey.clone());
    let mut longest = 0;
    for node in survey.unwrap_or_default().listing_nodes {
        let Ok(list) = cx.order::<ClientList>(shard, Order::Clients(node)).await else { return };
        longest = longest.max(list.clients.len());
        cx.net().client_lists.fetched.push((NodeId(node), Arc::new(list)));
    }
    cx.sleep(PAUSE_PER_CLIENT * longest as u32).await;
}
