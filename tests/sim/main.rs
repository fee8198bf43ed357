//! A deterministic simulator. It runs a cluster of whole nodes on a simulated network, with
//! simulated disks and clocks. One seed decides everything that happens.
//!
//! Each seed generates a plan: the number of nodes, how slow everything is, and which faults happen
//! how often. For fifty seconds of virtual time, faults happen while clients send requests. Then
//! all faults are healed, and the cluster has to become healthy again. The simulator checks the
//! nodes after every turn, and all replies that clients got.
//!
//! ```text
//!  plan       what the seed generates         invariants  what must hold after every turn
//!  world      events, in the order of time    logs        what must hold for all logs
//!  node       a machine and its process       checkers/   what must hold for all replies
//!  clock      the clocks of a machine         clients     what clients send
//!  faults     single faults                   operator    adds, removes and moves nodes
//!  scenarios  faults in several steps         mutants     shows that broken rules are noticed
//!  damage     damaged files                   trace       the events, as text and as a hash
//!  versions   old and new binaries, upgrades  old_version what the previous release can't decode
//!  mistakes   what operators get wrong        wrong_disks copied, cloned and missing disks
//!  handshakes which processes are connected   subscribers publishers and their messages
//!  queues     jobs, and workers that wait for them
//!  shards     adds and removes shards         tunnels     the connections between shards
//!  pipelines  the order within a slot         load        overload and full caches
//!  costs      the time that applying takes    trackers    clients that cache a key
//!  splits     commands on several slots       starts      the format in which a seed begins
//!  recordings directories of old formats      migration   a crash at each write of their raise
//!  closing    clients that close early        unknown     clients that look after UNKNOWN
//!  rates      finite links and disks          capacity    catching up under load, without copies
//!  transactions  those near a limit, which have to be applied whole or not at all
//!  read_replicas  members that never vote     late_log    the log beside an unfinished snapshot
//!  order      no holes in a pipeline, and no overtaking between connections
//!  watches    transactions that watch an absent key
//!  oracle/    every reply against the committed log
//!  mixed      clients with all kinds of requests, for the oracle
//!  front_ends the real front ends of some     resp        Redis' commands and replies
//!  passwords  edited files of nodes that are started like Redis
//!  node_keys  the rotation of the key by which nodes know each other
//!  sweep      runs many seeds of each kind    regressions runs that have failed before
//! ```
//!
//! `make sim SEEDS=1000` or `make sim MINUTES=10` runs new seeds. `make sim SEED=7 VERBOSE=1` repeats
//! one, and prints all events. `make mutants` checks that the simulator notices broken rules.

mod capacity;
mod checkers;
mod clients;
mod clock;
mod closing;
mod collections;
mod costs;
mod damage;
mod faults;
#[expect(dead_code, reason = "the tests of the write-ahead log use the rest")]
#[path = "../support/faulty_disk.rs"]
mod faulty_disk;
#[path = "../support/fences.rs"]
mod fences;
mod front_ends;
mod handshakes;
mod invariants;
mod late_log;
mod load;
mod logs;
mod migration;
mod mistakes;
mod mixed;
#[cfg(feature = "mutants")]
mod mutants;
mod node;
mod node_keys;
mod old_version;
mod operator;
mod oracle;
mod order;
mod passwords;
mod pipelines;
mod plan;
mod queues;
mod rates;
mod read_replicas;
mod recordings;
mod regressions;
mod resp;
mod scenarios;
mod shards;
mod splits;
mod starts;
mod stopped_clocks;
mod subscribers;
mod sweep;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/templates.rs"]
mod templates;
#[path = "../support/tiers.rs"]
mod tiers;
mod trace;
mod trackers;
mod transactions;
mod tunnels;
mod unknown;
mod versions;
mod watches;
mod world;
mod wrong_disks;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use checkers::{exactly_once, linearizability, stale, ttl};
use faulty_disk::Crash;
use node::{Machine, StateFault};
use plan::SECOND;
use raftcache::raft::Index;
use raftcache::wal::Disk;
use world::{Event, World};

/// A run allocates all the time, and the system's allocator is slow at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long anything may take when there are no more faults.
const TIMEOUT_US: u64 = 30 * SECOND;

