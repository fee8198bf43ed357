//! A node lives within the disk and the memory that the manual's page on sizing asks for.
//!
//! The long tests are the step `small` of `make verify`. Each turns a nearly full data set over under
//! one kind of load, with a crash, a join and a restore. `SECONDS_PER_LOAD` repeats that for so long.
//! Each load also runs with the default flags for the disk, and a follower that restarts behind it.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use super::disasters::shell;
use crate::support::processes::churn::noise;
use crate::support::processes::disk::is_permitted;
use crate::support::processes::{Cluster, Node, cached, eventually};
use crate::support::resp_client::{RespClient, command};

const MIB: u64 = 1 << 20;

/// The memory limit. The machine has twice as much.
const LIMIT_BYTES: u64 = 48 * MIB;

/// The flags for the disk are 128 times smaller than by default, and so are the 5 GB of the formula.
const FLAGS: [&str; 4] = [
    "--max-memory-bytes=48mb",
    "--segment-bytes=512kb",
    "--snapshot-log-bytes=512kb",
    "--request-timeout-ms=60000",
];
const USUAL_DISK_BYTES: u64 = 5 * LIMIT_BYTES + 40 * MIB;

/// The smallest disk that the manual recommends, on which a node has to free itself.
const SMALL_DISK_BYTES: u64 = 3 * LIMIT_BYTES;

#[derive(Debug, Clone, Copy)]
struct Load {
    clients: u64,
    pipeline: u64,
    /// The average size of a value.
    value_bytes: u64,
    /// Whether most values are small, and a few are very large.
    is_mixed: bool,
}

impl Load {
    fn bytes_of_value(self, key: u64) -> u64 {
        match key % 100 {
            _ if !self.is_mixed => self.value_bytes,
            // The last hundred keys may be incomplete, so the large value comes last.
            99 => self.value_bytes * 50,
            0..50 => self.value_bytes / 50,
            _ => self.value_bytes,
        }
    }

    /// The number of keys that fill nine tenths of the limit.
    fn keys(self) -> u64 {
        LIMIT_BYTES * 9 / 10 / (self.value_bytes + 80)
    }

    /// The most that this many writes take in the log, if each pipeline is a batch of its own.
    fn log_bytes(self, writes: u64) -> u64 {
        writes * (self.value_bytes + 200) + writes / self.pipeline * 4096
    }
}

/// Clients that overwrite all keys in turn, with random values.
struct Writers {
    load: Load,
    writes: AtomicU64,
    stops: AtomicBool,
    /// Whether the clients are so slow that they overwrite all keys in five seconds or more.
    is_paced: AtomicBool,
}

impl Writers {
    fn new(load: Load) -> Self {
        Self { load, writes: 0.into(), stops: false.into(), is_paced: false.into() }
    }

    /// Writes until `stops` is set. Only then may the connection break.
    fn write(&self, address: &str) {
        let result = self.write_until_stopped(address);
        assert!(result.is_ok() || self.stops.load(Relaxed), "{result:?}");
    }

    fn write_until_stopped(&self, address: &str) -> io::Result<()> {
        let pipeline = self.load.pipeline;
        let mut stream = BufReader::new(TcpStream::connect(address)?);
        while !self.stops.load(Relaxed) {
            let first = self.writes.fetch_add(pipeline, Relaxed);
            let set = |number: u64| {
                let key = number % self.load.keys();
                let value = noise(self.load.bytes_of_value(key) as usize, number);
                command(&[b"SET".to_vec(), key.to_string().into_bytes(), value])
            };
            let requests: Vec<_> = (first..first + pipeline).map(set).collect();
            stream.get_mut().write_all(&requests.concat())?;

            for _ in 0..pipeline {
                let mut reply = String::new();
                if stream.read_line(&mut reply)? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                assert_eq!(reply, "+OK\r\n", "write {first} under {:?}", self.load);
            }

            if self.is_paced.load(Relaxed) {
                let writes_at_once = self.load.clients * pipeline;
                thread::sleep(Duration::from_micros(5_000_000 * writes_at_once / self.load.keys()));
            }
        }
        Ok(())
    }

