//! Completes a status from outside of the cluster's network.
//!
//! Behind a published port of Docker, or `kubectl port-forward`, the addresses that the members
//! advertise lead nowhere. That shows when a member answers at an address of `--addr`, but not at its
//! own. The rows of the other members then say what that node knows of them.

use raftcache::client::Error;
use raftcache::request::shards::Shard;
use raftcache::request::{MemberInfo, Problem, Reply, Request, Severity, Status};

use super::{Node, PATIENCE, answers_at, ask, refuse_if_denied, status_at};
use crate::args::Options;
use crate::commands::Session;
use crate::shards::overview_at;

/// Asks members at the addresses of `--addr` if they haven't answered at their own, and uses what
/// the first such member reports about the others. Returns a line that says so, if it has.
pub async fn complete(
    options: &Options,
    nodes: &mut [Node],
    shards: &[Shard],
) -> Result<String, Error> {
    let is_advertised = |address: &&String| nodes.iter().any(|node| node.address == **address);
    let given = Vec::from_iter(options.addr.iter().filter(|address| !is_advertised(address)));
    if nodes.iter().all(|node| node.answer().is_some()) {
        return Ok(String::new());
    }

    let answers = answers_at(options, given.into_iter()).await;
    refuse_if_denied(answers.iter().map(|(_, answer)| answer))?;

    let mut first_reached = None;
    for (address, answer) in answers {
        let Ok(status) = answer else { continue };
        let is_missed = |node: &&mut Node| node.member.node == status.node && node.status.is_err();
        let Some(node) = nodes.iter_mut().find(is_missed) else { continue };

        // The member is asked at the given address, but its row keeps the advertised one.
        let at_given_address =
            MemberInfo { client_address: address.clone(), ..node.member.clone() };
        let member = node.member.clone();
        let shard = node.shard.take();
        *node = Node { member, shard, ..ask(options.clone(), at_given_address).await };
        first_reached.get_or_insert((address, status));
    }
    let Some((address, status)) = first_reached else { return Ok(String::new()) };

    let mut client = options.client(&[&address]).with_timeout(options.timeout().min(PATIENCE));
    let Ok(Reply::Problems(problems)) = client.call(Request::Problems).await else {
        return Ok(String::new());
    };
    let mut running_shards = Vec::new();
    let overview = overview_at(&mut client).await;
    if !shards.is_empty()
        && let Ok(overview) = overview
    {
        let running = overview.health.iter().filter(|health| !health.is_down);
        running_shards.extend(running.map(|health| health.shard));
    }

    // The reached node knows the roles in its own shard. Of another shard, it knows only whether that
    // answers. A node without a reported role is shown as unreachable.
    for node in nodes.iter_mut().filter(|node| node.answer().is_none()) {
        let shard = shards.iter().find(|shard| Some(&shard.name) == node.shard.as_ref());
        node.reported_role = match shard.filter(|shard| shard.id != status.cluster) {
            Some(other) => running_shards.contains(&other.id).then_some("unknown"),
            None => role_by(&status, &problems, node.member.node),
        };
    }

    if nodes.iter().all(|node| node.reported_role.is_none()) {
        return Ok(String::new());
    }
    Ok(format!(
        "This machine doesn't reach the members' own addresses, so a row without figures shows what \
         {} knows.\n",
        status.name
    ))
}

/// Whether the node of the session answers there, but not at the address that it advertises.
pub async fn is_outside(session: &Session) -> Result<bool, Error> {
    let answer = status_at(&session.options, session.client.address()).await;
    refuse_if_denied(std::iter::once(&answer))?;
    let Ok(status) = answer else { return Ok(false) };
    let Some(member) = status.members.iter().find(|member| member.node == status.node) else {
        return Ok(false);
    };
    Ok(status_at(&session.options, &member.client_address).await.is_err())
}

/// The role of a member, if the leader of the `reporter` node receives heartbeat responses from it.
fn role_by(reporter: &Status, problems: &[Problem], node: u128) -> Option<&'static str> {
    let is_absent = |problem: &Problem| {
        problem.node == node && problem.peer == node && problem.severity == Severity::Absent
    };
    if reporter.leader.is_none() || problems.iter().any(is_absent) {
        return None;
    }
    Some(match reporter.members.iter().find(|member| member.node == node)? {
        MemberInfo { leader: true, .. } => "leader",
        MemberInfo { voter: true, .. } => "follower",
        _ => "learner",
    })
}
