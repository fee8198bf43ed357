//! Calls: commands that are sent and stored as their unparsed arguments, like all commands on
//! collections.
//!
//! The log holds the arguments as the client sent them, and every node runs the same function on
//! them. [`Call::parse`] makes a call. The reference for users is `src/docs/reference/commands.md`.

pub mod pubsub;

#[doc(hidden)]
pub use crate::types::hidden::import::Mode as ImportMode;
#[doc(hidden)]
pub use crate::types::rdb::{export, file as rdb};
pub use crate::types::{Call, Unblock};
