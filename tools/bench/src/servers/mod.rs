//! The servers that are compared: how to start them, and what they guarantee.

pub mod etcd;
pub mod memcached;
pub mod ours;
pub mod redis;
mod wait_aof;

use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::Outcome;
pub use crate::load::filling;
use crate::load::wire::Wire;
use crate::load::{self, Order, Plan, Tally, Work};
use crate::process::Process;

/// The time limit for each step. A healthy server needs far less, even with twenty million keys.
pub const PATIENCE: Duration = Duration::from_secs(300);

/// The guarantees of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promise {
    /// Where a write is stored when it is acknowledged.
    pub writes: &'static str,
    /// The writes that a read returns.
    pub reads: &'static str,
}

impl Promise {
    /// The placeholder in the table for a server that couldn't be started.
    pub const NONE: Self = Self { writes: "–", reads: "–" };
}

/// How requests are sent to a server.
#[derive(Clone, Copy)]
pub enum Speaks {
    /// By the load generator, in this protocol.
    Wire(&'static (dyn Wire + Sync)),
    /// By the server's own client.
    Etcd,
}

/// A running server of one or more nodes.
pub struct Server {
    pub name: &'static str,
    pub promise: Promise,
    pub speaks: Speaks,
    pub nodes: Vec<Process>,
    /// The client address of each node.
    pub addresses: Vec<SocketAddr>,
    /// The position of the leader in `nodes`.
    pub leader: usize,
}

/// How often all keys are requested again if some requests failed.
const TRIES: usize = 5;

/// Returns the work of 50 clients that write random keys for some time.
pub fn writing(keys: Range<u64>, value_bytes: usize, duration: Duration) -> Work {
    Work { pipeline: 1, order: Order::Random, duration, ..filling(keys, value_bytes) }
}

/// Returns the work that reads each of these keys once.
pub fn reading_back(keys: Range<u64>) -> Work {
    Work { read_share: 1.0, ..filling(keys, 0) }
}

/// Executes the work at these addresses.
pub fn run(speaks: Speaks, addresses: &[SocketAddr], work: &Work) -> Outcome<Tally> {
    run_from(speaks, addresses, work, &mut || ())
}

/// Executes the work, and calls `begin` once all connections are open.
fn run_from(
    speaks: Speaks,
    addresses: &[SocketAddr],
    work: &Work,
    begin: &mut dyn FnMut(),
) -> Outcome<Tally> {
    let wire = match speaks {
        Speaks::Wire(wire) => wire,
        Speaks::Etcd => return etcd::run(addresses, work, begin),
    };
    let (addresses, work) = (addresses.to_vec(), work.clone());
    let plan = Plan { wire, addresses, tls: None, timeout: Duration::from_secs(5), work };
    let watch = |elapsed: Duration, _| {
        if elapsed.is_zero() {
            begin();
        }
    };
    Ok(load::run(&plan, watch)?)
}

impl Server {
    /// Executes the work at these addresses. Also returns the CPU time that all nodes used for it.
    pub fn measure(&self, addresses: &[SocketAddr], work: &Work) -> Outcome<(Tally, Duration)> {
        let mut before = Ok(Duration::ZERO);
        let tally = run_from(self.speaks, addresses, work, &mut || before = self.cpu_time())?;
        Ok((tally, self.cpu_time()? - before?))
    }

    /// Returns the CPU time that all nodes have used.
    pub fn cpu_time(&self) -> Outcome<Duration> {
        let times = self.nodes.iter().map(Process::cpu_time);
        Ok(times.sum::<Result<Duration, _>>()?)
    }

    /// Waits until the nodes are nearly idle. They may still be writing a snapshot of the last
    /// writes.
    pub fn settle(&self) -> Outcome<()> {
        self.wait_until_idle_for(Duration::from_millis(500))
    }

    /// Does the same with a shorter look, for measurements with many short turns.
    pub fn settle_briefly(&self) -> Outcome<()> {
        self.wait_until_idle_for(Duration::from_millis(120))
    }

    fn wait_until_idle_for(&self, look: Duration) -> Outcome<()> {
        wait_for("the nodes to be idle", || {
            let before = self.cpu_time().ok()?;
            std::thread::sleep(look);
            let is_busy = self.cpu_time().ok()? - before >= look / 10;
            let has_forked = self.nodes.iter().any(Process::has_child);
            (!is_busy && !has_forked).then_some(())
        })
    }

    /// Returns the resident memory of the largest node.
    pub fn resident_mb(&self) -> Outcome<f64> {
        let sizes: Vec<_> =
            self.nodes.iter().map(Process::resident_bytes).collect::<Result<_, _>>()?;
        Ok(sizes.into_iter().max().unwrap_or_default() as f64 / 1e6)
    }

    /// Executes the work through the leader.
    pub fn run(&self, work: &Work) -> Outcome<Tally> {
        run(self.speaks, &self.addresses[self.leader..=self.leader], work)
    }

    /// Requests each key once. If a request fails, all are repeated, because a new leader may have
    /// to be elected first.
    ///
    /// # Errors
    ///
    /// If a value isn't one that was written for its key.
    pub fn run_to_end(&self, work: &Work) -> Outcome<Tally> {
        let keys = work.keys.end - work.keys.start;
        let mut errors = String::new();
        for _ in 0..TRIES {
            let tally = self.run(work)?;
            if tally.wrong > 0 {
                return Err(format!("{}: {} wrong values", self.name, tally.wrong).into());
            }
            if tally.errors.is_empty() && tally.done() == keys {
                return Ok(tally);
            }
            errors = format!("{:?}", tally.errors);
        }
        Err(format!("{}: {TRIES} times some of the {keys} keys failed: {errors}", self.name).into())
    }

    /// Does the same, and also fails if a key is missing.
    pub fn run_all(&self, work: &Work) -> Outcome<()> {
        match self.run_to_end(work)?.misses {
            0 => Ok(()),
            misses => Err(format!("{}: {misses} keys are missing", self.name).into()),
        }
    }
}

/// Repeats a question until it has an answer.
pub fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> Outcome<T> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        if let Some(answer) = ask() {
            return Ok(answer);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Err(format!("gave up after {} s of waiting for {what}", PATIENCE.as_secs()).into())
}
