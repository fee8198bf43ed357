//! Measures servers whose nodes are a round trip of 1 ms apart, as they are in different zones of
//! a region. Proxies delay the links between nodes, and clients reach their node without a delay.
//!
//! The peers are etcd, and a Valkey whose clients wait until a replica has synced each write.

mod round_trip;

use std::thread;
use std::time::Duration;

use crate::commands::{self, Hardship};
use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Cluster, LEASE, LEASE_NAME, note_new_leader};
use crate::servers::redis::{Links, VALKEY};
use crate::servers::{Promise, Server, etcd, filling, run, writing};
use crate::{Outcome, Settings, facts};

const ROUND_TRIP: Duration = Duration::from_millis(1);
const VALUE_BYTES: usize = 256;

const VALKEY_NAME: &str = "valkey with WAITAOF";

/// The definition of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Load {
    is_write: bool,
    is_at_leader: bool,
    clients: usize,
}

/// The load whose latency is compared with a round trip plus a sync.
const ONE_WRITER: Load = Load { is_write: true, is_at_leader: true, clients: 1 };

/// The reads whose median latency has a goal, and that goal in microseconds.
const READ_GOALS_US: [(Load, f64); 2] = [
    (Load { is_write: false, is_at_leader: true, clients: 50 }, 1300.0),
    (Load { is_write: false, is_at_leader: false, clients: 1 }, 1100.0),
];

impl Load {
    fn title(self) -> String {
        let command = if self.is_write { "SET" } else { "GET" };
        let node = if self.is_at_leader { "the leader" } else { "a follower" };
        format!("zones: {command} at {node}, clients {}", self.clients)
    }

    fn work(self, settings: &Settings) -> Work {
        let duration = if settings.is_quick { settings.command_load } else { settings.duration };
        let read_share = if self.is_write { 0.0 } else { 1.0 };
        Work { clients: self.clients, read_share, ..writing(keys(settings), VALUE_BYTES, duration) }
    }
}

/// There are fewer keys than usual, because etcd takes long to store them.
fn keys(settings: &Settings) -> std::ops::Range<u64> {
    0..settings.keys / 10
}

/// A server with its name in the table, or the reason why it is missing.
struct Contestant {
    name: &'static str,
    server: Outcome<Server>,
}

/// Measures all rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let delay = round_trip::delay_for(ROUND_TRIP)?;
    let round_trip = round_trip::measure(delay)?;
    let field = start(settings, delay)?;
    let mut rows = vec![round_trip_row(settings, &field[0], delay, round_trip)?];
    for is_write in [true, false] {
        for is_at_leader in [true, false] {
            for clients in [50, 1] {
                let load = Load { is_write, is_at_leader, clients };
                let row = measure_load(settings, &field, load)?;
                let ours = row.cells[0].clone();
                let read_latency = read_latency_row(&row, load);
                rows.push(row);
                rows.extend(read_latency);
                if load == ONE_WRITER {
                    // The disk's speed varies, so it is measured right after these writes.
                    let sync_us = facts::sync_us(&settings.dir)?;
                    rows.push(latency_row(&ours, microseconds(round_trip), sync_us));
                }
            }
        }
    }

    drop(field);
    rows.extend(commands::measure_mixes(settings, "zones", Hardship::Zones(delay))?);
    Ok(rows)
}

/// Starts raftcache in both read modes and then its peers, and stores the keys in each.
fn start(settings: &Settings, delay: Duration) -> Outcome<[Contestant; 4]> {
    let dir = settings.dir.join("zones");
    let ours = |name: &str, flags: &[&str]| -> Outcome<Server> {
        Ok(Cluster::start_apart(&settings.binaries, &dir.join(name), 3, flags, delay)?.server)
    };
    let valkey = VALKEY.start_with_wait_aof(&dir.join("valkey"), Links::Delayed(delay));
    let field = [
        Contestant { name: "raftcache", server: Ok(ours("ours", &[])?) },
        Contestant { name: LEASE_NAME, server: Ok(ours("lease", &LEASE)?) },
        Contestant { name: "etcd", server: etcd::start_apart(&dir.join("etcd"), delay) },
        Contestant { name: VALKEY_NAME, server: valkey },
    ];
    for server in field.iter().flat_map(|contestant| &contestant.server) {
        server.run_all(&filling(keys(settings), VALUE_BYTES))?;
        server.settle_briefly()?;
    }
    Ok(field)
}

