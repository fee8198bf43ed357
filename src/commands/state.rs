//! The state of a connection.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::{SeedableRng, rngs::SmallRng};

use super::context::node_context::{ClientDescription, NodeContext};
use super::pending_commands::FirstCommands;
use super::reply::shape::ReplyShape;
use super::reply::writer::Dialect;
use super::watched::Watched;
use crate::acl::Calls;
use crate::request::call::pubsub::Topic;
use crate::request::tracking::Mode;
use crate::request::{Answer, Batch, Command, Consistency, Declaration, Key, Reply, Request};
use crate::types::Args;
pub use crate::types::hidden::scripts::REDIS_VERSION;

/// Which replies the client wants, as CLIENT REPLY sets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// All replies.
    On,
    /// No replies.
    Off,
    /// All replies except that to the current command.
    SkipThis,
    /// All replies except those to the current command and to the next one.
    SkipNext,
}

/// The port to which a Redis client has connected. The node plays a different role at each port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Port {
    /// The port of `--listen`, at which every node is a master, and also a sentinel.
    #[default]
    Usual,
    /// The port of `--listen-cluster`, at which the node is one of a Redis Cluster.
    Cluster,
    /// The port of `--listen-sentinel`, at which the node is only a sentinel.
    Sentinel,
}

impl Port {
    /// The mode that INFO and HELLO report.
    pub fn mode(self) -> &'static str {
        match self {
            Self::Usual => "standalone",
            Self::Cluster => "cluster",
            Self::Sentinel => "sentinel",
        }
    }
}

/// A command in a transaction.
pub enum Queued {
    /// The name of the command, and the shape of its reply.
    Planned(&'static str, ReplyShape),
    /// A command about the node, and the number of answers that it uses. It runs after the others.
    AtExec(Box<Args>, usize),
    /// OBJECT IDLETIME or OBJECT FREQ. Its only answer in the batch says whether its key exists.
    Usage(Box<UsageQuery>),
    /// WAIT or WAITAOF, which counts disks after the transaction is applied.
    Wait(Box<DiskQuery>),
}

/// A question about the use of a key. The node answers it before the transaction runs, because the
/// later commands of the transaction must not count.
pub struct UsageQuery {
    pub command: &'static Declaration,
    pub key: Key,
    /// The number of commands before it in the batch.
    pub position: usize,
    pub shape: ReplyShape,
    /// The seconds since the last use.
    pub idle_s: i64,
    /// The frequency, on the logarithmic scale of Redis.
    pub frequency: i64,
}

/// A question about the disks that have the writes of a connection.
pub struct DiskQuery {
    pub name: &'static str,
    /// A [`Request::AwaitDurable`].
    pub request: Request,
    pub shape: ReplyShape,
}

/// The commands since MULTI.
#[derive(Default)]
pub struct Transaction {
    pub commands: Vec<Command>,
    pub queued: Vec<Queued>,
    /// The queued commands, each with its number of `commands`.
    pub calls: Vec<(&'static Declaration, u32)>,
    pub first_commands: FirstCommands,
    /// The size that counts for the limit on a request: the arguments, and a little for each command.
    pub request_bytes: usize,
    /// The memory that the elements of the three lists point to.
    pub heap_bytes: usize,
    /// Number of commands that take long while the reply to EXEC is written.
    pub slow_commands: usize,
    /// Number of channels and patterns that the queued changes of subscriptions name.
    pub topics: usize,
    /// Whether a command was refused, so that EXEC fails.
    pub failed: bool,
    /// The settings before MULTI. They are restored if EXEC fails.
    pub previous_settings: ConnectionSettings,
}

impl Transaction {
    /// The memory that the transaction takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let list_bytes = size_of_val(&self.commands[..])
            + size_of_val(&self.queued[..])
            + size_of_val(&self.calls[..]);
        // A list that grows leaves its smaller blocks to the allocator.
        list_bytes + list_bytes / 2 + self.heap_bytes + self.first_commands.memory_bytes()
    }
}

/// A transaction that is being executed.
pub struct Exec {
    pub queued: Vec<Queued>,
    pub first_commands: FirstCommands,
    /// The connection's new settings, if the transaction changes them.
    pub settings: Option<ConnectionSettings>,
    /// The answers of the state machine, kept while the node's status is requested.
    pub answers: Vec<Answer>,
    /// The error, if the cluster's settings could not be changed as its commands ask.
    pub configure_error: Option<Reply>,
    /// The answers for WAIT and WAITAOF, once they were requested. They are empty if that has failed.
    pub disks: Option<Vec<Answer>>,
}

/// A transaction whose [questions about the use of keys](UsageQuery) are being answered.
pub struct BeforeExec {
    pub batch: Batch,
    /// The commands of which the batch was made.
    pub calls: Calls,
    pub exec: Exec,
    /// The request that is in flight.
    pub stage: UsageStage,
    /// The memory that the transaction takes, in bytes.
    pub memory_bytes: usize,
}

/// The requests that precede such a transaction, in their order.
#[derive(Debug, Clone, Copy)]
pub enum UsageStage {
    /// The read that waits for the connection's earlier commands.
    FirstRead,
    /// The read that waits until this node has applied them.
    SecondRead,
    /// The question at this position among the queued commands.
    Query(usize),
}

impl Exec {
    /// Whether a command needs the node's status.
    pub fn needs_status(&self) -> bool {
        self.queued.iter().any(|queued| matches!(queued, Queued::AtExec(..)))
    }

    /// Whether the disks have yet to be counted for WAIT or WAITAOF.
    pub fn needs_disks(&self) -> bool {
        self.disks.is_none() && self.queued.iter().any(|queued| matches!(queued, Queued::Wait(_)))
    }

