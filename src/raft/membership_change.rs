//! Membership changes: the leader adds, promotes and removes members.
//!
//! This is a part of [`Leader`]. It changes one member at a time. A new member starts as a learner,
//! and the leader promotes it to a voter once it has caught up, unless it is a read replica.
//!
//! | rule | reason |
//! |---|---|
//! | The next change waits until this one is committed. | Then every majority before a change shares a node with every majority after it. |
//! | A configuration is used as soon as it is in the log. | Only that makes the first rule sufficient. |
//! | No change begins before an entry of the leader's own term is committed. | Two leaders could otherwise each change the members without knowing of the other's change. |
//! | A new member counts for nothing until it has caught up and loaded the data. | It would otherwise hold up every write. |
//! | A change is refused unless a majority of the resulting voters has responded recently. | Nothing could be committed afterwards, and the change couldn't be undone. |
//! | A leader doesn't remove itself. It hands over leadership, and the next leader removes it. | The removal needs a leader until it is committed. |
//! | A node is sent its own removal only when that is committed. | It would otherwise go silent because of an entry that may be replaced. |

use super::core::RaftCore;
use super::entry::{EntryId, NodeId, Payload};
use super::leader::Leader;
use super::membership::{Change, InvalidChange, Membership};
use super::progress::Progress;
use super::quorum::reached_by_majority;
use super::time::Time;

/// Why a membership change was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node isn't the leader.
    #[error("this node isn't the leader")]
    NotLeader,
    /// The leader is handing leadership to another node.
    #[error("leadership is being transferred")]
    Transferring,
    /// No entry of the leader's own term is committed yet. A change could then create two
    /// majorities that don't overlap.
    #[error("the leader is new and hasn't committed anything yet")]
    TooEarly,
    /// The previous change isn't committed yet.
    #[error("another membership change is in progress")]
    InFlight,
    /// The change is invalid in the current configuration.
    #[error(transparent)]
    Invalid(#[from] InvalidChange),
    /// A leader can't remove itself. It hands over leadership, and the next leader removes it.
    #[error("the leader can't remove itself: transfer leadership first")]
    Leader,
    /// Too few voters of the new configuration respond. After the change nothing could be
    /// committed, so it couldn't be undone either.
    #[error("too few voters would respond after this change: first start those that are down")]
    NoLiveQuorum,
}

impl Leader {
    /// Appends a changed configuration to the log; see
    /// [`Raft::change_membership`](super::Raft::change_membership).
    pub fn change_membership(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        change: &Change,
        force: bool,
    ) -> Result<EntryId, ChangeError> {
        if self.transfer.is_some() {
            return Err(ChangeError::Transferring);
        }
        if !self.has_committed_in_term(core) {
            return Err(ChangeError::TooEarly);
        }
        let is_changing = core.configurations.index() > core.commit();
        if is_changing {
            return Err(ChangeError::InFlight);
        }

        if let Change::Remove(node) = *change
            && node == core.config.id
        {
            return Err(ChangeError::Leader);
        }
        let next = core.membership().with(change)?;
        if !force && !self.has_live_quorum(core, &next, now) {
            return Err(ChangeError::NoLiveQuorum);
        }

        let id = core.append(Payload::Membership(next));
        self.update_followers(core, now);
        Ok(id)
    }

    /// Whether a majority of the voters in `next` has responded recently. If the voters stay the
    /// same, the change can't make anything worse.
    fn has_live_quorum(&self, core: &RaftCore, next: &Membership, now: Time) -> bool {
        let is_rolled_back =
            |voter| self.progress.get(&voter).is_some_and(|progress| progress.rolled_back);
        let counts = |voter| self.heard_lately(core, voter, now) && !is_rolled_back(voter);
        reached_by_majority(next.voters().map(counts)) == Some(true)
            || next.voters().eq(core.voters())
    }

    /// Whether a member has responded recently, and has the log up to the commit index of a
    /// heartbeat interval ago, or up to the term's no-op if that is later. It is always true for
    /// the leader itself.
    pub fn keeps_up(&self, core: &RaftCore, node: NodeId, now: Time) -> bool {
        let has_log = |progress: &Progress| progress.counted_match() >= self.earlier_commit;
        self.progress.get(&node).is_none_or(has_log) && self.heard_lately(core, node, now)
    }

    /// Whether a member keeps up, and has loaded the data. While it loads, it stores only a few
    /// entries, so a majority that needed it would soon commit nothing.
    pub fn is_ready_to_vote(&self, core: &RaftCore, node: NodeId, now: Time) -> bool {
        let has_loaded_data = self.progress.get(&node).is_none_or(Progress::has_loaded_data);
        has_loaded_data && self.keeps_up(core, node, now)
    }

    /// Makes a learner a voter, if it is ready. A read replica is left to the caller, and so is a
    /// learner that replaces a member, because that member may have to be removed first.
    pub(super) fn promote_learner(&mut self, core: &mut RaftCore, now: Time) {
        let membership = core.membership();
        let learners = membership.iter().filter(|(_, member)| !member.voter);
        let is_ready = |&node: &NodeId| {
            let is_left_to_caller =
                membership.is_read_replica(node) || membership.replacements().contains_key(&node);
            !is_left_to_caller && self.is_ready_to_vote(core, node, now)
        };
        let Some(node) = learners.map(|(node, _)| node).find(is_ready) else { return };

        let voters = core.voters().count();
        let force = false;
        match self.change_membership(core, now, &Change::Promote(node), force) {
            Ok(_) if voters == 1 => log::warn!(
                "a cluster of two nodes tolerates no failure: if one is lost permanently, the \
                 other can't remove it. Add a third node"
            ),
            Ok(_) => {}
            Err(error) => log::debug!("{} can't join yet: {error}", core.name_of(node)),
        }
    }
}
