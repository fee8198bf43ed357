//! Asks the shards that a new map affects, before that map is stored.
//!
//! The moves of a stored map run whenever their shards answer. So a plan that wasn't checked with a
//! silent shard would take effect later, when that shard returns and no operator is watching.

use std::collections::BTreeMap;

use raftcache::client::Error;
use raftcache::request::shards::relink::{Candidate, way_around};
use raftcache::request::shards::{Map, Shard, ShardId, Stage};

use super::contact::{Contact, is_silence, reworded};
use super::orders::{SHORT_PATIENCE, client_of};
use crate::args::Options;

/// The answers of the shards, by their ids.
pub type Touched = BTreeMap<ShardId, Candidate>;

/// Asks each shard that gives or takes slots under the map `planned`, or leaves it. `known` are those
/// that have answered already. With `is_forced`, a silent shard without slots is left out.
pub async fn ask(
    options: &Options,
    planned: &Map,
    known: impl Iterator<Item = &Contact>,
    is_forced: bool,
) -> Result<Touched, Error> {
    let mut touched = Touched::from_iter(known.map(|known| (known.id(), Candidate::clone(known))));
    for (shard, excess) in planned.excesses() {
        let is_leaving = matches!(shard.stage, Stage::Leaving | Stage::Forced);
        if (excess == 0 && !is_leaving) || touched.contains_key(&shard.id) {
            continue;
        }

        match ask_one(options, shard).await {
            Ok(candidate) => _ = touched.insert(shard.id, candidate),
            Err(error) if is_silence(&error) && is_forced && shard.slots.is_empty() => {}
            Err(error) => return Err(explain(shard, error)),
        }
    }
    Ok(touched)
}

/// Asks a shard at its addresses in the map.
pub async fn ask_one(options: &Options, shard: &Shard) -> Result<Candidate, Error> {
    let contact = Contact::new(options, client_of(options, shard), SHORT_PATIENCE).await?;
    if contact.id() != shard.id {
        let address = contact.client.address();
        return Err(Error::Unreachable(format!("{address} belongs to another cluster")));
    }
    Ok(Candidate::clone(&contact))
}

fn explain(shard: &Shard, error: Error) -> Error {
    let name = &shard.name;
    if !is_silence(&error) {
        return reworded(error, |reason| format!("shard {name}: {reason}"));
    }

    let advice = way_around(shard);
    reworded(error, |reason| {
        format!("shard {name} doesn't answer ({reason}), so nothing was changed. {advice}")
    })
}