/// Shows the round trip that the proxies really give. Under load they wait for a core, too.
fn round_trip_row(
    settings: &Settings,
    ours: &Contestant,
    delay: Duration,
    idle: Duration,
) -> Outcome<Row> {
    let server = ours.server.as_ref().map_err(ToString::to_string)?;
    let work = Load { clients: 50, ..ONE_WRITER }.work(settings);
    let busy = thread::scope(|scope| {
        let load = scope.spawn(|| server.run(&work));
        let busy = round_trip::measure(delay)?;
        load.join().expect("the generator does not panic")?;
        Outcome::Ok(busy)
    })?;
    let cell = |name, time| Cell::new(name, Promise::NONE).with(microseconds(time));
    let cells = vec![cell("while 50 clients write", busy), cell("on the idle machine", idle)];
    let title = "zones: the round trip between nodes".to_owned();
    Ok(Row { title, unit: Unit::Microseconds, floor: None, cells })
}

/// Measures a load at each server in turn. The faster peer comes second, so a goal that is met
/// holds against both.
fn measure_load(settings: &Settings, field: &[Contestant; 4], load: Load) -> Outcome<Row> {
    eprintln!("{}", load.title());
    let mut cells = field.each_ref().map(|contestant| empty_cell(contestant, load));
    let is_measured = cells.each_ref().map(|cell| cell.note.is_none());
    for _ in 0..settings.paired_rounds {
        for (turn, contestant) in field.iter().enumerate() {
            if let Ok(server) = &contestant.server
                && is_measured[turn]
            {
                measure_round(settings, server, load, &mut cells[turn])?;
            }
        }
    }
    let [mut ours, mut lease, mut faster, mut slower] = cells;
    if slower.median() > faster.median() {
        std::mem::swap(&mut faster, &mut slower);
    }
    ours.ratios = ours.ratios_to(&faster);
    lease.ratios = lease.ratios_to(&faster);
    let floor = load.is_write.then_some(Floor::Minimum(1.0));
    let cells = vec![ours, faster, slower, lease];
    Ok(Row { title: load.title(), unit: Unit::PerSecond, floor, cells })
}

/// Returns a cell without a figure. If the server can't take the load, its note says why.
fn empty_cell(contestant: &Contestant, load: Load) -> Cell {
    let mut cell = Cell::new(contestant.name, Promise::NONE);
    match &contestant.server {
        Ok(server) => cell.promise = server.promise,
        Err(reason) => cell.note = Some(reason.to_string()),
    }
    if contestant.name == VALKEY_NAME && load.is_write && !load.is_at_leader {
        cell.note = Some("a replica takes no writes".to_owned());
    }
    cell
}

fn measure_round(settings: &Settings, server: &Server, load: Load, cell: &mut Cell) -> Outcome<()> {
    let follower = (server.leader + 1) % server.addresses.len();
    let node = if load.is_at_leader { server.leader } else { follower };
    let tally = run(server.speaks, &[server.addresses[node]], &load.work(settings))?;
    if tally.wrong > 0 || tally.misses > 0 {
        let (wrong, misses) = (tally.wrong, tally.misses);
        return Err(format!("{}: {wrong} wrong values, {misses} missing", cell.name).into());
    }
    cell.record(&tally, if load.is_write { &tally.writes } else { &tally.reads });
    note_new_leader(server, cell)?;
    if load.is_write { server.settle_briefly() } else { Ok(()) }
}

/// Compares the median latency of one client's writes with the least that a write can take.
fn latency_row(ours: &Cell, round_trip_us: f64, sync_us: f64) -> Row {
    let latency = Cell { rounds: ours.p50_us.clone(), ..Cell::new("raftcache", ours.promise) };
    let least = Cell::new("a round trip plus a sync", Promise::NONE).with(round_trip_us + sync_us);
    let note = Some(format!("{round_trip_us:.0} µs + {sync_us:.0} µs"));
    Row {
        title: format!("{}: median latency", ONE_WRITER.title()),
        unit: Unit::Microseconds,
        floor: Some(Floor::Maximum(1.3)),
        cells: vec![latency, Cell { note, ..least }],
    }
}

/// Returns a row with each server's median latency, if the load has a goal for it.
fn read_latency_row(rate: &Row, load: Load) -> Option<Row> {
    let (_, goal_us) = READ_GOALS_US.into_iter().find(|&(with_goal, _)| with_goal == load)?;
    let latency = |cell: &Cell| Cell {
        rounds: cell.p50_us.clone(),
        note: cell.note.clone(),
        ..Cell::new(&cell.name, cell.promise)
    };
    Some(Row {
        title: format!("{}: median latency", rate.title),
        unit: Unit::Microseconds,
        floor: Some(Floor::Limit(goal_us)),
        cells: rate.cells.iter().map(latency).collect(),
    })
}

fn microseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
