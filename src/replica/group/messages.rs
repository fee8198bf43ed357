//! What nodes tell each other.
//!
//! # Adding a message
//!
//! An older node closes the connection at a message that it doesn't know. So a new message needs a
//! format that isn't frozen. Paths are below `src`, except for those in `tests`.
//!
//! 1. Add a `Feature` of that format to the table in `util/format.rs`.
//! 2. Add a variant to `PeerMessage` in this file.
//! 3. Give it an unused number, and encode and decode it in `replica/peer/frames.rs`, with a limit
//!    on each length. Add it to the diagram in `replica/peer.rs`, and to `replica/peer/tests.rs`.
//! 4. Handle it in `replica/group/group.rs`, or for the router in
//!    `replica/router/forwarding/from_peers.rs`. It may be lost or late.
//! 5. Send it only if the applied format has the feature. Each sender has to ask
//!    `format.has(Feature::…)` itself.
//! 6. List it in `tests/sim/old_version.rs`, so that simulated old nodes refuse it. Test its effect
//!    in `tests/replicas`, and run `make sim upgrades`.

use std::sync::Arc;
use std::time::Duration;

use super::integrity::acknowledged::{Report, Run};
use super::snapshots::jobs::SnapshotMessage;
use super::time::log_clock::{ClockReading, WallReading};
use crate::acl::AuthContext;
use crate::raft::{ClusterId, EntryId, Envelope, Index, NodeId, Term};
use crate::request::client_command::{ClientAnswer, ClientCommand};
use crate::request::client_list::ClientList;
use crate::request::{MemoryValues, Problem, Reply, Request};
use crate::util::format::Program;

/// The messages between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A message of Raft.
    Raft {
        /// The message with its sender, receiver and term.
        envelope: Envelope,
        /// The sender's clocks, with heartbeats, read indexes and granted votes.
        clock: Option<ClockReading>,
    },
    /// A message about a snapshot. These have a link of their own, because they are large.
    Snapshot(SnapshotMessage),
    /// A regular report of the sender about itself.
    Member(MemberReport),
    /// The sender's named connections, in place of those it has sent before.
    Clients(Arc<ClientList>),
    /// A command for the receiver's clients, with the number that its answers repeat.
    ClientCommand(u64, Box<ClientCommand>),
    /// The sender's answer to such a command.
    ClientAnswer(ClientAnswer),
    /// A message of a state check.
    State(StateMessage),
    /// Proves the sender's node keys again, after they have changed. It ends at the link.
    KeyProofs(Vec<[u8; 32]>),
    /// A committed entry has removed the receiver from the cluster.
    Removed,
    /// What the sender knows about the disks and the process instances of the members.
    Report(Box<Report>),
    /// Asks whether the receiving process instance is alive, with a random number.
    RunQuestion(u64),
    /// The answer to that question, with its number.
    RunAnswer(u64),
    /// The hashes of keys that were read on a follower, with their slots and databases, for eviction.
    ReadKeys(Vec<u64>),
    /// A client's request that a follower forwards to the leader. The receiver executes it or
    /// refuses it.
    Forward(Forward),
    /// The reply to a forwarded request.
    ForwardReply {
        /// The id of the forwarded request.
        id: u64,
        /// The reply of the other node.
        answer: LeaderReply,
    },
    /// A connection of the sender has ended, so the leader refuses those of its forwarded requests
    /// that haven't begun.
    Withdrawal {
        /// The number of the connection.
        connection: u64,
    },
    /// Asks the leader what became of forwarded requests.
    Inquiry(Inquiry),
    /// Asks whether the receiver leads, or reaches a leader.
    RelayQuestion,
    /// The answer: the sender reaches this leader, or is the leader.
    RelayOffer {
        /// The leader.
        leader: NodeId,
        /// The term that it leads.
        term: Term,
    },
    /// A message about forwarded requests, which the receiver has to pass on to this node.
    PassOn(NodeId, Box<PeerMessage>),
    /// A message of `PassOn` on its second hop, with the node that it came from.
    PassedOn(NodeId, Box<PeerMessage>),
}

impl PeerMessage {
    /// The message itself, or the one that a relay passes on.
    pub fn content(&self) -> &Self {
        match self {
            Self::PassOn(_, inner) | Self::PassedOn(_, inner) => inner,
            _ => self,
        }
    }

    /// Returns the same message as `content`, for a caller that changes it.
    pub fn content_mut(&mut self) -> &mut Self {
        match self {
            Self::PassOn(_, inner) | Self::PassedOn(_, inner) => inner,
            _ => self,
        }
    }
}

/// A message that the router passes on to its group. Each variant comes from the [`PeerMessage`]
/// with the same name, which describes it.
#[derive(Debug)]
pub(crate) enum GroupMessage {
    Raft { envelope: Envelope, clock: Option<ClockReading> },
    Snapshot(SnapshotMessage),
    Member(MemberReport),
    State(StateMessage),
    Removed,
    Report(Box<Report>),
    RunQuestion(u64),
    RunAnswer(u64),
    ReadKeys(Vec<u64>),
}

