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
//! [`replica`] stands between the event loop and `raft` and `fsm`. It keeps each connection's
//! requests in order, forwards writes to the leader, and enforces the limits.
//!
//! # Where to start
//!
//! | to | read |
//! |---|---|
//! | follow one SET through the real functions | `src/docs/internals/a-write.md` |
//! | see the four modules alone survive a power cut | `tests/wal/a_write.rs` |
//! | get an overview of the rest | `src/docs/internals/design.md` |
//! | find the file that answers a question | `src/docs/internals/code-map.md` |
//! | look up one of the project's own names | `src/docs/reference/glossary.md`, and the end of this page |
//! | add a command or a flag | `src/docs/internals/contributing.md` |
//!
//! # For programs
//!
//! | item | what it is for |
//! |---|---|
//! | [`client`] | talks to a cluster: an async client that finds a node and retries safely |
//! | [`request`] | the requests that a client can send, and their replies |
//! | [`protocol::binary`] | encodes and decodes them, for a client of your own |
//! | [`server::run_with`] | runs a node in your process, with the [`server::Settings`] that [`server::Flags`] give |
//!
//! The Rust API is what the manual shows of these items, with the types that they name. It keeps
//! working in later releases, but enums may gain variants, and `#[non_exhaustive]` structs may gain
//! fields.
//!
//! **Everything else is internal,** and may move or change in any release. It is public because
//! `cachecli` and our tests are other crates. [`raft`], [`wal`], [`fsm`], [`replica`] and the rest of
//! [`protocol`] are documented here only as a guide for readers.
//!
//! A program that only needs the client sets `default-features = false`. That leaves out the feature
//! `server`: the node, its interpreter for Lua, and both binaries.
//!
//! # Folders
//!
//! A folder imports only folders that stand below it in this table. The pure ones get time,
//! randomness and the disk as values. That lets the tests run whole clusters, faults included, from
//! one seed, and repeat each run exactly.
//!
//! | folder | job | pure |
//! |---|---|---|
//! | [`server`] | a node's threads, sockets and files: the event loop, clients, peers and flags | no |
//! | [`client`] | the Rust client | no |
//! | [`replica`] | what a node decides: routing, admission, snapshots, shards and how it starts | yes |
//! | **[`protocol`]** | a codec for each protocol of clients, and the page at `/ui` | yes |
//! | **[`wal`]** | the write-ahead log, whose files are called the journal, and the snapshot files | yes, but for `disk.rs` |
//! | **[`raft`]** | consensus: elections, replication, commits, membership and leases | yes |
//! | **[`fsm`]** | the data: applies commands, expires keys, counts memory, and makes snapshots | yes |
//! | `lua` | the interpreter for scripts, in a sandbox | yes |
//! | `commands` | the table of Redis' commands, and the session that turns arguments into requests | yes |
//! | `acl` | users and their permissions | yes |
//! | [`request`] | what a client can ask, the replies, and their encoding | yes |
//! | `types` | keys, their slots, and their values: hashes, lists, sets, streams and the rest | yes |
//! | `tls` | certificates, their checks, and the encryption of a connection | no |
//! | `os` | everything that differs between Linux, macOS and Windows | no |
//! | `util` | helpers that know no request: encodings, formats, units and addresses | mostly |
//!
//! `tests/repository/tidy.rs` checks these rules and finer ones, such as that `fsm` doesn't import
//! `raft`. The folder `docs` has the manual.
//!
//! # Names in the source
//!
//! The manual's glossary has the terms that users meet too.
//!
//! | name | meaning |
//! |---|---|
//! | acknowledged indexes | The last index that each member has acknowledged, by which nodes detect a stale disk |
//! | call | A command that the log stores as its arguments, such as any command on a collection. In `lifecycle`, a connection by which a node contacts an address |
//! | closed | A node or key ring is closed if other nodes have to prove a password to join |
//! | `deadline_ms` | The expiry time of a key or a field, in milliseconds |
//! | `Found` | The request of `cachecli bootstrap` |
//! | guard | A security setting of one node, or a precondition of a batch. The Rust API has both names |
//! | inquiry | A follower's question to the leader about forwarded requests that have no reply |
//! | key ring | A node's node key, and during a rotation also the next key |
//! | mutant | A rule that is broken on purpose, to prove that a test notices |
//! | pinned | A blocking `XREAD` is pinned once each `$` is replaced by an id. The log is pinned while it is kept for a follower |
//! | router, group | The two parts of a node without its sockets, disks and clocks. The router keeps each connection's requests in order, and owns the group, which has Raft and the data |
//! | row | A name with its value in a `collection`. An element of a Redis type takes one or more rows |
//! | `Run` | In `group` and between nodes, one process instance of a node, known by a random number |
//! | seed | The file from which a restored node bootstraps its cluster. In tests, the number from which all randomness follows |
//! | session | In `commands`, the state of one connection |
//! | `standing` | In a `Report`, the replicated state of a shard: its slots and its copy of the map |
//! | step | In an import, one transaction that also stores the position in the source |
//! | task | In `shards`, a future for work that takes several requests to shards |
//! | ticket | The id of a request: the number of its connection, and its sequence number on that connection |
//! | waiter, attempt | A client in a blocking command, and one execution of that command for it |
//! | watermark | The offset up to which a segment is known to be synced |

#![cfg_attr(not(feature = "server"), expect(dead_code, reason = "the server uses the rest"))]

// These files belong to the tests, which import this library by its name.
#[cfg(test)]
extern crate self as raftcache;
#[cfg(test)]
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "../tests/support/faulty_disk.rs"]
mod faulty_disk;
#[cfg(test)]
#[path = "../tests/support/lone_router.rs"]
mod lone_router;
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

#[doc(hidden)]
pub mod acl;
pub mod client;
mod commands;
#[cfg(feature = "server")]
pub mod fsm;
#[cfg(feature = "server")]
mod lua;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod os;
pub mod protocol;
#[cfg(feature = "server")]
pub mod raft;
#[cfg(feature = "server")]
pub mod replica;
pub mod request;
#[cfg(feature = "server")]
pub mod server;
#[doc(hidden)]
pub mod tls;
mod types;
#[doc(hidden)]
pub mod util;
#[cfg(feature = "server")]
pub mod wal;

#[cfg(feature = "server")]
#[doc(hidden)]
pub use lua::isolated::isolated_interpreter;
