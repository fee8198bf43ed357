//! The protocol between nodes, byte by byte.
//!
//! A connection carries frames in one direction: from the node that opened it to the one that
//! accepted it. It begins with a [`Hello`], which says who connects and to which node. The answer
//! is a [`Welcome`], which can be a refusal. A hello without an addressee is a probe, which only
//! asks what node is at this address.
//!
//! ```text
//!  0          8         10        12        16
//!  ├──────────┼─────────┼─────────┼─────────┼──────── body ───────
//!  │"RAFTPEER"│ version │ length  │ crc     │ …
//!  │"RAFTHERE"│ u16     │ u16     │ u32     │
//!  ├──────────┴─────────┴─────────┴─────────┴─────────────────────
//!
//!  hello      class u8 | options u8 | cluster u128 | node u128 | to u128
//!             | name | client address | peer address
//!             class: 0 urgent  1 entries  2 snapshot
//!  welcome    0 | options u8 | cluster u128 | node u128 | name | client address
//!             both end with: highest format it reads u8 | version of the binary
//!             | instance u64 | limit of the machine: 0, or 1 and bytes u64
//!  refused    1 foreign cluster, theirs u128    3 unknown version
//!             2 wrong addressee, theirs u128    4 too many connections
//!             7 another instance answers        5 the hello names no cluster
//!             8 no verdict on the instance yet
//!  challenge  6 | X25519 key, 32 bytes
//!  options    1 has a cluster   2 rebuild   4 has an addressee (ids that are absent are 0)
//!             8 a committed entry has made the node a member
//!             16 it joins as a read replica (only in a welcome)
//! ```
//!
//! The first 16 bytes are the same in every version. A hello and a welcome have version 2, and a
//! refusal and a challenge have version 1. Later cluster formats keep this handshake and only name a
//! higher number in it. A node that doesn't read the [floor](crate::util::format::Format::FLOOR) is
//! refused.
//!
//! A hello is first answered with a challenge. The nodes then prove knowledge of the
//! node key in encrypted [`Step`]s, which `peer/channel.rs` lists, and one of these has the
//! welcome. Nodes with certificates do all of this inside TLS. Other nodes *seal* the connection
//! before the welcome: they begin TLS with keys that follow from the challenge and its response.
//!
//! After a welcome, only frames follow:
//!
//! ```text
//!  0         4         8     9
//!  ├─────────┼─────────┼─────┼──── length - 1 bytes ────
//!  │ length  │ crc     │kind │ payload …
//!  │ u32     │ u32     │ u8  │
//!  ├─────────┴─────────┴─────┴──────────────────────────
//!
//!  kind   1–13  Raft: term u64 | clock | …
//!         1 pre-vote            next u64, last id
//!         2 pre-vote response   next u64, granted u8
//!         3 request vote        last id, transfer u8
//!         4 vote response       granted u8
//!         5 append              prev id, commit u64, entries u32, entry …
//!         6 append response     0, matched u64, received u64 | 1, at u64, hint id
//!         7 heartbeat           round u64, commit u64, promise in µs u64
//!         8 heartbeat response  round u64, matched u64, received u64, durable u64,
//!                               has room u8, is serving u8
//!         9 read index          id u64
//!        10 read index response id u64, index u64
//!        11 timeout now        12 outdated
//!        13 receiving           drops entries u8
//!        30 withdraw            connection u64
//!        31 inquiry             term u64, instance u64, was cut off u8,
//!                               count u32, ascending id u64 …
//!        33 reply to 34 or 58   id u64, applied id, reply
//!        34 forward             id u64, term u64, timeout in µs u64, connection u64, request,
//!                               user u64, fingerprint of the password u64, calls,
//!                               instance u64, ended id u64
//!        35 password tag        tag u64
//!        36 key proofs          count u32, 32 bytes … (only after a challenge)
//!        37 you were removed
//!        38 relay question
//!        39 answer to 38        leader u128, term u64
//!        40 wall clock          offset in ms i64, is untrusted u8
//!        41 report              term u64, leads u8, wants reply u8, acknowledged,
//!                               count u32, witness u128 …, last id, count u32, voter u128 …,
//!                               count u32, (node u128, instance u64) …, count u32, silent u128 …
//!        42 instance question   number u64
//!        43 answer to 42        number u64
//!        44 keys that were read count u32, hash u64 …
//!        45 memory              --max-memory-bytes: 0 | 1, bytes u64; policy u8,
//!                               limit of the machine u64
//!        46 pass on             addressee u128, then kind and payload of 30 to 34, or 58
//!        47 passed on           sender u128, then the same
//!        48 snapshot offer      last id, size u64
//!        49 snapshot request    last id, offset u64
//!        50 snapshot chunk      last id, offset u64, length u32, bytes …
//!        51 snapshot needed     since u64
//!        52 problems            count u32, (severity u8, node u128, peer u128, text) …
//!        53 applied             index u64
//!        54 clients             valid for ms u32, count u32, (id u64, is subscriber u8, line) …
//!        55 sentinel            port u32, then 0 | 1, term u64, number u64, master u128
//!        56 client command      number u64, then 0 kill, filter | 1 unblock, id u64, as error u8
//!                               | 2 pause, ms u64, writes only u8 | 3 unpause
//!        57 answer to 56        number u64, parts u32, count u64, is found u8
//!        58 chained forward     as 34, then id of the write that it follows u64
//!        59 memory with volume  as 45, then weight that the volume holds u64
//!        64 ask for state hash  index u64, 0
//!        65 state hash          index u64, 0 | 1, hash u64
//!        66 hash of majority    index u64, 0 | 1, hash u64
//!  calls  0 implied | 1, name | 2, count u32, (name, commands u32) … | 3 exempt
//!         | 4, deduplication table u64, then 5 or one of 0 to 3
//!         | 5 no touch, then one of 0 to 3
//!  acknowledged  is lost u8, count u32, (node u128, id, instance u64) …
//!  clock  0 | 1, wall ms u64 | 2, estimate ms u64, wall ms u64
//!  id     term u64 | index u64
//! ```
//!
//! `instance` identifies a process instance of a node, and `acknowledged` holds the acknowledged
//! indexes that the sender knows.
//!
//! Entries are encoded as in the write-ahead log ([`Entry`](crate::raft::Entry)), requests and
//! replies as in [`request::bytes`](crate::request::bytes). The checksum covers kind and payload.
//! It also depends on the cluster, the sender, the addressee and the Raft group of the connection
//! ([`Endpoints`]), though no frame carries them. So a frame that reaches another connection by
//! mistake is refused.
//!
//! All input is untrusted. Lengths and checksums are checked before anything is decoded, and counts
//! against the bytes that are there. Terms and indexes must be below 2^62, so that arithmetic on
//! them can't overflow. An error closes the connection and has no other effect.

