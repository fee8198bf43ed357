//! Takes a cluster, or a Valkey, through the life of a large data set, and measures each step.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::writers::{Bulk, write_during};
use crate::load::Tally;
use crate::many_keys::{bytes_below, time_restart};
use crate::resp_client::Connection;
use crate::rows::Cell;
use crate::servers::ours::{Cluster, has_unfinished_snapshot, metric};
use crate::servers::redis::VALKEY;
use crate::servers::{PATIENCE, Promise, wait_for};
use crate::snapshots::snapshots_of;
use crate::table::number;
use crate::{Outcome, Settings};

/// The figures of one cluster.
pub struct Ours {
    pub memory: Cell,
    /// The largest size that a node's directory had.
    pub disk: Cell,
    /// The p99.9 of SET while the nodes write a snapshot.
    pub snapshot: Cell,
    /// A restart with the shortest log, just after a snapshot, and one with the longest.
    pub best_restart: Cell,
    pub worst_restart: Cell,
    pub join: Cell,
    pub elections: Cell,
}

/// The figures of a Valkey that has no log, and loads the file that `SAVE` wrote.
pub struct Peer {
    pub memory: Cell,
    pub disk: Cell,
    pub restart: Cell,
}

/// The time of a node's restart, and the size of its log since its last snapshot.
struct Restart {
    time: Duration,
    log_bytes: u64,
}

/// A cluster that holds all keys.
struct Life {
    cluster: Cluster,
    keys: u64,
    bulk: Bulk,
    most_disk_bytes: u64,
}

/// Measures three nodes with this many keys, and deletes their files afterwards.
pub fn of_ours(settings: &Settings, keys: u64) -> Outcome<Ours> {
    let name = format!("raftcache, {} keys", number(keys as f64));
    let dir = settings.dir.join("scale");
    let flags = ["--snapshot-log-bytes", &settings.snapshot_log_bytes.to_string()];
    let cluster = Cluster::start(&settings.binaries, &dir, 3, &flags)?;
    let empty = Cell::new(&name, cluster.server.promise);
    let cell = |figure| empty.clone().with(figure);
    let first_term = cluster.term()?;

    eprintln!("{name}: filling");
    let mut life = Life::fill(cluster, keys)?;
    let memory = cell(life.cluster.server.resident_mb()?);

    eprintln!("{name}: a snapshot");
    let (time, tally) = life.write_during_snapshot()?;
    let latency_us = |quantile| tally.writes.value_at_quantile(quantile) as f64 / 1e3;
    let mut snapshot = cell(latency_us(0.999));
    snapshot.p50_us.push(latency_us(0.5));
    snapshot.p99_us.push(latency_us(0.99));
    snapshot.note = Some(format!("for {:.1} s, {}", time.as_secs_f64(), summary(&tally)));

    eprintln!("{name}: restarts");
    let restart_cell = |Restart { time, log_bytes }| Cell {
        note: Some(format!("{} MB of log", log_bytes / 1_000_000)),
        ..cell(milliseconds(time))
    };
    let best_restart = restart_cell(life.restart_after_snapshot()?);
    let worst_restart = restart_cell(life.restart_before_snapshot()?);

    eprintln!("{name}: a new node");
    let (time, tally) = life.join()?;
    let join = Cell { note: Some(summary(&tally)), ..cell(milliseconds(time)) };

    let disk = cell(life.most_disk_bytes as f64 / 1e6);
    let mut elections = cell((life.cluster.term()? - first_term) as f64);
    elections.note = Some(format!("{} errors in the bulk load", life.bulk.errors));
    drop(life);
    fs::remove_dir_all(dir)?;
    Ok(Ours { memory, disk, snapshot, best_restart, worst_restart, join, elections })
}

/// Measures a Valkey with the same keys. If it isn't installed, the cells say so.
pub fn of_peer(settings: &Settings, keys: u64) -> Outcome<Peer> {
    let name = format!("valkey without a log, {} keys", number(keys as f64));
    eprintln!("{name}");
    let dir = settings.dir.join("scale");
    let mut server = match VALKEY.start_volatile(&dir) {
        Ok(server) => server,
        Err(reason) => {
            let missing = Cell { note: Some(reason.to_string()), ..Cell::new(name, Promise::NONE) };
            return Ok(Peer { memory: missing.clone(), disk: missing.clone(), restart: missing });
        }
    };
    let empty = Cell::new(name, server.promise);
    let cell = |figure| empty.clone().with(figure);
    Bulk::open(server.addresses[0], keys)?.fill()?;
    let memory = cell(server.resident_mb()?);
    Connection::open(server.addresses[0])?.call(&["SAVE"])?;
    let disk = cell(bytes_below(&dir)? as f64 / 1e6);
    let restart = cell(milliseconds(time_restart(&mut server, 0)?));
    drop(server);
    fs::remove_dir_all(dir)?;
    Ok(Peer { memory, disk, restart })
}

