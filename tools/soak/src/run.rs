//! The state that all threads of a run share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::Result;
use crate::cluster::Cluster;
use crate::plan::Plan;
use crate::report::{Check, Report};
use crate::timeline::Timeline;

pub struct Run {
    pub plan: Plan,
    pub cluster: Cluster,
    pub timeline: Timeline,
    pub report: Report,
    is_ending: AtomicBool,
}

impl Run {
    pub fn new(plan: Plan) -> Result<Self> {
        Ok(Self {
            cluster: Cluster::new(&plan)?,
            plan,
            timeline: Timeline::new(),
            report: Report::default(),
            is_ending: AtomicBool::new(false),
        })
    }

    /// Prints an event with its time.
    pub fn tell(&self, event: &str) {
        crate::say(&format!("{:>7.1} s  {event}", self.timeline.now().as_secs_f64()));
    }

    /// Tells the steady workloads to stop, and to check what they have seen.
    pub fn end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }

    /// Sleeps, which paces a workload, and returns whether the workload should go on.
    pub fn goes_on_after(&self, milliseconds: u64) -> bool {
        thread::sleep(Duration::from_millis(milliseconds));
        !self.is_ending.load(Ordering::Relaxed)
    }

    /// Returns the number of nodes for which the application has clients. In the control, one Redis
    /// serves the clients of a whole shard.
    pub fn node_count(&self) -> usize {
        self.plan.shards * self.plan.nodes_per_shard()
    }

    /// Runs `work` with the number of each node, on a thread for each.
    pub fn at_each_node<T: Send>(&self, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
        in_parallel(self.node_count(), work)
    }

    /// Reports a failure, and keeps the history that shows it as a file in the run's folder.
    pub fn fail_with_history(&self, check: Check, text: &str, file: &str, history: &str) {
        let place = match std::fs::write(self.plan.folder.join(file), history) {
            Ok(()) => format!("see {file}"),
            Err(error) => format!("cannot write {file}: {error}"),
        };
        self.report.fail(check, format!("{text}; {place}"));
    }
}

/// Runs `work` with each number below `count`, on a thread for each, and returns the results.
pub fn in_parallel<T: Send>(count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a panic ends the run")).collect()
    })
}

/// Runs two functions at the same time, and returns both results.
pub fn both<A: Send, B>(first: impl FnOnce() -> A + Send, second: impl FnOnce() -> B) -> (A, B) {
    thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        (first.join().expect("a panic ends the run"), second)
    })
}