    /// The first question about the use of a key from this position on, with its position.
    pub fn usage_query_from(&self, first: usize) -> Option<(usize, &UsageQuery)> {
        (first..).zip(&self.queued[first..]).find_map(|(position, queued)| match queued {
            Queued::Usage(query) => Some((position, &**query)),
            _ => None,
        })
    }
}

/// Settings that a client chooses for its connection. If they change in a transaction, its later
/// commands use the new ones already.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConnectionSettings {
    pub db: u8,
    pub name: Bytes,
    /// Whether the client has sent READONLY.
    pub is_readonly: bool,
    /// It is stale after READONLY, except at the cluster port.
    pub consistency: Consistency,
    /// The switch CLIENT NO-EVICT, which only CLIENT LIST shows.
    pub no_evict: bool,
    /// The switch CLIENT NO-TOUCH, which keeps reads from counting as uses of their keys.
    pub no_touch: bool,
}

/// The state of CLIENT TRACKING while it is on.
#[derive(Default)]
pub struct Tracking {
    pub mode: Mode,
    pub opts_in: bool,
    pub opts_out: bool,
    /// Whether CLIENT CACHING applies to the next command or transaction.
    pub has_opted: bool,
    /// The keys that the queued commands will read.
    pub keys: Vec<Bytes>,
    /// Whether a queued command is a script, which may read further keys.
    pub has_script: bool,
    /// The keys of the XREAD with BLOCK that has no reply yet.
    pub blocked_keys: Vec<Bytes>,
}

/// The state of a connection.
pub struct ClientState {
    /// The number of the connection.
    pub id: u64,
    pub port: Port,
    /// The encoding of the replies, which HELLO changes.
    pub dialect: Dialect,
    pub settings: ConnectionSettings,
    pub reply_mode: ReplyMode,
    pub transaction: Option<Transaction>,
    pub watched: Watched,
    pub tracking: Option<Box<Tracking>>,
    /// The number of reads that were announced for tracking.
    pub tracked_reads: u64,
    pub subscriptions: BTreeSet<Topic>,
    /// The number of subscriptions of each kind.
    pub subscription_counts: [usize; 3],
    /// Whether the connection closes after the current reply, because of QUIT or CLIENT KILL.
    pub is_closing: bool,
    /// Whether SENTINEL has named a master or a stand-in on this connection.
    pub was_told_master: bool,
    /// Name and version of the client's library, from CLIENT SETINFO.
    pub library: [String; 2],
    /// The commands of the last request.
    pub calls: Calls,
    pub rng: SmallRng,
}

impl ClientState {
    pub fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            port: Port::Usual,
            dialect: Dialect::Resp2,
            settings: ConnectionSettings::default(),
            reply_mode: ReplyMode::On,
            transaction: None,
            watched: Watched::default(),
            tracking: None,
            tracked_reads: 0,
            subscriptions: BTreeSet::new(),
            subscription_counts: [0; 3],
            is_closing: false,
            was_told_master: false,
            library: Default::default(),
            calls: Calls::Implied,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Whether the client has connected to the port for Redis Cluster.
    pub fn knows_slots(&self) -> bool {
        self.port == Port::Cluster
    }

    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Whether a transaction has begun that has to see every earlier write, because a watched key was
    /// absent. Such a key has no version, so only the node can notice that it has existed meanwhile.
    pub fn guards_absent_key(&self) -> bool {
        let Some(transaction) = &self.transaction else { return false };
        let is_stale = transaction.previous_settings.consistency == Consistency::Stale;
        !is_stale && self.watched.has_absent_key()
    }

    /// Whether the client expects only messages, as a subscriber does in RESP2.
    pub fn only_listens(&self) -> bool {
        !self.subscriptions.is_empty() && self.dialect == Dialect::Resp2
    }

    /// Whether the client wants the reply to the current command. Has to be called exactly once per
    /// command, because CLIENT REPLY SKIP counts them.
    pub fn wants_reply(&mut self) -> bool {
        let reply_mode = self.reply_mode;
        self.reply_mode = match reply_mode {
            ReplyMode::SkipNext => ReplyMode::SkipThis,
            ReplyMode::SkipThis => ReplyMode::On,
            ReplyMode::On | ReplyMode::Off => reply_mode,
        };
        reply_mode == ReplyMode::On
    }

    /// Tells the node what CLIENT LIST shows of this connection.
    pub fn publish_description(&self, node: &mut dyn NodeContext) {
        let [library, library_version] = self.library.clone();
        let tracking_mode = self.tracking.as_ref().map(|tracking| &tracking.mode);
        node.set_description(ClientDescription {
            name: String::from_utf8_lossy(&self.settings.name).into_owned(),
            library,
            library_version,
            db: self.settings.db,
            resp: if self.dialect.has_resp3_shapes() { 3 } else { 2 },
            queued: self.transaction.as_ref().map(|transaction| transaction.queued.len()),
            queued_bytes: self.transaction.as_ref().map_or(0, Transaction::memory_bytes),
            watched: self.watched.len(),
            redirect: tracking_mode.map(|mode| mode.redirect.unwrap_or(0)),
            broadcasts: tracking_mode.is_some_and(|mode| !mode.prefixes.is_empty()),
            no_evict: self.settings.no_evict,
            no_touch: self.settings.no_touch,
            subscriptions: self.subscription_counts,
        });
    }

    /// Ends the transaction and the watch without executing anything.
    pub fn discard(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            self.settings = transaction.previous_settings;
        }
        self.watched.clear();
    }
}
