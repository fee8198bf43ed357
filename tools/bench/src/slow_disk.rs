//! Measures raftcache, redis and valkey on a disk whose syncs take milliseconds, as those of
//! network disks do. All run with the library `slow_sync`, which delays each sync by the same time.

use std::ops::{Range, RangeInclusive};
use std::thread;
use std::time::Duration;

use crate::commands::{self, Hardship};
use crate::load::{Tally, Work};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Binaries, Cluster};
use crate::servers::{Promise, Server, filling, redis, writing};
use crate::{Outcome, Settings};

/// By how many milliseconds the syncs are delayed. The goals are those for the first.
const DELAYS_MS: [u64; 3] = [1, 3, 10];

const KEYS: Range<u64> = 0..10_000;
const VALUE_BYTES: usize = 256;

/// The definition of a row. Its figure is that of the readers, if there are any.
struct Load {
    title: &'static str,
    writers: usize,
    readers: usize,
    goal: f64,
}

const LOADS: [Load; 3] = [
    Load { title: "SET, 50 clients", writers: 50, readers: 0, goal: 1.3 },
    Load { title: "SET, 8 clients", writers: 8, readers: 0, goal: 1.0 },
    Load { title: "GET, 50 clients beside 8 writers", writers: 8, readers: 50, goal: 3.5 },
];

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let delays_ms = if settings.is_quick { &DELAYS_MS[..1] } else { &DELAYS_MS };
    let rows = delays_ms.iter().map(|&delay_ms| measure_disk(settings, delay_ms));
    let mut rows = rows.collect::<Outcome<Vec<_>>>()?.concat();

    let table = format!("slow disk, {} ms more", DELAYS_MS[0]);
    let hardship = Hardship::SlowDisk(Duration::from_millis(DELAYS_MS[0]));
    rows.extend(commands::measure_mixes(settings, &table, hardship)?);
    Ok(rows)
}

fn measure_disk(settings: &Settings, delay_ms: u64) -> Outcome<Vec<Row>> {
    let title = |load: &Load| format!("slow disk, {delay_ms} ms more: {}", load.title);
    let loads: Vec<_> = LOADS.iter().filter(|load| settings.wants(&title(load))).collect();
    if loads.is_empty() {
        return Ok(Vec::new());
    }
    let (delay, dir) =
        (Duration::from_millis(delay_ms), settings.dir.join(format!("{delay_ms}ms")));
    let launcher = launcher(delay..=delay)?;
    let peers = [(redis::REDIS, "redis"), (redis::VALKEY, "valkey")]
        .map(|(flavour, name)| (name, flavour.start_durable(&dir.join(name), &launcher)));
    let binaries = Binaries { launcher, ..settings.binaries.clone() };
    let mut ours = Cluster::start(&binaries, &dir.join("ours"), 3, &[])?;
    for server in [&ours.server].into_iter().chain(peers.iter().flat_map(|(_, peer)| peer)) {
        server.run_all(&filling(KEYS, VALUE_BYTES))?;
        check_delay(server, delay)?;
    }
    let mut rows = Vec::new();
    for load in loads {
        eprintln!("{}", title(load));
        let mut cells = vec![Cell::of(&ours.server)];
        cells.extend(peers.iter().map(|(name, peer)| match peer {
            Ok(peer) => Cell::of(peer),
            Err(why) => Cell { note: Some(why.to_string()), ..Cell::new(*name, Promise::NONE) },
        }));
        for _ in 0..settings.rounds {
            ours.wait_until_ready()?;
            let peers = peers.iter().map(|(_, peer)| peer.as_ref().ok());
            for (server, cell) in [Some(&ours.server)].into_iter().chain(peers).zip(&mut cells) {
                server.map_or(Ok(()), |it| measure_one(it, load, settings.duration, cell))?;
            }
        }
        let floor = (delay_ms == DELAYS_MS[0]).then_some(Floor::Minimum(load.goal));
        rows.push(Row { title: title(load), unit: Unit::PerSecond, floor, cells });
    }
    Ok(rows)
}

/// Returns the start of a command line that runs a program with delayed syncs. Cargo puts the
/// library beside this binary.
pub fn launcher(delays: RangeInclusive<Duration>) -> Outcome<Vec<String>> {
    let library = std::env::current_exe()?.with_file_name("libslow_sync.so");
    if !library.exists() {
        return Err(format!("{} is missing; make bench builds it", library.display()).into());
    }
    let preload = format!("LD_PRELOAD={}", library.display());
    let (from, to) = (delays.start().as_micros(), delays.end().as_micros());
    Ok(vec!["env".to_owned(), preload, format!("SYNC_DELAY_US={from}-{to}")])
}

/// Fails if a single client gets its answers faster than the delay allows. A server that syncs with
/// other calls than `slow_sync` knows would have an unfair advantage.
pub fn check_delay(server: &Server, delay: Duration) -> Outcome<()> {
    let work = Work { clients: 1, ..writing(KEYS, VALUE_BYTES, 50 * delay) };
    let latencies_ns = server.run(&work)?.writes;
    let fastest = Duration::from_nanos(latencies_ns.min());
    if fastest < delay && !latencies_ns.is_empty() {
        return Err(format!("{}: a write took only {fastest:?}", server.name).into());
    }
    Ok(())
}

fn measure_one(server: &Server, load: &Load, duration: Duration, cell: &mut Cell) -> Outcome<()> {
    let writes = Work { clients: load.writers, ..writing(KEYS, VALUE_BYTES, duration) };
    let reads = Work { clients: load.readers, read_share: 1.0, ..writes.clone() };
    let (speaks, leader) = (server.speaks, [server.addresses[server.leader]]);
    let run = |work| crate::servers::run(speaks, &leader, work);
    let (written, read) = thread::scope(|scope| {
        let readers = (load.readers > 0).then(|| scope.spawn(|| run(&reads)));
        (run(&writes), readers.map(|it| it.join().expect("the generator does not panic")))
    });
    let (written, read) = (written?, read.transpose()?);
    let is_bad = |tally: &Tally| tally.wrong > 0 || tally.misses > 0;
    if read.as_ref().is_some_and(is_bad) {
        return Err(format!("{}: values are wrong or missing", server.name).into());
    }
    match &read {
        Some(read) => cell.record(read, &read.reads),
        None => cell.record(&written, &written.writes),
    }
    if !written.errors.is_empty() {
        cell.note = Some(format!("errors of the writers: {:?}", written.errors));
    }
    Ok(())
}
