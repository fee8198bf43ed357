//! What a caller can ask [`Raft`] about its state. Nothing here changes it.

use std::time::Duration;

use super::entry::{EntryId, Index, NodeId, Term};
use super::membership::Membership;
use super::progress::Progress;
use super::raft::{Raft, Role};
use super::ready::Fault;
use super::time::Time;
use crate::util::format::Format;

/// A smaller grant counts as none. The entries that a leader proposes by itself need about this much.
const LEAST_GRANT_BYTES: u64 = 128;

impl Raft {
    /// Whether this node leads, and can't commit more before a follower has acknowledged more.
    pub fn awaits_followers(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.core.voters().nth(1).is_some()
            && leader.progress.values().all(|progress| progress.matched <= self.commit())
    }

    /// Whether this node leads and stays leader, has committed its whole log, and has sent all of
    /// it to each follower. A read replica may still wait for its batch, which has a timer.
    pub fn has_replicated_all(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let last = self.last().index;
        let is_served =
            |progress: &Progress| progress.next > last || progress.batch_until.is_some();
        self.commit() == last
            && leader.transfer.is_none()
            && leader.progress.values().all(is_served)
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.core.config.id
    }

    /// The number that seeds this process' random choices. It is different after each start.
    pub fn seed(&self) -> u64 {
        self.core.config.seed
    }

