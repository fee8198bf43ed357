//! What must hold for passwords after every turn. Logins are tried against the users that the front
//! ends get.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::acl::{Denial, Login, Users};
use raftcache::fsm::Proposal;
use raftcache::raft::{ClusterId, Entry, NodeId, Payload};
use raftcache::replica::group::Effects;
use raftcache::request::Availability;
use raftcache::request::security::{DEFAULT_USER, LoginMode, PasswordHash, Rule, SecurityChange};
use raftcache::request::warnings::{Kind, Warning};

use super::{MARK_OF_OPERATOR, Password, RedisFiles};
use crate::node::Process;
use crate::plan::{MS, SECOND};
use crate::world::World;

/// The time that writing a record takes.
const WRITE_US: u64 = 5 * MS;

/// The time for which a tag counts, and the longest time that it needs to reach the leader's turn.
const RECENT_US: u64 = SECOND + 20 * MS;

/// What a machine must know about the passwords of its cluster.
#[derive(Debug, Clone, Default)]
struct Knowledge {
    cluster: Option<ClusterId>,
    /// The last password of its own that it has seen in force.
    own: Option<Password>,
    /// The other passwords that its user has gained meanwhile. No run has enough to reach the limit.
    others: BTreeSet<Password>,
}

/// What the checks remember about a machine.
#[derive(Default)]
pub struct Witness {
    /// What its process has seen while it served, and the part of that which has had time to be stored.
    seen: Knowledge,
    stored: Knowledge,
    /// The passwords of its user after the last turn, if it served then.
    last_valid: Option<BTreeSet<Password>>,
    /// All passwords that any of its processes has found in its users.
    ever_valid: BTreeSet<Password>,
    /// The passwords that it has run with while its user had them.
    ever_own: BTreeSet<Password>,
    /// The last time at which each of its nodes ran with each password.
    ran_with: BTreeMap<(NodeId, Password), u64>,
    /// The hash of the users for clients, and whether it served, when logins were last tried.
    checked: Option<(u64, bool)>,
}

impl Witness {
    pub fn on_start(&mut self) {
        self.seen = self.stored.clone();
        self.last_valid = None;
        self.checked = None;
    }

    /// Forgets what the disk knew. The last tag of the former node still counts at the leader.
    pub fn after_lost_disk(self) -> Self {
        Self { ran_with: self.ran_with, ..Self::default() }
    }

    /// Notes the passwords that the user of a serving node has.
    fn note_valid(&mut self, own: Option<Password>, valid: BTreeSet<Password>) {
        if let Some(before) = &self.last_valid {
            self.seen.others.extend(valid.difference(before));
        }
        if let Some(own) = own.filter(|own| valid.contains(own)) {
            self.seen.own = Some(own);
            self.seen.others.remove(&own);
        }
        self.last_valid = Some(valid);
    }
}

/// The warnings about passwords in the status of a node.
pub fn warnings_of(process: &Process) -> Vec<Warning> {
    let Some(now) = process.last_reading else { return Vec::new() };
    let kinds = [Kind::PasswordOnlyHere, Kind::PasswordUnknown, Kind::OldPasswordValid];
    let status = process.router.group().status(now);
    let warnings = status.warnings.iter().map(|text| Warning::read(text));
    warnings.filter(|warning| kinds.contains(&warning.row().kind)).collect()
}

/// Whether a client can log in, and both its front end and the leader then accept its requests.
pub fn admits(process: &Process, user: &str, password: PasswordHash) -> bool {
    let group = process.router.group();
    let Ok(login) = group.users_for_clients().log_in(user.as_bytes(), password) else {
        return false;
    };
    assert!(
        group.users_for_clients().user_of(login).is_ok() && group.users().user_of(login).is_ok()
    );
    true
}

/// The number of passwords of a user that the status of a node admits to.
fn count_in_status(process: &Process, user: &str) -> usize {
    // A status that says "login: required" admits to one password.
    let mut of_cluster =
        usize::from(process.router.group().users().login_mode() == LoginMode::Required);
    let mut local = 0;
    for warning in warnings_of(process) {
        let several = warning.text().split_once(&format!("{user:?}, who has "));
        if let Some((_, rest)) = several {
            of_cluster = rest.split(':').next().unwrap().parse().unwrap();
        }
        of_cluster += usize::from(warning.text().contains("another, optional password"));
        local += usize::from(warning.row().kind == Kind::PasswordOnlyHere);
    }
    of_cluster + local
}

fn valid_in(users: &Users, user: &str, all: &[PasswordHash]) -> BTreeSet<Password> {
    let hashes = users.find(user.as_bytes()).into_iter().flat_map(|user| &user.passwords);
    hashes.map(|hash| Password(all.iter().position(|known| known == hash).unwrap())).collect()
}

impl RedisFiles {
    /// Writes the record of a turn, and completes an earlier write.
    fn store(&mut self, effects: &Effects, now: u64) {
        if let Some(record) = &effects.password_record {
            self.writing = Some((record.clone(), now + WRITE_US));
        }
        if let Some((record, _)) = self.writing.take_if(|(_, done_at)| *done_at <= now) {
            self.record = record;
        }
        if self.writing.is_none() {
            self.witness.stored.clone_from(&self.witness.seen);
        }
    }
}

