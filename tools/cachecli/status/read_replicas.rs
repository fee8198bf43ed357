//! Finds out which learners are read replicas. The list of members doesn't say that.

use std::collections::BTreeSet;

use raftcache::client::Client;
use raftcache::request::MemberInfo;

use super::Node;

/// Asks which of the members are read replicas, if there can be any.
pub async fn ask_read_replicas(client: &mut Client, members: &[MemberInfo]) -> BTreeSet<u128> {
    if members.iter().all(|member| member.voter) {
        return BTreeSet::new();
    }
    client.read_replicas().await.unwrap_or_default().iter().map(|member| member.node).collect()
}

/// Marks the learners that any node has named as read replicas, because one that is down can't say so.
pub fn mark_read_replicas(nodes: &mut [Node], mut named: BTreeSet<u128>) {
    named.extend(nodes.iter().flat_map(|node| node.read_replicas.iter().copied()));
    for node in nodes {
        node.is_read_replica |= !node.member.voter && named.contains(&node.member.node);
    }
}
