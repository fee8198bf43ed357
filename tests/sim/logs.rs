//! What must hold for the logs of all nodes. Entries with the same term and index are equal. Log
//! time never decreases. A restarted node still has its vote, and all entries that it may have
//! acknowledged.

use std::collections::BTreeMap;

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{DiskWrite, Entry, EntryId, NodeId, Payload, Raft, Recovered};
use raftcache::request::shards;
use raftcache::request::{Command, Expiry};

use super::checkers::expiry::{self, Change};
use super::clients::{mortal, number};

/// An entry, as it was written first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Known {
    hash: u32,
    /// The latest log time up to this entry.
    log_time_ms: u64,
    change: Option<Change>,
}

/// The logs of all nodes.
#[derive(Default)]
pub struct Logs {
    known: BTreeMap<EntryId, Known>,
    /// The content of those entries, for the oracle.
    entries: BTreeMap<EntryId, Entry>,
    /// The entries that each node holds, by index.
    held: BTreeMap<NodeId, BTreeMap<u64, EntryId>>,
    /// The last entry that each node may have acknowledged.
    acknowledged: BTreeMap<NodeId, EntryId>,
    /// The votes of each node, by term.
    votes: BTreeMap<(NodeId, u64), NodeId>,
    /// The history of the key with TTLs, up to the last committed entry.
    pub mortal: expiry::Key,
    /// Whether the logs begin with a state from elsewhere, so that this history is unknown.
    pub has_gap: bool,
    /// Whether a node has proposed to fence its shard, because of another shard's view of it.
    pub is_fenced: bool,
}

fn proposal(entry: &Entry) -> Option<Proposal> {
    let Payload::Command(command) = &entry.payload else { return None };
    Some(Proposal::decode(command.clone()).expect("entries in a log can be decoded"))
}

/// Whether an entry's stamp counts while log time is 0. The leader's own settings leave it there.
fn starts_log_time(proposal: &Proposal) -> bool {
    !matches!(proposal.action, Action::SetWallOffset(_) | Action::UpdateMemory(_))
}

/// What an entry does to the key with TTLs.
fn change(proposal: &Proposal) -> Option<Change> {
    let Action::Run { batch, session } = &proposal.action else { return None };
    let to = match batch.commands.first()? {
        Command::Set { key, value, expiry: Expiry::AfterMs(ms), .. } if *key == mortal() => {
            Some((number(value), *ms))
        }
        Command::Delete(key) if *key == mortal() => None,
        _ => return None,
    };
    Some(Change { to, session: session.map(|stamp| (stamp.session, stamp.sequence)) })
}

fn fences_shard(proposal: &Proposal) -> bool {
    matches!(&proposal.action, Action::Shard(change) if matches!(**change, shards::Change::Doubt(_)))
}

fn hash(entry: &Entry) -> u32 {
    let mut bytes = Vec::new();
    entry.encode(&mut bytes);
    crc32fast::hash(&bytes)
}

impl Logs {
    /// Checks that a node votes only once per term.
    pub fn check_vote(&mut self, voter: NodeId, term: u64, candidate: NodeId) {
        let before = *self.votes.entry((voter, term)).or_insert(candidate);
        assert_eq!(before, candidate, "{voter} votes twice in term {term}");
    }

    /// Checks a write of a node. `log_time_ms` is the log time up to which it had applied entries.
    pub fn check_write(&mut self, node: NodeId, write: &DiskWrite, log_time_ms: u64) {
        if let Some(base) = &write.base {
            self.install_snapshot(node, base.last);
        }
        self.append(node, &write.entries, log_time_ms);
        if let Some(first) = write.entries.first() {
            self.allow_loss_from(node, first.id.index.0);
        }
    }

    /// Notes that a node's log now begins with a snapshot, which ends with the entry `last`.
    fn install_snapshot(&mut self, node: NodeId, last: EntryId) {
        let index = last.index.0;
        let held = self.held.entry(node).or_default();
        match held.get(&index) {
            // The entries after the snapshot continue it, so they stay.
            Some(&own) if own == last => {
                *held = held.split_off(&index);
                return;
            }
            // The snapshot is committed, so the entries that conflict with it never will be.
            Some(_) => self.allow_loss_from(node, index),
            None => {}
        }
        self.held.insert(node, BTreeMap::from([(index, last)]));
    }

    /// Notes that a write replaces a node's entries from the index `first` on. They may be lost as
    /// soon as the disk gets the write.
    fn allow_loss_from(&mut self, node: NodeId, first: u64) {
        if let Some(last) = self.acknowledged.get_mut(&node)
            && last.index.0 >= first
        {
            let before = self.held[&node].range(..first).next_back();
            *last = before.map_or(EntryId::ZERO, |(_, &id)| id);
        }
    }

