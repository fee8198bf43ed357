//! `backup`: copies the state of the cluster into a file, or checks such a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use raftcache::fsm::SnapshotHead;
use raftcache::storage::{self, backup};
use raftcache::wal::{DiskFile, SnapshotReader, WalError};
use serde_json::json;

use crate::args::{Options, Output};
use crate::commands::{Failure, Outcome};
use crate::output::{Shown, size};

mod download;

pub use download::Product;
use download::Target;

#[derive(Debug, Clone, clap::Args)]
pub struct Backup {
    /// The file, or - for standard output, and with --check for standard input
    file: PathBuf,
    /// Load this backup and compare its state hash. This needs no cluster, but as much memory as a
    /// node
    #[arg(long)]
    check: bool,
}

/// Executes `backup`.
pub fn run(options: &Options, Backup { file, check }: &Backup, is_prompt: bool) -> Outcome {
    on_own_thread(|| match (check, file == Path::new("-")) {
        (true, true) if is_prompt => {
            Err(Failure::Usage("standard input holds commands: name a file".to_owned()))
        }
        (true, true) => load(io::stdin(), "standard input"),
        (true, false) => {
            let source = File::open(file).map_err(|it| Failure::Usage(cannot("read", file, it)))?;
            load(BufReader::new(source), &file.display().to_string())
        }
        (false, _) => save(options, file, Product::Backup),
    })
}

/// Runs work that blocks, and that may start a runtime of its own.
pub fn on_own_thread(work: impl FnOnce() -> Outcome + Send) -> Outcome {
    std::thread::scope(|scope| scope.spawn(work).join().expect("a panic ends the process"))
}

/// Downloads the state of the cluster into a file, or for `-` to standard output.
pub fn save(options: &Options, file: &Path, product: Product) -> Outcome {
    if file == Path::new("-") || links_to_standard_output(file) {
        to_standard_output(options, product)
    } else {
        to_file(options, file, product)
    }
}

fn cannot(verb: &str, file: &Path, error: io::Error) -> String {
    format!("cannot {verb} {}: {error}", file.display())
}

fn load(source: impl Read + Send, name: &str) -> Outcome {
    let loaded = backup::open(source, name).and_then(|mut reader| {
        storage::restore(&mut reader)?;
        describe(&reader, "the backup is intact")
    });
    loaded.map_err(|error| Failure::Damaged(backup::explain(&error)))
}

/// Describes a backup that was read to its end.
fn describe<F: DiskFile>(reader: &SnapshotReader<F>, result: &str) -> Result<Shown, WalError> {
    let head: SnapshotHead = backup::head_of(reader)?;
    let (keys, bytes, hash) = (head.keys(), reader.read_bytes(), head.contents_hash);
    let members = reader.meta().membership.iter().map(|(_, member)| &member.name);
    let mut members: Vec<_> = members.collect();
    members.sort();
    let written = match Timestamp::from_second((head.written_ms() / 1000) as i64) {
        Ok(time) if head.written_ms() > 0 => format!(", last written at {time}"),
        _ => String::new(),
    };
    let json = json!({
        "keys": keys,
        "bytes": bytes,
        "index": head.applied,
        "written_ms": head.written_ms(),
        "state_hash": format!("{hash:016x}"),
        "cluster": reader.cluster().to_string(),
        "members": members,
    });
    let (bytes, index) = (size(bytes), head.applied);
    Ok(Shown::text(format!("{result}: {keys} keys in {bytes}, at index {index}{written}"), json))
}

/// Whether this is a link such as `/dev/stdout`.
fn links_to_standard_output(path: &Path) -> bool {
    let stdout = io::stdout().as_fd().try_clone_to_owned().and_then(|it| File::from(it).metadata());
    let both = stdout.ok().zip(path.metadata().ok());
    path.is_symlink() && both.is_some_and(|(a, b)| (a.dev(), a.ino()) == (b.dev(), b.ino()))
}

fn to_standard_output(options: &Options, product: Product) -> Outcome {
    if io::stdout().is_terminal() {
        let what = if product == Product::Backup { "a backup" } else { "an RDB file" };
        return Err(Failure::Usage(format!("{what} isn't text: name a file, or add a pipe")));
    }
    let shown =
        download::run(options, product, Target::Stdout, Path::new("standard output"), || Ok(()))?;
    if options.output != Output::Raw {
        // Standard error may be closed, which does the backup no harm.
        let _ = io::stderr().write_all(&shown.to_bytes(options.output));
    }
    Ok(Shown::nothing())
}

/// Writes under another name first, so that a failure doesn't destroy an earlier file.
fn to_file(options: &Options, file: &Path, product: Product) -> Outcome {
    if file.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Failure::Usage(format!("{} isn't a file: name one, or -", file.display())));
    }
    let file = &follow_links(file).map_err(|it| Failure::Usage(cannot("create", file, it)))?;
    let temporary = file.with_added_extension("tmp");
    let target =
        create(&temporary).map_err(|it| Failure::Usage(cannot("create", &temporary, it)))?;
    let store = || {
        target.sync_all()?;
        if product == Product::Backup {
            keep_other_cluster(file, &temporary)?;
        }
        fs::rename(&temporary, file)?;
        File::open(file.with_file_name("."))?.sync_all()
    };
    let outcome = download::run(options, product, Target::File(&target), file, store);
    outcome.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Returns the file that a path leads to, which need not exist yet. The system reports a circle of
/// links as an error.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let Ok(next) = path.read_link() else { return Ok(path.to_owned()) };
    if path.try_exists()? { path.canonicalize() } else { follow_links(&path.with_file_name(next)) }
}

/// Moves the old backup aside if it is of another cluster than the new one. After a total loss, the
/// nightly backup of an empty cluster would otherwise replace the only copy of the data.
fn keep_other_cluster(old: &Path, new: &Path) -> io::Result<()> {
    let cluster_of = |path| Some(backup::open(File::open(path).ok()?, "").ok()?.cluster());
    if let Some(other) = cluster_of(old).filter(|&it| Some(it) != cluster_of(new)) {
        let aside = old.with_added_extension("other-cluster");
        fs::rename(old, &aside)?;
        eprintln!(
            "cachecli: warning: {old:?} held a backup of another cluster ({other}), which is now \
             in {aside:?}"
        );
    }
    Ok(())
}

/// Creates a private file, and locks it. It replaces one that an interrupted backup has left.
fn create(path: &Path) -> io::Result<File> {
    let in_use = |_| io::Error::other("another backup or export writes to it");
    if let Ok(left) = File::open(path) {
        left.try_lock().map_err(in_use)?;
        fs::remove_file(path)?;
    }
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.try_lock().map_err(in_use).map(|()| file)
}
