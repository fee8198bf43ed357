//! What an operator types and reads: the start of a node, its log, and `cachecli`.

mod advice;
mod builds;
mod client_commands;
mod demo;
mod hosts;
mod logs;
pub mod operators;
pub mod start;
mod statistics;
mod systemd;
mod warnings;
