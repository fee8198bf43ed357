//! What a shard stores about its place among the others, and what proves that this is out of date.
//!
//! Shards tell each other what their maps say. The shard that tells is the *witness*. If its view
//! proves that this shard was replaced or rolled back to an old copy, this shard stores a [`Fence`],
//! and stops serving the slots that may have another owner by now. A shard is *dismissed* if a newer
//! map doesn't list it at all.

use bytes::Bytes;

use super::map::{Map, Shard, ShardId, Stage};
use super::set::{SLOTS, Slots};
use crate::util::encoding::{Malformed, Reader, Wire, wire_options, wire_structs};

/// What a shard stores about its place among the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardState {
    /// The id of its cluster when it was last linked. A restored cluster has another one.
    pub id: ShardId,
    /// The name with which it was linked. See [`ShardState::listed_name`].
    pub name: String,
    /// The only shard whose maps it accepts.
    pub first: ShardId,
    /// The slots whose keys it stores.
    pub slots: Slots,
    /// A new version is the serial number of its entry plus this.
    pub version_offset: u64,
    /// The first shard's index at which the users and functions were copied.
    pub common_index: u64,
    /// Its copy of the map.
    pub map: Map,
    /// The parts that need format 4. They are stored, but left out of a report.
    pub marks: Marks,
}

/// The parts of a [`ShardState`] that format 4 has added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marks {
    /// The log time until which the map that `relink` has announced may arrive, or 0. Only that map
    /// may give or take slots without a move.
    pub relinks_until_ms: u64,
    /// The ids that the first shard had before its last restores, the newest first.
    pub former_firsts: Vec<ShardId>,
    /// The fence, which is set once there is proof that the shard was replaced or rolled back. Only
    /// `relink` lifts it.
    pub doubt: Option<Fence>,
    /// Whether the operator has paused the moves. Only the first shard has this and the holds.
    pub is_paused: bool,
    /// The backups for which moves wait.
    pub holds: Vec<Hold>,
}

/// A fence: the record that a shard is older than the rest of its cluster, and of the slots that it
/// therefore must not serve.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fence {
    /// The name of the shard whose view has last proved this.
    pub witness: String,
    /// The fenced slots: this shard stores them, but another shard may own them by now.
    pub slots: Slots,
    /// Whether the cluster no longer lists this shard at all.
    pub is_dismissed: bool,
}

/// A backup for which moves wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// The random number of the tool.
    pub holder: u64,
    /// The log time at which the hold ends, unless the tool renews it.
    pub until_ms: u64,
}

/// Another shard's view of a shard: what the map of that other shard, the *witness*, says about it.
/// The view counts only if it has come with the witness's signature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessView {
    /// The id of the witness.
    pub witness: ShardId,
    /// The present id of its first shard, and the former ones.
    pub firsts: Vec<ShardId>,
    /// The revision of its map.
    pub revision: u64,
    /// The least version of its map, which each `relink` raises.
    pub least_version: u64,
    /// The last revision that has changed the owner of a slot.
    pub moved_at: u64,
    /// Whether no further slot was about to move.
    pub is_balanced: bool,
    /// The slots of the other shard; `None` if the map doesn't have it.
    pub slots: Option<Slots>,
}

impl ShardState {
    /// The name of the hidden key.
    pub(crate) const KEY: &str = "shard";

    /// Returns the value of the hidden key. Without marks, it is the same value as in format 3.
    pub fn stored(&self) -> Vec<u8> {
        let mut bytes = self.encoded();
        if self.marks != Marks::default() {
            self.marks.encode(&mut bytes);
        }
        bytes
    }

    /// Reads the value of the hidden key.
    pub fn from_stored(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let mut state = Self::decode(&mut reader)?;
        if reader.remaining() > 0 {
            state.marks = Marks::decode(&mut reader)?;
        }
        reader.finish().map(|()| state)
    }

    /// Its entry in its own map.
    pub(crate) fn entry(&self) -> Option<&Shard> {
        // `relink` stores the new id of a restored shard before the map that has this id.
        let has_its_slots = |shard: &&Shard| !self.slots.is_empty() && shard.slots == self.slots;
        self.map.get(self.id).or_else(|| self.map.shards.iter().find(has_its_slots))
    }

    /// The name by which the other shards know it. Version 0.7 has linked a renamed cluster with its
    /// former name, and no change can correct the stored name of a shard.
    pub fn listed_name(&self) -> &str {
        self.entry().map_or(&self.name, |entry| &entry.name)
    }

    /// Whether this is the first shard.
    pub fn is_first(&self) -> bool {
        self.id == self.first
    }

    /// Whether the shard is a part of its map, and has no proof of the contrary.
    pub fn is_listed(&self) -> bool {
        let is_dismissed = self.marks.doubt.as_ref().is_some_and(|fence| fence.is_dismissed);
        !is_dismissed && self.map.get(self.id).is_some_and(|own| own.stage != Stage::Gone)
    }

