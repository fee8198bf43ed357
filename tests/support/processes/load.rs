//! Writers that remember which of their writes were acknowledged.
//!
//! Each writer has its own keys and counts up the value of one key at a time. The key must hold the
//! last acknowledged value, or the one that was attempted after it. If the outcome of a write is
//! unknown, the writer never writes this key again, because the write may still arrive.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::request::{Answer, Command, Consistency, Item, Key, Reply, Request};

use super::{Cluster, Node, User, eventually};

/// Number of writes to a key, before the writer continues with the next one.
const WRITES_PER_KEY: u64 = 8;

/// Number of keys that are read in one batch when all are verified.
const READ_AT_ONCE: usize = 500;

/// What a writer knows about one key.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Counts {
    /// The last acknowledged count, or 0 if there is none.
    acknowledged: u64,
    attempted: u64,
}

/// Running writers.
pub struct Load {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<BTreeMap<String, Counts>>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    gaps: Mutex<Gaps>,
}

/// Times in which no write succeeded.
#[derive(Debug, Default)]
struct Gaps {
    last_success: Option<Instant>,
    longest: Duration,
    /// The longest time between two successes of the same writer.
    longest_wait: Duration,
}

impl Shared {
    fn succeeded(&self, waited: Duration) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        let mut gaps = self.gaps.lock().expect("no writer panics");
        let now = Instant::now();
        let last = gaps.last_success.replace(now).unwrap_or(now);
        gaps.longest = gaps.longest.max(now - last);
        gaps.longest_wait = gaps.longest_wait.max(waited);
    }
}

impl Load {
    /// Starts writers that begin at different nodes. The name keeps the keys of several loads
    /// apart.
    pub fn start(cluster: &Cluster, name: &str, writers: usize) -> Self {
        Self::start_with(name, writers, |number| cluster.user_from(number))
    }

    /// Starts writers that use only this node, which needn't run yet.
    pub fn start_at(node: &Node, name: &str, writers: usize) -> Self {
        Self::start_with(name, writers, |_| node.user())
    }

    fn start_with(name: &str, writers: usize, user_of: impl Fn(usize) -> User) -> Self {
        let shared = Arc::new(Shared::default());
        let start = |number| {
            let user = user_of(number);
            let shared = Arc::clone(&shared);
            let prefix = format!("{name}:{number}");
            std::thread::spawn(move || write(user, &prefix, &shared))
        };
        Self { writers: (0..writers).map(start).collect(), shared }
    }

    /// Waits until this many more writes are acknowledged.
    pub fn wait_for(&self, count: u64) {
        let goal = self.acknowledged() + count;
        eventually(&format!("{count} more acknowledged writes"), || match self.acknowledged() {
            enough if enough >= goal => Ok(()),
            few => Err(format!("{few} of {goal}")),
        });
    }

    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns the longest time without a successful write since the last call.
    pub fn take_longest_gap(&self) -> Duration {
        std::mem::take(&mut self.shared.gaps.lock().expect("no writer panics").longest)
    }

    /// Stops the writers after their current write, and returns what they have written.
    pub fn stop(self) -> Written {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut written = Written::default();
        for writer in self.writers {
            written.keys.extend(writer.join().expect("no writer panics"));
        }
        written.longest_wait = self.shared.gaps.lock().expect("no writer panics").longest_wait;
        written
    }
}

fn write(mut user: User, prefix: &str, shared: &Shared) -> BTreeMap<String, Counts> {
    let mut all_counts = BTreeMap::new();
    let mut waiting_since = Instant::now();
    for number in 0.. {
        let key = format!("{prefix}:{number}");
        let counts: &mut Counts = all_counts.entry(key.clone()).or_default();
        while counts.attempted < WRITES_PER_KEY {
            if shared.stop.load(Ordering::Relaxed) {
                return all_counts;
            }

            counts.attempted += 1;
            match user.set(&key, value(&key, counts.attempted)) {
                Ok(_) => {
                    counts.acknowledged = counts.attempted;
                    shared.succeeded(waiting_since.elapsed());
                    waiting_since = Instant::now();
                }
                Err(Error::Unknown(_)) => break,
                // The write had no effect, so the writer repeats it after a pause.
                Err(_) => {
                    counts.attempted -= 1;
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        }
    }
    all_counts
}

/// A value that differs from those of all other keys and counts.
fn value(key: &str, count: u64) -> Bytes {
    format!("{key} was written {count} times").into()
}

/// The keys that a load has written.
#[derive(Debug, Default)]
pub struct Written {
    /// The longest time that a writer has waited for a success, retries included.
    pub longest_wait: Duration,
    keys: BTreeMap<String, Counts>,
}

impl Written {
    /// Panics if a node has lost an acknowledged write, or has a value that was never written.
    /// Returns the values, so that they can be compared with those of other nodes.
    pub fn verify(&self, node: &mut User, consistency: Consistency) -> Vec<Option<Bytes>> {
        self.verify_with(|keys| {
            let items = node.ask(async |client| client.get_many(keys.to_vec(), consistency).await);
            items.map_err(|error| error.to_string())
        })
    }

    /// Like [`Written::verify`], for a cluster with shards, which refuses batches across slots.
    pub fn verify_across_slots(&self, node: &mut User) {
        self.verify_with(|keys| {
            let gets = keys.iter().map(|key| Request::run(Command::Get(key.clone()))).collect();
            let replies = node.ask(async |client| client.call_many(gets).await);
            let item = |reply| match &reply {
                Ok(Reply::Answers(answers)) if let [Answer::Item(item)] = &answers[..] => {
                    Ok(item.clone())
                }
                _ => Err(format!("{reply:?}")),
            };
            replies.into_iter().map(item).collect()
        });
    }

    fn verify_with(
        &self,
        mut read: impl FnMut(&[Key]) -> Result<Vec<Option<Item>>, String>,
    ) -> Vec<Option<Bytes>> {
        let names: Vec<_> = self.keys.keys().cloned().collect();
        let mut found = Vec::new();
        for names in names.chunks(READ_AT_ONCE) {
            let keys: Vec<_> = names.iter().map(|name| Key::new(name.clone())).collect();
            let items = eventually("a read", || read(&keys));
            found.extend(items.into_iter().map(|item| item.map(|item| item.value)));
        }
        assert_eq!(found.len(), self.keys.len());

        let lost = self.keys.iter().zip(&found).filter(|((key, counts), found)| {
            let has_count = |count| match count {
                0 => found.is_none(),
                count => **found == Some(value(key, count)),
            };
            !has_count(counts.acknowledged) && !has_count(counts.attempted)
        });
        let lost: Vec<_> = lost.collect();
        let first = &lost[..lost.len().min(10)];
        assert!(lost.is_empty(), "{} of {} keys are wrong: {first:?}", lost.len(), names.len());
        found
    }
}
