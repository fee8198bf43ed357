//! Measures the commands that applications send, on three nodes beside a Valkey with two replicas.
//! The last release is measured too, and on request so are both servers with TLS.
//!
//! The servers take turns, and each rate is divided by Valkey's of the same round. So a machine
//! whose speed drifts affects both sides of a ratio alike.
//!
//! Both servers compact their log after 64 MB, which pipelined SETs write in about two seconds. A
//! round has to be longer than that. Otherwise its ratio mostly tells which server compacted.

mod contestant;
mod loads;
mod paced;
mod template;

use std::path::Path;
use std::time::Duration;

use contestant::{Contestant, Tls};
use hdrhistogram::Histogram;
use loads::{Kind, LOADS, Load, MIXES};

use crate::load::histogram;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Binaries, Cluster, RELEASE_NAME, note_new_leader};
use crate::servers::redis::{Links, VALKEY, tls_address};
use crate::servers::{Promise, Server};
use crate::slow_disk::{check_delay, launcher};
use crate::tls::Certificate;
use crate::{Outcome, Settings};

/// The names of the cells in each row, in the order of their turns. The two servers of each ratio
/// are neighbours.
const NAMES: [&str; 5] = [
    "raftcache",
    "valkey with two replicas",
    RELEASE_NAME,
    "raftcache, TLS",
    "valkey with two replicas, TLS",
];

/// The positions of these cells.
const OURS: usize = 0;
const PEER: usize = 1;
const RELEASED: usize = 2;
const OURS_TLS: usize = 3;
const PEER_TLS: usize = 4;

/// The servers in the order of [`NAMES`], or the reason why one is missing. Those with TLS are left
/// out unless they are wanted.
type Field<'a> = Vec<Outcome<Contestant<'a>>>;

/// The conditions under which a mix is measured besides the usual ones.
#[derive(Clone, Copy)]
pub enum Hardship {
    /// Each sync takes this much longer.
    SlowDisk(Duration),
    /// Proxies delay each message between nodes by this time.
    Zones(Duration),
}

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
        let field = start(settings, &dir, has_tls.then_some(&certificate))?;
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

        let field = start_with_hardship(settings, &dir, hardship)?;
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

fn start_with_hardship(
    settings: &Settings,
    dir: &Path,
    hardship: Hardship,
) -> Outcome<Field<'static>> {
    let cluster = |binaries: &Binaries, name: &str| -> Outcome<Server> {
        let dir = dir.join(name);
        let cluster = match hardship {
            Hardship::SlowDisk(delay) => {
                let binaries = Binaries { launcher: launcher(delay..=delay)?, ..binaries.clone() };
                Cluster::start(&binaries, &dir, 3, &[])?
            }
            Hardship::Zones(delay) => Cluster::start_apart(binaries, &dir, 3, &[], delay)?,
        };
        Ok(cluster.server)
    };

    let ours = cluster(&settings.binaries, "ours")?;
    let peer_dir = dir.join("valkey");
    let peer = match hardship {
        Hardship::SlowDisk(delay) => {
            VALKEY.launch_replicated(&peer_dir, Links::Plain, &launcher(delay..=delay)?)
        }
        Hardship::Zones(delay) => VALKEY.start_replicated(&peer_dir, Links::Delayed(delay)),
    };
    let released = settings.release().and_then(|binaries| cluster(binaries, "released"));

    let servers = [Ok(ours), peer, released];
    if let Hardship::SlowDisk(delay) = hardship {
        for server in servers.iter().flatten() {
            check_delay(server, delay)?;
        }
    }
    let plain = |server| Contestant { server, tls: None };
    Ok(servers.into_iter().map(|server| server.map(plain)).collect())
}

fn start<'a>(
    settings: &Settings,
    dir: &Path,
    certificate: Option<&'a Certificate>,
) -> Outcome<Field<'a>> {
    let plain = |server| Contestant { server, tls: None };
    let cluster = |binaries: &Binaries, name: &str, flags: &[&str]| -> Outcome<Server> {
        Ok(Cluster::start(binaries, &dir.join(name), 3, flags)?.server)
    };
    let ours = plain(cluster(&settings.binaries, "ours", &[])?);
    let peer = VALKEY.start_replicated(&dir.join("valkey"), Links::Plain).map(plain);
    let released = match settings.release() {
        Ok(binaries) => Ok(plain(cluster(binaries, "released", &[])?)),
        Err(reason) => Err(reason),
    };
    let mut field = vec![Ok(ours), peer, released];
    let Some(certificate) = certificate else { return Ok(field) };

    let secure = |server, address| Contestant { server, tls: Some(Tls { address, certificate }) };
    let Certificate { cert, key, ca, .. } = certificate;
    let flags = ["--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, "--peer-tls", "only"];
    let ours_tls = cluster(&settings.binaries, "ours-tls", &flags)?;
    let address = ours_tls.addresses[ours_tls.leader];
    let ours_tls = secure(ours_tls, address);
    let peer_tls = VALKEY.start_replicated(&dir.join("valkey-tls"), Links::Tls(certificate));
    let peer_tls = peer_tls.and_then(|server| {
        let address = tls_address(&server)?;
        Ok(secure(server, address))
    });
    field.extend([Ok(ours_tls), peer_tls]);
    Ok(field)
}

/// Returns the row for the rate, and the one for the p99.9 if the load has a goal for it.
fn measure_load(
    settings: &Settings,
    field: &Field,
    load: &Load,
    title: String,
) -> Outcome<Vec<Row>> {
    eprintln!("{title}");
    let explain = |turn: usize, error| format!("{title}: {}: {error}", NAMES[turn]);
    let mut cells = Vec::new();
    for (turn, contestant) in field.iter().enumerate() {
        let mut cell = Cell::new(NAMES[turn], Promise::NONE);
        match contestant {
            Ok(contestant) => {
                contestant.prepare(settings, load).map_err(|error| explain(turn, error))?;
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
            let Ok(contestant) = &field[turn] else { continue };
            let result = contestant.measure(
                settings,
                load,
                round,
                &mut cells[turn],
                &mut latencies_ns[turn],
            );
            result.map_err(|error| explain(turn, error))?;
            note_new_leader(&contestant.server, &mut cells[turn])?;
        }
        // In a fixed order, a steady drift of the machine would always favour the same server.
        turns.reverse();
    }
    for (ours, peer) in [(OURS, PEER), (RELEASED, PEER), (OURS_TLS, PEER_TLS)] {
        if ours < cells.len() {
            cells[ours].ratios = cells[ours].ratios_to(&cells[peer]);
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
        let released = Cell { ratios: Vec::new(), ..row.cells[RELEASED].clone() };
        let ours = Cell { ratios: row.cells[OURS].ratios_to(&released), ..row.cells[OURS].clone() };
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
