//! Makes a node a member that a probe has found: as an additional one, or in the place of another.
//!
//! Two machines may have been given the same name by mistake. So a node takes the place of a member
//! with its name only if that has been silent for long. `--rebuild` shortens that wait to an election
//! timeout. Only `cachecli replace` displaces a member that responds at another address. A node
//! without `--id` takes the place of the member at its address in the same way.
//!
//! The leader first connects to the address that the node has given. Otherwise an address with a
//! typing error would become a voter that can't be reached.

use super::lookup::{find_member, is_called, member_called};
use super::own_machine;
use super::places::check_room;
use super::removal::{Removal, propose_change, tell_if_removed};
use crate::raft::{Change, Member, Membership, NodeId, Raft, Replacement, Time};
use crate::replica::group::auth::key_holders::Recipient;
use crate::replica::group::auth::key_rotation::await_newcomer;
use crate::replica::group::capacity::settings::check_newcomer;
use crate::replica::group::core::Core;
use crate::replica::group::effects::GroupOutput;
use crate::replica::group::messages::Peer;
use crate::replica::group::requests::pending::{TaskStep, refused};
use crate::request::Reply;
use crate::util::address::is_loopback;

/// A request to make the node at an address a member.
#[derive(Debug, Clone)]
pub struct Joining {
    /// The name that the node must have; empty if any will do.
    pub name: String,
    pub address: String,
    /// The identity, name or address of the member that an operator wants it to replace.
    pub replaces: Option<String>,
    /// Whether an administrator adds it.
    pub is_invited: bool,
    /// The removal of a member that is in the way.
    pub removal: Removal,
}

impl Joining {
    /// Takes the next step for the node that was found at the address.
    pub fn try_add_member(&mut self, core: &mut Core, now: Time, peer: &Peer) -> TaskStep {
        if let Some(step) = self.check_node(core, peer) {
            return step;
        }

        let membership = core.raft.membership();
        let old = match self.predecessor(membership, peer) {
            Ok(old) => old,
            Err(reason) => return refused(reason),
        };
        // If only the node itself has the name, the request was carried out before.
        if old.is_none()
            && let Some(name) = &self.replaces
            && !membership.get(peer.node).is_some_and(|member| is_called(peer.node, member, name))
        {
            return no_member(name);
        }
        // The role of a member is in the membership, whatever its flag says by now.
        if !membership.contains(peer.node)
            && let Some(old) = old
            && let Some(reason) = self.check_role(&core.raft, peer, old)
        {
            return refused(reason);
        }

        let member = Member {
            name: peer.name.clone(),
            peer_address: self.address.clone(),
            client_address: peer.client_address.clone(),
            voter: false,
        };
        if let Some(old) = old {
            return self.replace(core, now, peer, member, old);
        }
        if membership.contains(peer.node) {
            return update_addresses(&mut core.raft, now, peer.node, member);
        }

        if peer.read_replica
            && let Some(step) = check_room(&core.raft, now)
        {
            return step;
        }
        if let Some(step) = self.await_key(core, peer.node, &member) {
            return step;
        }
        let add = if peer.read_replica { Change::AddReadReplica } else { Change::AddLearner };
        propose_change(&mut core.raft, now, &add(peer.node, member))
    }

    /// Whether the node was found at the peer address of this member.
    fn has_address_of(&self, raft: &Raft, node: NodeId) -> bool {
        raft.membership().get(node).is_some_and(|member| member.peer_address == self.address)
    }

    /// Whether the node may take the place of a member even if that has just responded.
    fn may_displace(&self, raft: &Raft, peer: &Peer, old: NodeId) -> bool {
        // `--rebuild` alone isn't enough, because the node's `--id` may be copied from a healthy one.
        self.replaces.is_some() || (peer.rebuild && self.has_address_of(raft, old))
    }

    /// Whether a new node asks for itself, and has no `--id`. It then leaves its name out.
    fn is_unnamed(&self) -> bool {
        self.name.is_empty() && self.replaces.is_none() && !self.is_invited
    }