/// What a member regularly reports about itself. Each report replaces the last one of its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberReport {
    /// The last index that it has applied.
    Applied(Index),
    /// The problems that it sees.
    Problems(Vec<Problem>),
    /// What it knows as a sentinel.
    Sentinel(SentinelReport),
    /// Its wall clock.
    WallClock(WallReading),
    /// What it tells its leader about memory.
    Memory(MemoryReport),
    /// Identifies the password that it was started with, while it waits for the cluster to take that.
    PasswordTag(u64),
}

/// What a member tells the other members as a sentinel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SentinelReport {
    /// The latest choice that it knows; `None` if it has learnt of none since its start.
    pub choice: Option<MasterChoice>,
    /// Its port that is only a sentinel, or 0.
    pub port: u16,
}

/// A leader's choice of the node that sentinels name as the master. A later choice is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MasterChoice {
    /// The term of that leader.
    pub term: Term,
    /// The number of its earlier choices in that term.
    pub number: u64,
    /// The chosen voter.
    pub master: NodeId,
}

/// The memory flags of a node, and the limits of its machine and its volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryReport {
    /// The flags that the node was started with.
    pub flags: MemoryValues,
    /// The largest data set that its machine can hold, in bytes.
    pub machine_bytes: u64,
    /// The largest weight that its volume holds, or 0 while that is unknown.
    pub volume_bytes: u64,
}

/// The reply to a forwarded request, and what the leader had applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderReply {
    /// The reply for the client.
    pub reply: Reply,
    /// The last entry that the leader had applied when it replied. Later reads of the client on the
    /// follower wait for this entry, so that they see the client's own writes.
    pub applied: EntryId,
}

/// A forwarded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward {
    /// Identifies the request in its reply.
    pub id: u64,
    /// The term in which the sender knows the receiver as the leader. If the receiver doesn't lead
    /// in this term, it refuses the request, which then has no effect.
    pub term: Term,
    /// How long the client still waits for the reply.
    pub timeout: Duration,
    /// The client's connection to the sender. The requests of one connection are executed in order.
    pub connection: u64,
    /// The request itself.
    pub request: Request,
    /// The client and its commands.
    pub auth: AuthContext,
    /// The process instance of the sender. The entry of a write has to name it.
    pub run: Run,
    /// Requests up to this id are not executed any more, and their replies are not asked for. It is
    /// below the first request that still waits, unless the deadline of a later write has passed.
    pub ended_id: u64,
    /// The id of the connection's last write, if that has no reply yet. The request must not take
    /// effect if that write was lost or has failed.
    pub follows: Option<u64>,
}

/// The question for the outcome of requests that a broken link may have lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inquiry {
    /// The term in which the requests were sent.
    pub term: Term,
    /// The process instance of the sender.
    pub run: Run,
    /// Whether the sender's path has broken. Otherwise the replies may only be slow.
    pub was_cut_off: bool,
    /// The ids of the requests, in ascending order. A request up to the last of them that hasn't
    /// arrived by now is never executed.
    pub ids: Vec<u64>,
}

/// What a node at an address has told about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The id of the node.
    pub node: NodeId,
    /// The cluster that it belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// The name that users gave it.
    pub name: String,
    /// The address for clients.
    pub client_address: String,
    /// Whether it was started with `--rebuild`, to replace a lost node with the same name.
    pub rebuild: bool,
    /// Whether it knows from a committed entry that it was a member.
    pub member: bool,
    /// Whether it asks to join as a read replica. A hello doesn't say that, only a welcome.
    pub read_replica: bool,
    /// The version that it runs.
    pub program: Program,
    /// Its present process instance.
    pub run: Run,
    /// The largest data set that its machine can hold, in bytes; `None` from an offline command.
    pub machine_limit_bytes: Option<u64>,
}

/// A question to the node at an address: which node is it?
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// Identifies the probe in its result.
    pub id: u64,
    /// The address for peers, as `host:port`.
    pub address: String,
    /// The name of the node that an administrator adds; empty if any will do. The server may ask
    /// that node to leave an unused cluster of its own. `None` for all other probes.
    pub invites: Option<String>,
}

/// The messages of a state check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateMessage {
    /// The leader asks for the hash of the receiver's state.
    Ask {
        /// The index of the state.
        index: Index,
    },
    /// A member answers.
    Answer {
        /// The index from the question.
        index: Index,
        /// The hash; `None` if the member doesn't know it any more, or doesn't trust its state.
        hash: Option<u64>,
    },
    /// The leader tells a member what the majority has.
    Verdict {
        /// The index from the question.
        index: Index,
        /// The hash of a majority; `None` if no majority agrees.
        hash: Option<u64>,
    },
}
