//! The format in which a seed's cluster starts, and whether it is upgraded.
//!
//! Four seeds in five start in the newest format, as new clusters do. Every fifth one takes the next
//! of the older starts. None of this uses random numbers, so a new format changes no other part of a
//! plan.

use raftcache::util::format::Format;

use super::plan::{SHARD_SEEDS, UNLISTED_SEEDS};

/// The way in which a cluster starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    pub format: Format,
    /// Whether its nodes run the release of that format at first, and are upgraded while faults
    /// happen. Otherwise they run this version, and the format stays.
    pub is_upgraded: bool,
}

/// The older starts of a single cluster. The last release has two upgrades, because most users come
/// from it. The length shares no factor with 4 and 7, by which a plan chooses its clients.
const OLDER: [Start; 11] = [
    Start::upgraded_from(Format::V5),
    Start::upgraded_from(Format::V1),
    Start::staying_in(Format::V4),
    Start::upgraded_from(Format::V2),
    Start::staying_in(Format::V3),
    Start::upgraded_from(Format::V4),
    Start::upgraded_from(Format::V1),
    Start::staying_in(Format::V2),
    Start::upgraded_from(Format::V3),
    Start::upgraded_from(Format::V5),
    Start::staying_in(Format::V5),
];

/// The older starts of shards, which came with format 3. Each shard is upgraded for itself, so their
/// formats differ for a while.
const OLDER_WITH_SHARDS: [Start; 6] = [
    Start::upgraded_from(Format::V5),
    Start::staying_in(Format::V5),
    Start::upgraded_from(Format::V4),
    Start::staying_in(Format::V3),
    Start::upgraded_from(Format::V3),
    Start::staying_in(Format::V4),
];

impl Start {
    pub const fn staying_in(format: Format) -> Self {
        Self { format, is_upgraded: false }
    }

    pub const fn upgraded_from(format: Format) -> Self {
        Self { format, is_upgraded: true }
    }

    /// The start of a seed with one cluster, if its plan allows restarts.
    pub fn of_cluster(seed: u64) -> Self {
        Self::in_turn(seed, &OLDER)
    }

    /// The start of a seed with shards.
    pub fn of_shards(seed: u64) -> Self {
        let start = Self::in_turn(seed, &OLDER_WITH_SHARDS);
        let is_listed = seed - SHARD_SEEDS < UNLISTED_SEEDS;
        if is_listed && start.format < Format::NEWEST {
            // The list of mutants was made with these runs.
            return Self { format: Format::V3, ..start };
        }
        start
    }

    /// The start of a seed that the list of mutants may name. Some mutants show in only one run of a
    /// thousand, so these seeds keep the starts with which the list was made.
    pub fn of_listed_cluster(seed: u64, is_upgraded: bool) -> Self {
        match seed % 5 {
            0 => Self { format: Format::V2, is_upgraded },
            _ if is_upgraded => Self::upgraded_from(Format::V1),
            1 => Self::staying_in(Format::V3),
            _ => Self::staying_in(Format::NEWEST),
        }
    }

    fn in_turn(seed: u64, older: &[Self]) -> Self {
        if seed % 5 != 1 {
            return Self::staying_in(Format::NEWEST);
        }
        older[(seed / 5 % older.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::*;
    use crate::plan::{LOAD_SEEDS, Plan, SLOW_APPLY_SEEDS};

    /// Checks the share of the newest format in a kind of seeds, and returns their starts.
    fn starts_from(kind: u64) -> Vec<Start> {
        let generate =
            |seed| Plan::generate(&mut Xoshiro256PlusPlus::seed_from_u64(seed), seed).start;
        let starts = Vec::from_iter((kind + UNLISTED_SEEDS..).take(500).map(generate));
        let newest = starts.iter().filter(|start| start.format == Format::NEWEST);
        assert_eq!(newest.count(), 400, "seeds from {kind} on");
        starts
    }

    /// After a new format is added, this fails until the tables have the one before it.
    #[test]
    fn four_plans_in_five_have_the_newest_format_and_the_others_cover_all_older_ones() {
        let older_from = |first: Format| (first.0..Format::NEWEST.0).map(Format);
        for (kind, oldest) in
            [(0, Format::V1), (SLOW_APPLY_SEEDS, Format::V1), (SHARD_SEEDS, Format::V3)]
        {
            let starts = starts_from(kind);
            for format in older_from(oldest) {
                assert!(starts.contains(&Start::upgraded_from(format)), "{kind}: {format}");
            }
            for format in older_from(oldest.max(Format::V2)) {
                assert!(starts.contains(&Start::staying_in(format)), "{kind}: {format}");
            }
        }

        let starts = starts_from(LOAD_SEEDS);
        assert!(older_from(Format::V3).all(|format| starts.contains(&Start::staying_in(format))));
    }
}
