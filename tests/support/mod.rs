//! What the suites with real processes share. This folder has no tests of its own.
//!
//! The other files need no process, so a suite includes them by their path.

pub mod processes;
pub mod resp_client;
#[path = "../../tools/cachecli/resp_codec.rs"]
mod resp_codec;
pub mod tools;
