//! The history of a node: the segments and snapshots from which an earlier state can be rebuilt.
//!
//! A *base* is a state from which entries can be applied: a snapshot, or the empty state before entry
//! 1. A state is within reach if there is a base before it, and the log has no gap between the two.
//!
//! ```text
//!  bases    0            S1                 S2         S3
//!  log      |------------+------|    gap    |----------+--------|·····|
//!           first stretch                   second stretch   commit  last
//! ```
//!
//! Compaction leaves the two newest snapshots. With `--history`, it moves the older files into a
//! subfolder, where they stay as long as `retention` says.
//!
//! | file | what |
//! |---|---|
//! | this one | opening the files, and walking through the entries with their times |
//! | `rewind` | rebuilding the state before an index or a time |
//! | `changes` | describing what an entry does, without its values |
//! | `retention` | choosing the files to keep |

pub(crate) mod changes;
pub(crate) mod retention;
mod rewind;

use std::ops::ControlFlow;

pub use super::replay::Replay;
pub use rewind::{Moment, RewindError};

use super::backup::head_of;
use crate::fsm::{Action, Proposal, SnapshotHead, to_wall_ms};
use crate::raft::{ClusterId, Entry, EntryId, Index, Payload};
use crate::wal::past::{End, PastLog, PastSegment, Stretch};
use crate::wal::{DiskFile, Result, SnapshotReader, WalError, segment, snapshot_file};

/// The name of the subfolder in a data directory.
pub const FOLDER: &str = "history";

/// Whether a file of this name is a segment or a snapshot.
pub fn is_part_of_history(name: &str) -> bool {
    segment::number(name).is_some() || snapshot_file::id(name).is_some()
}

/// A snapshot of which only the header was read.
struct Snapshot<F> {
    last: EntryId,
    head: SnapshotHead,
    reader: SnapshotReader<F>,
}

/// An entry of the log, with what is needed to show it.
pub(crate) struct Dated {
    pub index: Index,
    /// The cluster's time when it was proposed, in milliseconds since 1970. An entry without a time
    /// of its own has that of the one before, or 0.
    pub wall_ms: u64,
    /// Whether the directory shows that it is committed.
    pub is_committed: bool,
    /// Its action, if it has a command.
    pub action: Option<Action>,
    /// Whether its writes are separate ones of a pipeline, between which a rewind can stop.
    pub is_bundle: bool,
}

/// The states that one stretch of the log can give.
pub(crate) struct Reach {
    /// The index and the time of its oldest base; `None` if it has none.
    pub base: Option<(Index, u64)>,
    pub first: Index,
    pub last: Index,
    pub commit: Index,
    pub end: End,
}

/// The open files of a data directory and of its subfolder.
pub struct History<F> {
    log: PastLog<F>,
    /// The snapshots, the oldest first.
    snapshots: Vec<Snapshot<F>>,
    /// The files that can't be used, each with the reason.
    pub unusable: Vec<String>,
}

impl<F: DiskFile> History<F> {
    /// Reads the open files of a node of this cluster. Each comes with its path.
    pub fn of_files(cluster: ClusterId, files: Vec<(String, F)>) -> Result<Self> {
        let mut segments = Vec::new();
        let mut snapshots = Vec::new();
        let mut unusable = Vec::new();
        for (path, file) in files {
            let name = path.rsplit('/').next().unwrap_or_default();
            if segment::number(name).is_some() {
                match open_segment(cluster, file, &path) {
                    Ok(segment) => segments.push(segment),
                    Err(error) => unusable.push(explain(&error)),
                }
            } else {
                match open_snapshot(cluster, file, &path) {
                    Ok(snapshot) => snapshots.push(snapshot),
                    Err(error) => unusable.push(explain(&error)),
                }
            }
        }

        snapshots.sort_by_key(|snapshot| snapshot.last.index);
        let ids = Vec::from_iter(snapshots.iter().map(|snapshot| snapshot.last));
        Ok(Self { log: PastLog::scan(segments, &ids)?, snapshots, unusable })
    }

    /// The snapshots that a stretch continues, the oldest first.
    fn snapshots_of<'a>(&'a self, stretch: &'a Stretch) -> impl Iterator<Item = &'a Snapshot<F>> {
        self.snapshots.iter().filter(|snapshot| stretch.continues(snapshot.last))
    }

