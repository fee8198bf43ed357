//! Plans `cachecli shards relink`: which clusters belong together, and which map they get.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Details, FIRST_NAME, Map, Report, Shard, ShardId, ShardState, Slots, Stage};

/// No lost shard has given out this many versions more than the others.
const VERSION_MARGIN: u64 = 1 << 40;

/// A shard, or a cluster that may become one, as it has described itself.
#[derive(Debug, Clone, Default)]
pub struct Candidate {
    report: Report,
    details: Details,
}

/// Whether two clusters have a common origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kinship {
    /// They have none.
    Foreign,
    /// Their data doesn't show it.
    Unknown,
    /// They have one.
    Related,
}

impl Candidate {
    /// Takes the answers of a cluster.
    pub fn new(report: Report, details: Details) -> Self {
        Self { report, details }
    }

    /// Its report.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Its details.
    pub fn details(&self) -> &Details {
        &self.details
    }

    /// The present id of its cluster.
    pub fn id(&self) -> ShardId {
        self.report.shard.id
    }

    /// Its shard state, which is empty if it was never linked.
    pub fn shard_state(&self) -> ShardState {
        self.report.standing.clone().unwrap_or_default()
    }

    /// Its copy of the map.
    pub fn map(&self) -> Map {
        self.shard_state().map
    }

    /// Its name. `--shard` can change that until it has a map, and again after its removal.
    pub fn name(&self) -> &str {
        let flag = &*self.report.shard.name;
        match &self.report.standing {
            Some(own) if !own.is_free() || flag.is_empty() => own.listed_name(),
            _ if flag.is_empty() => FIRST_NAME,
            _ => flag,
        }
    }

    /// Its entry in a map, without slots.
    pub fn shard(&self) -> Shard {
        Shard { name: self.name().to_owned(), ..self.report.shard.clone() }
    }

    /// The change that tells it which shard is the first. `is_new` says that it is being added.
    pub fn link(&self, first: Shard, horizon: u64, is_new: bool) -> Change {
        let name = if is_new { self.name().to_owned() } else { String::new() };
        Change::Link { id: self.id(), name, first, horizon }
    }

    /// Whether it has neither keys nor a map, so that it can take the place of any lost shard.
    pub fn is_blank(&self) -> bool {
        self.report.keys == 0 && self.map().revision == 0
    }

    /// The slots whose keys it has.
    pub fn received(&self) -> Slots {
        let own = self.shard_state();
        if own.map.revision == 0 && self.name() == FIRST_NAME {
            // This is a backup from before there were shards, or an empty cluster.
            return if self.report.keys > 0 { Slots::all() } else { Slots::default() };
        }

        // The pieces in a backup may be those of a move that was aborted later.
        if own.id != self.id() {
            return own.slots;
        }
        self.details.received.clone()
    }

    /// The slots whose keys it would delete if it got this map.
    pub fn surplus(&self, map: &Map) -> Slots {
        self.received().without(&map.slots_of(self.id()))
    }

    /// The slots that would begin empty if it got this map.
    pub fn lacking(&self, map: &Map) -> Slots {
        map.slots_of(self.id()).without(&self.received())
    }

    /// The id by which its own map lists it. A restored cluster has another one by now.
    fn stored_id(&self) -> Option<ShardId> {
        Some(self.report.standing.as_ref()?.entry()?.id)
    }

    /// The ids of all clusters that it has belonged to, or been linked with.
    fn known_ids(&self) -> BTreeSet<ShardId> {
        let mut ids = BTreeSet::from([self.id()]);
        // A link that was never followed by a map may have been a mistake.
        if let Some(own) = self.report.standing.as_ref().filter(|own| own.map.revision > 0) {
            ids.insert(own.id);
            ids.extend(own.map.shards.iter().map(|shard| shard.id));
        }
        ids
    }

    fn kinship(&self, other: &Self) -> Kinship {
        if !self.known_ids().is_disjoint(&other.known_ids()) {
            return Kinship::Related;
        }

        match (self.details.lineage, other.details.lineage) {
            (0, 0) => Kinship::Unknown,
            (own, theirs) if own == theirs => Kinship::Related,
            _ => Kinship::Foreign,
        }
    }
}

/// Returns two candidates whose common origin isn't certain, and what is known about it. Foreign
/// ones come first. `None` means that all have one origin, except for the blank ones.
pub fn find_strangers(all: &[Candidate]) -> Option<(&Candidate, &Candidate, Kinship)> {
    let mut rest: Vec<&Candidate> = all.iter().filter(|candidate| !candidate.is_blank()).collect();
    let mut family = vec![rest.pop()?];
    let mut weakest = None;

    // Each round takes the candidate that is closest to the family so far.
    while !rest.is_empty() {
        let pairs =
            (0..rest.len()).flat_map(|place| family.iter().map(move |member| (place, *member)));
        let (place, member) = pairs.max_by_key(|&(place, member)| member.kinship(rest[place]))?;
        let next = rest.remove(place);

        let kinship = member.kinship(next);
        if kinship < weakest.map_or(Kinship::Related, |(_, _, kinship)| kinship) {
            weakest = Some((next, member, kinship));
        }
        family.push(next);
    }
    weakest
}

