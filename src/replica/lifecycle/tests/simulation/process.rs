//! The start and the end of a process, and what it repeats meanwhile.

use rand::RngExt;

use super::actions::Task;
use super::checks::Permission;
use super::consensus::Log;
use super::world::{Crashed, HOSTS, World, address, host_at};
use crate::raft::{ClusterId, NodeId, Time};
use crate::replica::group::Run;
use crate::replica::lifecycle::calls::{CALL_INTERVAL, CallKind, LISTEN_FOR, PeerCall};
use crate::replica::lifecycle::decision::{Answer, Holdings};
use crate::replica::lifecycle::facts::LifecycleFacts;
use crate::replica::lifecycle::machine::{Beginning, Event, Lifecycle, Restart};
use crate::replica::lifecycle::plan::{
    Cleanup, Contents, Defect, DiscoverySettings, Plan, StartRefusal, Way, plan_rebuild, plan_start,
};
use crate::request::RebuildReason;
use crate::util::format::Format;
use crate::wal::Identity;

pub struct Process {
    pub machine: Lifecycle,
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// The time since which it has had that cluster.
    pub joined_at: Time,
    /// Whether it has started as the only member of its cluster.
    pub began_alone: bool,
    pub task: Task,
    pub last_survey: Vec<Answer>,
    /// The time since which it has had a seed, a write or other members.
    pub has_data_since: Option<Time>,
    pub has_had_leader: bool,
    pub is_held: bool,
    pub permission: Permission,
    instance: Run,
    /// The time by which it has applied its log.
    applied_at: Time,
    calls_at: Time,
    exits_at: Option<Time>,
}

impl World {
    pub fn process(&mut self, host: usize) -> &mut Process {
        self.hosts[host].process.as_mut().unwrap()
    }

    /// The log of a running node. A restored one ignores its old files.
    pub fn log(&self, host: usize) -> Option<&Log> {
        self.hosts[host].process.as_ref()?.cluster?;
        self.hosts[host].disk.log.as_ref()
    }

    pub fn facts(&self, host: usize) -> LifecycleFacts {
        let has_applied = self.hosts[host].process.as_ref().unwrap().applied_at <= self.now;
        let holdings = match self.log(host) {
            None => Some(Holdings::Nothing),
            Some(log) if log.members.len() == 1 && !has_applied => None,
            Some(log) if log.is_unused() => Some(Holdings::UnusedCluster),
            Some(_) => Some(Holdings::Data),
        };
        let has_log = self.log(host).is_some();
        let has_leader = has_applied && self.has_leader(host);
        LifecycleFacts {
            now: self.now,
            holdings,
            has_log,
            is_only_member: self.log(host).is_some_and(|log| log.members.len() == 1),
            has_leader,
            has_caught_up: has_leader,
            ..LifecycleFacts::default()
        }
    }

    /// Passes an event to the state machine of a running node.
    pub fn tell<T>(
        &mut self,
        host: usize,
        event: impl FnOnce(&mut Lifecycle, LifecycleFacts) -> T,
    ) -> T {
        let facts = self.facts(host);
        event(&mut self.process(host).machine, facts)
    }

    pub fn start_process(&mut self, host: usize) -> Result<(), Crashed> {
        let flags = self.hosts[host].flags.clone();
        let disk = &mut self.hosts[host].disk;
        disk.dir.has_seed = disk.seed.is_some();
        let Plan { cleanups, way, discovery } = plan_start(&flags, &disk.dir);
        for cleanup in cleanups {
            self.clean_up(host, cleanup)?;
            self.may_crash()?;
        }

        self.note(host, format!("starts: {way:?}"));
        let defect = match way {
            Ok(Way::Resume) if self.hosts[host].disk.is_damaged => Defect::Damage,
            Ok(way) => return self.open(host, way, discovery),
            Err(StartRefusal::OtherName(_)) => Defect::Other,
            Err(_) => return Ok(()),
        };
        let Some(reason) = plan_rebuild(&flags, &discovery, defect) else { return Ok(()) };

        self.hosts[host].starts_at = Some(self.within_ms(1000));
        if self.ask_for_rebuild(host, &discovery.list, reason) {
            // Only a repair writes its marker first.
            self.hosts[host].disk.dir.is_rebuilt |= reason == RebuildReason::Damaged;
            self.may_crash()?;
            self.set_aside_for_rebuild(host, Permission::Approval)?;
        }
        Ok(())
    }

    fn clean_up(&mut self, host: usize, cleanup: Cleanup) -> Result<(), Crashed> {
        self.note(host, format!("{cleanup:?}"));
        if cleanup == Cleanup::EndRebuild {
            let dir = &mut self.hosts[host].disk.dir;
            dir.was_read_replica = None;
            dir.is_rebuilt = false;
            return Ok(());
        }

        self.set_aside(host, Permission::None);
        self.may_crash()?;
        let dir = &mut self.hosts[host].disk.dir;
        dir.invited = dir.leaving.take();
        Ok(())
    }

