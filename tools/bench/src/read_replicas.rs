//! Measures how much a read replica delays writes while one of three voters is down.
//!
//! Each commit then needs both voters that are left. Every round first measures the cluster without a
//! read replica, and then with a new one in the state that the row names.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit, median};
use crate::servers::ours::{Cluster, metric};
use crate::servers::{PATIENCE, filling, run, wait_for, writing};
use crate::{Outcome, Settings};

/// The size of the values that make up the snapshot, and of those that are written meanwhile.
const STORED_BYTES: usize = 1024;
const WRITTEN_BYTES: usize = 256;

const CLIENTS: usize = 8;

/// A measurement consists of loads of this length, so that it can end when a snapshot has arrived.
const SLICE: Duration = Duration::from_millis(100);

/// The position of the read replica among the nodes.
const REPLICA: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Paused,
    Distant,
    Fetching,
}

impl State {
    fn title(self) -> String {
        let state = match self {
            Self::Paused => "is paused",
            Self::Distant => "is 50 ms away",
            Self::Fetching => "fetches a snapshot",
        };
        format!("read replicas: median SET with a voter down, while one {state}")
    }
}

/// Measures all rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    // With small segments, the log is soon compacted, so that a new node needs a snapshot.
    let flags = ["--snapshot-log-bytes", "8mb", "--segment-bytes", "8mb"];
    let mut cluster =
        Cluster::start(&settings.binaries, &settings.dir.join("replicas"), 3, &flags)?;
    fill_until_compacted(settings, &cluster)?;
    cluster.wait_until_ready()?;
    let follower = (cluster.server.leader + 1) % 3;
    cluster.server.nodes[follower].kill();
    let states = [State::Paused, State::Distant, State::Fetching];
    states.into_iter().map(|state| measure_row(settings, &mut cluster, state)).collect()
}

/// Writes all keys, and repeats that until the leader has deleted the start of its log. Before that,
/// a new node would catch up without a snapshot.
fn fill_until_compacted(settings: &Settings, cluster: &Cluster) -> Outcome<()> {
    let server = &cluster.server;
    let fill_and_count_snapshots = || {
        server.run_all(&filling(0..settings.keys, STORED_BYTES))?;
        metric(server.addresses[server.leader], "raftcache_snapshots_written_total")
    };
    // A node keeps its log since the older of its two newest snapshots.
    wait_for("the leader's second snapshot", || match fill_and_count_snapshots() {
        Ok(0 | 1) => None,
        Ok(_) => Some(Ok(())),
        Err(error) => Some(Err(error)),
    })?
}

fn measure_row(settings: &Settings, cluster: &mut Cluster, state: State) -> Outcome<Row> {
    eprintln!("{}", state.title());
    let mut with = Cell::of(&cluster.server);
    let mut without = Cell::new("without a read replica", cluster.server.promise);
    for _ in 0..settings.paired_rounds {
        without.rounds.push(median_us(settings, cluster, |took| took >= settings.duration)?);
        with.rounds.push(measure_with_replica(settings, cluster, state)?);
        cluster.remove_newest()?;
    }
    with.ratios = with.ratios_to(&without);
    let (floor, cells) = (Some(Floor::Maximum(1.05)), vec![with, without]);
    Ok(Row { title: state.title(), unit: Unit::Microseconds, floor, cells })
}

fn measure_with_replica(settings: &Settings, cluster: &mut Cluster, state: State) -> Outcome<f64> {
    let delay_ms = if state == State::Distant { 50 } else { 0 };
    cluster.add_read_replica(Duration::from_millis(delay_ms))?;
    let replica = cluster.server.addresses[REPLICA];
    let reaches = |name, least| metric(replica, name).is_ok_and(|value| value >= least);
    if state == State::Fetching {
        wait_for("the read replica to join", || reaches("raftcache_has_leader", 1).then_some(()))?;
        let has_snapshot = |_| reaches("raftcache_snapshots_installed_total", 1);
        return median_us(settings, cluster, has_snapshot);
    }
    let leader = cluster.server.addresses[cluster.server.leader];
    let commit = metric(leader, "raftcache_raft_commit_index")?;
    wait_for("the read replica to catch up", || {
        reaches("raftcache_raft_applied_index", commit).then_some(())
    })?;
    if state == State::Paused {
        cluster.server.nodes[REPLICA].signal(Signal::STOP)?;
    }
    median_us(settings, cluster, |took| took >= settings.duration)
}

/// Writes at the leader until `is_over`, which is told the time so far. Returns the median of the
/// slices' median latencies.
fn median_us(
    settings: &Settings,
    cluster: &Cluster,
    is_over: impl Fn(Duration) -> bool,
) -> Outcome<f64> {
    let server = &cluster.server;
    let keys = settings.keys..settings.keys + 1000;
    let work = Work { clients: CLIENTS, ..writing(keys, WRITTEN_BYTES, SLICE) };
    let (began, mut medians) = (Instant::now(), Vec::new());
    while medians.is_empty() || !is_over(began.elapsed()) {
        let tally = run(server.speaks, &[server.addresses[server.leader]], &work)?;
        if !tally.errors.is_empty() {
            return Err(format!("the measurement has failed; errors: {:?}", tally.errors).into());
        }
        if began.elapsed() > PATIENCE {
            return Err(format!("the read replica has no snapshot after {PATIENCE:?}").into());
        }
        medians.push(tally.writes.value_at_quantile(0.5) as f64 / 1000.0);
    }
    Ok(median(&medians).expect("there is at least one slice"))
}
