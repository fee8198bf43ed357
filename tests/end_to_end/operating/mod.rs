//! What an operator types and reads: the start of a node, its log, and `cachecli`.

mod logs;
mod operators;
pub mod start;
mod statistics;
