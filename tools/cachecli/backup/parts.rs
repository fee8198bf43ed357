//! The snapshots that together have all data: that of a cluster, or one of each shard.
//!
//! A shard's snapshot has the map, and names the slots whose keys it stores. So the first snapshot
//! leads to the others with no permission but `backup`, and the files themselves show that they
//! fit.

use jiff::Timestamp;
use raftcache::replica::storage::backup;
use raftcache::request::call::export::Writer;
use raftcache::request::shards::{FIRST_NAME, Shard, ShardState};
use raftcache::wal::{DiskFile, SnapshotReader, WalError};
use serde_json::{Value, json};

use crate::commands::Failure;
use crate::output::{Shown, size};

/// A snapshot that was read to its end.
pub struct Part {
    cluster: u128,
    /// `None` in a cluster that never had shards.
    pub shard_state: Option<ShardState>,
    /// The unfinished RDB file of an export, with this part and those before it.
    pub writer: Option<Writer>,
    pub index: u64,
    text: String,
    json: Value,
}

impl Part {
    /// Describes a snapshot that has been read, as text and as JSON.
    pub fn of<F: DiskFile>(
        reader: &SnapshotReader<F>,
        shard_state: Option<ShardState>,
        writer: Option<Writer>,
    ) -> Result<Self, WalError> {
        let head = backup::head_of(reader)?;
        let keys = head.keys();
        let bytes = reader.read_bytes();
        let index = head.applied;
        let members = reader.meta().membership.iter().map(|(_, member)| &member.name);
        let mut members: Vec<_> = members.collect();
        members.sort();
        let written = match Timestamp::from_second((head.written_ms() / 1000) as i64) {
            Ok(time) if head.written_ms() > 0 => format!(", last written at {time}"),
            _ => String::new(),
        };

        let mut json = json!({
            "keys": keys,
            "bytes": bytes,
            "index": index,
            "written_ms": head.written_ms(),
            "state_hash": format!("{:016x}", head.contents_hash),
            "cluster": reader.cluster().to_string(),
            "members": members,
        });
        if let Some(shard_state) = &shard_state {
            json["shard"] = json!(shard_state.listed_name());
        }
        let text = format!("{keys} keys in {}, at index {index}{written}", size(bytes));
        Ok(Self { cluster: reader.cluster().0, shard_state, writer, index, text, json })
    }

    /// The name of its shard.
    pub fn name(&self) -> &str {
        self.shard_state.as_ref().map_or(FIRST_NAME, ShardState::listed_name)
    }

    /// The id of its cluster; with shards, that of the first one.
    pub fn family(&self) -> u128 {
        let is_further = |own: &&ShardState| !own.is_first();
        self.shard_state.as_ref().filter(is_further).map_or(self.cluster, |own| own.first)
    }

    /// The other shards that have slots.
    pub fn others(&self) -> impl Iterator<Item = &Shard> {
        self.shard_state.iter().flat_map(|own| {
            own.map.shards.iter().filter(move |shard| shard.id != own.id && shard.slots.count() > 0)
        })
    }
}

/// The name of a shard's file in a directory.
pub fn file_name(shard: &str) -> String {
    shard.replace('%', "%25").replace('/', "%2F") + ".backup"
}

/// Checks that the parts so far have each of their slots once. Returns the next shard, if any.
pub fn next_shard(parts: &[Part]) -> Result<Option<Shard>, Failure> {
    let Some(own) = &parts[0].shard_state else { return Ok(None) };
    if parts[0].others().count() == 0 {
        return Ok(None);
    }

    // The map of the first part gives the order: its own shard, and then the other shards.
    let mut shards = [own.map.get(own.id)].into_iter().chain(parts[0].others().map(Some));
    for (part, shard) in parts.iter().zip(&mut shards) {
        check_part(part, shard, own)?;
    }
    Ok(shards.next().flatten().cloned())
}

/// Checks that a part is the snapshot of `shard`, as the map in `own`, of the first part, lists it.
fn check_part(part: &Part, shard: Option<&Shard>, own: &ShardState) -> Result<(), Failure> {
    let unlinked = || {
        let name = shard.map_or(own.listed_name(), |shard| &shard.name);
        Failure::Condition(format!(
            "the snapshot for shard {name} is of a cluster that isn't linked with the others"
        ))
    };
    let (Some(shard), Some(theirs)) = (shard, &part.shard_state) else { return Err(unlinked()) };
    if part.cluster != shard.id || theirs.first != own.first {
        return Err(unlinked());
    }

    if theirs.map.moved_at == own.map.moved_at && theirs.slots == shard.slots {
        return Ok(());
    }

    let fenced = [theirs, own].into_iter().find(|shard_state| shard_state.marks.doubt.is_some());
    if let Some(name) = fenced.map(ShardState::listed_name) {
        return Err(Failure::Condition(format!(
            "shard {name} was rolled back to an old copy: run `cachecli shards relink`"
        )));
    }
    Err(Failure::Moved)
}

/// Describes a backup that is in this state.
pub fn describe(parts: &[Part], state: &str) -> Shown {
    if let [part] = parts {
        let only = part.others().next().map(|_| format!(" of shard {} alone", part.name()));
        let text = format!("the backup{} is {state}: {}", only.unwrap_or_default(), part.text);
        return Shown::text(text, part.json.clone());
    }

    let lines =
        String::from_iter(parts.iter().map(|part| format!("\n  {}: {}", part.name(), part.text)));
    let all = Vec::from_iter(parts.iter().map(|part| &part.json));
    let sum = |field| all.iter().filter_map(|part| part.get(field)?.as_u64()).sum::<u64>();
    let json = json!({ "keys": sum("keys"), "bytes": sum("bytes"), "shards": all });
    Shown::text(format!("the backup of {} shards is {state}:{lines}", parts.len()), json)
}
