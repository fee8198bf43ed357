//! Measures throughput and latency. All servers run at the same time and hold the same keys. They
//! are measured in turn, round after round, so that a machine whose speed changes affects all of
//! them alike.

use std::ops::Range;
use std::time::Duration;

use crate::load::{Order, Tally, Work, values};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::redis::{REDIS, VALKEY};
use crate::servers::{Promise, Server, etcd, filling, memcached, reading_back};
use crate::{Outcome, Settings, redis_benchmark, too_many};

const VALUE_BYTES: usize = 256;

/// In the row about many connections: their number, and how many of them send requests.
const CROWD: usize = 10_000;
const BUSY: usize = 100;

/// The server, and the way to it, that a cell measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Who {
    /// raftcache's leader, with Redis' protocol.
    Ours,
    OursInBinary,
    OurFollower,
    /// raftcache's leader, with many idle connections.
    OursInACrowd,
    /// A cluster of one node, which shares the machine with no other node.
    OursAlone,
    /// All three nodes of raftcache, each with a third of the clients.
    OursEverywhere,
    RedisDurable,
    Redis,
    ValkeyDurable,
    Valkey,
    Memcached,
    Etcd,
}

/// The definition of a row. The floor is about the ratio of the first server to the second.
struct Spec {
    title: &'static str,
    who: &'static [Who],
    read_share: f64,
    clients: usize,
    pipeline: usize,
    /// The quantile of the latencies that is the figure. Without one, it is requests per second.
    quantile: Option<f64>,
    by_redis_benchmark: bool,
    floor: Option<Floor>,
}

impl Spec {
    fn set(title: &'static str, who: &'static [Who]) -> Self {
        Self {
            title,
            who,
            read_share: 0.0,
            clients: 50,
            pipeline: 1,
            quantile: None,
            by_redis_benchmark: false,
            floor: None,
        }
    }

    fn get(title: &'static str, who: &'static [Who]) -> Self {
        Self { read_share: 1.0, ..Self::set(title, who) }
    }
}

fn specs() -> Vec<Spec> {
    use Who::{
        Etcd, Memcached, OurFollower, Ours, OursAlone, OursEverywhere, OursInACrowd, OursInBinary,
        Redis, RedisDurable, Valkey, ValkeyDurable,
    };
    let at_least = |bound| Some(Floor::Minimum(bound));
    let all = &[Ours, RedisDurable, ValkeyDurable, OursAlone, OursInBinary, Etcd, Redis, Memcached];
    vec![
        Spec { floor: at_least(1.0), ..Spec::set("SET, 50 clients", all) },
        Spec {
            clients: 1,
            quantile: Some(0.5),
            floor: Some(Floor::Maximum(1.4)),
            ..Spec::set(
                "SET, 1 client, p50",
                &[Ours, RedisDurable, ValkeyDurable, OursAlone, OursInBinary, Etcd],
            )
        },
        Spec {
            pipeline: 16,
            floor: at_least(1.3),
            ..Spec::set(
                "SET, 50 clients, pipeline 16",
                &[Ours, RedisDurable, ValkeyDurable, OursAlone, OursInBinary],
            )
        },
        Spec {
            clients: 1000,
            floor: at_least(0.75),
            ..Spec::set("SET, 1,000 clients", &[Ours, RedisDurable, ValkeyDurable, OursAlone, Etcd])
        },
        Spec {
            floor: at_least(1.2),
            ..Spec::get("GET, 50 clients", &[Ours, Redis, Valkey, OursInBinary, Etcd, Memcached])
        },
        Spec {
            pipeline: 16,
            floor: at_least(1.3),
            ..Spec::get(
                "GET, 50 clients, pipeline 16",
                &[Ours, Redis, Valkey, OursInBinary, Memcached],
            )
        },
        Spec {
            pipeline: 16,
            read_share: 0.5,
            quantile: Some(0.99),
            floor: Some(Floor::Limit(5000.0)),
            ..Spec::set(
                "GET and SET at all nodes, 50 clients, pipeline 16, p99",
                &[OursEverywhere, RedisDurable, ValkeyDurable],
            )
        },
        Spec {
            floor: at_least(0.5),
            ..Spec::get("GET at a follower, 50 clients", &[OurFollower, Ours])
        },
        Spec {
            clients: BUSY,
            floor: at_least(0.9),
            ..Spec::get("GET, 100 busy clients of 10,000", &[OursInACrowd, Ours])
        },
        Spec {
            by_redis_benchmark: true,
            ..Spec::set("SET, 50 clients, by redis-benchmark", &[Ours, RedisDurable, Redis])
        },
        Spec {
            by_redis_benchmark: true,
            ..Spec::get("GET, 50 clients, by redis-benchmark", &[Ours, Redis])
        },
    ]
}

