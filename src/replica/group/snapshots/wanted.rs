//! The snapshot that this node wants from its leader, although its log needs none.
//!
//! | reason | decided in | the wish lasts |
//! |---|---|---|
//! | Its state is wrong | `integrity/state_check.rs` | until the state is replaced |
//! | A past state doesn't fit on this read replica | `outgrown.rs` | the same, unless the present one doesn't fit either |
//! | It applies entries too slowly | `skip.rs` | while that is so |

use std::time::Duration;

use super::jobs::SnapshotMessage;
use crate::raft::{Index, NodeId, Raft, Time};
use crate::replica::group::messages::PeerMessage;

/// The time between two requests for a snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// What a wanted snapshot is for. Each variant has the index that it has to cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// It replaces a state from which this node doesn't serve.
    Replace(Index),
    /// It spares this node its backlog.
    Skip(Index),
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct WantedSnapshot {
    pub wish: Option<Wish>,
    /// The time from which this node may ask again.
    request_at: Time,
}

impl WantedSnapshot {
    pub fn replaces_state(&self) -> bool {
        matches!(self.wish, Some(Wish::Replace(_)))
    }

    pub fn skips_backlog(&self) -> bool {
        matches!(self.wish, Some(Wish::Skip(_)))
    }

    /// The lowest index of a snapshot that this node would take over.
    pub fn since(&self, applied: Index) -> Option<Index> {
        match self.wish? {
            Wish::Replace(since) => Some(since.max(applied)),
            Wish::Skip(since) => Some(since),
        }
    }

    /// Returns the request for the leader, if one is due.
    pub fn take_request(&mut self, raft: &Raft, now: Time) -> Option<(NodeId, PeerMessage)> {
        let (Wish::Replace(since) | Wish::Skip(since)) = self.wish?;
        let leader = raft.leader().filter(|&leader| leader != raft.id())?;
        if now < self.request_at {
            return None;
        }

        self.request_at = now + REQUEST_INTERVAL;
        let since = since.max(raft.applied().index);
        Some((leader, PeerMessage::Snapshot(SnapshotMessage::RequestSnapshot { since })))
    }
}
