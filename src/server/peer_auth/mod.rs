//! Decides which nodes may connect, and hands out the node key.
//!
//! This folder holds the keys and their file, and works on a connection until its handshake ends.
//! [`accept`] serves a node that connects, [`enrol`] gives the key to a newcomer, and
//! [`key_rotation`] gives a new one to the members. The leader's group decides when keys change.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/node-key.md"))]

pub mod accept;
pub mod access;
pub mod enrol;
pub mod handshake;
pub mod key_file;
pub mod key_rotation;
