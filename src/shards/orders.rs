//! What a node does for its shard: it executes orders, relays messages, and names its cluster port.

use std::time::Duration;

use super::task::{Cx, Outcome, answers_of, refused, run_all};
use crate::encoding::Wire;
use crate::fsm::sharding::moves::Departure;
use crate::group::Group;
use crate::request::shards::{
    Change, FIRST_NAME, Map, Move, Node, Order, Report, SLOTS, Shard, Slots, Stage, answer,
};
use crate::request::{Call, Command, Request};
use crate::types::hidden::outbox::{MESSAGES, OUTBOX};
use crate::types::hidden::scripts;

/// The size up to which slots share a move, and up to which one moves alone.
const MOVE_BYTES: u64 = 4 << 20;
const SLOT_BYTES: u64 = 64 << 20;

/// The number of steps of a scan in one turn.
const STEPS_PER_TURN: usize = 16;

/// The maximum number of messages in one entry.
const RELAYED_AT_ONCE: usize = 1000;

/// The pause after a duty has failed.
const PAUSE: Duration = Duration::from_millis(200);

const IMPORTING: &str = "an import is unfinished";

/// Executes an order that isn't a change.
pub async fn execute(cx: Cx, order: Order) -> Outcome {
    if order != Order::Layout {
        // After this read, the node has applied all that was committed when the order was given.
        let own = cx.net().own;
        cx.send(own, run_all(Vec::new())).await?;
    }
    Ok(match order {
        Order::Change(_) => unreachable!("a change goes to the log"),
        Order::Layout => answer(&cx.look(layout).await),
        Order::Report => answer(&cx.look(report).await),
        Order::Common => answer(&cx.look(common).await),
        Order::Owner(id) => answer(&cx.look(move |it| it.fsm().owner_of_session(id)).await),
        Order::Pick(count) => answer(&pick(&cx, count as usize).await?),
        Order::Copy(id, bytes) => answer(&copy(&cx, id, bytes).await?),
    })
}

pub fn id_of(group: &Group) -> u128 {
    group.config().cluster.map_or(0, |cluster| cluster.0)
}

fn nodes(group: &Group) -> Vec<Node> {
    let mut voters = group.members();
    voters.retain(|member| member.voter);
    voters.sort_by_key(|member| !member.leader);
    let nodes = voters.into_iter().map(|it| Node {
        id: it.node,
        peer_address: it.peer_address,
        client_address: it.client_address,
        cluster_port: group.fsm().cluster_port(it.node),
    });
    nodes.collect()
}

fn layout(group: &Group) -> (u128, u128, Map) {
    let id = id_of(group);
    let alone =
        Shard { id, name: FIRST_NAME.into(), slots: Slots::of(0..SLOTS), ..Shard::default() };
    let mut map = match (group.fsm().standing(), &group.config().shard) {
        (Some(standing), _) => standing.map.clone(),
        (None, Some(_)) => Map::default(),
        (None, None) => Map { shards: vec![alone], ..Map::default() },
    };
    map.shards.iter_mut().filter(|it| it.id == id).for_each(|own| own.nodes = nodes(group));
    (group.raft().id().0, id, map)
}

fn report(group: &Group) -> Report {
    let (fsm, users, memory) = (group.fsm(), group.users(), group.memory_limit());
    let (name, keys) = (group.config().shard.clone().unwrap_or_default(), group.public_keys());
    let password = if users.admits_any_node() { "no" } else { "a" };
    let tls = if users.requires_tls { "required" } else { "not required" };
    let (format, policy) = (fsm.format(), memory.eviction.name());
    Report {
        shard: Shard { id: id_of(group), name, nodes: nodes(group), keys, ..Shard::default() },
        standing: fsm.standing().map(|it| (**it).clone()),
        index: fsm.applied(),
        keys: fsm.keys(),
        memory_bytes: fsm.memory_bytes(),
        limit_bytes: memory.bytes,
        settings: format!("{format}, {policy}, {password} password, TLS between nodes {tls}"),
        common_hash: fsm.common_hash(),
        has_messages: has_messages(group),
    }
}

pub fn common(group: &Group) -> Change {
    Change::Common(id_of(group), group.fsm().applied(), group.fsm().common(true).into())
}

