//! The coordinator: the first shard's leader keeps the map up to date, and evens out the slots.
//!
//! A move takes three revisions of the map:
//!
//! 1. The first *opens* it. From that entry on, the source refuses the slots, reads included,
//!    because the target may take writes before the source learns of the decision. It copies them
//!    to the target.
//! 2. The second *decides* it. If the whole copy was acknowledged, the target owns the slots. After
//!    any failure, or under a new coordinator, they stay. Nothing is resumed, and no timer decides.
//! 3. Once the owner has the decision, the third *closes* it, and nodes send what they have held.
//!
//! Each revision names the one that it replaces, so a deposed coordinator changes nothing.
//!
//! `cachecli shards` only edits the map. Once the map is stored, its moves run whenever their shards
//! answer. So the command has to finish all its checks before it edits the map.
//!
//! A shard that misses the decision waits for it, because a timer could make two owners. There is
//! no balancing by load, and there are no parallel moves: one move at a time, by the number of
//! slots, is easy to abort.

use std::time::Duration;

use super::reachability;
use super::reports::{INTERVAL, Reports};
use crate::raft::Time;
use crate::replica::shards::errors::{ShardResult, refused, unreachable};
use crate::replica::shards::net::Net;
use crate::replica::shards::task::TaskContext;
use crate::request::Reply;
use crate::request::shards::{Change, Map, Move, Order, Report, Shard, ShardId, Slots, Stage};
use crate::request::warnings;

/// The pause after a failed move doubles from the first to the second.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);

/// A move that would bring the slots closer to their balance.
#[derive(Debug, Clone, Copy)]
struct CandidateMove<'a> {
    source: &'a Shard,
    target: &'a Shard,
    /// The most slots that it may have.
    count: usize,
}

/// What the coordinator remembers between two steps.
struct Coordinator<'a> {
    cx: &'a TaskContext,
    reports: &'a Reports,
    slots_per_move: usize,
    /// The earliest time for the next move.
    move_at: Time,
    /// The number of shards that the map last had.
    shard_count: usize,
    /// The number of moves in a row that have failed, and the reason for the last failure.
    failures: u32,
    problem: String,
}

/// Runs for as long as this node leads the first shard.
pub async fn coordinate(cx: &TaskContext, reports: &Reports, slots_per_move: usize) {
    let mut coordinator = Coordinator {
        cx,
        reports,
        slots_per_move,
        move_at: cx.now(),
        shard_count: 0,
        failures: 0,
        problem: String::new(),
    };
    loop {
        coordinator.step().await;
    }
}

impl Coordinator<'_> {
    /// Waits until there is something to do, and then updates the map or makes one move.
    async fn step(&mut self) {
        let cx = self.cx;
        let end = if self.move_at > cx.now() { self.move_at } else { cx.now() + INTERVAL };
        let Some(map) = cx.until(end, |net| self.due_map(net)).await else { return };
        if map != cx.shard_state().map {
            let result = commit(cx, map).await;
            if result.is_err() {
                cx.sleep(INTERVAL).await;
            }
            return;
        }

        // After a failure, other shards get their turn.
        let candidates = candidates(&map, self.reports);
        let candidate = candidates[self.failures as usize % candidates.len()];
        if candidate.target.slots.is_empty() {
            match reachability::check(cx, candidate.target).await {
                // The candidate is valid only for the map that it was chosen from.
                Ok(true) if cx.shard_state().map == map => {}
                Ok(_) => {
                    self.move_at = cx.now() + INTERVAL;
                    return;
                }
                Err(error) => return self.warn_and_back_off(candidate, &error),
            }
        }

        let begun_at = cx.now();
        match self.move_slots(candidate).await {
            Ok(()) => {
                // Requests that need all slots get through while this rests.
                self.move_at = cx.now() + cx.now().since(begun_at);
                self.failures = 0;
                self.problem.clear();
            }
            // The first shard has refused to open the move, which is no failure.
            Err(_) if is_held(&cx.net()) => {}
            Err(error) => self.warn_and_back_off(candidate, &error),
        }
    }

    /// Returns the map as it should be, if it differs from the present one or a move may begin.
    fn due_map(&mut self, net: &Net) -> Option<Map> {
        let present = &net.shard_state().map;
        // All nodes have to route by a map with the new shard before any slot moves to it.
        if present.shards.len() > self.shard_count {
            self.move_at = self.move_at.max(net.now + SHORTEST_PAUSE);
        }
        self.shard_count = present.shards.len();

        let problem = if net.shard_state().marks.is_paused {
            warnings::moves_paused().into()
        } else {
            self.problem.clone()
        };
        let map = updated(present, self.reports, &problem);
        let may_move =
            net.now >= self.move_at && !is_held(net) && !candidates(&map, self.reports).is_empty();
        (map != *present || may_move).then_some(map)
    }

    fn warn_and_back_off(
        &mut self,
        CandidateMove { source, target, .. }: CandidateMove<'_>,
        error: &Reply,
    ) {
        let reason = if let Reply::Error(_, reason) = error { reason } else { "no reply" };
        self.problem = warnings::move_failed(&source.name, &target.name, reason).into();
        log::warn!("{}", self.problem);

        let pause = SHORTEST_PAUSE.saturating_mul(2_u32.saturating_pow(self.failures));
        self.move_at = self.cx.now() + pause.min(LONGEST_PAUSE);
        self.failures = self.failures.saturating_add(1);
    }

    /// Opens a move, and decides it for the target. After an error, [`updated`] aborts it.
    async fn move_slots(&self, candidate: CandidateMove<'_>) -> ShardResult<()> {
        let cx = self.cx;
        let source = candidate.source.id;
        let target = candidate.target.id;

        let mut map = cx.shard_state().map.clone();
        self.await_revision([source, target], map.revision).await?;
        let count = candidate.count.min(self.slots_per_move) as u32;
        let (slots, bytes): (Slots, u64) = cx.order(source, Order::Pick(count)).await?;
        if !slots.without(&map.slots_of(source)).is_empty() {
            return Err(map_has_changed());
        }

        // The copy waits until the source has the open move, and so refuses the slots. The id of a
        // move is the revision that opens it, and `decided_at` is 0 while it is open.
        let id = map.revision + 1;
        map.moving = Some(Move { id, source, target, slots: slots.clone(), decided_at: 0 });
        commit(cx, map).await?;
        self.await_revision([source, target], id).await?;
        cx.order::<()>(source, Order::Copy(id, bytes)).await?;

        // The target has acknowledged the whole copy, so it can own the slots.
        let mut map = cx.shard_state().map.clone();
        let open = map.moving.as_mut().filter(|open| open.id == id && open.decided_at == 0);
        let open = open.ok_or_else(map_has_changed)?;
        open.decided_at = map.revision + 1;
        map.moved_at = map.revision + 1;
        for shard in &mut map.shards {
            let is_target = shard.id == target;
            shard.slots =
                if is_target { shard.slots.with(&slots) } else { shard.slots.without(&slots) };
        }
        commit(cx, map).await
    }

    async fn await_revision(&self, shards: [ShardId; 2], revision: u64) -> ShardResult<()> {
        let both_have = |_: &mut Net| {
            shards.iter().all(|&shard| self.reports.has(shard, revision)).then_some(())
        };
        self.cx.until(self.cx.deadline(), both_have).await.ok_or_else(unreachable)
    }
}

