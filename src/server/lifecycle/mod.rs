//! Gets this node into a cluster: by founding one, by joining, by a rebuild, or from a backup.
//!
//! This folder talks to other nodes outside of consensus, because the node may have no log yet. It
//! may set the data directory aside, but only a leader's group changes the members.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/deploy.md"))]

pub(super) mod change_cluster;
pub mod founding;
pub mod from_backup;
pub mod invitation;
pub mod join;
pub mod old_members;
pub mod rebuild;
pub mod rebuild_approval;
