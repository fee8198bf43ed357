//! Keeps a new, empty node from hiding the data that an operator expects it to have.

use std::fs;
use std::path::{Path, PathBuf};

use super::directive::Directives;
use crate::wal::Identity;

/// The name of the data directory below Redis' `dir`.
pub const FOLDER: &str = "raftcache";

/// The places at which a Redis keeps its data.
#[derive(Debug, Clone, Default)]
pub struct Places {
    dir: PathBuf,
    /// The values of `dbfilename`.
    snapshot: Option<PathBuf>,
    /// The values of `appenddirname` and `appendfilename`.
    logs: Vec<PathBuf>,
}

impl Places {
    pub fn of(directives: &Directives) -> Result<Self, String> {
        let logs = [directives.file("appenddirname")?, directives.file("appendfilename")?];
        Ok(Self {
            dir: directives.dir.clone(),
            snapshot: directives.file("dbfilename")?,
            logs: logs.into_iter().flatten().collect(),
        })
    }

    /// Refuses the first start of a node beside the data of a Redis, or of an earlier node. `address`
    /// is that for clients.
    pub fn check(&self, data_dir: &Path, address: &str) -> Result<(), String> {
        let folder = self.dir.join(FOLDER);
        if folder.exists() || data_dir.join(Identity::NAME).exists() {
            return Ok(());
        }

        // A node that wasn't started like Redis may have used `dir`, or the default of `--data-dir`.
        let is_default = data_dir == folder;
        for earlier in [self.dir.join("."), self.dir.join("data")] {
            if is_default && earlier.join(Identity::NAME).is_file() {
                return Err(format!(
                    "{earlier} has the data of a node, but the data directory would be {new}: give \
                     --data-dir {earlier} in place of `dir`, or create {new} for a new, empty node",
                    earlier = earlier.display(),
                    new = data_dir.display(),
                ));
            }
        }

        let prepare = format!("create the folder {} as the node's user", folder.display());
        self.refuse_data(&prepare, address)
    }

    /// Fails with the steps of an import if there is data. `prepare` lets the node start.
    fn refuse_data(&self, prepare: &str, address: &str) -> Result<(), String> {
        let snapshot = self.snapshot.clone().unwrap_or_else(|| self.dir.join("dump.rdb"));
        let logs = [&self.logs[..], &[self.dir.join("appendonlydir")]].concat();

        // An append-only file has later writes than a snapshot.
        let (found, first_step, imported) = if let Some(log) = self.find(&logs, "aof") {
            (log, "start that Redis once more, run `redis-cli save` and stop it, ", snapshot)
        } else if let Some(snapshot) = self.find(&[snapshot], "rdb") {
            (snapshot.clone(), "", snapshot)
        } else {
            return Ok(());
        };
        Err(format!(
            "{found} is data of Redis, which a node doesn't load by itself. To keep it, {first_step}\
             {prepare}, start the node while its clients are stopped, and run `cachecli --addr \
             {address} import {imported}`. Leave out the import to start empty, or if the node \
             joins a cluster that has the data",
            found = found.display(),
            imported = imported.display(),
        ))
    }

    /// Returns one of these paths that has data, or else a file in `dir` with this extension.
    fn find(&self, paths: &[PathBuf], extension: &str) -> Option<PathBuf> {
        let has_data = |path: &&PathBuf| match fs::read_dir(path) {
            Ok(mut entries) => entries.next().is_some(),
            Err(_) => path.exists(),
        };
        if let Some(path) = paths.iter().find(has_data) {
            return Some(path.clone());
        }

        let entries = fs::read_dir(self.dir.join(".")).ok()?.flatten();
        let files = entries.map(|entry| self.dir.join(entry.file_name()));
        files.filter(|file| file.extension().is_some_and(|found| found == extension)).min()
    }
}

/// Refuses a directory of Redis as the data directory of a new node.
pub fn check_data_dir(data_dir: &Path, address: &str) -> Result<(), String> {
    if data_dir.join(Identity::NAME).exists() {
        return Ok(());
    }

    let places = Places { dir: data_dir.to_owned(), ..Places::default() };
    places.refuse_data("name an empty directory in --data-dir", address)
}
