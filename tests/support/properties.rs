//! The settings of all property tests.

use proptest::test_runner::{Config, RngSeed};

/// Runs this many cases, the same ones each time. `PROPTEST_RNG_SEED` chooses others. A failure is
/// printed, and not written to the source tree.
pub fn cases(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
