//! Finds out which learners are read replicas. The list of members doesn't say that.

use std::collections::BTreeSet;

use raftcache::client::Client;
use raftcache::request::{MemberInfo, Version};
use raftcache::util::format::Feature;

use super::Node;
use crate::commands::Session;
use crate::upgrade::version_at;

/// Asks which of the members are read replicas, if there can be any.
pub async fn ask_read_replicas(
    client: &mut Client,
    members: &[MemberInfo],
    version: &Version,
) -> BTreeSet<u128> {
    if members.iter().all(|member| member.voter) || !version.format.has(Feature::ReadReplicas) {
        return BTreeSet::new();
    }
    client.read_replicas().await.unwrap_or_default().iter().map(|member| member.node).collect()
}

/// Asks the node of the session which of its members are read replicas.
pub async fn read_replicas_at(session: &mut Session, members: &[MemberInfo]) -> BTreeSet<u128> {
    if members.iter().all(|member| member.voter) {
        return BTreeSet::new();
    }
    let Some(version) = version_at(&mut session.client).await else { return BTreeSet::new() };
    ask_read_replicas(&mut session.client, members, &version).await
}

/// Marks the learners that any node has named as read replicas, because one that is down can't say so.
pub fn mark_read_replicas(nodes: &mut [Node], mut named: BTreeSet<u128>) {
    named.extend(nodes.iter().flat_map(|node| node.read_replicas.iter().copied()));
    for node in nodes {
        node.is_read_replica |= !node.member.voter && named.contains(&node.member.node);
    }
}
