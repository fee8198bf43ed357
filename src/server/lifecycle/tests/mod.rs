//! Starts on real directories.

mod outcomes;
mod starts;
