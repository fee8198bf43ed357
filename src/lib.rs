//! A key-value cache that speaks Redis and never loses an acknowledged write.
//!
//! Four modules do that job, and an event loop joins them:
//!
//! ```text
//!             ┌──────────┐ request ┌────────────┐ proposal  ┌──────┐
//! client ◀───▶│ protocol │◀───────▶│ event loop │◀─────────▶│ raft │◀───▶ other nodes
//!             └──────────┘  reply  └──┬──────┬──┘  commit   └──────┘
//!                         new entries │      │ committed entries
//!                                  ┌──▼──┐ ┌─▼───┐
//!                                  │ wal │ │ fsm │
//!                                  └─────┘ └─────┘
//! ```
//!
//! - [`protocol`] turns a client's bytes into requests, and replies into bytes.
//! - [`raft`] puts the writes into one log. It commits an entry once a majority of the voters has
//!   synced it.
//! - [`wal`], the write-ahead log, syncs a node's entries to its disk, and recovers them after a
//!   crash.
//! - [`fsm`], the state machine, holds the keys. It applies committed entries, and makes the replies.
//! - The event loop, in `server/event_loop`, owns the sockets and the clock, and passes values
//!   between these four.
//!
//! This is the event loop, reduced to what a write needs:
//!
//! ```text
//! loop {
//!     for each request of a client:     raft.propose(protocol.decode(bytes))
//!     for each message of a peer:       raft.receive(message)
//!     for each write that wal synced:   raft.durable(write)
//!
//!     ready = raft.ready()              // The leader commits what is durable on a majority.
//!     send ready.messages to the peers
//!     queue ready.write for wal         // The disk thread writes and syncs it.
//!
//!     for each committed entry:
//!         reply = fsm.apply(entry)
//!         send protocol.encode(reply), if a client of this node waits for it
//! }
//! ```
//!
//! A write gets its OK only in the last step, so no OK precedes a majority's sync. In a real node,
//! [`router`] and [`group`] stand between the event loop and `raft` and `fsm`. They keep each
//! connection's requests in order, forward writes to the leader, and enforce the limits.
//!
//! # Where to start
//!
//! | to | read |
//! |---|---|
//! | follow one SET through the real functions | `src/docs/internals/a-write.md` |
//! | see the four modules alone survive a power cut | `tests/wal/a_write.rs` |
//! | get an overview of the rest | `src/docs/internals/design.md` |
//! | find the file that answers a question | `src/docs/internals/code-map.md` |
//! | look up one of the project's own names | `src/docs/internals/source-names.md` |
//! | add a command or a flag | `src/docs/internals/contributing.md` |
//!
//! # For programs
//!
//! | item | what it is for |
//! |---|---|
//! | [`client`] | talks to a cluster: an async client that finds a node and retries safely |
//! | [`request`] | the requests that a client can send, and their replies |
//! | [`protocol::binary`] | encodes and decodes them, for a client of your own |
//! | [`server::run_with`] | runs a node in your process; the older [`server::run`] takes only a part of the settings |
//!
//! These items, and the types that they name, keep working in later releases; enums may gain
//! variants. **Everything else is internal.** It is public for our tests, and may change.
//!
//! A program that only needs the client sets `default-features = false`. That leaves out the feature
//! `server`: the node, its interpreter for Lua, and both binaries.
//!
//! # The tiers
//!
//! ```text
//! ┌────────────┬─────────────────────────────────────────────────────────┐
//! │ 4. I/O     │ server  frontend  client  tls  command_line             │
//! │            │ (own threads, sockets, clocks and files)                │
//! ╞════════════╪═════════════════════════════════════════════════════════╡
//! │ 3. node    │ router  group  shards  lifecycle  storage  protocol     │
//! │            │ (join the engines, and decide what a node does)         │
//! ├────────────┼─────────────────────────────────────────────────────────┤
//! │ 2. engines │ raft  wal  fsm  lua                                     │
//! │            │ (agree on entries, store and apply them, run scripts)   │
//! ├────────────┼─────────────────────────────────────────────────────────┤
//! │ 1. base    │ commands  acl  request  types  slots  collection        │
//! │            │ format  units  encoding                                 │
//! │            │ (define requests, values and their bytes)               │
//! └────────────┴─────────────────────────────────────────────────────────┘
//! ```
//!
//! No module imports from a higher tier, and the tiers below the double line are pure. The helpers
//! `os`, `address` and `mutants` stand beside the tiers, and `old_paths` only re-exports.
//!
//! [`server`] and [`frontend`] own threads, sockets, clocks and files. Everything up to [`storage`],
//! except [`os`], is pure: time, randomness and the disk are passed in as values. That lets the tests run whole
//! clusters, faults included, from one seed, and repeat each run exactly.
//!
//! # Modules, from the bottom up
//!
//! | module | job | may import |
//! |---|---|---|
//! | [`encoding`] | reads and writes little-endian fields, with limits; all our formats use it | – |
//! | [`units`] | reads durations and sizes as people write them, like `10s` and `512mb` | – |
//! | [`format`](mod@format) | the cluster format, its features, and which versions read it; every module below may import it | `encoding` |
//! | [`collection`] | sorted rows, the one structure behind all value types; `commands`, `fsm` and `protocol` import it too | `encoding` |
//! | `slots` | the slot of a key, and the map that gives slots to shards | `encoding` |
//! | `types` | what a call does to its keys: hashes, lists, sets, streams and the rest; each module that imports `request` may import it too | `collection` `slots` `encoding` |
//! | [`request`] | what a client can ask, the replies, and their encoding | `types` `collection` `slots` `encoding` |
//! | [`acl`] | users and their permissions; `fsm` and the modules that handle requests import it | `request` `encoding` |
//! | `commands` | the one table of Redis' commands, and the session that turns a client's arguments into requests | `acl` `request` `units` `encoding` |
//! | `lua` | the interpreter for scripts, in a sandbox | `commands` `acl` `request` `encoding`; `json.rs` also `os` |
//! | [`raft`] | consensus: elections, replication, commits, membership, leases | `encoding` |
//! | [`fsm`] | the data: applies commands, expires keys, counts memory, makes snapshots | `request` `encoding` |
//! | [`os`] | everything that differs between Linux, macOS and Windows: files, clocks, sockets, signals and statistics | – |
//! | [`wal`] | the files: the write-ahead log, called the journal, and snapshots | `raft` `encoding`; `disk.rs` also `os` |
//! | [`group`] | what the cluster decides: `raft`, `fsm`, log time, snapshots, admission and eviction | `raft` `fsm` `lua` `commands` `request` `encoding` |
//! | `shards` | several clusters as one: routing by slot, tunnels, and the coordinator of moves | `group` `fsm` `raft` `commands` `request` `collection` `encoding` |
//! | [`router`] | which reply a client gets, and when: queued and forwarded requests, timeouts | `shards` `group` `raft` `request` |
//! | [`protocol`] | a codec for each protocol of clients, and one for messages between nodes | `commands` `request` `encoding`; `peer` also `raft` `group` |
//! | [`lifecycle`] | how a node starts, and when it creates, joins or leaves a cluster | `protocol` `router` `group` `wal` `raft` `request` `address` |
//! | [`storage`] | the work of the disk threads: writes the journal and snapshots, opens them at startup | `raft` `fsm` `wal` `group` `request` `encoding` |
//! | [`address`] | completes addresses whose host or port is unspecified | – |
//! | [`command_line`] | the rules by which both binaries read their arguments and environment variables | `address` |
//! | [`tls`] | certificates, their checks, and the encryption of a connection | – |
//! | [`frontend`] | client connections and metrics | `protocol` `commands` `group` `request` `address` `tls` `os` |
//! | [`server`] | the event loop, links between nodes, disk threads, flags | all |
//! | [`client`] | an async client for the binary protocol | `request` `protocol` `tls` |
//! | [`mutants`] | the names of the rules that `make mutants` breaks on purpose | – |
//!
//! `tests/repository/tidy.rs` checks these rules, and that the central folders have no import
//! circles.
//!
//! These parts are kept for released versions and their clients. Skip them on a first reading.
//!
//! | part | why it stays |
//! |---|---|
//! | `commands/known_scripts` | A cluster that is still in format 2 has no Lua, and its locks need the known scripts. New clusters use them too, for a digest whose source isn't stored. |
//! | `request/operation.rs`, and its counterpart in `fsm` | INCREX is in old logs and in the Rust API in this form. New commands are calls. |
//! | `server/config/extras.rs` | `ServerConfig` can't gain a field, so this carries the later flags into [`server::run`]. |
//! | `old_paths.rs` | Public items that have moved keep their paths. |

