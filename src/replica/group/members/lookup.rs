//! Finds the member that a request means.
//!
//! Only an identity is unique. A member can have the address of a lost one, and a node without
//! `--id` keeps its first address as its name when it moves. So a request that fits several members
//! is refused. A member and the one that is to replace it count as one.

use crate::raft::{Member, Membership, NodeId};

/// Whether a text is the identity, the name or an address of a member.
pub fn is_called(node: NodeId, member: &Member, text: &str) -> bool {
    let identity = format!("{:032x}", node.0);
    identity == text
        || member.name == text
        || member.peer_address == text
        || member.client_address == text
}

/// Returns the only member that fits, which is the old one if its replacement fits too. The error
/// lists the candidates.
pub fn find_member(
    membership: &Membership,
    fits: impl Fn(NodeId, &Member) -> bool,
) -> Result<Option<NodeId>, String> {
    let fitting = || membership.iter().filter(|&(node, member)| fits(node, member));
    let is_new_half = |new| fitting().any(|(old, _)| membership.replacement_of(old) == Some(new));
    let candidates: Vec<_> = fitting().filter(|&(node, _)| !is_new_half(node)).collect();
    if candidates.len() <= 1 {
        return Ok(candidates.first().map(|&(node, _)| node));
    }

    let describe = |(node, member): (NodeId, &Member)| {
        let address = member.client_address.escape_debug();
        format!("{:?} at {address} (identity {:032x})", member.name, node.0)
    };
    Err(candidates.into_iter().map(describe).collect::<Vec<_>>().join(", "))
}

/// Finds the member that an operator has named, among all but `except`. The error is the refusal.
pub fn member_called(
    membership: &Membership,
    text: &str,
    except: Option<NodeId>,
) -> Result<Option<NodeId>, String> {
    let fits = |node, member: &Member| Some(node) != except && is_called(node, member, text);
    find_member(membership, fits).map_err(|candidates| {
        format!("{text:?} fits several members: {candidates}; name one by its identity")
    })
}
