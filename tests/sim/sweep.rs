//! Runs many seeds of each kind on all cores, up to a number or for a time.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::plan::{
    BULK_SEEDS, LOAD_SEEDS, MIXED_SEEDS, SECOND, SHARD_SEEDS, SLOW_APPLY_SEEDS, UNLISTED_SEEDS,
    VOLUME_SEEDS,
};
use super::tiers::few_or_all;
use super::{Outcome, load, mixed, run, setting, shards};

/// The seed at which both tiers of tests begin.
const FIRST_FIXED_SEED: u64 = UNLISTED_SEEDS + 1;

/// The kinds of events that have to happen in plain seeds.
const EVENT_KINDS: [&str; 91] = [
    "oracle: waiters without an element",
    "address changes",
    "answered retries",
    "blocked classes of links",
    "bridges",
    "clones",
    "commits before the own disk",
    "conditional operations",
    "conflicting changes",
    "crashes after a stall",
    "crashes after sending",
    "crashes of all nodes",
    "crashes of all nodes with wrong clocks",
    "crashes of new leaders",
    "crashes while recovering",
    "crashes with an old clock note",
    "changes of the election timeout",
    "crashes",
    "delayed answers",
    "deletes behind a write in flight",
    "writes refused behind a failed one",
    "dials that a firewall refused",
    "dials that an exited leader refused",
    "disks damaged",
    "disks lost",
    "downgrades",
    "elections with crashes",
    "elections",
    "full disks",
    "isolations",
    "inquiries",
    "jobs that workers waited for",
    "late snapshots",
    "leaders left with learners",
    "leaders left with read replicas",
    "leaders without a majority",
    "lease reads",
    "stale disks noticed",
    "looks after UNKNOWN",
    "lost transfers",
    "membership changes",
    "messages damaged",
    "messages lost",
    "members replaced by a namesake",
    "members replaced without their volume",
    "namesakes",
    "namesakes removed again",
    "nodes added",
    "nodes that joined",
    "nodes that left",
    "nodes that stopped themselves",
    "old versions refused",
    "one-way cuts",
    "pauses",
    "pauses with stopped clocks",
    "promotions",
    "read replicas added",
    "read replicas promoted",
    "reads by read index",
    "reads that waited outside of the router",
    "rebuilds",
    "recorded members that start late",
    "recordings found whole",
    "refused requests",
    "refused starts",
    "removals",
    "removals while a disk hangs",
    "relayed requests",
    "requested transfers",
    "restarts of voters",
    "returning leaders",
    "second instances refused",
    "series of leader crashes",
    "slow disks",
    "slow peers",
    "snapshots received",
    "snapshots taken",
    "snapshots within a second",
    "splits",
    "stalled disks",
    "stuck wall clocks",
    "torn writes",
    "truncations",
    "unknown outcomes",
    "unmounted volumes",
    "upgrades during faults",
    "wall clock jumps",
    "watches that broke",
    "watches that held",
    "writes of closed sockets",
    "wrong states",
];

/// The number of seeds that run in parallel.
pub fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Does some work for each item. A core takes the next item as soon as it is free.
pub fn on_all_cores<T>(items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items.fuse());
    let take_next = || items.lock().unwrap().next();

    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| {
                while let Some(item) = take_next() {
                    work(item);
                }
            });
        }
    });
}

/// A range of seeds whose plans have something in common.
struct Kind {
    name: &'static str,
    first: u64,
    count: u64,
    /// Its share of a run that is limited by time.
    percent: u32,
    /// The events that have to happen if the run has at least `enough_seeds` of this kind.
    events: &'static [&'static str],
    enough_seeds: u64,
}

/// The kinds of a run with `count` plain seeds from `first` on.
fn kinds(first: u64, count: u64) -> [Kind; 9] {
    // The first tier leaves the other kinds to the second.
    let tenth = few_or_all(count / 10, count.div_ceil(10));
    let kind = |name, first, count, percent| Kind {
        name,
        first,
        count,
        percent,
        events: &[],
        enough_seeds: 1,
    };

    // Ten of the fixed seeds are known to have all events, but ten fresh ones may not.
    let enough_seeds = if first == FIRST_FIXED_SEED { 10 } else { 100 };
    let shard_count = setting("SHARD_SEEDS").unwrap_or(tenth);
    let load_count = setting("LOAD_SEEDS").unwrap_or(tenth);
    let bulk_count = setting("BULK_SEEDS").unwrap_or(tenth);
    let volume_count = setting("VOLUME_SEEDS").unwrap_or(tenth);
    let mixed_count = setting("MIXED_SEEDS").unwrap_or(tenth);
    [
        Kind { events: &EVENT_KINDS, enough_seeds: 1000, ..kind("plain", first, count, 30) },
        Kind {
            events: &shards::EVENT_KINDS,
            enough_seeds,
            ..kind("with shards", SHARD_SEEDS + first, shard_count, 30)
        },
        Kind {
            events: &["pauses within entries"],
            ..kind("with slow applying", SLOW_APPLY_SEEDS + first, tenth, 5)
        },
        Kind {
            events: &load::EVENT_KINDS,
            enough_seeds,
            ..kind("with load", LOAD_SEEDS + first, load_count, 5)
        },
        Kind {
            events: &mixed::EVENT_KINDS,
            enough_seeds,
            ..kind("with mixed clients", MIXED_SEEDS + first, mixed_count, 10)
        },
        Kind {
            events: &mixed::EVENT_KINDS,
            enough_seeds: 100,
            ..kind(
                "with mixed clients and shards",
                SHARD_SEEDS + MIXED_SEEDS + first,
                mixed_count,
                5,
            )
        },
        kind("with slow links and disks", BULK_SEEDS + first, bulk_count, 5),
        kind("with small volumes", VOLUME_SEEDS + first, volume_count, 5),
        // Some mutants show only in these, so their rules are checked only if these run.
        kind("with links of any speed", first % UNLISTED_SEEDS, tenth, 5),
    ]
}

