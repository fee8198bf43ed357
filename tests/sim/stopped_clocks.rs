//! Machines that a hypervisor pauses together with their clocks, in both read modes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raftcache::raft::ReadMode;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::checkers::linearizability::{self, Failure};
use super::plan::{Fault, Plan, StoppedClocks};
use super::world::World;

/// A cluster whose only faults are such pauses.
fn paused_world(seed: u64, read_modes: &'static [ReadMode]) -> World {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let plan = Plan {
        read_modes,
        stopped_clocks: StoppedClocks::All,
        faults: vec![Fault::Pause],
        clients: 10,
        rest_ms: 300,
        fault_every_ms: 5000,
        ..Plan::calm(&mut rng, 1)
    };
    World::with_plan(plan, rng, false)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn stopped_clocks_break_a_lease_but_not_the_default() {
    let breaks_lease = |&seed: &u64| {
        let mut world = paused_world(seed, &[ReadMode::Lease]);
        let has_failed = catch_unwind(AssertUnwindSafe(|| world.run())).is_err();
        let verdict = linearizability::check_within(&world.told.history, 1_000_000);
        has_failed && matches!(verdict, Err(Failure::NotLinearizable(_)))
    };
    let seed = (0..20).find(breaks_lease).expect("no client has noticed a lease on stopped clocks");

    let mut world = paused_world(seed, &[ReadMode::ReadIndex]);
    world.run();
    assert!(world.trace.count_of("pauses with stopped clocks") > 0);
}
