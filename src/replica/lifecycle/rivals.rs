//! Keeps the only member of a cluster from serving beside another cluster of its `--join` list.
//!
//! Such a node has usually run alone before it got the list, so both clusters would grant the same
//! lock. It can't tell which of them has the right data, and leaves that to the operator.
//!
//! | the node | refuses requests if its surveys have found |
//! |---|---|
//! | hasn't served since its start | another cluster at any address. Requests wait for the first survey |
//! | has served | two nodes of one other cluster. One node may be a newcomer's trial run, or an old member that returns after a recovery |
//!
//! Only another answer from an address ends what was found there, because a silent node may still
//! serve its clients.

use std::collections::BTreeMap;

use super::decision::{Answer, HOLD_FOR};
use super::facts::LifecycleFacts;
use crate::raft::{ClusterId, NodeId};
use crate::replica::peer::JoinStage;
use crate::replica::router::Hold;
use crate::request::warnings::{self, Warning};

/// A member of another cluster.
#[derive(Debug)]
struct Rival {
    node: NodeId,
    name: String,
    cluster: ClusterId,
}

/// How far a process has come with its list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unsurveyed,
    Surveyed,
    Served,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Rivals {
    progress: Progress,
    /// The members of other clusters, by their listed addresses.
    found: BTreeMap<String, Rival>,
    is_refusing: bool,
}

impl Rivals {
    /// `needs_survey` says whether the process has started with a cluster and a list.
    pub fn new(needs_survey: bool) -> Self {
        let progress = if needs_survey { Progress::Unsurveyed } else { Progress::Served };
        Self { progress, found: BTreeMap::new(), is_refusing: false }
    }

    /// Notes a survey. A node with a password passes only the answers that have proved it, or any
    /// stranger at a listed address could stop that node.
    pub fn end_survey<'a>(&mut self, own: ClusterId, answers: impl Iterator<Item = &'a Answer>) {
        if self.progress == Progress::Unsurveyed {
            self.progress = Progress::Surveyed;
        }

        for answer in answers {
            let Ok(nodes) = &answer.nodes else { continue };
            self.found.remove(&answer.address);
            for state in nodes {
                if let JoinStage::Joined { cluster, .. } = state.stage
                    && cluster != own.0
                {
                    let node = NodeId(state.node);
                    let name = state.name.clone();
                    let rival = Rival { node, name, cluster: ClusterId(cluster) };
                    self.found.insert(answer.address.clone(), rival);
                }
            }
        }
    }

    /// The node that keeps this one from serving, after its address.
    fn blocker(&self) -> Option<(&String, &Rival)> {
        let has_peer = |rival: &Rival| {
            let is_peer =
                |other: &Rival| other.cluster == rival.cluster && other.node != rival.node;
            self.found.values().any(is_peer)
        };
        self.found.iter().find(|(_, rival)| self.progress != Progress::Served || has_peer(rival))
    }

    /// Whether the node must not serve.
    pub fn may_conflict(&self, facts: LifecycleFacts) -> bool {
        facts.is_only_member && (self.progress == Progress::Unsurveyed || self.blocker().is_some())
    }

    /// Decides before a turn whether requests have to wait, or are refused.
    pub fn hold(&mut self, facts: LifecycleFacts) -> Option<Hold> {
        // What a node has found among other members may be outdated by the time that it is alone.
        if !facts.is_only_member {
            self.found.clear();
        }
        if !self.may_conflict(facts) {
            self.progress = Progress::Served;
            self.is_refusing = false;
            return None;
        }

        // Until the node has applied its log, its warning would name too few keys.
        self.is_refusing |= self.progress != Progress::Unsurveyed && facts.has_caught_up;
        Some(if self.is_refusing { Hold::Refuse } else { Hold::WaitUntil(facts.now + HOLD_FOR) })
    }

    /// The warning of a node that refuses requests.
    pub fn warning(&self, facts: LifecycleFacts) -> Option<Warning> {
        let (address, Rival { name, cluster, .. }) = self.blocker().filter(|_| self.is_refusing)?;
        let conflict = format!(
            "the member {name:?} of cluster {cluster}, at {address}, is in --join of this node"
        );
        let advice = format!(
            "this node's number of keys is {}. If it has the right data, stop that node, move \
             that node's data directory aside or correct --join, and restart this node. Otherwise \
             stop this node, move its data directory aside, and start it again",
            facts.keys
        );
        Some(warnings::blocked_by_other_cluster(conflict, advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::lifecycle::decision::Failure;
    use crate::replica::peer::JoinState;

    /// The answer of the node with this number, which is a member of `cluster` or else is empty.
    fn answer(address: &str, node: u128, cluster: Option<u128>) -> Answer {
        let stage = match cluster {
            Some(cluster) => JoinStage::Joined { cluster, has_log: true, has_leader: true },
            None => JoinStage::Unwilling,
        };
        let [name, client_address, peer_address, list] = [address; 4].map(str::to_owned);
        let state = JoinState { node, name, client_address, peer_address, list, stage };
        Answer { address: address.to_owned(), nodes: Ok(vec![state]), is_proved: true }
    }

    fn failed(address: &str, failure: Failure) -> Answer {
        Answer { address: address.to_owned(), nodes: Err(failure), is_proved: false }
    }

    fn alone() -> LifecycleFacts {
        LifecycleFacts { is_only_member: true, has_caught_up: true, keys: 7, ..Default::default() }
    }

    fn hold_after(rivals: &mut Rivals, answers: &[Answer]) -> Option<Hold> {
        rivals.end_survey(ClusterId(1), answers.iter());
        rivals.hold(alone())
    }

    #[test]
    fn only_another_answer_from_the_same_address_ends_a_refusal() {
        let mut rivals = Rivals::new(true);
        assert!(matches!(rivals.hold(alone()), Some(Hold::WaitUntil(_))));
        assert_eq!(hold_after(&mut rivals, &[answer("b", 2, Some(5))]), Some(Hold::Refuse));
        let warning = rivals.warning(alone()).unwrap();
        assert!(warning.text().contains("keys is 7"), "{warning}");
        assert_eq!(Warning::read(warning.text()), warning);

        for failure in [Failure::Silent(String::new()), Failure::Refused(String::new())] {
            let answers = [failed("b", failure), answer("c", 3, None)];
            assert_eq!(hold_after(&mut rivals, &answers), Some(Hold::Refuse));
        }
        assert_eq!(hold_after(&mut rivals, &[answer("b", 4, None)]), None);
    }

    #[test]
    fn a_node_that_has_served_stops_only_for_two_nodes_of_one_cluster() {
        let mut rivals = Rivals::new(true);
        assert_eq!(hold_after(&mut rivals, &[failed("b", Failure::Silent(String::new()))]), None);

        for (node, cluster, hold) in [(3, 6, None), (2, 5, None), (3, 5, Some(Hold::Refuse))] {
            let answers = [answer("b", 2, Some(5)), answer("c", node, Some(cluster))];
            assert_eq!(hold_after(&mut rivals, &answers), hold, "node {node} of {cluster}");
        }
        assert_eq!(rivals.hold(LifecycleFacts { is_only_member: false, ..alone() }), None);
        assert_eq!(rivals.hold(alone()), None, "both nodes may be gone since");
    }
}
