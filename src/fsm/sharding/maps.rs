//! How a cluster is linked as a shard, and which slots a new map gives it and takes away.
//!
//! From format 4 on, a shard doesn't trust a map with that. Its slots change only by a move that it
//! has taken part in, or by the map that `relink` has announced. A map that asks for more shows
//! that the shard was rolled back to an old copy. The shard then keeps its keys, and serves none of
//! the slots in question.

use super::hidden::{HORIZON, hidden};
use crate::fsm::sessions::Sessions;
use crate::fsm::state::Fsm;
use crate::request::event::Event;
use crate::request::shards::{FIRST_NAME, Map, Marks, Shard, ShardId, ShardState, Slots, Stage};
use crate::types::Content;
use crate::types::base::key::HIDDEN;
use crate::types::collection::Kind;
use crate::types::hidden::outbox::{OUTBOX, RELAYED, empty_outbox};
use crate::util::format::{Format, Stored};

/// The reason why a change had no effect.
pub(super) type ChangeRefusal = &'static str;

/// The hidden key with the first shard and the revision that have last removed this shard.
const REMOVAL: &str = "removal";

/// The log time within which the map of `relink` has to follow its link, and the number of former ids
/// of the first shard that are kept. Both are a part of the log's format.
const RELINK_MS: u64 = 10 * 60 * 1000;
const MAX_FORMER_FIRSTS: usize = 16;

/// The operation that a link stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkMode {
    /// The cluster is being added, and its state as a shard starts afresh.
    Add,
    /// `relink` adds the cluster, for example in place of a lost shard. The map of `relink` follows.
    AddByRelink,
    /// The cluster is a shard already, and `relink` links it again after a restore or a rollback.
    /// The map of `relink` follows.
    Relink,
    /// The cluster is a shard already, and only learns its id and that of the first shard. In
    /// format 3, `relink` does no more than this.
    Update,
}

impl LinkMode {
    /// Reads the mode from the fields of a link. Only a cluster that is being added gets a name, and
    /// only `relink` names a horizon.
    fn of(name: &str, horizon: u64, format: Format) -> Self {
        let is_from_relink = horizon > 0 && format.has(Stored::ShardFencing);
        match name {
            "" if is_from_relink => Self::Relink,
            "" => Self::Update,
            _ if is_from_relink => Self::AddByRelink,
            _ => Self::Add,
        }
    }

    fn adds(self) -> bool {
        matches!(self, Self::Add | Self::AddByRelink)
    }

    fn relinks(self) -> bool {
        matches!(self, Self::AddByRelink | Self::Relink)
    }
}

/// Whether the last map that a cluster has stored has removed it.
fn was_removed(own: &ShardState) -> bool {
    own.map.get(own.id).is_some_and(|listed| listed.stage == Stage::Gone)
}

impl Fsm {
    /// Tells the cluster that it is the shard `id`, and which shard is the first. `name` and `horizon`
    /// choose the [`LinkMode`]. If a shard has to drop its sessions, all ids up to `horizon` count as
    /// ended.
    pub(super) fn link(
        &mut self,
        id: ShardId,
        name: &str,
        first: &Shard,
        horizon: u64,
    ) -> Result<(), ChangeRefusal> {
        let mut own = self.shard_state().map(|own| ShardState::clone(own)).unwrap_or_default();
        let is_first = id == first.id;
        let mode = LinkMode::of(name, horizon, self.format);
        self.check_link(&own, mode, is_first)?;

        if mode.adds() {
            self.start_afresh(&mut own, name, first, is_first);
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
            if own.id != id || own.first != first.id || mode.relinks() {
                self.sessions = Sessions::default();
                self.put_hidden_value(HORIZON, &if mode.adds() { 0 } else { horizon });
                own.common_index = 0;
            }
            if self.hidden_rows(OUTBOX).is_empty() {
                self.put_hidden(&hidden(OUTBOX), Content::Rows(Kind::Set, empty_outbox()));
            }
        }

        if mode.relinks() {
            self.prepare_relink(&mut own, first.id, mode);
        }
        own.id = id;
        own.first = first.id;

        // A shard that was rolled back would reuse the ids of sessions, so its serial numbers skip
        // those that the lost entries may have had. A version is a serial number plus the offset, so
        // the offset shrinks by as much: versions that are ahead already needn't rise.
        let skipped = if mode.relinks() { self.count_lost_serials() } else { 0 };
        own.version_offset = own.version_offset.saturating_sub(skipped);
        self.store_shard_state(&own);

        // The base rises last. Together with the old offset, it would give the hidden key that was just
        // stored a version from the future, and snapshots leave such keys out.
        self.serial_base += skipped;
        Ok(())
    }

