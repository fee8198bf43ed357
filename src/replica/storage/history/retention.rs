//! Chooses the old segments and snapshots that a node keeps.
//!
//! The history shrinks from its old end, by one base with the segments up to the next. So what is
//! left is always usable. Most snapshots are dropped at once, because the entries lead to the same
//! states. A few stay, so that a rewind is quick and the history shrinks in small steps.

use std::time::Duration;

use crate::raft::Index;

/// A snapshot stays if this part of the time or of the size has passed since the base before it.
const STEPS: u64 = 4;

/// The extent of a node's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The time for which each state stays within reach.
    pub duration: Duration,
    /// The largest size of the files that only the history needs.
    pub bytes: u64,
}

/// A segment or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub name: String,
    pub bytes: u64,
    /// Whether it is in the subfolder. The others belong to the journal.
    pub is_retired: bool,
    /// The time at which a segment was created or a snapshot completed, in milliseconds since 1970.
    pub wall_ms: u64,
}

/// A segment whose header may be unreadable.
#[derive(Debug, Clone)]
pub struct Segment {
    pub file: File,
    pub number: u64,
    /// The index of the last entry before it, as its header says.
    pub after: Option<Index>,
}

/// A snapshot.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub file: File,
    pub last: Index,
}

/// The files of a data directory and of its subfolder.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// The segments, by their numbers.
    pub segments: Vec<Segment>,
    /// The snapshots, by their indexes.
    pub snapshots: Vec<Snapshot>,
    /// The indexes up to which snapshots have replaced the log.
    pub gaps: Vec<Index>,
}

/// The decision on the files of an [`Inventory`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The names of the files to delete.
    pub deleted: Vec<String>,
    /// The index of the oldest base that stays.
    pub oldest: Index,
    /// The time from which on all states are within reach; `None` without any base.
    pub since_ms: Option<u64>,
    /// The size of the retired files that stay.
    pub bytes: u64,
    /// Whether the size has cost states that are within the duration.
    pub is_cut_short: bool,
}

/// A snapshot, or the state before entry 1.
#[derive(Clone, Copy)]
struct Base<'a> {
    index: Index,
    wall_ms: u64,
    snapshot: Option<&'a File>,
    /// Whether the journal itself needs it.
    is_needed: bool,
}

impl Base<'_> {
    /// Whether none of the `breaks` of the log lies between this base and an index.
    fn leads_to(&self, index: Index, breaks: &[Index]) -> bool {
        !breaks.iter().any(|&gap_end| self.index < gap_end && gap_end <= index)
    }
}

impl Inventory {
    /// The size of the files that only the history needs.
    pub fn retired_bytes(&self) -> u64 {
        let segments = self.segments.iter().map(|segment| &segment.file);
        let files = segments.chain(self.snapshots.iter().map(|snapshot| &snapshot.file));
        files.filter(|file| file.is_retired).map(|file| file.bytes).sum()
    }

    /// Decides which files go. With a `now_ms` of 0, none goes because of its age.
    pub fn plan(&self, limits: Limits, now_ms: u64) -> Plan {
        let breaks = self.breaks();
        let bases = self.spaced_bases(limits, &breaks);

        // A base is too old only when the next one covers the whole duration by itself.
        let oldest_ms = now_ms.saturating_sub(limits.duration.as_millis() as u64);
        let mut kept = &bases[..];
        while let [oldest, next, ..] = kept
            && !oldest.is_needed
            && next.wall_ms <= oldest_ms
        {
            kept = &kept[1..];
        }

        let wanted = kept.len();
        while kept.first().is_some_and(|oldest| !oldest.is_needed)
            && self.keeping(kept).bytes > limits.bytes
        {
            kept = &kept[1..];
        }

        let unbroken = kept.iter().find(|base| base.leads_to(Index(u64::MAX), &breaks));
        let since_ms = unbroken.map(|base| base.wall_ms);
        // Without the time, `wanted` also counts bases that are too old. Their loss is no shortfall.
        let spans_duration = kept.first().zip(kept.last()).is_some_and(|(oldest, newest)| {
            Duration::from_millis(newest.wall_ms.saturating_sub(oldest.wall_ms)) >= limits.duration
        });
        let is_cut_short = kept.len() < wanted && !spans_duration;
        Plan { since_ms, is_cut_short, ..self.keeping(kept) }
    }

