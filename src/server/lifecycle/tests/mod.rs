//! Starts on real directories.

mod outcomes;
