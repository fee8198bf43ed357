//! Reads an RDB file or a backup, either of which may be compressed with gzip.
//!
//! A backup is turned into an RDB file while it is read, as `export` does. So both go the same way.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use indicatif::ProgressBar;
use raftcache::fsm::snapshot::Export;
use raftcache::replica::storage::backup::{self, Backup};
use raftcache::request::call::export::{Dialect, Writer};
use raftcache::request::call::rdb::{Converter, Key, Partial, Product, Record};
use raftcache::request::shards::ShardState;
use xxhash_rust::xxh3::xxh3_64;

use super::selection::Share;
use crate::commands::Failure;

/// The first bytes of a backup.
const BACKUP_MAGIC: &[u8] = b"RAFTSNAP";

/// The number of bytes by which files are told apart. They include the log index of a backup, and
/// the time at which Redis has saved an RDB file.
const START_BYTES: u64 = 1024;

/// The advice for an append-only file.
pub const LOAD_IN_REDIS: &str =
    "start a Redis with `appendonly yes` on that file, and import that server";

/// An append-only file begins with a command, or with a timestamp. Its manifest names files.
const APPEND_ONLY_STARTS: [&[u8]; 3] = [b"*", b"#TS:", b"file "];

/// A file whose kind is known.
pub struct Opened {
    input: Box<dyn BufRead + Send>,
    pub is_backup: bool,
    /// The hash of its first [`START_BYTES`].
    pub start_hash: u64,
}

/// What the end of a file has shown.
#[derive(Default)]
pub struct Ending {
    /// The shard's place in its cluster, if this is the backup of a shard.
    pub shard_state: Option<ShardState>,
    /// The number of bytes behind an RDB file, such as the commands of an append-only file.
    pub further_bytes: u64,
}

impl Opened {
    pub fn new(file: impl Read + Send + 'static) -> io::Result<Self> {
        let mut file = BufReader::with_capacity(64 << 10, file);
        let mut file: Box<dyn BufRead + Send> = match file.fill_buf()? {
            [0x1f, ..] => Box::new(BufReader::new(MultiGzDecoder::new(file))),
            _ => Box::new(file),
        };

        let mut start = Vec::new();
        file.by_ref().take(START_BYTES).read_to_end(&mut start)?;
        if APPEND_ONLY_STARTS.iter().any(|first| start.starts_with(first)) {
            return Err(io::Error::other(format!(
                "it is an append-only file or holds commands: {LOAD_IN_REDIS}, or send the commands \
                 with `redis-cli --pipe`"
            )));
        }

        let is_backup = start.starts_with(BACKUP_MAGIC);
        let start_hash = xxh3_64(&start);
        Ok(Self { input: Box::new(Cursor::new(start).chain(file)), is_backup, start_hash })
    }

    /// Reads the whole file.
    pub fn read(mut self, converter: &mut Converter) -> io::Result<Ending> {
        if self.is_backup {
            return read_backup(self.input, converter);
        }

        converter.file(&mut self.input).map_err(io::Error::other)?;
        // `redis-cli --rdb -` leaves the 40 bytes that mark the end of a transfer.
        let further_bytes = io::copy(&mut self.input, &mut io::sink())?;
        Ok(Ending {
            shard_state: None,
            further_bytes: if further_bytes == 40 { 0 } else { further_bytes },
        })
    }
}

/// Feeds a backup to the converter, by exporting it as an RDB file while it is read.
fn read_backup(input: impl Read + Send, converter: &mut Converter) -> io::Result<Ending> {
    let damaged = |error| io::Error::other(backup::explain(&error));
    let backup = backup::open(input, "it").map_err(damaged)?;
    let head = backup::head_of(&backup).map_err(damaged)?;
    let export = Export::new(head, Some(Writer::new(Dialect::Redis))).map_err(explain)?;
    let mut rdb = BackupAsRdb {
        backup,
        export: Some(export),
        bytes: Cursor::default(),
        shard_state: None,
        has_unfinished_import: false,
        expired_keys: 0,
        failure: None,
    };

    let converted = converter.file(&mut rdb);
    // An error of the backup comes first. The converter sees only an RDB file that ends early, and
    // would name an offset in that file, which the user doesn't have.
    if let Some(failure) = rdb.failure {
        return Err(failure);
    }
    converted.map_err(io::Error::other)?;

    // The RDB file shows neither the expired keys nor an unfinished import, so they are added here.
    let mut take = |record| (converter.take)(record).map_err(|error| io::Error::other(error.0));
    for _ in 0..rdb.expired_keys {
        take(Record::Expired)?;
    }
    if rdb.has_unfinished_import {
        take(Record::Partial(Partial::UnfinishedImport))?;
    }
    // A cluster that never had a map of shards has all slots.
    let shard_state = rdb.shard_state.filter(|shard_state| shard_state.map.revision > 0);
    Ok(Ending { shard_state, further_bytes: 0 })
}

