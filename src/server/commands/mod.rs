//! The subcommands of `cached`: the ways back after a disaster.
//!
//! Each one locks the data directory of a stopped node, and leaves a file there that the next start
//! acts on. None changes the replicated state itself.

pub mod key_reset;
pub mod password_reset;
pub mod restore;