mod channel;
mod frames;
mod fuzz;
mod handshake;
mod join_state;
mod large_frames;
mod numbers;
#[cfg(test)]
mod tests;
mod tunnel;

pub use channel::{Binding, Channel, Intent, Proof, Side, Step};
pub use frames::{Endpoints, FRAME_HEAD_BYTES, FrameDecoder, decode_frame, encode_frame};
pub use handshake::{Hello, Refusal, Welcome};
pub use join_state::{JoinStage, JoinState};
pub use large_frames::{LARGE_FRAME_BYTES, LargeFrame};
pub use tunnel::{decode_tunnel, encode_tunnel};

use crate::raft::Message;
use crate::replica::group::{MemberReport, PeerMessage};
use crate::util::encoding::Malformed;

/// The version of the handshake.
pub const VERSION: u16 = 2;

/// A joining node sends this line to a port for clients. The answer is the same line, and then the
/// address for nodes.
pub const JOIN_QUESTION: &str = "RAFTJOIN\n";

/// The answer of the port for nodes to every other protocol. HTTP gets its text in a response.
pub const NOT_FOR_CLIENTS: &str = "-ERR this is not the port for clients\r\n";

/// The purpose of a connection. A node has one for each purpose to every other node, so that urgent
/// messages never wait behind large ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkClass {
    /// For heartbeats, votes, acknowledgements, read indexes and state hashes.
    Urgent,
    /// For entries and forwarded requests.
    Entries,
    /// For snapshots.
    Snapshot,
}

impl LinkClass {
    /// The connection on which a message is sent.
    pub fn of(message: &PeerMessage) -> Self {
        match message {
            PeerMessage::Raft { envelope, .. } => match envelope.message {
                Message::Append(_) => Self::Entries,
                _ => Self::Urgent,
            },
            PeerMessage::Forward(_)
            | PeerMessage::ForwardReply { .. }
            | PeerMessage::Withdrawal { .. }
            | PeerMessage::Inquiry(_)
            | PeerMessage::PassOn(..)
            | PeerMessage::PassedOn(..)
            | PeerMessage::Clients(_)
            | PeerMessage::ReadKeys(_) => Self::Entries,
            PeerMessage::Member(MemberReport::WallClock(_) | MemberReport::Memory(_)) => {
                Self::Urgent
            }
            PeerMessage::Snapshot(_) => Self::Snapshot,
            PeerMessage::State(_)
            | PeerMessage::Member(_)
            | PeerMessage::KeyProofs(_)
            | PeerMessage::Report(_)
            | PeerMessage::ClientCommand(..)
            | PeerMessage::ClientAnswer(_)
            | PeerMessage::RunQuestion(_)
            | PeerMessage::RunAnswer(_)
            | PeerMessage::RelayQuestion
            | PeerMessage::RelayOffer { .. }
            | PeerMessage::Removed => Self::Urgent,
        }
    }
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The first bytes aren't those of a node.
    #[error("the other side is not a node; nodes connect to --peer-listen, clients to --listen")]
    NotAPeer,
    /// The node uses a version that this one doesn't know.
    #[error("unknown version {0} of the peer protocol")]
    OtherVersion(u16),
    /// A length is over its limit.
    #[error("a frame of {size} bytes is over the limit of {limit}")]
    OverLimit {
        /// The declared size.
        size: usize,
        /// The largest size that is allowed.
        limit: usize,
    },
    /// The bytes were damaged, or the frame was meant for another connection.
    #[error("the checksum is wrong")]
    Checksum,
    /// A field has an unknown value, or the fields don't fill their frame exactly.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}
