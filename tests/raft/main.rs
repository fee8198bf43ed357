//! Tests of Raft consensus without a network, real disks or real clocks.
//!
//! - [`stories`] runs the scripts in `tests/raft/scripts`. Each script tells one story, and its
//!   output records everything that the nodes send, write and apply. After a change, run the tests
//!   with `UPDATE_GOLDENFILES=1` and check whether the difference is right. `STORY=election` runs
//!   only that script.
//! - [`backlog`] tests followers that apply entries more slowly than they arrive.
//! - [`forged`] tests messages that hardly ever occur, such as those of an incorrect leader.
//! - [`promotion`] tests when a learner becomes a voter.
//! - [`replay`] tests a node that starts with a part of its log in memory.
//! - [`random_messages`] sends random messages to a node, which must not panic.
//!
//! The scripts run on the virtual cluster in [`harness`], where [`safety`] checks every turn. The
//! simulator in `tests/sim` also tests consensus, with random schedules and faults.

mod arguments;
mod backlog;
mod disk;
mod forged;
mod harness;
mod promotion;
mod random_messages;
mod replay;
mod safety;
mod script;
mod stories;
#[path = "../support/tiers.rs"]
mod tiers;
mod trace;
