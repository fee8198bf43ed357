//! Measures how long no write succeeds when the leader is killed, and in a rolling restart.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::scale::writers::Bulk;
use crate::servers::ours::Cluster;
use crate::servers::{filling, run, wait_for, writing};
use crate::table::number;
use crate::{Outcome, Settings};

pub const KILLS: &str = "kill -9 of the leader: longest time without a write";
const WORST: &str = "kill -9 of the leader: the same, in the worst kill";
const ERRORS: &str = "kill -9 of the leader: errors at clients of the other nodes";
const LARGE_KILLS: &str = "large-failover: kill -9 of the leader, longest time without a write";
pub const RESTARTS: &str =
    "rolling restart with many keys: longest time without a write in any round";

/// The goal for the median failover with few keys.
const GOAL_MS: f64 = 10.0;
/// How long clients write before the first node is killed or stopped. A node that has just started
/// refuses to vote for 300 ms, so this has to be longer.
const BEFORE: Duration = Duration::from_millis(500);
/// How long they write after a kill. It exceeds the longest election timeout, which is 600 ms.
const AFTER: Duration = Duration::from_millis(800);
/// Number of kills with twenty million keys. After each one, a node has to load them again.
const LARGE_KILL_COUNT: usize = 5;
/// The keys that clients write meanwhile.
const KEYS: Range<u64> = 0..10_000;

fn row(title: &str, unit: Unit, limit: f64, cell: Cell) -> Row {
    Row { title: title.to_owned(), unit, floor: Some(Floor::Limit(limit)), cells: vec![cell] }
}

/// Measures the kills of leaders that hold few keys.
pub fn measure_kills(settings: &Settings) -> Outcome<[Row; 3]> {
    eprintln!("{KILLS}");
    let mut cluster = Cluster::start(&settings.binaries, &settings.dir.join("failover"), 3, &[])?;
    cluster.server.run_all(&filling(KEYS, 100))?;

    let (gaps, errors) = kill_leaders(&mut cluster, settings.kills)?;
    Ok([
        row(KILLS, Unit::Milliseconds, GOAL_MS, gaps.clone()),
        row(WORST, Unit::Milliseconds, 300.0, gaps.worst()),
        row(ERRORS, Unit::Writes, 0.0, Cell::of(&cluster.server).with(errors as f64)),
    ])
}

/// Measures the kills of leaders that hold twenty million keys. Linux frees the memory of a killed
/// process before it closes its sockets, so the followers learn of the kill later.
pub fn measure_large_kills(settings: &Settings) -> Outcome<Row> {
    eprintln!("{LARGE_KILLS}");
    let keys = if settings.is_quick { settings.many_keys } else { 20 * settings.many_keys };
    let dir = settings.dir.join("large-failover");
    let mut cluster = Cluster::start(&settings.binaries, &dir, 3, &[])?;
    Bulk::open(cluster.server.addresses[cluster.server.leader], keys)?.fill()?;
    cluster.settle()?;
    let resident_mb = cluster.server.resident_mb()?;

    let (mut gaps, errors) = kill_leaders(&mut cluster, settings.kills.min(LARGE_KILL_COUNT))?;
    gaps.name = format!("raftcache, {} keys", number(keys as f64));
    gaps.note = Some(format!("{resident_mb:.0} MB per node, {errors} errors"));

    drop(cluster);
    std::fs::remove_dir_all(dir)?;
    let title = LARGE_KILLS.to_owned();
    Ok(Row { title, unit: Unit::Milliseconds, floor: None, cells: vec![gaps] })
}

/// Kills one leader after the other, while clients write through the followers. Returns the
/// longest time without a write around each kill, and the number of errors at the clients.
fn kill_leaders(cluster: &mut Cluster, kills: usize) -> Outcome<(Cell, u64)> {
    let work = writing(KEYS, 100, BEFORE + AFTER);
    let mut gaps = Cell::of(&cluster.server);
    let mut errors = 0;
    for _ in 0..kills {
        // A node that still catches up or writes a snapshot would lengthen the pause.
        cluster.settle()?;
        let (speaks, mut followers) = (cluster.server.speaks, cluster.server.addresses.clone());
        let leader = cluster.server.leader;
        followers.remove(leader);

        let tally = thread::scope(|scope| {
            let load = scope.spawn(|| run(speaks, &followers, &work));
            thread::sleep(BEFORE);
            cluster.server.nodes[leader].kill();
            load.join().expect("the generator does not panic")
        })?;
        gaps.rounds.push(tally.longest_gap.as_secs_f64() * 1e3);
        errors += tally.errors.values().sum::<u64>();
        cluster.server.nodes[leader].restart()?;
    }
    Ok((gaps, errors))
}

/// Stops and starts each node, the next one as soon as the last answers PING.
pub fn measure_restarts(settings: &Settings) -> Outcome<Row> {
    eprintln!("{RESTARTS}");
    let mut cluster = Cluster::start(&settings.binaries, &settings.dir.join("restarts"), 3, &[])?;
    cluster.server.run_all(&filling(0..settings.many_keys, 100))?;
    let work = writing(KEYS, 100, settings.restart_load);
    let mut cell =
        Cell::new(format!("raftcache, {} keys", settings.many_keys), cluster.server.promise);
    for _ in 0..settings.rounds {
        cluster.wait_until_ready()?;
        let (speaks, addresses) = (cluster.server.speaks, cluster.server.addresses.clone());
        let begun = Instant::now();
        let tally = thread::scope(|scope| {
            let load = scope.spawn(|| run(speaks, &addresses, &work));
            thread::sleep(BEFORE);
            for (node, &address) in cluster.server.nodes.iter_mut().zip(&addresses) {
                node.stop()?;
                node.restart()?;
                wait_for("PONG", || Connection::open(address).ok()?.call(&["PING"]).ok())?;
            }
            if begun.elapsed() > work.duration {
                cell.note = Some("the restarts took longer than the load".to_owned());
            }
            load.join().expect("the generator does not panic")
        })?;
        cell.rounds.push(tally.longest_gap.as_secs_f64() * 1e3);
    }
    Ok(row(RESTARTS, Unit::Milliseconds, 100.0, cell.worst()))
}