impl Life {
    fn fill(cluster: Cluster, keys: u64) -> Outcome<Self> {
        let mut bulk = Bulk::open(cluster.server.addresses[cluster.server.leader], keys)?;
        bulk.fill()?;
        let mut life = Self { cluster, keys, bulk, most_disk_bytes: 0 };
        life.cluster.settle()?;
        Ok(life)
    }

    /// Makes the leader begin a snapshot, and lets 50 clients write until no node writes one.
    fn write_during_snapshot(&mut self) -> Outcome<(Duration, Tally)> {
        let leader = self.cluster.server.leader;
        self.overwrite_until_snapshot(leader)?;
        let result = write_during(self.cluster.server.addresses[leader], self.keys, 50, || {
            let begun = Instant::now();
            wait_for("the snapshots", || {
                self.note_disk();
                (!self.cluster.is_any_snapshot_unfinished()).then_some(())
            })?;
            Ok(begun.elapsed())
        })?;
        self.cluster.settle()?;
        Ok(result)
    }

    /// Restarts a follower just after a snapshot of its own, which may come long after the leader's.
    fn restart_after_snapshot(&mut self) -> Outcome<Restart> {
        let follower = self.follower(1);
        self.overwrite_until_snapshot(follower)?;
        self.cluster.settle()?;

        let log_bytes = self.log_bytes(follower)?;
        Ok(Restart { time: self.restart(follower)?, log_bytes })
    }

    /// Restarts a follower as it begins a snapshot, so that it replays the longest possible log.
    fn restart_before_snapshot(&mut self) -> Outcome<Restart> {
        let follower = self.follower(2);
        let log_bytes = self.overwrite_until_snapshot(follower)?;
        // The node is paused until its kill, so that the other snapshots can't slow its start.
        self.cluster.server.nodes[follower].signal(Signal::STOP)?;
        self.cluster.server.settle()?;
        Ok(Restart { time: self.restart(follower)?, log_bytes })
    }

    fn restart(&mut self, node: usize) -> Outcome<Duration> {
        let time = time_restart(&mut self.cluster.server, node)?;
        self.cluster.settle()?;
        Ok(time)
    }

    /// Adds a node while 10 clients write, and returns the time until it is a voter.
    fn join(&mut self) -> Outcome<(Duration, Tally)> {
        let leader = self.cluster.server.addresses[self.cluster.server.leader];
        write_during(leader, self.keys, 10, || {
            let begun = Instant::now();
            self.cluster.add()?;
            self.cluster.wait_for_newest_voter()?;
            Ok(begun.elapsed())
        })
    }

    /// Overwrites keys until this node begins a snapshot. No command can make it take one. Returns
    /// the largest size that its log had.
    fn overwrite_until_snapshot(&mut self, node: usize) -> Outcome<u64> {
        let address = [self.cluster.server.addresses[node]];
        let dir = self.cluster.data_dir(node);
        let earlier_snapshots = snapshots_of(&address)?;
        let mut log_bytes = 0;
        let begun = Instant::now();
        // A small snapshot can begin and end between two checks. Then only the count shows it.
        while !has_unfinished_snapshot(&dir) && snapshots_of(&address)? == earlier_snapshots {
            if begun.elapsed() > PATIENCE {
                return Err(format!("no snapshot began in {} s", PATIENCE.as_secs()).into());
            }
            self.bulk.step()?;
            log_bytes = log_bytes.max(self.log_bytes(node)?);
        }
        self.note_disk();
        Ok(log_bytes)
    }

    fn log_bytes(&self, node: usize) -> Outcome<u64> {
        metric(self.cluster.server.addresses[node], "raftcache_log_bytes")
    }

    /// Returns the position of the node that comes this many places after the leader.
    fn follower(&self, places: usize) -> usize {
        (self.cluster.server.leader + places) % self.cluster.server.nodes.len()
    }

    fn note_disk(&mut self) {
        let bytes = bytes_below(&self.cluster.data_dir(self.cluster.server.leader));
        self.most_disk_bytes = self.most_disk_bytes.max(bytes.unwrap_or_default());
    }
}

fn summary(tally: &Tally) -> String {
    format!("{} writes, {} errors", tally.done(), tally.errors.values().sum::<u64>())
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