    /// The current role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leader of the current term, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.core.config.id),
            Role::Follower(follower) => follower.leader,
            _ => None,
        }
    }

    /// On a follower, the commit index in the last heartbeat of its leader.
    pub(crate) fn leader_commit(&self) -> Option<Index> {
        let Role::Follower(follower) = &self.role else { return None };
        follower.leader_commit
    }

    /// Whether a message of a leader has arrived within the length of a promise, and the connection
    /// to it hasn't closed since.
    pub fn hears_leader(&self, now: Time) -> bool {
        self.core.hears_leader(now, self.core.config.promise)
    }

    /// Whether this node leads, but too few voters respond to commit anything.
    pub fn leads_without_majority(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if !leader.reaches_majority(&self.core, now))
    }

    /// The shortest election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.core.config.election_timeout_min
    }

    /// Number of elections that this node has started since the process started.
    pub fn elections(&self) -> u64 {
        self.elections
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.core.term()
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.core.commit()
    }

    /// The last applied entry. An entry counts as applied once [`Raft::next_committed`] has
    /// returned it, or a snapshot that includes it was installed.
    pub fn applied(&self) -> EntryId {
        self.core.applied()
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.core.log.last()
    }

    /// The log is durable on this node up to here.
    pub fn durable_index(&self) -> Index {
        self.core.durability.durable_index()
    }

    /// The log is durable on a member up to here. `None` if this node doesn't lead, if the member
    /// hasn't acknowledged anything in this term, or if its disk has lost entries.
    pub fn durable_at(&self, node: NodeId) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        if node == self.id() {
            return Some(self.durable_index());
        }
        let progress = leader.progress.get(&node)?;
        Some(progress.matched).filter(|&matched| matched > Index(0) && !progress.rolled_back)
    }

    /// The journal should keep the entries after this index, for followers that have dropped them.
    pub fn pinned(&self, now: Time) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.dropped_after(now).filter(|_| self.has_room())
    }

    /// Whether this node leads, and a member lacks the entry at `index` because of its link.
    pub(crate) fn awaits_delivery(&self, node: NodeId, index: Index) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let Some(progress) = leader.progress.get(&node) else { return false };
        let awaits_disk =
            progress.matched < progress.received && !progress.has_entries_in_transit();
        progress.received < index && !awaits_disk && !progress.drops_entries
    }

    /// Whether this node leads, and a member has less on its disk than it had acknowledged to it.
    pub fn has_rolled_back(&self, node: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.progress.get(&node).is_some_and(|progress| progress.rolled_back)
    }

    /// Number of bytes of the log that are in memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.core.log.bytes()
    }

    /// Number of bytes that the entries which aren't durable yet will take on the disk, without padding.
    pub(crate) fn unsynced_stored_bytes(&self) -> u64 {
        self.core.unsynced_stored_bytes()
    }

    /// Whether the node still has to apply entries that its start has left on the disk.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.core.is_replaying()
    }

    /// What is left of the [grant](Raft::set_grant).
    #[inline]
    pub(crate) fn grant_bytes(&self) -> u64 {
        self.core.grant_bytes
    }

    /// What is left of the grant for the writes of clients.
    #[inline]
    pub(crate) fn writable_bytes(&self) -> u64 {
        self.core.grant_bytes.saturating_sub(self.core.reserved_bytes)
    }

    /// The grant that this follower needs for the first command that it has dropped, or 0.
    #[inline]
    pub(crate) fn dropped_bytes(&self) -> u64 {
        let Role::Follower(follower) = &self.role else { return 0 };
        follower.dropped_bytes()
    }

    /// Whether the log can't continue without a larger grant.
    #[inline]
    pub(crate) fn awaits_grant(&self) -> bool {
        self.grant_bytes() < self.dropped_bytes().max(LEAST_GRANT_BYTES)
    }

    /// The configuration in use: the latest one in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.core.membership()
    }

    /// The latest cluster format in the log, committed or not. `None` if no entry has set one since
    /// the snapshot from which the log started.
    pub fn format(&self) -> Option<Format> {
        self.core.log.format()
    }

    /// The entries that are not applied yet, committed or not. Of those that the start has left on
    /// the disk, it has only the [outline](super::EntriesOnDisk::new).
    pub fn unapplied(&self) -> impl Iterator<Item = &super::Entry> {
        let next = self.core.applied().index.next();
        let outline = self.core.replay.outline.iter().filter(move |entry| entry.id.index >= next);
        outline.chain(self.core.log.iter_from(next))
    }

    /// The name of a node for log lines and errors; see
    /// [`Configurations::name_of`](super::configurations::Configurations::name_of).
    pub fn name_of(&self, node: NodeId) -> String {
        self.core.name_of(node)
    }

    /// The configuration in force at the last applied entry. A snapshot taken now must contain it.
    pub fn applied_membership(&self) -> &Membership {
        self.core.configurations.at(self.core.applied().index)
    }

    /// Whether this node has led for long enough that all live nodes have had time to respond.
    pub fn is_settled(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_settled(&self.core, now))
    }

    /// Whether the configuration in use isn't committed yet.
    pub fn is_changing(&self) -> bool {
        self.core.configurations.index() > self.core.commit()
    }

    /// Whether this node leads and is handing leadership to another one.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_transferring())
    }

    /// Whether this node leads, and the other one has responded within an election timeout.
    pub fn heard_lately(&self, node: NodeId, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.heard_lately(&self.core, node, now))
    }

    /// For how long a member hasn't responded to this leader. It is zero for this node, and if this
    /// node doesn't lead.
    pub fn silence_of(&self, node: NodeId, now: Time) -> Duration {
        let Role::Leader(leader) = &self.role else { return Duration::ZERO };
        let Some(progress) = leader.progress.get(&node) else { return Duration::ZERO };
        now.since(progress.heard_at.unwrap_or(progress.created_at))
    }

    /// Whether this node leads, and a member responds and has nearly all of the log on its disk.
    pub fn keeps_up(&self, node: NodeId, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.keeps_up(&self.core, node, now))
    }

    /// Whether this node leads, and a member keeps up and has said that it has loaded the data.
    pub fn is_ready_to_vote(&self, node: NodeId, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_ready_to_vote(&self.core, node, now))
    }

    /// Whether this node leads, and the other one can continue only from a snapshot.
    pub fn needs_snapshot(&self, node: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.needs_snapshot(node))
    }

    /// Whether this node leads, and the next entry that the other one needs isn't in memory.
    pub fn needs_journal(&self, node: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.needs_journal(&self.core, node))
    }

    /// The voter that should lead next. `None` if this node doesn't lead, or no other one can.
    pub fn successor(&self, now: Time) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.best_successor(&self.core, now),
            _ => None,
        }
    }

    /// Whether a committed entry has removed this node from the cluster.
    pub fn is_removed(&self) -> bool {
        self.core.is_removed
    }

    /// Whether this node knows that a committed entry has removed another one.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.core.configurations.has_removed(node, self.core.commit())
    }

    /// The error after which this node has stopped taking part, if there was one.
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// Whether this node's disk has room for clients' writes.
    pub fn has_room(&self) -> bool {
        self.core.has_room()
    }

    /// Whether the journal can get further space, although the node may count as full.
    pub(crate) fn journal_has_room(&self) -> bool {
        self.core.journal_has_room()
    }

    /// Whether this node leads, and its disk and those of a majority have room for clients' writes.
    pub fn majority_has_room(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.majority_has_room(&self.core, now))
    }

    /// Whether this node leads, and it and a majority store commands that add no data.
    pub(crate) fn majority_takes_deletes(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.majority_takes_deletes(&self.core, now))
    }

    /// The full followers that have been dropping the same entry for at least this long. Only a leader
    /// knows any.
    pub(crate) fn stuck_followers(&self, now: Time, time: Duration) -> Vec<NodeId> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        leader.stuck_followers(&self.core, now, time)
    }

    /// Whether a node's disk is known to be full. Only a leader knows that of other nodes.
    pub fn is_full(&self, node: NodeId) -> bool {
        if node == self.id() {
            return !self.has_room();
        }
        let Role::Leader(leader) = &self.role else { return false };
        leader.progress.get(&node).is_some_and(|progress| !progress.has_room)
    }

    /// Whether a node's state machine works. A leader knows that of other nodes from their last
    /// heartbeat response. If this node doesn't lead, it assumes so.
    pub fn is_serving(&self, node: NodeId) -> bool {
        if node == self.id() {
            return !self.core.suspended;
        }
        let Role::Leader(leader) = &self.role else { return true };
        leader.progress.get(&node).is_some_and(|progress| progress.is_serving)
    }
}