    /// Writes to the node at this address until `meanwhile` has returned, or has panicked.
    fn during(&self, address: &str, meanwhile: impl FnOnce(&dyn Fn(u64))) {
        struct StopAtEnd<'a>(&'a AtomicBool);
        impl Drop for StopAtEnd<'_> {
            fn drop(&mut self) {
                self.0.store(true, Relaxed);
            }
        }

        self.stops.store(false, Relaxed);
        thread::scope(|scope| {
            let spawn = |_| scope.spawn(|| self.write(address));
            let clients: Vec<_> = (0..self.load.clients).map(spawn).collect();
            let _stop = StopAtEnd(&self.stops);

            meanwhile(&|writes| {
                let end = self.writes.load(Relaxed) + writes;
                while self.writes.load(Relaxed) < end {
                    assert!(!clients.iter().any(|client| client.is_finished()), "a client failed");
                    thread::sleep(Duration::from_millis(5));
                }
            });
        });
    }
}

fn give_machine(node: &mut Node, disk_bytes: u64) {
    node.use_disk_of(&disk_bytes.to_string());
    node.show_memory(2 * LIMIT_BYTES);
}

/// Checks the peak of a node's memory, and returns it.
#[track_caller]
fn check_memory(node: &Node) -> u64 {
    let peak_bytes = node.peak_own_bytes();
    assert!(
        (LIMIT_BYTES / 2..2 * LIMIT_BYTES).contains(&peak_bytes),
        "{}: {peak_bytes}",
        node.name
    );
    peak_bytes
}

/// Checks that a node has never had a full disk, and has taken a bounded number of snapshots.
#[track_caller]
fn check_disk(node: &Node, log_bytes: u64) {
    let log = node.log();
    assert!(!log.contains("full disk") && !log.contains("disk is full"), "{}", node.name);

    // Each snapshot covers a quarter of the data set or more, except while that grows from nothing.
    let snapshots = log.matches("wrote the snapshot").count() as u64;
    let most = 15 + log_bytes / (LIMIT_BYTES / 4);
    assert!((1..=most).contains(&snapshots), "{}: {snapshots} of at most {most}", node.name);
}

/// Kills the node when it begins a snapshot, so that its next start has the longest log.
fn crash_before_snapshot(cluster: &mut Cluster, writers: &Writers) {
    let address = cluster.nodes[0].address.clone();
    let mut running_bytes = 0;
    writers.during(&address, |wait_for_writes| {
        wait_for_writes(2 * writers.load.keys());
        let node = &mut cluster.nodes[0];
        let is_unfinished = |name: &String| name.ends_with("-own.tmp");
        while !node.disk().names().iter().any(is_unfinished) {
            wait_for_writes(1);
        }

        running_bytes = check_memory(node);
        writers.stops.store(true, Relaxed);
        node.kill9();
    });

    cluster.nodes[0].start();
    cluster.wait_serving(0);
    assert_eq!(cluster.user().status().unwrap().keys, writers.load.keys());
    let starting_bytes = check_memory(&cluster.nodes[0]);
    assert!(starting_bytes <= running_bytes * 115 / 100, "{starting_bytes} and {running_bytes}");
}

fn join(cluster: &mut Cluster, writers: &Writers, disk_bytes: u64) {
    // An election would make the outcome of some writes unknown.
    cluster.hold_leader();
    let new = cluster.add_joining();
    give_machine(&mut cluster.nodes[new], disk_bytes);

    let address = cluster.nodes[0].address.clone();
    writers.during(&address, |wait_for_writes| {
        cluster.nodes[new].start();
        wait_for_writes(2 * writers.load.keys());

        // A node catches up only with the capacity that the load leaves free.
        writers.is_paced.store(true, Relaxed);
        cluster.wait_voter(new);
        writers.is_paced.store(false, Relaxed);
        wait_for_writes(writers.load.keys());
    });
}

