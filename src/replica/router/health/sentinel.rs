//! Chooses the node that SENTINEL names as the master, and puts the directory together.
//!
//! Any node serves any request, so the master need not be the leader. It is the leader at first, and
//! stays the master for as long as it serves, even as a follower. Following the leader would save a
//! hop, but clients reconnect at a change, and many then send their unanswered writes again.
//!
//! Clients take the answer of any sentinel for a fact of the cluster. So only the leader chooses.
//! Each member reports the latest choice that it knows to all others, and takes over a later one. A
//! choice thus also reaches a node that has lost its link to the leader, and a new leader that has
//! just restarted. The log isn't involved, so this works with full disks.
//!
//! Later leaders keep the master until it no longer responds to them, reports a problem of its own,
//! or loses both its link and its leadership. Choices are ordered by their terms. Each node sends
//! `+switch-master` to its own subscribers.
//!
//! SENTINEL FAILOVER lets any member choose the leader. That is also the only new master that the leader
//! could choose in its term, so the two can't disagree. A master that stops makes the same choice, and
//! keeps its clients until then. They would otherwise ask the sentinels, and be sent back to it.
//!
//! A node that has long had no leader can't know the master. Lettuce asks no second sentinel, so such
//! a node names *stand-ins*: the other voters in turn, each of which takes writes if it has a leader.
//! It leaves out the voters that had long been down when it lost the leader, and the voters that it still
//! reaches, unless no voter would remain. Only GET-MASTER-ADDR-BY-NAME and MASTER name a stand-in, and only
//! on a connection that wasn't told a master or a stand-in before. Otherwise clients such as Redisson would
//! take each stand-in for a failover.
//!
//! Before a node without a leader names stand-ins, it names no master, so most clients ask their
//! next sentinel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::directory::{Objections, is_reporting};
use super::events::Events;
use super::readiness::Monitor;
use crate::raft::{NodeId, Raft, Time};
use crate::replica::group::{
    Group, MasterChoice, MemberReport, PeerMessage, SentinelReport, Topic,
};
use crate::replica::router::forwarding::peers::Peers;
use crate::replica::router::outbox::Outbox;
use crate::replica::router::pubsub::delivery::Audiences;
use crate::replica::router::requests::replies::Clients;
use crate::request::directory::{Directory, Listed, MemberRole, MemberState};
use crate::request::{Availability, MemberInfo, Severity};

/// The time between two looks at the members.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

/// A node that has had no leader for this time, and for this many election timeouts, names stand-ins.
/// An election ends sooner, and by then the members that have stopped reporting count as down.
const STAND_INS_AFTER: Duration = Duration::from_secs(3);
const STAND_INS_AFTER_TIMEOUTS: u32 = 5;

/// A voter that has had no leader for this time, and for this many election timeouts, *dismisses* its
/// clients: it makes them ask the sentinels again. Any voter may have been named, as a stand-in.
const DISMISS_AFTER: Duration = Duration::from_secs(10);
const DISMISS_AFTER_TIMEOUTS: u32 = 10;

/// A SENTINEL FAILOVER that waits until this node knows a leader other than the old master.
#[derive(Debug, Clone, Copy)]
struct Failover {
    old_master: NodeId,
    until: Time,
}

/// This node as a sentinel.
#[derive(Debug, Default)]
pub struct Sentinel {
    /// The result of the last look.
    pub directory: Arc<Directory>,
    /// The latest choice of a leader that this node knows.
    choice: Option<MasterChoice>,
    /// The member that this node names.
    named: Option<NodeId>,
    failover: Option<Failover>,
    /// If this node stops, the time until which it may keep its clients as the master.
    stops_by: Option<Time>,
    /// The voters that were down when this node last had a leader, and since when.
    down_since: BTreeMap<u128, Time>,
    /// Whether this node has caught up since its start, so that clients may know its answer.
    has_answered: bool,
    events: Events,
    last_leader: Option<NodeId>,
    look_at: Time,
    /// The members at the time of the last report.
    reported_to: Vec<NodeId>,
}

impl Sentinel {
    /// Follows the report of another node, before the group stores it.
    pub fn on_report(&mut self, group: &mut Group, from: NodeId, report: SentinelReport) {
        if !group.raft().membership().contains(from) {
            return;
        }

        let old_port = group.reports().of(from).and_then(|record| record.sentinel_port);
        // One of the two nodes lacks something, and a client may be waiting for it.
        if old_port != Some(report.port) || report.choice != self.choice {
            self.choice = self.choice.max(report.choice);
            group.reports_mut().hasten(Topic::Sentinel);
            self.look_at = Time::ZERO;
        }
    }

    /// Makes the leader the master in place of this one.
    pub fn fail_over(&mut self, group: &Group, now: Time, old_master: u128) {
        let old_master = NodeId(old_master);
        self.failover = Some(Failover { old_master, until: now + group.config().request_timeout });
        self.look_at = Time::ZERO;
    }