/// Returns the keys of the load generator. The keys before them belong to redis-benchmark, whose
/// values can't be verified.
fn own_keys(settings: &Settings) -> Range<u64> {
    settings.keys..2 * settings.keys
}

/// All servers, or the reason why one is missing.
struct Field {
    ours: Cluster,
    alone: Outcome<Server>,
    redis_durable: Outcome<Server>,
    redis: Outcome<Server>,
    valkey_durable: Outcome<Server>,
    valkey: Outcome<Server>,
    memcached: Outcome<Server>,
    etcd: Outcome<Server>,
}

impl Field {
    /// Starts the servers and gives each the same keys.
    fn start(settings: &Settings) -> Outcome<Self> {
        let dir = settings.dir.join("throughput");
        let connections = ["--max-connections", "15000"];
        let start =
            |name, nodes| Cluster::start(&settings.programs, &dir.join(name), nodes, &connections);
        let promise = Promise { writes: "on 1 disk", reads: "linearizable" };
        let field = Self {
            ours: start("ours", 3)?,
            alone: start("alone", 1).map(|cluster| Server { promise, ..cluster.server }),
            redis_durable: REDIS.start_durable(&dir.join("redis-durable"), &[]),
            redis: REDIS.start_volatile(&dir.join("redis")),
            valkey_durable: VALKEY.start_durable(&dir.join("valkey-durable"), &[]),
            valkey: VALKEY.start_volatile(&dir.join("valkey")),
            memcached: memcached::start(&dir.join("memcached")),
            etcd: etcd::start(&dir.join("etcd")),
        };
        for server in field.servers() {
            server.run_all(&filling(0..2 * settings.keys, VALUE_BYTES))?;
        }
        Ok(field)
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        let peers = [
            &self.alone,
            &self.redis_durable,
            &self.redis,
            &self.valkey_durable,
            &self.valkey,
            &self.memcached,
            &self.etcd,
        ];
        [&self.ours.server]
            .into_iter()
            .chain(peers.into_iter().filter_map(|peer| peer.as_ref().ok()))
    }

    fn server(&self, who: Who) -> Result<&Server, String> {
        let peer = match who {
            Who::Ours
            | Who::OursInBinary
            | Who::OurFollower
            | Who::OursInACrowd
            | Who::OursEverywhere => {
                return Ok(&self.ours.server);
            }
            Who::OursAlone => &self.alone,
            Who::RedisDurable => &self.redis_durable,
            Who::Redis => &self.redis,
            Who::ValkeyDurable => &self.valkey_durable,
            Who::Valkey => &self.valkey,
            Who::Memcached => &self.memcached,
            Who::Etcd => &self.etcd,
        };
        peer.as_ref().map_err(ToString::to_string)
    }