/// Chooses adjacent slots, from the highest one downwards.
async fn pick(cx: &Cx, count: usize) -> Outcome<(Slots, u64)> {
    if cx.look(|group| group.fsm().is_importing()).await {
        return Err(refused(IMPORTING));
    }
    let (own, mut chosen, mut sum, mut steps) = (cx.standing(), Slots::default(), 0, 0_usize);
    let is_forced = own.map.get(own.id).is_some_and(|it| it.stage == Stage::Forced);
    for slot in own.slots.ranges().iter().cloned().flatten().rev() {
        let (mut cursor, mut bytes, mut has_more) = (0, 0, true);
        while has_more && (is_forced || bytes <= SLOT_BYTES) {
            let step = move |group: &Group| {
                let slots = Slots::of(slot..slot + 1);
                (
                    group.fsm().visit(&slots, &mut cursor, |it| bytes += it.memory_bytes()),
                    cursor,
                    bytes,
                )
            };
            (has_more, cursor, bytes) = cx.look(step).await;
            steps += 1;
            if steps.is_multiple_of(STEPS_PER_TURN) {
                cx.sleep(Duration::ZERO).await;
            }
        }
        if chosen.count() > 0 && (sum + bytes > MOVE_BYTES || chosen.count() >= count) {
            break;
        } else if is_forced || bytes <= SLOT_BYTES {
            (chosen, sum) = (chosen.with(&Slots::of(slot..slot + 1)), sum + bytes);
        }
    }
    let reason = "each of its slots has more than 64 MiB: `shards remove --force` moves those too";
    if chosen.count() > 0 { Ok((chosen, sum)) } else { Err(refused(reason)) }
}

/// The open move with this id. A node that is loading a snapshot has none.
fn open_move(group: &Group, id: u64) -> Outcome<Move> {
    let open = group.fsm().standing().and_then(|it| it.map.open_move()).filter(|it| it.id == id);
    match open {
        Some(_) if group.fsm().is_importing() => Err(refused(IMPORTING)),
        Some(open) if group.serves() => Ok(open.clone()),
        _ => Err(refused("the move isn't open at its source")),
    }
}

/// Writes the slots of a move to the log of its target. Any failure ends that for good.
async fn copy(cx: &Cx, id: u64, bytes: u64) -> Outcome<()> {
    let target = cx.look(move |group| open_move(group, id)).await?.target;
    // Later scripts reach all shards as they arrive.
    if cx.standing().map.get(target).is_some_and(|it| it.slots.count() == 0) {
        for call in scripts::copies(&cx.look(|it| it.fsm().hidden_rows(scripts::HIDDEN[0])).await) {
            cx.send(target, Request::run(Command::Call(call))).await?;
        }
    }
    let mut departure = Departure::default();
    for number in 0.. {
        let next = move |group: &Group| {
            open_move(group, id).map(|it| (departure.next_piece(group.fsm(), &it.slots), departure))
        };
        let (Some(records), rest) = cx.look(next).await? else { break };
        let growth_bytes = if number == 0 { bytes } else { 0 };
        cx.order::<()>(target, Change::Piece { id, number, growth_bytes, records }).await?;
        departure = rest;
    }
    Ok(())
}

/// Whether the outbox has a row besides its counter.
pub fn has_messages(group: &Group) -> bool {
    group.fsm().hidden_rows(OUTBOX).len() > 1
}

/// Has the first shard publish the oldest messages of the outbox, and then removes them.
pub async fn relay(cx: Cx) {
    let (own, rows) = (cx.standing(), cx.look(|group| group.fsm().hidden_rows(OUTBOX)).await);
    let messages = rows.in_section(MESSAGES).take(RELAYED_AT_ONCE);
    let Some(first) = messages.clone().next().map(|row| row.name.number) else { return };
    let [id, start, end] =
        [own.id.encoded(), first.encoded(), (first + messages.len() as u64).encoded()];
    let words = [&b"_relay"[..], &id, &start].into_iter().chain(messages.map(|row| row.value));
    let calls =
        [(own.first, Call::internal(words)), (own.id, Call::internal([b"_relayed", &end[..]]))];
    for (shard, call) in calls {
        if cx.send(shard, Request::run(Command::Call(call))).await.and_then(answers_of).is_err() {
            return cx.sleep(PAUSE).await;
        }
    }
}

/// Stores this node's port for clients of Redis Cluster in its shard.
pub async fn name_port(cx: Cx, node: u128, port: u16) {
    let own = cx.net().own;
    // The caller looks again after the pause.
    let _ = cx.order::<()>(own, Change::Port(node, port.into())).await;
    cx.sleep(PAUSE).await;
}
