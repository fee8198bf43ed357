//! Decides which nodes may connect, and hands out the node key.
//!
//! This folder works on a connection until its handshake ends. The leader's group decides when keys
//! change, and [`key_file`](crate::server::disk::key_file) stores them.
//!
//! | file | what it does |
//! |---|---|
//! | [`access`] | holds the node keys, the users and the certificate |
//! | [`handshake`] | exchanges the encrypted steps of a handshake |
//! | [`accept`] | serves a node that connects |
//! | [`enrol`] | gives the key to a new node |
//! | [`key_rotation`] | gives a new key to the members |
//!
//! `src/docs/reference/node-key.md` says how a node gets the key, and what the key doesn't protect.

pub mod accept;
pub mod access;
pub mod enrol;
pub mod handshake;
pub mod key_rotation;
