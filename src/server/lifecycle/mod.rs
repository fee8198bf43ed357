//! Gets this node into a cluster: by bootstrapping one, by joining, by a rebuild, or from a backup.
//!
//! The pure [`lifecycle`](crate::replica::lifecycle) decides, and this folder does its I/O. It talks to other
//! nodes outside of consensus, because the node may have no log yet. It may set the data directory
//! aside, but only a leader's group changes the members.
//!
//! | part | what it does |
//! |---|---|
//! | `directory`, [`start`] | read the data directory, carry out the plan of a start, and build the group |
//! | `handle`, `driver` | share the state machine, and perform its actions |
//! | `peer_hooks` | passes the requests of other nodes to it, and to the parts below |
//! | [`bootstrap`] | surveys the `--join` list, and offers it a new cluster |
//! | [`join`], `shard_name` | ask a cluster to add this node, unless it is another shard |
//! | [`invitation`] | moves a node from its own unused cluster into another one |
//! | [`rebuild`], [`rebuild_approval`] | replace this node's data with a copy, once a leader agrees |
//! | [`from_backup`], [`old_members`] | create a cluster from restored data, and look for the old one |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/operate/deploy.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/reference/node-startup.md"))]

pub mod bootstrap;
pub(super) mod directory;
pub(super) mod driver;
pub mod from_backup;
pub(crate) mod group_view;
pub mod handle;
pub mod invitation;
pub mod join;
pub mod old_members;
pub(super) mod peer_hooks;
pub mod rebuild;
pub mod rebuild_approval;
mod shard_name;
pub mod start;
#[cfg(test)]
mod tests;
