//! The messages between nodes.
//!
//! The network may lose, duplicate, delay and reorder messages. Each message has the numbers by
//! which its receiver can recognize that it is stale and ignore it.

use std::time::Duration;

use super::entry::{Entry, EntryId, Index, NodeId, Term};

/// A message with its sender and receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's current term.
    pub term: Term,
    /// The message itself.
    pub message: Message,
}

impl Envelope {
    /// Whether all terms and indexes are ones that a cluster can reach. Without this check, a
    /// number near the end of its range could overflow in the receiver.
    pub fn is_sane(&self) -> bool {
        let larger = |id: EntryId| id.term.0.max(id.index.0);
        let largest = match &self.message {
            Message::PreVote(request) => request.next_term.0.max(larger(request.last)),
            Message::PreVoteResponse(response) => response.next_term.0,
            Message::RequestVote(request) => larger(request.last),
            Message::Append(Append { prev, entries, commit }) => {
                let last = entries.last().map_or(*prev, |entry| entry.id);
                larger(*prev).max(larger(last)).max(commit.0)
            }
            Message::AppendResponse(AppendResponse::Accepted { matched, received }) => {
                matched.0.max(received.0)
            }
            Message::AppendResponse(AppendResponse::Rejected { at, hint }) => {
                at.0.max(larger(*hint))
            }
            Message::Heartbeat(heartbeat) => heartbeat.commit.0,
            Message::HeartbeatResponse(response) => response.received.0.max(response.durable.0),
            Message::ReadIndexResponse(response) => response.index.0,
            Message::VoteResponse(_)
            | Message::ReadIndex(_)
            | Message::TimeoutNow
            | Message::Receiving { .. }
            | Message::Outdated => 0,
        };

        // Terms have the same limit as indexes.
        self.term.is_sane() && Index(largest).is_sane()
    }
}

/// The kinds of messages. Each request is followed by its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender. Neither of them changes its state.
    PreVote(PreVote),
    /// The response to a pre-vote.
    PreVoteResponse(PreVoteResponse),
    /// Asks for a vote. The sender's vote for itself is durable.
    RequestVote(RequestVote),
    /// The response to a vote request. A granted vote is durable.
    VoteResponse(VoteResponse),
    /// Carries entries from the leader. Without entries, it only checks that the follower's log
    /// agrees with the leader's up to `prev`.
    Append(Append),
    /// The response to an append.
    AppendResponse(AppendResponse),
    /// Tells a follower that the leader is alive.
    Heartbeat(Heartbeat),
    /// The response to a heartbeat, sent at once.
    HeartbeatResponse(HeartbeatResponse),
    /// Asks the leader for the index that a follower must apply before it serves its reads.
    ReadIndex(ReadIndex),
    /// The response to a read index request. The leader has confirmed that it still led.
    ReadIndexResponse(ReadIndexResponse),
    /// Asks the receiver to start an election at once. Only its leader sends this.
    TimeoutNow,
    /// Tells the leader of an earlier term that its term is over. The envelope has the new term.
    Outdated,
    /// Tells the leader that its link for entries works, which the follower's log doesn't show while
    /// a large message arrives.
    Receiving {
        /// Whether the follower has dropped entries, and still has no room for them. Also set if it has
        /// only the reserved part of its grant left.
        drops_entries: bool,
    },
}

/// The content of [`Message::PreVote`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreVote {
    /// The term of the planned election: the one after the sender's.
    pub next_term: Term,
    /// The last entry of the sender's log.
    pub last: EntryId,
}

/// The content of [`Message::PreVoteResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreVoteResponse {
    /// The term of the planned election, from the request.
    pub next_term: Term,
    /// Whether the voter would vote for it.
    pub granted: bool,
}

/// The content of [`Message::RequestVote`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestVote {
    /// The last entry of the sender's log.
    pub last: EntryId,
    /// Whether the leader asked for this election. Voters then ignore their promise to that leader.
    pub transfer: bool,
}

/// The content of [`Message::VoteResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteResponse {
    /// Whether the sender votes for the receiver in this term. It can't change its vote.
    pub granted: bool,
}

/// The content of [`Message::Append`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The entry before the first one in `entries`. The follower must have it.
    pub prev: EntryId,
    /// Consecutive entries after `prev`. There may be none.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: Index,
}

/// The content of [`Message::AppendResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendResponse {
    /// The follower's log agrees with the leader's, as far as the append shows.
    Accepted {
        /// The log agrees and is durable up to here.
        matched: Index,
        /// The log agrees up to here, durable or not. This doesn't count for the commit index.
        received: Index,
    },
    /// The follower doesn't have the entry `prev`.
    Rejected {
        /// The index of that `prev`.
        at: Index,
        /// The follower's last entry that can agree with the leader's log: it is before `at`, and
        /// its term is at most that of `prev`.
        hint: EntryId,
    },
}

/// The content of [`Message::Heartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The number of this heartbeat round in the leader's term. Its response confirms that the
    /// sender still led when it sent the heartbeat.
    pub round: u64,
    /// The leader's commit index.
    pub commit: Index,
    /// How long the receiver has to promise not to vote for another node.
    pub promise: Duration,
}

/// The content of [`Message::HeartbeatResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The round of the heartbeat that this responds to.
    pub round: u64,
    /// The log agrees with the leader's and is durable up to here. An accepted append has said the
    /// same, but that response may have been lost.
    pub matched: Index,
    /// The log agrees with the leader's up to here, durable or not.
    pub received: Index,
    /// The log is durable up to here, whether it agrees with the leader's or not.
    pub durable: Index,
    /// Whether the disk has room for clients' writes.
    pub has_room: bool,
    /// Whether the state machine works. If it doesn't, the node still stores entries and votes, but
    /// should not lead.
    pub is_serving: bool,
}

/// The content of [`Message::ReadIndex`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadIndex {
    /// The last read that needs a read index. The response is valid for all earlier ones, too.
    pub id: ReadId,
}

/// The content of [`Message::ReadIndexResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The read from the request.
    pub id: ReadId,
    /// The index that the follower has to apply before it serves the read.
    pub index: Index,
}

/// The number of a read. A process counts its reads up from a random number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

impl ReadId {
    /// No read has this id. A follower that asks for it *watches* commits: for a while, the leader
    /// responds with each new commit index that no append carries.
    pub const WATCH: Self = Self(0);
}
