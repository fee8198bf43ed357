//! `shards` without a subcommand: the table of shards.

use raftcache::client::{Client, Error};
use raftcache::request::ErrorKind;
use raftcache::request::shards::{
    Details, MAX_SLOT_BYTES, Map, Order, Overview, Report, Shard, ShardId, Stage, Survey,
};
use serde_json::{Value, json};

use super::orders::{client_of, map_at, order_once, overview_at};
use crate::args::Options;
use crate::commands::{Outcome, Session};
use crate::output::{Shown, raw_rows, size};
use crate::status::PATIENCE;
use crate::upgrade::check_floor;

const HEADER: [&str; 9] =
    ["name", "state", "slots", "voters", "leader", "keys", "memory", "limit", "largest slot"];

/// The exit code if a shard doesn't serve. A refused write has the same exit code.
const UNHEALTHY: u8 = 4;

/// A shard of the map, and its answers.
struct Row<'a> {
    shard: &'a Shard,
    report: Option<Report>,
    details: Option<Details>,
    /// Whether the node of `--addr` gets no answer from it.
    is_cut_off: bool,
    /// Its last answer to the node of `--addr`, if this machine reaches only that node.
    survey: Option<&'a Survey>,
    /// Whether it wasn't asked, because the cluster of `--addr` was restored and isn't linked with it.
    is_unlinked: bool,
}

/// The size of a shard's data, and its limit.
struct Usage {
    keys: u64,
    memory_bytes: u64,
    limit_bytes: u64,
}

impl<'a> Row<'a> {
    async fn ask(
        options: &Options,
        client: Client,
        shard: &'a Shard,
        view: &Overview,
    ) -> Result<Self, Error> {
        let is_cut_off = view.is_down(shard.id);
        let timeout = if is_cut_off { options.timeout().min(PATIENCE) } else { options.timeout() };
        let client = &mut client.with_timeout(timeout);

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
        Ok(Self { shard, report, details, is_cut_off, survey: None, is_unlinked: false })
    }

    fn unlinked(shard: &'a Shard) -> Self {
        Self {
            shard,
            report: None,
            details: None,
            is_cut_off: false,
            survey: None,
            is_unlinked: true,
        }
    }

    /// The reason why the shard doesn't serve all its slots. The state `in doubt` means that the
    /// shard is fenced. It is a value of the JSON output.
    fn fault(&self) -> Option<&'static str> {
        if self.is_unlinked {
            return Some("unlinked");
        }
        if let Some(survey) = self.survey {
            return survey.is_in_doubt.then_some("in doubt");
        }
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
        self.fault().unwrap_or(if self.is_leaving() { "leaving" } else { "active" })
    }

    fn is_leaving(&self) -> bool {
        self.shard.stage != Stage::Active
    }

    /// The state for the table, which doesn't let a fault hide a removal.
    fn full_state(&self) -> String {
        match self.fault() {
            Some(fault) if self.is_leaving() => format!("{fault}, leaving"),
            _ => self.state().to_owned(),
        }
    }

    fn leader(&self) -> Option<&str> {
        Some(&self.report.as_ref()?.shard.nodes.first()?.client_address)
    }

    fn usage(&self) -> Option<Usage> {
        match (&self.report, self.survey) {
            (&Some(Report { keys, memory_bytes, limit_bytes, .. }), _)
            | (None, Some(&Survey { keys, memory_bytes, limit_bytes, .. })) => {
                Some(Usage { keys, memory_bytes, limit_bytes })
            }
            (None, None) => None,
        }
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

    fn cells(&self, state: String) -> Vec<String> {
        let Shard { name, slots, nodes, .. } = self.shard;
        let mut cells = vec![
            name.clone(),
            state,
            slots.count().to_string(),
            nodes.len().to_string(),
            self.leader().unwrap_or_default().to_owned(),
        ];
        if let Some(Usage { keys, memory_bytes, limit_bytes }) = self.usage() {
            cells.extend([keys.to_string(), size(memory_bytes), size(limit_bytes)]);
        }
        if let Some((slot, bytes)) = self.largest_slot() {
            cells.push(format!("{slot}: {}", size(bytes)));
        }
        cells.resize(HEADER.len(), String::new());
        cells
    }

    fn json(&self) -> Value {
        let usage = self.usage();
        json!({
            "name": self.shard.name,
            "state": self.state(),
            "leaving": self.is_leaving(),
            "slots": self.shard.slots.count(),
            "voters": self.shard.nodes.len(),
            "leader": self.leader(),
            "keys": usage.as_ref().map(|usage| usage.keys),
            "memory_bytes": usage.as_ref().map(|usage| usage.memory_bytes),
            "memory_limit_bytes": usage.as_ref().map(|usage| usage.limit_bytes),
            "largest_slot": self.largest_slot().map(|(slot, _)| slot),
            "largest_slot_bytes": self.largest_slot().map(|(_, bytes)| bytes),
            "slots_too_large_to_move": Vec::from_iter(self.immovable_slots().map(|(slot, _)| slot)),
        })
    }
}

