//! Removes entries with regard to the groups: XDELEX, XACKDEL, and the policies of a trim.

use std::collections::BTreeSet;
use std::ops::Range;

use smallvec::SmallVec;

use super::*;
use crate::types::base::definition::ALL_ROWS;

/// The replies of XDELEX and XACKDEL for one id.
const NOT_FOUND: Value = Value::Integer(-1);
const REMOVED: Value = Value::Integer(1);
const STILL_NEEDED: Value = Value::Integer(2);

/// What the removal of an entry means for the groups.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Policy {
    /// KEEPREF: the entry stays pending in them.
    #[default]
    KeepReferences,
    /// DELREF: the entry is no longer pending in any of them.
    DeleteReferences,
    /// ACKED: the entry is removed only if all of them have read and acknowledged it.
    OnlyAcknowledged,
}

impl Policy {
    /// Returns the policy that an argument in lower case names.
    pub fn named(keyword: &[u8]) -> Option<Self> {
        match keyword {
            b"keepref" => Some(Self::KeepReferences),
            b"delref" => Some(Self::DeleteReferences),
            b"acked" => Some(Self::OnlyAcknowledged),
            _ => None,
        }
    }

    /// The most rows that a removal visits besides those that it removes.
    pub fn most_visited(self, args: &Args) -> usize {
        if self == Self::KeepReferences { 0 } else { ALL_ROWS(args) }
    }
}

/// An id that is pending in the group with this serial.
struct Reference {
    group: u64,
    id: Id,
}

/// Finds the groups in which these sorted ids are pending. For each group it visits either the ids
/// or the pending entries, whichever are fewer, so the size of the stream bounds the work.
fn find_references(data: &Data, stream: &Rows, ids: &[Id]) -> Outcome<Vec<Reference>> {
    let mut references = Vec::new();
    let (Some(&lowest), Some(&highest)) = (ids.first(), ids.last()) else { return Ok(references) };

    for group in Group::all(stream) {
        let pending = group.pending(stream, lowest..=highest);
        data.spend(2 + pending.len().min(ids.len()))?;

        let reference = |id| Reference { group: group.serial, id };
        if pending.len() <= ids.len() {
            let found = pending.map(|entry| entry.id).filter(|id| ids.binary_search(id).is_ok());
            references.extend(found.map(reference));
        } else {
            let is_pending = |id: &Id| Pending::find(stream, group.serial, *id).is_some();
            references.extend(ids.iter().copied().filter(is_pending).map(reference));
        }
    }
    Ok(references)
}

/// The highest id that all groups have read. Without a group, that is the highest of all ids.
fn read_by_all(data: &Data, stream: &Rows) -> Outcome<Id> {
    data.spend(Group::all(stream).len())?;
    Ok(Group::all(stream).map(|group| group.last).min().unwrap_or(Id::MAX))
}

/// The rows that a command will remove. They are collected first, because that can still fail.
#[derive(Default)]
pub struct Removal {
    entries: SmallVec<Id, 1>,
    references: Vec<Reference>,
}

impl Removal {
    /// Plans to remove the entries with these ids. Also returns the ids that the policy keeps,
    /// whether or not they have an entry. `acknowledger` is a group that acknowledges all of them.
    /// A reference is an id's place among the pending entries of a group. Those that end up in
    /// `removal.references` are removed too.
    fn of_ids(
        data: &Data,
        stream: &Rows,
        ids: &BTreeSet<Id>,
        policy: Policy,
        acknowledger: Option<u64>,
    ) -> Outcome<(Self, BTreeSet<Id>)> {
        let ids = Vec::from_iter(ids.iter().copied());
        let mut removal = Self::default();
        let mut kept = BTreeSet::new();

        let mut of_other_groups = Vec::new();
        if policy != Policy::KeepReferences {
            of_other_groups = find_references(data, stream, &ids)?;
            of_other_groups.retain(|reference| Some(reference.group) != acknowledger);
        }

        if policy == Policy::OnlyAcknowledged {
            let last_read = read_by_all(data, stream)?;
            // An entry stays while a group has yet to read it or to acknowledge it.
            kept.extend(ids.iter().filter(|&&id| id > last_read));
            kept.extend(of_other_groups.iter().map(|reference| reference.id));
        } else {
            removal.references = of_other_groups;
        }
        if let Some(group) = acknowledger {
            removal.references.extend(ids.iter().map(|&id| Reference { group, id }));
        }
        data.spend(2 * removal.references.len())?;

        for &id in ids.iter().filter(|id| !kept.contains(id)) {
            if let Some(entry) = StreamEntry::find(stream, id) {
                removal.add(data, entry)?;
            }
        }
        Ok((removal, kept))
    }

