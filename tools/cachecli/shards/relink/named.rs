//! Asks the clusters at the addresses that the operator has named.

use std::time::Instant;

use raftcache::client::Error;
use raftcache::request::ErrorKind;
use raftcache::request::shards::relink::{Candidate, newest_map, way_around};
use raftcache::request::shards::{FIRST_NAME, Map, Shard};

use crate::args::Options;
use crate::commands::Failure;
use crate::shards::contact::{Contact, is_silence, reworded};
use crate::shards::orders::SHORT_PATIENCE;
use crate::shards::refused;

const OLD_PASSWORD: &str = "A restored shard has the password of its backup. Log in with that one, \
    and give it the present one with `cachecli passwd`; or run `cached reset-password --force` on one \
    of its members";

/// Asks a node at each address. It may be silent if another named cluster has the name of its shard, or
/// with `is_forced` if that shard has no slots.
pub async fn ask(
    options: &Options,
    addresses: &[String],
    is_forced: bool,
) -> Result<Vec<Contact>, Failure> {
    let mut all = Vec::new();
    let mut failures = Vec::new();
    for address in addresses {
        match Contact::at(options, address).await {
            Ok(contact) if is_namesake(&contact, &all) => all.push(contact),
            Ok(contact) => contact.add_to(&mut all)?,
            Err(error) => failures.push((address, error)),
        }
    }

    let map = newest_map(&Map::default(), &candidates(&all));
    let is_dispensable = |shard: &Shard| {
        let is_replaced = all.iter().any(|contact| contact.name() == shard.name);
        is_replaced || (is_forced && shard.slots.is_empty())
    };
    for (address, error) in failures {
        let has_address =
            |shard: &&Shard| shard.nodes.iter().any(|node| node.client_address == *address);
        let shard = map.shards.iter().find(has_address);
        if !(is_silence(&error) && shard.is_some_and(is_dispensable)) {
            return Err(explain(address, shard, error).into());
        }
    }
    Ok(all)
}

/// Whether another named cluster has the name of this one, and their ids tell them apart. An old copy
/// of a renamed shard has a name that another shard may have taken since.
fn is_namesake(contact: &Contact, all: &[Contact]) -> bool {
    let is_other_shard = |known: &Contact| {
        let has_other_ids =
            known.id() != contact.id() && known.shard_state().id != contact.shard_state().id;
        has_other_ids && !known.shard_state().is_free()
    };
    let namesakes = Vec::from_iter(all.iter().filter(|known| known.name() == contact.name()));
    let is_further_shard = contact.name() != FIRST_NAME && !contact.shard_state().is_free();
    is_further_shard && !namesakes.is_empty() && namesakes.into_iter().all(is_other_shard)
}

/// Adds the name of the shard that the map has at an address to its error, and the way out.
fn explain(address: &str, shard: Option<&Shard>, error: Error) -> Error {
    let subject = match shard {
        Some(shard) => format!("shard {} at {address}", shard.name),
        None => format!("the shard at {address}"),
    };

    if matches!(error, Error::Refused(ErrorKind::WrongPassword, _)) {
        return reworded(error, |reason| format!("{subject}: {reason} {OLD_PASSWORD}"));
    }
    if !is_silence(&error) {
        return reworded(error, |reason| format!("{subject}: {reason}"));
    }

    let advice = shard.map_or("Check the address, and start its node", way_around);
    reworded(error, |reason| format!("{subject} doesn't answer ({reason}). {advice}"))
}

/// Asks all clusters again, until no slot has changed its owner between their answers.
///
/// The surviving shards of a resize keep moving slots. A shard that has answered before a move would
/// seem to lack them, and the operator would be told to import old keys over its present ones.
pub async fn ask_between_moves(all: &mut [Contact]) -> Result<(), Failure> {
    let last_move = |all: &[Contact]| all.iter().map(|contact| contact.map().moved_at).max();
    let start = Instant::now();
    loop {
        let before = last_move(all);
        for contact in all.iter_mut() {
            contact.refresh_all().await?;
        }
        // The details come after the report, so a second report has to show that they are as old.
        for contact in all.iter_mut() {
            contact.refresh().await?;
        }
        if last_move(all) == before {
            return Ok(());
        }

        if start.elapsed() > SHORT_PATIENCE {
            return Err(refused(
                "slots keep moving between the other shards: run `cachecli shards pause`, and repeat \
                 the command",
            ));
        }
    }
}

pub fn candidates(all: &[Contact]) -> Vec<Candidate> {
    all.iter().map(|contact| Candidate::clone(contact)).collect()
}

pub fn place_of_first(all: &[Contact]) -> Result<usize, Failure> {
    let place = all.iter().position(|contact| contact.name() == FIRST_NAME);
    place.ok_or_else(|| refused("name a node of the first shard too"))
}
