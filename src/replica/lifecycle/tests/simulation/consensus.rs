//! A model of consensus. A cluster has a leader wherever most of its voters reach each other and one of
//! them has the latest log. A change reaches all members there at once.

use std::collections::BTreeMap;

use rand::RngExt;

use super::checks::Permission;
use super::world::{World, address, host_at};
use crate::raft::{ClusterId, NodeId};
use crate::replica::lifecycle::calls::CallKind;
use crate::replica::lifecycle::decision::Holdings;
use crate::replica::lifecycle::machine::Invitation;
use crate::replica::router::Hold;
use crate::request::RebuildReason;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    Learner,
    ReadReplica,
}

/// The host and the role of a member.
#[derive(Debug, Clone, Copy)]
pub struct Seat {
    pub host: usize,
    pub role: Role,
}

/// The writes of clients. They survive a restore.
#[derive(Debug, Clone, Copy)]
pub struct Data {
    /// The cluster that has begun with no data.
    pub root: ClusterId,
    pub writes: u64,
}

/// The state after the last entry of a log.
#[derive(Debug, Clone)]
pub struct Log {
    pub cluster: ClusterId,
    pub index: u64,
    pub members: BTreeMap<NodeId, Seat>,
    pub data: Data,
}

impl Log {
    /// Returns the log of a new cluster, whose voters are at these hosts.
    pub fn first(cluster: ClusterId, voters: impl IntoIterator<Item = (NodeId, usize)>) -> Self {
        let seats = voters.into_iter().map(|(node, host)| (node, Seat { host, role: Role::Voter }));
        Self {
            cluster,
            index: 1,
            members: seats.collect(),
            data: Data { root: cluster, writes: 0 },
        }
    }

    pub fn is_unused(&self) -> bool {
        self.members.len() == 1 && self.data.writes == 0
    }

    /// Whether this node is a member at this host.
    pub fn seats(&self, node: NodeId, host: usize) -> bool {
        self.members.get(&node).is_some_and(|seat| seat.host == host)
    }
}

impl World {
    /// The members that `from` reaches, and that store entries.
    fn present<'a>(&'a self, from: usize, log: &'a Log) -> impl Iterator<Item = Seat> + Clone + 'a {
        let stores = move |&(&node, seat): &(&NodeId, &Seat)| {
            let Some(process) = self.reach(from, seat.host) else { return false };
            let is_member = process.node == node && process.cluster == Some(log.cluster);
            is_member && !self.hosts[seat.host].disk.dir.is_rolled_back
        };
        log.members.iter().filter(stores).map(|(_, &seat)| seat)
    }

    /// Whether the voters that `from` reaches can commit, even without the host `spared`.
    fn can_commit(&self, from: usize, cluster: ClusterId, spared: Option<usize>) -> bool {
        let latest = &self.clusters[&cluster.0];
        let voters = latest.members.values().filter(|seat| seat.role == Role::Voter).count();
        let counts = |seat: &Seat| seat.role == Role::Voter && Some(seat.host) != spared;
        let mut present = self.present(from, latest).filter(counts);
        let is_current =
            |seat: Seat| self.log(seat.host).is_some_and(|log| log.index == latest.index);
        2 * present.clone().count() > voters && present.any(is_current)
    }

    pub fn has_leader(&self, host: usize) -> bool {
        let Some(process) = &self.hosts[host].process else { return false };
        let Some(cluster) = process.cluster else { return false };
        self.clusters[&cluster.0].seats(process.node, host) && self.can_commit(host, cluster, None)
    }

    /// The cluster at `to`, if `from` reaches it and it serves requests.
    pub fn served_at(&self, from: usize, to: usize) -> Option<ClusterId> {
        let process = self.reach(from, to)?;
        process.cluster.filter(|_| !process.is_held && self.facts(to).has_leader)
    }

    /// Commits a change through a host that has a leader.
    pub fn commit(&mut self, host: usize, change: impl FnOnce(&mut Log)) {
        let cluster = self.process(host).cluster.unwrap();
        let latest = self.clusters.get_mut(&cluster.0).unwrap();
        latest.index += 1;
        change(latest);

        let latest = latest.clone();
        for seat in Vec::from_iter(self.present(host, &latest)) {
            let disk = &mut self.hosts[seat.host].disk;
            let hosts = latest.members.values().map(|member| member.host);
            disk.remembered = hosts.filter(|&other| other != seat.host).collect();
            disk.log = Some(latest.clone());
            disk.dir.invited = None;
        }
    }

    /// Does what a turn of the event loop does, and lets a client write.
    pub fn take_turn(&mut self, host: usize) {
        let facts = self.facts(host);
        let has_data =
            facts.holdings == Some(Holdings::Data) || self.hosts[host].disk.seed.is_some();
        let process = self.process(host);
        let hold = process.machine.restrict(facts).hold;
        process.is_held = hold.is_some();
        process.has_had_leader |= facts.has_leader;
        process.has_data_since = has_data.then(|| process.has_data_since.unwrap_or(facts.now));
        if hold == Some(Hold::Refuse) {
            let with_data = if has_data { " with data" } else { "" };
            self.events.insert(format!("refuses requests{with_data}"));
        }

        if self.rng.random_bool(self.write_rate) && facts.has_leader && hold.is_none() {
            if facts.holdings == Some(Holdings::UnusedCluster) {
                self.check_is_expected_by_none(host);
            }
            self.check_has_no_rival(host);
            self.commit(host, |log| log.data.writes += 1);
        }
        if self.rng.random_bool(0.1) {
            self.follow_leader(host);
        }
    }

