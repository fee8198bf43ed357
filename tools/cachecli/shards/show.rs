//! `shards` without a further word: the table of shards.

use raftcache::client::Error;
use raftcache::request::ErrorKind;
use raftcache::request::shards::{
    Details, MAX_SLOT_BYTES, Map, Order, Overview, Report, Shard, Stage,
};
use serde_json::{Value, json};

use super::orders::{client_of, map_at, order_once, overview_at};
use crate::args::Options;
use crate::commands::{Outcome, Session};
use crate::output::{Shown, size};
use crate::status::PATIENCE;

const HEADER: [&str; 9] =
    ["name", "state", "slots", "voters", "leader", "keys", "memory", "limit", "largest slot"];

/// The exit code if a shard doesn't serve. It is that of a refused write.
const UNHEALTHY: u8 = 4;

/// A shard of the map, and its answers.
struct Row<'a> {
    shard: &'a Shard,
    report: Option<Report>,
    details: Option<Details>,
    /// Whether the node of `--addr` gets no answer from it.
    is_cut_off: bool,
}

impl<'a> Row<'a> {
    async fn ask(options: &Options, shard: &'a Shard, view: &Overview) -> Result<Self, Error> {
        let is_cut_off = view.is_down(shard.id);
        let timeout = if is_cut_off { options.timeout().min(PATIENCE) } else { options.timeout() };
        let client = &mut client_of(options, shard).with_timeout(timeout);
        let report = match order_once::<Report>(client, &Order::Report).await {
            Err(error @ Error::Refused(ErrorKind::NoPermission | ErrorKind::Refused, _)) => {
                return Err(error);
            }
            result => result.ok(),
        };
        let mut details = None;
        if report.is_some() {
            details = order_once(client, &Order::Details).await.ok();
        }
        Ok(Self { shard, report, details, is_cut_off })
    }

    /// The reason why the shard doesn't serve all its slots.
    fn fault(&self) -> Option<&'static str> {
        let Some(report) = &self.report else { return Some("down") };
        if report.shard.id != self.shard.id {
            return Some("unlinked");
        }
        if self.details.as_ref().is_some_and(|details| details.is_in_doubt) {
            return Some("in doubt");
        }
        self.is_cut_off.then_some("cut off")
    }

    fn state(&self) -> &'static str {
        self.fault().unwrap_or(if self.shard.stage == Stage::Active { "active" } else { "leaving" })
    }

    fn leader(&self) -> Option<&str> {
        Some(&self.report.as_ref()?.shard.nodes.first()?.client_address)
    }

    /// The slots that have keys, each with its size in bytes.
    fn sizes(&self) -> impl Iterator<Item = (usize, u64)> {
        let sizes = self.details.iter().flat_map(|details| &details.sizes);
        sizes.map(|size| size.memory_bytes).enumerate().filter(|&(_, bytes)| bytes > 0)
    }

    fn largest_slot(&self) -> Option<(usize, u64)> {
        self.sizes().max_by_key(|&(_, bytes)| bytes)
    }

    fn immovable_slots(&self) -> impl Iterator<Item = (usize, u64)> {
        self.sizes().filter(|&(_, bytes)| bytes > MAX_SLOT_BYTES)
    }

    fn cells(&self) -> Vec<String> {
        let Shard { name, slots, nodes, .. } = self.shard;
        let mut cells = vec![
            name.clone(),
            self.state().to_owned(),
            slots.count().to_string(),
            nodes.len().to_string(),
            self.leader().unwrap_or_default().to_owned(),
        ];
        cells.extend(self.report.iter().flat_map(|report| {
            [report.keys.to_string(), size(report.memory_bytes), size(report.limit_bytes)]
        }));
        cells.extend(self.largest_slot().map(|(slot, bytes)| format!("{slot}: {}", size(bytes))));
        cells.resize(HEADER.len(), String::new());
        cells
    }

    fn json(&self) -> Value {
        let report = self.report.as_ref();
        json!({
            "name": self.shard.name,
            "state": self.state(),
            "slots": self.shard.slots.count(),
            "voters": self.shard.nodes.len(),
            "leader": self.leader(),
            "keys": report.map(|report| report.keys),
            "memory_bytes": report.map(|report| report.memory_bytes),
            "memory_limit_bytes": report.map(|report| report.limit_bytes),
            "largest_slot": self.largest_slot().map(|(slot, _)| slot),
            "largest_slot_bytes": self.largest_slot().map(|(_, bytes)| bytes),
            "slots_too_large_to_move": Vec::from_iter(self.immovable_slots().map(|(slot, _)| slot)),
        })
    }
}

pub async fn run(session: &mut Session) -> Outcome {
    let (own, map) = map_at(&mut session.client).await?;
    let view = overview_at(&mut session.client).await.ok().flatten().unwrap_or_default();
    let mut rows = Vec::new();
    for shard in &map.shards {
        rows.push(Row::ask(&session.options, shard, &view).await?);
    }
    let is_healthy = rows.iter().all(|row| row.fault().is_none());
    let of_first = rows.first().and_then(|row| row.details.as_ref());
    let note = if map.get(own).is_some_and(|shard| shard.stage == Stage::Gone) {
        "this shard is removed, so the table is out of date: stop its nodes"
    } else {
        summary(&map, of_first, is_healthy)
    };
    let json = json!({
        "shards": Vec::from_iter(rows.iter().map(Row::json)),
        "balanced": map.is_balanced(),
        "paused": of_first.is_some_and(|details| details.is_paused),
        "note": note,
    });
    let mut lines = format!("{note}\n");
    for row in &rows {
        for (slot, bytes) in row.immovable_slots() {
            let (name, size) = (&row.shard.name, size(bytes));
            lines += &format!("slot {slot} of shard {name} has {size}, and is too large to move\n");
        }
    }
    let cells = Vec::from_iter(rows.iter().map(Row::cells));
    let exit = if is_healthy { 0 } else { UNHEALTHY };
    Ok(Shown::rows(&HEADER, &cells, json).with_note(&lines).exiting(exit))
}

/// The line that says whether slots move, and why not.
fn summary<'a>(map: &'a Map, of_first: Option<&Details>, is_healthy: bool) -> &'a str {
    let (is_paused, is_held) = of_first.map_or((false, false), |it| (it.is_paused, it.is_held));
    match &*map.problem {
        _ if map.shards.is_empty() => "this shard isn't added yet",
        "" if is_paused => "the moves are paused: run `cachecli shards resume`",
        "" if map.is_balanced() => "the slots are balanced",
        "" if !is_healthy => "slots wait for a shard that doesn't serve",
        "" if is_held => "the moves wait for a backup or export",
        "" => "slots are moving",
        problem => problem,
    }
}
