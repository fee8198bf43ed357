//! The replica: Raft, the state machine, and the client requests that are in progress.
//!
//! [`Replica`] takes [`Input`]s and returns [`Effects`]. It uses no sockets, no disks and no
//! clocks, so the server and the simulator run the same code. [`driver::Driver`] runs it in turns:
//! a turn takes all inputs that have arrived, reads the clocks once, and handles the inputs as of
//! that time.
//!
//! ```text
//!  clients --Request--> +---------+ --PeerMessage--> peers
//!          <--Reply---- | Replica | <--PeerMessage--
//!                       +---------+ --DiskWrite----> disk
//!                                   <--Durable------
//! ```
//!
//! # A write
//!
//! A client sends `SET k v` to the leader. The server passes it on as an [`Input::Request`] with a
//! [`Ticket`], which its reply will carry.
//!
//! 1. `dispatch` checks the request, makes sure that there is memory for it (with [`eviction`], if
//!    need be), and proposes it to Raft as an entry of the log. [`pending`] keeps the ticket until
//!    the entry is applied.
//! 2. At the end of the turn, [`replica`](mod@replica) returns the effects: the new entries go to
//!    the followers and to this node's disk.
//! 3. In a later turn, the leader learns that a majority has the entry on disk, and commits it.
//!    `serving` applies it to the state machine and replies to the client.
//!
//! If the client is connected to a follower, [`forward`] sends the request to the leader, and
//! passes the reply on to the client.
//!
//! # A read on a follower
//!
//! Followers serve reads from their own state. `dispatch` hands a `GET k` to [`reads`], where it
//! waits for its read index: the leader tells which entries were committed when the read arrived,
//! and this node has to apply them. So the read sees every write that was acknowledged before. Then
//! `serving` executes it. If the key's TTL has just ended, the read may also have to wait for log
//! time; see [`clock`].
//!
//! A leader with a valid lease needs none of this: [`lease_reads`] replies as soon as the request
//! arrives.
//!
//! # A failover
//!
//! The leader fails. Until the followers have elected a new one, their clients' writes wait in the
//! queue of [`pending`], and linearizable reads in [`reads`]. Then [`replica`](mod@replica) notices
//! the new leader:
//!
//! - The new leader continues log time where the last one left it ([`clock`]).
//! - The followers dispatch their queued requests. They forward reads again that the old leader had
//!   not replied to. A write without a reply may have had an effect, so it is not sent again: its
//!   client is told that the outcome is unknown.
//! - If the old leader was only cut off, the writes of its own clients are still in its log. When
//!   it is back, they are applied if the new leader has them as well. Otherwise other entries
//!   replace them. Either way, clients that still wait are told the outcome.
//!
//! # What a client can rely on
//!
//! - *Order.* The requests of one connection take effect in the order in which they were sent. A
//!   read waits for the write before it. A write doesn't wait for the reads before it: they are
//!   served just before it is applied, at the latest.
//! - *Outcome.* An error says whether the request had no effect, or may have had one. The replica
//!   never repeats a request that may have had an effect. It may repeat one that had none, such as
//!   a write that a node refused because it doesn't lead.
//! - *Deadline.* Each request gets a reply within [`Config::request_timeout`], even without a
//!   majority.
//!
//! # Which file has what
//!
//! | file | content |
//! |---|---|
//! | [`driver`] | turns |
//! | [`replica`](mod@replica) | passes inputs to the other files and collects the effects; changes of the leader |
//! | `dispatch` | what happens to a new request: executed here, forwarded, or queued |
//! | [`pending`] | the queues; writes that wait for their entry, and requests that wait for a leader |
//! | [`reads`] | reads that wait for a read index, an entry or log time |
//! | `serving` | applying entries, serving reads, and ticks, which make keys expire |
//! | [`lease_reads`] | reads that a leader serves at once |
//! | [`forward`] | requests that a follower forwards to the leader |
//! | [`clock`] | log time |
//! | [`await_durable`] | waiting until more disks than a majority have a write |
//! | [`eviction`], [`usage`] | which keys are deleted when memory is full |
//! | [`snapshots`] | taking, sending and receiving snapshots |
//! | [`agreement`] | checking that all replicas have the same state |
//! | [`admin`] | join, leave, transfer and upgrade requests |
//! | `upgrade` | nodes of different versions, and raising the cluster format |
//! | `status` | what a replica tells operators |
//! | `stopping` | handing over leadership before the process ends |
//!
#![doc = include_str!("../docs/design.md")]