    fn open(&mut self, host: usize, way: Way, discovery: DiscoverySettings) -> Result<(), Crashed> {
        let new_node = NodeId(self.rng.random());
        let mut identity = self.identity(host, new_node);
        match way {
            Way::Resume => {
                identity = self.hosts[host].disk.dir.contents.identity().unwrap().clone()
            }
            Way::Create => {
                identity.cluster = Some(ClusterId(self.rng.random()));
                identity.founder = true;
            }
            Way::Join => self.hosts[host].disk.dir.contents = Contents::Node(identity.clone()),
            Way::Restore => {}
        }
        let Identity { node, cluster, .. } = identity;
        if let Some(cluster) = cluster.filter(|_| identity.founder && !identity.has_journal) {
            assert!(discovery.list.is_empty(), "h{host} creates a cluster without its list");
            self.write_first_entries(host, node, Log::first(cluster, [(node, host)]))?;
        }
        self.may_crash()?;

        let disk = &mut self.hosts[host].disk;
        if discovery.is_rebuilding && disk.key.is_none() {
            (disk.key, disk.remembered) = disk.old_key.clone();
        }
        disk.dir.is_rebuilt |= discovery.wants_rebuild && cluster.is_none();

        let remembers_members = way != Way::Restore && !disk.remembered.is_empty();
        let is_alone = disk.log.as_ref().is_some_and(|log| log.members.len() == 1);
        let flags = self.hosts[host].flags.clone();
        let beginning = Beginning { flags, discovery, way, node, cluster, remembers_members };
        self.hosts[host].process = Some(Process {
            machine: Lifecycle::new(beginning, self.now, LISTEN_FOR),
            node,
            cluster,
            joined_at: self.now,
            began_alone: cluster.is_some() && is_alone,
            task: Task::Waiting(self.now, Event::Woke),
            last_survey: Vec::new(),
            has_data_since: None,
            has_had_leader: false,
            is_held: false,
            permission: Permission::None,
            instance: Run(self.rng.random()),
            applied_at: self.within_ms(300),
            calls_at: self.now,
            exits_at: None,
        });
        Ok(())
    }

    /// Returns the identity of a node without a cluster.
    pub fn identity(&self, host: usize, node: NodeId) -> Identity {
        let name = self.hosts[host].flags.name.clone();
        let format = Format::NEWEST;
        Identity { node, cluster: None, founder: false, has_journal: false, name, format }
    }

    /// Tells the state machine which nodes have a link to this one.
    pub fn note_connections(&mut self, host: usize) {
        let own = self.reach(host, host).unwrap();
        let has_link = |&other: &usize| {
            let lists_it =
                |log: &Log| Some(log.cluster) == own.cluster && log.seats(own.node, host);
            other == host || self.log(other).is_some_and(lists_it)
        };
        let linked = HOSTS.filter(has_link).filter_map(|other| self.reach(host, other));
        let connected = linked.map(|process| (process.node, process.instance)).collect();
        self.process(host).machine.set_connected(connected);
    }

    pub fn call_from(&self, host: usize, kind: CallKind, cluster: ClusterId) -> PeerCall {
        PeerCall {
            kind,
            cluster,
            name: self.hosts[host].flags.name.clone(),
            address: address(host),
        }
    }

    pub fn receive_call(&mut self, host: usize, call: PeerCall) {
        if self.hosts[host].process.is_some() {
            self.tell(host, |machine, facts| machine.on_call(facts, call));
        }
    }

    /// Calls the list and the members, and repeats the requests to a leader.
    pub fn make_calls(&mut self, host: usize) {
        let now = self.now;
        if self.process(host).calls_at > now {
            return;
        }
        self.process(host).calls_at = now + CALL_INTERVAL;

        self.note_connections(host);
        if let Some(due) = self.tell(host, |machine, facts| machine.due_calls(facts)) {
            for to in due.addresses.iter().map(|address| host_at(address)) {
                let arrival = self.within_ms(900);
                if self.reach(host, to).is_some() {
                    self.calls.push((arrival, to, self.call_from(host, due.kind, due.cluster)));
                }
            }
        }
        self.link_to_members(host);

        let beginning = self.process(host).machine.beginning.clone();
        let list = &beginning.discovery.list;
        if beginning.asks_for_rebuild() {
            if self.ask_for_rebuild(host, list, RebuildReason::Unwanted(beginning.node.0)) {
                self.process(host).permission = Permission::Approval;
                self.process(host).machine.on_rebuild_approved();
            }
        } else if self.process(host).machine.knows_cluster() && self.log(host).is_none() {
            self.ask_to_join(host, list);
        }
    }

    pub fn end_if_due(&mut self, host: usize) -> Result<(), Crashed> {
        if !self.process(host).machine.is_ending() {
            return Ok(());
        }
        let drained_at = self.within_ms(2000);
        let exits_at = *self.process(host).exits_at.get_or_insert(drained_at);
        if exits_at > self.now {
            return Ok(());
        }

        let restart = self.tell(host, |machine, facts| machine.restart(facts));
        let permission = self.hosts[host].process.take().unwrap().permission;
        match restart {
            None => return Ok(()),
            Some(Restart::WithData) => self.note(host, "keeps a late write"),
            Some(Restart::AsNewNode) => self.set_aside(host, permission),
            Some(Restart::Invited(inviter)) => self.hosts[host].disk.dir.leaving = Some(inviter),
            Some(Restart::Rebuilt) => self.set_aside_for_rebuild(host, permission)?,
        }
        self.hosts[host].starts_at = Some(self.now);
        Ok(())
    }

    fn set_aside_for_rebuild(
        &mut self,
        host: usize,
        permission: Permission,
    ) -> Result<(), Crashed> {
        self.set_aside(host, permission);
        self.may_crash()?;
        self.hosts[host].disk.dir.is_rebuilt = true;
        Ok(())
    }

    /// Moves all files away, except for the markers.
    pub fn set_aside(&mut self, host: usize, permission: Permission) {
        self.check_may_set_aside(host, permission);
        let disk = &mut self.hosts[host].disk;
        if disk.key.is_some() {
            disk.old_key = (disk.key.take(), std::mem::take(&mut disk.remembered));
        }
        disk.dir.contents = Contents::Empty;
        disk.dir.is_rolled_back = false;
        disk.is_damaged = false;
        disk.log = None;
    }
}