/// The number of operations that each seed has to complete.
const OPERATIONS: u64 = 1000;

impl World {
    fn is_formed(&self) -> bool {
        let roles = |number: usize| {
            let members = self.machines[number].process.as_ref()?.raft().applied_membership();
            Some((members.voters().count(), members.read_replicas().len()))
        };
        self.leader().and_then(roles) == Some((self.plan.nodes, self.plan.read_replicas))
    }

    /// Whether all nodes that were not removed are running, have their roles, and have applied the whole
    /// log.
    fn is_healthy(&self) -> bool {
        let Some(leading) = self.leader_process() else { return false };
        let raft = leading.raft();

        let is_healthy = |machine: &Machine| {
            let Some(process) = &machine.process else { return machine.retired };
            let own = process.raft();
            let node = process.node();
            let members = raft.applied_membership();
            let has_role = if machine.read_replica {
                members.is_read_replica(node) && members.replacements().is_empty()
            } else {
                members.is_voter(node)
            };
            has_role
                && own.applied() == raft.applied()
                && own.leader() == Some(raft.id())
                && own.has_room()
                && process.paused.is_none()
        };

        self.operator.is_at_rest(self.now)
            && raft.applied().index == raft.commit()
            && self.machines.iter().all(is_healthy)
    }

    /// Whether the cluster's time is near that of the wall clocks, if those agree and are trusted.
    fn has_right_time(&self) -> bool {
        let mut errors_ms = Vec::new();
        for machine in self.machines.iter().filter(|machine| !machine.read_replica) {
            let Some(process) = &machine.process else { continue };
            let now = machine.clock.read(self.now);
            let Some(note) = process.router.group().clock_note(now) else { return false };
            if machine.clock_note.is_some_and(|(_, earlier)| now.wall_ms < earlier.wall_ms) {
                return true;
            }
            errors_ms.push(now.wall_ms as i64 - note.log_ms as i64 - note.offset_ms);
        }

        errors_ms.sort_unstable();
        let least = errors_ms[0];
        let most = errors_ms[errors_ms.len() - 1];
        let clocks_disagree = most - least > 5000;
        clocks_disagree || least.abs() < 70_000
    }

    /// Starts the clients that close early, and those that look at their keys after UNKNOWN.
    fn start_outcome_clients(&mut self) {
        if self.plan.checks_outcomes {
            self.after(1, Event::SendAndClose);
            self.after(1, Event::WriteOnce);
        }
    }

    /// Checks the replies to all clients.
    fn check(&self) {
        let told = &self.told;
        let must = |verdict: Result<(), String>| verdict.unwrap_or_else(|why| panic!("{why}"));
        must(linearizability::check(&told.history));
        must(stale::check(&told.stale));
        let last = told.increments.iter().copied().max().unwrap_or(0);
        must(exactly_once::check(&told.increments, told.unknown_increments, last));

        if let Some(bound_us) = self.plan.ttl_tolerance_us() {
            must(match self.plan.has_shards() {
                // A move lengthens a TTL.
                true => ttl::check_within(&told.mortal, bound_us, u64::MAX),
                false => ttl::check(&told.mortal, bound_us),
            });
        }
    }

    pub fn operations(&self) -> u64 {
        self.trace.count_of("operations")
    }

    pub fn states(&self) -> String {
        let state = |machine: &Machine| match &machine.process {
            Some(process) => {
                let raft = process.raft();
                format!("{}: {raft:?}, {:?}", machine.name, raft.membership())
            }
            None => format!("{}: down, retired: {}", machine.name, machine.retired),
        };
        self.machines.iter().map(state).collect::<Vec<_>>().join("\n")
    }

    fn wait_for(&mut self, what: &str, within_us: u64, holds: impl Fn(&Self) -> bool) {
        let until = self.now + within_us;
        let happened = self.run_until(until, holds);
        assert!(happened, "waited {} s for {what}:\n{}", within_us / SECOND, self.states());
    }