    /// Checks what a node has found on its disk at the start.
    pub fn started(&mut self, node: NodeId, recovered: &Recovered) {
        let base = recovered.snapshot.as_ref().map_or(EntryId::ZERO, |meta| meta.last);
        self.held.insert(node, BTreeMap::from([(base.index.0, base)]));
        self.append(node, &recovered.entries, 0);

        let state = &recovered.hard_state;
        let voted = self.votes.range((node, 0)..=(node, u64::MAX)).next_back();
        if let Some((&(_, term), &candidate)) = voted {
            assert!(state.term.0 >= term, "{node} has forgotten term {term}");
            let remembers = state.term.0 > term || state.vote == Some(candidate);
            assert!(remembers, "{node} has forgotten its vote in term {term}");
        }

        let Some(last) = self.acknowledged.get(&node) else { return };
        let held = self.held[&node].get(&last.index.0);
        let is_kept = base.index >= last.index || held == Some(last);
        assert!(is_kept, "{node} has lost {last:?}, which it may have acknowledged");
    }

    fn append(&mut self, node: NodeId, entries: &[Entry], log_time_ms: u64) {
        let held = self.held.entry(node).or_default();
        let Some(first) = entries.first() else { return };
        held.split_off(&first.id.index.0);
        let before = held.last_key_value().and_then(|(_, id)| self.known.get(id));
        let mut latest_ms = before.map_or(0, |known| known.log_time_ms);

        for entry in entries {
            let proposal = proposal(entry);
            // The first node that writes an entry is the leader that created it.
            let is_new = !self.known.contains_key(&entry.id);
            let is_monotonic =
                proposal.as_ref().is_none_or(|proposal| proposal.stamp_ms >= log_time_ms);
            assert!(!is_new || is_monotonic, "log time decreases at {:?} of {node}", entry.id);

            let counted =
                proposal.as_ref().filter(|proposal| latest_ms > 0 || starts_log_time(proposal));
            latest_ms = latest_ms.max(counted.map_or(0, |proposal| proposal.stamp_ms));
            self.is_fenced |= proposal.as_ref().is_some_and(fences_shard);

            let change = proposal.as_ref().and_then(change);
            let new = Known { hash: hash(entry), log_time_ms: latest_ms, change };
            let known = *self.known.entry(entry.id).or_insert(new);
            assert_eq!(known.hash, new.hash, "{:?} differs at {node}", entry.id);

            latest_ms = known.log_time_ms;
            self.entries.entry(entry.id).or_insert_with(|| entry.clone());
            held.insert(entry.id.index.0, entry.id);
        }
    }

    /// The entry that a node holds at an index.
    pub fn entry_of(&self, node: NodeId, index: u64) -> Option<&Entry> {
        self.entries.get(self.held.get(&node)?.get(&index)?)
    }

    /// Notes after a turn what is durable, because the node may have acknowledged it.
    pub fn check_turn(&mut self, raft: &Raft) {
        let node = raft.id();
        let index = raft.durable_index();
        let held = self.held.get(&node).and_then(|held| held.get(&index.0));
        if let Some(&durable) = held {
            self.acknowledged.insert(node, durable);
        }

        if self.has_gap {
            return;
        }
        // The leader is the first node that knows of a commit, and it holds all committed entries.
        for index in self.mortal.next()..=raft.commit().0 {
            let id = self.held.get(&node).and_then(|held| held.get(&index));
            let known = id.and_then(|id| self.known.get(id));
            let (time_ms, change) =
                known.map_or((0, None), |known| (known.log_time_ms, known.change));
            self.mortal.committed(time_ms, change);
        }
    }
}

#[cfg(test)]
mod tests {
    use raftcache::raft::{HardState, Membership, SnapshotMeta, WriteSeq};

    use super::*;

    /// A node has acknowledged five entries of term 3. It writes a snapshot that ends at `last`, and
    /// restarts with nothing else.
    fn restart_with_only_a_snapshot(last: EntryId) {
        let node = NodeId(1);
        let entry = |index| Entry { id: EntryId::new(3, index), payload: Payload::Noop };
        let mut logs = Logs::default();
        logs.append(node, &Vec::from_iter((1..=5).map(entry)), 0);
        logs.acknowledged.insert(node, entry(5).id);

        let snapshot = Some(SnapshotMeta { last, membership: Membership::default() });
        let write = DiskWrite {
            seq: WriteSeq(1),
            hard_state: HardState::default(),
            base: snapshot.clone(),
            entries: Vec::new(),
        };
        logs.check_write(node, &write, 0);
        logs.started(node, &Recovered { snapshot, ..Recovered::default() });
    }

    #[test]
    fn a_snapshot_may_replace_the_longer_log_of_a_former_leader_just_before_a_crash() {
        restart_with_only_a_snapshot(EntryId::new(4, 3));
    }

    #[test]
    #[should_panic(expected = "which it may have acknowledged")]
    fn a_snapshot_that_the_log_continues_excuses_no_loss() {
        restart_with_only_a_snapshot(EntryId::new(3, 3));
    }
}
