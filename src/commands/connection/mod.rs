//! The commands about connections: the client's own, and for operators those of all clients.

pub mod clients;
pub mod settings;
pub mod subscriptions;
pub mod tracking;
