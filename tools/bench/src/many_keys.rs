//! Measures the memory of a million keys, and the memory that is left after most keys are deleted.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::resp_client::{Connection, Deletion};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{Server, filling, redis, wait_for};
use crate::table::number;
use crate::{Outcome, Settings};

const VALUE_BYTES: usize = 100;

/// A key that is never deleted.
const PROBE: &str = "key:000000000000";

/// How long to wait after deleting keys, because a server may return memory to the system later.
const SETTLING: Duration = Duration::from_secs(10);

/// After the deletion, one of this many keys is left.
const STAYS: u64 = 10;

/// The titles of the rows. The number of keys is put in front.
pub const TITLES: [&str; 2] = [
    "keys of 100 B: resident memory per node",
    "keys, then 90 % deleted: resident memory per node",
];

/// Kills a node and starts it again. Returns the time until it has answered a read.
pub fn time_restart(server: &mut Server, node: usize) -> Outcome<Duration> {
    let address = server.addresses[node];
    server.nodes[node].kill();
    let begun = Instant::now();
    server.nodes[node].restart()?;
    wait_for("a node to answer", || Connection::open(address).ok()?.call(&["GET", PROBE]).ok())?;
    Ok(begun.elapsed())
}

pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let dir = settings.dir.join("many-keys");
    let keys = settings.many_keys;
    let ours = Cluster::start(&settings.binaries, &dir.join("ours"), 3, &[])?;
    let mut rows = [row(TITLES[0], keys, 1.0), row(TITLES[1], keys, 1.5)];
    live_through(&ours.server, keys, &mut rows)?;
    match redis::REDIS.start_volatile(&dir.join("redis")) {
        Ok(redis) => live_through(&redis, keys, &mut rows)?,
        Err(why) => {
            let missing = Cell { note: Some(why.to_string()), ..Cell::of(&ours.server) };
            let missing = Cell { name: "redis, no persistence".to_owned(), ..missing };
            rows.iter_mut().for_each(|row| row.cells.push(missing.clone()));
        }
    }
    let [.., deleted] = &mut rows;
    // The floor of this row compares with a cluster that never held more keys, not with redis.
    let few = Cluster::start(&settings.binaries, &dir.join("few"), 3, &[])?;
    few.server.run_all(&filling(0..keys / STAYS, VALUE_BYTES))?;
    let name = "raftcache that never had more";
    let needed = Cell::new(name, few.server.promise).with(few.server.resident_mb()?);
    deleted.cells.insert(1, needed);
    Ok(rows.into())
}

fn row(title: &str, keys: u64, highest_ratio: f64) -> Row {
    Row {
        title: format!("{} {title}", number(keys as f64)),
        unit: Unit::Megabytes,
        floor: Some(Floor::Maximum(highest_ratio)),
        cells: Vec::new(),
    }
}

/// Adds a cell to both rows.
fn live_through(server: &Server, keys: u64, rows: &mut [Row; 2]) -> Outcome<()> {
    let [memory, deleted] = rows;
    eprintln!("{}: {keys} keys", server.name);
    write_json(server, 0..keys)?;
    memory.cells.push(Cell::of(server).with(server.resident_mb()?));

    // Overwritten keys fragment the memory before the deletion.
    for _ in 0..3 {
        write_json(server, 0..keys)?;
    }
    delete_most(server, keys)?;
    thread::sleep(SETTLING);
    deleted.cells.push(Cell::of(server).with(server.resident_mb()?));
    Ok(())
}

/// Stores varied JSON of about [`VALUE_BYTES`]. The generator's values would compress too well.
fn write_json(server: &Server, keys: Range<u64>) -> Outcome<()> {
    const NAMES: [&str; 8] = ["ada", "ben", "chloe", "dmitri", "elena", "farid", "grace", "hiro"];
    let line = |key: u64| {
        let mut hasher = DefaultHasher::new();
        let [id, name, plan, seen, token, visits] = [10_000_000, 8, 3, 10_000_000, u64::MAX, 1000]
            .map(|bound| {
                key.hash(&mut hasher);
                hasher.finish() % bound
            });
        let value = json!({
            "id": id, "name": NAMES[name as usize], "plan": (["free", "pro", "team"][plan as usize]),
            "seen": 1_790_000_000 + seen, "token": format!("{token:016x}"), "visits": visits,
        });
        format!("SET key:{key:012} {value}")
    };
    let mut connection = Connection::open(server.addresses[server.leader])?;
    keys.clone().step_by(1000).try_for_each(|first| {
        let lines = Vec::from_iter((first..keys.end.min(first + 1000)).map(line));
        connection.send_lines(&lines)?;
        connection.receive_exactly(&b"+OK\r\n".repeat(lines.len()))
    })
}

/// Deletes all keys but the first ones.
fn delete_most(server: &Server, keys: u64) -> Outcome<()> {
    let mut connection = Connection::open(server.addresses[server.leader])?;
    let mut firsts = (keys / STAYS..keys).step_by(1000);
    firsts.try_for_each(|first| connection.delete(&Deletion::of(first..keys.min(first + 1000))))
}

/// Returns the size of all files in a directory and below it.
pub fn bytes_below(path: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // The node may just have deleted the file.
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { bytes_below(&entry.path())? } else { metadata.len() };
    }
    Ok(sum)
}