    /// Lets a node catch up, become a voter, or learn of its removal.
    fn follow_leader(&mut self, host: usize) {
        let node = self.process(host).node;
        let Some(cluster) = self.process(host).cluster else { return };
        if !self.can_commit(host, cluster, None) {
            return;
        }

        let latest = &self.clusters[&cluster.0];
        if !latest.members.contains_key(&node) {
            self.process(host).permission = Permission::Approval;
            return self.process(host).machine.on_removed();
        }
        if !latest.seats(node, host) {
            return;
        }

        let is_behind = self.log(host).is_none_or(|log| log.index < latest.index);
        let has_predecessor = latest.members.values().filter(|seat| seat.host == host).count() > 1;
        if is_behind || has_predecessor {
            self.commit(host, |log| {
                log.members.retain(|&id, seat| id == node || seat.host != host)
            });
        } else if latest.members[&node].role == Role::Learner {
            self.promote(host);
        }
    }

    pub fn promote(&mut self, host: usize) {
        let node = self.process(host).node;
        self.commit(host, |log| _ = log.members.insert(node, Seat { host, role: Role::Voter }));
    }

    /// Connects to all members. That binds a new one, and is a call to any other node.
    pub fn link_to_members(&mut self, host: usize) {
        let Some(log) = self.log(host).cloned() else { return };
        // Only voters campaign, and a probe counts only once the membership is applied.
        let is_voter = log.members[&self.process(host).node].role == Role::Voter;
        if !is_voter && !self.process(host).has_had_leader {
            return;
        }

        for (&node, &Seat { host: to, .. }) in &log.members {
            let Some(other) = self.reach(host, to) else { continue };
            let is_meant = other.node == node && self.hosts[to].disk.key == Some(log.cluster);
            let theirs = other.cluster;
            let kind = if is_voter { CallKind::Expecting } else { CallKind::Probe };
            self.receive_call(to, self.call_from(host, kind, log.cluster));
            match theirs {
                None if is_meant => self.bind(to, log.cluster),
                Some(theirs) if theirs != log.cluster && is_voter => self.invite(host, to),
                _ => {}
            }
        }
    }

    pub fn invite(&mut self, from: usize, to: usize) {
        let name = self.hosts[from].flags.name.clone();
        let invitation = Invitation {
            name,
            address: Some(address(from)),
            is_proved: false,
            adds_machine: false,
        };
        self.tell(to, |machine, facts| machine.on_invited(facts, invitation)).ok();
    }

    /// Returns a serving host among the named and the remembered ones, with its cluster.
    fn find_leader(&self, host: usize, named: &[String]) -> Option<(usize, ClusterId)> {
        let disk = &self.hosts[host].disk;
        let named = named.iter().map(|address| host_at(address));
        named.chain(disk.remembered.iter().copied()).find_map(|to| {
            let cluster = self.served_at(host, to)?;
            // Another cluster in the place of a member isn't trusted.
            let has_left = disk.remembered.contains(&to) && disk.key != Some(cluster);
            (!has_left).then_some((to, cluster))
        })
    }

    pub fn ask_to_join(&mut self, host: usize, named: &[String]) {
        let Some((member, cluster)) = self.find_leader(host, named) else { return };
        let process = self.process(host);
        let node = process.node;
        let is_read_replica = process.machine.beginning.discovery.joins_as_read_replica;
        if process.cluster.is_some_and(|own| own != cluster) {
            return;
        }

        self.hosts[host].disk.key = Some(cluster);
        let role = if is_read_replica { Role::ReadReplica } else { Role::Learner };
        self.commit(member, |log| {
            log.members.retain(|_, seat| seat.host != host || seat.role == Role::Voter);
            log.members.entry(node).or_insert(Seat { host, role });
        });
    }

    /// Returns whether a leader agrees. It removes a running member.
    pub fn ask_for_rebuild(
        &mut self,
        host: usize,
        named: &[String],
        reason: RebuildReason,
    ) -> bool {
        let Some((member, cluster)) = self.find_leader(host, named) else { return false };
        if !self.can_commit(member, cluster, Some(host)) {
            return false;
        }

        if let RebuildReason::Unwanted(node) = reason
            && let Some(seat) = self.clusters[&cluster.0].members.get(&NodeId(node))
        {
            self.hosts[host].disk.dir.was_read_replica = Some(seat.role == Role::ReadReplica);
            self.commit(member, |log| _ = log.members.remove(&NodeId(node)));
        }
        reason != RebuildReason::Damaged || self.hosts[host].disk.key == Some(cluster)
    }
}
