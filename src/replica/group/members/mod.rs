//! Changes of the members, of the leader and of the cluster format.
//!
//! Most are `tasks` that wait on the leader until their rule allows the next step. This folder
//! proposes those steps to Raft, and touches no key.

pub(super) mod disk_probe;
pub(super) mod joining;
pub(super) mod lag;
pub(super) mod lookup;
pub(super) mod memory_reports;
pub(super) mod migrate;
pub(super) mod own_machine;
pub(super) mod places;
pub(super) mod read_replicas;
pub(super) mod rebuild;
pub(super) mod removal;
pub(super) mod replacement;
pub(super) mod stopping;
pub(super) mod tasks;
pub(super) mod upgrade;
