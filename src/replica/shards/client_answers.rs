//! The answers that this node awaits from the members of its shard, to its commands about clients.

use std::collections::BTreeMap;

use crate::raft::NodeId;
use crate::replica::group::{AskedCommand, PeerMessage};
use crate::request::client_command::{ClientAnswer, Tally};

/// The commands that are in flight.
#[derive(Debug, Default)]
pub struct ClientAnswers {
    /// The answers to each command, by the connection id of its task.
    pub awaited: BTreeMap<u64, Awaited>,
    /// The commands for other members, and for this node's front end, until the end of the turn.
    pub messages: Vec<(NodeId, PeerMessage)>,
    pub for_front_end: Vec<AskedCommand>,
}

/// The answers to one command.
#[derive(Debug)]
pub struct Awaited {
    number: u64,
    /// The members that haven't answered completely.
    missing: BTreeMap<NodeId, Missing>,
    tally: Tally,
}

#[derive(Debug, Default)]
struct Missing {
    /// The number of its answers so far.
    answers: u32,
    /// Whether messages to it were lost, so that waiting is probably useless.
    is_unreachable: bool,
}

impl Awaited {
    /// Awaits the answers of these members to the command with this number.
    pub fn new(number: u64, members: impl Iterator<Item = NodeId>) -> Self {
        let missing = members.map(|node| (node, Missing::default())).collect();
        Self { number, missing, tally: Tally::default() }
    }

    /// Counts an answer, if it belongs to this command.
    pub fn add(&mut self, from: NodeId, answer: ClientAnswer) {
        let ClientAnswer { number, parts, count, is_found } = answer;
        let Some(missing) = self.missing.get_mut(&from).filter(|_| number == self.number) else {
            return;
        };
        self.tally.add(Tally { count, is_found, silent: Vec::new() });
        missing.answers += 1;
        if missing.answers >= parts {
            self.missing.remove(&from);
        }
    }

    /// Notes that messages to a member were lost.
    pub fn note_unreachable(&mut self, node: NodeId) {
        if let Some(missing) = self.missing.get_mut(&node) {
            missing.is_unreachable = true;
        }
    }

    /// Whether no further answer is expected or needed.
    pub fn is_over(&self) -> bool {
        self.tally.is_found || self.missing.values().all(|missing| missing.is_unreachable)
    }

    /// The sum of the answers. `names` has the name of each member.
    pub fn tally(self, names: &BTreeMap<NodeId, String>) -> Tally {
        let mut silent = Vec::from_iter(self.missing.keys().map(|node| names[node].clone()));
        silent.sort();
        Tally { silent, ..self.tally }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_answered_once_all_parts_of_its_answer_have_arrived() {
        let names = BTreeMap::from([1, 2].map(|id| (NodeId(id), format!("node{id}"))));
        let mut awaited = Awaited::new(7, names.keys().copied());
        let answer = ClientAnswer { number: 7, parts: 2, count: 1, is_found: false };

        awaited.note_unreachable(NodeId(2));
        awaited.add(NodeId(1), answer);
        awaited.add(NodeId(1), ClientAnswer { number: 6, ..answer });
        awaited.add(NodeId(3), answer);
        assert!(!awaited.is_over());

        awaited.add(NodeId(1), answer);
        assert!(awaited.is_over());
        let expected = Tally { count: 2, is_found: false, silent: vec!["node2".to_owned()] };
        assert_eq!(awaited.tally(&names), expected);
    }
}
