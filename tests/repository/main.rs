//! Checks of the repository itself: the sources, the manual and the scripts.

#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod docs;
mod scripts;
mod tidy;
#[path = "../support/tools.rs"]
mod tools;
