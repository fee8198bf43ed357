//! `members`: the table of the members, with their addresses and roles.

use raftcache::request::MemberInfo;
use serde_json::Value;

use super::{ask_all, ask_read_replicas, member_json, with_versions};
use crate::args::Output;
use crate::commands::{Outcome, Session};
use crate::output::Shown;

/// `members`
pub async fn members(session: &mut Session) -> Outcome {
    const HEADER: [&str; 5] = ["id", "client", "peer", "part", "leads"];
    let row = |member: &MemberInfo, is_read_replica| {
        let learner = if is_read_replica { "replica" } else { "learner" };
        let part = if member.voter { "voter" } else { learner };
        let leads = if member.leader { "leader" } else { "" };
        vec![
            member.name.clone(),
            member.client_address.clone(),
            member.peer_address.clone(),
            part.to_owned(),
            leads.to_owned(),
        ]
    };

    // Raw output has no versions, so it need not wait for a member that doesn't answer.
    if session.options.output == Output::Raw {
        let members = session.client.members().await?;
        let replicas = ask_read_replicas(&mut session.client, &members).await;
        let rows: Vec<_> =
            members.iter().map(|member| row(member, replicas.contains(&member.node))).collect();
        return Ok(Shown::rows(&HEADER, &rows, Value::Null));
    }

    let nodes = ask_all(session).await?;
    let rows: Vec<_> = nodes.iter().map(|node| row(&node.member, node.is_read_replica)).collect();
    let json: Vec<_> = nodes.iter().map(member_json).collect();
    Ok(with_versions(&nodes, &HEADER, rows, json))
}
