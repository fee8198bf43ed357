//! The group: what the cluster decides. It has Raft, the state machine, log time, snapshots, state
//! checks, admission and eviction.
//!
//! A [`Group`] uses no sockets, no disks and no clocks, so the server and the simulator run the
//! same code. The [`router`](crate::replica::router) owns it and runs it in turns. Begin there to follow a
//! write, a read or a failover through both modules.
//!
//! The group knows a client by the number of its connection, whose requests take effect in order.
//! That number also tells whether the client is connected to this node, which then has to repeat a
//! write whose entry is replaced. Outcomes and messages go into one queue, from which the router
//! takes them. The group calls back through two traits: `Caller` while it is offered a request, and
//! `Listener` while it applies entries.
//!
//! # Files and folders
//!
//! | place | content |
//! |---|---|
//! | `member_reports`, `pursuit` | what the other members report about themselves; how long this node takes to reach an index |
//! | `group`, `status` | the steps of a turn, which pass each input to its part; what operators are told |
//! | `queries`, `local_files` | what the router and the server ask; when the small files for the next start are written |
//! | `admission/` | whether a request can proceed, and whether a write may enter the log |
//! | `speculation/` | scripts and dry runs, which run before they have an entry |
//! | `requests/` | read indexes, queries, and applying entries |
//! | [`time`] | log time, the ticks that make keys expire, and the offset to the wall clocks |
//! | [`capacity`] | how much room there is for writes, and which keys are evicted |
//! | `snapshots/` | taking, sending and receiving snapshots; backups |
//! | `members/` | joining, replacing, removing and stopping nodes; upgrades |
//! | [`integrity`] | noticing a wrong state, a stale disk, or a clone |
//! | `auth/` | node keys, and the password that a node was started with |
//! | `invariants` | what must hold after every turn |
//! | `core` | the state that all these parts share |
//! | `effects`, `outputs`, `pushes`, `messages`, `config` | the inputs and effects of a turn, messages for clients and between nodes, settings |
//!
//! A folder has both plain data that `core` holds, and rules that work on `core`. So the order of
//! imports is one of files, not of folders; `tests/repository/tidy.rs` checks it for circles.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/internals/design.md"))]

pub(crate) mod admission;
mod auth;
pub mod capacity;
pub(crate) mod config;
mod core;
mod effects;
#[expect(clippy::module_inception, reason = "the group itself is what the module is named for")]
mod group;
pub mod integrity;
pub(crate) mod invariants;
mod local_files;
mod member_reports;
mod members;
mod messages;
mod outputs;
mod pursuit;
mod pushes;
mod queries;
pub(crate) mod requests;
mod snapshots;
mod speculation;
mod status;
pub mod time;
mod tunnels;

pub use crate::fsm::Origin;
pub(crate) use crate::fsm::data::store::DefragCursor;
pub use crate::lua::stack::Interpreter;
pub use crate::raft::ReadId;
pub(crate) use admission::bundles::BUNDLE_TOO_LARGE;
pub use auth::key_file_update::KeyFileUpdate;
pub use auth::key_holders::{KeyReport, Recipient, Visit};
pub use auth::key_ring::{KeyChange, KeyRing, NodeKey, Stamp};
pub use capacity::pressure::ProcessMemory;
pub use config::{Config, Requirepass};
pub use effects::{
    ARRIVAL_BYTES, AskedCommand, CanWait, DiskUsage, Effects, Input, RunEvent, WaitedRead,
};
pub(crate) use effects::{GroupInput, GroupOutput, RequestOutcome};
pub use group::Group;
pub(crate) use group::Turn;
pub use integrity::acknowledged::{Acknowledged, AcknowledgedIndexes, Report, Run};
pub use integrity::clone_check::RunVerdict;
pub(crate) use integrity::clone_check::RunVerdicts;
pub(crate) use member_reports::{Contact, OUT_OF_TOUCH_AFTER, Topic};
pub(crate) use messages::GroupMessage;
pub use messages::{
    Forward, Inquiry, LeaderReply, MasterChoice, MemberReport, MemoryReport, Peer, PeerMessage,
    Probe, SentinelReport, StateMessage,
};
pub use pushes::SharedPush;
pub use requests::account::{Claim, ClientBuffers};
pub use requests::long_calls::Work;
pub use requests::read_permit::ReadPermit;
pub(crate) use requests::ticket::RequestSource;
pub use requests::ticket::Ticket;
pub use snapshots::jobs::{
    FileIntegrity, SnapshotInfo, SnapshotJob, SnapshotMessage, SnapshotReport,
};
pub use snapshots::window::TransferWindow;
pub use time::clock_note::ClockNote;
pub use time::log_clock::Now;
pub use tunnels::{Tunnel, TunnelEnd};
