//! The number of cases of a slow test, which depends on the tier.
//!
//! The first tier isn't optimised, so that it builds quickly. The second one runs the same tests
//! optimised, and in full. A slow test that has only one case is left to the second tier with
//! `#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]`.
//! tools/build.rs sets that flag.

/// Returns `few` in an unoptimised build, and otherwise `all`.
pub fn few_or_all<T>(few: T, all: T) -> T {
    if cfg!(unoptimized) { few } else { all }
}