    /// Whether the shard has had no map yet, or knows that it has been removed.
    pub fn is_free(&self) -> bool {
        self.map.revision == 0 || self.map.get(self.id).is_some_and(|own| own.stage == Stage::Gone)
    }

    /// Whether all other shards were removed.
    pub fn is_alone(&self) -> bool {
        self.map.shards.len() == 1
            && self.map.revision > 0
            && self.is_first()
            && self.marks.doubt.is_none()
            && self.slots.count() == SLOTS
    }

    /// Whether the shard executes commands on the keys of a slot.
    pub fn serves(&self, slot: usize) -> bool {
        self.slots.has(slot)
            && self.is_listed()
            && self.map.open_move().is_none_or(|open| !open.slots.has(slot))
            && self.marks.doubt.as_ref().is_none_or(|fence| !fence.slots.has(slot))
    }

    /// All slots that the shard serves.
    pub fn served(&self) -> Slots {
        if !self.is_listed() {
            return Slots::default();
        }
        let moving = self.map.open_move().map(|open| open.slots.clone()).unwrap_or_default();
        self.trusted().without(&moving)
    }

    /// The slots whose keys it stores, without the fenced ones.
    fn trusted(&self) -> Slots {
        match &self.marks.doubt {
            Some(fence) => self.slots.without(&fence.slots),
            None => self.slots.clone(),
        }
    }

    /// The slots that its map gives it, and that it won't serve before `relink`.
    pub fn withheld(&self) -> Slots {
        self.map.slots_of(self.id).without(&self.trusted())
    }

    /// Whether no move may begin at this log time.
    pub fn is_held(&self, now_ms: u64) -> bool {
        self.marks.is_paused || self.marks.holds.iter().any(|hold| hold.until_ms > now_ms)
    }

    /// Returns this shard's view of another one.
    pub fn view_of(&self, other: ShardId) -> WitnessView {
        WitnessView {
            witness: self.id,
            firsts: [&[self.first], &self.marks.former_firsts[..]].concat(),
            revision: self.map.revision,
            least_version: self.map.least_version,
            moved_at: self.map.moved_at,
            is_balanced: self.map.is_balanced(),
            slots: self.map.get(other).map(|shard| shard.slots.clone()),
        }
    }

    /// Returns the fence that this shard needs according to another shard's view, if that view
    /// proves anything new.
    ///
    /// `self` has to include all that this shard had committed when the view was made. Otherwise a node
    /// that merely lags behind its own shard would look as if it was rolled back.
    pub fn doubt_after(&self, view: &WitnessView) -> Option<Fence> {
        let witness = self.map.get(view.witness)?;
        if !self.is_listed() || self.map.revision == 0 {
            return None;
        }
        // A witness that was removed may belong to another cluster by now, whose revisions mean
        // nothing here.
        if !view.firsts.contains(&self.first) {
            return None;
        }

        let knows_later_move = view.moved_at > self.map.moved_at;
        let Some(assigned) = &view.slots else {
            // The witness's map doesn't list this shard. If that map is newer, all slots are fenced. A
            // witness that merely lags may not know a new shard yet, but then it doesn't know of a
            // later move or relink either.
            let knows_later_relink = view.least_version > self.map.least_version;
            let witness = witness.name.clone();
            let fence = Fence { witness, slots: self.slots.clone(), is_dismissed: true };
            return (knows_later_move || knows_later_relink).then_some(fence);
        };

        if self.is_first() {
            // The first shard makes all revisions, so a witness that is ahead of it proves a rollback.
            if !knows_later_move && view.revision <= self.map.revision {
                return None;
            }
            // If slots were still moving, the witness may have missed the moves that followed, so all
            // slots are fenced.
            let kept = if view.is_balanced { assigned } else { &Slots::default() };
            return self.doubt_with(&witness.name, &self.slots.without(kept));
        }

        // Any other shard may lag. But it learns of each move that takes its slots before that move
        // is decided, and stops serving them then. So only a slot that it still serves, although a
        // later move has taken it, proves a rollback.
        let taken = self.served().without(assigned);
        if !knows_later_move || taken.is_empty() {
            return None;
        }
        self.doubt_with(&witness.name, &taken)
    }

    /// Returns the fence extended by these slots, or `None` if they are all fenced already.
    pub fn doubt_with(&self, witness: &str, slots: &Slots) -> Option<Fence> {
        let Some(known) = &self.marks.doubt else {
            let witness = witness.to_owned();
            return Some(Fence { witness, slots: slots.clone(), is_dismissed: false });
        };
        let all = known.slots.with(slots);
        (all != known.slots).then(|| Fence { witness: witness.to_owned(), slots: all, ..*known })
    }
}

