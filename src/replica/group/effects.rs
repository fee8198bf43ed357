//! The inputs and the effects of a turn, and what a group tells its router during one.

use std::sync::Arc;
use std::time::Duration;

use super::auth::key_file_update::KeyFileUpdate;
use super::auth::key_holders::{KeyReport, Recipient};
use super::capacity::pressure::ProcessMemory;
use super::integrity::acknowledged::{AcknowledgedIndexes, Run};
use super::messages::{Peer, PeerMessage, Probe};
use super::pushes::SharedPush;
use super::requests::account::{Claim, ClientBuffers};
use super::requests::long_calls::Work;
use super::requests::ticket::Ticket;
use super::snapshots::jobs::{SnapshotJob, SnapshotReport};
use super::time::clock_note::ClockNote;
use super::tunnels::Tunnel;
use crate::acl::AuthContext;
use crate::acl::requirepass::SeenPasswords;
use crate::raft::message::{AppendResponse, Message};
use crate::raft::{
    ClusterId, DiskWrite, Entry, EntryId, Fetch, Index, NodeId, ReadId, Time, WriteSeq,
};
use crate::request::client_command::{ClientAnswer, ClientCommand};
use crate::request::client_list::ClientList;
use crate::request::tracking::Note;
use crate::request::{Problem, Reply, Request};
use crate::util::format::Program;

/// The bytes that show that a connection carries large packets. A jumbo frame has about half as many.
pub const ARRIVAL_BYTES: usize = 16 << 10;

/// What a read keeps of its wait outside of the router.
#[derive(Debug, Clone, Copy)]
pub struct WaitedRead {
    /// The read.
    pub ticket: Ticket,
    /// The read index that was requested after the read had arrived.
    pub read_id: ReadId,
    /// The part of its timeout that is over.
    pub waited: Duration,
}

