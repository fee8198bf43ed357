//! Describes everything that is lost if the named clusters get a map.

use raftcache::request::shards::relink::{Candidate, newest_map};
use raftcache::request::shards::{FIRST_NAME, Map, Stage};

use crate::output::size;

/// Returns a sentence for each loss.
pub fn describe(all: &[Candidate], map: &Map) -> Vec<String> {
    let mut losses = Vec::from_iter(all.iter().flat_map(|shard| of_keys(shard, map)));
    if let Some(first) = all.iter().find(|shard| shard.name() == FIRST_NAME) {
        losses.extend(by_first(first, all));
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

/// Describes the keys that a shard deletes, and its slots that begin empty.
fn of_keys(shard: &Candidate, map: &Map) -> Vec<String> {
    let name = shard.name();
    let mut losses = Vec::new();
    let surplus = shard.surplus(map);
    let keys = match shard.details().map(|details| details.size_of(&surplus)) {
        Some(sum) if sum.keys == 0 => None,
        Some(sum) => Some(format!("{} keys ({})", sum.keys, size(sum.memory_bytes))),
        None if surplus.is_empty() || shard.report().keys == 0 => None,
        None => Some("the keys".to_owned()),
    };
    if let Some(keys) = keys {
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
    let is_fenced = shard.details().is_some_and(|details| details.is_in_doubt);
    shard.map().get(shard.id()).is_some() && !is_fenced
}

/// Describes what is lost because the first shard is empty, or older than other shards.
fn by_first(first: &Candidate, all: &[Candidate]) -> Vec<String> {
    if first.is_blank() {
        return vec!["The databases 1 to 15 begin empty.".to_owned()];
    }

    if is_current(first) {
        return Vec::new();
    }

    let differs = |shard: &Candidate| shard.report().common_hash != first.report().common_hash;
    let newer = all.iter().filter(|shard| is_current(shard) && differs(shard));
    let describe = |shard: &Candidate| {
        let name = shard.name();
        format!("Shard {name} loses any changes of users and functions that the first shard lacks.")
    };
    newer.map(describe).collect()
}
