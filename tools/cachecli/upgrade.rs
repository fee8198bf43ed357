//! `upgrade`, and the check that asks for it.

use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};
use raftcache::request::shards::Shard;
use raftcache::request::{ErrorKind, Upgrade};
use raftcache::util::format::Format;
use serde_json::json;
use tokio::time::sleep;

use crate::across;
use crate::commands::{Failure, Outcome, Session};
use crate::output::Shown;
use crate::shards::client_of;

/// The time that a node which has just started or joined gets to apply its log. Until then it reports
/// an earlier format than its cluster has.
const GRACE: Duration = Duration::from_secs(2);

/// Refuses a cluster below [`Format::FLOOR`]. A node that doesn't answer, has no leader or has applied
/// nothing can't tell the format. It passes, so that the caller reports its real problem.
pub async fn check_floor(client: &mut Client) -> Result<(), Error> {
    let started_at = Instant::now();
    let format = loop {
        let Ok(version) = client.version().await else { return Ok(()) };
        if version.format >= Format::FLOOR {
            return Ok(());
        }
        if started_at.elapsed() >= GRACE {
            break version.format;
        }
        sleep(GRACE / 20).await;
    };

    if client.status().await.is_ok_and(|status| status.leader.is_none() || status.applied == 0) {
        return Ok(());
    }
    let reason = format!(
        "the node at {} has {format}, and this command needs {}: run `cachecli upgrade` or, if only some nodes run this version, let one of those lead with `cachecli transfer`",
        client.address(),
        Format::FLOOR
    );
    Err(Error::Refused(ErrorKind::Refused, reason))
}

/// `upgrade`
pub async fn run(session: &mut Session, check: bool) -> Outcome {
    session.client.reach().await?;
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

    let upgrade = common_upgrade(shards, &plans).map_err(Failure::Condition)?;
    if !check {
        for (shard, plan) in shards.iter().zip(&plans).rev() {
            // A shard that has the format already might read a newer one, and would be raised to it.
            if plan.from < upgrade.to {
                client_of(&session.options, shard).upgrade().await?;
            }
        }
    }
    Ok(upgrade)
}

/// Returns the upgrade to the newest format that all shards read, given the plan of each.
///
/// If some shards read more than others, this names the older ones instead, unless it can raise a shard
/// without taking any beyond that format. A shard always rises as far as its own members read.
fn common_upgrade(shards: &[Shard], plans: &[Upgrade]) -> Result<Upgrade, String> {
    let from = plans.iter().map(|plan| plan.from).min().expect("there is a shard");
    let to = plans.iter().map(|plan| plan.to).min().expect("there is a shard");
    let newest = plans.iter().map(|plan| plan.to).fold(to, Format::max);

    let would_overshoot = plans.iter().any(|plan| plan.from < to && plan.to > to);
    if newest == to || (from < to && !would_overshoot) {
        return Ok(Upgrade { from, to });
    }

    let older = shards.iter().zip(plans).filter(|(_, plan)| plan.to < newest);
    let reasons = older.map(|(shard, plan)| format!("shard {} reads {}", shard.name, plan.to));
    let reasons = Vec::from_iter(reasons).join(", ");
    Err(format!("{reasons}, but another shard reads {newest}: install one version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The common upgrade of the shards `a`, `b` and so on, each given by its format and the format
    /// that it reads.
    fn common(formats: &[(u8, u8)]) -> Result<(u8, u8), String> {
        let mut shards = Vec::new();
        let mut plans = Vec::new();
        for (name, &(from, to)) in ('a'..).zip(formats) {
            shards.push(Shard { name: name.to_string(), ..Shard::default() });
            plans.push(Upgrade { from: Format(from), to: Format(to) });
        }
        common_upgrade(&shards, &plans).map(|upgrade| (upgrade.from.0, upgrade.to.0))
    }

    #[test]
    fn shards_are_raised_as_far_as_all_read() {
        assert_eq!(common(&[(6, 7), (7, 7)]), Ok((6, 7)));
        assert_eq!(common(&[(6, 6), (6, 6)]), Ok((6, 6)));
        assert_eq!(common(&[(6, 7), (3, 6)]), Ok((3, 6)));
    }

    #[test]
    fn the_older_shards_are_named_if_nothing_can_be_raised_to_the_common_format() {
        let reason = "shard a reads format 6, shard c reads format 6, but another shard reads \
                      format 7: install one version";
        assert_eq!(common(&[(6, 6), (6, 7), (6, 6)]), Err(reason.to_owned()));
        assert_eq!(common(&[(5, 6), (5, 7), (6, 6)]), Err(reason.to_owned()));
    }
}
