//! The rules of the [simulation](super).

use std::time::Duration;

use super::actions::cluster_in;
use super::consensus::{Data, Role};
use super::world::{HOSTS, World, address};
use crate::raft::{ClusterId, Membership};
use crate::replica::lifecycle::calls::LISTEN_FOR;
use crate::replica::peer::JoinStage;

/// The time in which a procedure has to end after the faults.
const PATIENCE: Duration = Duration::from_secs(60);

/// What allows a node to set written data aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    None,
    /// A leader has agreed, or has removed the node.
    Approval,
    /// The operator has restored or recovered the directory.
    Command,
}

impl World {
    /// Checks the first rule for a node that creates a cluster after a survey.
    pub fn check_may_create(&self, host: usize) {
        let process = self.reach(host, host).unwrap();
        let digest = self.digest(host);
        for answer in &process.last_survey {
            let cluster = cluster_in(answer).map(ClusterId);
            assert!(cluster.is_none() || cluster == process.machine.original(), "{answer:?}");
            for node in answer.nodes.iter().flatten() {
                if let JoinStage::Restored { backup, .. } = node.stage {
                    assert_eq!(Some(backup), digest, "{answer:?}");
                }
            }
        }

        // A restored node without a list heeds no calls.
        if !process.machine.addresses().is_empty() {
            self.check_is_expected_by_none(host);
        }
    }

    /// The digest of the seed that a running node has, or that its cluster may come from.
    fn digest(&self, host: usize) -> Option<u64> {
        let of_seed = self.hosts[host].disk.seed.as_ref().map(|(seed, _)| seed.backup);
        of_seed.or(self.log(host).map(|log| log.cluster.0 as u64))
    }

    /// Checks that no node with other data lists this one, and has had the time to call it.
    pub fn check_is_expected_by_none(&self, host: usize) {
        let original = self.reach(host, host).unwrap().machine.original();
        for other in HOSTS.filter(|&other| self.digest(other) != self.digest(host)) {
            let Some(process) = self.reach(host, other) else { continue };
            let Some(since) = process.has_data_since else { continue };
            let machine = &process.machine;

            // Copies keep their rules, and `--rebuild` says that the data is unwanted.
            let is_original = original.is_some() && original == process.cluster;
            if is_original || machine.original().is_some() || machine.beginning.asks_for_rebuild() {
                continue;
            }
            let had_time = since.max(self.network_changed_at) + LISTEN_FOR <= self.now;
            let is_listed = machine.addresses().contains(&address(host));
            assert!(!(is_listed && had_time), "h{host} creates a cluster beside h{other}");
        }
    }

    /// Checks the fourth rule for a node that takes a write.
    pub fn check_has_no_rival(&self, host: usize) {
        let own = self.reach(host, host).unwrap();
        if !own.began_alone || self.network_changed_at >= own.joined_at {
            return;
        }

        for other in HOSTS.filter(|&other| own.machine.addresses().contains(&address(other))) {
            let Some(process) = self.reach(host, other) else { continue };
            let is_foreign = process.cluster.is_some() && process.cluster != own.cluster;
            assert!(
                !is_foreign || process.joined_at >= own.joined_at,
                "h{host} serves beside h{other}"
            );
        }
    }

    /// Checks the second rule.
    pub fn check_may_set_aside(&mut self, host: usize, permission: Permission) {
        if self.hosts[host].disk.log.as_ref().is_some_and(|log| log.data.writes > 0) {
            self.note(host, format!("sets data aside: {permission:?}"));
            assert_ne!(permission, Permission::None, "h{host} sets data aside");
        }
    }

    /// Checks the third rule: these hosts become all members of a cluster with at least this data.
    pub fn await_one_cluster(&mut self, hosts: &[usize], expected: Option<Data>) {
        self.pass_until(self.faults_until);
        let deadline = self.now + PATIENCE;
        while let Err(problem) = hosts.iter().try_for_each(|&host| self.check_serves(host, hosts)) {
            assert!(self.now < deadline, "{problem}");
            self.pass_until(self.now + Duration::from_millis(500));
        }

        let found = self.log(hosts[0]).unwrap().data;
        let is_kept = |data: Data| found.root == data.root && found.writes >= data.writes;
        assert!(expected.is_none_or(is_kept), "{found:?} instead of {expected:?}");
    }

    fn check_serves(&self, host: usize, hosts: &[usize]) -> Result<(), String> {
        let process = self.reach(host, host).ok_or(format!("h{host} doesn't run"))?;
        let machine = &process.machine;
        let has_remote_peer = false;
        let warnings = machine.warnings(self.facts(host), &Membership::default(), has_remote_peer);
        let is_leaving = machine.is_ending() || machine.beginning.asks_for_rebuild();
        let is_whole = self.log(host).is_some_and(|log| {
            let is_settled = log.members.values().all(|seat| seat.role != Role::Learner);
            let is_same = |&other: &usize| self.served_at(host, other) == Some(log.cluster);
            is_settled && log.members.len() == hosts.len() && hosts.iter().all(is_same)
        });

        if is_whole && !is_leaving && warnings.is_empty() {
            return Ok(());
        }
        Err(format!("h{host} has {:?}, and warns: {warnings:?}", self.log(host)))
    }
}