    /// Describes the stretches that have an entry or a snapshot, the oldest first.
    pub(crate) fn reaches(&self) -> Vec<Reach> {
        let mut reaches = Vec::new();
        for stretch in &self.log.stretches {
            let oldest = self.snapshots_of(stretch).next();
            if oldest.is_none() && stretch.first() > stretch.last {
                continue;
            }

            let base = if stretch.continues(EntryId::ZERO) {
                Some((Index(0), 0))
            } else {
                oldest.map(|snapshot| (snapshot.last.index, snapshot.head.written_ms()))
            };
            reaches.push(Reach {
                base,
                first: stretch.first(),
                last: stretch.last,
                commit: stretch.commit,
                end: stretch.end.clone(),
            });
        }
        reaches
    }

    /// Calls `see` for all entries in their order, until it breaks.
    pub(crate) fn walk<T>(
        &self,
        mut see: impl FnMut(Dated) -> ControlFlow<T>,
    ) -> Result<Option<T>> {
        for stretch in &self.log.stretches {
            // Before its oldest snapshot, the offset of a stretch is known only from an entry.
            let oldest = self.snapshots_of(stretch).next().filter(|_| stretch.first() > Index(1));
            let offset_ms = oldest.map_or(0, |snapshot| snapshot.head.wall_offset_ms());
            let mut clock = Clock { log_time_ms: 0, offset_ms };

            let see_entry = |entry| see(clock.date(entry, stretch.commit));
            if let Some(result) = self.log.walk(stretch, stretch.first(), see_entry)? {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }
}

/// Follows the time through the entries, as the state machine does.
struct Clock {
    log_time_ms: u64,
    offset_ms: i64,
}

impl Clock {
    fn date(&mut self, entry: Entry, commit: Index) -> Dated {
        let index = entry.id.index;
        let is_bundle = is_bundle(&entry);
        let proposal = proposal_of(entry);
        if let Some(Proposal { stamp_ms, action }) = &proposal {
            self.log_time_ms = self.log_time_ms.max(*stamp_ms);
            if let Action::SetWallOffset(offset_ms) = action {
                self.offset_ms = *offset_ms;
            }
        }

        Dated {
            index,
            wall_ms: to_wall_ms(self.log_time_ms, self.offset_ms),
            is_committed: index <= commit,
            action: proposal.map(|proposal| proposal.action),
            is_bundle,
        }
    }
}

/// The proposal in an entry, if the entry has a command that can be decoded.
fn proposal_of(entry: Entry) -> Option<Proposal> {
    match entry.payload {
        Payload::Command(command) => Proposal::decode(command).ok(),
        _ => None,
    }
}

fn is_bundle(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Command(command) if Proposal::is_bundle(command))
}

fn check_cluster(ours: ClusterId, found: ClusterId, path: &str) -> Result<()> {
    if found == ours {
        return Ok(());
    }
    Err(WalError::Foreign { file: path.to_owned(), what: format!("belongs to cluster {found}") })
}

fn open_segment<F: DiskFile>(cluster: ClusterId, file: F, path: &str) -> Result<PastSegment<F>> {
    let segment = PastSegment::open(file, path.to_owned())?;
    check_cluster(cluster, segment.header.cluster, path)?;
    Ok(segment)
}

fn open_snapshot<F: DiskFile>(cluster: ClusterId, file: F, path: &str) -> Result<Snapshot<F>> {
    let reader = SnapshotReader::of_file(file, path.to_owned())?;
    check_cluster(cluster, reader.cluster(), path)?;
    Ok(Snapshot { last: reader.meta().last, head: head_of(&reader)?, reader })
}

/// Describes an error for the operator. The usual messages would advise to rebuild or restart a
/// node.
pub(crate) fn explain(error: &WalError) -> String {
    match error {
        WalError::Damaged { file, offset, what, .. } => {
            format!("{file} is damaged at byte {offset}: {what}")
        }
        WalError::Full { file } => format!("{file}: the disk is full; free space, and try again"),
        other => other.to_string(),
    }
}
