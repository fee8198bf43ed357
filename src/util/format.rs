//! The cluster format: one number that says what nodes may store and send to each other.
//!
//! This module has the values that all layers share, and the table of each format's [`Feature`]s.
//! `replica/group/members/upgrade.rs` raises the number, and `wal/identity.rs` keeps older versions away
//! from newer files.
//!
//! Besides its features, a shard in format 4 stores `notify-all-shards`, and its nodes ask the
//! other shards for their named connections. In format 5, shards tell each other their read
//! replicas in their probes.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/internals/formats.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/upgrade.md"))]

use std::fmt;

use bytes::BufMut;

use crate::util::encoding::{Malformed, Reader, put_bytes};

/// The version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Whether this binary checks debug assertions. Those of `cargo build` and `cargo test` do. They are
/// also hardly optimized, and so several times slower than a release.
pub const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);

/// What a debug build says about itself, behind the name of the program.
pub const DEBUG_BUILD_WARNING: &str = "is a debug build, which is several times slower than a \
    release; for speed, use `make cluster` or `cargo build --release`";

/// The version with its commit and the date of that commit, as `--version` prints it.
pub const LONG_VERSION: &str = if IS_DEBUG_BUILD {
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("RAFTCACHE_SOURCE"), ") debug build")
} else {
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("RAFTCACHE_SOURCE"), ")")
};

/// The maximum length of a version that another node reports.
const VERSION_LIMIT_BYTES: usize = 64;

/// A cluster format. Each one includes all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

impl Format {
    /// The format of version 0.1, and of every cluster whose log names no other.
    pub const V1: Self = Self(1);
    /// The format that version 0.2 has added.
    pub const V2: Self = Self(2);
    /// The format that version 0.3 has added.
    pub const V3: Self = Self(3);
    /// The format that version 0.4 has added.
    pub const V4: Self = Self(4);
    /// The format that version 0.5 has added.
    pub const V5: Self = Self(5);
    /// The format that version 0.6 has added.
    pub const V6: Self = Self(6);
    /// The lowest valid format.
    pub const OLDEST: Self = Self::V1;
    /// The lowest format in which a cluster runs.
    pub const FLOOR: Self = Self::V6;
    /// The highest format that this version reads. New clusters start with it.
    pub const NEWEST: Self = Self::V6;

    /// Whether this format has a feature.
    ///
    /// It matters which format is asked. The *applied* one, `Fsm::format`, is committed, so every
    /// member reads it. The *latest* one in the log may still be replaced, but is known before the
    /// log is applied. [`Program::reads`] says what one node understands, whatever its cluster has.
    #[inline]
    pub const fn has(self, feature: Feature) -> bool {
        self.0 >= feature.first_format().0
    }

    /// Names the versions that read this format, for messages.
    pub fn readers(self) -> &'static str {
        match self {
            Self::V1 => "0.1 or later",
            Self::V2 => "0.2 or later",
            Self::V3 => "0.3 or later",
            Self::V4 => "0.4 or later",
            Self::V5 => "0.5 or later",
            Self::V6 => "0.6 or later",
            _ => "a later version",
        }
    }

    /// Reads the format of stored data, which has to be one that this version knows.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let format = Self(reader.u8()?);
        let is_known = (Self::OLDEST..=Self::NEWEST).contains(&format);
        if is_known { Ok(format) } else { Err(Malformed("unknown cluster format")) }
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "format {}", self.0)
    }
}

/// Declares [`Feature`] from a table that gives each variant its first format.
macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $first:ident,)+) => {
        /// Something that nodes store, send or do only from a certain format on.
        ///
        /// Code asks for it with [`Format::has`], so that each test of the format says why it is
        /// there. The commands that a format has added name it in their rows instead.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        impl Feature {
            /// The lowest format that has this feature. It never changes after a release.
            #[inline]
            pub const fn first_format(self) -> Format {
                match self {
                    $(Self::$name => Format::$first,)+
                }
            }
        }
    };
}

