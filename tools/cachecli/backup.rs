//! `backup`: copies the state of the cluster into a file, or checks such a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf, Bytes};
use indicatif::{ProgressBar, ProgressStyle};
use jiff::Timestamp;
use raftcache::client::{Client, Error};
use raftcache::fsm::SnapshotHead;
use raftcache::request::{BackupChunk, BackupStep, Reply, Request};
use raftcache::storage::{self, backup};
use raftcache::wal::{DiskFile, SnapshotReader, WalError};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::args::{Options, Output};
use crate::commands::{Failure, Outcome};
use crate::output::{Shown, size};

/// The time after which a node that still prepares the backup is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, clap::Args)]
pub struct Backup {
    /// The file, or - for standard output, and with --check for standard input
    file: PathBuf,
    /// Load this backup and compare its state hash. This needs no cluster, but as much memory as a
    /// node
    #[arg(long)]
    check: bool,
}

/// Executes `backup`. It blocks, so it has a thread and a runtime of its own.
pub fn run(options: &Options, Backup { file, check }: &Backup, is_prompt: bool) -> Outcome {
    let work = || match (check, file == Path::new("-")) {
        (true, true) if is_prompt => {
            Err(Failure::Usage("standard input holds commands: name a file".to_owned()))
        }
        (true, true) => load(io::stdin(), "standard input"),
        (true, false) => {
            let source = File::open(file).map_err(|it| Failure::Usage(cannot("read", file, it)))?;
            load(BufReader::new(source), &file.display().to_string())
        }
        (false, true) => to_standard_output(options),
        (false, false) => to_file(options, file),
    };
    std::thread::scope(|scope| scope.spawn(work).join().expect("a panic ends the process"))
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

fn to_standard_output(options: &Options) -> Outcome {
    if io::stdout().is_terminal() {
        return Err(Failure::Usage("a backup isn't text: name a file, or add a pipe".to_owned()));
    }
    let mut download = Download::begin(options, io::stdout(), Path::new("standard output"))?;
    let shown = download.copy()?;
    download.finish();
    if options.output != Output::Raw {
        // Standard error may be closed, which does the backup no harm.
        let _ = io::stderr().write_all(&shown.to_bytes(options.output));
    }
    Ok(Shown::nothing())
}

/// Writes under another name first, so that a failure doesn't destroy an earlier backup.
fn to_file(options: &Options, file: &Path) -> Outcome {
    if file.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Failure::Usage(format!("{} isn't a file: name one, or -", file.display())));
    }
    let temporary = file.with_added_extension("tmp");
    let target =
        create(&temporary).map_err(|it| Failure::Usage(cannot("create", &temporary, it)))?;
    let outcome = Download::begin(options, &target, file).and_then(|mut download| {
        let shown = download.copy()?;
        let dir = file.parent().filter(|dir| dir != &Path::new("")).unwrap_or(Path::new("."));
        let stored = target.sync_all().and_then(|()| fs::rename(&temporary, file));
        let stored = stored.and_then(|()| File::open(dir)?.sync_all());
        stored.map_err(|error| Failure::Condition(cannot("write", file, error)))?;
        download.finish();
        Ok(shown)
    });
    outcome.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Creates a private file, and locks it. It replaces one that an interrupted backup has left.
fn create(path: &Path) -> io::Result<File> {
    let in_use = |_| io::Error::other("another backup writes to it");
    if let Ok(left) = File::open(path) {
        left.try_lock().map_err(in_use)?;
        fs::remove_file(path)?;
    }
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.try_lock().map_err(in_use).map(|()| file)
}

/// Reads a backup from a node, and writes all that it reads to a target.
struct Download<'a, W> {
    runtime: Runtime,
    client: Client,
    target: W,
    name: &'a Path,
    /// The number of bytes that have arrived, and those of them that weren't read yet.
    offset: u64,
    unread: Bytes,
    progress: ProgressBar,
    /// The reason for a failed read.
    failure: Option<Failure>,
}

impl<'a, W: Write + Send> Download<'a, W> {
    /// Begins the backup on the first node that can serve it.
    fn begin(options: &Options, target: W, name: &'a Path) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime with one thread can always be built");
        let mut client = options.client(&options.addr);
        runtime.block_on(client.call(Request::Backup(BackupStep::Begin)))?;
        let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {eta} {msg}");
        let progress = ProgressBar::new(1).with_style(style.expect("the template is valid"));
        let (offset, unread) = (0, Bytes::new());
        Ok(Self { runtime, client, target, name, offset, unread, progress, failure: None })
    }

    /// Copies the backup, and compares its checksums on the way.
    fn copy(&mut self) -> Outcome {
        let name = format!("the snapshot of {}", self.client.address());
        let copied = backup::open(&mut *self, &name).and_then(|mut reader| {
            while reader.next_block()?.is_some() {}
            describe(&reader, "the backup is complete")
        });
        self.progress.finish_and_clear();
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => copied.map_err(|error| Failure::Damaged(backup::explain(&error))),
        }
    }

    /// Tells the node that the backup is stored.
    fn finish(&mut self) {
        if let Err(error) = self.step(BackupStep::Finish) {
            eprintln!("cachecli: warning: the node's metrics won't show this backup: {error}");
        }
    }

    /// Takes a step on the connection that has begun the backup. No other knows it.
    fn step(&mut self, step: BackupStep) -> Result<Reply, Error> {
        let reply = self.runtime.block_on(async {
            self.client.send(&Request::Backup(step)).await?;
            self.client.receive().await
        });
        // A backup writes nothing, so its outcome is never unknown.
        reply.map_err(|it| if let Error::Unknown(why) = it { Error::Unreachable(why) } else { it })
    }

    /// Gets the next chunk, and writes it to the target. It is empty at the end.
    fn fetch(&mut self) -> Result<Bytes, Failure> {
        let BackupChunk { size_bytes, bytes } = loop {
            match self.step(BackupStep::Read(self.offset))? {
                Reply::Backup(chunk) if chunk.size_bytes > 0 => break *chunk,
                _ => self.progress.set_message("the node takes a snapshot"),
            }
            std::thread::sleep(ASK_AGAIN);
        };
        let written = self.target.write_all(&bytes).and_then(|()| self.target.flush());
        written.map_err(|error| Failure::Condition(cannot("write", self.name, error)))?;
        self.offset += bytes.len() as u64;
        self.progress.set_message("");
        self.progress.set_length(size_bytes);
        self.progress.set_position(self.offset);
        Ok(bytes)
    }
}

impl<W: Write + Send> Read for Download<'_, W> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            let fetched = self.fetch().map_err(|failure| self.failure = Some(failure));
            self.unread = fetched.map_err(|()| io::ErrorKind::Other)?;
        }
        (&mut self.unread).reader().read(into)
    }
}
