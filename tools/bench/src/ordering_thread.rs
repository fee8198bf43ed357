//! Measures the processor time that a request takes on the leader's ordering thread. With I/O
//! threads and enough cores, that thread is the limit of a node.

use std::time::Duration;

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{filling, writing};
use crate::{Outcome, Settings, too_many};

const VALUE_BYTES: usize = 256;

/// The goals in microseconds. They stand for 250,000 SETs and 500,000 GETs a second.
const GOALS: [(&str, f64, f64); 2] = [("SET", 0.0, 3.5), ("GET", 1.0, 1.5)];

/// Clients and their pipelines. A node that takes so many requests has hundreds at a time.
const LOADS: [(&str, usize, usize); 2] =
    [("50 clients, pipeline 16", 50, 16), ("1,000 clients", 1000, 1)];

const SERVERS: [(&str, &str); 2] =
    [("raftcache, two I/O threads", "--io-threads=2"), ("raftcache, one thread", "--io-threads=1")];

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let keys = 0..settings.keys;
    let (mut rows, mut clusters) = (Vec::new(), Vec::new());
    for (command, read_share, goal) in GOALS {
        for (load, clients, pipeline) in LOADS {
            let title = format!("ordering thread: {command}, {load}");
            if !settings.wants(&title) || too_many(clients, settings.descriptors).is_some() {
                continue;
            }
            eprintln!("{title}");
            for (name, flag) in &SERVERS[clusters.len()..] {
                let dir = settings.dir.join(flag.trim_start_matches('-'));
                let mut cluster = Cluster::start(&settings.programs, &dir, 3, &[flag])?;
                cluster.server.name = name;
                cluster.server.run_all(&filling(keys.clone(), VALUE_BYTES))?;
                clusters.push(cluster);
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

fn time_per_request_us(cluster: &mut Cluster, work: &Work) -> Outcome<f64> {
    cluster.wait_until_ready()?;
    let server = &cluster.server;
    let (leader, mut before) = (&server.nodes[server.leader], Ok(Duration::ZERO));
    let tally = server.run_from(work, &mut || before = leader.first_thread_time())?;
    if tally.wrong > 0 || tally.misses > 0 {
        return Err(format!("{}: values are wrong or missing", server.name).into());
    }
    Ok((leader.first_thread_time()? - before?).as_secs_f64() * 1e6 / tally.done().max(1) as f64)
}
