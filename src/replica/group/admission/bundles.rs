//! Decides whether small writes of a pipeline may stay together as one bundle.
//!
//! A bundle is refused or applied as a whole, but each of its writes has to get the outcome that it
//! would have alone. So a node splits a bundle of its own clients if the outcomes might differ. It
//! does that while the bundle is in its queue, where it has had no effect.
//!
//! The leader can't split a forwarded bundle, because the follower expects one entry and one reply.
//! So a bundle is forwarded only if none of its writes can be refused for its memory or its slot,
//! and if this node's disk isn't full, as the leader's would then probably be.

use super::memory::MemoryDecision;
use crate::raft::NodeId;
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{NotTaken, PendingRequest, StageResult, batch_of};
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, ErrorKind, Reply};

/// With less room for keys, eviction may fail to make room for several small writes at once.
const LEAST_EVICTABLE_BYTES: u64 = 8 << 20;

impl Group {
    /// Whether this node leads, and a bundle of its own clients has a chance to stay whole.
    pub(crate) fn may_append_bundle(&self) -> bool {
        self.core.leads && are_slots_settled(&self.core)
    }

    /// Whether the same holds for a bundle of scripts. With shards, each script has a slot of its own.
    /// Near the memory limit, one script may cross it, and the next one has to see that.
    pub(crate) fn may_bundle_scripts(&self, now: Now) -> bool {
        self.may_append_bundle()
            && !self.core.fsm.is_sharded()
            && has_memory_for_small_writes(&self.core)
            && now.time >= self.speculation.bundles_paused_until
    }

    /// Whether any leader could take a bundle whole.
    pub(crate) fn may_forward_bundle(&self, ticket: Ticket) -> bool {
        let has_room = self.core.raft.has_room() && has_memory_for_small_writes(&self.core);
        has_room && !ticket.is_numbered_by_shards()
    }

    /// Checks that a bundle of an own client can go to the node that executes it.
    pub(super) fn check_bundle(
        &mut self,
        pending: &PendingRequest,
        executor: NodeId,
    ) -> StageResult {
        let is_executor = executor == self.core.raft.id();
        let stays_whole = if batch_of(&pending.request).is_some_and(Batch::has_script) {
            is_executor && will_serve_slots(&self.core, pending) && !self.core.fsm.is_sharded()
        } else if is_executor {
            will_serve_slots(&self.core, pending)
        } else {
            self.may_forward_bundle(pending.ticket)
        };
        if stays_whole {
            return Ok(());
        }

        // The first script gets the bundle's ticket, and must not continue the bundle's run.
        if self.is_running(pending.ticket) {
            self.speculation.abandon(&mut self.core);
        }
        Err(NotTaken::Split)
    }
}

/// Checks that the verdict on a bundle would also be that on each of its writes.
pub(super) fn check_verdict(core: &Core, now: Now, verdict: MemoryDecision) -> StageResult {
    // Full disks still take the deletes among them.
    if !core.raft.majority_has_room(now.time) {
        return Err(NotTaken::Split);
    }

    match verdict {
        MemoryDecision::Admit | MemoryDecision::WaitForWork => Ok(()),
        MemoryDecision::WaitForMemory if has_memory_for_small_writes(core) => Ok(()),
        MemoryDecision::WaitForMemory
        | MemoryDecision::WaitForRelief
        | MemoryDecision::DryRun
        | MemoryDecision::Refuse => Err(NotTaken::Split),
    }
}

/// The reply to a forwarded bundle that would get OOM. Its node then forwards single writes for a while.
pub(crate) const BUNDLE_TOO_LARGE: &str = "the leader is low on memory, not applied: try again";

/// Replaces OOM in the reply to a forwarded bundle, because some of its writes might pass alone.
pub(super) fn soften_oom(pending: &PendingRequest, reply: &mut Reply) {
    if matches!(reply, Reply::Error(ErrorKind::OutOfMemory, _)) && pending.auth.calls.is_bundle() {
        *reply = Reply::Error(ErrorKind::Busy, BUNDLE_TOO_LARGE.to_owned());
    }
}

/// Whether no small write will be refused for lack of memory, whatever is pending. That is so far
/// below the limit, and in a cache that can evict any key.
fn has_memory_for_small_writes(core: &Core) -> bool {
    let Core { fsm, config, capacity, .. } = core;
    let can_always_evict = capacity.allows_eviction(fsm)
        && !capacity.limit.eviction.is_volatile()
        && fsm.sessions_bytes() + LEAST_EVICTABLE_BYTES <= capacity.limit_in_force_bytes();
    if can_always_evict {
        return true;
    }

    // A follower doesn't know its leader's limit, which may be lowered once the margin is reached.
    let room_bytes = 2 * config.max_pending_bytes as u64;
    capacity.pressure.free_bytes >= capacity.pressure.margin_bytes() + room_bytes
        && fsm.fits(room_bytes, 0, capacity.limit_in_force_bytes())
}

/// Whether this shard will serve all slots of a bundle when the next entry is applied.
///
/// Otherwise one slot would make the entry refuse the writes on all others. Those couldn't be
/// repeated, because later writes of their keys may be in the log by then.
fn will_serve_slots(core: &Core, pending: &PendingRequest) -> bool {
    let is_refused = batch_of(&pending.request).is_some_and(|batch| core.fsm.refuses(batch));
    are_slots_settled(core) && !is_refused
}

/// Whether no slot is moving, and no unapplied entry can change the slots that this shard serves.
fn are_slots_settled(core: &Core) -> bool {
    let has_unapplied_change =
        core.applied.term < core.raft.term() || core.applied < core.proposals.last_slot_change;
    !has_unapplied_change && core.fsm.shard_state().is_none_or(|own| own.map.open_move().is_none())
}
