//! The operator follows the advice of the status, from whatever state a run has left. That has to end
//! with one password and a clean status, and must never lock out the clients that got in before.

use raftcache::request::Request;
use raftcache::request::security::{DEFAULT_USER, LoginMode, Rule, SecurityChange};
use raftcache::request::warnings::{Kind, Warning};
use rand::seq::IndexedRandom;

use super::checks::{admits, warnings_of};
use super::{Password, change_of, retire_all_but};
use crate::plan::SECOND;
use crate::world::World;

/// The number of pieces of advice after which the status has to be clean.
const MAX_STEPS: usize = 6;

impl World {
    pub(super) fn follow_advice(&mut self) {
        // The clients use a password that the cluster has, or one that only some files have.
        let valid = self.valid_passwords();
        let of_cluster = valid.choose(&mut self.rng).copied();
        let position = self.passwords.all.iter().position(|&hash| Some(hash) == of_cluster);
        let candidates = [position.map(Password), Some(self.any_password())];
        let wanted =
            *Vec::from_iter(candidates.into_iter().flatten()).choose(&mut self.rng).unwrap();

        // The first advice of two warnings is to give every member this password.
        self.edit_all_files(wanted);
        self.restart_all();

        let mut admitting_nodes = 0;
        for _ in 0..MAX_STEPS {
            self.in_each_shard(Self::wait_until_healthy);
            self.pass(3 * SECOND);
            let before = std::mem::replace(&mut admitting_nodes, self.count_admitting(wanted));
            assert!(admitting_nodes >= before, "the advice has locked clients out");

            let Some(warning) = self.first_warning() else {
                assert_eq!(admitting_nodes, self.plan.shards * self.plan.nodes);
                assert_eq!(self.valid_passwords(), [wanted.hash()]);
                return;
            };
            self.trace.log(self.now, || format!("the operator reads: {warning}"));
            for change in self.changes_for(&warning, wanted) {
                self.insist(0, Request::Secure(change));
            }
        }
        panic!("the advice doesn't end: {:?}", self.first_warning());
    }

    /// The changes that a warning advises once it has stayed after a restart.
    fn changes_for(&self, warning: &Warning, wanted: Password) -> Vec<SecurityChange> {
        let hash = wanted.hash();
        let add = |user| change_of(user, vec![Rule::AddPassword(hash)]);
        if warning.row().kind == Kind::OldPasswordValid {
            let users = self.leader_process().unwrap().router.group().users();
            let is_of_default = warning.text().contains("\"default\"");
            let user = if is_of_default { DEFAULT_USER } else { self.passwords.user };

            // The clients of `default` may use another password than those of a named user.
            let theirs = &users.find(user.as_bytes()).unwrap().passwords;
            let kept = if user == self.passwords.user { hash } else { theirs[0] };
            return vec![change_of(user, retire_all_but(kept))];
        }

        let mode = self.leader_process().unwrap().router.group().users().login_mode();
        assert_eq!(warning.text().contains("--require"), mode != LoginMode::Required, "{warning}");
        if mode == LoginMode::Required {
            return vec![add(self.passwords.user)];
        }
        vec![SecurityChange::OfferPassword(hash), SecurityChange::RequirePassword]
    }

    /// The first warning of any node. A missing password comes before one that is too many.
    fn first_warning(&self) -> Option<Warning> {
        let machines = (0..self.plan.shards).flat_map(|shard| self.machines_of(shard));
        let warnings = machines.flat_map(|machine| warnings_of(machine.process.as_ref().unwrap()));
        warnings.min_by_key(|warning| warning.row().kind == Kind::OldPasswordValid)
    }

    fn count_admitting(&self, password: Password) -> usize {
        let machines = (0..self.plan.shards).flat_map(|shard| self.machines_of(shard));
        let processes = machines.filter_map(|machine| machine.process.as_ref());
        processes.filter(|process| admits(process, self.passwords.user, password.hash())).count()
    }
}
