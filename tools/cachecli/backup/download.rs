//! Copies a backup from the first node that can serve it, as it is or as an RDB file.
//!
//! A node that fails is given up. A node that sends no data only goes to the end of the queue, and
//! keeps its connection, because a large snapshot can't be told from a disk that hangs.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use indicatif::{ProgressBar, ProgressStyle};
use raftcache::client::{Client, Error};
use raftcache::fsm::snapshot::{Export, ExportError};
use raftcache::replica::storage::backup;
use raftcache::request::call::export::Writer;
use raftcache::request::{BackupChunk, BackupStep, Reply};
use raftcache::wal::WalError;
use tokio::runtime::Runtime;

use super::reads::Reads;
use super::{Part, not_written};
use crate::args::{Options, Output};
use crate::commands::Failure;

/// The time after which a node that still prepares the backup is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// The time between requests while the target is slow. The shortest idle timeout is one second.
const KEEP_ALIVE: Duration = Duration::from_millis(250);

/// The place that a backup is written to. Only a file can be cut back for another attempt.
pub enum Target {
    File(File),
    Stdout,
}

impl Target {
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        match self.file() {
            Some(mut file) => file.write_all(bytes),
            None => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
        }
    }

    fn file(&self) -> Option<&File> {
        if let Self::File(file) = self { Some(file) } else { None }
    }
}

/// The reason for which an attempt has ended early.
enum Stop {
    /// The node sends no data, but may do so later.
    Stalled,
    Node(Failure),
    Target(io::Error),
    /// The data can't be exported, whichever node sends it.
    Data(Failure),
}

impl From<WalError> for Stop {
    fn from(error: WalError) -> Self {
        Self::Node(Failure::Damaged(backup::explain(&error)))
    }
}

impl From<ExportError> for Stop {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::Damaged(_) => Self::Node(error.into()),
            ExportError::TimedField(_) => Self::Data(error.into()),
        }
    }
}

/// Appends a backup to the target, which errors call `name`. A writer converts it to RDB on the way.
/// The successful attempt is returned too, because [`Attempt::finish`] needs its connection.
pub fn run<'a>(
    runtime: &'a Runtime,
    options: &Options,
    writer: Option<Writer>,
    target: &'a Target,
    name: &Path,
) -> Result<(Part, Attempt<'a>), Failure> {
    let not_written = not_written(name);
    let start = match target.file() {
        Some(mut file) => file.stream_position().map_err(not_written)?,
        None => 0,
    };
    let mut queue: VecDeque<_> =
        options.addr.iter().map(|address| options.client(&[address])).collect();
    let mut patience = options.timeout();
    let mut refusal = None;

    loop {
        let client = queue.pop_front().expect("the failure of the last address ends the loop");
        let address = client.address().to_owned();
        let stall_limit = if queue.is_empty() { None } else { Some(patience) };
        let mut attempt = Attempt::new(runtime, client, writer.clone(), target, stall_limit);

        match attempt.copy() {
            Ok(part) => return Ok((part, attempt)),
            Err(Stop::Target(error)) => return Err(not_written(error)),
            Err(Stop::Data(failure)) => return Err(failure),
            Err(Stop::Stalled) => {
                // Without this, slow nodes could take turns restarting the download for ever.
                if attempt.offset > 0 {
                    patience = patience.saturating_mul(2);
                }
                queue.push_back(attempt.client);
            }
            // Another node can't help: all have the same users, and bytes on standard output can't be
            // taken back.
            Err(Stop::Node(failure)) if is_denial(&failure) || !attempt.can_be_undone() => {
                return Err(failure);
            }
            Err(Stop::Node(failure)) if queue.is_empty() => {
                // An earlier node's refusal says more than the silence of the last one.
                return Err(refusal.filter(|_| failure.is_unreachable()).unwrap_or(failure));
            }
            Err(Stop::Node(failure)) if failure.is_unreachable() => {}
            Err(Stop::Node(failure)) => {
                if options.output == Output::Table {
                    eprintln!("cachecli: warning: {address}: {failure}; trying the next address");
                }
                refusal = Some(failure);
            }
        }

        // An export has the earlier shards before `start`, so only this attempt is cut off.
        if let Some(mut file) = target.file() {
            file.set_len(start).map_err(not_written)?;
            file.seek(SeekFrom::Start(start)).map_err(not_written)?;
        }
    }
}

fn failure_of(error: Error) -> Failure {
    match error {
        // A backup writes nothing, so its outcome is never unknown.
        Error::Unknown(why) => Error::Unreachable(why).into(),
        error => error.into(),
    }
}

/// Whether the login or the permission is missing. All nodes have the same users.
fn is_denial(failure: &Failure) -> bool {
    matches!(failure, Failure::Client(Error::Refused(kind, _)) if kind.denial_word().is_some())
}

/// Reads a backup from one node, and writes the product to the target.
pub struct Attempt<'a> {
    runtime: &'a Runtime,
    client: Client,
    reads: Reads,
    writer: Option<Writer>,
    target: &'a Target,
    /// The time to wait for a chunk; `None` if no other node is left.
    patience: Option<Duration>,
    /// The size of the backup; 0 before the first chunk.
    size_bytes: u64,
    /// The number of bytes that have arrived, and those of them that weren't read yet.
    offset: u64,
    unread: Bytes,
    progress: ProgressBar,
    /// The reason for a failed read.
    stop: Option<Stop>,
}

