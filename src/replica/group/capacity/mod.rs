//! The room for writes: the memory limit, the leader's backlog, and eviction.
//!
//! Admission compares the cost of a write with what this folder counts. It deletes keys and changes
//! settings only through the log, so that all nodes do the same.
//!
//! | file | content |
//! |---|---|
//! | `state` | the memory limit, and the parts below |
//! | `backlog` | the growth and the work of the entries that the leader hasn't applied |
//! | `copy_on_write` | the memory that a snapshot may take, and how writes slow down beyond it |
//! | `headroom` | the shares of the memory that the limit leaves free |
//! | `pressure` | how a leader lowers its limit when its process leaves little memory free |
//! | `hard_limit` | how far each kind of write may take the data set beyond its limit |
//! | [`eviction`], [`key_usage`] | which keys are evicted; how much each is used |
//! | `reuse` | how the LFU policies learn to rank keys |
//! | `read_reports` | how a follower tells the leader which keys were read |
//! | `settings` | the limit and the policy of the cluster |
//! | `volumes` | the limit for the weight |

pub(super) mod backlog;
pub(super) mod copy_on_write;
pub mod eviction;
pub(super) mod hard_limit;
pub(crate) mod headroom;
pub mod key_usage;
pub(crate) mod pressure;
mod read_reports;
mod reuse;
pub(super) mod settings;
pub(super) mod state;
pub(super) mod volumes;
