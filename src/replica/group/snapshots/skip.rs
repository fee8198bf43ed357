//! Decides when a follower skips its backlog by a snapshot.
//!
//! A follower may have all entries, but apply them too slowly. Once one has waited for as long as a
//! snapshot would take, the follower requests a snapshot that covers it. Otherwise it could fall
//! behind by hours with a few megabytes of entries, and its next start would take as long.
//!
//! Only a node that is far behind its leader takes over that snapshot. If the leader shares the
//! backlog, little is gained, and all followers would be loading at once.
//!
//! The follower keeps its log. A former leader first applies the writes that its clients wait for,
//! because the snapshot would hide their results.

use std::time::Duration;

use super::replay::loading_time;
use super::wanted::Wish;
use crate::raft::Time;
use crate::replica::group::core::Core;
use crate::replica::group::members::lag::Lag;

/// A follower skips its backlog if an entry has waited this long, plus the time of a snapshot.
const SKIP_AFTER: Duration = Duration::from_secs(5);

/// A snapshot is written, sent, checked and loaded. Each step takes about as long as the last.
const STEPS_OF_TRANSFER: u32 = 4;

/// The wish of a follower that serves, while no snapshot is being received.
pub fn wish(core: &Core, now: Time, lag: &Lag) -> Option<Wish> {
    let (since, waited) = lag.overdue(core, now)?;
    let follows = core.raft.leader().is_some() && !core.leads && !core.raft.is_loading();
    let is_quicker = waited >= SKIP_AFTER + loading_time(&core.fsm) * STEPS_OF_TRANSFER;
    // A former leader has writes of its own clients in the backlog. A snapshot would hide their
    // results, and with them the elements that they pop.
    let has_pending_writes = core.proposals.writes.has_own();
    if !is_quicker || !follows || has_pending_writes || since <= core.applied.index {
        return None;
    }

    is_worthwhile(lag).then_some(Wish::Skip(since))
}

/// Whether this node is still far from having caught up by itself.
pub fn is_worthwhile(lag: &Lag) -> bool {
    lag.is_behind_leader()
}
