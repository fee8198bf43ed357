//! Data that is overwritten all the time. The log grows, snapshots are taken and the log is
//! compacted, while the size of the data stays the same.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use raftcache::raft::{self, NodeId};
use raftcache::request::{Consistency, Key};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{Cluster, Node, User, eventually};

/// Number of keys that are written or read in one batch.
const AT_ONCE: usize = 500;

/// The most bytes of values in one batch. On a busy machine, a batch of several MB takes longer
/// than a short request timeout every time that it is sent.
const BATCH_BYTES: usize = 256 << 10;

/// Flags for files so small that they are compacted within a test.
pub const COMPACTING: [&str; 4] = ["--segment-bytes", "200000", "--snapshot-log-bytes", "200000"];

/// With these flags, a few large writes make a node rename and delete segments and snapshots.
pub const SMALL_FILES: [&str; 4] = ["--segment-bytes", "1mb", "--snapshot-log-bytes", "1mb"];

/// Bytes that keep their size in a compressed snapshot.
pub fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    SmallRng::seed_from_u64(seed).fill(&mut noise[..]);
    noise
}

/// A fixed set of keys. Their values depend on the round in which they are written.
#[derive(Debug, Clone)]
pub struct Data {
    pub name: &'static str,
    pub keys: usize,
    pub value_bytes: usize,
}

impl Data {
    fn key(&self, number: usize) -> Key {
        Key::new(format!("{}:{number}", self.name))
    }

    fn value(&self, number: usize, round: u64) -> Bytes {
        let mut value = format!("{round} {number} ").into_bytes();
        value.extend(noise(self.value_bytes.saturating_sub(value.len()), number as u64));
        value.into()
    }

    /// Splits the keys into batches.
    fn numbers(&self) -> impl Iterator<Item = std::ops::Range<usize>> {
        let keys = self.keys;
        let step = (BATCH_BYTES / self.value_bytes.max(1)).clamp(1, AT_ONCE);
        (0..keys).step_by(step).map(move |from| from..keys.min(from + step))
    }

    /// Writes all keys once. A batch is repeated until it succeeds.
    pub fn write(&self, user: &mut User, round: u64) {
        for numbers in self.numbers() {
            eventually("a write", || self.write_some(user, numbers.clone(), round));
        }
    }

    fn write_some(
        &self,
        user: &mut User,
        numbers: std::ops::Range<usize>,
        round: u64,
    ) -> Result<(), String> {
        let pairs = numbers.map(|number| (self.key(number), self.value(number, round)));
        let pairs: Vec<_> = pairs.collect();
        let written = user.ask(async |client| client.set_many(pairs).await);
        written.map_err(|error| error.to_string())
    }

    /// Panics unless every key has the value of this round.
    pub fn verify(&self, user: &mut User, round: u64, consistency: Consistency) {
        for numbers in self.numbers() {
            let keys: Vec<_> = numbers.clone().map(|number| self.key(number)).collect();
            let items = eventually("a read", || {
                let items =
                    user.ask(async |client| client.get_many(keys.clone(), consistency).await);
                items.map_err(|error| error.to_string())
            });

            for (number, item) in numbers.zip(items) {
                let found = item.map(|item| item.value);
                assert!(
                    found == Some(self.value(number, round)),
                    "{} {number} should have the value of round {round}, but has {found:.40?}",
                    self.name
                );
            }
        }
    }
}

/// A thread that overwrites the same data all the time.
pub struct Churn {
    stop: Arc<AtomicBool>,
    writes: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Churn {
    pub fn start(cluster: &Cluster, data: Data) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writes = Arc::new(AtomicU64::new(0));

        let should_stop = Arc::clone(&stop);
        let written = Arc::clone(&writes);
        let mut user = cluster.user();
        let thread = std::thread::spawn(move || {
            for round in 0.. {
                for numbers in data.numbers() {
                    if should_stop.load(Ordering::Relaxed) {
                        return;
                    }
                    match data.write_some(&mut user, numbers, round) {
                        Ok(()) => _ = written.fetch_add(1, Ordering::Relaxed),
                        Err(_) => std::thread::sleep(Duration::from_millis(5)),
                    }
                }
            }
        });
        Self { stop, writes, thread }
    }

    /// Waits until this many more batches are written.
    pub fn wait_for(&self, count: u64) {
        let goal = self.writes.load(Ordering::Relaxed) + count;
        eventually("overwritten keys", || match self.writes.load(Ordering::Relaxed) {
            enough if enough >= goal => Ok(()),
            few => Err(format!("{few} of {goal}")),
        });
    }

    pub fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the thread doesn't panic");
    }
}

