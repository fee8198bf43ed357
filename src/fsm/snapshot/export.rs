//! Turns the pieces of a snapshot into an RDB file, and checks them against the head on the way.

use bytes::Bytes;

use super::{Check, RestoreError, SnapshotHead};
use crate::request::Key;
use crate::request::shards::ShardState;
use crate::types::Object;
use crate::types::base::key::HIDDEN;
use crate::types::hidden::functions;
use crate::types::hidden::import::{self, ImportMarker, Mode};
use crate::types::rdb::export::Writer;

/// Why a snapshot can't be exported.
#[derive(Debug)]
pub enum ExportError {
    /// The snapshot is damaged.
    Damaged(RestoreError),
    /// A field of this hash has an expiry time, which the dialect can't store.
    TimedField(Key),
}

/// Converts a snapshot. It keeps only the collections whose pieces haven't all arrived.
#[derive(Debug)]
pub struct Export {
    check: Check,
    writer: Option<Writer>,
    shard_state: Option<Bytes>,
    /// The functions. They come last, because only those of the first shard count.
    libraries: Option<Object>,
    has_unfinished_import: bool,
}

impl Export {
    /// Begins with the head, and with a file that may have the keys of other shards. Without a file,
    /// this only checks the snapshot and finds its shard state.
    pub fn new(head: SnapshotHead, writer: Option<Writer>) -> Result<Self, ExportError> {
        let writer = writer.map(|writer| writer.at(head.log_time_ms, head.wall_offset_ms));
        let check = match writer {
            Some(_) => Check::with_trees(head),
            None => Check::new(head.encoded().into()).map_err(ExportError::Damaged)?,
        };
        Ok(Self { check, writer, shard_state: None, libraries: None, has_unfinished_import: false })
    }

    /// Returns the next bytes of the file, with the keys that this piece completes.
    pub fn push(&mut self, piece: Bytes) -> Result<Vec<u8>, ExportError> {
        let mut refused = None;
        let checked = self.check.push_and_see(piece, |db, item| {
            let is_hidden = |name: &str| db == HIDDEN && item.name() == name.as_bytes();
            if is_hidden(ShardState::KEY) {
                self.shard_state = Some(item.value_bytes());
            }
            if is_hidden(import::KEY) {
                let mode = Mode::of(ImportMarker::decode(item.value()).position);
                self.has_unfinished_import = mode.is_some_and(|mode| mode != Mode::Merge);
            }

            let Some(writer) = &mut self.writer else { return };
            if is_hidden(functions::HIDDEN[0]) {
                self.libraries = Some(item.object());
            } else if refused.is_none() {
                let added = writer.add(db, item.name(), &item.object());
                if added.is_err() {
                    refused = Some(Key { db, name: Bytes::copy_from_slice(item.name()) });
                }
            }
        });
        checked.map_err(ExportError::Damaged)?;

        let bytes = self.writer.as_mut().map(Writer::take).unwrap_or_default();
        match refused {
            Some(key) => Err(ExportError::TimedField(key)),
            None => Ok(bytes),
        }
    }

    /// Whether the pieces so far show that another server's data had only partly arrived.
    pub fn has_unfinished_import(&self) -> bool {
        self.has_unfinished_import
    }

    /// Returns the unfinished file and the shard state, if no key is missing or differs.
    pub fn finish(mut self) -> Result<(Option<Writer>, Option<ShardState>), ExportError> {
        self.check.finish().map_err(ExportError::Damaged)?;
        let shard_state = self.shard_state.map(ShardState::from_stored).transpose();
        let shard_state = shard_state.map_err(|error| ExportError::Damaged(error.into()))?;

        if let (Some(writer), Some(libraries)) = (&mut self.writer, &self.libraries)
            && shard_state.as_ref().is_none_or(ShardState::is_first)
        {
            writer
                .add(HIDDEN, functions::HIDDEN[0].as_bytes(), libraries)
                .expect("it is not a hash");
        }
        Ok((self.writer, shard_state))
    }
}
