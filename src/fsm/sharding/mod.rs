//! The state machine as one of several shards: the slots that it serves, and those that move.
//!
//! This folder applies what the log says. The module `shards` decides on moves and routing.
//!
//! | file | content |
//! |---|---|
//! | `hidden` | what a shard keeps in the hidden database |
//! | `moves` | encoding and installing the slots that move |
//! | `maps` | how a shard is linked, and which slots a new map gives it and takes away |
//! | `shard` | refusing commands on other slots, and applying the changes |
//! | `common` | the users and functions of a shard, for an empty cluster that replaces the first |

pub(super) mod common;
mod hidden;
mod maps;
pub(crate) mod moves;
mod shard;
