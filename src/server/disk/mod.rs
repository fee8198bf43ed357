//! The data directory: the threads for the journal (the write-ahead log) and for snapshots, and the
//! small files.
//!
//! This folder may block on files, and touches no socket. Its threads report to the event loop
//! through a queue. The contents of the journal and of snapshots are left to [`crate::replica::storage`].

pub mod acknowledged_file;
pub mod clock_file;
pub mod discard;
pub(super) mod folder;
pub(super) mod history;
pub mod journal;
pub mod key_file;
pub mod permissions;
pub(super) mod read_ahead;
pub(super) mod read_progress;
pub(super) mod rebuilt;
pub mod set_aside;
pub(super) mod small_file;
pub(super) mod start_record;
pub(super) mod volume;
mod workers;
