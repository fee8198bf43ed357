//! Taking snapshots, sending them to followers, and handing them to clients as backups.
//!
//! This folder decides, and touches no file: it returns `jobs` for [`crate::replica::storage`]. It replaces
//! the state machine when a received snapshot is installed.

pub(super) mod backups;
pub(super) mod disk_budget;
mod disk_needs;
mod download;
pub(super) mod jobs;
mod log_growth;
mod outgrown;
pub(super) mod replay;
mod skip;
pub(super) mod take;
pub(super) mod transfer;
pub(super) mod wanted;
pub(super) mod window;