/// The results of many seeds together.
#[derive(Default)]
struct Totals {
    seeds: u64,
    virtual_us: u64,
    counts: BTreeMap<&'static str, u64>,
    failed: Vec<u64>,
}

impl Totals {
    fn record(&mut self, seed: u64, outcome: Outcome) {
        for (kind, number) in outcome.counts {
            *self.counts.entry(kind).or_insert(0) += number;
        }
        self.seeds += 1;
        self.virtual_us += outcome.virtual_us;
        if outcome.failed {
            println!("FAILED: {seed}");
            self.failed.push(seed);
        }
    }

    fn print(&self, took: Duration) {
        for (kind, number) in &self.counts {
            println!("{number:>10} {kind}");
        }

        let took = took.as_secs_f64();
        let virtual_s = self.virtual_us / SECOND;
        println!(
            "{} seeds, {virtual_s} virtual seconds in {took:.1} s: {:.0} a second, {:.0} seeds a \
             minute",
            self.seeds,
            virtual_s as f64 / took,
            self.seeds as f64 * 60.0 / took,
        );
    }
}

/// Runs the seeds of a kind. With a `budget` for the whole run, it runs as many as fit into its share.
fn run_kind(kind: &Kind, budget: Option<Duration>) -> Totals {
    println!("seeds {}, from {} on", kind.name, kind.first);
    let started_at = Instant::now();
    let is_due = |&number: &u64| match budget {
        Some(budget) => started_at.elapsed() < budget * kind.percent / 100,
        None => number < kind.count,
    };

    let totals = Mutex::new(Totals::default());
    on_all_cores((0..).take_while(is_due), |number| {
        let seed = kind.first + number;
        let outcome = run(seed, false);
        totals.lock().unwrap().record(seed, outcome);
    });

    let totals = totals.into_inner().unwrap();
    totals.print(started_at.elapsed());
    totals
}

#[test]
fn every_check_passes_for_all_seeds() {
    if let Some(seed) = setting("SEED") {
        println!("seed {seed}");
        let outcome = run(seed, setting("VERBOSE").is_some());
        println!("{:?}, trace {:x}", outcome.counts, outcome.hash);
        assert!(!outcome.failed, "the seed failed; repeat it: make sim SEED={seed} VERBOSE=1");
        return;
    }

    let count = setting("SEEDS").unwrap_or(few_or_all(1, 100));
    let first = setting("FIRST").unwrap_or(FIRST_FIXED_SEED);
    let budget = setting("MINUTES").map(|minutes| Duration::from_secs(60 * minutes));

    let mut seeds = 0;
    let mut failed = Vec::new();
    let mut missing: Vec<&str> = Vec::new();
    for kind in kinds(first, count) {
        let totals = run_kind(&kind, budget);
        let is_absent = |event: &&str| !totals.counts.contains_key(event);
        let absent = Vec::from_iter(kind.events.iter().copied().filter(is_absent));
        if totals.seeds >= kind.enough_seeds {
            missing.extend(absent);
        } else if !absent.is_empty() {
            println!("too few seeds to require these events, which did not happen: {absent:?}");
        }

        seeds += totals.seeds;
        failed.extend(totals.failed);
    }
    assert!(seeds > 0, "no seed has run");

    if let Some(seed) = failed.iter().min() {
        panic!("seeds {failed:?} failed; repeat the first one:\nmake sim SEED={seed} VERBOSE=1");
    }
    assert!(missing.is_empty(), "never happened: {missing:?}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_seed_always_gives_the_same_run() {
    for seed in [4711, SHARD_SEEDS + 4, LOAD_SEEDS + 3, MIXED_SEEDS + 1] {
        println!("seed {seed}");
        let hashes = [0, 1].map(|_| run(seed, false).hash);
        assert_eq!(hashes[0], hashes[1], "two runs of one seed differ");
    }
}
