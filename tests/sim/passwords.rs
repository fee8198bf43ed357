//! Runs whose nodes are started like Redis. Amid faults, an operator edits their files with and without
//! a restart, rolls the files back, runs `cachecli passwd`, rebuilds nodes and restores a backup. In the
//! end, the operator follows the advice of the status. `checks` has what must hold after every turn.
//!
//! `make sim` runs a tenth as many of these seeds as plain ones. `PASSWORD_SEED=7 VERBOSE=1` repeats one.

mod advice;
mod checks;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use raftcache::acl::requirepass::SeenPasswords;
use raftcache::acl::{AuthContext, Login, Users};
use raftcache::replica::group::{self, Requirepass};
use raftcache::request::Request;
use raftcache::request::security::{DEFAULT_USER, LoginMode, PasswordHash, Rule, SecurityChange};
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::faulty_disk::Crash;
use super::plan::{Fault, MS, Plan, SECOND};
use super::sweep::on_all_cores;
use super::tiers::few_or_all;
use super::world::{Event, World};
use super::{TIMEOUT_US, setting};
use checks::Witness;

/// The faults of a cluster with several nodes. None of them delays a message for long.
const FAULTS: [Fault; 8] = [
    Fault::Crash,
    Fault::CrashAll,
    Fault::CrashNewLeaders,
    Fault::Isolate,
    Fault::OneWay,
    Fault::SlowDisk,
    Fault::StalledDisk,
    Fault::Transfer,
];

/// The number of the operator's actions in one period of faults.
const ACTIONS: usize = 12;

/// The operator ends each of its changes with this rule, which tells them from those of nodes.
const MARK_OF_OPERATOR: Rule = Rule::Enable(true);

/// A password, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Password(usize);

impl Password {
    fn hash(self) -> PasswordHash {
        PasswordHash::of(&self.0.to_le_bytes())
    }
}

/// The files of a machine whose node is started like Redis.
#[derive(Default)]
pub struct RedisFiles {
    user: &'static str,
    /// The `requirepass` in its file, and the one that its last process was started with.
    in_file: Option<Password>,
    at_start: Option<Password>,
    /// The record on its disk.
    record: SeenPasswords,
    /// A record that its process is writing, and the time at which that is done.
    writing: Option<(SeenPasswords, u64)>,
    witness: Witness,
}

impl RedisFiles {
    /// Reads the files for a new process.
    pub fn configure(&mut self, config: &mut group::Config, seed: u64) {
        self.at_start = self.in_file;
        self.writing = None;
        self.witness.on_start();

        let mut requirepass = Requirepass::default();
        requirepass.record = self.record.clone();
        requirepass.salt = seed.into();
        config.requirepass = Some(requirepass);
        config.credentials = self.in_file.map(|password| (self.user.to_owned(), password.hash()));
    }

    /// The first users of a cluster that this machine bootstraps.
    pub fn first_users(&self) -> Vec<SecurityChange> {
        let credentials = self.in_file.map(|password| (self.user.to_owned(), password.hash()));
        group::Config { credentials, ..group::Config::new("", 0) }.founding_changes()
    }
}

/// What the operator knows about all shards.
#[derive(Default)]
pub struct Passwords {
    user: &'static str,
    /// The hashes of all passwords so far, by their numbers.
    all: Vec<PasswordHash>,
    /// Whether the operator has ever asked for `nopass`.
    has_allowed_nopass: bool,
}

impl World {
    /// The auth context of a request. If nodes have passwords, its sender has logged in as `default`
    /// for good.
    pub fn usual_claim(&self) -> AuthContext {
        if self.machines[0].redis.is_none() {
            return AuthContext::default();
        }
        AuthContext {
            login: Login::lasting(Users::default().default_user()),
            ..AuthContext::default()
        }
    }

    fn with_passwords(seed: u64) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let shards = if seed % 4 == 3 { 2 } else { 1 };
        let is_single = seed.is_multiple_of(4);
        let mut plan = Plan::calm(&mut rng, shards);
        plan.nodes = if is_single { 1 } else { 3 };
        plan.faults = if is_single { vec![Fault::Crash] } else { FAULTS.to_vec() };
        plan.fault_every_ms = rng.random_range(2000..8000);
        plan.snapshot_log_bytes = if rng.random_bool(0.5) { 40_000 } else { 1 << 20 };
        plan.applies_slowly = rng.random_bool(0.3);
        let mut world = Self::with_plan(plan, rng, setting("VERBOSE").is_some());