impl World {
    /// Checks a turn of a node that is started like Redis, and stores its record.
    pub fn check_passwords(&mut self, number: usize, effects: &Effects) {
        let machine = &mut self.machines[number];
        let (Some(files), Some(process)) = (&mut machine.redis, &machine.process) else { return };
        if let Some(password) = files.at_start {
            files.witness.ran_with.insert((process.node(), password), self.now);
        }

        let availability = process.router.availability(machine.clock.read(self.now).time);
        // A node that replays its log may not have reached the entry that lists its shard.
        let serves = !matches!(
            availability,
            Availability::Loading | Availability::NotServing | Availability::Unlisted
        );
        let checked = Some((process.router.group().users_for_clients().hash(), serves));
        if std::mem::replace(&mut files.witness.checked, checked) != checked {
            self.note_users(number, serves);
            self.check_logins(number);
        }

        self.machines[number].redis.as_mut().unwrap().store(effects, self.now);
        for entry in effects.write.iter().flat_map(|write| &write.entries) {
            self.check_proposal(number, entry);
        }
    }

    fn note_users(&mut self, number: usize, serves: bool) {
        let machine = &mut self.machines[number];
        let files = machine.redis.as_mut().unwrap();
        let process = machine.process.as_ref().unwrap();
        let users = process.router.group().users();
        if users.is_provisional() {
            return;
        }

        let witness = &mut files.witness;
        if witness.seen.cluster != process.identity.cluster {
            witness.seen = Knowledge { cluster: process.identity.cluster, ..Knowledge::default() };
        }
        let valid = valid_in(users, files.user, &self.passwords.all);
        witness.ever_valid.extend(&valid);
        witness.ever_own.extend(files.at_start.filter(|own| valid.contains(own)));
        if serves {
            witness.note_valid(files.at_start, valid);
        } else {
            witness.last_valid = None;
        }
    }

    fn check_logins(&mut self, number: usize) {
        let machine = &self.machines[number];
        let files = machine.redis.as_ref().unwrap();
        let process = machine.process.as_ref().unwrap();
        let Some(own) = files.at_start else { return };
        let name = &machine.name;
        let group = process.router.group();

        let is_open = group.users_for_clients().user_of(Login::ANONYMOUS).is_ok()
            || admits(process, DEFAULT_USER, PasswordHash::of(b"a guess"));
        if is_open {
            assert!(self.passwords.has_allowed_nopass, "{name} serves without a password");
            return;
        }
        if group.users().is_provisional() {
            return;
        }

        let all = &self.passwords.all;
        for user in [DEFAULT_USER, files.user] {
            let working = all.iter().filter(|&&hash| admits(process, user, hash)).count();
            assert!(working <= count_in_status(process, user), "{name} hides a password of {user}");
        }

        // A single node makes the clients of a replaced password wait, but not those of its own.
        let login = group.users_for_clients().log_in(files.user.as_bytes(), own.hash());
        assert_ne!(login, Err(Denial::BeingReplaced));

        // The remaining checks concern a password that the cluster lacks.
        let is_valid = valid_in(group.users(), files.user, all).contains(&own);
        if is_valid || group.users().login_mode() != LoginMode::Required {
            assert!(login.is_ok(), "{name} refuses its own {own:?}");
            return;
        }
        let Witness { seen, ever_valid, .. } = &files.witness;
        if seen.own == Some(own) || seen.others.contains(&own) {
            assert!(login.is_err(), "{name} brings the retired {own:?} back");
            self.trace.count("refused outdated files");
        } else if !ever_valid.contains(&own) && !self.passwords.has_allowed_nopass {
            assert!(admits(process, files.user, own.hash()), "{name} refuses its edited {own:?}");
            self.trace.count("local passwords");
        }
    }

    /// Checks a change of the users that a leader has proposed by itself.
    fn check_proposal(&mut self, number: usize, entry: &Entry) {
        let leader = self.machines[number].process.as_ref().unwrap();
        let Payload::Command(command) = &entry.payload else { return };
        let Some(SecurityChange::SetUser { rules, .. }) = Proposal::security_change(command) else {
            return;
        };
        let is_own = leader.leads() && entry.id.term == leader.raft().term();
        if !is_own || rules.last() == Some(&MARK_OF_OPERATOR) {
            return;
        }

        let members = leader.raft().membership();
        if members.iter().count() == 1 && !self.plan.has_shards() {
            return self.trace.count("edits of a single node");
        }
        let mode = leader.router.group().users().login_mode();
        assert_eq!(mode, LoginMode::Required, "a start locks out the clients of other members");
        assert_eq!(self.shard, 0, "a further shard changes the users");
        let [removed @ .., Rule::AddPassword(hash)] = &rules[..] else { panic!("{rules:?}") };

        // The leader may remove only a password that it has run with and has seen in force.
        let witness = &self.machines[number].redis.as_ref().unwrap().witness;
        let was_own = |hash| {
            let password = Password(self.passwords.all.iter().position(|&it| it == hash).unwrap());
            witness.ever_own.contains(&password)
        };
        match *removed {
            [] => {}
            [Rule::RemovePassword(old)] if was_own(old) && !self.plan.has_shards() => {}
            _ => panic!("a start removes a password that the leader's file never had"),
        }

        let password = Password(self.passwords.all.iter().position(|known| known == hash).unwrap());
        for (node, member) in members.iter() {
            let mut all_files = self.machines.iter().filter_map(|machine| machine.redis.as_ref());
            let ran_at = all_files.find_map(|files| files.witness.ran_with.get(&(node, password)));
            let is_recent = ran_at.is_some_and(|ran_at| self.now <= ran_at + RECENT_US);
            assert!(is_recent, "{password:?} is added, although {} lacks it", member.name);
        }
        self.trace.count("edits among several members");
    }
}
