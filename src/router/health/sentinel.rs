//! Chooses the node that SENTINEL names as the master, and announces a change.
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
//! Below format 5 there are no reports, and each node chooses for itself by the same rule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::readiness::Monitor;
use crate::format::Feature;
use crate::group::{Group, MasterChoice, PeerMessage, SentinelReport, SharedPush};
use crate::raft::{NodeId, Raft, Time};
use crate::request::sentinel::{Directory, Listed, SWITCH_CHANNEL, host_and_port};
use crate::request::{Availability, MemberInfo, Severity};
use crate::router::forwarding::peers::Peers;
use crate::router::forwarding::remote::Remote;
use crate::router::outbox::Outbox;
use crate::router::pubsub::delivery::Audiences;
use crate::router::requests::replies::Clients;

/// The time between two looks at the members.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

/// The time after which a report is repeated.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// If this node takes no turn for this long, its peers stop naming it.
const PAUSE: Duration = Duration::from_secs(1);

/// The delay of `+switch-master`. ioredis gives up permanently if that message arrives while it
/// reconnects. A client that has moved by itself meanwhile has subscribed again, and gets none.
const SWITCH_DELAY: Duration = Duration::from_secs(1);

/// The node that this one names.
#[derive(Debug)]
struct Named {
    node: NodeId,
    /// Its address for clients.
    address: String,
}

/// A `+switch-master` that isn't sent yet.
#[derive(Debug)]
struct Switch {
    due_at: Time,
    text: String,
    /// The subscribers at the moment of the change.
    subscribers: BTreeSet<u64>,
}

/// This node as a sentinel.
#[derive(Debug, Default)]
pub struct Sentinel {
    /// The result of the last look.
    pub directory: Arc<Directory>,
    /// The latest choice of a leader that this node knows.
    choice: Option<MasterChoice>,
    /// The sentinel ports that the other members have reported.
    ports: BTreeMap<NodeId, u16>,
    named: Option<Named>,
    /// Whether this node has caught up since its start, so that clients may know its answer.
    has_answered: bool,
    switches: Vec<Switch>,
    last_leader: Option<NodeId>,
    look_at: Time,
    report_at: Time,
}

impl Sentinel {
    /// Takes the report of another node.
    pub fn on_report(&mut self, raft: &Raft, from: NodeId, report: SentinelReport) {
        if !raft.membership().contains(from) {
            return;
        }
        let is_new = self.ports.insert(from, report.port) != Some(report.port);
        // One of the two nodes lacks something, and a client may be waiting for it.
        if is_new || report.choice != self.choice {
            self.choice = self.choice.max(report.choice);
            self.report_at = Time::ZERO;
            self.look_at = Time::ZERO;
        }
    }

    /// Looks at the members if that is due, and tells the subscribers about a change.
    pub fn advance(
        &mut self,
        group: &Group,
        monitor: &mut Monitor,
        audiences: &Audiences,
        Clients { remote: Remote { peers, .. }, outbox: Outbox { pushes, messages, .. }, .. }: &mut Clients,
        now: Time,
    ) {
        let (raft, leader) = (group.raft(), group.raft().leader());
        if now < self.look_at && leader.is_none_or(|it| Some(it) == self.last_leader) {
            return;
        }
        self.send_due_switches(audiences, pushes, now);

        // The choice of a starting node may be outdated, and no client has been told it.
        let availability = monitor.availability(group, now);
        if !self.has_answered {
            self.named = None;
            self.has_answered = availability != Availability::Loading;
        }
        let down = self.find_down(group, monitor, peers, now);
        let has_reports = group.fsm().format().has(Feature::SentinelReports);
        let master = if has_reports {
            self.choose_as_leader(raft, &down, now);
            self.choice.map(|choice| choice.master).or(self.named_node())
        } else {
            // The clients of a node that was away have moved already, so it follows them silently.
            if now > self.look_at + PAUSE || availability.error().is_some() {
                self.named.take_if(|named| named.node == raft.id());
            }
            self.named_node().filter(|node| !down.contains(node)).or(leader)
        };
        if let Some(node) = master {
            self.name(group, node, audiences, pushes, now);
        }
        if has_reports && now >= self.report_at {
            self.report(group, messages, now);
        }
        self.directory = Arc::new(self.describe(group, master, &down));
        self.last_leader = leader.or(self.last_leader);
        self.look_at = now + LOOK_INTERVAL;
    }

    fn named_node(&self) -> Option<NodeId> {
        self.named.as_ref().map(|named| named.node)
    }