#![cfg_attr(not(feature = "server"), expect(dead_code, reason = "the server uses the rest"))]

// These files belong to the tests, which import this library by its name.
#[cfg(test)]
extern crate self as raftcache;
#[cfg(test)]
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "../tests/support/faulty_disk.rs"]
mod faulty_disk;
#[cfg(test)]
#[path = "../tests/support/ports.rs"]
mod ports;
#[cfg(test)]
#[path = "../tests/support/properties.rs"]
mod properties;
#[cfg(test)]
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "../tests/support/templates.rs"]
mod templates;
#[cfg(test)]
#[path = "../tests/support/tiers.rs"]
mod tiers;

// Tier 4 does the I/O.
pub mod client;
#[cfg(feature = "server")]
pub mod command_line;
#[cfg(feature = "server")]
pub mod frontend;
#[cfg(feature = "server")]
pub mod server;
pub mod tls;

// Tier 3 decides what a node does.
#[cfg(feature = "server")]
pub mod group;
#[cfg(feature = "server")]
pub mod lifecycle;
pub mod protocol;
#[cfg(feature = "server")]
pub mod router;
#[cfg(feature = "server")]
mod shards;
#[cfg(feature = "server")]
pub mod storage;

// Tier 2 has the engines.
#[cfg(feature = "server")]
pub mod fsm;
#[cfg(feature = "server")]
mod lua;
#[cfg(feature = "server")]
pub mod raft;
#[cfg(feature = "server")]
pub mod wal;

// Tier 1 defines requests, values and their bytes.
pub mod acl;
pub mod collection;
mod commands;
pub mod encoding;
pub mod format;
pub mod request;
mod slots;
mod types;
pub mod units;

// These stand beside the tiers.
pub mod address;
pub mod mutants;
#[cfg(feature = "server")]
mod old_paths;
#[cfg(feature = "server")]
pub mod os;

#[cfg(feature = "server")]
#[doc(hidden)]
pub use lua::isolated::isolated_interpreter;
