//! The coordinator: the first shard's leader keeps the map up to date, and evens out the slots.
//!
//! A move takes three revisions of the map:
//!
//! 1. The first *opens* it. From that entry on, the source refuses the slots, reads included, because
//!    the target may take writes before the source hears of the decision. It copies them to the target.
//! 2. The second *decides* it. If the whole copy was confirmed, the target owns the slots. After any
//!    failure, or under a new coordinator, they stay. Nothing is resumed, and no timer decides.
//! 3. Once the owner has the decision, the third *closes* it, and nodes send what they have held.
//!
//! Each revision names the one that it replaces, so a deposed coordinator changes nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::net::{Net, unreachable};
use super::orders;
use super::task::{Cx, Outcome, refused};
use crate::request::Reply;
use crate::request::shards::{Change, Map, Move, Order, Report, Shard, ShardId, Slots, Stage};

/// The time between two questions to a shard.
const INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a failed move doubles from the first to the second. A new coordinator pauses too,
/// so that all nodes route by a map before any slot moves.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(16)];

/// The revision and the last report of each shard that answers.
pub type Reports = Rc<RefCell<BTreeMap<ShardId, (u64, Report)>>>;

fn has(reports: &Reports, shard: ShardId, revision: u64) -> bool {
    reports.borrow().get(&shard).is_some_and(|it| it.0 >= revision)
}

/// Asks a shard for reports, and sends it the users, the functions and the maps that it lacks.
pub async fn watch(cx: Cx, reports: Reports, shard: ShardId) {
    let round = async || -> Outcome<()> {
        let report: Report = cx.order(shard, Order::Report).await?;
        let own_hash = cx.look(|group| group.fsm().common_hash()).await;
        if report.common_hash != own_hash && shard != cx.standing().first {
            cx.order::<()>(shard, cx.look(orders::common).await).await?;
        }
        let mut revision = report.standing.as_ref().map_or(0, |it| it.map.revision);
        let end = cx.now() + INTERVAL;
        loop {
            reports.borrow_mut().insert(shard, (revision, report.clone()));
            cx.net().notify();
            let newer = |net: &mut Net| {
                Some(&net.standing.map).filter(|it| it.revision > revision).cloned()
            };
            let Some(map) = cx.until(end, newer).await.filter(|_| cx.now() < end) else {
                return Ok(());
            };
            revision = map.revision;
            if shard != map.first() {
                cx.order::<()>(shard, Change::Map(0, map)).await?;
            }
        }
    };
    while cx.standing().map.get(shard).is_some() {
        if round().await.is_err() {
            reports.borrow_mut().remove(&shard);
            cx.sleep(INTERVAL / 5).await;
        }
    }
    reports.borrow_mut().remove(&shard);
}

/// Runs for as long as this node leads the first shard.
pub async fn coordinate(cx: Cx, reports: Reports, slots_per_move: usize) {
    let (mut move_at, mut failures, mut problem) = (cx.now() + PAUSES[0], 0, String::new());
    loop {
        let is_due = |net: &mut Net| {
            let map = updated(&net.standing.map, &reports, &problem);
            let may_move = net.now >= move_at && !pairs(&map, &reports).is_empty();
            (map != net.standing.map || may_move).then_some(map)
        };
        let end = if move_at > cx.now() { move_at } else { cx.now() + INTERVAL };
        let Some(map) = cx.until(end, is_due).await else { continue };
        if map != cx.standing().map {
            if commit(&cx, map).await.is_err() {
                cx.sleep(INTERVAL).await;
            }
            continue;
        }
        // After a failure, other shards get their turn.
        let (pairs, start) = (pairs(&map, &reports), cx.now());
        let (source, target, count) = pairs[failures as usize % pairs.len()];
        match move_slots(&cx, &reports, source.id, target.id, count.min(slots_per_move)).await {
            Ok(()) => {
                // Requests that need all slots get through while this rests.
                (move_at, failures, problem) = (cx.now() + cx.now().since(start), 0, String::new());
            }
            Err(error) => {
                let reason = if let Reply::Error(_, reason) = &error { reason } else { "no reply" };
                problem =
                    format!("slots can't move from {} to {}: {reason}", source.name, target.name);
                log::warn!("{problem}");
                move_at = cx.now() + PAUSES[1].min(PAUSES[0] * 2_u32.saturating_pow(failures));
                failures += 1;
            }
        }
    }
}

