//! Tests of real processes under faults: networks that are cut, processes that are suspended, and
//! disks that are full or damaged.
//!
//! Clients work all the time, and their complete history is checked at the end: it has to be
//! linearizable. The other tests of this suite only check for each key that its acknowledged writes
//! exist. These tests check whether any order of all requests explains all replies.

mod clients;
mod damage;
mod full_disks;
#[path = "../../sim/checkers/linearizability.rs"]
mod linearizability;
pub mod network;
mod partitions;
mod pauses;
pub mod transfers;
