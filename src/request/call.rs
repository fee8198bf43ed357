//! Calls: commands that travel as their words, as all those on collections do.
//!
//! The log holds the words as the client sent them, and every node runs the same function on them.
//! [`Call::parse`] makes a call. The reference for users is `src/docs/commands.md`.

pub mod pubsub;

#[doc(hidden)]
pub use crate::types::hidden::import::Mode as ImportMode;
#[doc(hidden)]
pub use crate::types::rdb::{export, file as rdb};
pub use crate::types::{Call, Unblock};