    /// Finds the member whose place the node is to take. The error is the refusal.
    fn predecessor(&self, membership: &Membership, peer: &Peer) -> Result<Option<NodeId>, String> {
        if let Some(name) = &self.replaces {
            return member_called(membership, name, Some(peer.node));
        }
        if membership.contains(peer.node) {
            return Ok(None);
        }

        let by_address = self.is_unnamed();
        let fits = |_, member: &Member| {
            member.name == peer.name || (by_address && member.peer_address == self.address)
        };
        find_member(membership, fits).map_err(|candidates| {
            format!(
                "the address and the default name of this node fit several members: {candidates}; \
                 empty its data directory, and give it the name of the lost one with --id"
            )
        })
    }

    /// Refuses or holds back a node that can't be a member. Returns `None` if it may proceed. A
    /// removed node is also told of its removal.
    fn check_node(&self, core: &mut Core, peer: &Peer) -> Option<TaskStep> {
        let Self { name, address, .. } = self;
        if !name.is_empty() && peer.name != *name {
            return Some(refused(format!(
                "the node at {address} is called {:?}, not {name:?}: correct the name or the \
                 address",
                peer.name
            )));
        }
        if self.is_unnamed() && peer.member {
            return Some(refused(format!(
                "the node at {address} is the member {:?}: check --peer-advertise",
                peer.name
            )));
        }
        if peer.cluster.is_some() && peer.cluster != core.config.cluster {
            return Some(refused(format!(
                "the node at {address} belongs to another cluster; to bring it here, start it \
                 with an empty data directory and --join"
            )));
        }
        if let Some(reason) = peer.program.explain_too_old(&peer.name, core.latest_format()) {
            return Some(refused(reason));
        }

        if core.raft.membership().contains(peer.node) {
            return None;
        }
        // A member that is rebuilt may have left the leader alone only a moment ago.
        if !peer.rebuild
            && let Some(reason) = own_machine::refusal(core, address)
        {
            return Some(refused(reason));
        }
        // The change in progress may be the removal of this node.
        if core.raft.is_changing() {
            return Some(TaskStep::Wait);
        }

        // A removed node asks until it learns of its removal. If it became a member again, it would
        // stop at that entry of the log, perhaps as a voter that the majority needs.
        let is_removed = core.raft.has_removed(peer.node);
        if is_removed {
            core.outputs.queue.push_back(GroupOutput::FormerMember(peer.node, address.clone()));
            tell_if_removed(core, peer.node);
        } else if !peer.member {
            return check_newcomer(&core.fsm, &core.capacity, peer).map(refused);
        }

        // Either this node has recorded the removal, or the node itself remembers that it was a
        // member, and is none now.
        let way_back = Membership::WAY_BACK;
        Some(refused(format!("the node at {address} was removed from this cluster; {way_back}")))
    }

    /// Says why a node can't take the place of the member `old` in the role that it asks for.
    fn check_role(&self, raft: &Raft, peer: &Peer, old: NodeId) -> Option<String> {
        let was_read_replica = raft.membership().is_read_replica(old);
        if peer.rebuild || peer.read_replica == was_read_replica {
            return None;
        }

        let (role, advice) = match was_read_replica {
            true => ("a read replica", "with"),
            false => ("not a read replica", "without"),
        };
        let name = raft.name_of(old);
        // If the two share only the name, that is likely the default one, or a copied one.
        if self.replaces.is_none() && !self.has_address_of(raft, old) {
            return Some(format!(
                "this node has the name of the member \"{name}\", which is {role}: give it an empty \
                 data directory and a name of its own with --id; a replacement of that member needs \
                 the same role"
            ));
        }
        Some(format!(
            "{name} is {role}, and its replacement needs the same role: start the new node {advice} \
             --read-replica, or first remove {name} with `cachecli leave`"
        ))
    }

