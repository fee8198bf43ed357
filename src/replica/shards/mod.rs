//! Shards: several clusters that divide the slots of database 0 among them, and look like one
//! cluster to clients.
//!
//! Each shard is a whole cluster with its own log. The first shard's log also decides the *map*,
//! which assigns each slot to a shard. This module is the *sharding layer*. It sits in front of the
//! router of each node, and does nothing in a cluster without other shards.
//!
//! ```text
//!  clients --> connections --+--> net --> this node's router <-- receiver <-- other shards' tunnels
//!                  tasks ----+       \--> tunnels to other shards
//! ```
//!
//! # A request
//!
//! This layer acts as a client of every shard, including its own. The module `route` finds the
//! shard that owns the slot of a request, and the module `net` sends the request there. Another
//! shard is reached through a *tunnel* to any of its nodes. That node is the *receiving node*, and
//! this one is the *sending node*. The receiving node's router treats the requests like those of
//! its own connections, so failovers, blocking commands, subscriptions and scripts need no second
//! implementation.
//!
//! Nothing depends on the map being current. A shard refuses a request for a slot that it doesn't
//! serve. The request has then had no effect, and `connection` sends it again. If a tunnel breaks,
//! the sending node learns from its *deduplication table* in that shard which writes were executed.
//! The remaining writes have had no effect, and are treated like refused ones.
//!
//! An operation that takes several requests is a *task*: an `async fn` that this layer polls
//! itself. So a task needs no runtime, threads or clocks, and is as deterministic as the router and
//! the group. The tasks that serve clients' requests are in `compound`.
//!
//! # A move
//!
//! The first shard's leader is the *coordinator*. It sends each new map to all shards, and moves a few
//! slots at a time until every shard has its share of the slots. `background/coordinator.rs` has the
//! three steps of a move.
//!
//! # A shard that is down, replaced or rolled back
//!
//! Every node probes every shard. The answers tell it which shards are available, so that it can
//! report their health, and refuse the requests for a dead shard at once. Each answer also says
//! what the other shard knows about this node's shard. If that proves that this shard was replaced
//! or rolled back to an old copy, the shard is *fenced*: it stops serving the slots that another
//! shard might own by now. `types/slots/shard_state.rs` has the rules.
//!
//! # Checks of `relink` and of a shard's name
//!
//! `relink` refuses shards of different clusters, but an empty cluster that never had shards can
//! replace any shard. A first shard that was rolled back to a copy without keys and shards counts as
//! such a cluster. `relink` also refuses while a shard that wasn't named contacts a named one or is
//! linked with it, and if a shard would stop requiring its password or TLS. With `--force`, it drops
//! an absent shard that has no slots. A restored copy never changes the original shards, even before
//! it is relinked.
//!
//! A new node compares its `--shard` with its cluster's name by logging in as a client. It sends its
//! password only over TLS, so without node certificates it may be unable to compare. It then logs that,
//! and joins anyway.
//!
//! # Files
//!
//! | file | content |
//! |---|---|
//! | `errors` | the replies with which this layer refuses a request, and the meaning of the errors that a shard returns |
//! | `pulse`, `indeterminate`, `dedup_tables`, `link`, `lingering` | a tunnel's sending end: heartbeats, unknown outcomes, deduplication, requests, last pops |
//! | `health` | what the probes have found |
//! | `script_sources` | whether a script might publish a pub/sub message |
//! | `net` | sending a request to any shard, and waking the connections that wait |
//! | `messages` | the order of pub/sub messages and subscriptions across shards |
//! | `receiver` | the receiving end of tunnels |
//! | `task` | what a task can wait for |
//! | `compound` | the requests of clients that take several steps or shards |
//! | `client_lists` | the connections of other shards that have a name, for CLIENT LIST |
//! | `client_commands`, `client_answers` | CLIENT KILL, UNBLOCK and PAUSE for all nodes, also without shards |
//! | `route` | the route of a request |
//! | `ledger`, `connection` | keeping a client's requests in order, and retrying them |
//! | `orders` | the answers to *orders*, which are the control requests of other shards and of `cachecli` |
//! | `background` | the node's own tasks: coordinating, probing, relaying messages |
//! | `warnings` | what the status says about shards |
//! | `turns` | what this layer does in each turn of the event loop |
//! | `invariants` | what must hold after every turn |
//!
//! Outside this folder, `slots` defines the map, `request/shards` defines the orders, and
//! `fsm/sharding` applies them.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/operate/shards.md"))]

mod background;
mod client_answers;
mod client_commands;
mod client_lists;
mod compound;
mod connection;
mod dedup_tables;
mod errors;
mod health;
mod indeterminate;
pub(crate) mod invariants;
mod ledger;
mod lingering;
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
