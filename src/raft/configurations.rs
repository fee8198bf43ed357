//! The configurations in a node's log: which one is in use, and which ones it may return to.

use std::collections::VecDeque;

use super::entry::{Index, NodeId};
use super::membership::{Membership, remember};

/// The configuration that was in force at the last applied entry, and all later ones in the log.
///
/// Invariants: there is at least one, and their indexes increase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configurations {
    list: Vec<Configuration>,
    /// The last nodes whose removal was applied here. Format 1 has no other record of them.
    removed: VecDeque<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Configuration {
    /// The index from which the configuration is in force.
    since: Index,
    membership: Membership,
}

impl Configurations {
    /// Starts with the configuration that is in force at an index.
    pub fn new(index: Index, membership: Membership) -> Self {
        Self { list: vec![Configuration { since: index, membership }], removed: VecDeque::new() }
    }

    /// The configuration in use: the latest one in the log, committed or not.
    pub fn effective(&self) -> &Membership {
        &self.list.last().expect("there is always a configuration").membership
    }

    /// The index of the entry that holds the configuration in use.
    pub fn index(&self) -> Index {
        self.list.last().expect("there is always a configuration").since
    }

    /// The configuration in force at an index, which must not be before the oldest one here.
    pub fn at(&self, index: Index) -> &Membership {
        let in_force = self.list.iter().rev().find(|config| config.since <= index);
        &in_force.unwrap_or(&self.list[0]).membership
    }

    /// Whether an entry up to `commit` is known to have removed this node.
    pub fn has_removed(&self, node: NodeId, commit: Index) -> bool {
        let committed = self.at(commit);
        // A leader of version 0.1 may have added the node again.
        if committed.contains(node) || self.effective().contains(node) {
            return false;
        }

        let mut earlier = self.list.iter().take_while(|config| config.since <= commit);
        committed.has_removed(node)
            || self.removed.contains(&node)
            || earlier.any(|config| config.membership.contains(node))
    }

    /// The name of a node for log lines: the one that users gave it, or its id if it isn't a
    /// member. A node that is being removed has its name until the removal is applied. Line breaks
    /// in a name are escaped, because a forged name could otherwise add lines to the log.
    pub fn name_of(&self, node: NodeId) -> String {
        let member = self.list.iter().rev().find_map(|config| config.membership.get(node));
        member.map_or_else(|| node.to_string(), |member| member.name.escape_debug().to_string())
    }

    /// Describes the changes after one index and up to another, for log lines. Line breaks in names
    /// and addresses are escaped.
    pub fn describe_changes(&self, after: Index, upto: Index) -> impl Iterator<Item = String> {
        self.list.windows(2).filter_map(move |pair| {
            let [old, new] = pair else { return None };
            if new.since <= after || new.since > upto {
                return None;
            }
            let line = new.membership.describe_change(&old.membership)?;
            Some(line.escape_debug().to_string())
        })
    }

    /// Adds a configuration that was appended to the log.
    pub fn append(&mut self, index: Index, membership: Membership) {
        debug_assert!(index > self.index(), "configurations are appended in log order");
        self.list.push(Configuration { since: index, membership });
    }

    /// Forgets the configurations after an index, because the log was truncated there.
    pub fn truncate_after(&mut self, index: Index) {
        while self.list.len() > 1 && self.index() > index {
            self.list.pop();
        }
    }

    /// Forgets the configurations that were replaced by an applied one.
    pub fn applied(&mut self, index: Index) {
        while self.list.len() > 1 && self.list[1].since <= index {
            let old = self.list.remove(0).membership;
            let new = &self.list[0].membership;
            for (node, _) in old.iter().filter(|&(node, _)| !new.contains(node)) {
                remember(&mut self.removed, node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Change, Member};

    fn three() -> Membership {
        let mut membership = Membership::default();
        for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
            membership.insert(NodeId(id), Member::test(name, true));
        }
        membership
    }

    #[test]
    fn changes_are_described_by_name() {
        let mut configurations = Configurations::new(Index(0), three());
        let node = NodeId(4);
        let peer_address = "e:1".to_owned();
        let client_address = "e:2".to_owned();
        let changes = [
            Change::AddLearner(node, Member::test("d", false)),
            Change::Promote(node),
            Change::UpdateAddresses { node, peer_address, client_address },
            Change::Remove(node),
            Change::Remove(NodeId(1)),
        ];
        for (index, change) in (1..).zip(&changes) {
            let next = configurations.effective().with(change).unwrap();
            configurations.append(Index(index), next);
        }

        let lines: Vec<String> = configurations.describe_changes(Index(0), Index(9)).collect();
        assert_eq!(
            lines,
            [
                "d is copying the data; then it joins",
                "d has joined: 4 nodes, 1 may fail",
                "d has moved to e:1, for clients e:2",
                &format!("d was removed: 3 nodes, 1 may fail; {}", Membership::WAY_BACK),
                &format!("a was removed: 2 nodes, none may fail; {}", Membership::WAY_BACK),
            ]
        );

        assert_eq!(configurations.name_of(node), "d", "its removal isn't applied yet");
        configurations.applied(Index(5));
        assert_eq!(configurations.name_of(node), "n4");
    }

    /// A node checks only its own name. Another implementation could send any text.
    #[test]
    fn a_name_cannot_add_lines_to_the_log() {
        let mut configurations = Configurations::new(Index(0), three());
        let node = NodeId(4);
        let name = "d\n[ERROR] all is lost";
        let change = Change::AddLearner(node, Member::test(name, false));
        let next = configurations.effective().with(&change).unwrap();
        configurations.append(Index(1), next);

        let lines: Vec<String> = configurations.describe_changes(Index(0), Index(1)).collect();
        assert_eq!(lines, ["d\\n[ERROR] all is lost is copying the data; then it joins"]);
        assert!(!configurations.name_of(node).contains('\n'));
    }

    /// [`Membership::with`] never removes the last voter, but a forged entry can do so.
    #[test]
    fn a_configuration_without_voters_can_be_described() {
        let mut learner = Membership::default();
        learner.insert(NodeId(1), Member::test("a", false));
        let mut configurations = Configurations::new(Index(0), three());
        configurations.append(Index(1), learner);
        let lines: Vec<String> = configurations.describe_changes(Index(0), Index(1)).collect();
        assert_eq!(
            lines,
            [format!("b was removed: 0 nodes, 0 may fail; {}", Membership::WAY_BACK)]
        );
    }
}
