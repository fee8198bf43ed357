//! Shards: several clusters that divide database 0 by its slots, and look like one.
//!
//! Each shard is a whole cluster with its own log. The first one also decides the *map*, which
//! gives each slot to a shard. This layer sits in front of the router of each node, and does
//! nothing in a cluster without other shards.
//!
//! ```text
//!  clients --> connections --+--> net --> this node's router <-- receiver <-- other shards' tunnels
//!                  tasks ----+       \--> tunnels to other shards
//! ```
//!
//! # A request
//!
//! Towards every shard, its own included, this layer is a client. `route` finds the shard that owns
//! the slot of a request, and `net` sends it there. Another shard is reached through a *tunnel* to
//! any of its nodes. That node is the *receiving node*, and this one is the *sending node*. The
//! receiving node's router treats the requests like those of its own connections, so failovers,
//! blocking commands, subscriptions and scripts need no second implementation.
//!
//! Nothing depends on the map being current. A shard refuses a slot that it doesn't serve, without
//! effect, and `connection` then sends the request again. If a tunnel breaks, the sending node
//! learns from its *deduplication table* in that shard which writes were executed, and the others
//! count as refused too.
//!
//! Whatever takes several requests is a *task*: an `async fn` that this layer polls itself, so it is
//! as pure as the rest of a replica. The tasks of clients are in `compound`.
//!
//! # A move
//!
//! The first shard's leader is the *coordinator*. It sends each new map to all shards, and moves a few
//! slots at a time until all have their share. `duties/coordinator.rs` has the three steps of a move.
//!
//! # A failure, and a mistake
//!
//! Every node probes every shard. The answers tell it which shards serve, so that it can report
//! that and refuse the requests for a dead shard at once. Each answer also contains the other
//! shard's view of this one. If that view proves that this shard was replaced or rolled back to an
//! old copy, the shard is *fenced*: it stops serving the slots that it may no longer own.
//! `slots/standing.rs` has the rules.
//!
//! | file | content |
//! |---|---|
//! | `errors` | the replies with which this layer refuses a request, and what those of a shard mean |
//! | `pulse`, `dedup_tables`, `link` | a tunnel's sending end: heartbeats, deduplication, requests |
//! | `health` | what the probes have found |
//! | `script_sources` | whether a script may send a message |
//! | `net` | sending a request to any shard, and waking the connections that wait |
//! | `messages` | the order of messages and subscriptions across shards |
//! | `receiver` | the receiving end of tunnels |
//! | `task` | what a task can wait for |
//! | `compound` | the requests of clients that take several steps or shards |
//! | `client_lists` | the named connections of other shards |
//! | `route` | the route of a request |
//! | `ledger`, `connection` | the order of a client's requests, and their repetition |
//! | `orders` | what a node answers to other shards and to `cachecli` |
//! | `duties` | the node's own tasks: coordinating, probing, relaying messages |
//! | `warnings` | what the status says about shards |
//! | `turns` | the part of all this in a turn |
//!
//! `slots` has the map, `request/shards` the orders, and `fsm/sharding` applies them.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/shards.md"))]

mod client_lists;
mod compound;
mod connection;
mod dedup_tables;
mod duties;
mod errors;
mod health;
mod ledger;
mod link;
mod messages;
mod net;
mod orders;
mod pulse;
mod receiver;
mod route;
mod script_sources;
mod task;
mod turns;
mod warnings;

pub(crate) use turns::Shards;
pub(crate) use warnings::{awaits_relink, unlisted};
