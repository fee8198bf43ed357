//! A seeded simulation of five hosts and their operator.
//!
//! Each node runs the real [`plan_start`](crate::replica::lifecycle::plan::plan_start) and the real state
//! machine. Disks, the network and consensus are models; `tests/sim` has the real consensus. Passwords,
//! TLS, shards, load balancers and older versions aren't modelled. Messages are delayed, and a node may
//! crash between any two steps.
//!
//! A seed sets a cluster up, and follows some procedures of the manual. Then the operator makes mistakes
//! while the network splits, and at last recovers the cluster. These rules are checked:
//!
//! 1. No node creates a cluster while a running node with other data lists it and can reach it, or has
//!    answered its last survey. For a node that starts alone, its first write counts as that moment.
//! 2. A node sets data aside only with a leader's approval, on an operator's command, or if no client
//!    has ever written to it.
//! 3. Once the faults end, each procedure ends in one serving cluster, which has the right data.
//! 4. A node that starts as its cluster's only member takes no write beside another cluster that it
//!    lists, and that it could reach since its start.
//!
//! | file | what it has |
//! |---|---|
//! | `world` | hosts, disks, time and faults |
//! | `process` | the start and the end of a process, and its calls |
//! | `actions` | the I/O that the state machine asks for |
//! | `consensus` | leaders, members and writes |
//! | `operator` | the procedures and the mistakes |
//! | `checks` | the rules |

mod actions;
mod checks;
mod consensus;
mod operator;
mod process;
mod world;

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use world::World;

use crate::tiers::few_or_all;

/// These have to happen in any run of at least the default number of seeds.
const EVENTS: [&str; 12] = [
    "creates a cluster with its list",
    "creates a cluster from its seed",
    "gives up its seed",
    "holds its seed",
    "refuses requests",
    "refuses requests with data",
    "keeps a late write",
    "FinishLeaving",
    "EndRebuild",
    "DiscardBootstrap",
    "sets data aside: Approval",
    "sets data aside: Command",
];

const DEFAULT_SEEDS: u64 = 300;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn play(seed: u64) -> BTreeSet<String> {
    let mut world = World::new(seed, setting("VERBOSE").is_some());
    world.set_up();
    for _ in 0..3 {
        world.follow_a_procedure();
    }
    world.make_mistakes();
    world.recover_from_mistakes();
    world.events
}

#[test]
fn no_operator_and_no_crash_gets_a_second_cluster_past_the_nodes() {
    let first = setting("LIFE_FIRST").unwrap_or(1);
    let count = setting("LIFE_SEEDS").unwrap_or(few_or_all(10, DEFAULT_SEEDS));
    let mut events = BTreeSet::new();
    for seed in first..first + count {
        let Ok(happened) = catch_unwind(|| play(seed)) else {
            panic!("LIFE_FIRST={seed} LIFE_SEEDS=1 VERBOSE=1 cargo test --lib tests::simulation");
        };
        events.extend(happened);
    }

    let missing = Vec::from_iter(EVENTS.into_iter().filter(|event| !events.contains(*event)));
    assert!(count < DEFAULT_SEEDS || missing.is_empty(), "never happened: {missing:?}");
}
