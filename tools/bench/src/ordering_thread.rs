//! Measures the CPU time that a request takes on the leader's ordering thread. With I/O threads and
//! enough cores, that thread is the limit of a node.

use std::time::Duration;

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{filling, writing};
use crate::{Outcome, Settings, too_many};

const VALUE_BYTES: usize = 256;

/// Each command, its share of reads, and its goal in microseconds for each of the [`LOADS`].
const GOALS: [(&str, f64, [f64; 2]); 2] = [("SET", 0.0, [2.0, 3.5]), ("GET", 1.0, [1.5, 1.5])];

/// Clients and their pipelines. A node that takes so many requests has hundreds at a time.
const LOADS: [(&str, usize, usize); 2] =
    [("50 clients, pipeline 16", 50, 16), ("1,000 clients", 1000, 1)];

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let keys = 0..settings.keys;
    let (mut rows, mut clusters) = (Vec::new(), Vec::new());
    for (command, read_share, goals) in GOALS {
        for ((load, clients, pipeline), goal) in LOADS.into_iter().zip(goals) {
            let title = format!("ordering thread: {command}, {load}");
            if !settings.wants(&title) || too_many(clients, settings.descriptors).is_some() {
                continue;
            }
            eprintln!("{title}");
            if clusters.is_empty() {
                clusters = start(settings)?;
            }
            let writes = writing(keys.clone(), VALUE_BYTES, settings.duration);
            let work = Work { clients, pipeline, read_share, ..writes };
            let mut cells: Vec<_> = clusters.iter().map(|it| Cell::of(&it.server)).collect();
            for _ in 0..settings.rounds {
                for (cluster, cell) in clusters.iter_mut().zip(&mut cells) {
                    cell.rounds.push(time_per_request_us(cluster, &work)?);
                }
            }
            let floor = Some(Floor::Limit(goal));
            rows.push(Row { title, unit: Unit::Microseconds, floor, cells });
        }
    }
    Ok(rows)
}

/// Starts the clusters that are compared, and stores their keys.
fn start(settings: &Settings) -> Outcome<Vec<Cluster>> {
    let mut servers = vec![
        ("raftcache, two I/O threads", &settings.binaries, "--io-threads=2"),
        ("raftcache, one thread", &settings.binaries, "--io-threads=1"),
    ];
    if let Some(released) = &settings.released {
        servers.push(("raftcache, the last release, two I/O threads", released, "--io-threads=2"));
    }
    let mut clusters = Vec::new();
    for (name, binaries, flag) in servers {
        let dir = settings.dir.join(format!("ordering-thread-{}", clusters.len()));
        let mut cluster = Cluster::start(binaries, &dir, 3, &[flag])?;
        cluster.server.name = name;
        cluster.server.run_all(&filling(0..settings.keys, VALUE_BYTES))?;
        clusters.push(cluster);
    }
    Ok(clusters)
}

fn time_per_request_us(cluster: &mut Cluster, work: &Work) -> Outcome<f64> {
    cluster.wait_until_ready()?;
    let server = &cluster.server;
    let (leader, mut before) = (&server.nodes[server.leader], Ok(Duration::ZERO));
    let tally = server.run_from(work, &mut || before = leader.first_thread_time())?;
    if tally.wrong > 0 || tally.misses > 0 {
        return Err(format!("{}: values are wrong or missing", server.name).into());
    }
    let time = leader.first_thread_time()? - before?;
    // A snapshot would slow down the next cluster.
    server.settle_briefly()?;
    Ok(time.as_secs_f64() * 1e6 / tally.done().max(1) as f64)
}
