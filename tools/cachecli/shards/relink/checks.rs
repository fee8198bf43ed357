//! Checks that the operator has named the correct clusters, and all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use raftcache::raft::ClusterId;
use raftcache::request::security::LoginMode;
use raftcache::request::shards::relink::{Candidate, Kinship, find_strangers};
use raftcache::request::shards::{Map, Order, Report, Shard, ShardState, Stage};
use raftcache::request::warnings::{Kind, Warning};
use tokio::time::sleep;

use super::losses::name_in;
use super::named::{candidates, place_of_first};
use crate::args::Options;
use crate::commands::Failure;
use crate::shards::contact::Contact;
use crate::shards::orders::{client_of, order_once};
use crate::shards::refused;
use crate::status::statuses;

/// The time in which each living shard calls all addresses of its map. The named nodes may have only
/// just started.
const CALLS_WITHIN: Duration = Duration::from_millis(1500);

/// An empty first shard serves all slots from the first step of a relink on. If that was interrupted and
/// a client has written, the cluster would pass for one that has the keys of all these slots.
pub fn check_first_is_unwritten(all: &[Contact]) -> Result<(), Failure> {
    let first = &all[place_of_first(all)?];
    let lineage = |contact: &Contact| contact.details().lineage;
    let was_linked_with_it = |other: &Contact| {
        let has_other_origin = lineage(other) != lineage(first);
        has_other_origin && other.map().revision > 0 && other.shard_state().first == first.id()
    };

    if first.map().revision == 0 && !first.is_blank() && all.iter().any(was_linked_with_it) {
        return Err(refused(format!("a relink was interrupted. {}", advice_for_written(first))));
    }
    Ok(())
}

/// Returns a warning if the first shard may be an empty copy that a client has written to. It then
/// inherits nothing, and passes for a copy from before there were shards.
pub fn doubt_written_first(first: &Contact) -> Option<String> {
    let has_only_keys = first.map().revision == 0 && !first.is_blank();
    let finding = "The first shard has keys but no map, so it inherits no user and no function";
    has_only_keys.then(|| format!("{finding}. {}.", advice_for_written(first)))
}

fn advice_for_written(first: &Contact) -> String {
    format!(
        "If the first shard was empty until then, and clients have written to it since, keep them \
         away, save what you need, run `cachecli --addr {} flushall`, and repeat the command",
        first.client.address()
    )
}

/// Refuses clusters of different origins. Returns a warning if their data doesn't show the origin.
pub fn check_descent(all: &[Contact]) -> Result<Option<String>, Failure> {
    let candidates = candidates(all);
    let Some((one, other, kinship)) = find_strangers(&candidates) else { return Ok(None) };

    let describe = |candidate: &Candidate| {
        let contact = all.iter().find(|contact| contact.id() == candidate.id());
        let address = contact.map_or("", |contact| contact.client.address());
        format!("shard {} at {address}, with {} keys,", candidate.name(), candidate.report().keys)
    };
    let first = &all[place_of_first(all)?];
    let may_be_written = first.map().revision == 0 && [one.id(), other.id()].contains(&first.id());
    let one = describe(one);
    let other = describe(other);
    if kinship == Kinship::Foreign {
        let mut reason =
            format!("{one} and {other} descend from different clusters: check the addresses");
        if may_be_written {
            reason += &format!(". Or a relink was interrupted. {}", advice_for_written(first));
        }
        return Err(refused(reason));
    }
    Ok(Some(format!("Nothing shows that {one} and {other} descend from the same cluster.")))
}

/// Returns a warning if a shard gets another name, and may have joined another cluster under its
/// present one. It has then kept its id, but has that cluster's lineage.
pub fn doubt_renamed(all: &[Contact], map: &Map) -> Result<Option<String>, Failure> {
    let first = &all[place_of_first(all)?];
    let lineage = |contact: &Contact| contact.details().lineage;
    let stranger = all.iter().find(|contact| {
        let is_renamed = !contact.is_blank() && name_in(map, contact) != contact.name();
        is_renamed && lineage(contact) != lineage(first)
    });

    Ok(stranger.map(|contact| {
        format!(
            "Shard {} at {} would become shard {}, but may belong to another cluster.",
            contact.name(),
            contact.client.address(),
            name_in(map, contact)
        )
    }))
}

/// A copy must not take the place of a running shard, and no shard may be taken from a running
/// cluster. Copies of all shards are listed nowhere, and make a new cluster.
pub async fn check_replaced(options: &Options, all: &[Contact]) -> Result<(), Failure> {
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
///
/// An empty one inherits the requirement of TLS. But it needs a password beforehand: with its first
/// one, a cluster changes its node key, and the new map could have the old key.
pub async fn check_security(all: &mut [Contact]) -> Result<(), Failure> {
    let mut logins = Vec::new();
    for contact in all.iter_mut() {
        // An administrator may lack the permission to ask. Then only `loses_password` below applies,
        // which needs no more than the shard's report.
        let login = contact.client.security().await.map(|security| security.login);
        logins.push(login.ok());
    }

    let place = place_of_first(all)?;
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
        } else if contact.terms().requires_tls && !first.requires_tls && !all[place].is_blank() {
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

/// Returns the warnings of the named shards' nodes about callers that aren't named.
///
/// A shard that is younger than a backup is in none of its maps, but still calls their addresses.
pub async fn find_other_callers(options: &Options, all: &[Contact]) -> Vec<String> {
    sleep(CALLS_WITHIN).await;
    let mut addresses = BTreeSet::new();
    for contact in all {
        addresses.insert(contact.client.address().to_owned());
        addresses.extend(contact.shard().nodes.into_iter().map(|node| node.client_address));
    }

    let named_ids = Vec::from_iter(all.iter().map(|contact| ClusterId(contact.id()).to_string()));
    let mut callers = Vec::new();
    for (address, status) in statuses(options, addresses.iter()).await {
        for text in status.warnings {
            let is_call = Warning::read(&text).row().kind == Kind::UnlinkedShardCalls;
            if is_call && !named_ids.iter().any(|id| text.contains(id)) {
                callers.push(format!("{address} warns that {text}"));
            }
        }
    }
    callers
}