fn map_has_changed() -> Reply {
    refused("the map has changed meanwhile")
}

/// Whether the operator or a backup keeps the next move from beginning.
fn is_held(net: &Net) -> bool {
    net.shard_state().is_held(net.own.log_time_ms)
}

/// Makes a changed copy of a map its next revision.
async fn commit(cx: &TaskContext, map: Map) -> ShardResult<()> {
    let replaces = map.revision;
    cx.order(map.first(), Change::Map(replaces, Map { revision: replaces + 1, ..map })).await
}

/// Returns the map as it should be by the reports, while this coordinator copies nothing.
fn updated(old: &Map, reports: &Reports, problem: &str) -> Map {
    let mut map = old.clone();
    let has_map = |shard: &Shard| reports.has(shard.id, old.revision);
    let is_spread = old.shards.iter().all(has_map);
    // A shard that is gone stays in the map until it has learned that it is gone.
    map.shards.retain(|shard| shard.stage != Stage::Gone || !has_map(shard));
    for shard in &mut map.shards {
        reports.read(shard.id, |report| update_shard(shard, report, old, is_spread));
    }

    if let Some(moving) = &mut map.moving {
        let owner = moving.slots.iter().next().and_then(|slot| old.owner(slot));
        if moving.decided_at == 0 {
            // No copy is in progress, so this decides for the source.
            moving.decided_at = old.revision + 1;
        } else if owner.is_none_or(|owner| reports.has(owner.id, moving.decided_at)) {
            map.moving = None;
        }
    }

    map.problem = if map.is_balanced() { String::new() } else { problem.to_owned() };
    map
}

/// Updates a shard of the map `old` by its report. `is_spread` says that all shards have that map.
fn update_shard(shard: &mut Shard, report: &Report, old: &Map, is_spread: bool) {
    shard.nodes.clone_from(&report.shard.nodes);
    // The node that has answered may not have received the newest key yet.
    if shard.keys.starts_with(&report.shard.keys) {
        shard.keys_are_spread |= is_spread;
    } else {
        shard.keys.clone_from(&report.shard.keys);
        shard.keys_are_spread = false;
    }

    if shard.stage == Stage::Active || !shard.slots.is_empty() || old.moving.is_some() {
        return;
    }
    // Only a report from after its last slot has left can say that no message will follow.
    let is_recent = report.standing.as_ref().is_some_and(|own| own.map.moved_at == old.moved_at);
    if is_recent && !report.has_messages {
        shard.stage = Stage::Gone;
    }
}

/// Lists the possible moves between shards that answer.
fn candidates<'a>(map: &'a Map, reports: &Reports) -> Vec<CandidateMove<'a>> {
    if map.moving.is_some() {
        return Vec::new();
    }

    let answering = map.excesses().filter(|(shard, _)| reports.answers(shard.id));
    let mut candidates = Vec::new();
    for (source, excess) in answering.clone().filter(|&(_, excess)| excess > 0) {
        for (target, lack) in answering.clone().filter(|&(_, excess)| excess < 0) {
            let count = excess.unsigned_abs().min(lack.unsigned_abs());
            candidates.push(CandidateMove { source, target, count });
        }
    }
    candidates
}
