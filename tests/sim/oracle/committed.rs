//! The committed entries of all shards, in the order in which any node first knew of their commits.
//!
//! A shard commits that it has stopped serving a slot before the next one commits that it serves it. So
//! this one log has the history of each slot in the right order, also across moves.

use std::collections::BTreeMap;

use raftcache::raft::Entry;
use raftcache::wal;

use crate::faulty_disk::{Crash, FaultyDisk};

/// One element of the log.
pub struct Step {
    pub shard: usize,
    pub change: Change,
}

/// What a step does to the state of its shard.
pub enum Change {
    Entry(Entry),
    /// The state is replaced with the snapshot on this disk, as at the start from a recording.
    Snapshot {
        disk: FaultyDisk,
        config: wal::Config,
    },
    /// The state is lost, because the shard is restored or rolled back.
    Loss,
}

#[derive(Default)]
pub struct CommittedLog {
    pub steps: Vec<Step>,
    /// The index of each shard's last committed entry.
    last_indexes: BTreeMap<usize, u64>,
}

impl CommittedLog {
    /// The number of steps.
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// The index of a shard's last committed entry, or 0.
    pub fn last_index(&self, shard: usize) -> u64 {
        self.last_indexes.get(&shard).copied().unwrap_or(0)
    }

    /// Appends the next committed entry of a shard.
    pub fn push(&mut self, shard: usize, entry: Entry) {
        self.last_indexes.insert(shard, entry.id.index.0);
        self.steps.push(Step { shard, change: Change::Entry(entry) });
    }

    /// Takes a copy of a disk, if its snapshot ends at an index beyond the known entries.
    pub fn note_snapshot(
        &mut self,
        shard: usize,
        index: u64,
        disk: &FaultyDisk,
        config: wal::Config,
    ) {
        if index <= self.last_index(shard) {
            return;
        }
        self.last_indexes.insert(shard, index);
        let disk = disk.crash(Crash::Killed);
        self.steps.push(Step { shard, change: Change::Snapshot { disk, config } });
    }

    /// Notes that a shard begins anew, with whatever its disks have at the next start.
    pub fn note_loss(&mut self, shard: usize) {
        self.last_indexes.remove(&shard);
        self.steps.push(Step { shard, change: Change::Loss });
    }
}
