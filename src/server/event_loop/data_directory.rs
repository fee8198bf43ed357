//! Inspects the data directory for its warnings: self-repairs that are used up, and its volume.

use std::path::Path;

use tokio::task::spawn_blocking;

use super::risks::has_other_members;
use crate::replica::group::Group;
use crate::request::warnings::{self, Warning};
use crate::server::config::Settings;
use crate::server::disk::{set_aside, volume};
use crate::server::lifecycle::rebuild::MAX_OLD_COPIES;

/// The result of an inspection.
#[derive(Default)]
pub struct Findings {
    /// The number of old copies that repairs have set aside.
    old_copies: usize,
    of_volume: Vec<Warning>,
}

/// Inspects the directory on another thread, because the disk may hang.
pub fn inspect(settings: &Settings, group: &Group) -> impl Future<Output = Findings> + use<> {
    let dir = settings.data_dir.clone();
    let files = settings.files.clone();
    let lacks_space = group.lacks_disk_space();
    let read = move || Findings {
        old_copies: set_aside::count_within(&dir, &files).unwrap_or(0),
        of_volume: volume::warnings(&dir, lacks_space),
    };
    async { spawn_blocking(read).await.unwrap_or_default() }
}

impl Findings {
    /// The warnings about the directory `dir`.
    pub fn warnings(&self, dir: &Path, group: &Group) -> Vec<Warning> {
        // Without other members, there is no data to repair from.
        let could_repair = has_other_members(group);
        let mut found = Vec::new();
        if could_repair && self.old_copies >= MAX_OLD_COPIES {
            found.push(warnings::repairs_used_up(self.old_copies, dir.display()));
        } else if could_repair && self.old_copies + 1 == MAX_OLD_COPIES {
            found.push(warnings::repairs_nearly_used_up(dir.display()));
        }

        found.extend_from_slice(&self.of_volume);
        found
    }
}
