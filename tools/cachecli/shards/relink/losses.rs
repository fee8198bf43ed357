//! Describes everything that is lost if the named clusters get a map.

use raftcache::fsm::Common;
use raftcache::request::shards::relink::{Candidate, newest_map};
use raftcache::request::shards::{FIRST_NAME, Map, Stage};

use crate::output::size;
use crate::shards::contact::Contact;
use crate::shards::inherit::{Heritage, common_of};

/// Returns a sentence for each loss of keys or shards.
pub fn describe(all: &[Candidate], map: &Map) -> Vec<String> {
    let mut losses = Vec::from_iter(all.iter().flat_map(|shard| of_keys(shard, map)));
    if all.iter().any(|shard| shard.name() == FIRST_NAME && shard.is_blank()) {
        losses.push("The databases 1 to 15 begin empty.".to_owned());
    }

    for old in newest_map(&Map::default(), all).shards {
        let is_kept = map.shards.iter().any(|shard| shard.name == old.name);
        if !is_kept && old.stage != Stage::Gone {
            let name = old.name;
            losses.push(format!("Shard {name} is dropped, with any slots that only it knows of."));
        }
    }
    losses
}

/// The name that a cluster has in the new map. An old copy of it may know itself by another one.
pub fn name_in<'a>(map: &'a Map, shard: &'a Candidate) -> &'a str {
    map.get(shard.id()).map_or(shard.name(), |listed| &listed.name)
}

/// Describes the keys that a shard deletes, and its slots that begin empty.
fn of_keys(shard: &Candidate, map: &Map) -> Vec<String> {
    let name = name_in(map, shard);
    let mut losses = Vec::new();
    let surplus = shard.surplus(map);
    let deleted = shard.details().size_of(&surplus);
    if deleted.keys > 0 {
        let keys = format!("{} keys ({})", deleted.keys, size(deleted.memory_bytes));
        let count = surplus.count();
        losses.push(format!("Shard {name} deletes {keys} of {count} slots that other shards own."));
    }

    let count = shard.lacking(map).count();
    if count > 0 {
        losses.push(format!("{count} slots of shard {name} begin empty."));
    }
    losses
}

/// Whether a shard was neither restored nor rolled back.
pub fn is_current(shard: &Candidate) -> bool {
    let is_fenced = shard.details().is_in_doubt;
    shard.map().get(shard.id()).is_some() && !is_fenced
}

/// Names the users and functions that go when all shards get those of the first, or its `heritage`.
/// What only a restored or fenced further shard has is outdated, and no loss.
pub async fn of_users(
    first: &mut Contact,
    others: &mut [Contact],
    heritage: Option<&Heritage>,
) -> Vec<String> {
    let mut losses = Vec::new();
    let kept = match heritage {
        Some(heritage) => {
            losses.extend(name_lost(FIRST_NAME, &heritage.replaced, &heritage.common));
            Some(heritage.common.clone())
        }
        None => common_of(first).await.ok(),
    };

    for other in others.iter_mut().filter(|shard| is_current(shard)) {
        let theirs = common_of(other).await.ok();
        let name = other.name();
        if let (Some(theirs), Some(kept)) = (&theirs, &kept) {
            losses.extend(name_lost(name, theirs, kept));
            // An old first shard has what was deleted since. A heritage is the newest of all copies.
            let returning = kept.missing_in(theirs);
            if heritage.is_none() && !returning.is_empty() {
                losses.push(format!("Shard {name} gets back {}.", returning.join(", ")));
            }
            continue;
        }

        // The operator may lack the permission to see them.
        if !is_current(first) && other.report().common_hash != first.report().common_hash {
            losses.push(format!(
                "Shard {name} loses any changes of users and functions that the first shard lacks."
            ));
        }
    }
    losses
}

fn name_lost(shard: &str, present: &Common, kept: &Common) -> Option<String> {
    let mut lost = present.missing_in(kept);
    let replaced = present.differing_in(kept);
    lost.extend(replaced.iter().map(|name| format!("its version of {name}")));
    (!lost.is_empty()).then(|| format!("Shard {shard} loses {}.", lost.join(", ")))
}
