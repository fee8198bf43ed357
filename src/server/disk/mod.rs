//! The data directory: the threads for the journal and for snapshots, and the small files.
//!
//! This folder may block on files, and touches no socket. Its threads report to the event loop
//! through a queue. The contents of the journal and of snapshots are left to [`crate::storage`].

pub mod clock_file;
pub mod discard;
pub mod evidence_file;
pub(super) mod folder;
pub(super) mod history;
pub mod journal;
pub mod key_file;
pub mod permissions;
pub(super) mod rebuilt;
pub mod set_aside;
pub(super) mod small_file;
mod workers;
