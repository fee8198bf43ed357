//! Turns the pieces of a snapshot into an RDB file, and checks them against the head on the way.

use bytes::Bytes;

use super::{Check, RestoreError, SnapshotHead};
use crate::request::Key;
use crate::request::call::export::{Counts, Dialect, Writer};

/// Why a snapshot can't be exported.
#[derive(Debug)]
pub enum ExportError {
    /// The snapshot is damaged.
    Damaged(RestoreError),
    /// A field of this hash has a deadline, which the dialect can't store.
    TimedField(Key),
}

/// Converts a snapshot. It keeps only the collections whose pieces haven't all arrived.
#[derive(Debug)]
pub struct Export {
    check: Check,
    writer: Writer,
}

impl Export {
    /// Begins with the head.
    pub fn new(head: SnapshotHead, dialect: Dialect) -> Self {
        let writer = Writer::new(dialect, head.log_time_ms, head.wall_offset_ms);
        Self { check: Check::with_trees(head), writer }
    }

    /// Returns the next bytes of the file, with the keys that this piece completes.
    pub fn push(&mut self, piece: Bytes) -> Result<Vec<u8>, ExportError> {
        let mut refused = None;
        let checked = self.check.push_and_see(piece, |db, item| {
            if refused.is_none() && self.writer.add(db, item.name(), &item.object()).is_err() {
                refused = Some(Key { db, name: Bytes::copy_from_slice(item.name()) });
            }
        });
        checked.map_err(ExportError::Damaged)?;
        refused.map_or_else(|| Ok(self.writer.take()), |key| Err(ExportError::TimedField(key)))
    }

    /// Returns the last bytes of the file, if no key of the snapshot is missing or differs.
    pub fn finish(self) -> Result<(Vec<u8>, Counts), ExportError> {
        self.check.finish().map_err(ExportError::Damaged)?;
        Ok(self.writer.finish())
    }
}
