//! The state of an import, and the grace period by which keys outlive their expiry times during
//! one.
//!
//! `fsm/execution/import.rs` has the reason and the rules.

use super::Store;
use crate::request::Key;
use crate::types::base::key::HIDDEN;
use crate::types::hidden::import::{ImportMarker, KEY, Mode, follows};

/// The grace period is a year. A part of the log's format.
const GRACE_MS: u64 = 365 * 24 * 60 * 60 * 1000;

impl Store {
    pub(in crate::fsm) fn import(&self) -> ImportMarker<'_> {
        let item = self.find(&Key { db: HIDDEN, name: KEY.into() });
        item.map(|item| ImportMarker::decode(item.value())).unwrap_or_default()
    }

    /// Sets the grace period after a key of the hidden database has changed.
    #[cold]
    pub(super) fn update_grace(&mut self, name: &[u8]) {
        if name != KEY.as_bytes() {
            return;
        }

        let ImportMarker { position, failures } = self.import();
        let mode = Mode::of(position);
        self.grace_ms = if follows(position) { GRACE_MS } else { 0 };

        // The end of an import removes its count of failures.
        let has_ended = self.import_mode.is_some() && mode.is_none();
        self.whole_imports += u64::from(has_ended && !self.has_import_failures);
        self.has_import_failures = failures > 0;
        self.import_mode = mode;
    }
}