    /// Checks that the cluster can be linked in this mode.
    fn check_link(
        &self,
        own: &ShardState,
        mode: LinkMode,
        is_first: bool,
    ) -> Result<(), ChangeRefusal> {
        match mode {
            LinkMode::Add | LinkMode::AddByRelink => {
                if !own.is_free() {
                    return Err("it is a shard already");
                }
                if !is_first && self.store.totals().keys > 0 {
                    return Err("it has keys, and clusters with data can't be merged");
                }
            }
            // A removed shard may be the only one that can tell an old copy of the first shard about
            // the removal.
            LinkMode::Relink if was_removed(own) => {}
            LinkMode::Relink | LinkMode::Update => {
                if own.is_free() {
                    return Err("it was never added");
                }
            }
        }
        Ok(())
    }

    /// Resets the state of a cluster that is being added. Its map gives all slots to the first shard.
    fn start_afresh(&mut self, own: &mut ShardState, name: &str, first: &Shard, is_first: bool) {
        // The map is reset below, but `was_removed_since` still has to recognise the old maps.
        if was_removed(own) {
            self.put_hidden_value(REMOVAL, &(own.first, own.map.revision));
        }

        own.name = name.to_owned();
        own.slots = if is_first { Slots::all() } else { Slots::default() };
        let shards = vec![Shard { slots: Slots::all(), ..first.clone() }];
        own.map = Map { shards, ..Map::default() };
        own.marks = Marks::default();
    }

    fn prepare_relink(&mut self, own: &mut ShardState, first: ShardId, mode: LinkMode) {
        // Without a time limit, a shard that is later rolled back to this moment would mistake any
        // map for that of `relink`.
        own.marks.relinks_until_ms = self.log_time_ms + RELINK_MS;
        if mode == LinkMode::Relink && own.first != first {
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
    ) -> Result<bool, ChangeRefusal> {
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
        if !self.format.has(Stored::ShardFencing) || !is_newer {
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
    /// The shard state changes last, so each call of a paused entry decides alike.
    pub(super) fn take_map(&mut self, own: &ShardState, map: &Map, max_bytes: usize) -> Option<()> {
        let mut new = self.shard_state_after(own, map);
        let arriving = own.map.open_move().filter(|open| open.target == own.id);
        let gained = arriving.map(|open| &open.slots);
        let gained = gained.filter(|slots| slots.without(&new.slots).is_empty());
        // With `relink --force`, slots begin empty rather than with a part of their keys.
        let is_complete = |slots: &&Slots| slots.without(&self.received_slots()).is_empty();
        let gained =
            gained.filter(|slots| !self.format.has(Stored::ShardFencing) || is_complete(slots));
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
        self.replace_shard_state(own, &new);

        // Another shard has had these keys, so this one doesn't know what has happened to them.
        let arrived = new.slots.without(&own.slots);
        if !arrived.is_empty() {
            self.store.removals.forget_through(self.version_at(self.applied + 1));
            self.store.events.emit(|| Event::SlotsArrived(arrived));
        }
        Some(())
    }

    /// Returns the shard state with a new map, and with the slots that the shard stores from then on.
    fn shard_state_after(&self, own: &ShardState, map: &Map) -> ShardState {
        let assigned = map.slots_of(own.id);
        let mut new = ShardState { slots: assigned.clone(), map: map.clone(), ..own.clone() };
        if !self.format.has(Stored::ShardFencing) {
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

    /// Stores a shard state in which the shard may serve fewer slots.
    pub(super) fn replace_shard_state(&mut self, old: &ShardState, new: &ShardState) {
        if !old.served().without(&new.served()).is_empty() {
            // This invalidates what clients have cached, and sends waiters to the next owner.
            self.store.events.emit(|| Event::Flushed(Some(0)));
        }
        self.store_shard_state(new);
    }
}
