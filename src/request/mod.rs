//! What clients can ask of a node, and what it answers.
//!
//! All protocols (Redis, HTTP, text, binary) share these types. A codec translates the bytes of its
//! protocol into a [`Request`], the node executes it, and the codec translates the [`Reply`] back.
//! The types know no wire format, log or clock, so a new protocol needs only a new codec.
//!
//! # Reads and writes
//!
//! Commands on keys come in a [`Batch`], which is executed as a whole. Most batches hold one
//! command.
//!
//! - A batch that only reads is answered from memory and adds nothing to the log. Its
//!   [`Consistency`] says whether the answer may be out of date.
//! - A batch with a write becomes one log entry, reads included. MULTI/EXEC uses this. Its
//!   [guards](Guard) are checked when the entry is applied. WATCH uses them.
//!
//! # Where to find what
//!
//! These modules are internal: programs use the types by their names in `request`. Some of the
//! modules are written in `types/base`, because the value types need them too.
//!
//! | module | contents |
//! |---|---|
//! | `command`, `answer` | the commands on keys, and their answers |
//! | `many` | one command on up to a million keys |
//! | `call`, `value` | the commands of the value types, and their replies |
//! | `event` | what applied entries have done, for waiters and subscribers |
//! | `notification`, `tracking` | keyspace notifications; the notes of CLIENT TRACKING |
//! | `client_list` | the named connections that nodes report to each other |
//! | `operation` | INCREX, whose arguments are parsed before they enter the log |
//! | `declaration`, `syntax` | a command's name, keys and categories; parsing its arguments |
//! | `security` | passwords, and the rules that give users their permissions |
//! | `decimal` | exact arithmetic for INCRBYFLOAT and INCREX |
//! | `bytes` | how requests and replies are encoded in the log and between nodes |
//! | `eviction` | the memory limit, and which keys are evicted when it is reached |
//! | `settings` | a change of the cluster's settings |
//! | `shards` | slots, the map of the shards, and the requests about it |
//! | `warnings` | the catalogue of the warnings in a status |
//! | `counts` | the counters and gauges of a node, for INFO and the metrics |
//! | `released` | reads the facts that released versions send only as sentences |
//! | `glob` | the patterns of KEYS and SCAN |
//! | `expected` | keys to load into the CPU caches in advance |
//! | `spare` | the memory of the last read, for the next one |

mod backup;
mod batch;
#[doc(hidden)]
pub mod bytes;
#[doc(hidden)]
pub mod call;
#[doc(hidden)]
pub mod client_command;
#[doc(hidden)]
pub mod client_list;
#[doc(hidden)]
pub mod command;
mod condition;
mod counts;
pub(crate) mod directory;
mod error;
#[doc(hidden)]
pub mod eviction;
#[doc(hidden)]
pub mod expected;
#[doc(hidden)]
pub mod guards;
mod health;
#[doc(hidden)]
pub mod many;
#[doc(hidden)]
pub mod operation;
#[doc(hidden)]
pub mod released;
mod rule;
#[doc(hidden)]
pub mod security;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod shards;
pub(crate) mod spare;
mod status;
#[doc(hidden)]
pub mod tracking;
#[doc(hidden)]
pub mod warnings;

use std::time::Duration;

pub use answer::{Answer, Collection, Encoding, Failure, Item, Ttl};
pub use backup::{BackupChunk, BackupStep};
#[doc(hidden)]
pub use batch::UNPACKED_PARTS;
pub(crate) use batch::USUAL_WATCHED_KEYS;
pub use batch::{Batch, Guard, MAX_PARTS, max_answer_bytes};
pub use call::Call;
pub use command::{Command, Condition, DATABASES, Expiry, Key, Only, Test};
#[doc(hidden)]
pub use counts::Counts;
pub use declaration::{Access, Category, Declaration};
pub use error::ErrorKind;
pub use eviction::{
    EvictionOrder, EvictionPolicy, MemoryChange, MemoryLimit, MemoryValues, SMALLEST_MEMORY_BYTES,
};
pub use expected::Expected;
pub use health::{Availability, Health, Problem, Replica, Severity, spare_voters};
pub use many::{Many, Packer, Verb};
pub use operation::Operation;
pub use security::{Password, Security, SecurityChange};
pub use settings::{ElectionTimeout, SettingsChange};
pub use status::{MemberInfo, RoleName, Status, Upgrade, Version};
pub use value::Value;