/// An event that the router has to handle, or to pass on to its group.
#[derive(Debug)]
pub enum Input {
    /// A client has sent a request.
    Request {
        /// Identifies the request in its reply. The numbers of one connection increase.
        ticket: Ticket,
        /// The request.
        request: Request,
        /// The client and its commands.
        auth: AuthContext,
    },
    /// A connection waits until this node has applied everything that is committed by now. The
    /// reply has the ticket [`Ticket::CATCH_UP`]. It is an error if no leader has confirmed that in
    /// time.
    CatchUp {
        /// The number of the connection, which becomes the number of the ticket.
        connection: u64,
    },
    /// A connection is closed. Its queued requests are dropped. Those that have started may still
    /// take effect, and the caller ignores their replies.
    ConnectionClosed {
        /// The number of the connection.
        connection: u64,
    },
    /// A client has closed its sending side, so it may read no further reply.
    HungUp {
        /// The number of the connection.
        connection: u64,
    },
    /// The client has taken the replies before this request, which [`Effects::paused`] has named.
    Resume(Ticket),
    /// The pipeline in which a request has failed is over, and this request will begin the next one.
    /// Until then, the router refuses the later writes of that connection.
    LiftFence(Ticket),
    /// The request that follows is a read that has waited outside of the router.
    Waited(WaitedRead),
    /// The blocking command of the connection with this number has to end, if it has one.
    Unblock(u64, crate::types::Unblock),
    /// A transaction has executed this command, which the other nodes have to execute too.
    ClientCommand(Box<ClientCommand>),
    /// The front end answers one of the [`Effects::client_commands`], which this node has asked for.
    ClientAnswer(NodeId, Box<ClientAnswer>),
    /// The connection with this number has news for CLIENT TRACKING.
    Track(u64, Note),
    /// SENTINEL FAILOVER wants the leader as the master, in place of this node.
    Failover(u128),
    /// The connection with this number belongs to a client of Redis Cluster.
    ClusterClient(u64),
    /// The tunnel with this number has an event.
    Tunnel(u64, Box<Tunnel>),
    /// A message has arrived from another node.
    Peer {
        /// The sender. The link has verified it.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A node has connected to this one and announced its version. Its messages follow.
    PeerConnected(NodeId, Program),
    /// The last connection from a node is closed. The node may come back with another version.
    PeerDisconnected(NodeId),
    /// A handshake has shown something about the process instances of a node.
    Run(NodeId, RunEvent),
    /// Messages to this node were lost, because it can't be reached or takes too long.
    LinkLost(NodeId),
    /// The address of this node has refused a connection, so its process has probably exited.
    DialRefused(NodeId),
    /// At least [`ARRIVAL_BYTES`] more have arrived on this node's present connection for entries.
    BytesArrived(NodeId),
    /// The front end has measured the budget for buffers.
    Buffers(ClientBuffers),
    /// The front end holds the memory of the [`Claim`] for this request, until that claim ends.
    Granted(Ticket),
    /// The machine, or the container, has this many bytes of memory free.
    FreeMemory(u64),
    /// The server has measured its own process.
    ProcessMemory(ProcessMemory),
    /// The latest results of the server's checks of links, names, the certificate and an idle disk.
    Checked {
        /// The problems that they have found.
        problems: Vec<Problem>,
        /// The other members with which this node has been connected in both directions.
        linked: Vec<NodeId>,
    },
    /// The named connections of this node have changed, or their list has to be sent again.
    OwnClients(Arc<ClientList>),
    /// The node's history has all states from this time on, in milliseconds since 1970; 0 if it has none.
    HistorySince(u64),
    /// A write is durable, and so are all writes before it.
    Durable {
        /// The number of the write.
        seq: WriteSeq,
        /// The size of the journal since the last snapshot.
        journal_bytes: u64,
        /// The size of all batches since the snapshot that the node started from, with padding.
        written_bytes: u64,
        /// The size of entries for which the disk has space; `u64::MAX` unless it is full.
        room_bytes: u64,
    },
    /// The term and the vote of this write are durable, although entries in it or before it still
    /// wait for disk space.
    VoteDurable(WriteSeq),
    /// The journal was compacted, or its free space has changed.
    JournalChanged {
        /// The size of the journal since the last snapshot.
        journal_bytes: u64,
        /// The size of all batches since the snapshot that the node started from, with padding.
        written_bytes: u64,
        /// The size of entries for which the disk has space; `u64::MAX` unless it is full.
        room_bytes: u64,
    },
    /// The journal has measured its files, and the free space of the disk.
    DiskUsage(Box<DiskUsage>),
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
    /// A node key was stored, here or on another node.
    NodeKey(Box<KeyReport>),
    /// A [`SnapshotJob`] has a result.
    Snapshot(SnapshotReport),
    /// A worker thread has run a job.
    Worked(Work),
    /// The kernel's report on whether the wall clock is synchronised has changed.
    ClockSynchronised(bool),
    /// A shard has begun or ceased to expect another cluster at the address of this empty one.
    /// Meanwhile the node serves no keys, like one that waits to be added as a shard.
    AwaitLink(bool),
    /// The process is asked to stop. A leader first hands over leadership. It refuses writes only
    /// if no other node can take over.
    Stop,
}

/// An event that the router passes on to its group. Each variant comes from the [`Input`] with the
/// same name, which describes it.
#[derive(Debug)]
pub(crate) enum GroupInput {
    ConnectionClosed { connection: u64 },

    // The links to other nodes report these.
    PeerConnected(NodeId, Program),
    PeerDisconnected(NodeId),
    Run(NodeId, RunEvent),
    LinkLost(NodeId),
    DialRefused(NodeId),
    BytesArrived(NodeId),
    Probed { id: u64, found: Result<Peer, String> },
    JoinedCluster(ClusterId),
    NodeKey(Box<KeyReport>),
    AwaitLink(bool),

    // The disk and the workers report these.
    Durable { seq: WriteSeq, journal_bytes: u64, written_bytes: u64, room_bytes: u64 },
    VoteDurable(WriteSeq),
    JournalChanged { journal_bytes: u64, written_bytes: u64, room_bytes: u64 },
    DiskUsage(Box<DiskUsage>),
    Fetched { fetch: Fetch, read: Option<(EntryId, Vec<Entry>)> },
    Snapshot(SnapshotReport),
    Worked(Work),

