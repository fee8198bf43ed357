//! Single faults of slow links and disks.

use raftcache::replica::peer::LinkClass;
use raftcache::request::Request;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::faulty_disk::Crash;
use crate::plan::Plan;
use crate::rates::Rates;

const SLOW_LINKS: Rates = Rates { link: 100_000, disk: 100_000_000 };
const FAST: Rates = Rates { link: 10_000_000, disk: 100_000_000 };

/// Returns three voters with the default election timeout, and their machines, the leader's first.
fn three(rates: Rates, change: impl FnOnce(&mut Plan)) -> (World, [usize; 3]) {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut plan = Plan::calm(&mut rng, 1).with_bulk_load(rates);
    plan.heartbeat_ms = 50;
    change(&mut plan);

    let mut world = World::with_plan(plan, rng, false);
    world.wait_until_formed();
    world.pass(2 * SECOND);
    let leader = world.leader().unwrap();
    (world, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

impl World {
    fn term(&self) -> u64 {
        self.processes().map(|process| process.raft().term().0).max().unwrap()
    }

    /// Sends this many values to the leader at once.
    fn burst(&mut self, count: u64, bytes: u64) {
        for number in 0..count {
            let set = self.set_random(key(number), bytes);
            self.send_bulk(self.leader().unwrap(), vec![set]);
        }
        self.pass(MS);
    }

    fn has_whole_log(&self) -> bool {
        let last = self.processes().map(|process| process.raft().last()).max();
        self.processes().all(|process| Some(process.raft().applied()) == last)
    }

    fn problems(&mut self) -> String {
        format!("{:?}", self.ask(0, Request::Problems))
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_burst_on_slow_links_is_sent_once() {
    let (mut world, _) = three(SLOW_LINKS, |plan| plan.read_replicas = 1);
    let term = world.term();
    world.capacity.count_copies();
    world.burst(100, VALUE_BYTES);

    world.wait_for("the burst", 13 * SECOND, World::has_whole_log);
    world.capacity.check_copies();
    assert_eq!(world.term(), term);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_value_of_16_mib_at_16_mbit_causes_no_election_and_no_copy() {
    let (mut world, _) = three(Rates { link: 2_000_000, ..FAST }, |plan| {
        plan.disk_lag_bytes = 64 << 20;
        plan.snapshot_log_bytes = 64 << 20;
    });
    let term = world.term();
    world.capacity.count_copies();
    world.burst(1, 16 << 20);

    world.pass(7 * SECOND);
    assert!(!world.has_whole_log(), "the value is still on its way");
    world.wait_for("the value", 3 * SECOND, World::has_whole_log);
    world.capacity.check_copies();
    assert_eq!(world.term(), term);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn followers_that_drop_whole_windows_get_them_again_and_keep_their_leader() {
    let (mut world, [leader, one, another]) = three(FAST, |plan| plan.disk_lag_bytes = 30_000);
    let term = world.term();
    for follower in [one, another] {
        world.machines[follower].disk_stalled_until = world.now + 12 * SECOND;
    }
    for _ in 0..40 {
        world.burst(1, VALUE_BYTES);
        world.pass(20 * MS);
    }

    world.pass(10 * SECOND);
    let last = |machine: usize| world.machines[machine].process.as_ref().unwrap().raft().last();
    assert!(last(one).index.0 + 30 < last(leader).index.0, "it drops entries");
    let now = world.machines[leader].clock.read(world.now).time;
    let pinned = world.machines[leader].process.as_ref().unwrap().raft().pinned(now);
    assert!(pinned.is_some());
    let problems = world.problems();
    assert!(problems.contains("check its disk") && !problems.contains("network"), "{problems}");

    world.wait_for("the dropped entries", 6 * SECOND, World::has_whole_log);
    assert_eq!(world.term(), term);
}

/// Each turn compares the disk with the manual's formula.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lone_writes_keep_each_disk_within_the_formula_of_the_manual() {
    let (mut world, [leader, ..]) = three(FAST, |plan| {
        plan.segment_bytes = 32 << 10;
        plan.snapshot_log_bytes = 64 << 10;
    });
    for _ in 0..2000 {
        assert!(world.succeeds_at(leader, Command::set(key(0), "small")));
    }

    let written_bytes = world.machines[leader].disk.written_bytes() as u64;
    assert!(written_bytes > 2 * world.plan.disk_limit_bytes(0), "the load is too small");
}

#[test]
fn a_leader_whose_entries_are_lost_gives_way() {
    let (mut world, [leader, follower, _]) = three(FAST, |_| {});
    world.machines[leader].blocked_class = Some(LinkClass::Entries);
    world.burst(1, VALUE_BYTES);

    world.pass(3 * SECOND);
    assert!(world.leader().is_some_and(|next| next != leader));
    assert!(world.succeeds_at(follower, Command::set(key(0), "small")));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_voter_that_waits_for_a_snapshot_keeps_no_such_leader_in_office() {
    let (mut world, [leader, _, behind]) = three(FAST, |_| {});
    let node = world.machines[behind].process.as_ref().unwrap().node();
    world.crash(behind, Crash::Killed);
    for _ in 0..6 {
        world.burst(100, VALUE_BYTES);
        world.pass(SECOND);
    }

    world.machines[behind].blocked_class = Some(LinkClass::Snapshot);
    world.after(1, Event::Start { machine: behind });
    world.pass(2 * SECOND);
    assert!(world.processes().any(|process| process.raft().needs_snapshot(node)));

    world.machines[leader].blocked_class = Some(LinkClass::Entries);
    world.burst(1, VALUE_BYTES);
    world.wait_for("a step-down", 2 * SECOND, |world| world.leader() != Some(leader));
}

#[test]
fn a_leader_whose_entries_are_lost_stays_if_no_other_could_be_elected() {
    let (mut world, [leader, follower, down]) = three(FAST, |_| {});
    let term = world.term();
    world.crash(down, Crash::Killed);
    world.machines[leader].blocked_class = Some(LinkClass::Entries);
    world.burst(1, VALUE_BYTES);

    world.pass(20 * SECOND);
    assert_eq!((world.leader(), world.term()), (Some(leader), term));
    assert!(world.succeeds_at(follower, Command::Exists(key(0))), "reads still work");
    let problems = world.problems();
    assert!(problems.contains("check the network") && !problems.contains("disk"), "{problems}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_that_is_elected_again_waits_longer_each_time() {
    let (mut world, [leader, one, another]) = three(FAST, |_| {});
    let term = world.term();
    world.blocked.extend([(one, another), (another, one)]);
    world.machines[leader].blocked_class = Some(LinkClass::Entries);
    world.burst(1, VALUE_BYTES);

    world.pass(60 * SECOND);
    assert_eq!(world.leader(), Some(leader));
    assert!((term + 3..=term + 6).contains(&world.term()), "{} after {term}", world.term());

    world.machines[leader].blocked_class = None;
    world.wait_for("the entries", 11 * SECOND, World::has_whole_log);
}

/// Writes 6 MB, and returns the share of its link that a new member then uses, in percent.
fn share_of_join(snapshot_log_bytes: u64, leader_sync_us: u64) -> u64 {
    // This is a sixteenth of 200 Mbit/s, like all other sizes.
    let rates = Rates { link: 1_560_000, ..FAST };
    let (mut world, [leader, ..]) =
        three(rates, |plan| plan.snapshot_log_bytes = snapshot_log_bytes);
    for number in 0..600 {
        let set = world.set_random(key(number), VALUE_BYTES);
        assert!(world.succeeds_at(leader, set));
    }

    world.plan.delay_us = (40 * MS, 40 * MS);
    world.plan.sync_us = (1, 1);
    world.machines[leader].disk_slowdown = leader_sync_us;

    world.capacity.count_copies();
    world.add_read_replica();
    let sent_bytes = |world: &World| {
        let all = world.capacity.sent.iter().flat_map(BTreeMap::values);
        all.map(|sent| sent.new_bytes).max().unwrap_or(0)
    };

    world.wait_for("the first megabyte", TIMEOUT_US, |world| sent_bytes(world) > 1_000_000);
    let began_at = world.now;
    world.wait_for("two more", TIMEOUT_US, |world| sent_bytes(world) > 3_000_000);
    100 * 2_000_000 * SECOND / (world.now - began_at) / rates.link
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_snapshot_fills_a_link_with_a_long_round_trip() {
    let share = share_of_join(1 << 20, 100);
    assert!(share >= 90, "{share} %");
}

/// Each read of the journal waits for a sync.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_member_gets_more_than_one_append_from_the_journal_for_each_sync() {
    let share = share_of_join(1 << 30, 200 * MS);
    assert!(share >= 40, "{share} %");
}