pub(crate) use crate::types::base::key;
#[doc(hidden)]
pub use crate::types::base::{
    answer, decimal, declaration, event, glob, notification, syntax, value,
};
pub use crate::types::collection::Kind;
pub use crate::util::format::{Format, Program};

/// Identifies a write of a session, so that a retry of the same write is recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionStamp {
    /// The session's id, from [`Reply::SessionOpened`].
    pub session: u64,
    /// The number of this write in its session, from 1.
    pub sequence: u64,
}

/// Whether a read may return old data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every write that any node acknowledged before the read began.
    #[default]
    Linearizable,
    /// The read sees what this node has applied, without asking the leader. It may miss the latest
    /// writes, but not those that this connection has made or seen on this node.
    Stale,
}

/// A request, which a client can send to any node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Checks that the node is alive. Every node answers it itself, with [`Reply::Pong`].
    Ping,
    /// Executes commands. The reply is [`Reply::Answers`], with one answer for each command.
    Run {
        /// The commands.
        batch: Batch,
        /// Matters only for a batch that doesn't write.
        consistency: Consistency,
        /// Makes a retry of this write safe. Matters only for a batch that writes.
        session: Option<SessionStamp>,
    },
    /// Opens a session. The reply is [`Reply::SessionOpened`].
    OpenSession,
    /// Adds a node to the cluster, or changes the address of a member. The reply is
    /// [`Reply::Done`].
    Join {
        /// The node's name.
        name: String,
        /// The address at which the other nodes reach it. If the host is empty or unspecified
        /// (`0.0.0.0`), it is the host that the request came from.
        peer_address: String,
    },
    /// Removes a member. The reply is [`Reply::Done`].
    Leave {
        /// The member's name, or one of its addresses.
        name: String,
    },
    /// Lists the members of the cluster. The reply is [`Reply::Members`].
    Members,
    /// Transfers leadership. The reply is [`Reply::Done`].
    Transfer {
        /// The name of the new leader, or `None` for the voter with the most complete log.
        to: Option<String>,
    },
    /// Asks for the node's state. Every node answers it itself, with [`Reply::Status`].
    Status,
    /// Waits until all writes of this connection are fsynced on a number of nodes. The answers are
    /// two [`Answer::Integer`]: the number of followers that have fsynced them, and 1 if the leader
    /// has, else 0.
    AwaitDurable {
        /// Number of followers that must have fsynced the writes.
        others: u32,
        /// Whether the leader must have fsynced them too.
        own: bool,
        /// How long to wait, at most half the time that the request has left. After that, the
        /// answers say how many nodes have the writes by then.
        within: Duration,
    },
    /// Asks how recently and how often a key was used on this node. Every node answers it itself,
    /// with two [`Answer::Integer`]: the seconds since the last use, and the frequency on Redis'
    /// logarithmic scale from 0 to 255. If the key is absent, the answer is an empty
    /// [`Answer::Item`]. This request doesn't count as a use.
    Usage(Key),
    /// Asks for the node's version and the cluster format. Every node answers it itself, with
    /// [`Reply::Version`].
    Version,
    /// Raises the cluster format to the newest one, if all members read it. This can't be undone.
    /// The reply is [`Reply::Upgrade`].
    Upgrade {
        /// Only tells whether the upgrade is possible, and changes nothing.
        check: bool,
    },
    /// Logs the connection in. Every node answers it itself, with [`Reply::Done`].
    Login {
        /// The name of the user; empty for `default`.
        user: String,
        /// The password.
        password: Password,
    },
    /// Asks for the state of security. Every node answers it itself, with [`Reply::Security`].
    Security,
    /// Changes users or the security between nodes. The answer is an [`Answer::Integer`]: the
    /// number of users that were deleted.
    Secure(SecurityChange),
    /// Replaces a member with a waiting node. The reply is [`Reply::Done`].
    Replace {
        /// The member's name, or one of its addresses.
        old: String,
        /// The address at which the other nodes reach the new node.
        peer_address: String,
    },
    /// Lets a node bootstrap a cluster without some of the nodes in its `--join` list, for which it
    /// is waiting. The reply is [`Reply::Done`].
    Found {
        /// The addresses in that list whose nodes never held data.
        without: Vec<String>,
    },
    /// Takes a step of a backup. All steps go to one node, on one connection.
    Backup(BackupStep),
    /// Asks the leader whether a node may set its data aside. Only nodes send this. The reply is
    /// [`Reply::Done`].
    Rebuild {
        /// The node's name.
        name: String,
        /// The reason why it asks.
        reason: RebuildReason,
    },
    /// Changes the settings of the cluster. Only CONFIG SET makes this request. The reply is
    /// [`Reply::Done`].
    Configure(SettingsChange),
    /// Asks what is wrong with the members and their links. Every node answers it itself, with
    /// [`Reply::Problems`].
    Problems,
    /// Concerns the shards of the cluster. Only nodes and `cachecli` make this request.
    Shards(Box<shards::Order>),
    /// Makes a read replica a voter. The reply is [`Reply::Done`].
    Promote {
        /// The member's name, or one of its addresses.
        name: String,
    },
    /// Lists the members that are read replicas. Every node answers it itself, with
    /// [`Reply::Members`].
    ReadReplicas,
}