features! {
    // Version 0.2 has added these.
    /// An entry of the log names the format. A new cluster's log has one from the start.
    FormatEntries = V2,
    /// A second identity file names the format, and the first one stops older versions.
    MarkedIdentity = V2,
    /// A snapshot has a place for the [`Secret`] with which the names of keys are hashed.
    HashSecret = V2,
    /// The head of a snapshot may have optional sections, each behind a byte that announces it.
    SnapshotSections = V2,
    /// A handshake names the node's version, its process instance and its machine's memory limit.
    VersionInHandshake = V2,
    /// Members prove a shared key to each other, in an encrypted handshake.
    NodeKey = V2,
    /// The replicated state has users and their passwords.
    Users = V2,
    /// A forwarded request names the login of its client, and the process that has forwarded it.
    ForwardedLogins = V2,
    /// One command can have a list of keys.
    KeyLists = V2,
    /// Several empty nodes bootstrap one cluster together.
    JointBootstrap = V2,
    /// A leader asks a node of an unused cluster to join. Without this, a probe counts as that
    /// request.
    Invitations = V2,
    /// The leader checks the other disks before it lets a node set its data aside.
    RebuildApproval = V2,
    /// A new node takes a member's place only after it has caught up.
    Replacement = V2,
    /// The membership records removed nodes, and members tell such a node that it was removed.
    RecordedRemovals = V2,
    /// Members report the indexes that each has acknowledged, to notice a disk that was rolled
    /// back.
    RollbackCheck = V2,
    /// Members refuse a second process with the identity of a member.
    CloneCheck = V2,
    /// The memory limit, the eviction policy and the election timeout are replicated.
    ClusterSettings = V2,
    /// Followers tell the leader which keys they have read, so that it evicts others first.
    FollowerReadHints = V2,
    /// The replicated state has the offset between log time and the voters' wall clocks.
    ClockOffset = V2,
    /// A new leader appends no request before it has applied an entry of its own term.
    WritesAwaitNewTerm = V2,
    /// A follower that has lost its link to the leader forwards requests through another follower.
    Relays = V2,
    /// A batch may have more than 10,000 parts, and its reply up to 128 MiB.
    LargeBatches = V2,
    /// The state machine refuses a batch if a bound on its reply exceeds the limit.
    /// [`Feature::ReplyLimitAtLeader`] ends that.
    ReplyLimitOnApply = V2,
    /// A full session drops its large stored replies first, and not its oldest.
    SmallRepliesKept = V2,

    // Version 0.3 has added these.
    /// Keys hold hashes, lists and the other collections, and not only strings.
    ValueTypes = V3,
    /// A further database holds the cluster's own data, such as script sources.
    HiddenDatabase = V3,
    /// Scripts and functions run in Lua.
    Lua = V3,
    /// Messages and invalidations follow from applied entries, so followers watch for commits.
    PubSub = V3,
    /// `notify-keyspace-events` is replicated, and has an effect.
    KeyspaceNotifications = V3,
    /// Clusters can be shards of one key space, and serve clients of Redis Cluster.
    Shards = V3,
    /// Small writes that follow each other in a pipeline share an entry.
    Bundles = V3,
    /// Each user has a share of the sessions, so that one can't evict those of all others.
    SessionShares = V3,
    /// A login stays invalid after its user was disabled, even if the user is enabled again.
    EndedLogins = V3,
    /// The blocks of a snapshot are compressed.
    CompressedSnapshots = V3,
    /// A node can tell the others of its `--join` list that it waits with restored data.
    RestoredStage = V3,
    /// Members report their problems to each other, and to `cachecli can-stop`.
    ProblemReports = V3,
    /// A member whose state differs from that of the others reports itself as silent.
    DivergenceReports = V3,

    // Version 0.4 has added these.
    /// Members tell each other the last index that they have applied.
    AppliedReports = V4,
    /// The leader tells a follower that a forwarded write is committed and its reply will follow.
    CommitNotices = V4,
    /// A node repeats a forwarded blocking command that the leader has answered with BUSY.
    BlockedCallsRepeated = V4,
    /// Members tell each other their named connections, for CLIENT LIST.
    ClientLists = V4,
    /// The entry of a script has a seed for its random choices.
    ScriptSeeds = V4,
    /// Using a stored script source keeps it from being evicted.
    ScriptRenewal = V4,
    /// APPEND and SETRANGE keep a long string in chunks, and change only those that they touch.
    ChunkedStrings = V4,
    /// A command can read a part of a string, or only its type and length.
    PartialReads = V4,
    /// The entry of a script holds many deleted keys in one command.
    PackedDeletes = V4,
    /// A difference of sets unites the small ones first, and counts its work accordingly.
    UnitedDifference = V4,
    /// Unions and intersections of sorted sets have the option `AGGREGATE COUNT`.
    AggregateCount = V4,
    /// BITOP has the operators `DIFF`, `DIFF1`, `ANDOR` and `ONE`.
    BitopOperators = V4,
    /// XADD and XTRIM have the options `KEEPREF`, `DELREF` and `ACKED`.
    StreamDeletePolicies = V4,
    /// XCLAIM has the option `KEEPREF`.
    ClaimKeepsDeleted = V4,
    /// XREADGROUP has the option `CLAIM`.
    ReadGroupClaims = V4,
    /// An import that follows its source counts the writes of other clients, or has them refused.
    ImportGuard = V4,
    /// The time of the last backup is replicated.
    BackupTime = V4,
    /// A node can keep a history of its data, and INFO says how far that reaches.
    History = V4,
    /// Shards probe each other with a short survey, which needs no read index.
    ShardProbes = V4,
    /// A shard refuses a map that has forgotten moves, and doesn't serve slots whose data it may
    /// lack. It can also pause moves.
    ShardFencing = V4,
    /// A shard signs its refusal of another one that its map lacks.
    ShardDismissals = V4,
    /// Once all other shards are removed, a request may name keys of any slots again.
    LastShardUnsharded = V4,
    /// A shard stores the time at which each piece of a move has arrived.
    MoveArrivals = V4,
    /// The two ends of a tunnel tell each other their formats, and can pause a pipeline.
    TunnelControl = V4,
    /// A shard stores the replies to writes from tunnels, so that a node can repeat them safely.
    TunnelRetries = V4,

    // Version 0.5 has added these.
    /// Only the leader checks a transaction against the limits, and refuses it whole.
    ReplyLimitAtLeader = V5,
    /// A forwarded request's timeout leaves out the time behind earlier requests of its connection,
    /// on the leader as on the follower.
    PipelineTimeouts = V5,
    /// A follower names the keys that were read there by their places in the hash table.
    ReadHintsWithSlots = V5,
    /// The entry of a bundle differs from that of a transaction, so a rewind can stop within it.
    MarkedBundles = V5,
    /// The leader chooses the master that all sentinels name, and members tell each other their
    /// sentinel ports.
    SentinelReports = V5,
    /// A member can be a read replica, which stays a learner until an operator promotes it.
    ReadReplicas = V5,

    // Version 0.6 has added these.
    /// The versions and the session ids of a new cluster count from the time of its first write.
    SerialBase = V6,
    /// A script from another shard has a write id, and its entry stores its reply under that id.
    ScriptWriteIds = V6,
    /// A write from another shard that has its own session names a deduplication table too, whose
    /// seal stops it.
    SealableSessions = V6,
    /// A node withdraws the forwarded requests of a connection that has ended.
    Withdrawals = V6,
    /// Followers report that bytes arrive, and a leader whose entries don't arrive steps down.
    DeliveryReports = V6,
    /// A shard tells the others which of its members serve.
    MemberStates = V6,
    /// A transaction lists keys in steps, as a script does, so its entry needs no scan.
    KeysAsInScripts = V6,
    /// A request for another node says whether its client has turned CLIENT NO-TOUCH on.
    ForwardedNoTouch = V6,
    /// The permission for EVAL, EVALSHA or FCALL covers the read-only call that a node makes of it.
    ScriptsAsReads = V6,
}

