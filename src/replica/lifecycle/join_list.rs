//! The `--join` list of a node, and what its surveys have found at each address.
//!
//! A node with data calls each listed address, because an empty node there may not list it in turn.
//! It spares only those at which it has found itself, or a process of its cluster that is still
//! connected. So a healthy cluster makes no such calls.

use std::collections::BTreeMap;

use super::decision::Answer;
use crate::raft::{ClusterId, Membership, NodeId};
use crate::replica::group::Run;
use crate::replica::peer::JoinStage;
use crate::request::warnings::{self, Warning};

/// The process instances of this node and of those of its cluster that are connected to it.
pub type Connected = BTreeMap<NodeId, Run>;

/// The node that has last answered at an address.
#[derive(Debug, Clone)]
struct Found {
    node: NodeId,
    name: String,
    cluster: Option<ClusterId>,
    /// Its process instance, if that was connected when the survey began.
    instance: Option<Run>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct JoinList {
    pub addresses: Vec<String>,
    /// Whether a survey has ended.
    pub is_surveyed: bool,
    pub connected: Connected,
    /// A node that restarts during a survey may have answered at an address that it has left.
    connected_before_survey: Connected,
    found: BTreeMap<String, Found>,
}

impl JoinList {
    pub fn new(addresses: Vec<String>) -> Self {
        Self { addresses, ..Self::default() }
    }

    pub fn begin_survey(&mut self) {
        self.connected_before_survey = self.connected.clone();
    }

    /// Whether a node has connected or disconnected since the last survey began.
    pub fn have_connections_changed(&self) -> bool {
        self.connected != self.connected_before_survey
    }

    pub fn end_survey(&mut self, answers: &[Answer]) {
        self.is_surveyed = true;
        for answer in answers.iter().filter(|answer| self.addresses.contains(&answer.address)) {
            let all = answer.nodes.iter().flatten().map(|join_state| {
                let node = NodeId(join_state.node);
                let cluster = match join_state.stage {
                    JoinStage::Joined { cluster, .. } => Some(ClusterId(cluster)),
                    _ => None,
                };
                let instance = self.connected_before_survey.get(&node).copied();
                Found { node, name: join_state.name.clone(), cluster, instance }
            });

            // Of several nodes behind one address, one that isn't connected decides.
            if let Some(found) = all.min_by_key(|found| found.instance.is_some()) {
                self.found.insert(answer.address.clone(), found);
            }
        }
    }

    /// The addresses that aren't known to lead to a connected node.
    pub fn unconnected(&self) -> impl Iterator<Item = &String> {
        let is_connected = |found: &Found| {
            found.instance.is_some() && found.instance.as_ref() == self.connected.get(&found.node)
        };
        self.addresses
            .iter()
            .filter(move |address| !self.found.get(*address).is_some_and(is_connected))
    }

    /// The cluster of the node that has last answered at an address.
    pub fn cluster_at(&self, address: &str) -> Option<ClusterId> {
        self.found.get(address)?.cluster
    }

    /// Whether a node of this name has last answered at one of the addresses.
    pub fn leads_to(&self, name: &str) -> bool {
        self.found.values().any(|found| found.name == name)
    }

    /// Warns if all listed nodes could lose their disks while the cluster keeps running, because they
    /// would then bootstrap a second one.
    pub fn warning(&self, members: &Membership) -> Option<Warning> {
        let voters = members.iter().map(|(_, member)| member).filter(|member| member.voter);
        let (named, missing): (Vec<_>, Vec<_>) = voters.partition(|voter| {
            self.addresses.contains(&voter.client_address) || self.leads_to(&voter.name)
        });
        if self.addresses.len() < 2 || missing.len() < named.len().max(1) {
            return None;
        }

        let missing: Vec<_> = missing.iter().map(|voter| &voter.client_address[..]).collect();
        Some(warnings::join_lacks_majority(missing.join(",")))
    }
}