    /// Notes that this node stops, so that it must not stay the master.
    pub fn stop(&mut self, group: &Group, now: Time) {
        self.stops_by.get_or_insert(now + group.config().request_timeout);
        self.look_at = Time::ZERO;
    }

    /// Whether this node stops, and is the master only because its successor isn't elected yet.
    pub fn awaits_successor(&self, group: &Group, now: Time) -> bool {
        self.is_stopping_master(group.raft())
            && self.stops_by.is_some_and(|by| now < by)
            && group.is_handing_over(now)
    }

    fn is_stopping_master(&self, raft: &Raft) -> bool {
        self.stops_by.is_some() && self.master() == Some(raft.id())
    }

    /// If a look at the members is due or the leader has changed: chooses the master, reports that
    /// choice to the other members, and tells the subscribers what has changed. Returns whether it
    /// has built a new directory, even if that equals the old one.
    pub fn refresh_directory(
        &mut self,
        group: &mut Group,
        monitor: &mut Monitor,
        audiences: &Audiences,
        clients: &mut Clients,
        now: Time,
    ) -> bool {
        let leader = group.raft().leader();
        if now < self.look_at && leader.is_none_or(|node| Some(node) == self.last_leader) {
            return false;
        }
        let peers = &clients.remote.peers;
        let Outbox { pushes, messages, .. } = &mut clients.outbox;

        // The choice of a starting node may be outdated, and no client has been told it.
        let availability = monitor.availability(group, now);
        if !self.has_answered {
            self.forget_named();
            self.has_answered = availability != Availability::Loading;
        }

        let unfit = self.find_unfit(group, monitor, peers, now);
        let old_choice = self.choice;
        let master = self.choose(group, &unfit, now);
        self.named = master.filter(|&node| group.raft().membership().contains(node)).or(self.named);
        // A new member asks for the choice by its own report. Without the choice, it would replace
        // a healthy master when it becomes the leader.
        let has_new_members = !member_ids(group).eq(self.reported_to.iter().copied());
        let has_news = has_new_members || self.choice != old_choice;
        if has_news || group.reports().is_due(Topic::Sentinel, now) {
            self.report(group, messages, now);
        }

        let silent = leader.and_then(|_| monitor.silent(group, peers, now));
        let unreachable = peers.unreachable().collect();
        monitor.members.reassess(group, now, &Objections { silent, unreachable, unfit });
        let directory = self.describe(group, monitor, master, now);
        if monitor.leaderless_since.is_none() {
            self.note_down_voters(&directory, now);
        }

        // Clients that were given a stand-in have to learn the master, now that this node knows it.
        if availability == Availability::Serving && directory.stand_in_answers.swap(0, Relaxed) > 0
        {
            self.events.repeat_master();
        }
        pushes.extend(self.events.follow(&self.directory, &directory, audiences, now));

        self.directory = Arc::new(directory);
        self.last_leader = leader.or(self.last_leader);
        self.look_at = now + LOOK_INTERVAL;
        true
    }

    fn forget_named(&mut self) {
        self.named = None;
        self.events.forget_master();
    }

    /// Returns the master. A leader first replaces an `unfit` master with itself, and any node
    /// completes a SENTINEL FAILOVER that waits, or replaces itself if it stops. All of these change the
    /// choice that this node reports.
    fn choose(&mut self, group: &Group, unfit: &BTreeSet<NodeId>, now: Time) -> Option<NodeId> {
        let raft = group.raft();
        let may_stay = |node: &NodeId| {
            let is_fit = !unfit.contains(node) && raft.membership().is_voter(*node);
            is_fit || Some(*node) == raft.leader()
        };

        // A leader that is cut off must not choose, because all other nodes seem down to it.
        if raft.leader() == Some(raft.id()) && !raft.leads_without_majority(now) {
            self.confirm(raft, self.master().filter(may_stay).unwrap_or(raft.id()));
        }

        self.failover.take_if(|failover| failover.until <= now);
        // A node that stops can also become the master afterwards, so this is checked at each look.
        let old_master = match self.is_stopping_master(raft) {
            true => Some(raft.id()),
            false => self.failover.map(|failover| failover.old_master),
        };
        if let Some(leader) = raft.leader()
            && old_master.is_some_and(|old_master| old_master != leader)
        {
            self.failover = None;
            // The leader's first choice in its term has the number 0, and may still be in flight.
            let choice = MasterChoice { term: raft.term(), number: 1, master: leader };
            self.choice = self.choice.max(Some(choice));
        }
        self.master()
    }

    fn master(&self) -> Option<NodeId> {
        self.choice.map(|choice| choice.master).or(self.named)
    }

