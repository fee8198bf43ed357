//! Measures how requests per second and CPU time per request change with the number of nodes,
//! clients and keys, and with the size of values.

use std::ops::Range;

use serde_json::{Value, json};

use crate::load::Work;
use crate::rows::median;
use crate::servers::ours::Cluster;
use crate::servers::{Server, filling, writing};
use crate::{Outcome, Settings, too_many};

/// The settings of a measurement. Each series changes one of them.
const NODES: usize = 3;
const CLIENTS: usize = 50;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 256;

/// The maximum size of all values together.
const DATA_BYTES: usize = 200 << 20;

/// The size of values in the series about the number of keys. It lets ten million keys fit into
/// memory.
const SMALL_VALUE_BYTES: usize = 16;

/// The cost of one kind of request.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub per_second: f64,
    /// CPU time of all nodes per request, in microseconds.
    pub cpu_us: f64,
}

/// One point of a series.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    pub at: usize,
    pub set: Cost,
    pub get: Cost,
}

/// One series: the setting that grows, and the measurements.
#[derive(Debug)]
pub struct Growth {
    pub of: &'static str,
    pub points: Vec<Point>,
}

impl Growth {
    pub fn json(&self) -> Value {
        let cost = |cost: Cost| json!({ "per_second": cost.per_second, "cpu_us": cost.cpu_us });
        let point = |point: &Point| json!({ "at": point.at, "set": cost(point.set), "get": cost(point.get) });
        json!({ "of": self.of, "points": self.points.iter().map(point).collect::<Vec<_>>() })
    }
}

/// Measures all series. A quick run takes only the first two points of each.
pub fn measure(settings: &Settings) -> Outcome<Vec<Growth>> {
    let take = if settings.is_quick { 2 } else { usize::MAX };
    let grow = |of, sizes: &[usize], measure: &mut dyn FnMut(usize) -> Outcome<Point>| {
        eprintln!("growth of {of}");
        let points = sizes.iter().take(take).map(|&size| measure(size));
        Outcome::Ok(Growth { of, points: points.collect::<Result<_, _>>()? })
    };
    let start = |name: String, nodes| {
        let dir = settings.dir.join("growth").join(name);
        Cluster::start(&settings.binaries, &dir, nodes, &["--max-connections", "15000"])
    };
    let nodes = grow("nodes", &[1, 3, 5, 7], &mut |nodes| {
        let cluster = start(format!("nodes-{nodes}"), nodes)?;
        fill_and_measure(&cluster.server, nodes, 0..KEYS, VALUE_BYTES, CLIENTS, settings)
    })?;
    let cluster = start("values".to_owned(), NODES)?;
    let values = grow("bytes of a value", &[25, 256, 2560, 25_600, 256_000], &mut |bytes| {
        let keys = KEYS.min((DATA_BYTES / bytes) as u64);
        fill_and_measure(&cluster.server, bytes, 0..keys, bytes, CLIENTS, settings)
    })?;
    drop(cluster);
    let cluster = start("clients".to_owned(), NODES)?;
    let mut counts = vec![1, 5, 50, 500, 5000];
    counts.retain(|&clients| {
        let why = too_many(clients, settings.descriptors);
        why.inspect(|why| eprintln!("{clients} clients: {why}")).is_none()
    });
    let clients = grow("clients", &counts, &mut |clients| {
        fill_and_measure(&cluster.server, clients, 0..KEYS, VALUE_BYTES, clients, settings)
    })?;
    drop(cluster);
    let cluster = start("keys".to_owned(), NODES)?;
    let keys = grow("keys", &[10_000, 100_000, 1_000_000, 10_000_000], &mut |keys| {
        let range = 0..keys as u64;
        fill_and_measure(&cluster.server, keys, range, SMALL_VALUE_BYTES, CLIENTS, settings)
    })?;
    Ok(vec![nodes, values, clients, keys])
}

/// Fills the server with keys, and returns the medians of several rounds of writes and reads.
fn fill_and_measure(
    server: &Server,
    at: usize,
    keys: Range<u64>,
    value_bytes: usize,
    clients: usize,
    settings: &Settings,
) -> Outcome<Point> {
    server.run_all(&filling(keys.clone(), value_bytes))?;
    server.settle()?;
    let set = Work { clients, ..writing(keys, value_bytes, settings.duration / 2) };
    let get = Work { read_share: 1.0, ..set.clone() };
    let address = server.addresses[server.leader];
    let cost = |work: &Work| {
        let (mut rates, mut times) = (Vec::new(), Vec::new());
        for _ in 0..settings.rounds.min(3) {
            let (tally, used) = server.measure(&[address], work)?;
            if tally.wrong > 0 || tally.misses > 0 {
                return Err(
                    format!("{} wrong values, {} missing", tally.wrong, tally.misses).into()
                );
            }
            rates.push(tally.done() as f64 / tally.duration.as_secs_f64());
            times.push(used.as_secs_f64() * 1e6 / tally.done().max(1) as f64);
        }
        let middle = |of: &[f64]| median(of).expect("there is a round at least");
        Outcome::Ok(Cost { per_second: middle(&rates), cpu_us: middle(&times) })
    };
    Ok(Point { at, set: cost(&set)?, get: cost(&get)? })
}