impl<'a> Attempt<'a> {
    fn new(
        runtime: &'a Runtime,
        client: Client,
        writer: Option<Writer>,
        target: &'a Target,
        patience: Option<Duration>,
    ) -> Self {
        let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {eta} {msg}");
        let progress = ProgressBar::new(1).with_style(style.expect("the template is valid"));
        Self {
            runtime,
            client,
            reads: Reads::default(),
            writer,
            target,
            patience,
            size_bytes: 0,
            offset: 0,
            unread: Bytes::new(),
            progress,
            stop: None,
        }
    }

    fn can_be_undone(&self) -> bool {
        self.offset == 0 || matches!(self.target, Target::File(_))
    }

    /// Copies the backup, and compares its checksums on the way.
    fn copy(&mut self) -> Result<Part, Stop> {
        if !self.client.is_connected() {
            self.step(BackupStep::Begin).map_err(Stop::Node)?;
        }

        let name = format!("the snapshot of {}", self.client.address());
        let copied = self.read_blocks(&name);
        self.progress.finish_and_clear();

        // The reader of the blocks sees a failed download only as an I/O error without a reason.
        match self.stop.take() {
            Some(stop) => Err(stop),
            None => copied,
        }
    }

    /// Checks each block of the backup, and for an export writes it as a part of the RDB file.
    fn read_blocks(&mut self, name: &str) -> Result<Part, Stop> {
        let target = self.target;
        let writer = self.writer.clone();
        let attempt = Shared(Mutex::new(self));
        let mut reader = backup::open(&attempt, name)?;
        let mut export = Export::new(backup::head_of(&reader)?, writer)?;

        while let Some(block) = reader.next_block()? {
            let write = || target.write(&export.push(block)?).map_err(Stop::Target);
            attempt.lock().keep_alive_during(write)?;
        }

        let (writer, shard_state) = export.finish()?;
        Ok(Part::of(&reader, shard_state, writer)?)
    }

    /// Stores a backup, and has the node's metrics count it.
    pub fn finish(
        &mut self,
        store: impl FnOnce() -> Result<(), Failure> + Send,
    ) -> Result<(), Failure> {
        self.keep_alive_during(store)?;
        if let Err(error) = self.step(BackupStep::Finish) {
            eprintln!("cachecli: warning: the node's metrics won't show this backup: {error}");
        }
        Ok(())
    }

    /// Takes a step on the connection that has begun the backup. No other knows it.
    fn step(&mut self, step: BackupStep) -> Result<Reply, Failure> {
        self.runtime.block_on(self.reads.step(&mut self.client, step)).map_err(failure_of)
    }

    /// Reads the empty chunk at the end of the backup again and again while `work` runs. The node
    /// would otherwise close the connection as idle, or end the backup because it makes no
    /// progress.
    fn keep_alive_during<T: Send>(&mut self, work: impl FnOnce() -> T + Send) -> T {
        let (sender, result) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || drop(sender.send(work())));
            loop {
                match result.recv_timeout(KEEP_ALIVE) {
                    // If the backup has ended, the next step says so.
                    Err(RecvTimeoutError::Timeout) => {
                        _ = self.step(BackupStep::Read(self.size_bytes))
                    }
                    result => return result.expect("a panic aborts the process"),
                }
            }
        })
    }

    /// Gets the next chunk, which is empty at the end. That of a backup is written to the target.
    fn fetch(&mut self) -> Result<Bytes, Stop> {
        let asked_at = Instant::now();
        let BackupChunk { size_bytes, bytes } = loop {
            let next = self.runtime.block_on(self.reads.next(&mut self.client, self.offset));
            match next.map_err(failure_of).map_err(Stop::Node)? {
                Some(chunk) => break chunk,
                None => self.progress.set_message("the node takes a snapshot"),
            }
            if self.can_be_undone()
                && self.patience.is_some_and(|limit| asked_at.elapsed() >= limit)
            {
                return Err(Stop::Stalled);
            }
            std::thread::sleep(ASK_AGAIN);
        };

        self.size_bytes = size_bytes;
        if self.writer.is_none() {
            let target = self.target;
            self.keep_alive_during(|| target.write(&bytes)).map_err(Stop::Target)?;
        }
        self.offset += bytes.len() as u64;

        self.progress.set_message("");
        self.progress.set_length(size_bytes);
        self.progress.set_position(self.offset);
        Ok(bytes)
    }
}

impl Read for Attempt<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            match self.fetch() {
                Ok(bytes) => self.unread = bytes,
                Err(stop) => {
                    self.stop = Some(stop);
                    return Err(io::ErrorKind::Other.into());
                }
            }
        }
        (&mut self.unread).reader().read(into)
    }
}

/// An attempt that is the source of a reader, and keeps its connection alive between two reads.
struct Shared<'a, 'b>(Mutex<&'b mut Attempt<'a>>);

impl<'a, 'b> Shared<'a, 'b> {
    fn lock(&self) -> MutexGuard<'_, &'b mut Attempt<'a>> {
        self.0.lock().expect("a panic aborts the process")
    }
}

impl Read for &Shared<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.lock().read(into)
    }
}