    /// The bases, without those that the one before leads to within a step of time and of size.
    fn spaced_bases(&self, limits: Limits, breaks: &[Index]) -> Vec<Base<'_>> {
        let step_ms = limits.duration.as_millis() as u64 / STEPS;
        let mut bases: Vec<Base> = Vec::new();
        for base in self.bases() {
            let is_close = |before: &Base| {
                before.leads_to(base.index, breaks)
                    && base.wall_ms < before.wall_ms.saturating_add(step_ms)
                    && self.log_bytes(before.index, base.index) < limits.bytes / STEPS
            };
            if base.is_needed || !bases.last().is_some_and(is_close) {
                bases.push(base);
            }
        }
        bases
    }

    /// The indexes up to which entries are missing.
    fn breaks(&self) -> Vec<Index> {
        let mut breaks = self.gaps.clone();
        let mut expected = None;
        for segment in &self.segments {
            let Some(after) = segment.after else { continue };
            if expected != Some(segment.number) {
                breaks.push(after);
            }
            expected = segment.number.checked_add(1);
        }
        breaks
    }

    fn bases(&self) -> impl Iterator<Item = Base<'_>> {
        let first = self.segments.first().filter(|segment| segment.after == Some(Index(0)));
        let beginning = first.map(|segment| Base {
            index: Index(0),
            wall_ms: segment.file.wall_ms,
            snapshot: None,
            is_needed: !segment.file.is_retired,
        });
        beginning.into_iter().chain(self.snapshots.iter().map(|snapshot| Base {
            index: snapshot.last,
            wall_ms: snapshot.file.wall_ms,
            snapshot: Some(&snapshot.file),
            is_needed: !snapshot.file.is_retired,
        }))
    }

    /// The size of the segments that begin between two indexes.
    fn log_bytes(&self, from: Index, to: Index) -> u64 {
        let is_between =
            |segment: &&Segment| segment.after.is_some_and(|after| from <= after && after < to);
        self.segments.iter().filter(is_between).map(|segment| segment.file.bytes).sum()
    }

    /// The plan that keeps these bases, and the segments behind the oldest.
    fn keeping(&self, bases: &[Base]) -> Plan {
        let oldest = bases.first().map_or(Index(u64::MAX), |base| base.index);
        let is_covered = |segment: &Segment| segment.after.is_some_and(|after| after <= oldest);
        // Once the oldest base is one of the journal's snapshots, its own segments have all entries.
        let journal_suffices =
            bases.first().is_none_or(|base| base.is_needed && base.snapshot.is_some());
        let first_needed = if journal_suffices {
            self.segments.len()
        } else {
            self.segments.iter().rposition(is_covered).unwrap_or(0)
        };

        let segments = self.segments.iter().enumerate();
        let segments = segments.map(|(place, segment)| (&segment.file, place >= first_needed));
        let snapshots = self.snapshots.iter().map(|Snapshot { file, .. }| {
            (file, bases.iter().any(|base| base.snapshot == Some(file)))
        });

        let mut plan = Plan { oldest, ..Plan::default() };
        for (file, stays) in segments.chain(snapshots).filter(|(file, _)| file.is_retired) {
            if stays {
                plan.bytes += file.bytes;
            } else {
                plan.deleted.push(file.name.clone());
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY: Limits = Limits { duration: Duration::from_secs(24 * 3600), bytes: u64::MAX };

    /// A node that fills a segment of 10 bytes with 100 entries each hour, and then takes a snapshot
    /// of 1 byte. It follows each plan, and returns the last.
    fn run(inventory: &mut Inventory, hours: std::ops::Range<u64>, limits: Limits) -> Plan {
        let mut plan = Plan::default();
        for hour in hours {
            let file = |kind: &str, bytes, hour| File {
                name: format!("{kind}{hour}"),
                bytes,
                is_retired: false,
                wall_ms: hour * HOUR_MS,
            };
            let number = hour + 1;
            let after = Some(Index(100 * hour));
            inventory.segments.push(Segment { file: file("segment", 10, hour), number, after });
            let last = Index(100 * (hour + 1));
            inventory.snapshots.push(Snapshot { file: file("snapshot", 1, hour + 1), last });

            if hour > 0 {
                for segment in inventory.segments.iter_mut().rev().skip(1) {
                    segment.file.is_retired = true;
                }
                for snapshot in inventory.snapshots.iter_mut().rev().skip(2) {
                    snapshot.file.is_retired = true;
                }
            }

            plan = inventory.plan(limits, (hour + 1) * HOUR_MS);
            inventory.segments.retain(|segment| !plan.deleted.contains(&segment.file.name));
            inventory.snapshots.retain(|snapshot| !plan.deleted.contains(&snapshot.file.name));
            assert_eq!(inventory.retired_bytes(), plan.bytes);
            assert!(plan.bytes <= limits.bytes);
            assert_eq!(inventory.segments[0].after, Some(plan.oldest), "no segment lacks its base");
        }
        plan
    }

    #[test]
    fn the_history_covers_its_duration_with_a_few_snapshots() {
        let inventory = &mut Inventory::default();
        assert_eq!(run(inventory, 0..20, DAY).since_ms, Some(0));
        for hour in 20..100 {
            let plan = run(inventory, hour..hour + 1, DAY);
            let hours = hour + 1 - plan.since_ms.unwrap() / HOUR_MS;
            assert!((24.min(hour)..=30).contains(&hours) && !plan.is_cut_short, "{hours}");
            assert!(inventory.snapshots.len() <= 7);
        }
    }

    #[test]
    fn the_size_shortens_the_history_in_steps_and_down_to_nothing() {
        let inventory = &mut Inventory::default();
        run(inventory, 0..20, Limits { bytes: 130, ..DAY });
        for hour in 20..60 {
            let plan = run(inventory, hour..hour + 1, Limits { bytes: 130, ..DAY });
            assert!(plan.bytes >= 80, "{plan:?}");
        }

        let plan = run(inventory, 60..61, Limits { bytes: 0, ..DAY });
        assert!(plan.is_cut_short && plan.since_ms == Some(60 * HOUR_MS), "{plan:?}");
    }

    #[test]
    fn without_the_time_only_the_size_shortens_the_history() {
        let inventory = &mut Inventory::default();
        let bytes = run(inventory, 0..20, DAY).bytes;
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let plan = inventory.plan(Limits { duration: hours(1), ..DAY }, 0);
        assert!(plan.deleted.is_empty() && plan.since_ms == Some(0), "{plan:?}");

        for (duration, is_cut_short) in [(hours(1), false), (hours(20), true)] {
            let plan = inventory.plan(Limits { duration, bytes: bytes - 1 }, 0);
            assert!(plan.bytes < bytes && plan.is_cut_short == is_cut_short, "{plan:?}");
        }
    }

    #[test]
    fn the_snapshot_after_a_gap_stays_and_the_reach_counts_from_there() {
        for is_received in [true, false] {
            let inventory = &mut Inventory::default();
            run(inventory, 0..8, DAY);
            match is_received {
                true => inventory.gaps.push(Index(800)),
                false => inventory.segments[7].after = None,
            }
            assert_eq!(run(inventory, 8..12, DAY).since_ms, Some(8 * HOUR_MS));
            assert_eq!(inventory.segments[0].number, 1, "the states before the gap stay too");
        }
    }
}