/// Asks each shard of the map for its row. The first shard's details say whether moves are paused.
pub async fn run(session: &mut Session) -> Outcome {
    let (own, map) = map_at(&mut session.client).await?;
    check_floor(&mut session.client).await?;
    let view = overview_at(&mut session.client).await.unwrap_or_default();
    // The map of a copy has the addresses of the original shards, which may still serve.
    let was_restored = map.revision > 0 && map.get(own).is_none();
    let mut rows = Vec::new();
    for shard in &map.shards {
        if was_restored {
            rows.push(Row::unlinked(shard));
            continue;
        }
        let client = client_of(&session.options, shard);
        rows.push(Row::ask(&session.options, client, shard, &view).await?);
    }
    let has_indirect_rows = complete_from_outside(session, own, &view, &mut rows).await?;

    let is_healthy = rows.iter().all(|row| row.fault().is_none());
    let of_first = rows.first().and_then(|row| row.details.as_ref());
    let note = if was_restored {
        "this shard was restored, so the table comes from its backup: run `cachecli shards relink`"
    } else if map.get(own).is_some_and(|shard| shard.stage == Stage::Gone) {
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
    if has_indirect_rows {
        lines += "This machine doesn't reach the shards' own addresses, so a row without a leader \
                  shows what the node of --addr knows.\n";
    }
    for row in &rows {
        for (slot, bytes) in row.immovable_slots() {
            let name = &row.shard.name;
            let size = size(bytes);
            lines += &format!("slot {slot} of shard {name} has {size}, and is too large to move\n");
        }
    }

    let cells = Vec::from_iter(rows.iter().map(|row| row.cells(row.full_state())));
    // Scripts compare the state in the raw output.
    let raw = raw_rows(&Vec::from_iter(rows.iter().map(|row| row.cells(row.state().to_owned()))));
    let exit = if is_healthy { 0 } else { UNHEALTHY };
    Ok(Shown::rows(&HEADER, &cells, json).with_raw(raw).with_note(&lines).exiting(exit))
}

/// Completes the rows behind a forwarded port, which is detected when the session has reached the
/// `own` shard, but that shard doesn't answer at its addresses. Returns whether a row now relies on
/// the report of the session's node, which probes the other shards even without a leader.
async fn complete_from_outside<'a>(
    session: &Session,
    own: ShardId,
    view: &'a Overview,
    rows: &mut [Row<'a>],
) -> Result<bool, Error> {
    let is_missed = |row: &&mut Row| row.shard.id == own && row.report.is_none();
    let Some(own_row) = rows.iter_mut().find(is_missed) else { return Ok(false) };
    let address = session.client.address();
    if own_row.shard.nodes.iter().any(|node| node.client_address == address) {
        return Ok(false);
    }

    let client = session.options.client(&[address]);
    *own_row = Row::ask(&session.options, client, own_row.shard, view).await?;
    for row in rows.iter_mut().filter(|row| row.report.is_none() && !row.is_cut_off) {
        row.survey = view.health_of(row.shard.id).and_then(|health| health.survey.as_ref());
    }
    Ok(rows.iter().any(|row| row.survey.is_some()))
}

/// The line that says whether slots move, and why not.
fn summary<'a>(map: &'a Map, of_first: Option<&Details>, is_healthy: bool) -> &'a str {
    let is_paused = of_first.is_some_and(|details| details.is_paused);
    let is_held = of_first.is_some_and(|details| details.is_held);
    match &*map.problem {
        _ if map.shards.is_empty() => "this shard isn't added yet",
        "" if is_paused => {
            "the moves are paused: run `cachecli shards resume`, but after a `relink --force`, first \
             import the emptied slots"
        }
        "" if map.is_balanced() => "the slots are balanced",
        "" if !is_healthy => "slots wait for a shard that doesn't serve",
        "" if is_held => "the moves wait for a backup or export",
        "" => "slots are moving",
        problem => problem,
    }
}
