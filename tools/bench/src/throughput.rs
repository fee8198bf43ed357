//! Measures throughput and latency. All servers run at the same time and hold the same keys. They
//! are measured in turn, round after round, so that a machine whose speed changes affects all of
//! them alike.

use std::path::Path;

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Cluster, LEASE, LEASE_NAME, RELEASE_NAME, note_new_leader};
use crate::servers::redis::{Links, REDIS, VALKEY};
use crate::servers::{Promise, Server, etcd, filling, memcached, reading_back, writing};
use crate::{Outcome, Settings, too_many};

/// The sizes of values. Each has servers of its own.
const SIZES: [(usize, &str); 3] = [(256, "256 B"), (16 << 10, "16 KiB"), (512 << 10, "512 KiB")];

/// Large values have fewer keys: as many as fit into this many bytes for each of the usual keys.
const BYTES_PER_KEY: u64 = 1024;

/// The number of connections that send nothing, in the row about them.
const IDLE: usize = 9900;

/// The beginning of the title of each row.
pub const PREFIX: &str = "throughput: ";

/// The server, and the way to it, that a cell measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Who {
    /// raftcache's leader, with Redis' protocol.
    Ours,
    OursInBinary,
    OurFollower,
    OursInACrowd,
    OursAlone,
    OursWithLease,
    Released,
    ValkeyReplicated,
    ValkeyWaitAof,
    Valkey,
    Redis,
    Memcached,
    Etcd,
}

impl Who {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "raftcache",
            Self::OursInBinary => "raftcache, binary protocol",
            Self::OurFollower => "raftcache, a follower",
            Self::OursInACrowd => "raftcache, beside 9,900 idle clients",
            Self::OursAlone => "raftcache, one node",
            Self::OursWithLease => LEASE_NAME,
            Self::Released => RELEASE_NAME,
            Self::ValkeyReplicated => "valkey with two replicas",
            Self::ValkeyWaitAof => "valkey with WAITAOF",
            Self::Valkey => VALKEY.durable_name,
            Self::Redis => REDIS.durable_name,
            Self::Memcached => "memcached",
            Self::Etcd => "etcd",
        }
    }

    /// Starts the server, unless it is the cluster of three nodes.
    fn start(self, settings: &Settings, dir: &Path) -> Option<Outcome<Server>> {
        let promise = Promise { writes: "on 1 disk", reads: "linearizable" };
        Some(match self {
            Self::Ours | Self::OursInBinary | Self::OurFollower | Self::OursInACrowd => {
                return None;
            }
            Self::OursAlone => Cluster::start(&settings.binaries, dir, 1, &[])
                .map(|cluster| Server { promise, ..cluster.server }),
            Self::OursWithLease => {
                Cluster::start(&settings.binaries, dir, 3, &LEASE).map(|cluster| cluster.server)
            }
            Self::Released => settings
                .release()
                .and_then(|binaries| Ok(Cluster::start(binaries, dir, 3, &[])?.server)),
            Self::ValkeyReplicated => VALKEY.start_replicated(dir, Links::Plain),
            Self::ValkeyWaitAof => VALKEY.start_with_wait_aof(dir, Links::Plain),
            Self::Valkey => VALKEY.start_durable(dir, &[]),
            Self::Redis => REDIS.start_durable(dir, &[]),
            Self::Memcached => memcached::start(dir),
            Self::Etcd => etcd::start(dir),
        })
    }
}

/// A load, which makes two rows: the requests per second beside a Valkey with two replicas, and the
/// leader's CPU time beside a lone Valkey's.
struct Spec {
    title: String,
    who: Vec<Who>,
    work: Work,
    /// The goals for the ratios of the two rows.
    goals: [f64; 2],
}

fn specs(settings: &Settings) -> Vec<Spec> {
    use Who::{
        Etcd, Memcached, OurFollower, OursAlone, OursInACrowd, OursInBinary, OursWithLease, Redis,
        ValkeyWaitAof,
    };
    let spec = |verb, (bytes, size), clients, pipeline, goals, further: &[Who]| {
        let keys = settings.keys.min(settings.keys * BYTES_PER_KEY / bytes as u64);
        let read_share = f64::from(verb == "GET");
        Spec {
            title: format!("{PREFIX}{verb}, {size}, clients {clients}, pipeline {pipeline}"),
            who: [&[Who::Ours, Who::ValkeyReplicated, Who::Valkey, Who::Released], further]
                .concat(),
            work: Work {
                clients,
                pipeline,
                read_share,
                ..writing(0..keys, bytes, settings.duration)
            },
            goals,
        }
    };
    let [small, page, large] = SIZES;
    vec![
        spec(
            "SET",
            small,
            50,
            1,
            [1.3, 0.8],
            &[Redis, Etcd, ValkeyWaitAof, Memcached, OursAlone, OursInBinary],
        ),
        spec("SET", small, 1, 1, [0.8, 1.5], &[Etcd, ValkeyWaitAof]),
        spec(
            "GET",
            small,
            50,
            1,
            [1.0, 1.0],
            &[Redis, Etcd, Memcached, OurFollower, OursInACrowd, OursWithLease],
        ),
        spec("GET", small, 50, 16, [1.0, 0.8], &[]),
        spec("SET", page, 20, 1, [1.1, 1.2], &[]),
        spec("GET", page, 20, 1, [1.0, 1.0], &[]),
        spec("SET", large, 8, 1, [1.1, 1.5], &[]),
        spec("GET", large, 8, 1, [1.0, 1.0], &[]),
    ]
}

