//! The way in which a seed's cluster starts, and whether it is upgraded.
//!
//! Every fifth seed starts from the recorded directories of an old format. A third of the others
//! begin in the previous release's format, and half of those stay there. None of this uses random
//! numbers, so a new format changes no other part of a plan.

use raftcache::util::format::Format;

use super::recordings::{self, Recording};

/// The way in which a cluster starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// This version bootstraps the cluster in this format, which stays.
    StayingIn(Format),
    /// The previous release bootstraps the cluster, which is upgraded while faults happen.
    Upgraded,
    /// This version starts on recorded directories, and has to raise them to the floor by itself.
    Recorded {
        recording: Recording,
        /// The machine that starts only some seconds after the others.
        late_member: Option<usize>,
        /// Whether the operator asks for the newest format.
        is_upgraded: bool,
    },
}

/// The starts of new clusters, which the seeds take in turn.
const NEW_CLUSTERS: [Start; 6] = [
    Start::NEWEST,
    Start::Upgraded,
    Start::NEWEST,
    Start::NEWEST,
    Start::StayingIn(Format::FLOOR),
    Start::NEWEST,
];

/// The recordings for seeds with shards. A recording of a single cluster becomes the first shard.
const WITH_SHARDS: [Recording; 3] =
    [recordings::IN_A_MOVE, recordings::OF_EACH_FORMAT[3], recordings::OF_EACH_FORMAT[4]];

impl Start {
    /// The start of a cluster that a user creates today.
    pub const NEWEST: Self = Self::StayingIn(Format::NEWEST);

    /// The start of a seed with one cluster.
    pub fn of_cluster(seed: u64) -> Self {
        Self::recorded_or_new(seed, &recordings::OF_EACH_FORMAT)
    }

    /// The start of a seed with shards.
    pub fn of_shards(seed: u64) -> Self {
        Self::recorded_or_new(seed, &WITH_SHARDS)
    }

    /// The start of a seed whose clients need an empty cluster.
    pub fn of_new_cluster(seed: u64) -> Self {
        // The turn moves on after each round, because a plan chooses its clients by the seed's
        // remainders of 2 and 3.
        let count = NEW_CLUSTERS.len() as u64;
        let turn = (seed + seed / count) % count;
        NEW_CLUSTERS[turn as usize]
    }

    fn recorded_or_new(seed: u64, recordings: &[Recording]) -> Self {
        if seed % 5 != 1 {
            return Self::of_new_cluster(seed);
        }

        // The divisors share no factor, so all combinations occur.
        let turn = (seed / 5) as usize;
        let outage = turn % 11;
        Self::Recorded {
            recording: recordings[turn % recordings.len()],
            late_member: (outage < 2 * recordings::NODES).then_some(outage % recordings::NODES),
            is_upgraded: turn % 13 < 6,
        }
    }

    /// The format in which the first write is applied.
    pub fn format(self) -> Format {
        match self {
            Self::StayingIn(format) => format,
            Self::Upgraded | Self::Recorded { .. } => Format::FLOOR,
        }
    }

    /// Whether the operator asks for the newest format.
    pub fn is_upgraded(self) -> bool {
        matches!(self, Self::Upgraded | Self::Recorded { is_upgraded: true, .. })
    }

    /// The recording from which the run starts; `None` for a new cluster.
    pub fn recording(self) -> Option<Recording> {
        match self {
            Self::Recorded { recording, .. } => Some(recording),
            Self::StayingIn(_) | Self::Upgraded => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::*;
    use crate::plan::{
        BULK_SEEDS, LOAD_SEEDS, Plan, SHARD_SEEDS, SLOW_APPLY_SEEDS, UNLISTED_SEEDS,
    };

    /// The starts of 900 seeds of a kind, which are whole rounds of recordings and of new clusters.
    fn starts_from(kind: u64) -> Vec<Start> {
        let generate =
            |seed| Plan::generate(&mut Xoshiro256PlusPlus::seed_from_u64(seed), seed).start;
        (kind + UNLISTED_SEEDS..).take(900).map(generate).collect()
    }

    #[test]
    fn a_third_of_the_new_clusters_begin_in_the_previous_format_and_half_of_those_stay() {
        let count =
            |starts: &[Start], wanted| starts.iter().filter(|&&start| start == wanted).count();
        for kind in [0, BULK_SEEDS, SLOW_APPLY_SEEDS, SHARD_SEEDS] {
            let mut starts = starts_from(kind);
            starts.retain(|start| start.recording().is_none());
            assert_eq!(6 * count(&starts, Start::Upgraded), starts.len(), "{kind}");
            assert_eq!(6 * count(&starts, Start::StayingIn(Format::FLOOR)), starts.len(), "{kind}");
        }

        // An upgrade would restart nodes, which a load without faults doesn't expect.
        let starts = starts_from(LOAD_SEEDS);
        assert_eq!(3 * count(&starts, Start::StayingIn(Format::FLOOR)), starts.len());
    }

    /// After the floor is raised, this fails until the format below it has a recording.
    #[test]
    fn each_format_below_the_floor_starts_with_all_members_and_with_one_down() {
        for kind in [0, SLOW_APPLY_SEEDS] {
            let starts = starts_from(kind);
            for format in (1..Format::FLOOR.0).map(Format) {
                for late in [None, Some(0), Some(1), Some(2)] {
                    let is_wanted = |start: &Start| {
                        matches!(*start, Start::Recorded { recording, late_member, .. }
                            if recording.format == format && late_member == late)
                    };
                    assert!(starts.iter().any(is_wanted), "{kind}: {format}, {late:?}");
                }
            }
        }
    }
}