pub mod admin;
pub mod agreement;
pub mod await_durable;
pub mod clock;
mod dispatch;
pub mod driver;
pub mod eviction;
pub mod forward;
pub mod lease_reads;
pub mod pending;
pub mod reads;
#[expect(clippy::module_inception, reason = "the replica itself is what the module is named for")]
pub mod replica;
mod serving;
pub mod snapshots;
mod status;
mod stopping;
mod upgrade;
pub mod usage;

use std::time::Duration;

pub use agreement::StateMessage;
pub use clock::Now;
pub use driver::Driver;
pub use lease_reads::ReadPermit;
pub use pending::Ticket;
pub use replica::Replica;
pub use snapshots::{SnapshotJob, SnapshotMessage, SnapshotReport};
pub use status::Counts;

use crate::format::Program;
use crate::raft::{
    ClusterId, DiskWrite, Entry, EntryId, Envelope, Fetch, Index, NodeId, Term, Time, WriteSeq,
};
use crate::request::{MemoryLimit, Reply, Request};
use clock::ClockReading;

/// The settings of a replica.
#[derive(Debug, Clone)]
pub struct Config {
    /// The program that this node runs. Only tests name another than the current one.
    pub program: Program,
    /// The name that users gave this node.
    pub name: String,
    /// The node's cluster; `None` until it has joined one.
    pub cluster: Option<ClusterId>,
    /// How long a request can take before its client gets an error.
    pub request_timeout: Duration,
    /// The smallest size of the journal, counted from the last snapshot, at which a new snapshot is
    /// taken. If the last snapshot was larger, its size counts instead, up to half of what the data
    /// set can take.
    pub snapshot_log_bytes: u64,
    /// About how many keys a piece of a snapshot contains.
    pub snapshot_piece_keys: usize,
    /// The largest number of such pieces that wait to be written.
    pub snapshot_pieces_under_way: usize,
    /// The largest number of requests without a reply. Further requests are refused.
    pub max_pending_requests: usize,
    /// The largest size of writes in the log that are not applied yet, and of the other pending
    /// requests in memory. Further requests are refused.
    pub max_pending_bytes: usize,
    /// The memory limit of the data set, and what happens when it is reached. It applies while this
    /// node leads.
    pub memory: MemoryLimit,
}

impl Config {
    /// The default settings, with this memory limit.
    pub fn new(name: impl Into<String>, memory_limit_bytes: u64) -> Self {
        Self {
            program: Program::current(),
            name: name.into(),
            cluster: None,
            request_timeout: Duration::from_secs(3),
            snapshot_log_bytes: 64 << 20,
            snapshot_piece_keys: 1024,
            snapshot_pieces_under_way: 8,
            max_pending_requests: 200_000,
            max_pending_bytes: 64 << 20,
            memory: MemoryLimit { bytes: memory_limit_bytes, ..MemoryLimit::default() },
        }
    }
}