/// Replaces all nodes by one that is restored from a backup. Returns its number.
fn restore(cluster: &mut Cluster, disk_bytes: u64) -> usize {
    shell(cluster, "cachecli --timeout-ms 60000 backup all.backup", 0);
    for node in &mut cluster.nodes {
        check_memory(node);
        node.kill9();
    }

    let backup = cluster.dir.path().join("all.backup");
    let restored = cluster.add();
    let node = &mut cluster.nodes[restored];
    give_machine(node, disk_bytes);
    let mut restore = cached();
    restore.arg("restore").arg(backup).arg("--copy").arg("--data-dir").arg(&node.data_dir);
    let output = node.disk().inside(&restore).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    node.start_afresh();
    cluster.wait_serving(restored);
    restored
}

fn live_on_disk_of(disk_bytes: u64, load: Load) {
    let writers = Writers::new(load);
    let mut cluster = Cluster::empty(&FLAGS);
    cluster.add();
    give_machine(&mut cluster.nodes[0], disk_bytes);
    cluster.nodes[0].start_afresh();
    cluster.wait_serving(0);

    crash_before_snapshot(&mut cluster, &writers);
    join(&mut cluster, &writers, disk_bytes);
    let restored = restore(&mut cluster, disk_bytes);
    let restored = &cluster.nodes[restored];
    writers.during(&restored.address, |wait_for_writes| wait_for_writes(2 * load.keys()));

    let peak_mib = check_memory(restored) / MIB;
    let writes = writers.writes.load(Relaxed);
    for node in &cluster.nodes {
        check_disk(node, load.log_bytes(writes));
    }
    println!(
        "{load:?} on {} MiB: {writes} writes, and {peak_mib} MiB at the end",
        disk_bytes / MIB
    );
}

/// Starts three voters on the machines that `equip` gives them. The first one keeps its leadership.
fn three_with_default_disk_flags(equip: impl Fn(&mut Node)) -> Cluster {
    let mut cluster = Cluster::empty(&["--max-memory-bytes=48mb", "--request-timeout-ms=60000"]);
    for number in 0..3 {
        if number == 0 {
            cluster.add()
        } else {
            cluster.add_joining()
        };
        equip(&mut cluster.nodes[number]);
        cluster.nodes[number].start_afresh();
        cluster.wait_voter(number);
    }
    cluster.hold_leader();
    cluster
}

/// A follower once stored all that the leader sent during its replay, and had no room for a snapshot then.
fn restart_follower_with_default_flags(load: Load) {
    let writers = Writers::new(load);
    // By default, such a volume has segments of 2 MiB.
    let disk_size = (SMALL_DISK_BYTES + 16 * 2 * MIB).to_string();
    let mut cluster = three_with_default_disk_flags(|node| node.use_disk_of(&disk_size));

    let address = cluster.nodes[0].address.clone();
    writers.during(&address, |wait_for_writes| {
        wait_for_writes(2 * load.keys());
        cluster.nodes[2].kill9();
        wait_for_writes(load.keys() / 2);
        cluster.nodes[2].start();
        wait_for_writes(2 * load.keys());
    });
    cluster.wait_caught_up();

    for node in &cluster.nodes {
        let log = node.log();
        assert!(
            !log.contains("disk is too small") && !log.contains("disk is full"),
            "{}",
            node.name
        );
    }
}

fn live_under(load: Load) {
    if !is_permitted() {
        return;
    }

    let seconds = std::env::var("SECONDS_PER_LOAD").map_or(0, |text| text.parse().unwrap());
    let started_at = Instant::now();
    loop {
        live_on_disk_of(USUAL_DISK_BYTES, load);
        live_on_disk_of(SMALL_DISK_BYTES, load);
        restart_follower_with_default_flags(load);
        if started_at.elapsed().as_secs() >= seconds {
            return;
        }
    }
}

#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_one_slow_client() {
    live_under(Load { clients: 1, pipeline: 1, value_bytes: 1000, is_mixed: false });
}

#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_many_clients_without_pipelines() {
    live_under(Load { clients: 32, pipeline: 1, value_bytes: 600, is_mixed: false });
}

