//! Tests of the product as users run it: real processes, real sockets and a real disk.
//!
//! They kill processes at random moments and check that no acknowledged write is lost. Killing a
//! process doesn't lose what the system has cached for the disk. `wal/crash.rs` tests that, by
//! simulating a power failure.

// These tests need bash and signals. `tests/platforms` has those that also run on Windows.
#![cfg(unix)]
mod disks;
mod faults;
mod members;
mod operating;
mod security;
mod serving;
mod shards;
#[path = "../support/mod.rs"]
mod support;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/templates.rs"]
mod templates;
mod upgrades;
mod wire;
