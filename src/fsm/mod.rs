//! The state machine: the data set, and what log entries do to it.
//!
//! Every node applies the same entries in the same order, so all nodes have the same state. For
//! this to hold, nothing but the log may influence the state. This module has no clock, no
//! randomness and no I/O, and the state never depends on the order of a hash table.
//!
//! # How a command is applied
//!
//! A client's write travels through the log as a [`Proposal`]. It holds a stamp, which is the
//! log time at which the leader proposed it, and an [`Action`], which is usually a batch of
//! commands. [`Fsm::apply`] then does the following:
//!
//! 1. It advances log time and removes keys and sessions that have expired.
//! 2. If the write belongs to a session and was executed before, it returns the earlier reply; see
//!    [`sessions`].
//! 3. It checks the guards of the batch, executes the commands and returns their answers.
//!
//! A long entry can be applied in several parts; see [`apply`].
//!
//! Batches that only read don't go through the log. [`Fsm::query`] answers them from the current
//! state.
//!
//! # Expiry
//!
//! A key's expiry time, `deadline_ms` in the code, is a log time. From then on, no command sees the
//! key any more, but the key is removed later: each entry removes at most [`MAX_EXPIRED_PER_ENTRY`]
//! keys, those with the earliest expiry times first. So a million keys that expire together don't
//! delay a request. [`Fsm::keys`] and [`Fsm::memory_bytes`] include a key until it is removed.
//!
//! Log time only advances when an entry is applied. A node may therefore answer a read for a later
//! time than its own log time. [`Fsm::has_deadline_by`] tells when this is not safe, because an
//! entry that is not applied yet may extend an expiry time.
//!
//! # Memory and eviction
//!
//! This module decides nothing about eviction, and applying an entry never fails for lack of
//! memory. Before the leader proposes a write, it gets a bound on its growth, or its true growth,
//! from [`costs`]. If there is no room for that, it refuses the write, or it proposes to delete other
//! keys first. `group::capacity` has these rules.
//!
//! # Comparing nodes
//!
//! [`Fsm::state_hash`] covers everything that an entry can change. It is updated with each write,
//! so nodes can compare their states often. It depends only on the state, not on the writes that
//! led to it. The same is true of [`Fsm::memory_bytes`].
//!
//! # Files and folders
//!
//! The table runs from the bottom up. `tests/repository/tidy.rs` checks that no imports form a circle.
//!
//! | place | content |
//! |---|---|
//! | [`data`] | the keys and their values in memory: databases, hash tables, expiry times |
//! | [`entries`] | what a log entry can contain, its encoding and its limits |
//! | [`sessions`] | executing a repeated write only once, and the replies that are kept for this |
//! | [`execution`] | what commands do to the data |
//! | `state` | the struct [`Fsm`], which holds the data, the sessions, the users and the settings |
//! | `serial` | the numbers of entries that no other cluster gives out |
//! | `sharding/` | the slots that a shard serves, and the data of those that move |
//! | [`apply`], `query`, `without_effect` | applying an entry, at once or in parts; answering a read, and a write that would change nothing |
//! | `listing` | the keys of one moment, for KEYS |
//! | [`snapshot`] | encoding the state, restoring it, and exporting it as an RDB file |
//! | [`costs`] | what a request will cost |
//! | [`speculative`] | the state on which scripts and dry runs work |

pub mod apply;
pub mod costs;
pub mod data;
pub mod entries;
pub mod execution;
pub(crate) mod listing;
mod query;
pub(crate) mod serial;
pub mod sessions;
pub(crate) mod sharding;
pub mod snapshot;
pub mod speculative;
mod state;
#[cfg(test)]
mod tests;
pub(crate) mod without_effect;

pub use costs::growth::Growth;
pub use data::walk::{Piece, SnapshotProgress};
pub use entries::command::{Action, MAX_TIME_MS, Proposal, to_log_ms, to_wall_ms};
pub use entries::limits::{Limits, SessionLimits};
pub use entries::memory::MemorySettings;
pub use entries::origin::Origin;
pub use execution::job::Job;
pub use sharding::common::Common;
pub use snapshot::{Restore, RestoreError, SnapshotHead};
pub use state::{Fsm, MAX_EXPIRED_PER_ENTRY};