    /// Takes the next step towards recording that the node replaces the member `old`.
    fn replace(
        &mut self,
        core: &mut Core,
        now: Time,
        peer: &Peer,
        member: Member,
        old: NodeId,
    ) -> TaskStep {
        let node = peer.node;
        let membership = core.raft.membership();
        let replacement =
            Replacement { old, is_requested: self.may_displace(&core.raft, peer, old) };
        if membership.replacements().get(&node) == Some(&replacement) {
            return finish_when_committed(&core.raft);
        }

        // An earlier replacement may have lost its disk, too. It has to go first.
        let mut earlier = membership.replacement_of(old).filter(|&earlier| earlier != node);
        let is_old_a_replacement = membership.replacements().contains_key(&old);
        if earlier.is_none() && is_old_a_replacement && self.replaces.is_none() {
            earlier = Some(old);
        }
        for displaced in [old].into_iter().chain(earlier) {
            if !self.may_displace(&core.raft, peer, displaced)
                && let Some(step) = await_silence(core, now, displaced, peer, &self.address)
            {
                return step;
            }
        }

        // A removal waits too, because it may retire the only key that a rebuilt node has.
        if let Some(step) = self.await_key(core, node, &member) {
            return step;
        }
        match earlier {
            Some(earlier) => self.removal.try_remove(core, now, earlier),
            None => {
                propose_change(&mut core.raft, now, &Change::Replace(node, member, replacement))
            }
        }
    }

    /// Holds back a node that isn't a member until it has stored the node key.
    fn await_key(&self, core: &mut Core, node: NodeId, member: &Member) -> Option<TaskStep> {
        if core.raft.membership().contains(node) {
            return None;
        }
        let address = self.address.clone();
        let newcomer = Some(member.name.clone());
        await_newcomer(core, node, Recipient { address, newcomer, is_invited: self.is_invited })
    }
}

/// Refuses to replace a member with the node `new` at `address`, unless it has been silent for long
/// enough.
fn await_silence(
    core: &Core,
    now: Time,
    node: NodeId,
    new: &Peer,
    address: &str,
) -> Option<TaskStep> {
    let name = core.raft.name_of(node);
    let lost_after = core.config.lost_after;
    let known = &core.raft.membership().get(node)?.peer_address;
    if !core.raft.is_settled(now) {
        return Some(TaskStep::Wait);
    }

    // A member whose address leads to the new node is no longer running, however recently it has
    // responded.
    if core.raft.heard_lately(node, now) && known != address {
        return Some(refused(format!(
            "a member called \"{name}\" is alive at {}; to keep both, give this node an empty data \
             directory and a name of its own with --id; to replace that member, use `cachecli replace`",
            known.escape_debug()
        )));
    }
    if !new.rebuild && core.raft.silence_of(node, now) < lost_after {
        return Some(refused(format!(
            "a member called \"{name}\" doesn't respond, and is replaced once it has been silent \
             for {} s; to do that at once, start this node with --rebuild, or use `cachecli replace`",
            lost_after.as_secs()
        )));
    }
    None
}

fn update_addresses(raft: &mut Raft, now: Time, node: NodeId, found: Member) -> TaskStep {
    let membership = raft.membership();
    let known = membership.get(node).expect("the caller has found the member");
    let Member { peer_address, client_address, .. } = found;
    let is_unchanged = known.peer_address == peer_address && known.client_address == client_address;
    // This node has found itself at a loopback address, which other machines can't use. So the
    // known address stays.
    let is_own_loopback = node == raft.id()
        && membership.iter().count() > 1
        && is_loopback(&peer_address)
        && !is_loopback(&known.peer_address);

    if is_unchanged || is_own_loopback {
        return finish_when_committed(raft);
    }
    propose_change(raft, now, &Change::UpdateAddresses { node, peer_address, client_address })
}

/// Refuses a request that names no member.
pub fn no_member(name: &str) -> TaskStep {
    refused(format!("no member is called {name:?}: `cachecli members` lists them"))
}

/// Finishes a request whose goal is reached, once the last change is committed.
pub fn finish_when_committed(raft: &Raft) -> TaskStep {
    if raft.is_changing() { TaskStep::Wait } else { TaskStep::Finished(Reply::Done) }
}
