//! A node's answer to the question who it is and whether it belongs to a cluster.
//!
//! ```text
//!  answer    node u128 | name | client address | peer address | list | stage
//!  stage     0 unwilling
//!            1 waiting: count u32, node u128 … | is forced u8
//!            2 joined:  cluster u128 | has a log u8 | has a leader u8
//!            3 restored: backup u64 | index u64 | bootstrapping node u128
//!            4 read replica
//! ```

use crate::raft::Membership;
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_structs};

/// What a node tells another one that has it in its `--join` list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinState {
    /// The identity of the node.
    pub node: u128,
    /// Its name.
    pub name: String,
    /// Its address for clients. The host may be unspecified.
    pub client_address: String,
    /// Its address for nodes. The host may be unspecified.
    pub peer_address: String,
    /// The beginning of its `--join` list while it has no cluster. This is only for the log.
    pub list: String,
    /// Its relation to a cluster.
    pub stage: JoinStage,
}

impl JoinState {
    /// The maximum length of a string in a [`JoinState`].
    pub const TEXT_LIMIT_BYTES: usize = Membership::TEXT_LIMIT_BYTES;
}

/// How far a node is on its way into a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum JoinStage {
    /// It has no cluster, and won't take part in bootstrapping one.
    #[default]
    Unwilling,
    /// It has no cluster, and is willing to take part in bootstrapping one.
    Waiting {
        /// The nodes with which it would bootstrap a cluster, in ascending order, itself included.
        /// Empty as long as something prevents the bootstrap.
        voters: Vec<u128>,
        /// Whether an operator has told this node to leave out those that don't answer.
        is_forced: bool,
    },
    /// It belongs to a cluster.
    Joined {
        /// The id of the cluster.
        cluster: u128,
        /// Whether the node has any log entry or snapshot.
        has_log: bool,
        /// Whether the node knows a leader.
        has_leader: bool,
    },
    /// It has no cluster, but the data of `cached restore` or `cached recover`.
    Restored {
        /// A digest of that data.
        backup: u64,
        /// The log index at which the data ends. This is only for the log.
        index: u64,
        /// The node that it has chosen to bootstrap the cluster; 0 while something prevents the
        /// bootstrap.
        founder: u128,
    },
    /// It has no cluster, and waits to join one as a read replica. The others bootstrap without it.
    ReadReplica,
}

/// These strings are logged, where a line break could forge a line.
fn text(reader: &mut Reader) -> Result<String, Malformed> {
    let text = reader.string()?;
    if text.len() > JoinState::TEXT_LIMIT_BYTES || text.contains(char::is_control) {
        return Err(Malformed("a name or an address is too long, or has a control character"));
    }
    Ok(text)
}

pub(super) fn decode_voters(reader: &mut Reader) -> Result<Vec<u128>, Malformed> {
    let voters = Vec::decode(reader)?;
    if voters.len() > Membership::LIMIT { Err(Malformed("too many voters")) } else { Ok(voters) }
}

wire_structs! {
    JoinState { node, name = text, client_address = text, peer_address = text, list = text, stage }
}

wire_enum! { JoinStage, "unknown stage of a node";
    0 (JoinStage::Unwilling);
    1 (JoinStage::Waiting { voters, is_forced }) voters = decode_voters, is_forced;
    2 (JoinStage::Joined { cluster, has_log, has_leader }) cluster, has_log, has_leader;
    3 (JoinStage::Restored { backup, index, founder }) backup, index, founder;
    4 (JoinStage::ReadReplica);
}