    // The operating system and the operator cause these.
    FreeMemory(u64),
    ProcessMemory(ProcessMemory),
    ClockSynchronised(bool),
    Stop,
}

/// What a node occupies on its disk, and what is free there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskUsage {
    /// The bytes that may still be written; `None` if the system doesn't tell.
    pub free_bytes: Option<u64>,
    /// The size of the volume; `None` if the system doesn't tell.
    pub volume_bytes: Option<u64>,
    /// The size of the snapshots that are being written or received, or aren't listed yet.
    pub unlisted_bytes: u64,
    /// The size of the history.
    pub history_bytes: u64,
    /// The size of all segments, and of the snapshots that the journal lists.
    pub journal_bytes: u64,
    /// The part of that which is prepared for further entries.
    pub unused_bytes: u64,
    /// The part of that which is kept only for peers.
    pub pinned_bytes: u64,
    /// The part of that which a start needs only if the newest snapshot is damaged.
    pub previous_snapshot_bytes: u64,
    /// The size of all batches so far, as in [`Input::Durable`].
    pub written_bytes: u64,
    /// The size that segments grow to.
    pub segment_bytes: u64,
    /// The last entry of the newest snapshot that the journal lists.
    pub newest_snapshot: Option<EntryId>,
}

/// A command about clients that the front end has to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AskedCommand {
    /// The member that waits for the answers, which may be this node.
    pub asker: NodeId,
    /// The number by which that member knows the command.
    pub number: u64,
    /// The command.
    pub command: ClientCommand,
}

/// What a handshake with another node has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunEvent {
    /// This process instance has connected. The node's further messages come from it alone.
    Connected(Run),
    /// This process instance waits to be admitted or refused. The caller repeats the event while it
    /// does.
    Appeared(Run),
    /// The node refuses this process, because it has admitted another process instance with the
    /// same identity.
    Refuses,
}

/// The inputs that need no turn of their own, because they can't commit an entry or end a request.
/// The caller may keep them for the next turn, which a leader takes within a heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CanWait {
    /// The leader's own disk has synced a write, and no follower is ahead of the commit index.
    pub own_disk: bool,
    /// A follower acknowledges entries that are committed already.
    pub followers: bool,
}

impl CanWait {
    /// Whether this input can wait.
    pub fn covers(self, input: &Input) -> bool {
        match input {
            Input::Durable { room_bytes: u64::MAX, .. } => self.own_disk,
            Input::Peer { message: PeerMessage::Raft { envelope, .. }, .. } if self.followers => {
                matches!(envelope.message, Message::AppendResponse(AppendResponse::Accepted { .. }))
            }
            _ => false,
        }
    }
}

