//! The cluster's secrets: node keys, and the password that a node was started with.
//!
//! This folder decides when a node key changes, and against which users a starting node authorises
//! clients. The server generates, stores and sends the keys. [`crate::acl`] has the permissions of
//! users.

pub(super) mod administrators;
pub(super) mod early_users;
pub(super) mod key_file_update;
pub(super) mod key_holders;
pub(super) mod key_ring;
pub(super) mod key_rotation;
pub(super) mod own_password;
pub(super) mod passwords;
