//! Notices a node that can't be trusted: its state differs, its disk is stale, or it is a clone.
//!
//! This folder compares what the nodes report. It may take this node out of service, but changes
//! neither keys nor members.

pub(super) mod acknowledged;
pub(super) mod clone_check;
mod hash_majority;
pub(super) mod rollback_check;
pub mod state_check;
