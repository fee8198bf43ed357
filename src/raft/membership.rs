//! The members of the cluster, and the changes that can be made to them.
//!
//! A configuration is the list of all members. It is stored as a log entry, and a node uses it from
//! the moment it is in the log, committed or not. If that entry is truncated, the node returns
//! to the configuration before (thesis section 4.1).
//!
//! A change adds or removes at most one voter, so any majority of the old configuration overlaps
//! with any majority of the new one. A new member starts as a learner: it receives the whole log,
//! but doesn't count in any majority until it has caught up. A *read replica* is a learner that
//! stays one until an operator promotes it.
//!
//! A configuration also says which member replaces which, and which nodes were removed. So every
//! later leader knows that, too.
//!
//! A member is known by its incarnation, a random 128-bit number of its data directory. If a node
//! that returns with an empty disk counted as the old member, it could vote for a leader that lacks
//! the writes which it had acknowledged. Each cluster has a random number too, and nodes of
//! different clusters refuse each other.

mod encoding;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use super::entry::NodeId;

/// The number of removed nodes that are remembered.
const MAX_REMOVED: usize = 64;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The name that users gave the node. Only a member and its replacement can share a name.
    pub name: String,
    /// The address at which other nodes reach it.
    pub peer_address: String,
    /// The address at which clients reach it.
    pub client_address: String,
    /// Whether it votes and counts in majorities. If not, it is a learner.
    pub voter: bool,
}

impl Member {
    /// A member with made-up addresses.
    #[cfg(test)]
    pub fn test(name: &str, voter: bool) -> Self {
        Self {
            name: name.to_owned(),
            peer_address: format!("{name}:4001"),
            client_address: format!("{name}:3001"),
            voter,
        }
    }
}

/// Says whose place a member is to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replacement {
    /// The member that is removed once the new one has caught up.
    pub old: NodeId,
    /// Whether an operator has asked for it, with `cachecli replace`, or with `--rebuild` at the old
    /// member's address. Otherwise the new member only has the same name.
    pub is_requested: bool,
}

/// A change of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a node as a learner.
    AddLearner(NodeId, Member),
    /// Adds a node as a read replica.
    AddReadReplica(NodeId, Member),
    /// Makes a learner a voter, also one that is a read replica.
    Promote(NodeId),
    /// Replaces the addresses of a member.
    UpdateAddresses {
        /// The member to change.
        node: NodeId,
        /// The new address for other nodes.
        peer_address: String,
        /// The new address for clients.
        client_address: String,
    },
    /// Removes a member permanently, and records its id.
    Remove(NodeId),
    /// Records that a node replaces a member. If it isn't a member itself, it is added as a learner,
    /// and as a read replica if the old member is one.
    Replace(NodeId, Member, Replacement),
}

/// Why a change is invalid in the current configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChange {
    /// The node to add is already a member.
    #[error("{0} is already a member")]
    AlreadyMember(NodeId),
    /// Another member has the name of the node to add.
    #[error("the name {0:?} belongs to another member")]
    NameTaken(String),
    /// The node to change isn't a member.
    #[error("{0} isn't a member")]
    NotMember(NodeId),
    /// The member to promote is already a voter.
    #[error("{0} is already a voter")]
    AlreadyVoter(NodeId),
    /// A member with this name is the old or the new one in another replacement.
    #[error("{0:?} takes part in another replacement: wait for its end, or remove the new node")]
    Replacing(String),
    /// Only one of the two nodes of a replacement is a read replica.
    #[error("only one of {0:?} and its replacement is a read replica: both need the same role")]
    OtherRole(String),
    /// The cluster would have no voter left.
    #[error("the last voter can't be removed")]
    LastVoter,
    /// A name or address is too long, or the name is empty.
    #[error("a name has 1 to {0} bytes, an address at most {0}", Membership::TEXT_LIMIT_BYTES)]
    Text,
    /// The cluster has as many members as it can have.
    #[error("the cluster has {limit} members and can't have more", limit = Membership::LIMIT)]
    Full,
}

/// A configuration: all members, voters and learners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<NodeId, Member>,
    /// The learners that the leader doesn't promote by itself.
    read_replicas: BTreeSet<NodeId>,
    /// The unfinished replacements, by the id of the new member.
    replacements: BTreeMap<NodeId, Replacement>,
    /// The last [`MAX_REMOVED`] nodes whose removal was recorded, the oldest first.
    removed: VecDeque<NodeId>,
}

impl Membership {
    /// The largest number of members. More would make every write slower and the data no safer.
    pub const LIMIT: usize = 31;

    /// The longest name or address, in bytes.
    pub const TEXT_LIMIT_BYTES: usize = 255;