/// Returns the newest of the known maps, with the present ids, addresses and keys, and without a
/// move. Each shard keeps its name. `current` is the first shard's map. The caller still has to raise
/// the revision by one.
///
/// It fails unless `all` has a candidate for each shard, with the keys of that shard's slots. With
/// `is_forced`, missing slots begin empty, and a shard without slots needs no candidate.
pub fn renewed(current: &Map, all: &[Candidate], is_forced: bool) -> Result<Map, String> {
    let mut map = newest_map(current, all);

    let mut matched = match_candidates(&map, all)?;
    map.shards.retain(|shard| {
        // Even a shard without slots is left out only by force. It may have gained slots in a newer
        // map, which no other shard has received.
        let may_be_left_out = shard.stage == Stage::Gone || (is_forced && shard.slots.is_empty());
        !may_be_left_out || matched.contains_key(&shard.id)
    });

    for shard in &mut map.shards {
        let name = shard.name.clone();
        let candidate = matched
            .remove(&shard.id)
            .ok_or_else(|| format!("name a node of shard {name} too. {}", way_around(shard)))?;
        let lacking = shard.slots.without(&candidate.received()).count();
        if lacking > 0 && !is_forced {
            return Err(format!(
                "shard {name} lacks {lacking} of its slots: with --force, they begin empty"
            ));
        }

        // A key's version must never be assigned twice. A slot may return to its old shard, which
        // doesn't know the versions that the lost new owner has assigned. So all shards continue far
        // above the highest known version.
        let version = candidate.report.index + candidate.shard_state().version_offset;
        map.least_version = map.least_version.max(version + VERSION_MARGIN);
        *shard =
            Shard { name, slots: shard.slots.clone(), stage: shard.stage, ..candidate.shard() };
    }
    Ok(map)
}

/// Gives each candidate a shard of the map, and returns the candidates by the ids of their shards.
///
/// An id counts before a name, because a removed shard can return under another name, and another
/// cluster can then take its former one. `--shard` comes last, for an old copy whose id no map has.
fn match_candidates<'a>(
    map: &Map,
    all: &'a [Candidate],
) -> Result<BTreeMap<ShardId, &'a Candidate>, String> {
    let rules: [fn(&Candidate, &Shard) -> bool; 4] = [
        |candidate, shard| candidate.id() == shard.id,
        |candidate, shard| candidate.stored_id() == Some(shard.id),
        |candidate, shard| candidate.name() == shard.name,
        |candidate, shard| candidate.report.shard.name == shard.name,
    ];

    let mut matched = BTreeMap::new();
    let mut unmatched = Vec::from_iter(all);
    for rule in rules {
        for shard in &map.shards {
            // All shards are linked with the cluster that is named as the first one.
            let fits = |candidate: &&Candidate| {
                let keeps_role = (candidate.name() == FIRST_NAME) == (shard.name == FIRST_NAME);
                keeps_role && rule(candidate, shard)
            };
            if !matched.contains_key(&shard.id)
                && let Some(place) = unmatched.iter().position(fits)
            {
                matched.insert(shard.id, unmatched.remove(place));
            }
        }
    }

    let Some(name) = unmatched.first().map(|candidate| candidate.name()) else {
        return Ok(matched);
    };
    if map.shards.iter().any(|shard| shard.name == name) {
        return Err(format!(
            "two of the named clusters would be shard {name}, one of them under another name: leave \
             one out"
        ));
    }
    Err(format!(
        "the newest map has no shard {name}: correct its --shard, or leave it out and add it \
         afterwards; at least one named shard has to have a map"
    ))
}

/// Tells the operator what to do about a shard that doesn't answer.
pub fn way_around(shard: &Shard) -> &'static str {
    if shard.slots.is_empty() {
        return "If it is down, start its nodes. It has no slots, so --force continues without it";
    }
    "If it is down, start its nodes. If its data is lost, restore it or start an empty cluster in its \
     place, and name that one in `cachecli shards relink`; see operate/shards.md#restoring-a-shard"
}

