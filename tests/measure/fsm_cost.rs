//! Measures the memory and the time that the state machine takes. Each measurement needs a process
//! of its own, so that it starts with little memory:
//!
//! ```text
//! cargo test --release --test measure -- --ignored --nocapture --exact fsm_cost::without_expiry
//! ```

use std::time::Instant;

use bytes::Bytes;
use raftcache::fsm::{Action, Fsm, Limits, Proposal, SnapshotProgress};
use raftcache::request::{Batch, Command, Condition, Expiry, Key};

const KEYS: u64 = 1_000_000;

/// Reads a number of bytes about the memory of this process, which only Linux reports in this way.
fn process_memory(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.expect("Linux reports the memory of a process") * 1024
}

fn resident_bytes() -> u64 {
    process_memory("VmRSS:")
}

struct Node {
    fsm: Fsm,
    /// The beginning of all names. With a hash tag here, all keys are in the same slot.
    prefix: &'static str,
}

impl Node {
    /// Returns a name of 16 bytes. Consecutive numbers give names in a random order.
    fn key(&self, i: u64) -> Key {
        let number = i.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let name = format!("{}{number:016x}", self.prefix);
        Key::new(name[..16].to_owned())
    }

    fn set(&mut self, i: u64, expiry: Expiry) {
        let value = Bytes::from_static(&[b'v'; 100]);
        let condition = Condition::Always;
        self.apply(i / 100, Command::Set { key: self.key(i), value, expiry, condition });
    }

    fn apply(&mut self, stamp_ms: u64, command: Command) {
        let action = Action::Run { batch: Batch::of(command), session: None };
        self.fsm.apply(self.fsm.applied() + 1, &Proposal { stamp_ms, action });
    }
}

/// The number, total time and longest time of repeated calls.
struct Timings {
    calls: u32,
    total_ns: u128,
    slowest_ns: u128,
}

impl Timings {
    fn new() -> Self {
        Self { calls: 0, total_ns: 0, slowest_ns: 0 }
    }

    fn time<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = work();
        let ns = began.elapsed().as_nanos();
        self.slowest_ns = self.slowest_ns.max(ns);
        self.total_ns += ns;
        self.calls += 1;
        result
    }

    fn print(&self, what: &str) {
        let mean_ns = self.total_ns / u128::from(self.calls.max(1));
        let slowest_us = self.slowest_ns / 1000;
        println!("{what}: {} x {mean_ns} ns, slowest {slowest_us} us", self.calls);
    }
}

fn time_calls(what: &str, count: u64, mut work: impl FnMut(u64)) {
    let mut timings = Timings::new();
    (0..count).for_each(|i| timings.time(|| work(i)));
    timings.print(what);
}

fn measure(prefix: &'static str, expiry: Expiry) {
    let before = resident_bytes();
    let mut node = Node { fsm: Fsm::new(Limits::default()), prefix };
    time_calls("set new", KEYS, |i| node.set(i, expiry));
    let resident = (resident_bytes() - before) / KEYS;
    println!("resident {resident} B per key, counted {}", node.fsm.memory_bytes() / KEYS);
    time_calls("set old", KEYS, |i| node.set(i, expiry));
    time_calls("get", KEYS, |i| drop(node.fsm.query(&Batch::of(Command::Get(node.key(i))), 0)));

    time_calls("begin snapshot", 1, |_| drop(node.fsm.begin_snapshot()));
    let mut pieces = Timings::new();
    while let SnapshotProgress::Piece(_) = pieces.time(|| node.fsm.next_snapshot_piece(1024)) {}
    pieces.print("snapshot piece");
    node.fsm.begin_snapshot();
    time_calls("set during a snapshot", KEYS / 10, |i| node.set(i, expiry));
    node.fsm.abandon_snapshot();

    if expiry != Expiry::Never {
        let tick = Proposal { stamp_ms: u64::MAX >> 1, action: Action::Tick };
        time_calls("tick with 64 expired keys", 100, |_| {
            drop(node.fsm.apply(node.fsm.applied() + 1, &tick))
        });
    }
    time_calls("clear", 1, |_| node.apply(0, Command::Clear { db: None }));
    let mut slices = Timings::new();
    while slices.time(|| node.fsm.reclaim(1024)) {}
    slices.print("reclaim 1024");
}

#[test]
#[ignore = "a measurement"]
fn without_expiry() {
    measure("", Expiry::Never);
}

#[test]
#[ignore = "a measurement"]
fn with_expiry() {
    measure("", Expiry::AfterMs(1_000_000));
}

#[test]
#[ignore = "a measurement"]
fn in_one_slot() {
    measure("{t}", Expiry::Never);
}

/// Values are replaced by others of different lengths, then nine of ten keys are deleted, in an
/// order that doesn't depend on where they are stored.
#[test]
#[ignore = "a measurement"]
fn after_changes() {
    static VALUE: [u8; 200] = [b'v'; 200];
    let before = resident_bytes();
    let mut node = Node { fsm: Fsm::new(Limits::default()), prefix: "" };
    let print = |node: &Node| {
        let resident = (resident_bytes() - before) / node.fsm.keys();
        println!("resident {resident} B per key");
    };
    time_calls("set new", KEYS, |i| node.set(i, Expiry::Never));
    print(&node);
    time_calls("set to another length", 3 * KEYS, |i| {
        let length = (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % VALUE.len();
        let key = node.key((i.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 20) % KEYS);
        let value = Bytes::from_static(&VALUE[..length]);
        let (expiry, condition) = (Expiry::Never, Condition::IfPresent);
        node.apply(0, Command::Set { key, value, expiry, condition });
    });
    print(&node);
    time_calls("delete", KEYS / 10 * 9, |i| node.apply(0, Command::Delete(node.key(i))));
    print(&node);
}

#[test]
#[ignore = "a measurement"]
fn of_16_mib() {
    let mut node = Node { fsm: Fsm::new(Limits::default()), prefix: "" };
    let value = Bytes::from(vec![7; 16 << 20]);
    let key = Key::new("key");
    time_calls("set 16 MiB", 20, |_| {
        node.apply(1, Command::set(key.clone(), value.clone()));
    });
    time_calls("expire 16 MiB", 100, |i| {
        let expiry = Expiry::AfterMs(i + 1);
        node.apply(1, Command::Expire { key: key.clone(), expiry });
    });
    let batch = Batch::of(Command::Get(key.clone()));
    time_calls("get 16 MiB", 100, |_| drop(node.fsm.query(&batch, 0)));
}

/// A command takes 128 bytes in memory, but can be encoded in one. If its count alone reserved
/// memory, this entry of 1 MiB would take 128 MiB before its first command turns out to be invalid.
#[test]
#[cfg(target_os = "linux")]
fn a_damaged_entry_reserves_little_memory() {
    let batch = Batch::default();
    let empty = Proposal { stamp_ms: 1, action: Action::Run { batch, session: None } }.encode();
    let (head, _) = empty.split_at(empty.len() - 4);
    let count = 1u32 << 20;
    let damaged = [head, &count.to_le_bytes(), &vec![0xff; count as usize]].concat();
    let before = process_memory("VmPeak:");
    assert!(Proposal::decode(damaged.into()).is_err());
    let reserved = process_memory("VmPeak:") - before;
    assert!(reserved < 8 << 20, "{reserved} bytes were reserved");
}
