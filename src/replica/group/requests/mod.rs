//! What the group does for a request: gives read indexes, executes queries, and applies entries.
//!
//! The group keeps no order among requests and no deadline for a batch. The router has both, and
//! learns of each outcome by its ticket.

pub(crate) mod account;
pub(crate) mod apply;
pub(crate) mod applying;
pub(super) mod await_durable;
pub(crate) mod between_entries;
pub(crate) mod deadlines;
pub(crate) mod fence;
pub(crate) mod interests;
pub(crate) mod key_hashes;
mod key_reads;
pub(super) mod large_entry;
pub(crate) mod listings;
pub(super) mod long_calls;
mod outcomes;
pub(crate) mod pacing;
pub(crate) mod pending;
pub(super) mod proposals;
pub(super) mod read_permit;
pub(super) mod read_state;
pub(super) mod reads;
pub(crate) mod share;
pub(super) mod start_progress;
pub(crate) mod ticket;
pub(crate) mod watches;
pub(crate) mod writes;
