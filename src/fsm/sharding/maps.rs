//! How a cluster is linked as a shard, and which slots a new map gives it and takes away.
//!
//! From format 4 on, a shard doesn't trust a map with that. Its slots change only by a move that it
//! has taken part in, or by the map that `relink` has announced. A map that asks for more shows
//! that the shard was rolled back to an old copy. The shard then keeps its keys, and serves none of
//! the slots in question.

use super::hidden::{HORIZON, hidden};
use crate::collection::Kind;
use crate::format::Feature;
use crate::fsm::sessions::Sessions;
use crate::fsm::state::Fsm;
use crate::request::event::Event;
use crate::request::shards::{FIRST_NAME, Map, Marks, Shard, ShardId, ShardState, Slots, Stage};
use crate::types::Content;
use crate::types::base::key::HIDDEN;
use crate::types::hidden::outbox::{OUTBOX, RELAYED, empty_outbox};

/// The reason why a change had no effect.
pub(super) type Refusal = &'static str;

/// The hidden key with the first shard and the revision that have last removed this shard.
const REMOVAL: &str = "removal";

/// The log time within which the map of `relink` has to follow its link, and the number of former ids
/// of the first shard that are kept. Both are a part of the log's format.
const RELINK_MS: u64 = 10 * 60 * 1000;
const MAX_FORMER_FIRSTS: usize = 16;

impl Fsm {
    /// Tells the cluster that it is the shard `id`, and which shard is the first.
    ///
    /// With a `name`, the cluster is being added, and its state as a shard starts afresh. With an empty
    /// one, it is a shard already, and is linked again after a restore or a rollback. If it has to drop
    /// its sessions then, all ids up to `horizon` count as ended.
    pub(super) fn link(
        &mut self,
        id: ShardId,
        name: &str,
        first: &Shard,
        horizon: u64,
    ) -> Result<(), Refusal> {
        let mut own = self.standing().map(|own| ShardState::clone(own)).unwrap_or_default();
        let was_removed = own.map.get(own.id).is_some_and(|listed| listed.stage == Stage::Gone);
        let is_free = own.is_free();
        let is_new = !name.is_empty();
        let is_first = id == first.id;
        // Only `relink` names a horizon. Format 3 treats both links alike.
        let is_relink = horizon > 0 && self.format.has(Feature::ShardFencing);

        if is_new && !is_free {
            return Err("it is a shard already");
        }
        // A removed shard may be the only one that can tell an old copy of the first shard about
        // the removal.
        if !is_new && is_free && !(was_removed && is_relink) {
            return Err("it was never added");
        }
        if is_new && !is_first && self.store.totals().keys > 0 {
            return Err("it has keys, and clusters with data can't be merged");
        }

        // The map is reset below, but `was_removed_since` still has to recognise the old maps.
        if was_removed && is_new {
            self.put_hidden_value(REMOVAL, &(own.first, own.map.revision));
        }
        if is_new {
            own.name = name.to_owned();
            own.slots = if is_first { Slots::all() } else { Slots::default() };
            let shards = vec![Shard { slots: Slots::all(), ..first.clone() }];
            own.map = Map { shards, ..Map::default() };
            own.marks = Marks::default();
        }

        if own.id != id {
            // A restored cluster has a new id. Its backup may have pieces of an incoming move, which
            // may have been aborted since.
            self.drop_pieces();
        }

        if !is_first {
            let listed = &mut own.map.shards[0];
            *listed = Shard { slots: listed.slots.clone(), ..first.clone() };
            // The ids of sessions come from the first shard, and a restore has lost writes. A
            // shard that was rolled back has lost them too, and has kept its id.
            if own.id != id || own.first != first.id || is_relink {
                self.sessions = Sessions::default();
                self.put_hidden_value(HORIZON, &if is_new { 0 } else { horizon });
                own.common_index = 0;
            }
            if self.hidden_rows(OUTBOX).is_empty() {
                self.put_hidden(&hidden(OUTBOX), Content::Rows(Kind::Set, empty_outbox()));
            }
        }

        if is_relink {
            self.prepare_relink(&mut own, first.id, is_new);
        }
        own.id = id;
        own.first = first.id;

        // A shard that was rolled back would reuse the ids of sessions, so its serial numbers skip
        // those that the lost entries may have had. A version is a serial number plus the offset, so
        // the offset shrinks by as much: versions that are ahead already needn't rise.
        let skipped = if is_relink { self.count_lost_serials() } else { 0 };
        own.version_offset = own.version_offset.saturating_sub(skipped);
        self.store_standing(&own);

        // The base rises last. Together with the old offset, it would give the hidden key that was just
        // stored a version from the future, and snapshots leave such keys out.
        self.serial_base += skipped;
        Ok(())
    }