/// Makes a changed copy of a map its next revision.
async fn commit(cx: &Cx, map: Map) -> Outcome<()> {
    let (first, revision) = (map.first(), map.revision);
    cx.order(first, Change::Map(revision, Map { revision: revision + 1, ..map })).await
}

/// Returns the map as it should be by the reports, while this coordinator copies nothing.
fn updated(old: &Map, reports: &Reports, problem: &str) -> Map {
    let mut map = old.clone();
    let is_spread = old.shards.iter().all(|it| has(reports, it.id, old.revision));
    map.shards.retain(|it| it.stage != Stage::Gone || !has(reports, it.id, old.revision));
    for shard in &mut map.shards {
        let reports = reports.borrow();
        let Some((_, report)) = reports.get(&shard.id) else { continue };
        shard.nodes.clone_from(&report.shard.nodes);
        // The node that has answered may not have got the newest key yet.
        if shard.keys.starts_with(&report.shard.keys) {
            shard.keys_are_spread |= is_spread;
        } else {
            (shard.keys, shard.keys_are_spread) = (report.shard.keys.clone(), false);
        }
        // Only a report from after its last slot has left can say that no message will follow.
        let is_empty = report.standing.as_ref().is_some_and(|it| it.map.moved_at == old.moved_at)
            && shard.slots.count() == 0
            && old.moving.is_none();
        if shard.stage != Stage::Active && is_empty && !report.has_messages {
            shard.stage = Stage::Gone;
        }
    }
    if let Some(Move { slots, decided_at, .. }) = &mut map.moving {
        let owner = slots.ranges().first().and_then(|it| old.owner(it.start));
        if *decided_at == 0 {
            *decided_at = old.revision + 1;
        } else if owner.is_none_or(|it| has(reports, it.id, *decided_at)) {
            map.moving = None;
        }
    }
    map.problem = if map.is_balanced() { String::new() } else { problem.to_owned() };
    map
}

/// Lists the possible moves between shards that answer: source, target and number of slots.
fn pairs<'a>(map: &'a Map, reports: &Reports) -> Vec<(&'a Shard, &'a Shard, usize)> {
    let all =
        map.excesses().filter(|it| map.moving.is_none() && reports.borrow().contains_key(&it.0.id));
    let pairs = all.clone().filter(|it| it.1 > 0).flat_map(|(source, excess)| {
        let targets = all.clone().filter(|it| it.1 < 0);
        targets.map(move |(target, lack)| (source, target, excess.min(-lack) as usize))
    });
    pairs.collect()
}

/// Opens a move, and decides it for the target. After an error, [`updated`] aborts it.
async fn move_slots(
    cx: &Cx,
    reports: &Reports,
    source: ShardId,
    target: ShardId,
    count: usize,
) -> Outcome<()> {
    let both_have = async |revision| {
        let have = |_: &mut Net| {
            [source, target].iter().all(|&it| has(reports, it, revision)).then_some(())
        };
        cx.until(cx.deadline(), have).await.ok_or_else(unreachable)
    };
    let (mut map, changed) =
        (cx.standing().map.clone(), || refused("the map has changed meanwhile"));
    both_have(map.revision).await?;
    let (slots, bytes): (Slots, u64) = cx.order(source, Order::Pick(count as u32)).await?;
    map.get(source).filter(|it| slots.without(&it.slots).count() == 0).ok_or_else(changed)?;
    let id = map.revision + 1;
    map.moving = Some(Move { id, source, target, slots: slots.clone(), decided_at: 0 });
    commit(cx, map).await?;
    both_have(id).await?;
    cx.order::<()>(source, Order::Copy(id, bytes)).await?;

    let mut map = cx.standing().map.clone();
    let open =
        map.moving.as_mut().filter(|it| it.id == id && it.decided_at == 0).ok_or_else(changed)?;
    (open.decided_at, map.moved_at) = (map.revision + 1, map.revision + 1);
    for shard in &mut map.shards {
        let change = if shard.id == target { Slots::with } else { Slots::without };
        shard.slots = change(&shard.slots, &slots);
    }
    commit(cx, map).await
}
