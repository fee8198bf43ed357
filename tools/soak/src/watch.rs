//! Watches the nodes from outside: their memory, their disks, their logs, and whether they still run.

use std::fs;
use std::thread;
use std::time::Duration;

use crate::node::Node;
use crate::operator::Operator;
use crate::plan::MIB;
use crate::report::Check;
use crate::run::Run;

const INTERVAL: Duration = Duration::from_millis(250);
/// The manual's limit for the buffers of all clients.
const BUFFERS: u64 = 576 * MIB;
/// Room for the write-ahead log behind two snapshots, with its segments that are only partly used.
const JOURNAL: u64 = 640 * MIB;

/// A size that has a bound. A failure is reported once, and the peak is kept as a figure.
struct Gauge {
    check: Check,
    what: &'static str,
    bound: u64,
    has_failed: bool,
}

impl Gauge {
    fn new(check: Check, what: &'static str, bound: u64) -> Self {
        Self { check, what, bound, has_failed: false }
    }

    fn record(&mut self, run: &Run, node: &Node, bytes: u64) {
        let (what, bound) = (self.what, self.bound / MIB);
        let figure = format!("MiB, the most {what} of a node (at most {bound})");
        run.report.peak(&figure, bytes as f64 / MIB as f64);
        if bytes > self.bound && !self.has_failed {
            self.has_failed = true;
            let (name, size, now) = (&node.name, bytes / MIB, run.timeline.now());
            let text = format!("{name} has {size} MiB of {what} at {now:.1?}, more than {bound}");
            run.report.fail(self.check, text);
        }
    }
}

/// Compares the data set of a node with the ceiling, until the soak exits.
pub fn data_set(run: &Run, number: usize) {
    let mut gauge = Gauge::new(Check::Ceiling, "data", run.plan.ceiling());
    let mut operator = Operator::new(run, number);
    loop {
        if let Ok(info) = operator.info() {
            gauge.record(run, &run.cluster.nodes[number], info.number("used_memory_peak"));
        }
        thread::sleep(INTERVAL);
    }
}

/// Watches the process and the files of a node, until the soak exits.
pub fn process(run: &Run, number: usize) {
    let node = &run.cluster.nodes[number];
    let ceiling = run.plan.ceiling();
    // While a snapshot is written, writes can double the memory of the data.
    let mut resident = Gauge::new(Check::Resident, "resident memory", 2 * ceiling + BUFFERS);
    // Two snapshots are kept, while one more is written and another one is received.
    let mut disk = Gauge::new(Check::Disk, "files", 4 * ceiling + JOURNAL);
    loop {
        if let Some(status) = node.take_exit() {
            run.report.fail(Check::Nodes, format!("{} has exited by itself: {status}", node.name));
        }
        if let Some(bytes) = node.peak_resident() {
            resident.record(run, node, bytes);
        }
        disk.record(run, node, node.disk_usage());
        thread::sleep(INTERVAL);
    }
}

/// Reports the lines in the nodes' logs that no kill and no pause explains.
pub fn logs(run: &Run) {
    for node in &run.cluster.nodes {
        let log = fs::read(&node.log).unwrap_or_default();
        for line in String::from_utf8_lossy(&log).lines().filter(|line| is_alarming(line)) {
            run.report.fail(Check::Nodes, format!("{} has logged: {line}", node.name));
        }
    }
}

/// Whether a line tells of a panic or an error. A state hash that differs is logged as an error.
fn is_alarming(line: &str) -> bool {
    line.contains("panicked") || line.split_whitespace().take(3).any(|word| word.contains("ERROR"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_and_errors_are_alarming_but_warnings_are_not() {
        assert!(is_alarming("thread 'main' panicked at src/fsm/apply.rs:7:9:"));
        assert!(is_alarming("[2026-01-01T00:00:00.000Z ERROR] node1 stops serving clients"));
        assert!(!is_alarming("[2026-01-01T00:00:00.000Z WARN ] the event loop was busy"));
    }
}