    fn prepare_relink(&mut self, own: &mut ShardState, first: ShardId, is_new: bool) {
        // Without a time limit, a shard that is later rolled back to this moment would mistake any
        // map for that of `relink`.
        own.marks.relinks_until_ms = self.log_time_ms + RELINK_MS;
        if !is_new && own.first != first {
            own.marks.former_firsts.insert(0, own.first);
            own.marks.former_firsts.truncate(MAX_FORMER_FIRSTS);
        }
        // A shard that was rolled back reuses message numbers that were published before.
        self.store.remove(HIDDEN, RELAYED.as_bytes());
    }

    /// Returns true if this shard has to store a map, and false if the map is old and is ignored. The
    /// first shard accepts a map only if its present one has the revision `replaces`.
    pub(super) fn check_map(
        &self,
        own: &ShardState,
        replaces: u64,
        map: &Map,
    ) -> Result<bool, Refusal> {
        if self.was_removed_since(map) {
            return Ok(false);
        }
        if !map.is_valid() || map.first() != own.first || map.get(own.id).is_none() {
            return Err("the map is invalid, or belongs to another cluster");
        }

        let is_newer = map.revision > own.map.revision;
        // Otherwise an abort just after the end of a move would return slots that are deleted.
        if own.is_first() && (replaces != own.map.revision || !is_newer) {
            return Err("the map has changed meanwhile");
        }
        if !self.format.has(Feature::ShardFencing) || !is_newer {
            return Ok(is_newer);
        }

        // This shard may be the only one that still knows where the slots are.
        if map.moved_at < own.map.moved_at {
            return Err("the first shard has forgotten moves: run `cachecli shards relink`");
        }
        let opens_move = map.open_move().is_some() && own.map.open_move().is_none();
        if opens_move && own.is_held(self.log_time_ms) {
            return Err("the moves are paused");
        }
        Ok(true)
    }

    /// A shard that is added again begins at revision 0. Without this check, a deposed coordinator's
    /// map could give it back slots that have moved on.
    fn was_removed_since(&self, map: &Map) -> bool {
        let (first, revision): (ShardId, u64) = self.hidden_value(REMOVAL);
        map.first() == first && (1..=revision).contains(&map.revision)
    }

    /// Deletes the keys of lost slots, and installs those of gained ones. Returns `None` if it pauses.
    /// The standing changes last, so each call of a paused entry decides alike.
    pub(super) fn take_map(&mut self, own: &ShardState, map: &Map, max_bytes: usize) -> Option<()> {
        let mut new = self.standing_after(own, map);
        let arriving = own.map.open_move().filter(|open| open.target == own.id);
        let gained = arriving.map(|open| &open.slots);
        let gained = gained.filter(|slots| slots.without(&new.slots).is_empty());
        // With `relink --force`, slots begin empty rather than with a part of their keys.
        let is_complete = |slots: &&Slots| slots.without(&self.received_slots()).is_empty();
        let gained =
            gained.filter(|slots| !self.format.has(Feature::ShardFencing) || is_complete(slots));
        let lost = own.slots.without(&new.slots);

        // No client has changed these keys.
        let events = std::mem::take(&mut self.store.events);
        let source_version = self.exchange_keys(&lost, gained, max_bytes);
        self.store.events = events;
        let least_version = source_version?.max(map.least_version);

        if map.open_move() != arriving {
            self.drop_pieces();
        }

        let least_offset = least_version.saturating_sub(self.serial_at(self.applied));
        new.version_offset = own.version_offset.max(least_offset);
        self.replace_standing(own, &new);
        Some(())
    }

    /// Returns the standing with a new map, and with the slots that the shard stores from then on.
    fn standing_after(&self, own: &ShardState, map: &Map) -> ShardState {
        let assigned = map.slots_of(own.id);
        let mut new = ShardState { slots: assigned.clone(), map: map.clone(), ..own.clone() };
        if !self.format.has(Feature::ShardFencing) {
            return new;
        }

        // Only `relink` raises the least version.
        let awaits_relink = self.log_time_ms < own.marks.relinks_until_ms;
        if awaits_relink && map.least_version > own.map.least_version {
            new.marks.relinks_until_ms = 0;
            new.marks.doubt = None;
            return new;
        }

        let leaving = own.map.open_move().filter(|open| open.source == own.id);
        let staying = leaving.map_or(own.slots.clone(), |open| own.slots.without(&open.slots));
        new.slots = self.received_slots().within(&assigned).with(&staying);
        if new.slots != assigned
            && let Some(fence) = new.doubt_with(FIRST_NAME, &new.slots.without(&assigned))
        {
            new.marks.doubt = Some(fence);
        }
        new
    }

    /// Stores a standing in which the shard may serve fewer slots.
    pub(super) fn replace_standing(&mut self, old: &ShardState, new: &ShardState) {
        if !old.served().without(&new.served()).is_empty() {
            // This invalidates what clients have cached, and sends waiters to the next owner.
            self.store.events.emit(|| Event::Flushed(Some(0)));
        }
        self.store_standing(new);
    }
}
