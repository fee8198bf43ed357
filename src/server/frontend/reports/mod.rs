//! What the front end records about its clients, for operators and monitoring systems.
//!
//! | file | what it does |
//! |---|---|
//! | [`statistics`] | counts the calls, times and errors of each command, for INFO |
//! | [`metrics`] | counts requests and writes `/metrics` |
//! | [`counting`] | records each request in those two, and in the slow log |
//! | [`monitors`] | implements MONITOR |
//! | [`named_clients`] | has the named connections of other nodes, for CLIENT LIST |

pub mod counting;
pub mod metrics;
pub mod monitors;
pub mod named_clients;
pub mod statistics;
