//! Chooses the node that SENTINEL names as the master, and announces a change.
//!
//! Any node serves any request, so the nodes need not agree, and the log isn't involved. Each names
//! the leader, and keeps that node for as long as it serves, even as a follower. Clients reconnect
//! at a change, and many then send their unanswered writes again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::readiness::Monitor;
use crate::group::{Group, SharedPush};
use crate::raft::{NodeId, Time};
use crate::request::Severity;
use crate::request::sentinel::{Directory, Listed, SWITCH_CHANNEL, host_and_port};
use crate::router::pubsub::delivery::Audiences;
use crate::router::requests::replies::Clients;

/// The time between two looks at the members.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

/// If this node takes no turn for this long, its peers stop naming it.
const PAUSE: Duration = Duration::from_secs(1);

/// The delay of `+switch-master`. ioredis gives up for good if that message arrives while it
/// reconnects. A client that has moved by itself meanwhile has subscribed anew, and gets none.
const SWITCH_DELAY: Duration = Duration::from_secs(1);

/// The choice of this node.
#[derive(Debug, Default)]
pub struct Sentinel {
    /// The result of the last look.
    pub directory: Arc<Directory>,
    /// The named node, and its address for clients.
    named: Option<(NodeId, String)>,
    /// The delayed messages, each with its time and the subscribers at the moment of the change.
    switches: Vec<(Time, String, BTreeSet<u64>)>,
    last_leader: Option<NodeId>,
    look_at: Time,
}

impl Sentinel {
    /// Looks at the members if that is due, and tells the subscribers about a change.
    pub fn advance(
        &mut self,
        group: &Group,
        monitor: &mut Monitor,
        audiences: &Audiences,
        Clients { peers, pushes, .. }: &mut Clients,
        now: Time,
    ) {
        let (raft, members) = (group.raft(), group.raft().membership());
        let leader = raft.leader();
        if now < self.look_at && leader.is_none_or(|it| Some(it) == self.last_leader) {
            return;
        }
        for (_, text, earlier) in self.switches.extract_if(.., |it| it.0 <= now) {
            pushes.extend(encode(audiences, SWITCH_CHANNEL, &text).map(|push| {
                let to = push.to.iter().copied().filter(|id| earlier.contains(id)).collect();
                SharedPush { to, ..push }
            }));
        }
        // The clients of a node that was away have moved already, so it follows them silently.
        if now > self.look_at + PAUSE || monitor.availability(group, now).error().is_some() {
            self.named.take_if(|(node, _)| *node == raft.id());
        }
        // A broken link alone proves nothing. But if the node has also lost its leadership, or
        // doesn't answer the leader, there is no need to wait until it counts as silent.
        let deposed = peers.unreachable().find(|&node| Some(node) == self.last_leader);
        let is_gone = |&node: &NodeId| raft.silence_of(node, now) >= raft.election_timeout();
        monitor.problems.gone = peers.unreachable().filter(is_gone).collect();
        let mut problems = monitor.all_problems(group, peers, now);
        problems.retain(|it| it.node == it.peer && it.severity != Severity::Warning);
        let is_down = |node: NodeId| {
            let has_problem = problems.iter().any(|it| it.node == node.0);
            Some(node) != leader
                && (has_problem || Some(node) == deposed || !members.is_voter(node))
        };
        let name = group.config().sentinel_name.clone();
        let next = self.named.as_ref().map(|it| it.0).filter(|&node| !is_down(node)).or(leader);
        if let Some(node) = next
            && let Some(new) = members.get(node).map(|it| &it.client_address)
            && let Some((_, old)) = self.named.replace((node, new.clone()))
            && old != *new
        {
            let [old, new] = [&old, new]
                .map(|it| host_and_port(it))
                .map(|(host, port)| format!("{host} {port}"));
            // node-redis asks again after `+sdown`, and doesn't hear the second message.
            pushes.extend(encode(audiences, "+sdown", &format!("master {name} {old}")));
            let to = encode(audiences, SWITCH_CHANNEL, "").flat_map(|it| it.to.to_vec()).collect();
            self.switches.push((now + SWITCH_DELAY, format!("{name} {old} {new}"), to));
        }
        let nodes = members.iter().filter(|(_, it)| it.voter).map(|(node, member)| Listed {
            node: node.0,
            address: member.client_address.clone(),
            is_named: Some(node) == next,
            is_own: node == raft.id(),
            is_down: is_down(node),
        });
        self.directory = Arc::new(Directory { name, term: raft.term().0, nodes: nodes.collect() });
        (self.last_leader, self.look_at) = (leader.or(self.last_leader), now + LOOK_INTERVAL);
    }
}

/// Makes the pushes of a message for the present subscribers.
fn encode(audiences: &Audiences, channel: &str, text: &str) -> impl Iterator<Item = SharedPush> {
    let mut delivery = audiences.begin_delivery();
    delivery.add(channel.as_bytes(), text.as_bytes(), false);
    delivery.into_pushes().map(|(_, push)| push)
}
