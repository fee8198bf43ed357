//! The way of an admitted request: through the queue of its connection to `apply`.
//!
//! This folder serves the reads of clients, and applies committed entries to the state machine. It
//! hands outcomes to the router, and knows a connection only by its number.

pub(super) mod apply;
pub(crate) mod applying;
pub(super) mod await_durable;
pub(crate) mod buffers;
pub(super) mod committed;
pub(crate) mod deadlines;
pub(crate) mod fence;
pub(crate) mod interests;
pub(crate) mod key_hashes;
mod key_reads;
pub(super) mod large_entry;
pub(crate) mod listener;
pub(super) mod long_calls;
mod order;
pub(crate) mod pacing;
pub(crate) mod pending;
pub(super) mod proposals;
pub(super) mod queues;
pub(super) mod read_permit;
pub(super) mod reads;
pub(super) mod start_progress;
pub(crate) mod ticket;
pub(super) mod writes;