/// Returns the newest of the known maps, without its move, and with the highest of their revisions.
pub fn newest_map(current: &Map, all: &[Candidate]) -> Map {
    let maps: Vec<Map> = all.iter().map(Candidate::map).chain([current.clone()]).collect();
    // A first shard that was rolled back may have made further revisions, without knowing of moves.
    let newest = maps.iter().max_by_key(|map| (map.moved_at, map.revision));

    let mut map = newest.cloned().unwrap_or_default();
    map.moving = None;
    map.revision = maps.iter().map(|map| map.revision).max().unwrap_or(0);
    map.moved_at = map.revision + 1;
    map
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster with keys, whose map lists these ids.
    fn candidate(id: ShardId, listed: &[ShardId], lineage: u64) -> Candidate {
        let shards = listed.iter().map(|&id| Shard { id, ..Shard::default() }).collect();
        let map = Map { revision: listed.len() as u64, shards, ..Map::default() };
        let shard_state = listed.last().map(|&id| ShardState { id, map, ..ShardState::default() });
        let shard = Shard { id, ..Shard::default() };
        let report = Report { shard, standing: shard_state, keys: 1, ..Report::default() };
        Candidate::new(report, Details { lineage, ..Details::default() })
    }

    fn verdict(all: &[Candidate]) -> Kinship {
        find_strangers(all).map_or(Kinship::Related, |(_, _, kinship)| kinship)
    }

    #[test]
    fn stored_ids_or_the_lineage_show_a_common_origin() {
        let first = candidate(1, &[2, 1], 7);
        for (other, expected) in [
            (candidate(9, &[1, 2], 0), Kinship::Related),
            (candidate(9, &[], 7), Kinship::Related),
            (candidate(9, &[], 8), Kinship::Foreign),
            (candidate(9, &[8, 9], 0), Kinship::Foreign),
        ] {
            assert_eq!(verdict(&[first.clone(), other.clone()]), expected, "{other:?}");
            assert_eq!(verdict(&[other, first.clone()]), expected);
        }

        let without_secret = [candidate(1, &[2, 1], 0), candidate(9, &[], 0)];
        assert_eq!(verdict(&without_secret), Kinship::Unknown);
    }

    /// A cluster with this present id, which was the shard `stored` of a map with these ids and names.
    fn member(
        id: ShardId,
        stored: ShardId,
        revision: u64,
        listed: &[(ShardId, &str)],
    ) -> Candidate {
        let entry =
            |&(id, name): &(ShardId, &str)| Shard { id, name: name.into(), ..Shard::default() };
        let map = Map { revision, shards: listed.iter().map(entry).collect(), ..Map::default() };
        let standing = Some(ShardState { id: stored, map, ..ShardState::default() });
        let shard = Shard { id, ..Shard::default() };
        Candidate::new(Report { shard, standing, ..Report::default() }, Details::default())
    }

    #[test]
    fn a_shard_is_matched_by_its_present_id_then_by_its_stored_one_and_then_by_its_name() {
        let before = [(1, FIRST_NAME), (2, "b")];
        let after = [(1, FIRST_NAME), (2, "c"), (3, "b")];
        let first = member(1, 1, 9, &after);
        let mut blank = Candidate::default();
        blank.report.shard = Shard { id: 8, name: "b".into(), ..Shard::default() };

        let ids_of = |all: &[Candidate]| {
            let map = renewed(&Map::default(), all, false)?;
            assert!(map.shards.iter().map(|shard| &shard.name).eq([FIRST_NAME, "c", "b"]));
            Ok::<_, String>(Vec::from_iter(map.shards.iter().map(|shard| shard.id)))
        };
        let rolled_back = member(2, 2, 1, &before);
        let restored = member(7, 2, 1, &before);
        assert_eq!(ids_of(&[first.clone(), blank.clone(), rolled_back]), Ok(vec![1, 2, 8]));
        assert_eq!(ids_of(&[first.clone(), blank.clone(), restored.clone()]), Ok(vec![1, 7, 8]));

        let mut forgotten = member(7, 5, 1, &[(1, FIRST_NAME), (5, "a")]);
        forgotten.report.shard.name = "c".into();
        assert_eq!(ids_of(&[first.clone(), blank.clone(), forgotten]), Ok(vec![1, 7, 8]));

        let present = member(2, 2, 9, &after);
        assert_eq!(ids_of(&[first.clone(), restored.clone(), present]), Ok(vec![1, 2, 7]));
        blank.report.shard.name = "c".into();
        assert!(ids_of(&[first, restored, blank]).unwrap_err().contains("would be shard c"));
    }

    #[test]
    fn a_blank_cluster_fits_anywhere_and_an_unknown_one_hides_no_foreign_one() {
        let mut blank = candidate(9, &[], 8);
        blank.report.keys = 0;
        let first = candidate(1, &[2, 1], 7);
        assert_eq!(verdict(&[first.clone(), blank]), Kinship::Related);
        let all = [first, candidate(9, &[], 8), candidate(5, &[], 0)];
        assert_ne!(verdict(&all), Kinship::Related);
    }
}
