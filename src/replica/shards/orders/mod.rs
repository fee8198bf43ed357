//! Executes the orders that aren't changes: what a node answers to other shards and to `cachecli`.
//!
//! | file | content |
//! |---|---|
//! | `facts` | the descriptions of this shard |
//! | `slots` | choosing the slots of a move, copying them, and listing their keys |

pub mod facts;
mod slots;

use std::time::Duration;

use super::client_commands;
use super::errors::{ShardResult, unreachable};
use super::health::Members;
use super::task::TaskContext;
use crate::raft::NodeId;
use crate::replica::group::Group;
use crate::request::directory::{Listed, Vitals};
use crate::request::shards::{
    Change, Map, Order, Overview, Report, ShardId, Survey, answer, elsewhere,
};
use crate::request::{Answer, Reply, Value};
use crate::types::hidden::outbox::{OUTBOX, waiting_in};

/// The time between two looks at an outbox whose messages a client waits for.
const OUTBOX_INTERVAL: Duration = Duration::from_millis(1);

/// Executes an order that isn't a change.
pub async fn execute(cx: &TaskContext, order: Order) -> ShardResult {
    // Most orders first wait for a read index, so that their answers are current. These don't:
    // reports on health must work without a leader, and many probes must cost the shard nothing.
    let is_survey = matches!(order, Order::Survey(_));
    let is_overview =
        matches!(order, Order::Layout | Order::Overview | Order::OverviewWithReplicas);
    let is_about_clients = matches!(
        order,
        Order::Clients(_) | Order::ForClientsElsewhere(_) | Order::ForClientsOfShard(_)
    );
    if !is_survey && !is_overview && !is_about_clients {
        cx.catch_up().await?;
    }

    Ok(match order {
        Order::Change(_) => unreachable!("a change goes to the log"),
        Order::Layout => {
            let Overview { node, own, map, .. } = cx.look(facts::overview).await;
            answer(&(node, own, map))
        }
        Order::Overview => {
            let overview = cx.look(facts::overview).await;
            answer(&Overview { health: cx.net().health(), ..overview })
        }
        Order::OverviewWithReplicas => answer(&overview_with_replicas(cx).await),
        Order::Survey(asker) => answer(&(survey(cx, asker).await?, members(cx).await)),
        Order::Clients(node) => {
            let now = cx.now();
            answer(&cx.net().client_lists.list_of(NodeId(node), now))
        }
        Order::ForClientsElsewhere(command) => {
            answer(&client_commands::send_to_all(cx, command).await)
        }
        Order::ForClientsOfShard(command) => {
            answer(&client_commands::send_to_own_shard(cx, command).await)
        }
        Order::Report => answer(&cx.look(facts::report).await),
        Order::Details => answer(&cx.look(facts::details).await),
        Order::Room => answer(&cx.look(facts::room).await),
        Order::Common => answer(&cx.look(facts::common).await),
        Order::Owner(id) => answer(&cx.look(move |group| group.fsm().owner_of_session(id)).await),
        Order::Pick(count) => answer(&slots::pick(cx, count).await?),
        Order::Copy(id, bytes) => answer(&slots::copy(cx, id, bytes).await?),
        Order::CountKeys(slot) => {
            let count = cx.look(move |group| slots::count_keys(group, slot as usize)).await;
            Reply::Answers(vec![Answer::Value(Value::Integer(count as i64))])
        }
        Order::Keys(slot, count) => {
            let names = slots::list_keys(cx, slot as usize, count).await?;
            Reply::Answers(vec![Answer::Value(Value::List(names))])
        }
        Order::Relayed => answer(&await_relay(cx).await?),
        Order::Hold(holder, is_on) => answer(&hold(cx, holder, is_on).await?),
    })
}