/// The reason why a node wants to set its data aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RebuildReason {
    /// It has `--rebuild`, and takes part under this id meanwhile.
    Unwanted(u128),
    /// It has `--rebuild`, and can't start from its data.
    Unusable,
    /// It has found its data damaged, and no operator has asked for anything.
    Damaged,
}

impl Request {
    /// Roughly how many bytes the request needs in memory.
    pub fn size_bytes(&self) -> usize {
        const FIXED: usize = 128;
        match self {
            Self::Run { batch, .. } => FIXED + batch.size_bytes(),
            Self::Join { name, peer_address } | Self::Replace { old: name, peer_address } => {
                FIXED + name.len() + peer_address.len()
            }
            Self::Found { without } => FIXED + without.iter().map(String::len).sum::<usize>(),
            Self::Leave { name } | Self::Promote { name } | Self::Rebuild { name, .. } => {
                FIXED + name.len()
            }
            Self::Transfer { to } => FIXED + to.as_ref().map_or(0, String::len),
            Self::Usage(key) => FIXED + key.name.len(),
            Self::Login { user, password } => FIXED + user.len() + password.0.len(),
            Self::Secure(change) => FIXED + change.size_bytes(),
            Self::Shards(order) => FIXED + order.size_bytes(),
            Self::Ping
            | Self::Security
            | Self::OpenSession
            | Self::Members
            | Self::ReadReplicas
            | Self::Problems
            | Self::Status
            | Self::Version
            | Self::Upgrade { .. }
            | Self::Backup(_)
            | Self::Configure(_)
            | Self::AwaitDurable { .. } => FIXED,
        }
    }

