//! Decides when a follower skips its backlog by a snapshot.
//!
//! A follower may have all entries, but apply them too slowly. Once one has waited for as long as a
//! snapshot would take, the follower requests a snapshot that covers it. Otherwise it could fall
//! behind by hours with a few megabytes of entries, and its next start would take as long.
//!
//! Only a node that is far behind its leader takes over that snapshot. If the leader shares the
//! backlog, little is gained, and all followers would be loading at once. Before format 4 a node may
//! not know that yet, so it asks anyway, and the offer tells it how far the leader is.
//!
//! The follower keeps its log. A former leader first applies the writes that its clients wait for,
//! because the snapshot would hide their results.

use std::time::Duration;

use super::jobs::SnapshotMessage;
use super::replay::loading_time;
use crate::format::Feature;
use crate::group::core::Core;
use crate::group::members::lag::Lag;
use crate::group::messages::PeerMessage;
use crate::raft::{Index, Time};

/// A follower skips its backlog if an entry has waited this long, plus the time of a snapshot.
const SKIP_AFTER: Duration = Duration::from_secs(5);

/// A snapshot is written, sent, checked and loaded. Each step takes about as long as the last.
const STEPS_OF_TRANSFER: u32 = 4;

/// The time between two requests for a snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// A follower's wish to skip its backlog.
#[derive(Debug, Default)]
pub struct Skip {
    /// The index that a snapshot has to cover; `None` if this node wants none.
    pub target: Option<Index>,
    /// The time from which it may request a snapshot again.
    request_at: Time,
}

impl Skip {
    /// Keeps the wish during a transfer, unless this node has nearly caught up by itself.
    pub fn continue_transfer(&mut self, lag: &Lag) {
        self.target.take_if(|_| !lag.is_behind_leader());
    }

    /// Decides again while no snapshot is being received, and requests one if that is due.
    pub fn advance(&mut self, core: &mut Core, now: Time, lag: &Lag, may_request: bool) {
        self.target = None;
        let Some((since, waited)) = lag.overdue(core, now) else { return };
        let Some(leader) = core.raft.leader().filter(|_| !core.leads) else { return };
        let is_quicker = waited >= SKIP_AFTER + loading_time(&core.fsm) * STEPS_OF_TRANSFER;
        // A former leader has writes of its own clients in the backlog. A snapshot would hide their
        // results, and with them the elements that they pop.
        let has_pending_writes = core.writes.has_own();
        if !is_quicker
            || has_pending_writes
            || since <= core.applied.index
            || core.raft.is_loading()
        {
            return;
        }
        let is_behind = lag.is_behind_leader();
        self.target = is_behind.then_some(since);
        let asks = is_behind || !core.fsm.format().has(Feature::AppliedReports);
        if asks && may_request && now >= self.request_at {
            self.request_at = now + REQUEST_INTERVAL;
            core.send(leader, PeerMessage::Snapshot(SnapshotMessage::RequestSnapshot { since }));
        }
    }
}
