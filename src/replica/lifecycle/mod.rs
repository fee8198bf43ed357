//! Decides how a node starts, when it creates or joins a cluster, and when it sets its data aside.
//!
//! These rules keep a second cluster from arising beside a living one, where both would grant the
//! same lock. They are pure, so `tests/simulation` runs them for many nodes and their operator.
//! [`server::lifecycle`](crate::server::lifecycle) does their I/O. Begin with `machine.rs`.
//!
//! | file | what it decides |
//! |---|---|
//! | `plan` | how a process starts, from its flags and its data directory |
//! | `machine` | what a running node does next; it has the phases, and **all ways to create a cluster** |
//! | [`decision`] | what follows from the answers to one survey of the `--join` list |
//! | `join_list` | which listed addresses this node calls |
//! | `calls`, `shard_calls`, `unlinked_shards` | what follows from the calls of other nodes |
//! | `rivals` | whether the only member of a cluster serves, although its list leads to another cluster |
//! | `facts` | nothing: it has what these rules need to know about the node's group |

pub(crate) mod calls;
pub mod decision;
pub(crate) mod facts;
pub(crate) mod join_list;
pub(crate) mod machine;
pub(crate) mod plan;
mod rivals;
mod shard_calls;
#[cfg(test)]
mod tests;
pub(crate) mod unlinked_shards;