    /// The members that are known not to serve.
    fn find_unfit(
        &self,
        group: &Group,
        monitor: &mut Monitor,
        peers: &Peers,
        now: Time,
    ) -> BTreeSet<NodeId> {
        let raft = group.raft();
        // A broken link alone proves nothing. But if the node has also lost its leadership, or
        // doesn't answer the leader, there is no need to wait until it counts as silent.
        let deposed = peers.unreachable().find(|&node| Some(node) == self.last_leader);
        let is_gone = |&node: &NodeId| raft.silence_of(node, now) >= raft.election_timeout();
        monitor.problems.gone = peers.unreachable().filter(is_gone).collect();

        let mut problems = monitor.all_problems(group, peers, now);
        problems.retain(|problem| {
            problem.node == problem.peer && problem.severity != Severity::Warning
        });
        let unfit = problems.iter().map(|problem| NodeId(problem.node)).chain(deposed);
        unfit.filter(|&node| Some(node) != raft.leader()).collect()
    }

    /// Makes a node the choice of this leader.
    fn confirm(&mut self, raft: &Raft, master: NodeId) {
        let number = match self.choice {
            // Another node leads already.
            Some(last) if last.term > raft.term() => return,
            Some(last) if last.term == raft.term() && last.master == master => return,
            Some(last) if last.term == raft.term() => last.number + 1,
            // A new leader confirms even a master that stays. Otherwise a late choice of the former
            // leader would replace it.
            _ => 0,
        };
        self.choice = Some(MasterChoice { term: raft.term(), number, master });
    }

    /// Tells the other members the latest choice and this node's sentinel port.
    fn report(&mut self, group: &mut Group, messages: &mut Vec<(NodeId, PeerMessage)>, now: Time) {
        let report = SentinelReport { choice: self.choice, port: group.config().sentinel_port };
        group.send_report(now, MemberReport::Sentinel(report), messages);
        self.reported_to = member_ids(group).collect();
    }

    /// Builds the directory, which lists the members as clients are told about them.
    fn describe(
        &self,
        group: &Group,
        monitor: &Monitor,
        master: Option<NodeId>,
        now: Time,
    ) -> Directory {
        let raft = group.raft();
        let list = |member: MemberInfo| {
            let is_named = Some(NodeId(member.node)) == master;
            Listed { is_named, ..monitor.members.describe(group, now, member) }
        };
        let is_of_read_replica = match raft.membership().contains(raft.id()) {
            true => raft.membership().is_read_replica(raft.id()),
            false => group.config().joins_as_read_replica,
        };

        let members = Vec::from_iter(group.members().into_iter().map(list));

        let stand_in_patience =
            STAND_INS_AFTER.max(raft.election_timeout() * STAND_INS_AFTER_TIMEOUTS);
        let stand_ins = match monitor.leaderless_since {
            Some(since) if now >= since + stand_in_patience => {
                // The voters fall silent one by one while this node is being cut off itself.
                let was_lost = |down_since: Time| down_since + stand_in_patience <= since;
                self.choose_stand_ins(group, &members, was_lost)
            }
            _ => Vec::new(),
        };
        let takes_cluster_clients = |&voter: &u128| {
            group.fsm().cluster_port(voter) > 0 && !is_reporting(group, NodeId(voter))
        };
        let cluster_stand_in = stand_ins.iter().copied().find(takes_cluster_clients);

        let dismiss_patience = DISMISS_AFTER.max(raft.election_timeout() * DISMISS_AFTER_TIMEOUTS);
        let is_cut_off =
            monitor.leaderless_since.is_some_and(|since| now >= since + dismiss_patience);
        Directory {
            name: group.config().sentinel_name.clone(),
            term: raft.term().0,
            is_of_read_replica,
            dismisses_clients: is_cut_off && raft.membership().is_voter(raft.id()),
            stand_ins,
            cluster_stand_in,
            stand_in_answers: Arc::clone(&self.directory.stand_in_answers),
            members,
        }
    }

    fn note_down_voters(&mut self, directory: &Directory, now: Time) {
        let down = directory.voters().filter(|voter| voter.state == MemberState::Down);
        let since = |node: u128| self.down_since.get(&node).copied().unwrap_or(now);
        self.down_since = down.map(|voter| (voter.node, since(voter.node))).collect();
    }

    /// The voters to which a node without a leader sends clients. Those that were lost earlier are
    /// left out. So are those that still report to it, which are probably on its side of a
    /// partition, unless all others report.
    fn choose_stand_ins(
        &self,
        group: &Group,
        members: &[Listed],
        was_lost: impl Fn(Time) -> bool,
    ) -> Vec<u128> {
        let is_other_voter = |member: &&Listed| member.role == MemberRole::Voter && !member.is_own;
        let mut voters = Vec::from_iter(members.iter().filter(is_other_voter));
        voters.retain(|voter| !self.down_since.get(&voter.node).copied().is_some_and(&was_lost));

        let is_out_of_touch = |voter: &&Listed| !is_reporting(group, NodeId(voter.node));
        if voters.iter().any(is_out_of_touch) {
            voters.retain(is_out_of_touch);
        }
        voters.iter().map(|voter| voter.node).collect()
    }
}

fn member_ids(group: &Group) -> impl Iterator<Item = NodeId> {
    group.raft().membership().iter().map(|(node, _)| node)
}