        // A third of the clusters begin without authentication, and a third have a named user.
        let user = if seed % 3 == 2 { "admin" } else { DEFAULT_USER };
        world.passwords.user = user;
        let in_file = if seed.is_multiple_of(3) { None } else { Some(world.new_password()) };
        world.in_each_shard(|world| {
            for machine in &mut world.machines {
                machine.redis = Some(RedisFiles { user, in_file, ..RedisFiles::default() });
            }
        });
        world
    }

    fn run_with_passwords(&mut self) {
        self.in_each_shard(Self::wait_until_formed);
        if self.plan.has_shards() {
            self.add_second_shard();
        }

        // The backup is from before or after the first changes.
        let victim = self.rng.random_range(0..self.plan.shards);
        let mut backup = self.copy_disks(victim);
        if self.rng.random_bool(0.5) {
            // Later, most clusters have a password already. Without the record of its first start,
            // which takes a moment to write, a node couldn't tell which password the edit replaces.
            self.pass(SECOND);
            self.roll_out_new_password();
        }
        self.operate_amid_faults();
        if self.rng.random_bool(0.5) {
            backup = self.copy_disks(victim);
        }

        self.roll_out_new_password();
        self.operate_amid_faults();
        if self.rng.random_bool(0.5) {
            self.trace.count("restores with passwords");
            self.restore_and_relink(victim, &backup);
            self.operate_amid_faults();
        }
        self.follow_advice();
    }

    fn operate_amid_faults(&mut self) {
        self.has_faults = true;
        self.in_each_shard(|world| {
            world.after(SECOND, Event::Fault);
            world.after(1, Event::Heal);
        });

        for _ in 0..ACTIONS {
            self.act_on_passwords();
            let pause = self.within((MS, 2 * SECOND));
            self.pass(pause);
        }

        self.in_each_shard(Self::heal_all);
        // Stalled disks and the operator's last requests may need this long to finish.
        self.pass(4 * SECOND);
        self.in_each_shard(Self::wait_until_healthy);
    }

    fn act_on_passwords(&mut self) {
        let password = self.any_password();
        let shard = self.rng.random_range(0..self.plan.shards);
        let machine = self.rng.random_range(0..self.plan.nodes);
        let action = self.rng.random_range(0..100);
        self.trace.log(self.now, || format!("action {action}: {password:?}, s{shard} {machine}"));

        let hash = password.hash();
        match action {
            0..20 => self.in_shard(shard, |world| {
                world.edit_file(machine, password);
                world.restart(machine);
            }),
            20..35 => self.edit_all_files(password),
            35..55 => {
                self.edit_all_files(password);
                self.restart_all();
            }
            55..67 => self.passwd(self.change_of_user(vec![Rule::AddPassword(hash)])),
            67..85 => self.retire_all_but_newest(),
            85..88 => self.passwd(SecurityChange::OfferPassword(hash)),
            88..91 => self.passwd(SecurityChange::RequirePassword),
            91 if self.passwords.user == DEFAULT_USER => {
                self.passwords.has_allowed_nopass = true;
                self.passwd(self.change_of_user(vec![Rule::NoPassword]));
            }
            _ => self.in_shard(shard, |world| world.rebuild_with_record(machine)),
        }
    }

    fn new_password(&mut self) -> Password {
        let password = Password(self.passwords.all.len());
        self.passwords.all.push(password.hash());
        password
    }

    /// Returns a new password, or one of the last ones, as after a rollback of a file.
    fn any_password(&mut self) -> Password {
        let count = self.passwords.all.len();
        if count == 0 || self.rng.random_bool(0.35) {
            return self.new_password();
        }
        Password(self.rng.random_range(count.saturating_sub(3)..count))
    }

    fn edit_file(&mut self, machine: usize, password: Password) {
        self.machines[machine].redis.as_mut().unwrap().in_file = Some(password);
    }

    fn edit_all_files(&mut self, password: Password) {
        self.in_each_shard(|world| {
            for machine in 0..world.machines.len() {
                world.edit_file(machine, password);
            }
        });
    }

    fn restart(&mut self, machine: usize) {
        self.crash(machine, Crash::Killed);
        self.after(20 * MS, Event::Start { machine });
    }

    /// Restarts one node after the other, and begins at any shard.
    fn restart_all(&mut self) {
        let first = self.rng.random_range(0..self.plan.shards);
        for shard in (0..self.plan.shards).cycle().skip(first).take(self.plan.shards) {
            for machine in 0..self.plan.nodes {
                self.in_shard(shard, |world| world.restart(machine));
                self.pass(SECOND);
            }
        }
    }

    /// Rebuilds a node. It keeps its record, unless its whole disk is lost.
    fn rebuild_with_record(&mut self, machine: usize) {
        if !self.can_lose(machine) {
            return;
        }
        self.crash(machine, Crash::Lost);
        self.rebuild(machine);
        self.operator.delay_removals(self.now);
        self.after(200 * MS, Event::Start { machine });

        if self.rng.random_bool(0.3) {
            let files = self.machines[machine].redis.as_mut().unwrap();
            let RedisFiles { user, in_file, witness, .. } = std::mem::take(files);
            let witness = witness.after_lost_disk();
            *files = RedisFiles { user, in_file, witness, ..Default::default() };
        }
    }

    fn change_of_user(&self, rules: Vec<Rule>) -> SecurityChange {
        change_of(self.passwords.user, rules)
    }

    /// Sends a change to any node, and doesn't wait for the reply.
    fn passwd(&mut self, change: SecurityChange) {
        let shard = self.rng.random_range(0..self.plan.shards);
        let machine = self.rng.random_range(0..self.plan.nodes);
        self.in_shard(shard, |world| world.send_as_operator(machine, Request::Secure(change)));
    }

    /// The passwords of the nodes' user at the first shard's leader, the newest last.
    fn valid_passwords(&self) -> Vec<PasswordHash> {
        let users = self.leader_process().map(|leader| leader.router.group().users());
        let user = users.and_then(|users| users.find(self.passwords.user.as_bytes()));
        user.map(|user| user.passwords.clone()).unwrap_or_default()
    }

    /// Runs `cachecli passwd --retire`, mostly with the newest password.
    fn retire_all_but_newest(&mut self) {
        let valid = self.valid_passwords();
        let kept =
            if self.rng.random_bool(0.7) { valid.last() } else { valid.choose(&mut self.rng) };
        if let Some(&kept) = kept {
            self.passwd(self.change_of_user(retire_all_but(kept)));
        }
    }

    /// Without faults, an edit of all files and a restart give the cluster a new password.
    fn roll_out_new_password(&mut self) {
        let mode = |world: &Self| Some(world.leader_process()?.router.group().users().login_mode());
        let is_single = self.plan.nodes == 1;
        let was_required = mode(self) == Some(LoginMode::Required);
        let earlier = self.machines[0].redis.as_ref().unwrap().at_start;

        let password = self.new_password();
        self.edit_all_files(password);
        self.restart_all();
        if !was_required && !is_single {
            return;
        }

        self.trace.count("rollouts of a password");
        self.wait_for("the edited password", TIMEOUT_US, |world| {
            let has_it = world.valid_passwords().contains(&password.hash());
            has_it && mode(world) == Some(LoginMode::Required)
        });
        if is_single && let Some(earlier) = earlier {
            assert!(
                !self.valid_passwords().contains(&earlier.hash()),
                "{earlier:?} is still valid"
            );
        }
    }
}

