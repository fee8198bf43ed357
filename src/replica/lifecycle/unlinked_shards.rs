//! Notices the calls of shards that aren't linked with this node's cluster.
//!
//! A shard opens tunnels only to the addresses in its map. So such a caller expects another cluster
//! here, and may serve slots that this one serves too. A shard that is younger than the backup from
//! which all others were restored shows in no other way. `cachecli shards relink` reads the warnings.
//!
//! A removed shard calls too, while it passes through its old maps after a restart. It can't wait for
//! the end of its log, because only early calls keep a first shard that has lost its disks from
//! serving. So the called node ignores the shards that it has seen leave.

use std::collections::{BTreeMap, VecDeque};

use super::decision::HOLD_FOR;
use crate::raft::{ClusterId, Time};
use crate::request::shards::{MAX_SHARDS, ShardId, ShardState, Stage};
use crate::request::warnings::{self, Warning};

/// The last call of a shard.
#[derive(Debug)]
struct ShardCall {
    /// The client address of the node that has made it.
    address: String,
    /// The time until which it counts.
    counts_until: Time,
}

/// The unlinked shards that have called this node recently.
#[derive(Debug, Default)]
pub struct UnlinkedShards {
    /// The last calls of at most [`MAX_SHARDS`] shards.
    calls: BTreeMap<ShardId, ShardCall>,
    /// The last [`MAX_SHARDS`] shards that have given all their slots away to leave, the oldest first.
    removed: VecDeque<ShardId>,
}

/// The shards that a cluster is linked with.
#[derive(Debug, Clone, Copy)]
pub struct Links<'a> {
    /// The present id of the cluster.
    pub cluster: ShardId,
    pub shard_state: &'a ShardState,
}

impl Links<'_> {
    /// A restored cluster has the map of its original, and is linked with none of those shards.
    fn include(self, shard: ShardId) -> bool {
        let map = &self.shard_state.map;
        map.get(self.cluster).is_some() && map.get(shard).is_some()
    }
}

impl UnlinkedShards {
    /// Notes that a node of the shard `caller` opens a tunnel.
    pub fn note(&mut self, now: Time, links: Links, caller: ShardId, address: String) {
        self.calls.retain(|_, call| now < call.counts_until);

        let has_room = self.calls.len() < MAX_SHARDS || self.calls.contains_key(&caller);
        if has_room && !links.include(caller) && !self.removed.contains(&caller) {
            self.calls.insert(caller, ShardCall { address, counts_until: now + HOLD_FOR });
        }
    }

    /// Forgets the callers that a new map has linked. They may have had that map a moment sooner, and
    /// their calls mustn't count again if a later map drops them. Also notes the shards that leave.
    pub fn on_map(&mut self, links: Links) {
        self.calls.retain(|&shard, _| !links.include(shard));

        // A follower may apply the map in which a shard is gone and the next one in a single turn.
        for shard in links.shard_state.map.shards.iter().filter(|shard| links.include(shard.id)) {
            self.removed.retain(|&removed| removed != shard.id);
            if shard.stage != Stage::Active && shard.slots.is_empty() {
                self.removed.push_back(shard.id);
            }
        }
        let surplus = self.removed.len().saturating_sub(MAX_SHARDS);
        self.removed.drain(..surplus);
    }

    /// A warning for each recent caller.
    pub fn warnings(&self, now: Time) -> Vec<Warning> {
        let recent = self.calls.iter().filter(|(_, call)| now < call.counts_until);
        let warn = |(&shard, call): (&ShardId, &ShardCall)| {
            warnings::unlinked_shard_calls(ClusterId(shard), call.address.escape_debug())
        };
        recent.map(warn).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::shards::{Shard, Slots};

    fn listing(ids: &[ShardId]) -> ShardState {
        let mut shard_state = ShardState::default();
        shard_state.map.shards = ids.iter().map(|&id| Shard { id, ..Shard::default() }).collect();
        shard_state
    }

    /// Counts the warnings of cluster 1 at a time. Shard 2 has called while it had the first of these
    /// maps.
    fn count_warnings(maps: &[&[ShardId]], at: Time) -> usize {
        let mut callers = UnlinkedShards::default();
        let links = Links { cluster: 1, shard_state: &listing(maps[0]) };
        callers.note(Time::ZERO, links, 2, "b:1".into());
        for map in &maps[1..] {
            callers.on_map(Links { cluster: 1, shard_state: &listing(map) });
        }
        callers.warnings(at).len()
    }

    #[test]
    fn a_call_counts_only_while_it_is_recent_and_its_shard_has_never_been_linked() {
        let now = Time::ZERO;
        assert_eq!(count_warnings(&[&[1], &[1, 3]], now), 1);
        assert_eq!(count_warnings(&[&[9, 2]], now), 1, "this shard was restored");
        assert_eq!(count_warnings(&[&[1]], now + HOLD_FOR), 0);
        assert_eq!(count_warnings(&[&[1, 2], &[1]], now), 0, "the caller was removed");
        assert_eq!(count_warnings(&[&[1], &[1, 2], &[1]], now), 0, "it had its first map sooner");
    }

    #[test]
    fn a_shard_that_has_left_without_slots_may_call() {
        let warns_after = |entries: &[(Stage, Slots)]| {
            let mut callers = UnlinkedShards::default();
            for (stage, slots) in entries {
                let mut shard_state = listing(&[1, 2]);
                shard_state.map.shards[1].stage = *stage;
                shard_state.map.shards[1].slots = slots.clone();
                callers.on_map(Links { cluster: 1, shard_state: &shard_state });
            }

            let links = Links { cluster: 1, shard_state: &listing(&[1]) };
            callers.on_map(links);
            callers.note(Time::ZERO, links, 2, "b:1".into());
            !callers.warnings(Time::ZERO).is_empty()
        };

        assert!(!warns_after(&[(Stage::Gone, Slots::default())]));
        assert!(warns_after(&[(Stage::Leaving, Slots::all())]), "it was replaced meanwhile");
        let returned = [(Stage::Gone, Slots::default()), (Stage::Active, Slots::default())];
        assert!(warns_after(&returned), "it was added again, and then replaced");
    }

    #[test]
    fn the_number_of_callers_is_limited() {
        let links = Links { cluster: 1, shard_state: &ShardState::default() };
        let mut callers = UnlinkedShards::default();
        for caller in 2..1000 {
            callers.note(Time::ZERO, links, caller, String::new());
        }
        assert_eq!(callers.warnings(Time::ZERO).len(), MAX_SHARDS);
    }
}