/// The binary that a node runs: its version, and the formats that it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// The version, such as `0.2.0`. It is only shown to people.
    pub version: String,
    /// The highest format that this version reads.
    pub reads: Format,
}

impl Program {
    /// The version of this binary.
    pub fn current() -> Self {
        Self { version: VERSION.to_owned(), reads: Format::NEWEST }
    }

    /// The first release. It is the only one that doesn't report its version.
    pub fn first() -> Self {
        Self { version: "0.1.0".to_owned(), reads: Format::V1 }
    }

    /// Tells the operator what to do with the node `name` if this version doesn't read a format.
    pub fn explain_too_old(&self, name: &str, format: Format) -> Option<String> {
        if self.reads >= format {
            return None;
        }

        let version = &self.version;
        let readers = format.readers();
        Some(format!("{name} runs {version}, which can't read {format}: start it with {readers}"))
    }

    /// Appends `reads u8 | length u32 | version …`.
    pub fn encode(&self, buffer: &mut impl BufMut) {
        buffer.put_u8(self.reads.0);
        put_bytes(buffer, self.version.as_bytes());
    }

    /// Reads what [`Program::encode`] wrote. The version is safe to print in a log or a table.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let reads = Format(reader.u8()?);
        let version = reader.string()?;

        let is_printable = version.bytes().all(|byte| byte.is_ascii_graphic());
        if reads < Format::OLDEST || version.len() > VERSION_LIMIT_BYTES || !is_printable {
            return Err(Malformed("invalid version of a node"));
        }
        Ok(Self { version, reads })
    }
}

/// A random number that only the nodes of a cluster know. It is generated when the cluster is
/// bootstrapped, and is the key for hashing the names of keys. Clusters that began with format 1
/// have none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub u128);

impl Secret {
    /// Appends `0`, or `1 | secret u128`.
    pub fn encode(secret: Option<Self>, buffer: &mut Vec<u8>) {
        buffer.put_u8(secret.is_some().into());
        if let Some(Self(secret)) = secret {
            buffer.put_u128_le(secret);
        }
    }

    /// Reads what [`Secret::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Option<Self>, Malformed> {
        let is_present = reader.bool()?;
        if is_present { Ok(Some(Self(reader.u128()?))) } else { Ok(None) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}
