//! Measures the longest turn of a node's event loop while one `DEL` removes a million keys, and
//! other clients read and write.
//!
//! A turn also lasts while its thread waits for a core. So the goal applies to an event loop that
//! has a core to itself. The second cell of a row shows what happens if the three nodes, the load
//! and the kernel compete for the cores.

use std::thread;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::load::Work;
use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{filling, run, writing};
use crate::table::number;
use crate::{Outcome, Settings};

const VALUE_BYTES: usize = 100;

/// The node that gets the command and is measured, and its distance from the leader in the list.
const NODES: [(&str, usize); 2] = [("the leader", 0), ("a follower", 1)];

/// The cores of the measured event loop, and those of the other nodes and the load.
struct Cores {
    name: &'static str,
    event_loop: CpuSet,
    others: CpuSet,
}

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let keys = number(settings.many_keys as f64);
    let mut rows = Vec::new();
    for (node, distance) in NODES {
        let title = format!("DEL of {keys} keys at {node}: longest turn, rounded up");
        if !settings.wants(&title) {
            continue;
        }
        eprintln!("{title}");
        let dir = settings.dir.join(format!("delete{distance}"));
        let mut cluster = Cluster::start(&settings.programs, &dir, 3, &[])?;
        let mut cells = Vec::new();
        for cores in ways_to_use_cores()? {
            let mut cell = Cell::new(cores.name, cluster.server.promise);
            for _ in 0..settings.rounds {
                cluster.server.run_all(&filling(0..settings.many_keys, VALUE_BYTES))?;
                cluster.server.settle()?;
                cluster.wait_until_ready()?;
                let (node, before) = ((cluster.server.leader + distance) % 3, cluster.term()?);
                let process = &cluster.server.nodes[node];
                if cores.event_loop != cores.others && !process.set_real_time(true) {
                    cell.note = Some("only root can keep other programs off the core".to_owned());
                }
                cell.rounds.push(longest_turn_ms(&cluster, node, &cores, settings)?);
                process.set_real_time(false);
                if cluster.term()? != before {
                    cell.note = Some("there was an election".to_owned());
                }
            }
            cells.push(cell);
        }
        rows.push(Row { title, unit: Unit::Milliseconds, floor: Some(Floor::Limit(5.0)), cells });
    }
    Ok(rows)
}

fn ways_to_use_cores() -> Outcome<Vec<Cores>> {
    let all = sched_getaffinity(None)?;
    let shared = Cores { name: "raftcache, shared cores", event_loop: all, others: all };
    let (mut event_loop, mut others) = (CpuSet::new(), all);
    let Some(last) = (0..CpuSet::MAX_CPU).filter(|&core| all.is_set(core)).skip(1).last() else {
        return Ok(vec![shared]);
    };
    event_loop.set(last);
    others.unset(last);
    Ok(vec![Cores { name: "raftcache, a core for the event loop", event_loop, others }, shared])
}

/// Deletes all keys through a node, and returns the longest turn of that node.
fn longest_turn_ms(
    cluster: &Cluster,
    node: usize,
    cores: &Cores,
    settings: &Settings,
) -> Outcome<f64> {
    let (server, keys, all) = (&cluster.server, settings.many_keys, sched_getaffinity(None)?);
    let names: Vec<_> = (0..keys).map(|number| format!("key:{number:012}")).collect();
    let words: Vec<_> = ["DEL"].into_iter().chain(names.iter().map(String::as_str)).collect();
    // A million keys take up to four seconds, and their memory is freed after the reply.
    let duration = Duration::from_secs(1) + Duration::from_micros(5 * keys);
    let writes = writing(keys..keys + 1000, VALUE_BYTES, duration);
    let work = Work { clients: 10, read_share: 0.5, ..writes };
    for (at, process) in server.nodes.iter().enumerate() {
        // If the event loop waits for a lock, the thread that holds it may use its core.
        match at == node {
            true => process.set_cores(&cores.event_loop, &all)?,
            false => process.set_cores(&cores.others, &cores.others)?,
        }
    }
    // The threads of the load inherit this.
    sched_setaffinity(None, &cores.others)?;
    let mut connection = Connection::open(server.addresses[node])?;
    connection.call(&["CONFIG", "SET", "latency-monitor-threshold", "1"])?;
    connection.call(&["LATENCY", "RESET"])?;
    let (speaks, addresses) = (server.speaks, &server.addresses);
    let deleted = thread::scope(|scope| {
        let load = scope.spawn(|| run(speaks, addresses, &work));
        let deleted = connection.call(&words);
        load.join().expect("the generator does not panic").and(deleted)
    })?;
    if deleted != keys.to_string() {
        return Err(format!("{deleted} of {keys} keys were deleted").into());
    }
    // Each sample is a time and a duration in whole milliseconds.
    let samples = connection.call(&["LATENCY", "HISTORY", "event-loop"])?;
    let turns_ms = samples.split(' ').skip(1).step_by(2).map(str::parse::<u32>);
    let whole_ms = turns_ms.collect::<Result<Vec<_>, _>>()?.into_iter().max().unwrap_or(0);
    sched_setaffinity(None, &all)?;
    server.nodes.iter().try_for_each(|process| process.set_cores(&all, &all))?;
    Ok(f64::from(whole_ms + 1))
}
