//! Snapshots and backups, and disks that are full, damaged, stale or lost.

mod damage;
pub mod disasters;
mod full_disk;
mod history;
mod low_memory;
mod restored_users;
mod small_machine;
mod snapshots;
mod uploads;
mod wrong_disks;