    /// Plans a trim of up to `wanted` of these entries, which are the oldest ones in their order.
    pub fn of_oldest<'a>(
        data: &Data,
        stream: &Rows,
        oldest: impl Iterator<Item = StreamEntry<'a>>,
        wanted: usize,
        policy: Policy,
    ) -> Outcome<Self> {
        if policy == Policy::OnlyAcknowledged {
            return Self::of_acknowledged(data, stream, oldest, wanted);
        }

        let mut removal = Self::default();
        oldest.take(wanted).try_for_each(|entry| removal.add(data, entry))?;
        if policy == Policy::DeleteReferences {
            removal.references = find_references(data, stream, &removal.entries)?;
            data.spend(2 * removal.references.len())?;
        }
        Ok(removal)
    }

    /// Plans a trim that passes over pending entries. It looks at batches that double in size, so
    /// that it visits the groups only a few times, and stops soon after it has found enough.
    fn of_acknowledged<'a>(
        data: &Data,
        stream: &Rows,
        oldest: impl Iterator<Item = StreamEntry<'a>>,
        wanted: usize,
    ) -> Outcome<Self> {
        let mut removal = Self::default();
        if wanted == 0 {
            return Ok(removal);
        }

        let last_read = read_by_all(data, stream)?;
        let mut candidates = oldest.take_while(|entry| entry.id <= last_read).peekable();
        let mut batch_len = wanted;
        while removal.len() < wanted && candidates.peek().is_some() {
            let mut batch = Vec::new();
            for entry in candidates.by_ref().take(batch_len) {
                data.spend(1)?;
                batch.push(entry);
            }

            let ids = Vec::from_iter(batch.iter().map(|entry| entry.id));
            let references = find_references(data, stream, &ids)?;
            let pending = BTreeSet::from_iter(references.iter().map(|reference| reference.id));
            let acknowledged = batch.into_iter().filter(|entry| !pending.contains(&entry.id));
            for entry in acknowledged.take(wanted - removal.len()) {
                removal.add(data, entry)?;
            }
            batch_len = batch_len.saturating_mul(2);
        }
        Ok(removal)
    }

    fn add(&mut self, data: &Data, entry: StreamEntry) -> Outcome<()> {
        // An entry without a body is the one that XADD adds. Its arguments have paid for it.
        if !entry.body.is_empty() {
            data.spend_row(entry.body.len())?;
        }
        self.entries.push(entry.id);
        Ok(())
    }

    /// The number of entries to remove.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn apply(&self, stream: &mut Rows) {
        let was_cut = StreamEntry::cut_if_adjacent(stream, &self.entries);
        if !was_cut {
            for &id in &self.entries {
                StreamEntry::remove(stream, id);
            }
        }
        for reference in &self.references {
            Pending::remove(stream, reference.group, reference.id);
        }
    }

    /// Applies the removal as XDEL would. Unlike a trim, that records the highest removed id.
    fn delete(&self, data: &mut Data, key: &[u8]) {
        if self.entries.is_empty() && self.references.is_empty() {
            return;
        }

        let stream = data.edit(key, Stream);
        self.apply(stream);
        if let Some(&highest) = self.entries.last() {
            let counters = Counters::of(stream);
            Counters { deleted: counters.deleted.max(highest), ..counters }.save(stream);
            data.notify(key, "xdel");
        }
    }
}

/// The arguments `[policy] IDS numids id …`, which can come in any order.
struct Selection {
    policy: Policy,
    /// The positions of the ids.
    ids: Range<usize>,
}

impl Selection {
    fn parse(args: &Args, first: usize) -> Outcome<Self> {
        let mut policy = None;
        let mut ids = None;
        let mut i = first;
        while i < args.len() {
            if policy.is_none()
                && let Some(named) = Policy::named(&args.keyword(i))
            {
                policy = Some(named);
                i += 1;
                continue;
            }

            if !args.is(i, "ids") || i + 1 == args.len() {
                return Err(SYNTAX);
            }
            let count =
                args.at_least(i + 1, 1).ok_or("ERR Number of IDs must be a positive integer")?;
            let start = i + 2;
            if count > args.len() - start {
                return Err("ERR The `numids` parameter must match the number of arguments".into());
            }
            i = start + count;
            ids = Some(start..i);
        }

        let ids = ids.ok_or("ERR IDS option is required")?;
        Ok(Self { policy: policy.unwrap_or_default(), ids })
    }

    fn parse_ids(&self, args: &Args) -> Outcome<Vec<Id>> {
        self.ids.clone().map(|i| Id::parse(&args[i])).collect()
    }
}

/// The most rows that XDELEX or XACKDEL visits, whose options begin at argument `first`.
pub fn most_visited(args: &Args, first: usize) -> usize {
    Selection::parse(args, first).map_or(0, |selection| selection.policy.most_visited(args))
}

pub fn xdelex(args: &Args, data: &mut Data) -> Outcome {
    let stream = data.get(&args[1], Stream)?;
    let selection = Selection::parse(args, 2)?;
    if stream.is_empty() {
        return data.list(selection.ids.map(|_| NOT_FOUND));
    }

    let ids = selection.parse_ids(args)?;
    let distinct = BTreeSet::from_iter(ids.iter().copied());
    let (removal, kept) = Removal::of_ids(data, stream, &distinct, selection.policy, None)?;

    // An id that is named again has no entry any more.
    let mut unreported = BTreeSet::from_iter(&removal.entries);
    let reply = data.list(ids.iter().map(|id| match unreported.remove(id) {
        true => REMOVED,
        false if kept.contains(id) => STILL_NEEDED,
        false => NOT_FOUND,
    }))?;
    removal.delete(data, &args[1]);
    Ok(reply)
}

pub fn xackdel(args: &Args, data: &mut Data) -> Outcome {
    let stream = data.get(&args[1], Stream)?;
    let selection = Selection::parse(args, 3)?;
    let Some(group) = Group::find(stream, &args[2]) else {
        return data.list(selection.ids.map(|_| NOT_FOUND));
    };

    let ids = selection.parse_ids(args)?;
    let is_pending = |id: &Id| Pending::find(stream, group.serial, *id).is_some();
    let mut pending = BTreeSet::from_iter(ids.iter().copied().filter(is_pending));
    let (removal, kept) =
        Removal::of_ids(data, stream, &pending, selection.policy, Some(group.serial))?;

    // An id that is named again is no longer pending. One whose entry is gone counts as removed.
    let reply = data.list(ids.iter().map(|id| match pending.remove(id) {
        true if kept.contains(id) => STILL_NEEDED,
        true => REMOVED,
        false => NOT_FOUND,
    }))?;
    removal.delete(data, &args[1]);
    Ok(reply)
}
