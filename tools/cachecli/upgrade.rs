//! `upgrade`, and finding out which version a node runs.

use raftcache::client::{Client, Error};
use raftcache::request::released::Reason;
use raftcache::request::shards::Shard;
use raftcache::request::{ErrorKind, Upgrade, Version};
use raftcache::util::format::{Feature, Format, Program};
use serde_json::json;

use crate::across;
use crate::commands::{Failure, Outcome, Session};
use crate::output::Shown;
use crate::shards::client_of;
use crate::status::ask_all;

/// Asks a node for its version. `None` if it doesn't answer.
pub async fn version_at(client: &mut Client) -> Option<Version> {
    match client.version().await {
        // Version 0.1 closes the connection at this request, but answers others.
        Err(error) if error.reason() == Some(Reason::Closed) => {
            client.ping().await.ok()?;
            Some(Version { program: Program::first(), format: Format::V1 })
        }
        outcome => outcome.ok(),
    }
}

/// `upgrade`
pub async fn run(session: &mut Session, check: bool) -> Outcome {
    refuse_first_version(session).await?;
    let (_, shards) = across::shards(session).await?;
    let Upgrade { from, to } = match &shards[..] {
        [] if check => session.client.check_upgrade().await?,
        [] => session.client.upgrade().await?,
        shards => upgrade_all(session, shards, check).await?,
    };

    let text = if from == to {
        format!("the cluster has {to}, the newest that its nodes read")
    } else if check {
        format!("all members read {to}: `cachecli upgrade` raises the cluster from {from}")
    } else {
        format!("the cluster has {to} now; its nodes need {}", to.readers())
    };
    Ok(Shown::text(text, json!({ "from": from.0, "to": to.0, "changed": !check && from != to })))
}

/// Checks all shards, and then raises the first one last, because the others get entries from it.
async fn upgrade_all(session: &Session, shards: &[Shard], check: bool) -> Result<Upgrade, Failure> {
    let mut plans = Vec::new();
    for shard in shards {
        let plan = client_of(&session.options, shard).check_upgrade().await;
        if plan.is_err() {
            eprintln!("cachecli: shard {} isn't ready", shard.name);
        }
        plans.push(plan?);
    }

    let to = plans[0].to;
    let differing = shards.iter().zip(&plans).find(|(_, plan)| plan.to != to);
    if let Some((Shard { name, .. }, plan)) = differing {
        let reason =
            format!("shard {name} reads {}, and the first {to}: install one version", plan.to);
        return Err(Failure::Condition(reason));
    }

    if !check {
        for shard in shards.iter().rev() {
            client_of(&session.options, shard).upgrade().await?;
        }
    }
    Ok(Upgrade { from: plans.iter().map(|plan| plan.from).fold(to, Format::min), to })
}

/// A node of version 0.1 can't even refuse an upgrade, so this does it if the client is connected
/// to one.
async fn refuse_first_version(session: &mut Session) -> Result<(), Error> {
    let is_first = |version: &Option<Version>| {
        version.as_ref().is_some_and(|version| version.program == Program::first())
    };

    // An administrator may lack the permission for PING.
    if let Err(error @ Error::Unreachable(_)) = session.client.ping().await {
        return Err(error);
    }
    let address = session.client.address().to_owned();
    if !is_first(&version_at(&mut session.options.client(&[&address])).await) {
        return Ok(());
    }

    let old = ask_all(session).await?.into_iter().filter(|node| is_first(&node.version));
    let mut names: Vec<_> = old.map(|node| node.member.name).collect();
    if names.is_empty() {
        names.push(address);
    }
    let reasons = names.iter().filter_map(|name| {
        Program::first().explain_too_old(name, Feature::FormatEntries.first_format())
    });
    Err(Error::Refused(ErrorKind::Refused, reasons.collect::<Vec<_>>().join("; ")))
}