    /// Waits for a healthy cluster. With tiny appends and chunks and a slow disk, new nodes get only some
    /// dozen of them a second. So the wait goes on past the timeout for as long as the nodes with the
    /// shortest log advance in every second, up to the length that the longest had then. Their
    /// promotions follow one at a time, and so does the operator's pause if one replaces a member.
    fn wait_until_healthy(&mut self) {
        if self.run_until(self.now + TIMEOUT_US, Self::is_healthy) {
            return;
        }
        self.trace.count("late recoveries");

        // A follower rejects an append that has overtaken another, and the leader reads the whole
        // window from its disk again. A dozen new nodes then gain a few entries a second. A real
        // connection keeps its order, so the cluster isn't required to catch up without it.
        self.plan.reorder = false;

        let goal = self.machines.iter().filter_map(end_of_log).max();
        let mut reached = None;
        loop {
            let shortest = self.machines.iter().filter_map(end_of_log).min().min(goal);
            let is_last = |machine: &&Machine| end_of_log(machine) == shortest && shortest < goal;
            let last = self.machines.iter().filter(is_last);
            let copied_bytes: u64 = last.clone().map(|machine| machine.disk.used_bytes()).sum();
            let promotions = self.trace.count_of("promotions");
            let progress = Some((promotions, shortest, Reverse(last.count()), copied_bytes));

            let may_wait = progress > reached || self.operator.is_pausing(self.now);
            assert!(may_wait, "the cluster doesn't become healthy:\n{}", self.states());
            reached = progress;

            if self.run_until(self.now + SECOND, Self::is_healthy) {
                return;
            }
        }
    }

    /// Waits until a new cluster has its members. A recorded one meets the faults from its start on.
    fn form_new_cluster(&mut self) {
        if !self.is_recorded() {
            self.wait_until_formed();
        }
    }

    fn wait_until_formed(&mut self) {
        if self.run_until(TIMEOUT_US, Self::is_formed) {
            return;
        }
        self.trace.count("late formations");

        // A snapshot in tiny chunks on a lossy network may be outdated each time it arrives.
        self.rest_all(true);

        // Each lost chunk costs a second, so the wait goes on while the new node's disk fills.
        let mut copied = self.bytes_of_shortest_log();
        let mut setbacks = 0;
        while !self.run_until(self.now + TIMEOUT_US, Self::is_formed) {
            let before = copied;
            copied = self.bytes_of_shortest_log();
            // Three losses in a row can end a transfer, which then begins at its first byte.
            setbacks += usize::from(copied < before);
            let may_wait = copied != before && setbacks <= 2;
            assert!(may_wait, "the cluster doesn't form:\n{}", self.states());
        }
        self.rest_all(false);
    }

    /// The bytes on the disk of the running node that is furthest behind.
    fn bytes_of_shortest_log(&self) -> Option<u64> {
        let running = self.machines.iter().filter(|machine| machine.process.is_some());
        running.min_by_key(|machine| end_of_log(machine)).map(|machine| machine.disk.used_bytes())
    }

    /// Lets the clients finish, and then reads all keys at each node that serves.
    fn read_everywhere(&mut self) {
        self.rest_all(true);
        self.wait_for("the last replies to clients", TIMEOUT_US, |world| {
            world.clients.iter().all(clients::Client::is_done)
        });

        self.in_each_shard(|world| {
            for number in 0..world.machines.len() {
                if world.machines[number].process.is_some() && world.shards.serves(world.shard) {
                    world.read_all_at(number);
                }
            }
        });
    }

    /// Begins the time of faults and of load.
    fn begin_faults(&mut self) {
        self.has_faults = true;
        if self.plan.load.is_none_or(|load| load.has_faults) {
            self.after(1, Event::Fault);
            self.after(1, Event::Heal);
            self.after(1, Event::RollOut);
        }
        self.send_load();
    }

    /// Runs one seed from the start of the cluster to the last check.
    fn run(&mut self) {
        self.run_plan();
        self.check_with_oracle();
    }

