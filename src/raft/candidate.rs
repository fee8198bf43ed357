//! The two steps of an election: pre-candidate and candidate.
//!
//! A pre-candidate asks the voters whether they *would* vote for it. This changes no state, so a
//! node that was cut off, or whose log is out of date, can't disturb the others with a higher
//! term (thesis section 9.6).
//!
//! A candidate votes for itself, and requests other votes only once its own is durable. It doesn't
//! count its own vote before that either, even if it is the only voter.

use std::collections::BTreeMap;

use super::core::RaftCore;
use super::entry::NodeId;
use super::message::{Message, PreVote, RequestVote};
use super::quorum::{VoteOutcome, tally};

/// The state of a node that asks whether it could win an election.
#[derive(Debug, Clone, Default)]
pub struct PreCandidate {
    /// Whether each voter that has responded grants its vote.
    pub(super) votes: BTreeMap<NodeId, bool>,
}

impl PreCandidate {
    /// Sends a pre-vote to all other voters, and counts a yes of its own.
    pub fn campaign(core: &mut RaftCore) -> Self {
        let request = PreVote { next_term: core.term().next(), last: core.log.last() };
        for voter in core.other_voters() {
            core.send(voter, Message::PreVote(request));
        }
        Self { votes: BTreeMap::from([(core.config.id, true)]) }
    }

    /// The result so far, among the voters of this node's configuration.
    pub fn outcome(&self, core: &RaftCore) -> VoteOutcome {
        tally(core.voters().map(|voter| self.votes.get(&voter).copied()))
    }
}

/// The state of a node that asks for votes.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// Whether each voter that has responded grants its vote.
    pub(super) votes: BTreeMap<NodeId, bool>,
    has_requested_votes: bool,
    transfer: bool,
}

impl Candidate {
    /// Creates a candidate that hasn't requested votes yet. `transfer` says that the leader asked
    /// for this election.
    pub fn new(transfer: bool) -> Self {
        Self { votes: BTreeMap::new(), has_requested_votes: false, transfer }
    }

    /// Counts this node's own vote and requests the others, once its own is durable.
    pub fn request_votes_when_durable(&mut self, core: &mut RaftCore) {
        let is_durable = core.durability.has_synced(&core.hard_state);
        if self.has_requested_votes || !is_durable {
            return;
        }

        self.has_requested_votes = true;
        self.votes.insert(core.config.id, true);
        let request = RequestVote { last: core.log.last(), transfer: self.transfer };
        for voter in core.other_voters() {
            core.send(voter, Message::RequestVote(request));
        }
    }

    /// The result so far, among the voters of this node's configuration.
    pub fn outcome(&self, core: &RaftCore) -> VoteOutcome {
        let vote_of = |voter| self.votes.get(&voter).copied();
        tally(core.voters().map(vote_of))
    }

    /// The voters that have granted their vote.
    pub fn supporters(&self) -> impl Iterator<Item = NodeId> {
        self.votes.iter().filter(|&(_, &granted)| granted).map(|(&node, _)| node)
    }
}
