//! A client-side cache over RESP3 tracking, as in node-redis. A client keeps each value that it has
//! read until the server invalidates the key, or until the connection ends.
//!
//! After the reply to its own write, a client never finds the old value in its cache. The write of
//! another client removes the old value a moment later. Values are counters, so a lower one is older.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use redis::{Cmd, PushKind, Value};

use super::at_each_client;
use crate::checkers::answers::Kind;
use crate::client::{self, Client, Outcome};
use crate::report::Check;
use crate::run::Run;
use crate::timeline::{Period, Span};
use crate::{Result, command};

pub const NAME: &str = "tracking";

const KEYS: usize = 8;
/// The time for which a stale value may stay in a cache while the cluster rests. It is shorter than
/// the rest before a surge, so a value that a fault or a surge has left behind is found there.
const STALE_LIMIT: Duration = Duration::from_secs(2);
const OWN_WRITES: &str = "writes of a key in the writer's own cache";

/// The highest value of each key that a write has returned to any client.
type Acknowledged = [AtomicU64; KEYS];

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let acknowledged = Acknowledged::default();
    at_each_client(run, |number| {
        let mut rng = run.plan.rng(NAME, number);
        while run.goes_on_after(100) {
            let client = Client::new(run, NAME, number);
            let entries = BTreeMap::new();
            Cache { run, client, acknowledged: &acknowledged, entries }.serve(&mut rng);
        }
    });
    if run.report.counted(OWN_WRITES) == 0 {
        return Err("no cached key was written".to_owned());
    }
    Ok(())
}

/// The cache of one connection. Its methods return `None` once that connection is of no more use.
struct Cache<'a> {
    run: &'a Run,
    client: Client<'a>,
    acknowledged: &'a Acknowledged,
    /// The cached values, by the numbers of their keys.
    entries: BTreeMap<usize, Entry>,
}

struct Entry {
    value: u64,
    /// The time since which a higher value is acknowledged and the cluster rests, if both are so.
    stale_since: Option<Duration>,
}

fn name(key: usize) -> String {
    format!("app:{NAME}:{key}")
}

impl Cache<'_> {
    /// Reads and writes through the cache until the run or the connection ends.
    fn serve(&mut self, rng: &mut Rng) -> Option<()> {
        self.client.open().ok()?;
        self.ask("HELLO", command!["HELLO", 3])?.done()?;
        self.ask("CLIENT TRACKING", command!["CLIENT", "TRACKING", "ON"])?.done()?;
        while self.run.goes_on_after(rng.u64(..300)) {
            self.check_staleness()?;
            let key = rng.usize(..KEYS);
            self.read(key)?;
            if rng.u8(..3) == 0 {
                self.write(key)?;
            }
        }
        while self.check_staleness()? {
            thread::sleep(Duration::from_millis(100));
        }
        Some(())
    }

    /// Fetches a key unless it is in the cache.
    fn read(&mut self, key: usize) -> Option<()> {
        if self.entries.contains_key(&key) {
            self.run.report.count("hits in client-side caches", 1);
            return Some(());
        }
        if let Some(reply) = self.ask("GET", command!["GET", name(key)])?.done() {
            let value = counter(&reply);
            self.entries.insert(key, Entry { value, stale_since: None });
        }
        Some(())
    }

    /// Increments a key, and checks that the cache has dropped the old value with the reply.
    fn write(&mut self, key: usize) -> Option<()> {
        let Run { timeline, report, .. } = self.run;
        let was_cached = self.entries.contains_key(&key);
        let start = timeline.now();
        // Redis sends the invalidation right behind the reply, in the same packet, and a library
        // handles both before it returns. The reply to ECHO marks the end of that packet.
        self.client.send(&[command!["INCR", name(key)], command!["ECHO", "end"]]);
        let outcome = self.receive_reply("INCR")?;
        self.receive_reply("ECHO")?;
        let Some(reply) = outcome.done() else { return Some(()) };

        let written = counter(&reply);
        self.acknowledged[key].fetch_max(written, Ordering::Relaxed);
        report.count(OWN_WRITES, usize::from(was_cached));
        if let Some(Entry { value, .. }) = self.entries.get(&key) {
            let text = format!(
                "a client has written {written}, and its cache still has {value} for {} ({})",
                name(key),
                timeline.since(start)
            );
            report.fail(Check::Caches, text);
        }
        Some(())
    }

    /// Takes the invalidations that have arrived, and reports the values that stay stale for too
    /// long. Returns whether any stale value is left.
    fn check_staleness(&mut self) -> Option<bool> {
        let Run { timeline, report, .. } = self.run;
        let now = timeline.now();
        self.ask("ECHO", command!["ECHO", "poll"])?;
        let mut has_stale_value = false;
        self.entries.retain(|&key, entry| {
            if entry.value >= self.acknowledged[key].load(Ordering::Relaxed) {
                return true;
            }
            has_stale_value = true;
            let start = *entry.stale_since.get_or_insert(timeline.now());
            let span = Span { start, end: now.max(start) };
            if timeline.touches(Period::Faults, span) || timeline.touches(Period::Overload, span) {
                entry.stale_since = None;
                return true;
            }
            if span.length() < STALE_LIMIT {
                return true;
            }
            let text = format!("a cache keeps the stale value {} for {}", entry.value, name(key));
            report.suspect(Check::Caches, span, text);
            false
        });
        Some(has_stale_value)
    }

    fn ask(&mut self, what: &str, command: Cmd) -> Option<Outcome> {
        self.client.send(&[command]);
        self.receive_reply(what)
    }

    /// Returns the next reply, and applies the invalidations that come before it.
    fn receive_reply(&mut self, what: &str) -> Option<Outcome> {
        loop {
            match self.client.receive(Kind::Tracking, what) {
                Outcome::Done(Value::Push { kind: PushKind::Invalidate, data }) => {
                    self.invalidate(&data[0]);
                }
                Outcome::Unknown => return None,
                outcome @ Outcome::Refused(_) => return Some(outcome),
                outcome @ Outcome::Done(_) => {
                    self.run.report.count(&client::done_figure(NAME), 1);
                    return Some(outcome);
                }
            }
        }
    }

    /// Drops the keys that an invalidation names. Nil stands for all keys.
    fn invalidate(&mut self, keys: &Value) {
        let names: Option<Vec<String>> =
            redis::from_redis_value_ref(keys).expect("an invalidation has a list of keys, or nil");
        match names {
            Some(names) => self.entries.retain(|&key, _| !names.contains(&name(key))),
            None => self.entries.clear(),
        }
    }
}

/// Returns the value of a counter. One that doesn't exist is 0.
fn counter(reply: &Value) -> u64 {
    let value: Option<u64> = redis::from_redis_value_ref(reply).expect("a counter is a number");
    value.unwrap_or(0)
}