    /// Runs one seed with all checks but the oracle's.
    fn run_plan(&mut self) {
        if self.plan.has_shards() {
            return self.run_shards();
        }
        if let Some(volume) = self.plan.volume {
            return self.run_on_small_volumes(volume);
        }
        if self.plan.has_bulk_load {
            return self.run_at_half_capacity();
        }
        if self.plan.load.is_some_and(|load| load.memory.is_some()) {
            return self.run_full_cache();
        }

        self.form_new_cluster();
        self.begin_faults();
        self.use_channel();
        self.start_workers();
        self.start_outcome_clients();
        self.send_mixed_burst();
        if self.plan.checks_order {
            self.send_in_order();
        }
        if self.plan.checks_watches {
            self.begin_watch();
        }
        self.pass(self.plan.faults_us());

        self.heal_all();
        // The limits on logs are so small that a new node may never catch up while clients write:
        // the entries behind the snapshot that it receives are deleted too early. So the clients
        // pause.
        self.rest_all(true);
        // A disk that has stalled, and a request of the operator, may need this long to finish.
        self.pass(4 * SECOND);
        self.end_rollout();
        self.wait_until_healthy();

        self.finish_upgrade();
        self.check_recorded_data();
        self.check_load();
        self.check_unknown_writes();
        self.check_failed_execs();
        self.check_queues();

        self.complete_operations();
        self.read_everywhere();

        let before = self.trace.count_of("membership changes");
        self.add_machine();
        self.wait_for("one more member", TIMEOUT_US, |world| {
            world.trace.count_of("membership changes") > before
        });
        self.wait_until_healthy();

        self.wait_for("the time that the wall clocks agree on", TIMEOUT_US, Self::has_right_time);
        self.check_subscribers();
        self.corrupt_a_state();
        self.check();
    }

    /// Lets the clients continue until the seed has enough operations.
    fn complete_operations(&mut self) {
        self.rest_all(false);
        for _ in 0..2 * TIMEOUT_US / SECOND {
            self.wake_clients(SECOND);
            if self.run_until(self.now + SECOND, |world| world.operations() >= OPERATIONS) {
                return;
            }
        }
        panic!("only {} operations were completed", self.operations());
    }

    /// Starts a node with a state that doesn't match its log. The node must notice that and stop
    /// serving. All voters have to be up, because their state hashes decide which state is right.
    fn corrupt_a_state(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(process) = &self.machines[leader].process else { return };
        let members = process.raft().membership();
        let is_up = |node| {
            let runs_node = |process: &node::Process| process.node() == node;
            self.machines.iter().any(|machine| machine.process.as_ref().is_some_and(runs_node))
        };
        if !members.voters().all(is_up) {
            return;
        }

        let has_snapshot = |machine: &Machine| {
            let names = machine.disk.list().unwrap();
            machine.process.is_some() && names.iter().any(|name| name.starts_with("snapshot-"))
        };
        let mut machines = self.machines.iter().enumerate();
        let found = machines.find(|&(number, machine)| number != leader && has_snapshot(machine));
        let Some((number, _)) = found else { return };

        self.trace.count("wrong states");
        self.crash(number, Crash::Killed);
        self.machines[number].state_fault = StateFault::Undetected;
        self.after(1, Event::Start { machine: number });

        // The node either detects the wrong state, or gets a snapshot before it could.
        self.wait_for("a right state on all nodes", TIMEOUT_US, |world| {
            let state = |number: usize| {
                let process = world.machines[number].process.as_ref()?;
                Some(process.router.group().fsm().contents_hash())
            };
            let is_right = |leader| state(leader) == state(number);
            world.is_healthy()
                && world.leader().is_some_and(is_right)
                && world.machines[number].state_fault != StateFault::Detected
        });
        self.machines[number].state_fault = StateFault::None;
    }
}

/// The last index of a machine's node, if that runs.
fn end_of_log(machine: &Machine) -> Option<Index> {
    Some(machine.process.as_ref()?.raft().last().index)
}

/// The result of one seed.
struct Outcome {
    hash: u64,
    virtual_us: u64,
    counts: BTreeMap<&'static str, u64>,
    failed: bool,
}

fn run(seed: u64, verbose: bool) -> Outcome {
    let mut world = World::new(seed, verbose);
    let failed = catch_unwind(AssertUnwindSafe(|| world.run())).is_err();
    let World { trace, now, .. } = world;
    Outcome { hash: trace.hash, virtual_us: now, counts: trace.counts, failed }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}