/// An event that a replica has to handle.
#[derive(Debug)]
pub enum Input {
    /// A client has sent a request.
    Request {
        /// Identifies the request in its reply. The numbers of one connection increase.
        ticket: Ticket,
        /// The request.
        request: Request,
    },
    /// A connection is closed. Its queued requests are dropped. Those that have started may still
    /// take effect, but get no reply.
    ConnectionClosed {
        /// The number of the connection.
        connection: u64,
    },
    /// A message has arrived from another node.
    Peer {
        /// The sender. The link has verified it.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A node has connected to this one and named its program. Its messages follow.
    PeerConnected(NodeId, Program),
    /// The last connection from a node is closed. The node may come back with another program.
    PeerDisconnected(NodeId),
    /// Messages to this node were lost, because it can't be reached or takes too long.
    LinkLost(NodeId),
    /// A write is durable, and so are all writes before it.
    Durable {
        /// The number of the write.
        seq: WriteSeq,
        /// The size of the journal since the last snapshot.
        journal_bytes: u64,
        /// The size of entries for which the disk has space; `u64::MAX` unless it is full.
        room_bytes: u64,
    },
    /// The journal was compacted, or its free space has changed.
    JournalChanged {
        /// The size of the journal since the last snapshot.
        journal_bytes: u64,
        /// The size of entries for which the disk has space; `u64::MAX` unless it is full.
        room_bytes: u64,
    },
    /// Entries were read from the journal.
    Fetched {
        /// The request for them.
        fetch: Fetch,
        /// The id of the entry before them, and the entries; `None` if the journal doesn't have
        /// them any more.
        read: Option<(EntryId, Vec<Entry>)>,
    },
    /// A [`Probe`] has a result.
    Probed {
        /// The id of the probe.
        id: u64,
        /// The node at the address, or why none was found.
        found: Result<Peer, String>,
    },
    /// This node was started to join a cluster, and now belongs to this one.
    JoinedCluster(ClusterId),
    /// A [`SnapshotJob`] has a result.
    Snapshot(SnapshotReport),
    /// The memory limit of the data set has changed.
    MemoryLimit(MemoryLimit),
    /// The process is asked to stop. A leader first hands over leadership. It refuses writes only
    /// if no other node can take over.
    Stop,
}

/// The messages between replicas.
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
    /// A message of a state check.
    State(StateMessage),
    /// A client's request that a follower forwards to the leader. The receiver never forwards it
    /// again.
    Forward(Forward),
    /// The reply to a forwarded request.
    ForwardReply {
        /// The id of the forwarded request.
        id: u64,
        /// The reply of the other node.
        answer: LeaderReply,
    },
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
    /// The program that it runs.
    pub program: Program,
}

/// A question to the node at an address: which node is it?
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// Identifies the probe in its result.
    pub id: u64,
    /// The address for peers, as `host:port`.
    pub address: String,
}

/// What the caller has to do after a turn. The results of writes, fetches, jobs and probes come
/// back as inputs.
#[derive(Debug, Default)]
pub struct Effects {
    /// Replies to clients.
    pub replies: Vec<(Ticket, Reply)>,
    /// Messages to other nodes. Those to the same node are sent in this order. If one can't be
    /// sent, it is dropped and followed by an [`Input::LinkLost`].
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The addresses of all nodes that this one may have to reach; `None` if they haven't changed.
    pub peer_addresses: Option<Vec<(NodeId, String)>>,
    /// Addresses of nodes to ask for their identity.
    pub probes: Vec<Probe>,
    /// A write to the journal. Writes are done in order.
    pub write: Option<DiskWrite>,
    /// Entries to be read from the journal.
    pub fetch: Vec<Fetch>,
    /// Tasks for the thread that handles snapshot files. They are done in order.
    pub snapshots: Vec<SnapshotJob>,
    /// The last entry of a snapshot that is now durable. The journal can drop the entries up to
    /// there.
    pub snapshot_taken: Option<EntryId>,
    /// The journal has to keep the entries after this index, even if a snapshot covers them; `None`
    /// if there is no such need.
    pub pinned: Option<Index>,
    /// When the next turn is due, even without an input.
    pub wake_at: Option<Time>,
    /// Whether the process can end: after [`Input::Stop`], no request is pending any more.
    pub drained: bool,
    /// Whether a committed entry has removed this node from its cluster.
    pub removed: bool,
    /// How long the slowest entry took from its proposal on this node until it was applied in this
    /// turn; `None` if there was none. It is for the metrics.
    pub slowest_commit: Option<Duration>,
    /// Why this node doesn't serve clients, if so. It is for the operator.
    pub fault: Option<String>,
}
