//! `shards relink`: gives shards that were restored, replaced or rolled back one map again.
//!
//! That can delete keys, and gives all shards the users of the first. So most of this file checks
//! that the operator has named the correct clusters. `raftcache::request::shards::relink` makes the
//! map.

use std::time::Instant;

use raftcache::request::security::LoginMode;
use raftcache::request::shards::relink::{Candidate, Kinship, find_strangers, renewed};
use raftcache::request::shards::{FIRST_NAME, Map, Order, Report, Shard, ShardState, Stage};
use serde_json::json;
use tokio::time::sleep;

use super::contact::Contact;
use super::orders::{PATIENCE, PAUSE, client_of, order_once};
use super::refused;
use crate::addresses::address;
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};
use crate::output::{Shown, size};

#[derive(Debug, Clone, clap::Args)]
pub struct Relink {
    /// The client address of a node of every shard
    #[arg(required = true, value_parser = address)]
    addresses: Vec<String>,
    /// Let slots begin empty that a restored shard has gained after its backup
    #[arg(long)]
    force: bool,
    /// Only check the shards, and say what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Executes `shards relink`. Nothing changes before [`link_all`], which makes the map anew. The map
/// here serves only the checks and the warnings.
pub async fn run(session: &Session, plan: &Relink) -> Outcome {
    let options = &session.options;
    let mut all = Contact::all(options, &plan.addresses).await?;
    let origin_warning = check_descent(&all)?;
    let map = renewed(&Map::default(), &candidates(&all), plan.force).map_err(refused)?;
    check_replaced(options, &all).await?;
    check_security(&mut all).await?;

    let losses = Vec::from_iter(all.iter().flat_map(|contact| losses(contact, &map)));
    let warnings = Vec::from_iter(origin_warning.iter().chain(&losses).cloned());
    if plan.dry_run {
        let text = if warnings.is_empty() {
            "No key would be deleted.".to_owned()
        } else {
            warnings.join("\n")
        };
        return Ok(Shown::text(text, json!({ "shards": all.len(), "warnings": warnings })));
    }

    // An uncertain origin always needs a confirmation. Lost keys need one only at a terminal, because
    // existing scripts relink the shards of one cluster without --yes.
    let asks = origin_warning.is_some() || (!losses.is_empty() && session.can_ask());
    if asks && !plan.yes {
        if !session.agrees(&warnings.join("\n"), "Relink the shards?")? {
            return Err(refused("nothing was changed"));
        }
    } else {
        for warning in &warnings {
            eprintln!("cachecli: warning: {warning}");
        }
    }

    link_all(options, &mut all, plan.force).await?;
    Ok(done(&format!("{} shards are linked", all.len())))
}

fn candidates(all: &[Contact]) -> Vec<Candidate> {
    all.iter().map(|contact| Candidate::clone(contact)).collect()
}

/// Refuses clusters of different origins. Returns a warning if their data doesn't show the origin.
fn check_descent(all: &[Contact]) -> Result<Option<String>, Failure> {
    let candidates = candidates(all);
    let Some((one, other, kinship)) = find_strangers(&candidates) else { return Ok(None) };

    let describe = |candidate: &Candidate| {
        let contact = all.iter().find(|contact| contact.id() == candidate.id());
        let address = contact.map_or("", |contact| contact.client.address());
        format!("shard {} at {address}, with {} keys,", candidate.name(), candidate.report().keys)
    };
    let one = describe(one);
    let other = describe(other);
    if kinship == Kinship::Foreign {
        return Err(refused(format!(
            "{one} and {other} descend from different clusters: check the addresses"
        )));
    }
    Ok(Some(format!("Nothing shows that {one} and {other} descend from the same cluster.")))
}

/// A copy must not take the place of a running shard, and no shard may be taken from a running
/// cluster. Copies of all shards are listed nowhere, and make a new cluster.
async fn check_replaced(options: &Options, all: &[Contact]) -> Result<(), Failure> {
    let mut asked = Vec::from_iter(all.iter().map(|contact| contact.id()));
    for contact in all {
        let map = contact.map();
        if map.get(contact.id()).is_none() {
            continue;
        }
        for old in map.shards.iter().filter(|shard| shard.stage != Stage::Gone) {
            if asked.contains(&old.id) {
                continue;
            }
            asked.push(old.id);
            if is_serving(options, old).await {
                return Err(refused(format!(
                    "shard {} still serves at {}, and shard {} is linked with it: name it, or stop it",
                    old.name,
                    old.nodes.first().map_or("", |node| &node.client_address),
                    contact.name()
                )));
            }
        }
    }
    Ok(())
}

async fn is_serving(options: &Options, shard: &Shard) -> bool {
    let report = order_once::<Report>(&mut client_of(options, shard), &Order::Report).await;
    // A shard that was removed may still run, although an old copy lists it.
    let has_left = |report: &Report| report.standing.as_ref().is_none_or(ShardState::is_free);
    report.is_ok_and(|report| report.shard.id == shard.id && !has_left(&report))
}

/// The first shard gives its users to all others, so it has to be as strict as each of them.
async fn check_security(all: &mut [Contact]) -> Result<(), Failure> {
    let mut logins = Vec::new();
    for contact in all.iter_mut() {
        // An administrator may lack the permission to ask. Then only `loses_password` below applies,
        // which needs no more than the shard's report.
        let login = contact.client.security().await.map(|security| security.login);
        logins.push(login.ok());
    }

    let Some(place) = all.iter().position(|contact| contact.name() == FIRST_NAME) else {
        return Err(refused("name a node of the first shard too"));
    };
    let first = all[place].terms();
    let first_login = logins[place];

    for (contact, &login) in all.iter().zip(&logins) {
        let loses_login = matches!(
            (first_login, login),
            (Some(LoginMode::Open), Some(LoginMode::Optional | LoginMode::Required))
                | (Some(LoginMode::Optional), Some(LoginMode::Required))
        );
        let loses_password = contact.terms().has_password && !first.has_password;
        let (lost, remedy) = if loses_login || loses_password {
            ("its password", "passwd")
        } else if contact.terms().requires_tls && !first.requires_tls {
            ("the requirement of TLS", "tls require")
        } else {
            continue;
        };
        return Err(refused(format!(
            "shard {} would lose {lost}, because it gets the users of the first shard: run \
             `cachecli --addr {} {remedy}`, and then relink",
            contact.name(),
            all[place].client.address()
        )));
    }
    Ok(())
}

/// Describes the keys that a shard deletes if it gets this map, and the slots that begin empty.
fn losses(contact: &Contact, map: &Map) -> Vec<String> {
    let name = contact.name();
    let mut losses = Vec::new();
    let surplus = contact.surplus(map);
    let keys = match contact.details().map(|details| details.size_of(&surplus)) {
        Some(sum) if sum.keys == 0 => None,
        Some(sum) => Some(format!("{} keys ({})", sum.keys, size(sum.memory_bytes))),
        None if surplus.is_empty() || contact.report().keys == 0 => None,
        None => Some("the keys".to_owned()),
    };
    if let Some(keys) = keys {
        let count = surplus.count();
        losses.push(format!("Shard {name} deletes {keys} of {count} slots that other shards own."));
    }

    let count = map.slots_of(contact.id()).without(&contact.received()).count();
    if count > 0 {
        losses.push(format!("{count} slots of shard {name} begin empty."));
    }
    losses
}

/// Links the shards, stores their new map, and waits until all have it.
pub async fn link_all(
    options: &Options,
    all: &mut [Contact],
    is_forced: bool,
) -> Result<(), Failure> {
    let first = all.iter().find(|contact| contact.name() == FIRST_NAME);
    let first = first.ok_or_else(|| refused("name a node of the first shard too"))?;
    let mut first = Contact::new(options, options.client(&[first.client.address()])).await?;

    // Each shard learns which cluster is the first shard now. From here on, a delayed map from the
    // former first shard can't take effect.
    for contact in all.iter_mut() {
        let is_new = contact.map().revision == 0;
        contact.link(first.shard(), first.report().index, is_new).await?;
    }

    let candidates = candidates(all);
    let renew = |map: &mut Map| {
        *map = renewed(map, &candidates, is_forced).map_err(refused)?;
        Ok(())
    };
    first.edit(renew).await?;

    // `renewed` has set `moved_at` to the revision of the new map.
    let revision = first.refresh().await?.moved_at;
    let start = Instant::now();
    for contact in all {
        while contact.refresh().await?.revision < revision {
            if start.elapsed() > PATIENCE {
                let name = contact.name();
                return Err(refused(format!(
                    "the first shard doesn't reach {name}: see their logs"
                )));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}
