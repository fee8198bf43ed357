//! Keeps a node from hiding the data that an operator expects it to have.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::directive::Directives;
use crate::replica::storage::backup::SEED;
use crate::wal::Identity;

/// The name of the data directory below Redis' `dir`.
pub const FOLDER: &str = "raftcache";

/// The data directory of a node that isn't started like Redis, and of `cached restore`.
const OWN_DEFAULT: &str = "data";

/// Whether a directory has the data of a node, or a restored backup.
fn has_data(dir: &Path) -> bool {
    dir.join(Identity::NAME).is_file() || dir.join(SEED).is_file()
}

/// Whether a directory is absent, or has only what a new file system has.
fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}

/// Tells whether a node has used a data directory.
pub type HasBeenUsed = fn(&Path) -> bool;

/// The places at which a Redis keeps its data.
#[derive(Debug, Clone, Default)]
pub struct Places {
    dir: PathBuf,
    /// The values of `dbfilename`.
    snapshot: Option<PathBuf>,
    /// The values of `appenddirname` and `appendfilename`.
    logs: Vec<PathBuf>,
    /// Whether the operator has named the data directory, so that it doesn't follow from `dir`.
    has_named_data_dir: bool,
}

impl Places {
    pub fn of(directives: &Directives, has_named_data_dir: bool) -> Result<Self, String> {
        let logs = [directives.file("appenddirname")?, directives.file("appendfilename")?];
        Ok(Self {
            dir: directives.dir.clone(),
            snapshot: directives.file("dbfilename")?,
            logs: logs.into_iter().flatten().collect(),
            has_named_data_dir,
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of Redis' snapshot.
    pub fn snapshot(&self) -> PathBuf {
        self.snapshot.clone().unwrap_or_else(|| self.dir.join("dump.rdb"))
    }

    /// The value of `dbfilename`, which tells the instances in one `dir` apart.
    pub fn instance_name(&self) -> String {
        self.snapshot().file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The paths at which Redis may have its append-only files.
    fn logs(&self) -> Vec<PathBuf> {
        let defaults = ["appendonlydir", "appendonly.aof"].map(|name| self.dir.join(name));
        [&self.logs[..], &defaults].concat()
    }

    /// Refuses to share the data directory with the instance that has started there first.
    pub fn check_instance(&self, data_dir: &Path, first_name: &str) -> Result<(), String> {
        let name = self.instance_name();
        if name == first_name || self.has_named_data_dir {
            return Ok(());
        }
        Err(format!(
            "{data_dir} has the data of the instance with dbfilename {first_name:?}, and this one \
             has {name:?}: give a second instance another `dir` or --data-dir, or give --data-dir \
             {data_dir} in place of `dir` if it is the same one",
            data_dir = data_dir.display(),
        ))
    }

    /// Returns Redis' snapshot and its append-only files, as far as they exist, each with a checksum
    /// that changes when Redis writes to it. Copying a file doesn't change that.
    pub fn checksums(&self) -> Vec<(PathBuf, u32)> {
        let mut paths = self.logs();
        paths.push(self.snapshot());
        paths.sort();
        paths.dedup();

        let mut checksums = Vec::new();
        for path in paths {
            if let Ok(Some(checksum)) = checksum_of(&path) {
                checksums.push((path, checksum));
            }
        }
        checksums
    }

    /// Refuses the first start of a node beside the data of a Redis, or of an earlier node. `address`
    /// is that for clients.
    pub fn check(&self, data_dir: &Path, address: &str) -> Result<(), String> {
        let folder = self.dir.join(FOLDER);
        if has_data(data_dir) {
            return Ok(());
        }

        // A node that wasn't started like Redis may have used `dir`, or the default of `--data-dir`.
        // A folder that its operator has only emptied doesn't mean to hide a backup.
        for earlier in [self.dir.join("."), self.dir.join(OWN_DEFAULT), OWN_DEFAULT.into()] {
            let hides_node = earlier.join(Identity::NAME).is_file() && !folder.exists();
            let hides_backup = earlier.join(SEED).is_file() && is_empty(&folder);
            if !self.has_named_data_dir && (hides_node || hides_backup) {
                return Err(format!(
                    "{earlier} has the data of a node, but the data directory would be {new}: give \
                     --data-dir {earlier} in place of `dir`, or --data-dir {new} for a new, empty node",
                    earlier = earlier.display(),
                    new = data_dir.display(),
                ));
            }
        }
        if folder.exists() {
            return Ok(());
        }

        let prepare = format!("create the folder {} as the node's user", folder.display());
        self.refuse_data(&prepare, address)
    }

    /// Fails with the steps of an import if there is data. `prepare` lets the node start.
    fn refuse_data(&self, prepare: &str, address: &str) -> Result<(), String> {
        let snapshot = self.snapshot();
        let logs = self.logs();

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

/// Sums up the lengths and the ends of a file, or of those in a folder. `None` if there is no data.
fn checksum_of(path: &Path) -> io::Result<Option<u32>> {
    const MAX_FILES: usize = 64;
    // A snapshot ends with its own checksum, and a log with its last commands.
    const END_BYTES: u64 = 4096;

    let mut files = vec![path.to_owned()];
    if path.is_dir() {
        files = fs::read_dir(path)?.take(MAX_FILES).flatten().map(|entry| entry.path()).collect();
    }
    files.retain(|file| file.is_file());
    files.sort();

    let mut hasher = crc32fast::Hasher::new();
    for file in &files {
        let length = file.metadata()?.len();
        hasher.update(&length.to_le_bytes());

        // A file that only Redis' user may read still has its length.
        let Ok(mut file) = File::open(file) else { continue };
        let mut end = Vec::new();
        file.seek(SeekFrom::Start(length.saturating_sub(END_BYTES)))?;
        file.take(END_BYTES).read_to_end(&mut end)?;
        hasher.update(&end);
    }
    Ok((!files.is_empty()).then(|| hasher.finalize()))
}

/// Refuses to begin empty in the default data directory, while that of a start like Redis' has data.
pub fn check_own_default(data_dir: &Path) -> Result<(), String> {
    if has_data(data_dir) || !has_data(FOLDER.as_ref()) {
        return Ok(());
    }
    Err(format!(
        "{FOLDER} has the data of a node that was started like Redis, but the data directory would be \
         {new}: give --data-dir {FOLDER}, or --data-dir {new} for a new, empty node",
        new = data_dir.display(),
    ))
}

/// Refuses a directory of Redis as the data directory of a new node.
pub fn check_data_dir(data_dir: &Path, address: &str) -> Result<(), String> {
    if data_dir.join(Identity::NAME).exists() {
        return Ok(());
    }

    let places = Places { dir: data_dir.to_owned(), ..Places::default() };
    places.refuse_data("name an empty directory in --data-dir", address)
}