impl Node {
    /// Returns the names and sizes of the files in the data directory whose names begin with
    /// `prefix`, in order. Files that disappear meanwhile are left out.
    pub fn files(&self, prefix: &str) -> Vec<(String, u64)> {
        let entries = fs::read_dir(&self.data_dir).into_iter().flatten().flatten();
        let file = |entry: fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            Some((name, entry.metadata().ok()?.len()))
        };
        let mut files: Vec<_> =
            entries.filter_map(file).filter(|(name, _)| name.starts_with(prefix)).collect();
        files.sort();
        files
    }

    /// The finished snapshots.
    pub fn snapshots(&self) -> Vec<(String, u64)> {
        let mut files = self.files("snapshot-");
        files.retain(|(name, _)| !name.ends_with(".tmp"));
        files
    }

    /// The size of all files together.
    pub fn disk_bytes(&self) -> u64 {
        self.files("").iter().map(|(_, bytes)| bytes).sum()
    }

    /// Whether the beginning of the log has been deleted.
    pub fn is_compacted(&self) -> bool {
        !self.files("journal-").is_empty() && self.files("journal-0000000000000001").is_empty()
    }

    /// Waits until the node has two snapshots and has deleted the beginning of its log.
    pub fn wait_compacted(&self) {
        eventually(&format!("{} compacts its log", self.name), || {
            match self.is_compacted() && self.snapshots().len() == 2 {
                true => Ok(()),
                false => Err(format!("{:?}", self.files(""))),
            }
        });
    }

    /// Waits until the node has received a part of a snapshot, whose rest the test has to hold back.
    pub fn wait_receiving(&self) {
        eventually(&format!("{} receives a snapshot", self.name), || {
            // A node that answers has deleted the unfinished files of its last process.
            self.user().status().map_err(|error| error.to_string())?;
            assert!(!self.has_installed_snapshot(), "the transfer wasn't held back");

            let files = self.files("snapshot-");
            let begun = |(name, bytes): &(String, u64)| name.ends_with(".tmp") && *bytes > 1 << 20;
            if files.iter().any(begun) { Ok(()) } else { Err(format!("{files:?}")) }
        });
    }

    /// Whether the running process has installed a snapshot of another node.
    pub fn has_installed_snapshot(&self) -> bool {
        let metrics = self.http_get("/metrics");
        let count = |line| str::strip_prefix(line, "raftcache_snapshots_installed_total ");
        metrics.lines().find_map(count).unwrap_or_else(|| panic!("{metrics}")) != "0"
    }
}

impl Cluster {
    /// Writes until the running nodes have the next entries neither in memory nor on disk. A node
    /// that is absent now then needs a snapshot. The keys stay as they were.
    pub fn outrun_absent_nodes(&self) {
        let mut user = self.user();
        let filler = Bytes::from(vec![7; BATCH_BYTES]);
        let mut write = || user.set_patiently("filler", filler.clone());

        // Deleted segments alone prove nothing, because a leader also sends entries from memory.
        let tail_bytes = raft::Config::new(NodeId(1), 0).log_tail_bytes;
        write();
        self.wait_caught_up();
        let running = self.nodes.iter().filter(|node| node.is_running());
        let newest = |node: &Node| {
            let (name, _) = node.files("journal-0").pop().unwrap();
            node.data_dir.join(name)
        };
        let segments = Vec::from_iter(running.map(newest));
        for _ in 0..=tail_bytes / BATCH_BYTES {
            write();
        }

        eventually("the segments with those entries are deleted", || {
            write();
            let kept = segments.iter().find(|path| path.exists());
            kept.map_or(Ok(()), |path| Err(format!("{path:?}")))
        });
        eventually("the filler is deleted", || {
            let deleted = user.ask(async |client| client.delete(Key::new("filler")).await);
            deleted.map_err(|error| error.to_string())
        });
    }

    /// Waits until a node has caught up, and fails at once if it has needed no snapshot for that.
    pub fn wait_restored(&self, number: usize) {
        self.wait_serving(number);
        self.wait_caught_up();
        let node = &self.nodes[number];
        assert!(node.has_installed_snapshot(), "{} has caught up from the log", node.name);
    }

    /// Checks that all nodes have the same state. No client may write at the same time.
    pub fn assert_equal_state_hashes(&self) {
        let running = self.nodes.iter().filter(|node| node.is_running()).count();
        let statuses = eventually("all have applied the same, and none warns", || {
            let statuses = self.statuses();
            let all_reply = statuses.len() == running;
            // A follower calls a member silent until the leader's next report says otherwise.
            let is_calm = statuses.iter().all(|(_, status)| status.warnings.is_empty());
            let are_level =
                statuses.array_windows().all(|[(_, one), (_, next)]| one.applied == next.applied);
            if all_reply && is_calm && are_level {
                Ok(statuses)
            } else {
                Err(format!("{statuses:?}"))
            }
        });

        for (_, status) in &statuses {
            assert_eq!(status.state_hash, statuses[0].1.state_hash, "{statuses:?}");
        }
    }
}
