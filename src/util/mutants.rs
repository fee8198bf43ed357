//! Mutants: rules of this program that can be broken on purpose, to check that the tests notice.
//!
//! A simulator that finds no bugs proves little, unless it is known to find them. Each [`Mutant`]
//! breaks one rule. The source has only the true rules: `make mutants` copies it, and adds a *hook*
//! for each mutant to that copy. The hooks are written in `tests/mutants`. A hook returns early, or
//! replaces a value that the rule reads:
//!
//! ```text
//! if mutants::on(Mutant::VoteForShorterLog) {
//!     return true;
//! }
//! candidate_last >= own_last
//! ```
//!
//! Some mutants are not about this program, but about a disk, a clock or a network that doesn't do
//! what it should. They live in the simulated disk (`tests/support/faulty_disk.rs`) and in
//! `tests/sim`, so they need no copy, and have no effect in a real node.
//!
//! Mutants exist only with the cargo feature `mutants`, which is off by default. Without it, [`on`]
//! is the constant `false`. With it, at most one mutant is chosen for the whole process: by `choose`,
//! or by the environment variable `RAFTCACHE_MUTANT`. The variable also works for `cached`, for
//! `cachecli` and for any test. Choosing a mutant whose hook is missing fails.
//!
//! Some rules are checked in two places, and the second check would stop the mutant at once. If a
//! careless programmer would have forgotten both, the mutant breaks both. Otherwise the tests show
//! the second check at work, which is as good.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/internals/testing.md"))]

mod list;
mod replication;

use std::str::FromStr;

pub use list::{ALL, Mutant};

impl Mutant {
    /// Whether this mutant breaks a rule of the product, and not a part of the simulator.
    pub fn needs_hook(self) -> bool {
        !matches!(
            self,
            Self::SegmentNameNotSynced
                | Self::SnapshotNameNotSynced
                | Self::SnapshotNotSynced
                | Self::StaleClock
                | Self::StateHashIgnored
                | Self::SyncErrorIgnored
                | Self::SyncSkipped
                | Self::UnknownCalledRefused
        )
    }
}

impl FromStr for Mutant {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = ALL.iter().copied().find(|mutant| mutant.name() == name);
        found.ok_or_else(|| format!("there is no mutant {name:?}"))
    }
}

/// Whether the rule of this mutant is broken in this process.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn on(_: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub use chosen::{choose, on};

/// Whether the rule of one of these mutants is broken in this process.
#[inline(always)]
pub fn any<const N: usize>(mutants: [Mutant; N]) -> bool {
    mutants.into_iter().any(on)
}

/// Reads `RAFTCACHE_MUTANT` at the start of a binary. Without hooks nothing else would, and the binary
/// would run with the true rule although a mutant was asked for.
pub fn read_choice() {
    on(ALL[0]);
}

#[cfg(feature = "mutants")]
mod chosen {
    //! The choice of the mutant. It is global, because the rules are all over the program.

    use std::sync::atomic::{AtomicUsize, Ordering};

    use crate::util::mutants::Mutant;

    /// `make mutants` sets this in its copy of the source.
    const HAS_HOOKS: bool = false;

    const NOT_ASKED: usize = 0;
    const NONE: usize = 1;
    const FIRST: usize = 2;

    static CHOSEN: AtomicUsize = AtomicUsize::new(NOT_ASKED);

    /// Whether the rule of this mutant is broken in this process.
    #[inline(always)]
    pub fn on(mutant: Mutant) -> bool {
        match CHOSEN.load(Ordering::Relaxed) {
            NOT_ASKED => from_environment() == Some(mutant),
            chosen => chosen == FIRST + mutant as usize,
        }
    }

    /// Activates one mutant from now on, or none.
    ///
    /// # Panics
    ///
    /// If the mutant needs a hook, and this build was made from the source without hooks.
    pub fn choose(mutant: Option<Mutant>) {
        if let Some(mutant) = mutant
            && mutant.needs_hook()
            && !HAS_HOOKS
        {
            panic!("this build has no hook for {}: use `make mutants`", mutant.name());
        }

        let chosen = mutant.map_or(NONE, |mutant| FIRST + mutant as usize);
        CHOSEN.store(chosen, Ordering::Relaxed);
    }

    #[cold]
    fn from_environment() -> Option<Mutant> {
        let name = std::env::var("RAFTCACHE_MUTANT").ok().filter(|name| !name.is_empty());
        let mutant = name.map(|name| name.parse().unwrap_or_else(|error| panic!("{error}")));
        choose(mutant);
        mutant
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_mutant_has_a_unique_name_and_a_description() {
        let names: BTreeSet<&str> = ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), ALL.len());
        for &mutant in ALL {
            assert_eq!(mutant.name().parse(), Ok(mutant));
            assert!(mutant.rule().ends_with('.'), "{}", mutant.rule());
        }
        assert!("Perfect".parse::<Mutant>().is_err());
    }

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn without_the_feature_no_mutant_is_active() {
        assert!(!ALL.iter().any(|&mutant| on(mutant)));
    }
}
