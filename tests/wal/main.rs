//! Tests of the journal on a simulated disk that loses, tears and damages writes. Those in
//! `small_disk` and `start` run a whole [`node`] on it. Read [`a_write`] first: it takes one SET
//! through a power cut.

mod a_write;
mod compression;
mod crash;
mod damage;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/faulty_disk.rs"]
mod faulty_disk;
mod node;
#[path = "../support/properties.rs"]
mod properties;
mod rewind;
mod small_disk;
mod start;
#[path = "../support/tiers.rs"]
mod tiers;
