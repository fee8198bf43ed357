//! The speculative state: the keys as of the end of the leader's log, on which scripts and dry runs
//! work. This folder reads the real state and never changes it.
//!
//! [`preview`] is that state, and `changes` has what a script or a dry run has done to it.

mod changes;
pub mod preview;