    /// The end of each message about a removed node.
    pub const WAY_BACK: &str = "to bring it back, start it with an empty data directory and --join";

    /// Adds or replaces a member.
    pub fn insert(&mut self, node: NodeId, member: Member) {
        self.members.insert(node, member);
    }

    /// The member with this id.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// The member with this name, and its id. If its replacement has the same name, this is the old
    /// member.
    pub fn by_name(&self, name: &str) -> Option<(NodeId, &Member)> {
        let named = self.iter().filter(|(_, member)| member.name == name);
        named.min_by_key(|(node, _)| self.replacements.contains_key(node))
    }

    /// The unfinished replacements, by the id of the new member.
    pub fn replacements(&self) -> &BTreeMap<NodeId, Replacement> {
        &self.replacements
    }

    /// The member that is to replace this one.
    pub fn replacement_of(&self, old: NodeId) -> Option<NodeId> {
        let (&new, _) = self.replacements.iter().find(|(_, replacement)| replacement.old == old)?;
        Some(new)
    }

    /// Whether the removal of this node is recorded.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Whether it has replacements or removed nodes. No configuration of format 1 has any.
    pub fn has_records(&self) -> bool {
        !self.replacements.is_empty() || !self.removed.is_empty()
    }

    /// All members, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().map(|(&node, member)| (node, member))
    }

    /// The ids of all voters, in order.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.members.iter().filter(|(_, member)| member.voter).map(|(&node, _)| node)
    }

    /// The ids of all read replicas.
    pub fn read_replicas(&self) -> &BTreeSet<NodeId> {
        &self.read_replicas
    }

    /// Whether this node is a member and a voter.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|member| member.voter)
    }

    /// Whether this node is a member and a read replica.
    pub fn is_read_replica(&self, node: NodeId) -> bool {
        self.read_replicas.contains(&node)
    }

    /// Whether this node is a member, voter or not.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Whether there are no members. A node that hasn't joined a cluster has this configuration.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The configuration after a change. `Err` says why the change is invalid.
    pub fn with(&self, change: &Change) -> Result<Self, InvalidChange> {
        let mut next = self.clone();
        match change {
            Change::AddLearner(node, member) => next.add_learner(*node, member, None)?,
            Change::AddReadReplica(node, member) => {
                next.add_learner(*node, member, None)?;
                next.read_replicas.insert(*node);
            }
            Change::Promote(node) => next.promote(*node)?,
            Change::UpdateAddresses { node, peer_address, client_address } => {
                let member = next.members.get_mut(node).ok_or(InvalidChange::NotMember(*node))?;
                check_text(peer_address, client_address)?;
                member.peer_address.clone_from(peer_address);
                member.client_address.clone_from(client_address);
            }
            Change::Remove(node) => {
                next.remove(*node)?;
                remember(&mut next.removed, *node);
            }
            Change::Replace(node, member, replacement) => {
                next.replace(*node, member, *replacement)?;
            }
        }
        Ok(next)
    }

    /// Adds a learner. It may have the name of the member `old`.
    fn add_learner(
        &mut self,
        node: NodeId,
        member: &Member,
        old: Option<NodeId>,
    ) -> Result<(), InvalidChange> {
        if self.contains(node) {
            return Err(InvalidChange::AlreadyMember(node));
        }
        if self.by_name(&member.name).is_some_and(|(named, _)| Some(named) != old) {
            return Err(InvalidChange::NameTaken(member.name.clone()));
        }
        if self.members.len() >= Self::LIMIT {
            return Err(InvalidChange::Full);
        }
        check_text(&member.peer_address, &member.client_address)?;
        if member.name.is_empty() || member.name.len() > Self::TEXT_LIMIT_BYTES {
            return Err(InvalidChange::Text);
        }

        self.insert(node, Member { voter: false, ..member.clone() });
        Ok(())
    }

    fn promote(&mut self, node: NodeId) -> Result<(), InvalidChange> {
        let is_replacing =
            self.replacements.contains_key(&node) || self.replacement_of(node).is_some();
        let member = self.members.get_mut(&node).ok_or(InvalidChange::NotMember(node))?;
        if member.voter {
            return Err(InvalidChange::AlreadyVoter(node));
        }

        // Both nodes of a replacement have to keep the same role.
        let was_read_replica = self.read_replicas.remove(&node);
        if was_read_replica && is_replacing {
            return Err(InvalidChange::Replacing(member.name.clone()));
        }
        member.voter = true;
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), InvalidChange> {
        self.members.remove(&node).ok_or(InvalidChange::NotMember(node))?;
        self.read_replicas.remove(&node);
        self.replacements.retain(|&new, replacement| new != node && replacement.old != node);
        if self.voters().next().is_none() {
            return Err(InvalidChange::LastVoter);
        }
        Ok(())
    }

    /// Records that `new` is to replace a member, and adds it as a learner if it is no member yet.
    fn replace(
        &mut self,
        new: NodeId,
        member: &Member,
        replacement: Replacement,
    ) -> Result<(), InvalidChange> {
        let old = replacement.old;
        let old_name = self.get(old).ok_or(InvalidChange::NotMember(old))?.name.clone();

        // A node takes part in one replacement at a time, but the same one may be recorded again.
        let others = self.replacements.iter().map(|(&node, other)| [node, other.old]);
        let busy: Vec<NodeId> = others.filter(|&pair| pair != [new, old]).flatten().collect();
        for (node, name) in [(old, &old_name), (new, &member.name)] {
            if busy.contains(&node) {
                return Err(InvalidChange::Replacing(name.clone()));
            }
        }

        // If a member is to replace itself, `add_learner` refuses it as a duplicate.
        if new == old || !self.contains(new) {
            self.add_learner(new, member, Some(old))?;
            if self.is_read_replica(old) {
                self.read_replicas.insert(new);
            }
        } else if self.is_read_replica(new) != self.is_read_replica(old) {
            return Err(InvalidChange::OtherRole(old_name));
        }
        self.replacements.insert(new, replacement);
        Ok(())
    }

    /// Describes the change from the configuration before this one, for a log line. `None` if there
    /// were no members before, or nothing has changed.
    pub(super) fn describe_change(&self, previous: &Self) -> Option<String> {
        if previous.is_empty() {
            return None;
        }

        if let Some((node, removed)) = previous.iter().find(|(node, _)| !self.contains(*node)) {
            let next = match previous.replacement_of(node).and_then(|new| self.get(new)) {
                Some(new) => format!("{} at {} takes its place", new.name, new.peer_address),
                None => Self::WAY_BACK.to_owned(),
            };
            return Some(format!(
                "{} was removed: {}; {next}",
                removed.name,
                self.fault_tolerance()
            ));
        }

        let (node, member) =
            self.iter().find(|&(node, member)| previous.get(node) != Some(member))?;
        let Member { name, peer_address, client_address, voter } = member;
        Some(match previous.get(node) {
            Some(before) if before.voter == *voter => {
                format!("{name} has moved to {peer_address}, for clients {client_address}")
            }
            _ if *voter && previous.is_read_replica(node) => {
                format!("{name} is a voter now: {}", self.fault_tolerance())
            }
            _ if *voter => format!("{name} has joined: {}", self.fault_tolerance()),
            _ if self.is_read_replica(node) => format!("{name} has joined as a read replica"),
            _ => format!("{name} is copying the data; then it joins"),
        })
    }

    fn fault_tolerance(&self) -> String {
        match self.voters().count() {
            1 => "1 node, none may fail".to_owned(),
            2 => "2 nodes, none may fail".to_owned(),
            // A forged configuration can have no voters.
            nodes => format!("{nodes} nodes, {} may fail", nodes.saturating_sub(1) / 2),
        }
    }
}

