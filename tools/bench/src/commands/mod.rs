//! Measures the commands that applications send, on three nodes beside a Valkey with two replicas.
//! The last release is measured too. So is the read mode `lease` if a load has reads, and on
//! request so are both servers with TLS.
//!
//! The servers take turns, and each rate is divided by Valkey's of the same round. So a machine
//! whose speed drifts affects both sides of a ratio alike.
//!
//! Both servers compact their log after 64 MB, which pipelined SETs write in about two seconds. A
//! round has to be longer than that. Otherwise its ratio mostly tells which server compacted.

mod contestant;
mod field;
mod loads;
mod paced;
mod template;

pub use field::Hardship;
use field::{Entrant, Role};
use hdrhistogram::Histogram;
use loads::{Kind, LOADS, Load, MIXES};

use crate::load::histogram;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::Promise;
use crate::servers::ours::note_new_leader;
use crate::tls::Certificate;
use crate::{Outcome, Settings};

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let loads: Vec<_> = LOADS.iter().filter(|load| settings.wants(&title(load))).collect();
    if loads.is_empty() {
        return Ok(Vec::new());
    }
    let certificate = Certificate::make(&settings.binaries, &settings.dir.join("commands-certs"))?;
    let dir = settings.dir.join("commands");
    let mut rows = Vec::new();
    for load in loads {
        // Each load gets new servers. Both kinds compact their log when it has grown by the size
        // of the last snapshot, so the data of one load would postpone that work in the next.
        let has_tls = settings.has_tls && !load.has_millions;
        let field = field::start(settings, &dir, load, None, has_tls.then_some(&certificate))?;
        rows.extend(measure_load(settings, &field, load, title(load))?);
        drop(field);
        std::fs::remove_dir_all(&dir)?;
    }
    rows.extend(worst_beside_release(&rows));
    Ok(rows)
}

/// Measures the selected mixes of one connection under a hardship. Their titles begin with `table`.
pub fn measure_mixes(settings: &Settings, table: &str, hardship: Hardship) -> Outcome<Vec<Row>> {
    let dir = settings.dir.join("mixes");
    let mut rows = Vec::new();
    for load in &MIXES {
        let title = title_in(table, load);
        if !settings.wants(&title) {
            continue;
        }

        let field = field::start(settings, &dir, load, Some(hardship), None)?;
        let of_load = measure_load(settings, &field, load, title)?;
        // The goals are those for the usual conditions. Valkey doesn't even wait for its replicas.
        rows.extend(of_load.into_iter().map(|row| Row { floor: None, ..row }));
        drop(field);
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(rows)
}

fn title(load: &Load) -> String {
    title_in(if load.has_millions { "three million keys" } else { "commands" }, load)
}

fn title_in(table: &str, load: &Load) -> String {
    match (load.clients, load.pipeline) {
        (_, 1) => format!("{table}: {}", load.title),
        (1, depth) => format!("{table}: one connection, {depth} in flight, {}", load.title),
        (_, depth) => format!("{table}: pipeline {depth}, {}", load.title),
    }
}

/// Returns the row for the rate, and the one for the p99.9 if the load has a goal for it.
fn measure_load(
    settings: &Settings,
    field: &[Entrant],
    load: &Load,
    title: String,
) -> Outcome<Vec<Row>> {
    eprintln!("{title}");
    let explain = |role: Role, error| format!("{title}: {}: {error}", role.name());
    let mut cells = Vec::new();
    for Entrant { role, contestant } in field {
        let mut cell = Cell::new(role.name(), Promise::NONE);
        match contestant {
            Ok(contestant) => {
                contestant.prepare(settings, load).map_err(|error| explain(*role, error))?;
                cell.promise = contestant.server.promise;
            }
            Err(reason) => cell.note = Some(reason.to_string()),
        }
        cells.push(cell);
    }
    let mut latencies_ns = vec![histogram::new(); field.len()];
    let mut turns = Vec::from_iter(0..field.len());
    for round in 1..=settings.command_rounds {
        for &turn in &turns {
            let Ok(contestant) = &field[turn].contestant else { continue };
            let result = contestant.measure(
                settings,
                load,
                round,
                &mut cells[turn],
                &mut latencies_ns[turn],
            );
            result.map_err(|error| explain(field[turn].role, error))?;
            note_new_leader(&contestant.server, &mut cells[turn])?;
        }
        // In a fixed order, a steady drift of the machine would always favour the same server.
        turns.reverse();
    }

    for (turn, entrant) in field.iter().enumerate() {
        if let Some(peer) = field.iter().position(|other| Some(other.role) == entrant.role.peer()) {
            cells[turn].ratios = cells[turn].ratios_to(&cells[peer]);
        }
    }

    if load.kind == Kind::Paced {
        let floor = Some(Floor::Maximum(load.goal));
        return Ok(vec![Row { title, unit: Unit::Milliseconds, floor, cells }]);
    }
    let rate = Row { title, unit: Unit::PerSecond, floor: Some(Floor::Minimum(load.goal)), cells };
    let tail = load.tail_goal.map(|goal| tail_row(&rate, &latencies_ns, goal));
    Ok([rate].into_iter().chain(tail).collect())
}

/// Returns a row with each server's p99.9 over all rounds together. That of a single round rests on
/// one or two slow commits.
fn tail_row(rate: &Row, latencies_ns: &[Histogram<u64>], goal: f64) -> Row {
    let mut cells = Vec::new();
    for (of_rate, latencies_ns) in rate.cells.iter().zip(latencies_ns) {
        let mut cell = Cell::new(&of_rate.name, of_rate.promise);
        cell.note.clone_from(&of_rate.note);
        if !latencies_ns.is_empty() {
            cell.rounds.push(latencies_ns.value_at_quantile(0.999) as f64 / 1e6);
        }
        cells.push(cell);
    }
    let title = format!("{}: p99.9", rate.title);
    Row { title, unit: Unit::Milliseconds, floor: Some(Floor::Maximum(goal)), cells }
}

/// Returns a row for the load in which this version does worst beside the last release.
fn worst_beside_release(rows: &[Row]) -> Option<Row> {
    let beside_release = |row: &Row| {
        let released = Cell { ratios: Vec::new(), ..row.cell(Role::Released.name())?.clone() };
        let ours = row.cell(Role::Ours.name())?;
        let ours = Cell { ratios: ours.ratios_to(&released), ..ours.clone() };
        let row = Row {
            title: format!("{}: the worst row beside the last release", row.title),
            unit: row.unit,
            floor: Some(Floor::Minimum(0.95)),
            cells: vec![ours, released],
        };
        Some((row.ratio()?, row))
    };
    let rates = rows.iter().filter(|row| row.unit == Unit::PerSecond);
    let worst = rates.filter_map(beside_release).min_by(|(a, _), (b, _)| a.total_cmp(b));
    worst.map(|(_, row)| row)
}
