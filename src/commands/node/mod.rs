//! The commands about the node and its cluster, which are meant for operators and their tools.

pub mod acl;
pub mod cluster;
pub mod config;
pub mod info;
mod redis_settings;
mod role;
pub mod sentinel;
pub mod server;
pub mod slow;
