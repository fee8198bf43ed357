//! The clients of the demo. Each write has a key of its own, so no later write can hide its loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::nodes::Nodes;
use crate::client::{Client, Error};
use crate::request::{Consistency, Key};

/// The number of clients that write at the same time.
pub(super) const WRITERS: usize = 8;

/// The time after which a client repeats a request that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The number of keys in one read.
const KEYS_PER_READ: usize = 500;

/// An acknowledged write.
struct Write {
    /// The number in its key and in its value.
    number: usize,
    acknowledged_at: Instant,
}

fn key(number: usize) -> Key {
    Key::new(format!("K_{number}"))
}

fn value(number: usize) -> Bytes {
    format!("V_{number}").into()
}

/// Clients that write until this is dropped.
pub(super) struct Writers {
    writes: Arc<Mutex<Vec<Write>>>,
    _tasks: JoinSet<()>,
}

impl Writers {
    /// Starts the clients. They begin at different nodes, and each knows all addresses.
    pub fn start(nodes: &Nodes) -> Self {
        let writes = Arc::default();
        let mut tasks = JoinSet::new();
        let mut addresses = Vec::from_iter((0..nodes.count()).map(|number| nodes.address(number)));
        for first_number in 0..WRITERS {
            tasks.spawn(keep_writing(Client::new(&addresses), first_number, Arc::clone(&writes)));
            addresses.rotate_left(1);
        }
        Self { writes, _tasks: tasks }
    }

    /// The number of writes that were acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.writes.lock().len()
    }

    pub fn stop(self) -> Written {
        Written { writes: std::mem::take(&mut self.writes.lock()) }
    }
}

async fn keep_writing(mut client: Client, first_number: usize, writes: Arc<Mutex<Vec<Write>>>) {
    for number in (first_number..).step_by(WRITERS) {
        // A SET of the same value can be repeated, even if its outcome is unknown.
        while client.set(key(number), value(number)).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        writes.lock().push(Write { number, acknowledged_at: Instant::now() });
    }
}

/// The acknowledged writes, in the order of their replies.
pub(super) struct Written {
    writes: Vec<Write>,
}

impl Written {
    pub fn count(&self) -> usize {
        self.writes.len()
    }

    /// The longest time without an acknowledgement, once this many writes had one.
    pub fn longest_pause_after(&self, count: usize) -> Duration {
        let pairs = self.writes.windows(2).skip(count.saturating_sub(1));
        let pauses = pairs.map(|pair| pair[1].acknowledged_at - pair[0].acknowledged_at);
        pauses.max().unwrap_or_default()
    }

    /// Returns the value that a node has for each write. It waits up to `patience` for a leader.
    pub async fn read(
        &self,
        address: String,
        patience: Duration,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let mut client = Client::new([address]).with_timeout(patience);
        let started_at = Instant::now();
        let mut values = Vec::new();

        for writes in self.writes.chunks(KEYS_PER_READ) {
            let keys = Vec::from_iter(writes.iter().map(|write| key(write.number)));
            let items = loop {
                match client.get_many(keys.clone(), Consistency::Linearizable).await {
                    Err(_) if started_at.elapsed() < patience => sleep(RETRY_DELAY).await,
                    result => break result?,
                }
            };
            values.extend(items.into_iter().map(|item| item.map(|item| item.value)));
        }
        Ok(values)
    }

    /// Compares the result of [`Written::read`] with the writes, and describes what is lost.
    pub fn check(&self, values: &[Option<Bytes>]) -> Result<(), String> {
        let mut lost = Vec::new();
        for (position, write) in self.writes.iter().enumerate() {
            if values.get(position) != Some(&Some(value(write.number))) {
                lost.push(write.number);
            }
        }

        let Some(first) = lost.first() else { return Ok(()) };
        Err(format!("lacks {} of the acknowledged writes, such as K_{first}", lost.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged_at(times_ms: &[u64]) -> Written {
        let start = Instant::now();
        let write =
            |(number, &ms)| Write { number, acknowledged_at: start + Duration::from_millis(ms) };
        Written { writes: times_ms.iter().enumerate().map(write).collect() }
    }

    #[test]
    fn a_missing_or_changed_value_is_a_loss() {
        let written = acknowledged_at(&[0, 1]);
        assert_eq!(written.check(&[Some(value(0)), Some(value(1))]), Ok(()));

        let loss = Err("lacks 1 of the acknowledged writes, such as K_1".to_owned());
        assert_eq!(written.check(&[Some(value(0)), None]), loss);
        assert_eq!(written.check(&[Some(value(0)), Some(value(0))]), loss);
        assert_eq!(written.check(&[Some(value(0))]), loss);
    }

    #[test]
    fn the_pause_begins_with_the_last_reply_before_the_kill() {
        let written = acknowledged_at(&[0, 900, 1100, 1101]);
        assert_eq!(written.longest_pause_after(2), Duration::from_millis(200));
    }
}