/// The form of format 3, which all versions that support shards can read.
impl Wire for ShardState {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.id.encode(buffer);
        self.name.encode(buffer);
        self.first.encode(buffer);
        self.slots.encode(buffer);
        self.version_offset.encode(buffer);
        self.common_index.encode(buffer);
        self.map.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self {
            id: Wire::decode(reader)?,
            name: Wire::decode(reader)?,
            first: Wire::decode(reader)?,
            slots: Wire::decode(reader)?,
            version_offset: Wire::decode(reader)?,
            common_index: Wire::decode(reader)?,
            map: Wire::decode(reader)?,
            marks: Marks::default(),
        })
    }
}

wire_options!(ShardState Fence Slots);

wire_structs! {
    Marks { relinks_until_ms, former_firsts, doubt, is_paused, holds }
    Fence { witness, slots, is_dismissed }
    Hold { holder, until_ms }
    WitnessView { witness, firsts, revision, least_version, moved_at, is_balanced, slots }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::slots::{Move, Shard};

    /// The state of shard `id` in a map whose shards 1, 2 and so on end at these slots.
    fn shard_state(id: ShardId, revision: u64, ends: &[usize]) -> ShardState {
        let starts = [0].iter().chain(ends);
        let shards = starts.zip(ends).zip(1..).map(|((&start, &end), id)| Shard {
            id,
            name: format!("s{id}"),
            slots: Slots::of(start..end),
            ..Shard::default()
        });
        let map = Map { revision, moved_at: revision, shards: shards.collect(), ..Map::default() };
        ShardState { id, first: 1, slots: map.slots_of(id), map, ..ShardState::default() }
    }

    fn doubt(own: &ShardState, witness: &ShardState) -> Option<Fence> {
        own.doubt_after(&witness.view_of(own.id))
    }

    #[test]
    fn a_first_shard_that_is_behind_another_one_fences_the_slots_that_it_may_have_lost() {
        let old = shard_state(1, 10, &[8192, SLOTS]);
        let balanced = shard_state(2, 20, &[5462, 10_923, SLOTS]);
        assert_eq!(doubt(&old, &balanced).unwrap().slots, Slots::of(5462..8192));
        let moving = shard_state(2, 20, &[8000, 16_000, SLOTS]);
        assert_eq!(doubt(&old, &moving).unwrap().slots, old.slots);
        assert_eq!(
            doubt(&shard_state(1, 20, &[8000, SLOTS]), &shard_state(2, 10, &[8192, SLOTS])),
            None
        );
    }

    #[test]
    fn another_shard_fences_only_slots_that_were_taken_without_its_knowledge() {
        let mut own = shard_state(2, 10, &[8000, SLOTS]);
        assert_eq!(doubt(&own, &shard_state(1, 12, &[7000, SLOTS])), None, "it gains slots");
        let witness = shard_state(1, 12, &[8192, SLOTS]);
        assert_eq!(doubt(&own, &witness).unwrap().slots, Slots::of(8000..8192));

        own.map.moving = Some(Move { slots: Slots::of(8000..8192), ..Move::default() });
        assert_eq!(doubt(&own, &witness), None, "it has only missed the decision");
    }

    #[test]
    fn a_shard_is_dismissed_neither_by_a_lagging_witness_nor_by_one_of_another_cluster() {
        let mut own = shard_state(3, 10, &[5462, 10_923, SLOTS]);
        assert_eq!(doubt(&own, &shard_state(2, 10, &[8192, SLOTS])), None);
        let later = shard_state(2, 11, &[8192, SLOTS]);
        assert_eq!(doubt(&own, &ShardState { first: 9, ..later.clone() }), None);

        own.marks.doubt = doubt(&own, &later);
        assert!(!own.is_listed() && own.served().is_empty());
    }

    #[test]
    fn a_first_shard_that_was_replaced_is_dismissed_even_if_it_knew_of_later_moves() {
        let own = shard_state(1, 30, &[8000, SLOTS]);
        let mut witness = ShardState { first: 9, ..shard_state(2, 11, &[8192, SLOTS]) };
        witness.map.shards[0].id = 9;
        witness.map.least_version = 1 << 40;
        assert_eq!(doubt(&own, &witness), None, "the witness may be of another cluster");

        witness.marks.former_firsts.push(1);
        assert!(doubt(&own, &witness).unwrap().is_dismissed);
    }

    #[test]
    fn marks_are_stored_behind_the_form_of_format_3_and_never_reported() {
        let plain = shard_state(1, 10, &[SLOTS]);
        assert_eq!(plain.stored(), plain.encoded());

        let mut marked = plain.clone();
        marked.marks.doubt = marked.doubt_with("b", &Slots::of(1..5));
        marked.marks.holds.push(Hold { holder: 1, until_ms: 2 });
        assert_eq!(marked.encoded(), plain.encoded());
        assert_eq!(ShardState::from_stored(marked.stored().into()), Ok(marked));
    }
}