#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_pipelines() {
    live_under(Load { clients: 8, pipeline: 100, value_bytes: 300, is_mixed: false });
}

#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_large_values() {
    live_under(Load { clients: 2, pipeline: 1, value_bytes: 500_000, is_mixed: false });
}

#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_mixed_values() {
    live_under(Load { clients: 4, pipeline: 10, value_bytes: 10_000, is_mixed: true });
}

/// A follower once kept 64 MiB of the leader's entries in memory, however small its machine was.
#[test]
#[ignore = "takes long: run `make verify ONLY=small`"]
fn under_a_backlog_a_follower_fits_the_least_memory() {
    const MACHINE_BYTES: u64 = LIMIT_BYTES + LIMIT_BYTES / 8 + 24 * MIB;
    if !is_permitted() {
        return;
    }
    let load = Load { clients: 4, pipeline: 100, value_bytes: 300, is_mixed: false };
    let writers = Writers::new(load);
    let mut cluster = three_with_default_disk_flags(|node| {
        node.use_disk_of("1g");
        node.show_memory(MACHINE_BYTES);
    });

    // The leader's log is too short for a snapshot, so the follower gets all that it has missed as entries.
    let address = cluster.nodes[0].address.clone();
    writers.during(&address, |wait_for_writes| wait_for_writes(load.keys()));
    cluster.wait_caught_up();
    cluster.nodes[2].kill9();
    writers.during(&address, |wait_for_writes| wait_for_writes(load.keys()));
    cluster.nodes[2].start();
    cluster.wait_caught_up();

    let follower = &cluster.nodes[2];
    assert!(!follower.log().contains("received the leader's snapshot"));
    let peak_bytes = follower.peak_own_bytes();
    assert!((LIMIT_BYTES / 2..MACHINE_BYTES).contains(&peak_bytes), "{peak_bytes}");
}

#[test]
fn the_start_and_the_status_say_that_a_disk_is_too_small_for_its_limit() {
    if !is_permitted() {
        return;
    }
    let mut cluster = Cluster::empty(&["--max-memory-bytes=100mb"]);
    cluster.add();
    let node = &mut cluster.nodes[0];
    node.use_disk_of("16m");
    node.show_memory(128 * MIB);
    node.start_afresh();
    cluster.wait_serving(0);

    let node = &cluster.nodes[0];
    node.wait_log("enlarge the volume, or lower maxmemory");
    let status = node.user().status().unwrap();
    assert_eq!(status.warnings.len(), 0, "the disk is large enough for no data: {status:?}");

    // The status goes by the limit in force, and by the actual data.
    let mut client = RespClient::to(&node.address);
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "50mb"]).text(), "+OK");
    let is_refused =
        |&number: &u64| node.user().set(&number.to_string(), noise(100_000, number)).is_err();
    let mut keys = (0..90).find(is_refused).expect("two snapshots of 9 MB don't fit");
    assert!(keys > 60, "{keys}");

    // If the log has caused the first refusal, the next snapshot makes room for some more keys.
    eventually("the data outgrow the disk", || {
        keys = (keys..90).find(is_refused).expect("two snapshots of 9 MB don't fit");
        let warnings = node.user().status().map_err(|error| error.to_string())?.warnings;
        let is_too_small = warnings.iter().any(|it| it.contains("the disk is too small"));
        if is_too_small { Ok(()) } else { Err(format!("{keys} keys, {warnings:?}")) }
    });

    eventually("INFO accounts for the whole disk", || {
        let info = client.ask(&["INFO", "raftcache"]).text();
        let number = |field: &str| {
            let (_, rest) = info.split_once(field).unwrap();
            rest.split('\\').next().unwrap().parse::<u64>().unwrap()
        };
        let total_bytes = number("raft_disk_used:") + number("raft_disk_free:");
        if total_bytes.abs_diff(16 * MIB) < MIB / 8 { Ok(()) } else { Err(info) }
    });
    assert!(shell(&cluster, "cachecli status", 0).contains("disk: node1 "));
}
