//! Snapshots on a follower: the leader offers one, and the follower installs it.
//!
//! How a leader decides that a follower needs one is in [`replication`](super::replication).

use super::entry::{EntryId, SnapshotMeta, Term};
use super::raft::{Raft, Role};
use super::ready::Fault;
use super::time::Time;

impl Raft {
    /// Sets whether the state machine is loading the keys of a snapshot. Meanwhile the node stores
    /// some entries and votes, but applies nothing and doesn't lead.
    pub fn set_loading(&mut self, now: Time, is_loading: bool) {
        self.core.is_loading = is_loading;
        if is_loading && matches!(self.role, Role::Leader(_)) {
            log::info!("{} stops leading, because it loads a snapshot", self.core.own_name());
        }
        if is_loading && !matches!(self.role, Role::Follower(_)) {
            self.become_follower(now, self.core.term(), None);
        }
    }

    /// Whether the state machine is loading the keys of a snapshot.
    pub fn is_loading(&self) -> bool {
        self.core.is_loading
    }

    /// Handles the leader's offer of a snapshot that ends with `last`. Returns whether this node
    /// needs it.
    ///
    /// If it doesn't, the leader gets a response that says how far the logs agree. Otherwise it
    /// would offer the snapshot again and again, for example to a follower that has restarted and
    /// whose log is longer than its leader knows.
    pub fn snapshot_offered(&mut self, now: Time, last: EntryId) -> bool {
        if last.index > self.core.commit() {
            return true;
        }

        if let Some(ours) = self.core.log.id_at(last.index)
            && ours != last
        {
            self.fail(now, Fault::Diverged { ours, theirs: last });
        } else if let Role::Follower(follower) = &mut self.role {
            follower.note_verified(last.index);
        }
        false
    }

    /// Handles a snapshot from the leader of `term`, whose file is complete and durable. Returns
    /// whether the state machine has to take over its state.
    /// [`Ready::restore`](super::Ready::restore) then says so again, in the right order with other
    /// work.
    ///
    /// A suspended state machine also takes over the state of a snapshot that has nothing new, and
    /// the log stays as it is. The snapshot must not be older than the applied state, and its last
    /// entry must have been issued to the disk. Otherwise the journal wouldn't have that entry, and
    /// would delete its whole log.
    ///
    /// This can be the first message of `term`. Then the node stops following an earlier leader.
    /// That leader may not have the snapshot's entries, so the node must not acknowledge them to
    /// it.
    pub fn snapshot_received(&mut self, now: Time, term: Term, meta: SnapshotMeta) -> bool {
        let last = meta.last;
        if self.fault.is_some() || last.term > term || !term.is_sane() || !last.index.is_sane() {
            return false;
        }

        let log_has_snapshot = self.core.has_snapshot(last);
        if term > self.core.term() || matches!(self.role, Role::PreCandidate(_)) {
            self.become_follower(now, term.max(self.core.term()), None);
        }
        if !log_has_snapshot && !matches!(self.role, Role::Follower(_)) {
            // A candidate or leader has no leader whose snapshot it could install.
            return false;
        }

        let repairs_state = self.core.suspended
            && last.index >= self.core.applied().index
            && (!log_has_snapshot || last.index <= self.core.durability.issued_index());
        if log_has_snapshot {
            // The log has everything that is in the snapshot. The node only learns that it is
            // committed.
            self.core.commit_to(last.index.max(self.core.commit()));
            if repairs_state {
                self.core.replace_state(meta);
            }
        } else if let Role::Follower(follower) = &self.role {
            self.core.install_snapshot(meta, follower.verified);
        }

        if let Role::Follower(follower) = &mut self.role {
            follower.note_verified(last.index);
        }
        self.check_invariants();
        !log_has_snapshot || repairs_state
    }

    /// Lets a follower take over the state of a received snapshot, instead of applying the committed
    /// entries that it covers. The log stays as it is. Returns whether that is possible, which it is
    /// on the conditions that [`Raft::snapshot_received`] names for a suspended state machine.
    pub fn skip_to_snapshot(&mut self, meta: SnapshotMeta) -> bool {
        let core = &self.core;
        let last = meta.last;
        let is_ahead = last.index > core.applied().index;
        let is_issued = last.index <= core.durability.issued_index();
        let is_in_log = core.log.holds(last) || last.index < core.log.base().index;
        let is_committed = last.index <= core.commit() && is_in_log;
        let follows = self.fault.is_none() && matches!(self.role, Role::Follower(_));
        if !(is_ahead && is_issued && is_committed && follows) {
            return false;
        }

        self.core.replace_state(meta);
        self.check_invariants();
        true
    }
}