fn change_of(user: &str, mut rules: Vec<Rule>) -> SecurityChange {
    rules.push(MARK_OF_OPERATOR);
    SecurityChange::SetUser { name: user.to_owned(), rules }
}

/// The rules of `cachecli passwd --retire`.
fn retire_all_but(kept: PasswordHash) -> Vec<Rule> {
    vec![Rule::RemovePassword(kept), Rule::ResetPasswords, Rule::AddPassword(kept)]
}

#[test]
fn one_file_changes_only_its_node_in_all_seeds() {
    const FIXED_SEEDS: u64 = 60;
    const EVENT_KINDS: [&str; 6] = [
        "edits among several members",
        "edits of a single node",
        "local passwords",
        "refused outdated files",
        "restores with passwords",
        "rollouts of a password",
    ];
    // That variable asks for one seed of another kind.
    if setting("SEED").is_some() {
        return;
    }

    let count = setting("SEEDS").map_or(few_or_all(2, FIXED_SEEDS), |plain| plain.div_ceil(10));
    let first = setting("FIRST").unwrap_or(0);
    let seeds = setting("PASSWORD_SEED").map_or(first..first + count, |seed| seed..seed + 1);
    let is_enough = seeds.end - seeds.start >= FIXED_SEEDS;

    let failed = Mutex::new(Vec::new());
    let missing = Mutex::new(EVENT_KINDS.to_vec());
    on_all_cores(seeds, |seed| {
        let mut world = World::with_passwords(seed);
        if catch_unwind(AssertUnwindSafe(|| world.run_with_passwords())).is_err() {
            failed.lock().unwrap().push(seed);
        }
        missing.lock().unwrap().retain(|&kind| world.trace.count_of(kind) == 0);
    });

    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{failed:?} failed; repeat one: make sim SEEDS=1 PASSWORD_SEED=…");
    let missing = missing.into_inner().unwrap();
    assert!(missing.is_empty() || !is_enough, "never happened: {missing:?}");
}