fn explain(error: impl Into<Failure>) -> io::Error {
    io::Error::other(error.into().to_string())
}

/// A backup that reads as an RDB file.
struct BackupAsRdb<R> {
    backup: Backup<R>,
    /// `None` after the last block.
    export: Option<Export>,
    bytes: Cursor<Vec<u8>>,
    shard_state: Option<ShardState>,
    has_unfinished_import: bool,
    /// The keys that had expired when the backup was taken. The RDB file lacks them.
    expired_keys: u64,
    failure: Option<io::Error>,
}

impl<R: Read + Send> BackupAsRdb<R> {
    /// Converts the next block, or makes the end of the file.
    fn next_bytes(&mut self, mut export: Export) -> io::Result<Vec<u8>> {
        let block = self.backup.next_block();
        let Some(block) = block.map_err(|error| io::Error::other(backup::explain(&error)))? else {
            self.has_unfinished_import = export.has_unfinished_import();
            let (writer, shard_state) = export.finish().map_err(explain)?;
            self.shard_state = shard_state;
            let (bytes, counts) = writer.expect("the export was begun with one").finish();
            self.expired_keys = counts.expired;
            return Ok(bytes);
        };

        let bytes = export.push(block).map_err(explain)?;
        self.export = Some(export);
        Ok(bytes)
    }
}

impl<R: Read + Send> Read for BackupAsRdb<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.bytes.fill_buf()?.is_empty()
            && let Some(export) = self.export.take()
        {
            match self.next_bytes(export) {
                Ok(bytes) => self.bytes = Cursor::new(bytes),
                Err(error) => self.failure = Some(error),
            }
        }
        self.bytes.read(into)
    }
}

/// A file that was read once without writing anything.
pub struct Checked {
    pub path: PathBuf,
    pub is_backup: bool,
    /// The hash of its first [`START_BYTES`].
    pub start_hash: u64,
    /// The databases that have keys.
    pub used_dbs: BTreeSet<u64>,
    pub partial: Option<Partial>,
    pub ending: Ending,
}

impl Checked {
    pub fn new(path: PathBuf, progress: &ProgressBar) -> io::Result<Self> {
        let opened = open(&path, progress)?;

        // This pass selects no key, and only notes the database of each.
        let used_dbs = RefCell::new(BTreeSet::new());
        let mut partial = None;
        let selects = &|key: &Key| {
            used_dbs.borrow_mut().insert(key.db);
            false
        };
        let take = &mut |record: Record| {
            if let Record::Partial(found) = record {
                partial = Some(found);
            }
            Ok(())
        };

        let Opened { is_backup, start_hash, .. } = opened;
        let ending = opened.read(&mut Converter { product: Product::Additions, selects, take })?;
        Ok(Self { path, is_backup, start_hash, used_dbs: used_dbs.into_inner(), partial, ending })
    }
}

impl Ending {
    /// The share of a cluster's data that the file has. A shard may also store a part of the slots
    /// that are on their way to it.
    pub fn share(&self) -> Share {
        let of_shard =
            |own: &ShardState| Share { slots: own.slots.clone(), is_first: own.is_first() };
        self.shard_state.as_ref().map_or_else(Share::whole, of_shard)
    }
}

/// Opens a file, and shows how much of it is read.
pub fn open(path: &Path, progress: &ProgressBar) -> io::Result<Opened> {
    let file = File::open(path)?;
    progress.reset();
    progress.set_length(file.metadata()?.len());
    Opened::new(progress.wrap_read(file))
}

/// Whether a file exists and begins like a backup.
pub fn is_backup(path: &Path) -> bool {
    File::open(path).and_then(Opened::new).is_ok_and(|file| file.is_backup)
}

/// The backups in a directory.
pub fn backups_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    if paths.iter().any(|path| path.extension().is_some_and(|extension| extension == "manifest")) {
        return Err(io::Error::other(format!("it holds an append-only file: {LOAD_IN_REDIS}")));
    }

    paths.retain(|path| path.extension().is_some_and(|extension| extension == "backup"));
    paths.sort();
    if paths.is_empty() { Err(io::Error::other("it has no file NAME.backup")) } else { Ok(paths) }
}