async fn survey(cx: &TaskContext, asker: ShardId) -> ShardResult<Survey> {
    if !cx.net().own.has_leader {
        return Err(unreachable());
    }
    let now = cx.now();
    let listing_nodes = cx.net().client_lists.listing_nodes(now);
    Ok(cx.look(move |group| facts::survey(group, asker, listing_nodes)).await)
}

async fn members(cx: &TaskContext) -> Members {
    // A node without a state would count as serving, and the directory may not have a new one yet.
    let mut read_replicas = cx.look(facts::read_replicas).await;
    read_replicas.retain(|replica| cx.net().own.directory.member(replica.id).is_some());

    let vitals_of = |&Listed { node, state, durable, .. }: &Listed| Vitals { node, state, durable };
    Members {
        read_replicas,
        vitals: cx.net().own.directory.members.iter().map(vitals_of).collect(),
    }
}

/// The map has only voters, so that no shard routes through a read replica. It has no states either.
/// Those of other shards are known from the probes.
async fn overview_with_replicas(cx: &TaskContext) -> (Overview, Vec<Vitals>) {
    let mut overview = cx.look(facts::overview).await;
    let own_members = members(cx).await;

    let net = cx.net();
    let mut all_vitals = Vec::new();
    for shard in &mut overview.map.shards {
        // The first node with a cluster port appears as the master, and has to be a voter.
        if shard.nodes.iter().all(|node| node.cluster_port == 0) {
            continue;
        }
        let Members { mut read_replicas, mut vitals } = match net.probes.get(&shard.id) {
            _ if shard.id == overview.own => own_members.clone(),
            Some(probes) => probes.members.clone(),
            None => Members::default(),
        };

        // A stand-in appears as the master, and not as failed, although this node can't reach it.
        if let Some(stand_in) = net.own.directory.cluster_stand_in
            && shard.id == overview.own
        {
            shard.nodes.sort_by_key(|node| node.id != stand_in);
            vitals.retain(|known| known.node != stand_in);
        }

        // The map may know of a promotion before the next probe does.
        read_replicas.retain(|replica| shard.nodes.iter().all(|voter| voter.id != replica.id));
        shard.nodes.extend(read_replicas);
        all_vitals.extend(vitals);
    }
    (Overview { health: net.health(), ..overview }, all_vitals)
}

/// Waits until the messages that are in the outbox now have left it.
async fn await_relay(cx: &TaskContext) -> ShardResult<()> {
    let waiting = |group: &Group| waiting_in(&group.fsm().hidden_rows(OUTBOX));
    let end = cx.deadline();
    let next_number = cx.look(waiting).await.end;
    while cx.look(waiting).await.start < next_number {
        if cx.now() >= end {
            return Err(unreachable());
        }
        cx.sleep(OUTBOX_INTERVAL).await;
    }
    Ok(())
}

/// Begins, renews or ends the hold of a backup. After the reply, each shard has the slots that it
/// will keep for as long as the hold lasts.
async fn hold(cx: &TaskContext, holder: u64, is_on: bool) -> ShardResult<()> {
    if !cx.net().own.is_sharded || !cx.net().is_listed() {
        return Ok(());
    }

    let cx = &cx.within(cx.timeout());
    cx.order::<()>(cx.first(), Change::Hold(holder, is_on)).await?;
    if !is_on {
        return Ok(());
    }

    let map = await_map(cx, cx.first(), |map| map.open_move().is_none()).await?;
    for shard in map.shards.iter().filter(|shard| !shard.slots.is_empty()) {
        await_map(cx, shard.id, |own| own.moved_at >= map.moved_at).await?;
    }
    Ok(())
}

async fn await_map(
    cx: &TaskContext,
    shard: ShardId,
    fits: impl Fn(&Map) -> bool,
) -> ShardResult<Map> {
    loop {
        let report: Report = cx.order(shard, Order::Report).await?;
        let map = report.standing.unwrap_or_default().map;
        if fits(&map) {
            return Ok(map);
        }
        cx.retry(cx.deadline(), elsewhere()).await?;
    }
}