    /// The name in statistics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Run { batch, .. } => match &batch.commands[..] {
                [command] => command.name(),
                _ => "batch",
            },
            Self::OpenSession => "open_session",
            Self::Join { .. } => "join",
            Self::Leave { .. } => "leave",
            Self::Members | Self::ReadReplicas => "members",
            Self::Promote { .. } => "promote",
            Self::Transfer { .. } => "transfer",
            Self::Status | Self::Problems => "status",
            Self::AwaitDurable { .. } => "await_durable",
            Self::Usage(_) => "usage",
            Self::Version => "version",
            Self::Upgrade { .. } => "upgrade",
            Self::Login { .. } => "auth",
            Self::Security => "security",
            Self::Secure(_) => "secure",
            Self::Replace { .. } => "replace",
            Self::Found { .. } => "found",
            Self::Backup(_) => "backup",
            Self::Rebuild { .. } => "rebuild",
            Self::Configure(_) => "configure",
            Self::Shards(_) => "shards",
        }
    }

    /// The cluster format that the request needs; [`Format::OLDEST`] if every cluster runs it.
    pub fn format(&self) -> Format {
        match self {
            Self::Run { batch, .. } => batch.format(),
            _ => Format::OLDEST,
        }
    }

    /// The call and its timeout, if the request is one blocking command. In a session it doesn't
    /// block, because the session would repeat the first nil.
    #[inline]
    pub(crate) fn blocking_call(&self) -> Option<(&Call, Duration)> {
        let Self::Run { batch, session: None, .. } = self else { return None };
        let [Command::Call(call)] = &batch.commands[..] else { return None };
        Some((call, call.timeout()?))
    }

    /// A request for one command: a linearizable read, or a write without a session.
    pub fn run(command: Command) -> Self {
        let batch = Batch::of(command);
        Self::Run { batch, consistency: Consistency::Linearizable, session: None }
    }
}

/// The message of an [`ErrorKind::Unknown`] that replaces a reply above the size limit.
pub const TOO_LARGE_TO_SEND: &str = "done, but the reply is too large to send";

/// The reply to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// The reply to `Ping`.
    Pong,
    /// The request was executed, and there is nothing to return.
    Done,
    /// The answers to a batch, one for each command.
    Answers(Vec<Answer>),
    /// A guard failed, so no command of the batch was executed.
    GuardFailed,
    /// The reply to `OpenSession`.
    SessionOpened {
        /// The session's id. It is higher than all earlier ones, and below 2^63.
        session: u64,
    },
    /// The reply to `Members` and to `ReadReplicas`.
    Members(Vec<MemberInfo>),
    /// The reply to `Status`.
    Status(Box<Status>),
    /// The request failed. It had no effect, unless the kind is `Unknown`.
    Error(ErrorKind, String),
    /// The reply to `Version`.
    Version(Box<Version>),
    /// The reply to `Upgrade`.
    Upgrade(Upgrade),
    /// The reply to `Security`.
    Security(Box<Security>),
    /// The reply to [`BackupStep::Read`].
    Backup(Box<BackupChunk>),
    /// The reply to `Problems`.
    Problems(Vec<Problem>),
}

impl Reply {
    /// The error for a batch that had no effect, because its answers would exceed this size.
    pub fn too_large_to_answer(limit_bytes: usize) -> Self {
        let limit = format!("the reply would exceed the limit of {limit_bytes} bytes");
        Self::Error(ErrorKind::Invalid, format!("{limit}, not applied: read fewer values at once"))
    }

    /// Roughly how many bytes the reply takes, in memory or encoded.
    pub fn size_bytes(&self) -> usize {
        // An encoded status or list of members has a few kilobytes.
        const OTHERS: usize = 4 << 10;
        match self {
            Self::Answers(answers) => match &answers[..] {
                [only] => only.size_bytes(),
                all => all.iter().map(Answer::size_bytes).sum(),
            },
            Self::Pong | Self::Done | Self::GuardFailed | Self::SessionOpened { .. } => 0,
            Self::Error(_, reason) => reason.len(),
            Self::Backup(chunk) => chunk.bytes.len(),
            Self::Problems(problems) => {
                problems.iter().map(|problem| size_of::<Problem>() + problem.text.len()).sum()
            }
            Self::Members(_)
            | Self::Status(_)
            | Self::Version(_)
            | Self::Upgrade(_)
            | Self::Security(_) => OTHERS,
        }
    }
}