/// Adds a node to a list of removed ones, and forgets the oldest if the list is full.
pub(super) fn remember(removed: &mut VecDeque<NodeId>, node: NodeId) {
    if removed.len() == MAX_REMOVED {
        removed.pop_front();
    }
    removed.push_back(node);
}

fn check_text(peer_address: &str, client_address: &str) -> Result<(), InvalidChange> {
    let longest = peer_address.len().max(client_address.len());
    if longest <= Membership::TEXT_LIMIT_BYTES { Ok(()) } else { Err(InvalidChange::Text) }
}

impl fmt::Display for Membership {
    /// `{n1 n2 n3+}`: the ids of all members, with a plus after each learner, and `r` after each
    /// read replica.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (i, (node, member)) in self.iter().enumerate() {
            let space = if i == 0 { "" } else { " " };
            let learner = if self.is_read_replica(node) { "r" } else { "+" };
            let mark = if member.voter { "" } else { learner };
            write!(f, "{space}{node}{mark}")?;
        }
        f.write_str("}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::encoding::Reader;

    fn three() -> Membership {
        let mut membership = Membership::default();
        for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
            membership.insert(NodeId(id), Member::test(name, true));
        }
        membership
    }

    #[test]
    fn a_new_member_starts_as_a_learner() {
        let add = Change::AddLearner(NodeId(4), Member::test("d", true));
        let four = three().with(&add).unwrap();
        assert_eq!(four.to_string(), "{n1 n2 n3 n4+}", "it asked to be a voter");
        let promoted = four.with(&Change::Promote(NodeId(4))).unwrap();
        assert_eq!(promoted.voters().count(), 4);
    }

    #[test]
    fn invalid_changes_are_refused() {
        let again = Change::AddLearner(NodeId(1), Member::test("z", false));
        assert_eq!(three().with(&again), Err(InvalidChange::AlreadyMember(NodeId(1))));
        let namesake = Change::AddLearner(NodeId(9), Member::test("a", false));
        assert_eq!(three().with(&namesake), Err(InvalidChange::NameTaken("a".into())));
        assert_eq!(
            three().with(&Change::Remove(NodeId(9))),
            Err(InvalidChange::NotMember(NodeId(9)))
        );
        assert_eq!(
            three().with(&Change::Promote(NodeId(1))),
            Err(InvalidChange::AlreadyVoter(NodeId(1)))
        );
        let mut one = Membership::default();
        one.insert(NodeId(1), Member::test("a", true));
        assert_eq!(one.with(&Change::Remove(NodeId(1))), Err(InvalidChange::LastVoter));
    }

    fn replace(new: u128, name: &str, old: u128) -> Change {
        let replacement = Replacement { old: NodeId(old), is_requested: true };
        Change::Replace(NodeId(new), Member::test(name, false), replacement)
    }

    #[test]
    fn a_member_takes_part_in_one_replacement_at_a_time() {
        let four = three().with(&replace(0, "c", 3)).unwrap();
        assert_eq!(four.by_name("c").unwrap().0, NodeId(3));
        assert_eq!(four.with(&replace(0, "c", 3)).as_ref(), Ok(&four));
        for change in [replace(5, "e", 3), replace(5, "e", 0), replace(3, "c", 1)] {
            assert_eq!(four.with(&change), Err(InvalidChange::Replacing("c".into())));
        }
        assert_eq!(four.with(&replace(5, "a", 2)), Err(InvalidChange::NameTaken("a".into())));
        assert_eq!(four.with(&replace(1, "a", 1)), Err(InvalidChange::AlreadyMember(NodeId(1))));
        for node in [0, 3] {
            assert!(four.with(&Change::Remove(NodeId(node))).unwrap().replacements().is_empty());
        }
    }

    fn with_read_replica() -> Membership {
        three().with(&Change::AddReadReplica(NodeId(4), Member::test("d", true))).unwrap()
    }

    #[test]
    fn a_read_replica_keeps_its_role_until_it_is_promoted_or_removed() {
        let four = with_read_replica();
        assert_eq!(four.to_string(), "{n1 n2 n3 n4r}");
        let promoted = four.with(&Change::Promote(NodeId(4))).unwrap();
        assert!(promoted.is_voter(NodeId(4)) && !promoted.is_read_replica(NodeId(4)));
        let removed = four.with(&Change::Remove(NodeId(4))).unwrap();
        assert_eq!(removed.to_string(), "{n1 n2 n3}");
        assert!(!removed.is_read_replica(NodeId(4)));
    }

    #[test]
    fn both_nodes_of_a_replacement_have_the_same_role() {
        let five = with_read_replica().with(&replace(5, "d", 4)).unwrap();
        assert_eq!(five.to_string(), "{n1 n2 n3 n4r n5r}");
        for node in [4, 5] {
            let promoted = five.with(&Change::Promote(NodeId(node)));
            assert_eq!(promoted, Err(InvalidChange::Replacing("d".into())));
        }
        for (change, old) in [(replace(4, "d", 1), "a"), (replace(1, "a", 4), "d")] {
            let replaced = with_read_replica().with(&change);
            assert_eq!(replaced, Err(InvalidChange::OtherRole(old.into())));
        }
    }

    #[test]
    fn only_the_last_removals_are_recorded() {
        let mut membership = three();
        for node in (100..=100 + MAX_REMOVED as u128).map(NodeId) {
            let added = membership.with(&Change::AddLearner(node, Member::test("d", false)));
            membership = added.unwrap().with(&Change::Remove(node)).unwrap();
        }
        assert!(!membership.has_removed(NodeId(100)) && membership.has_removed(NodeId(101)));
    }

    #[test]
    fn encoding_and_decoding_returns_the_same_members() {
        let two = three().with(&Change::Remove(NodeId(1))).unwrap();
        for membership in
            [three(), two.with(&replace(4, "c", 3)).unwrap(), two, with_read_replica()]
        {
            let mut bytes = Vec::new();
            membership.encode(&mut bytes);
            assert_eq!(bytes.len(), membership.size());
            assert_eq!(Membership::decode(&mut Reader::new(bytes.into())), Ok(membership));
        }
    }
}
