//! The invariants of consensus, of one state and of two consecutive ones.
//!
//! Tests and debug builds check them after every step. Each check costs no more than the step
//! itself; only once in a thousand steps it scans the whole log. The invariants are about this
//! node's own state, because messages of other nodes are checked before they can change it.

use super::entry::{EntryId, Index, NodeId, Payload, Term};
use super::raft::{Raft, Role};

/// Number of steps between two scans of the whole log.
const FULL_SCAN_EVERY: u64 = 1000;

/// Checks the invariants, and remembers the last state for the next check.
#[derive(Debug, Clone, Default)]
pub struct Invariants {
    before: Option<Before>,
    steps: u64,
}

#[derive(Debug, Clone)]
struct Before {
    term: Term,
    vote: Option<NodeId>,
    leader: Option<NodeId>,
    leads: bool,
    last: EntryId,
    committed: Option<EntryId>,
    commit: Index,
    applied: Index,
}

impl Invariants {
    /// Panics if an invariant is broken, and says which.
    pub fn check(&mut self, raft: &Raft) {
        check_state(raft);
        if let Some(before) = &self.before {
            check_transition(before, raft);
        }
        if self.steps.is_multiple_of(FULL_SCAN_EVERY) {
            check_log(raft);
        }

        self.steps += 1;
        self.before = Some(Before {
            term: raft.term(),
            vote: raft.core.hard_state.vote,
            leader: raft.leader(),
            leads: matches!(raft.role, Role::Leader(_)),
            last: raft.last(),
            committed: raft.core.log.id_at(raft.commit()),
            commit: raft.commit(),
            applied: raft.core.applied().index,
        });
    }
}

fn check_state(raft: &Raft) {
    let core = &raft.core;
    let last = raft.last();
    assert!(
        core.log.base().index <= core.commit(),
        "only committed entries may be missing in memory: {raft:?}"
    );
    assert!(
        core.replay.window.front().is_none_or(|next| next.id.index == core.applied().index.next()),
        "the window of a replay begins with the next entry to apply: {raft:?}"
    );
    assert!(
        core.applied().index <= core.commit(),
        "only committed entries may be applied: {raft:?}"
    );
    assert!(core.commit() <= last.index, "the commit index is beyond the log: {raft:?}");

    assert!(
        core.durability.issued_index() <= last.index,
        "more was issued to the disk than the log has: {raft:?}"
    );
    assert!(
        core.durability.durable_index() <= core.durability.issued_index(),
        "more is durable than was issued: {raft:?}"
    );
    assert!(last.term <= core.term(), "the log has an entry of a later term: {raft:?}");

    match &raft.role {
        Role::Leader(leader) => {
            assert!(raft.fault.is_none(), "a node that has stopped taking part leads: {raft:?}");
            let voted_for_itself = core.hard_state.vote == Some(core.config.id);
            assert!(voted_for_itself, "a leader must have voted for itself: {raft:?}");
            assert!(
                core.durability.has_synced(&core.hard_state),
                "a leader's vote must be durable: {raft:?}"
            );
            assert!(leader.noop() <= last.index, "a leader's no-op must be in its log: {raft:?}");

            for (node, progress) in leader.progress() {
                assert!(progress.matched < progress.next, "{node}: {progress:?}");
                assert!(progress.matched <= last.index, "{node}: {progress:?} {raft:?}");
            }
            let known =
                |node| node == core.config.id || leader.progress().any(|(id, _)| id == node);
            assert!(core.voters().all(known), "a leader must replicate to all voters: {raft:?}");
        }
        Role::Candidate(_) => {
            let voted_for_itself = core.hard_state.vote == Some(core.config.id);
            assert!(voted_for_itself, "a candidate must have voted for itself: {raft:?}");
        }
        Role::Follower(follower) => {
            assert!(follower.verified <= last.index, "`verified` is beyond the log: {raft:?}");
        }
        Role::PreCandidate(_) => {}
    }
}

fn check_transition(before: &Before, raft: &Raft) {
    let core = &raft.core;
    assert!(before.term <= core.term(), "the term has decreased: {before:?} {raft:?}");
    assert!(before.commit <= core.commit(), "the commit index has decreased: {before:?} {raft:?}");
    assert!(
        before.applied <= core.applied().index,
        "the applied index has decreased: {before:?} {raft:?}"
    );
    if let (Some(then), Some(now)) = (before.committed, core.log.id_at(before.commit)) {
        assert_eq!(then, now, "a committed entry has changed: {raft:?}");
    }

    if before.term != core.term() {
        return;
    }
    if before.vote.is_some() {
        assert_eq!(
            before.vote, core.hard_state.vote,
            "the vote has changed within a term: {raft:?}"
        );
    }
    if let (Some(then), Some(now)) = (before.leader, raft.leader()) {
        assert_eq!(then, now, "the leader has changed within a term: {raft:?}");
    }
    if before.leads && matches!(raft.role, Role::Leader(_)) {
        let kept = core.log.id_at(before.last.index).is_none_or(|id| id == before.last);
        assert!(
            kept && before.last <= raft.last(),
            "a leader has changed its own log: {before:?} {raft:?}"
        );
    }
}

fn check_log(raft: &Raft) {
    let core = &raft.core;
    let mut last = core.log.base();
    let mut bytes = 0;
    let mut configuration = None;
    for entry in core.log.iter_from(Index(0)) {
        assert_eq!(entry.id.index, last.index.next(), "the log has a gap: {raft:?}");
        assert!(entry.id.term >= last.term, "terms decrease in the log: {raft:?}");
        if matches!(entry.payload, Payload::Membership(_)) {
            configuration = Some(entry.id.index);
        }
        last = entry.id;
        bytes += entry.size();
    }

    assert_eq!(bytes, core.log.bytes(), "the number of bytes is wrong: {raft:?}");
    if let Some(index) = configuration {
        assert_eq!(
            index,
            core.configurations.index(),
            "the latest configuration must be in use: {raft:?}"
        );
    }
}
