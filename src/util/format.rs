//! The cluster format: one number that says what nodes may store and send to each other.
//!
//! A cluster runs in [`Format::FLOOR`] or in [`Format::NEWEST`], but data of every format opens. So
//! there are two tables: a [`Feature`] is switched off until a cluster is upgraded, and a [`Stored`]
//! is missing from old data.
//!
//! In `replica/group/members`, `migrate.rs` raises old data to the floor, and `upgrade.rs` raises the
//! number further. `wal/identity.rs` keeps older versions away from newer files.
//!
//! The code asks for a row of these tables with `format.has(…)`:
//!
//! | table | a row is | it stays |
//! |---|---|---|
//! | `Feature` | Something that nodes send or do only above the floor, because the previous release doesn't know it | Until the floor has it. The build then fails until the row and its gates are deleted |
//! | `Stored` | Something that decides how stored data is read, or what a stored entry does | For ever, because logs of every format are applied again |
//!
//! # Changing what is stored or sent
//!
//! **Anything new asks for the cluster format first.** A new command names its format in its spec,
//! as `since`, and a new option of an old call as `options_since`. Older entries may hold that
//! option's arguments, and have failed on them. So the function knows the option only if
//! `Data::format` has its row of `Stored`. Everything else gets a row in one of the two tables.
//! Collect changes and raise `Format::NEWEST` rarely, because each new number is an upgrade for
//! every user.
//!
//! Prefer a decision at the leader to a rule in apply. A limit that the leader checks can change in
//! any release, while a rule in apply stays for ever. Each new row of `Stored` brings its recorded
//! log in `tests/replicas/replay.rs`, and a mutant.
//!
//! # Adding a format
//!
//! Add a format only if the newest is frozen, and is the floor. All changes until the next release
//! share it.
//!
//! 1. In this file, add its constant, point `Format::NEWEST` at it, and name its version in
//!    `readers`.
//! 2. Add the format to `src/docs/internals/formats.md`, and its features to the changelog's list
//!    of what the floor lacks.
//!
//! # Raising the floor
//!
//! A release freezes its new format, which then becomes the floor:
//!
//! 1. Add an archive of its data to `tests/replicas/released.rs`, which says what that holds.
//!    Record what tests need of the old floor now, because only a binary that still runs a format
//!    can write it. The Git history of `tests/sim/recordings.tar.gz` has the simulator's recorder.
//! 2. Point `Format::FLOOR` at the new format. Delete each row of `Feature` that the build then
//!    refuses, with its gates and the fallbacks behind them. A leader of the release may still run
//!    the old floor, so check that it stores nothing new because of what a follower sends.
//! 3. Update the number of the floor's calls in `src/commands/tests.rs`. A test there names each
//!    command whose `since` can go.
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
    /// The format that version 0.9 has added.
    pub const V7: Self = Self(7);
    /// The format that version 0.10 has added.
    pub const V8: Self = Self(8);
    /// The lowest valid format.
    pub const OLDEST: Self = Self::V1;
    /// The lowest format in which a cluster runs: the newest one of the previous release.
    pub const FLOOR: Self = Self::V7;
    /// The highest format that this version reads. New clusters start with it.
    pub const NEWEST: Self = Self::V8;

    /// Whether this format has a feature.
    ///
    /// It matters which format is asked. The *applied* one, `Fsm::format`, is committed, so every
    /// member reads it. The *latest* one in the log may still be replaced, but is known before the
    /// log is applied. [`Program::reads`] says what one node understands, whatever its cluster has.
    #[inline]
    pub fn has(self, feature: impl Gated) -> bool {
        self >= feature.first_format()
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
            Self::V7 => "0.9 or later",
            Self::V8 => "0.10 or later",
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

/// Something that formats have only from a certain one on: a [`Feature`] or a [`Stored`].
pub trait Gated {
    /// The lowest format that has it. It never changes after a release.
    fn first_format(self) -> Format;
}

/// Declares an enum from a table that gives each variant its first format.
macro_rules! table {
    ($(#[$about:meta])+ $table:ident { $($(#[$doc:meta])+ $name:ident = $first:ident,)* }) => {
        $(#[$about])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $table {
            $($(#[$doc])+ $name,)*
        }

        impl Gated for $table {
            #[inline]
            fn first_format(self) -> Format {
                match self {
                    $(Self::$name => Format::$first,)*
                }
            }
        }
    };
}

/// Declares [`Feature`], and fails the build if [`Format::FLOOR`] has one of its rows.
macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $first:ident,)*) => {
        table! {
            /// Something that nodes send or do only above [`Format::FLOOR`], because the previous
            /// release doesn't know it. A new command names its format in its own row instead.
            Feature { $($(#[$doc])+ $name = $first,)* }
        }

        $(const _: () = assert!(
            Format::$first.0 > Format::FLOOR.0,
            concat!("every cluster has ", stringify!($name), " now: delete its row and its gates"),
        );)*
    };
}

features! {}

table! {
    /// Something that decides how stored data is read, or what a stored entry does. Logs of every
    /// format are applied again, so these rows stay for ever. Each rule of applying has a recorded
    /// log in `tests/replicas/replay.rs`.
    Stored {
        // Version 0.2 has added these.
        /// An entry of the log names the format. A new cluster's log has one from the start.
        FormatEntries = V2,
        /// A second identity file names the format, and the first one stops older versions.
        MarkedIdentity = V2,
        /// A snapshot has a place for the [`Secret`] with which the names of keys are hashed.
        HashSecret = V2,
        /// The head of a snapshot may have optional sections, each behind a byte that announces it.
        SnapshotSections = V2,
        /// Members prove a shared key to each other, in an encrypted handshake.
        NodeKey = V2,
        /// The replicated state has users and their passwords.
        Users = V2,
        /// A batch may have more than 10,000 parts, and its reply up to 128 MiB.
        LargeBatches = V2,
        /// The state machine refuses a batch if a bound on its reply exceeds the limit.
        /// [`Stored::ReplyLimitAtLeader`] ends that.
        ReplyLimitOnApply = V2,
        /// A full session drops its large stored replies first, and not its oldest.
        SmallRepliesKept = V2,

        // Version 0.3 has added these.
        /// A further database holds the cluster's own data, such as script sources.
        HiddenDatabase = V3,
        /// Each user has a share of the sessions, so that one can't evict those of all others.
        SessionShares = V3,
        /// A login stays invalid after its user was disabled, even if the user is enabled again.
        EndedLogins = V3,
        /// The blocks of a snapshot are compressed.
        CompressedSnapshots = V3,

        // Version 0.4 has added these.
        /// APPEND and SETRANGE keep a long string in chunks, and change only those that they touch.
        ChunkedStrings = V4,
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
        /// A shard refuses a map that has forgotten moves, and doesn't serve slots whose data it may
        /// lack. It can also pause moves.
        ShardFencing = V4,
        /// Once all other shards are removed, a request may name keys of any slots again.
        LastShardUnsharded = V4,
        /// A shard stores the time at which each piece of a move has arrived.
        MoveArrivals = V4,

        // Version 0.5 has added these.
        /// Only the leader checks a transaction against the limits, and refuses it whole.
        ReplyLimitAtLeader = V5,

        // Version 0.6 has added these.
        /// The versions and the session ids of a new cluster count from the time of its first write.
        SerialBase = V6,

        // Version 0.9 has added these.
        /// Each write that chooses at random has a seed of its own, which follows from its index.
        SeededWrites = V7,
        /// The payload of DUMP has the active times of a stream's consumers.
        ActiveTimesInDump = V7,
        /// XADD knows IDMP and IDMPAUTO.
        IdempotentProducers = V7,
        /// RESTORE keeps a stream's released entries without a consumer, and its settings for producers.
        ReleasedEntriesRestored = V7,
        /// A hash keeps the order of up to 512 fields, and one scan returns all of them.
        LargerSmallHashes = V7,
        /// The entries of a stream refer to lists of field names that the stream stores once.
        SharedFieldNames = V7,
        /// The head of a snapshot has the charge of the keys, and the limit for their weight.
        Charges = V7,

        // Version 0.10 has added these.
        /// The record of a stream has the expiry time of its oldest idempotent id, and any entry removes
        /// expired ids.
        ExpiringIds = V8,
    }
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