    /// The nodes that can't be the master, as far as they are members or were chosen.
    fn find_down(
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
        problems.retain(|it| it.node == it.peer && it.severity != Severity::Warning);
        let mut down = BTreeSet::from_iter(problems.iter().map(|problem| NodeId(problem.node)));
        down.extend(deposed);
        let chosen = self.named_node().into_iter().chain(self.choice.map(|choice| choice.master));
        down.extend(chosen.filter(|&node| !raft.membership().is_voter(node)));
        down.retain(|&node| Some(node) != raft.leader());
        down
    }

    /// Keeps the master if it serves, and otherwise chooses this node, if that leads.
    fn choose_as_leader(&mut self, raft: &Raft, down: &BTreeSet<NodeId>, now: Time) {
        // A leader that is cut off takes all other nodes for down.
        if raft.leader() != Some(raft.id()) || raft.leads_without_majority(now) {
            return;
        }
        let present = self.choice.map(|choice| choice.master).or(self.named_node());
        let master = present.filter(|node| !down.contains(node)).unwrap_or(raft.id());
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
        self.report_at = now;
    }

    /// Names a node from now on. If the address changes, the subscribers are told.
    fn name(
        &mut self,
        group: &Group,
        node: NodeId,
        audiences: &Audiences,
        pushes: &mut Vec<SharedPush>,
        now: Time,
    ) {
        let Some(member) = group.raft().membership().get(node) else { return };
        let new = &member.client_address;
        let old = self.named.replace(Named { node, address: new.clone() });
        let Some(old) = old.filter(|old| old.address != *new) else { return };
        let [old, new] = [&old.address, new]
            .map(|address| host_and_port(address))
            .map(|(host, port)| format!("{host} {port}"));
        let name = &group.config().sentinel_name;
        // node-redis asks again after `+sdown`, and misses the second message.
        pushes.extend(encode(audiences, "+sdown", &format!("master {name} {old}")));
        let subscribers = encode(audiences, SWITCH_CHANNEL, "").flat_map(|push| push.to.to_vec());
        self.switches.push(Switch {
            due_at: now + SWITCH_DELAY,
            text: format!("{name} {old} {new}"),
            subscribers: subscribers.collect(),
        });
    }

    fn send_due_switches(
        &mut self,
        audiences: &Audiences,
        pushes: &mut Vec<SharedPush>,
        now: Time,
    ) {
        for Switch { text, subscribers, .. } in self.switches.extract_if(.., |it| it.due_at <= now)
        {
            pushes.extend(encode(audiences, SWITCH_CHANNEL, &text).map(|push| {
                let to = push.to.iter().copied().filter(|id| subscribers.contains(id)).collect();
                SharedPush { to, ..push }
            }));
        }
    }

    /// Tells the other members the latest choice and this node's sentinel port.
    fn report(&mut self, group: &Group, messages: &mut Vec<(NodeId, PeerMessage)>, now: Time) {
        let (own, members) = (group.raft().id(), group.raft().membership());
        let report = SentinelReport { choice: self.choice, port: group.config().sentinel_port };
        let others = members.iter().filter(|&(node, _)| node != own);
        messages.extend(others.map(|(node, _)| (node, PeerMessage::Sentinel(report))));
        self.ports.retain(|&node, _| members.contains(node));
        self.report_at = now + REPORT_INTERVAL;
    }

    fn describe(
        &self,
        group: &Group,
        master: Option<NodeId>,
        down: &BTreeSet<NodeId>,
    ) -> Directory {
        let raft = group.raft();
        let list = |member: MemberInfo| {
            let node = NodeId(member.node);
            let acknowledged = group.evidence().acknowledged.get(&node);
            Listed {
                node: member.node,
                address: member.client_address,
                cluster_port: group.fsm().cluster_port(member.node),
                sentinel_port: self.ports.get(&node).copied().unwrap_or(0),
                durable: acknowledged.map_or(0, |it| it.entry.index.0),
                is_leader: member.leader,
                is_named: Some(node) == master,
                is_own: node == raft.id(),
                is_down: down.contains(&node),
            }
        };
        let voters = group.members().into_iter().filter(|member| member.voter);
        Directory {
            name: group.config().sentinel_name.clone(),
            term: raft.term().0,
            nodes: voters.map(list).collect(),
            read_replicas: group.read_replicas().into_iter().map(list).collect(),
        }
    }
}

/// Makes the pushes of a message for the present subscribers.
fn encode(audiences: &Audiences, channel: &str, text: &str) -> impl Iterator<Item = SharedPush> {
    let mut delivery = audiences.begin_delivery();
    delivery.add(channel.as_bytes(), text.as_bytes(), false);
    delivery.into_pushes().map(|(_, push)| push)
}
