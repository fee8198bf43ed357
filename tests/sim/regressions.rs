//! Runs that have failed before. A change of the product or of the plans changes what a seed does, so
//! each test asserts the situation that it is about.

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::plan::{Fault, Plan};
use super::run;
use super::starts::Start;
use super::world::World;

/// Checks that runs with many new nodes, tiny messages and a slow disk pass, up to one whose cluster
/// needs more than the timeout to become healthy. `first_seed` is one that had this when it was chosen.
fn assert_recovers_late(reorder: bool, first_seed: u64) {
    let mut plan = World::new(1_798_840_629_252, false).plan;
    plan.chunk_bytes = 100;
    plan.append_bytes = 150;
    plan.reorder = reorder;

    let recovers_late = |seed| {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut world = World::with_plan(plan.clone(), rng, false);
        world.run();
        world.trace.count_of("late recoveries") > 0
    };
    assert!(
        (first_seed..first_seed + 50).any(recovers_late),
        "all clusters have recovered in time"
    );
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn many_new_nodes_may_share_a_slow_disk_past_the_timeout() {
    let reorder = false;
    assert_recovers_late(reorder, 6);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn many_new_nodes_catch_up_once_their_connections_keep_the_order() {
    let reorder = true;
    assert_recovers_late(reorder, 13);
}

/// An upgrade restarts all nodes of a shard before any of them has received log time again.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_key_expires_early_if_nodes_with_wrong_clocks_restart_during_an_election() {
    let seed = 2_001_798_923_502_521;
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut plan = Plan::generate(&mut rng, seed);
    plan.start = Start::Upgraded;
    assert!(plan.wall_off_ms >= 10_000, "the wall clocks are right");
    assert!(plan.ttl_tolerance_us().is_some(), "TTLs aren't checked");

    let mut world = World::with_plan(plan, rng, false);
    world.run();
    assert!(world.trace.count_of("crashes with an old clock note") > 0);
}

/// Checks that runs with this plan pass, up to one whose trace counts the situation. `first_seed` had
/// that situation when it was chosen.
fn assert_passes_with(plan: &Plan, first_seed: u64, situation: &str) {
    let has_situation = |seed| {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut world = World::with_plan(plan.clone(), rng, false);
        world.run();
        println!("seed {seed} has {} {situation}", world.trace.count_of(situation));
        world.trace.count_of(situation) > 0
    };
    assert!((first_seed..first_seed + 50).any(has_situation), "no run has {situation}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_retry_with_an_absolute_expiry_time_may_be_refused_while_the_clocks_are_untrusted() {
    let mut plan = World::new(1_799_519_723_088, false).plan;
    plan.faults = vec![Fault::CrashWithWrongClocks];
    plan.has_absolute_expiry = true;
    plan.has_collections = false;
    assert_passes_with(&plan, 0, "retries refused for a wrong time");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_shard_that_was_upgraded_alone_leaves_once_the_first_shard_is_upgraded() {
    let plan = World::new(2_001_799_519_723_117, false).plan;
    assert_passes_with(&plan, 11, "upgrades finished for a move");
}

/// The snapshot comes in tiny chunks, and each lost one costs a second.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_cluster_may_form_late_if_the_snapshot_for_its_last_node_keeps_arriving() {
    let mut plan = World::new(2_001_798_610_000_125, false).plan;
    plan.chunk_bytes = 100;
    plan.drop_ppm = 50_000;

    let forms_late = |seed| {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut world = World::with_plan(plan.clone(), rng, false);
        world.in_each_shard(World::wait_until_formed);
        world.trace.count_of("late formations") > 0
    };
    assert!((0..100).any(forms_late), "all clusters have formed in time");
}

/// These seeds have no premise, because their plans have changed since they failed. The test above,
/// that of a lagging follower in `shards/tests.rs` and that in `logs.rs` build their situations.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn seeds_with_shards_that_have_failed_before_pass() {
    for seed in [2_001_798_577_700_048, 2_001_798_610_000_125, 2_001_798_755_131_584] {
        assert!(!run(seed, false).failed, "repeat it: make sim SEED={seed} VERBOSE=1");
    }
}

/// Only recorded shards have users. With them, a tunnel delivers the first messages before the task
/// that carries the SUBSCRIBE has its reply. The front end keeps them behind that reply.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_subscription_in_another_shard_is_confirmed_although_the_cluster_has_users() {
    let mut world = World::new(2_001_799_187_271_006, false);
    assert!(world.plan.has_shards() && matches!(world.plan.start, Start::Recorded { .. }));
    world.run();
    assert!(world.trace.count_of("pushes to subscribers") > 0);
}