/// What the caller has to do after a turn. The results of writes, fetches, jobs and probes come
/// back as inputs.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages for clients. A connection has to be given them before the replies of this turn.
    pub pushes: Vec<SharedPush>,
    /// The connections of clients that have to be closed.
    pub closed: Vec<u64>,
    /// The requests that wait, with all later ones of their connections, until the client has taken
    /// the earlier replies. The caller answers each with [`Input::Resume`], and should send no more
    /// requests of its connection until it has a reply. It has to note them before the replies.
    pub paused: Vec<Ticket>,
    /// The claims for replies, and their ends. The caller answers a claim with [`Input::Granted`].
    pub claims: Vec<Claim>,
    /// The named connections that other members have reported.
    pub client_lists: Vec<(NodeId, Arc<ClientList>)>,
    /// The commands about clients. The front end answers each with an [`Input::ClientAnswer`].
    pub client_commands: Vec<AskedCommand>,
    /// Replies to clients.
    pub replies: Vec<(Ticket, Reply)>,
    /// Messages to other nodes. Those to the same node are sent in this order. If one can't be
    /// sent, it is dropped and followed by an [`Input::LinkLost`].
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The events for tunnels to other shards, each after the number of its tunnel.
    pub tunnels: Vec<(u64, Tunnel)>,
    /// The addresses of all nodes that this one may have to reach; `None` if they haven't changed.
    pub peer_addresses: Option<Vec<(NodeId, String)>>,
    /// The process instances whose connections have to be closed, before any more of their messages
    /// arrive.
    pub closed_runs: Vec<(NodeId, Run)>,
    /// The leader whose process may have exited. For as long as the turns name it, the caller dials
    /// it with hardly any pause, and reports each [`Input::DialRefused`].
    pub suspect: Option<NodeId>,
    /// Addresses of nodes to ask for their identity.
    pub probes: Vec<Probe>,
    /// The nodes to which this leader hands its node keys. Each visit has to end with a
    /// [`KeyReport::Visited`].
    pub key_visits: Vec<(NodeId, Recipient)>,
    /// The entries after this index were deleted. The journal has to be told that before `write`.
    pub truncated: Option<Index>,
    /// A write to the journal. Writes are done in order.
    pub write: Option<DiskWrite>,
    /// Entries to be read from the journal.
    pub fetch: Vec<Fetch>,
    /// Tasks for the thread that handles snapshot files. They are done in order.
    pub snapshots: Vec<SnapshotJob>,
    /// The jobs of long calls. An entry's job must not wait behind that of a query.
    pub work: Vec<Work>,
    /// The last entry of a snapshot that is now durable. The journal can drop the entries up to
    /// there.
    pub snapshot_taken: Option<EntryId>,
    /// The journal has to keep the entries after this index, even if a snapshot covers them; `None`
    /// if there is no such need.
    pub pinned: Option<Index>,
    /// The last entry of a snapshot whose file was found intact. If it is the newest, the journal has
    /// to delete the older one and the log before this one, because the disk is low on space.
    pub gives_up_previous_snapshot: Option<EntryId>,
    /// Whether the journal must take no disk space in advance, because a snapshot needs it.
    pub spares_disk: bool,
    /// The record of passwords that the node has to store, if it has changed. The next start gets it in
    /// [`Requirepass`](super::Requirepass).
    pub password_record: Option<SeenPasswords>,
    /// The acknowledged indexes that the node has to store, unless its file has them already.
    pub acknowledged_indexes: Option<Box<AcknowledgedIndexes>>,
    /// The note about the clocks that the node has to store for its next start.
    pub clock_note: Option<Box<ClockNote>>,
    /// The wanted content of the key file, if it may have changed.
    pub key_file: Option<Box<KeyFileUpdate>>,
    /// Whether the journal has to measure the disk, because little of it is left.
    pub measures_disk: bool,
    /// When the next turn is due, even without an input.
    pub wake_at: Option<Time>,
    /// The inputs that can wait until then.
    pub can_wait: CanWait,
    /// Whether the process can exit: after [`Input::Stop`], no request is pending any more.
    pub drained: bool,
    /// Whether a committed entry has removed this node from its cluster.
    pub removed: bool,
    /// Whether the server has to return unused memory, and then send an [`Input::ProcessMemory`].
    pub returns_memory: bool,
    /// How long the slowest entry took from its proposal on this node until it was applied in this
    /// turn; `None` if there was none. It is for the metrics.
    pub slowest_commit: Option<Duration>,
    /// The work of applying entries in this turn, in the unit of `Config::applied_bytes_per_turn`.
    /// The simulator lets time pass for it.
    pub applied_bytes: usize,
    /// Why this node doesn't serve clients, if so. It is for the operator.
    pub fault: Option<String>,
}

/// What a group tells its router, in the order in which it happened. Every request has one, so the
/// large and rare ones are boxed.
#[derive(Debug)]
pub enum GroupOutput {
    /// A request has ended. The entry is the last one that was applied then.
    Ended(Ticket, RequestOutcome, EntryId),
    /// A write or a task has had no effect and is for the next leader, because this node has stepped down.
    NotExecuted(Ticket),
    /// This node won't learn the result of a write, whose entry may be committed.
    OutcomeLost(Ticket),
    /// This node doesn't lead any more.
    SteppedDown,
    /// The requests that wait in the router can't be executed, and get this error.
    Unavailable(Reply),
    /// This node can't trust its state, so its reads end with this error too.
    Faulted(Reply),
    /// A removed node was found at this address.
    FormerMember(NodeId, String),
    /// A message for another node.
    Message(NodeId, Box<PeerMessage>),
}

/// The way in which a request has ended.
#[derive(Debug)]
pub enum RequestOutcome {
    /// It has this reply.
    Reply(Reply),
    /// It had no effect, but later requests of its connection may have started.
    Overtaken,
    /// It may have had an effect.
    Unknown,
}
