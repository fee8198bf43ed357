//! Measures the longest turn of each node's event loop while one `DEL` removes a million keys, and
//! other clients read and write.
//!
//! The goal applies to the processor time of a turn, in the worst round. The second cell of a row
//! adds the time in which the node waited for a core, which it shares with two nodes and the load.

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

/// The name of each cell, and the event of `LATENCY` that it shows.
const CELLS: [(&str, &str); 2] =
    [("raftcache, processor time", "event-loop-cpu"), ("raftcache, elapsed time", "event-loop")];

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
        let mut cells = CELLS.map(|(name, _)| Cell::new(name, cluster.server.promise));
        for _ in 0..settings.rounds {
            cluster.server.run_all(&filling(0..settings.many_keys, VALUE_BYTES))?;
            cluster.server.settle()?;
            cluster.wait_until_ready()?;
            let (server, term) = (&cluster.server, cluster.term()?);
            call_each(server, &["CONFIG", "SET", "latency-monitor-threshold", "1"])?;
            call_each(server, &["LATENCY", "RESET"])?;
            delete_under_load(server, (server.leader + distance) % 3, settings.many_keys)?;
            for (cell, (_, event)) in cells.iter_mut().zip(CELLS) {
                cell.rounds.push(longest_ms(server, event)?);
            }
            if cluster.term()? != term {
                cells[0].note = Some("there was an election".to_owned());
            }
        }
        let (floor, cells) = (Some(Floor::Limit(5.0)), cells.map(Cell::worst).into());
        rows.push(Row { title, unit: Unit::Milliseconds, floor, cells });
    }
    Ok(rows)
}

/// Sends a command to every node, and returns the replies.
fn call_each(server: &Server, words: &[&str]) -> Outcome<Vec<String>> {
    server.addresses.iter().map(|&address| Connection::open(address)?.call(words)).collect()
}

/// Deletes all keys through one node, while clients read and write at all nodes.
fn delete_under_load(server: &Server, node: usize, keys: u64) -> Outcome<()> {
    // A million keys take up to four seconds, and their memory is freed after the reply.
    let duration = Duration::from_secs(1) + Duration::from_micros(5 * keys);
    let writes = writing(keys..keys + 1000, VALUE_BYTES, duration);
    let work = Work { clients: 10, read_share: 0.5, ..writes };
    let mut connection = Connection::open(server.addresses[node])?;
    let (speaks, addresses, deletion) = (server.speaks, &server.addresses, Deletion::of(0..keys));
    thread::scope(|scope| {
        let load = scope.spawn(|| run(speaks, addresses, &work));
        let deleted = connection.delete(&deletion);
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
