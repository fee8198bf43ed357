//! Whether there is room for a write: the memory limit, full disks, and eviction.
//!
//! This folder reads the data set, and may refuse a write. It deletes keys and changes settings
//! only through the log, so that all nodes do the same.

pub(super) mod admission;
pub mod eviction;
pub mod key_usage;
pub(super) mod settings;
