//! The group: what the cluster decides. It has Raft, the state machine, log time, snapshots, state
//! checks, admission and eviction.
//!
//! A [`Group`] uses no sockets, no disks and no clocks, so the server and the simulator run the
//! same code. The [`router`](crate::router) owns it and runs it in turns. Begin there to follow a
//! write, a read or a failover through both modules.
//!
//! The group knows clients only as *streams*: sequences of requests that take effect in order. It
//! doesn't know whether a stream comes from a client of this node or of another, and outcomes and
//! messages go into one queue, from which the router takes them. The group calls back only to ask
//! for a forwarded write whose entry it is about to apply.
//!
//! # Which file has what
//!
//! A file uses only files in its own row and the rows below.
//!
//! | file | content |
//! |---|---|
//! | `requests`, `lease_reads`, `status` | what the router calls: submitting a request, reads that a leader serves at once, and what operators are told |
//! | `group` | passes inputs to the parts below; the steps of a turn |
//! | `apply`, `log_time` | applying entries; ticks, which make keys expire |
//! | `streams`, `admission` | the order within a stream, and serving reads; whether there is room for a write |
//! | `snapshots`, `backups`, `own_snapshots` | sending and receiving snapshots; handing one to a client; taking them |
//! | [`agreement`] | checking that all replicas have the same state |
//! | `admin`, `upgrade` | requests that wait on the leader, such as join and leave; nodes of different versions |
//! | `joining`, `replacement`, `removal` | the rules for adding, replacing and removing a member |
//! | `rebuild` | whether a node may set its data aside |
//! | `await_durable`, `stopping` | waiting for more disks than a majority; handing over before the process ends |
//! | `disk_check`, `runs` | noticing a disk that has lost entries; choosing between two processes with one identity |
//! | `wall_clocks` | the offset between log time and the wall clocks |
//! | `memory` | how the flags and the machines of the members change the cluster's memory settings |
//! | `passwords` | comparing the password that a node was started with to the replicated users |
//! | `node_keys` | when the leader draws, hands out and drops a node key |
//! | `core`, `early_users` | the state that these parts share; the users until the log is replayed |
//! | `draft` | copying a long list of keys into its entry, over several turns |
//! | `writes`, `reads` | the queues of writes that wait for their entry, and of reads |
//! | [`eviction`], [`usage`] | which keys are deleted when memory is full |
//! | `turn`, `messages`, `snapshot_jobs`, `pending`, `config`, `clock_note`, [`clock`] | inputs and effects, messages between nodes, tickets, settings, log time |
//! | `evidence` | what the members have acknowledged |
//! | `key_holders`, `key_ring` | which nodes have which node keys; why members always share one |
//!
#![doc = include_str!("../docs/design.md")]

mod admin;
mod admission;
pub mod agreement;
mod apply;
mod await_durable;
mod backups;
pub mod clock;
mod clock_note;
mod config;
mod core;
mod disk_check;
mod draft;
mod early_users;
pub mod eviction;
mod evidence;
#[expect(clippy::module_inception, reason = "the group itself is what the module is named for")]
mod group;
mod joining;
mod key_holders;
mod key_ring;
mod lease_reads;
mod log_time;
mod memory;
mod messages;
mod node_keys;
mod own_snapshots;
mod passwords;
pub(crate) mod pending;
mod reads;
mod rebuild;
mod removal;
mod replacement;
mod requests;
mod runs;
mod snapshot_jobs;
mod snapshots;
mod status;
mod stopping;
mod streams;
mod turn;
mod upgrade;
pub mod usage;
mod wall_clocks;
mod writes;

pub use self::core::Counts;
pub use crate::fsm::Origin;
pub use clock::Now;
pub use clock_note::ClockNote;
pub use config::Config;
pub use evidence::{Acknowledged, Evidence, Report, Run};
pub use group::Group;
pub use key_holders::{KeyReport, Recipient, Visit};
pub use key_ring::{KeyChange, KeyRing, NodeKey, Stamp};
pub use lease_reads::ReadPermit;
pub use messages::{
    Author, Forward, Inquiry, LeaderReply, MemoryReport, Peer, PeerMessage, Probe, StateMessage,
};
pub use node_keys::KeyWork;
pub use pending::Ticket;
pub use runs::RunVerdict;
pub use snapshot_jobs::{SnapshotInfo, SnapshotJob, SnapshotMessage, SnapshotReport};
pub use streams::READ_REPLY_BYTES_PER_TURN;
pub use turn::{CanWait, Effects, Input, RunEvent};
pub(crate) use turn::{Outcome, Output};