    /// Returns a cell without a figure. If the server can't be measured, its note says why.
    fn cell(&self, who: Who, spec: &Spec, settings: &Settings) -> Cell {
        let name = match who {
            Who::Ours | Who::OursEverywhere => "raftcache",
            Who::OursInBinary => "raftcache, binary protocol",
            Who::OurFollower => "raftcache, a follower",
            Who::OursInACrowd => "raftcache, 9,900 idle beside them",
            Who::OursAlone => "raftcache, one node",
            Who::RedisDurable => REDIS.durable_name,
            Who::Redis => REDIS.volatile_name,
            Who::ValkeyDurable => VALKEY.durable_name,
            Who::Valkey => VALKEY.volatile_name,
            Who::Memcached => "memcached",
            Who::Etcd => "etcd",
        };
        let server = self.server(who);
        let mut cell =
            Cell::new(name, server.as_ref().map_or(Promise::NONE, |server| server.promise));
        let clients = if who == Who::OursInACrowd { CROWD } else { spec.clients };
        cell.note = server.err().or_else(|| too_many(clients, settings.descriptors));
        cell
    }
}

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let specs: Vec<_> = specs().into_iter().filter(|spec| settings.wants(spec.title)).collect();
    if specs.is_empty() {
        return Ok(Vec::new());
    }
    let mut field = Field::start(settings)?;
    let row = |spec: &Spec| Row {
        title: spec.title.to_owned(),
        unit: if spec.quantile.is_some() { Unit::Microseconds } else { Unit::PerSecond },
        floor: spec.floor,
        cells: spec.who.iter().map(|&who| field.cell(who, spec, settings)).collect(),
    };
    let mut rows: Vec<_> = specs.iter().map(row).collect();
    for round in 1..=settings.rounds {
        eprintln!("rates and latencies, round {round} of {}", settings.rounds);
        for (spec, row) in specs.iter().zip(&mut rows) {
            for (&who, cell) in spec.who.iter().zip(&mut row.cells) {
                if cell.note.is_none() {
                    measure_one(&mut field, who, spec, settings, cell)?;
                }
            }
        }
    }
    // Every key must still exist, with a value that was written for it.
    for server in field.servers() {
        server.run_all(&reading_back(own_keys(settings)))?;
    }
    Ok(rows)
}

fn measure_one(
    field: &mut Field,
    who: Who,
    spec: &Spec,
    settings: &Settings,
    cell: &mut Cell,
) -> Outcome<()> {
    if matches!(
        who,
        Who::Ours | Who::OursInBinary | Who::OurFollower | Who::OursInACrowd | Who::OursEverywhere
    ) {
        // The leader may have changed.
        field.ours.wait_until_ready()?;
        field.ours.speak_binary(who == Who::OursInBinary);
    }
    let server = field.server(who)?;
    let node = server.leader + usize::from(who == Who::OurFollower);
    let address = server.addresses[node % server.addresses.len()];
    if spec.by_redis_benchmark {
        let rate = redis_benchmark::rate(address, spec.read_share > 0.0, settings);
        match rate {
            Ok(rate) => cell.rounds.push(rate),
            Err(why) => cell.note = Some(why.to_string()),
        }
        return Ok(());
    }
    let work = Work {
        clients: spec.clients,
        idle: if who == Who::OursInACrowd { CROWD - BUSY } else { 0 },
        pipeline: spec.pipeline,
        keys: own_keys(settings),
        prefix: values::PREFIX,
        order: Order::Random,
        value_bytes: VALUE_BYTES,
        read_share: spec.read_share,
        duration: settings.duration,
    };
    let addresses = if who == Who::OursEverywhere { &server.addresses[..] } else { &[address] };
    let (tally, used) = server.measure(addresses, &work)?;
    if tally.wrong > 0 || tally.misses > 0 {
        let (wrong, misses) = (tally.wrong, tally.misses);
        return Err(format!("{}: {wrong} wrong values, {misses} missing", cell.name).into());
    }
    record(&tally, used, spec, cell);
    Ok(())
}

fn record(tally: &Tally, used: Duration, spec: &Spec, cell: &mut Cell) {
    let mut latencies_ns = tally.reads.clone();
    latencies_ns += &tally.writes;
    cell.record(tally, &latencies_ns);
    if let (Some(quantile), Some(figure)) = (spec.quantile, cell.rounds.last_mut()) {
        *figure = latencies_ns.value_at_quantile(quantile) as f64 / 1000.0;
    }
    cell.cpu_us.push(used.as_secs_f64() * 1e6 / tally.done().max(1) as f64);
}
