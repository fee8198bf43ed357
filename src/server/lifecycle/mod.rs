//! Gets this node into a cluster: by bootstrapping one, by joining, by a rebuild, or from a backup.
//!
//! This folder talks to other nodes outside of consensus, because the node may have no log yet. It
//! may set the data directory aside, but only a leader's group changes the members.
//!
//! | part | what it does |
//! |---|---|
//! | [`start`] | opens the data directory and builds the group |
//! | [`bootstrap`] | bootstraps one cluster with the nodes of `--join` |
//! | [`join`] | asks a cluster to add this node |
//! | [`invitation`], `change_cluster` | move a node from its own unused cluster into another one |
//! | [`rebuild`], [`rebuild_approval`] | replace this node's data with a copy, once a leader agrees |
//! | [`from_backup`], [`old_members`] | bootstrap a cluster from restored data, once the old one is gone |
//! | `peer_hooks` | passes the requests of other nodes to these parts |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/deploy.md"))]

pub mod bootstrap;
pub(super) mod change_cluster;
pub mod from_backup;
pub mod invitation;
pub mod join;
pub mod old_members;
pub(super) mod peer_hooks;
pub mod rebuild;
pub mod rebuild_approval;
pub mod start;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::old_paths::lifecycle::*;
