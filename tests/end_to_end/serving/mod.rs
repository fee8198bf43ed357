//! Serving clients: on one node and on many, through a failover, and at the limits.

mod applications;
mod bad_input;
mod blocking;
pub mod bursts;
mod collections;
mod eviction;
mod failover;
mod io_threads;
pub mod large_replies;
mod large_requests;
mod large_scripts;
pub mod many_nodes;
mod memory;
mod monitor;
mod notifications;
mod one_node;
mod pubsub;
mod random_choices;
mod scripts;
mod sentinel;
mod small_replies;
pub mod text_and_http;
mod topology;
mod tracking;
mod transactions;
mod watch;