/// All servers, or the reason why one is missing.
struct Field {
    ours: Cluster,
    others: Vec<(Who, Outcome<Server>)>,
}

impl Field {
    fn start(settings: &Settings, specs: &[Spec]) -> Outcome<Self> {
        let dir = settings.dir.join(format!("throughput-{}", specs[0].work.value_bytes));
        let ours = Cluster::start(&settings.binaries, &dir, 3, &["--max-connections", "15000"])?;
        let mut others: Vec<(Who, _)> = Vec::new();
        for &who in specs.iter().flat_map(|spec| &spec.who) {
            if others.iter().all(|other| other.0 != who) {
                others
                    .extend(who.start(settings, &dir.join(format!("{who:?}"))).map(|it| (who, it)));
            }
        }
        Ok(Self { ours, others })
    }

    /// Makes each server execute the work, and waits until it is idle.
    fn run_all(&self, work: &Work) -> Outcome<()> {
        let others = self.others.iter().flat_map(|other| &other.1);
        others
            .chain([&self.ours.server])
            .try_for_each(|it| it.run_all(work).and_then(|()| it.settle()))
    }

    fn server(&self, who: Who) -> Result<&Server, String> {
        let other = self.others.iter().find(|other| other.0 == who);
        other.map_or(Ok(&self.ours.server), |other| other.1.as_ref().map_err(ToString::to_string))
    }

    /// Returns a cell without a figure. If the server can't be measured, its note says why.
    fn cell(&self, who: Who, settings: &Settings) -> Cell {
        let server = self.server(who);
        let promise = server.as_ref().map_or(Promise::NONE, |server| server.promise);
        let crowded = too_many(IDLE, settings.descriptors).filter(|_| who == Who::OursInACrowd);
        Cell { note: server.err().or(crowded), ..Cell::new(who.name(), promise) }
    }

    /// Adds a round to the cells for the rate and for the leader's CPU time.
    fn measure(&mut self, who: Who, work: &Work, [rate, time]: &mut [Cell; 2]) -> Outcome<()> {
        // The leader may have changed.
        self.ours.wait_until_ready()?;
        self.ours.speak_binary(who == Who::OursInBinary);
        let server = self.server(who)?;
        let node = (server.leader + usize::from(who == Who::OurFollower)) % server.addresses.len();
        let work = Work { idle: if who == Who::OursInACrowd { IDLE } else { 0 }, ..work.clone() };
        let before = server.nodes[node].cpu_time()?;
        let (tally, by_all) = server.measure(&[server.addresses[node]], &work)?;
        let by_one = server.nodes[node].cpu_time()? - before;
        if tally.wrong > 0 || tally.misses > 0 {
            let (wrong, misses) = (tally.wrong, tally.misses);
            return Err(format!("{}: {wrong} wrong values, {misses} missing", rate.name).into());
        }
        rate.record(&tally, if work.read_share > 0.0 { &tally.reads } else { &tally.writes });
        let [by_all, by_one] =
            [by_all, by_one].map(|it| it.as_secs_f64() * 1e6 / tally.done().max(1) as f64);
        rate.cpu_us.push(by_all);
        time.rounds.push(by_one);
        if matches!(who, Who::Released | Who::OursWithLease) {
            note_new_leader(server, rate)?;
        }
        // Replicas that catch up, or a snapshot, would slow down the next server.
        if work.read_share > 0.0 { Ok(()) } else { server.settle() }
    }
}

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let specs = Vec::from_iter(specs(settings).into_iter().filter(|it| settings.wants(&it.title)));
    let by_size = specs.chunk_by(|a, b| a.work.value_bytes == b.work.value_bytes);
    Ok(by_size.map(|specs| measure_size(settings, specs)).collect::<Outcome<Vec<_>>>()?.concat())
}

fn measure_size(settings: &Settings, specs: &[Spec]) -> Outcome<Vec<Row>> {
    let Work { ref keys, value_bytes, .. } = specs[0].work;
    let mut field = Field::start(settings, specs)?;
    field.run_all(&filling(keys.clone(), value_bytes))?;
    let pair = |&who: &Who| [who; 2].map(|who| field.cell(who, settings));
    let mut table = Vec::from_iter(specs.iter().map(|it| Vec::from_iter(it.who.iter().map(pair))));
    for round in 1..=settings.rounds {
        eprintln!("values of {value_bytes} bytes, round {round} of {}", settings.rounds);
        for (spec, cells) in specs.iter().zip(&mut table) {
            for (&who, pair) in spec.who.iter().zip(cells).filter(|it| it.1[0].note.is_none()) {
                field.measure(who, &spec.work, pair)?;
            }
        }
    }
    // Every key must still exist, with a value that was written for it.
    field.run_all(&reading_back(keys.clone()))?;
    let mut rows = Vec::new();
    for (Spec { title, goals, .. }, pairs) in specs.iter().zip(table) {
        let times = vec![pairs[0][1].clone(), pairs[2][1].clone(), pairs[3][1].clone()];
        let cells = pairs.into_iter().map(|[rate, _]| rate).collect();
        let floor = Some(Floor::Minimum(goals[0]));
        rows.push(Row { title: title.clone(), unit: Unit::PerSecond, floor, cells });
        let (title, floor) = (format!("{title}: leader's time"), Some(Floor::Maximum(goals[1])));
        rows.push(Row { title, unit: Unit::Microseconds, floor, cells: times });
    }
    Ok(rows)
}
