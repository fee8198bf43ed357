//! What a node decides: which reply a client gets, what the cluster does, and what goes to disk.
//!
//! This folder joins [`raft`](crate::raft), [`wal`](crate::wal) and [`fsm`](crate::fsm) into one
//! node. It is pure: time, randomness and the disk are passed in as values, and messages and writes
//! leave as values. So the tests can run whole clusters, faults included, from one seed. Code that
//! needs a socket, a thread or a clock belongs in [`server`](crate::server), which does the I/O for
//! these decisions: `server/lifecycle` for [`lifecycle`], and `server/disk` for [`storage`].
//!
//! A part imports only parts that stand above it in this table.
//!
//! | part | job |
//! |---|---|
//! | [`group`] | decides for the cluster: consensus, log time, snapshots, admission and eviction |
//! | `shards` | joins several clusters into one: routing by slot, tunnels, and moves of slots |
//! | [`router`] | decides which reply a client gets, and when: queues, forwarding and timeouts |
//! | [`peer`] | encodes and decodes the messages between nodes |
//! | [`lifecycle`] | decides how a node starts, and when it bootstraps, joins or leaves a cluster |
//! | [`storage`] | does the work of the disk threads on the write-ahead log and the snapshots |

pub mod group;
pub mod lifecycle;
pub mod peer;
pub mod router;
pub(crate) mod shards;
pub mod storage;
