//! What the group wants in the file with this node's keys.

use super::key_ring::{KeyChange, KeyRing, Stamp};

/// The wanted content of the key file. The caller writes the file with its present ring and these
/// changes, until that succeeds or a later update replaces this one. It reports a new ring with
/// [`KeyReport::Stored`](super::key_holders::KeyReport::Stored).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyFileUpdate {
    pub(super) change: Option<RingChange>,
    /// `None` while the node isn't up to date. The file then keeps what it has.
    pub(super) for_rebuild: Option<RebuildRecord>,
}

/// A leader's decision to change its ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RingChange {
    pub change: KeyChange,
    pub term: u64,
    /// The stamp of the ring for which it was decided.
    pub stamp: Stamp,
}

/// What a rebuilt node has to know before it has a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RebuildRecord {
    /// The client addresses of the other members.
    pub addresses: Vec<String>,
    pub has_authentication: bool,
}

impl KeyFileUpdate {
    /// The client addresses of the other members, if the group knows them.
    pub(crate) fn addresses(&self) -> Option<&[String]> {
        self.for_rebuild.as_ref().map(|record| &record.addresses[..])
    }

    /// Updates a ring, and returns the leader's change if it has made one.
    pub fn apply_to(
        &self,
        ring: &mut KeyRing,
        random_key: impl FnOnce() -> [u8; 32],
    ) -> Option<KeyChange> {
        if let Some(record) = &self.for_rebuild {
            ring.is_closed = record.has_authentication;
        }

        // The ring may have changed while this update waited for an earlier write.
        let RingChange { change, term, .. } =
            self.change.filter(|change| change.stamp == ring.stamp)?;
        ring.change(change, term, random_key());
        Some(change)
    }
}
