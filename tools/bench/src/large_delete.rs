//! Measures the longest turn of each node's event loop while one `DEL` removes a million keys, and
//! other clients read and write.
//!
//! The goal applies to the processor time of a turn, in the worst round. All rounds do the same
//! work, so a worst round far above the median points to a stall of the machine. The elapsed time
//! adds the wait for a core, which the node shares with two nodes and the load.

use std::thread;
use std::time::Duration;

use crate::load::Work;
use crate::resp_client::{Connection, Deletion};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{Server, filling, run, writing};
use crate::table::number;
use crate::{Outcome, Settings};

const VALUE_BYTES: usize = 100;

/// The node that gets the command, and its distance from the leader in the list.
const NODES: [(&str, usize); 2] = [("the leader", 0), ("a follower", 1)];

const CELLS: [&str; 4] = [
    "raftcache, processor time, worst round",
    "raftcache, processor time, median round",
    "raftcache, elapsed time, worst round",
    "the same load without the DEL, processor time, worst round",
];

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let keys = number(settings.many_keys as f64);
    let mut rows = Vec::new();
    for (node, distance) in NODES {
        let title = format!("DEL of {keys} keys at {node}: longest turn of any node, rounded up");
        if !settings.wants(&title) {
            continue;
        }
        eprintln!("{title}");
        let dir = settings.dir.join(format!("delete{distance}"));
        let mut cluster = Cluster::start(&settings.programs, &dir, 3, &[])?;
        let mut cells = CELLS.map(|name| Cell::new(name, cluster.server.promise));
        for _ in 0..settings.rounds {
            let term = fill(&mut cluster, settings.many_keys)?;
            let node = (cluster.server.leader + distance) % 3;
            let [alone, _] = longest_turn(&cluster.server, settings.many_keys, None)?;
            let [turn, elapsed] = longest_turn(&cluster.server, settings.many_keys, Some(node))?;
            for (cell, turn_ms) in cells.iter_mut().zip([turn, turn, elapsed, alone]) {
                cell.rounds.push(turn_ms);
            }
            if cluster.term()? != term {
                cells[0].note = Some("there was an election".to_owned());
            }
        }
        let [turn, median, elapsed, alone] = cells;
        let cells = vec![turn.worst(), median, elapsed.worst(), alone.worst()];
        rows.push(Row { title, unit: Unit::Milliseconds, floor: Some(Floor::Limit(5.0)), cells });
    }
    Ok(rows)
}

/// Stores the keys, and waits until the cluster is quiet. Returns its term.
fn fill(cluster: &mut Cluster, keys: u64) -> Outcome<u64> {
    cluster.server.run_all(&filling(0..keys, VALUE_BYTES))?;
    cluster.server.settle()?;
    cluster.wait_until_ready()?;
    cluster.term()
}

/// Returns the longest processor time and the longest elapsed time of a turn under [`load`], in ms.
fn longest_turn(server: &Server, keys: u64, delete_at: Option<usize>) -> Outcome<[f64; 2]> {
    call_each(server, &["CONFIG", "SET", "latency-monitor-threshold", "1"])?;
    call_each(server, &["LATENCY", "RESET"])?;
    load(server, keys, delete_at)?;
    Ok([longest_ms(server, "event-loop-cpu")?, longest_ms(server, "event-loop")?])
}

/// Sends a command to every node, and returns the replies.
fn call_each(server: &Server, words: &[&str]) -> Outcome<Vec<String>> {
    server.addresses.iter().map(|&address| Connection::open(address)?.call(words)).collect()
}

/// Lets clients read and write at all nodes. Meanwhile all keys are deleted through the node
/// `delete_at`, if there is one.
fn load(server: &Server, keys: u64, delete_at: Option<usize>) -> Outcome<()> {
    // A million keys take up to four seconds, and their memory is freed after the reply.
    let duration = Duration::from_secs(1) + Duration::from_micros(5 * keys);
    let writes = writing(keys..keys + 1000, VALUE_BYTES, duration);
    let work = Work { clients: 10, read_share: 0.5, ..writes };
    let (speaks, addresses) = (server.speaks, &server.addresses);
    let deletion = delete_at.map(|node| (addresses[node], Deletion::of(0..keys)));
    thread::scope(|scope| {
        let load = scope.spawn(|| run(speaks, addresses, &work));
        let deleted =
            deletion.map_or(Ok(()), |(address, it)| Connection::open(address)?.delete(&it));
        load.join().expect("the generator does not panic").and(deleted)
    })
}

/// Returns the longest duration of an event on any node, rounded up.
fn longest_ms(server: &Server, event: &str) -> Outcome<f64> {
    // Each sample is a time and a duration in whole milliseconds.
    let samples = call_each(server, &["LATENCY", "HISTORY", event])?;
    let durations_ms = samples.iter().flat_map(|it| it.split(' ').skip(1).step_by(2));
    let durations_ms = durations_ms.map(str::parse::<u32>).collect::<Result<Vec<_>, _>>()?;
    Ok(f64::from(durations_ms.into_iter().max().unwrap_or(0) + 1))
}
