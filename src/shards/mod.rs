//! Shards: several clusters that divide database 0 by its slots, and look like one.
//!
//! This layer stands before the router, and does nothing in a cluster that never adds a shard.
//! Towards every shard, its own included, it is a client. It reaches another shard through a *tunnel*
//! to any of its nodes, whose router treats the requests like those of its own connections. So
//! failovers, blocking commands, subscriptions and scripts need no second implementation.
//!
//! ```text
//!  clients --> connections --+--> net --> this node's router <-- host <-- tunnels of other shards
//!                  tasks ----+       \--> tunnels to other shards
//! ```
//!
//! Whatever takes several requests is a *task*: an `async fn` that this layer polls itself, so it is
//! as pure as the rest of a replica.
//!
//! | file | content |
//! |---|---|
//! | `net`, `host` | the two ends of tunnels |
//! | `task` | what a task can wait for |
//! | `compound`, `import` | the requests of clients that take several steps or shards |
//! | `route` | the way of a request |
//! | `connections` | the order of a client's requests, and their repetition after a move |
//! | `orders` | what a node does for other shards: reports, copying slots, relaying messages |
//! | `coordinator` | the first shard's leader spreads the map, and evens out the slots |
//! | `turns` | the part of all this in a turn |
//!
//! `request/shards` has the map, and `fsm/sharding/shard.rs` and `fsm/sharding/moves.rs` apply it.
//!
#![doc = include_str!("../docs/shards.md")]

mod compound;
mod connections;
mod coordinator;
mod host;
mod import;
mod net;
mod orders;
mod route;
mod task;
mod turns;

pub(crate) use turns::Shards;
