//! Tests of the front end, with fake sockets and a clock that only the test advances.
//! `tests/protocols/client_limits.rs` has those that need real sockets.

mod allocations;
mod closing;
mod encrypted;
mod fake;
mod fences;
mod logins;
mod lone_node;
mod order;
mod outcomes;
mod outputs;
mod plain_lines;
mod serving;
mod stalls;
mod threads;
mod waiting;
mod whole_node;
