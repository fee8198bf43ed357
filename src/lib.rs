//! A key-value cache that speaks Redis and never loses an acknowledged write.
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
//! # The map of the code
//!
//! [`server`] and [`frontend`] own threads, sockets, clocks and files. Everything up to [`storage`],
//! except [`os`], is pure: time, randomness and the disk are passed in as values. That lets the tests run whole
//! clusters, faults included, from one seed, and repeat each run exactly.
//!
//! In `src/docs`, `internals/design.md` is an overview, `internals/source-names.md` explains the
//! project's own names, and `internals/contributing.md` shows how to add a command or a flag.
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
//!
//! # The way of a SET
//!
//! These files handle a SET on the leader, from the socket to the log. None hands it back to an
//! earlier one, other than as the result of a call. Checks, counters and encoding are left out.
//!
//! | file | what happens there |
//! |---|---|
//! | `frontend/net/connection.rs` | The bytes are read from the socket. |
//! | `frontend/pipeline/pipeline.rs` | It has them decoded, and queues the request. |
//! | `protocol/resp.rs`, `protocol/resp/parse.rs` | The bytes are parsed into arguments. |
//! | `commands/session.rs`, `commands/strings.rs` | The command's row is looked up, and the arguments become a request. |
//! | `server/event_loop/mod.rs` | A turn takes the queue. |
//! | `router/requests/bundles.rs` | In a pipeline, the request joins the small writes around it. |
//! | `router/requests/arrival.rs` | It is charged to the window of its connection, and gets its deadline. |
//! | `router/requests/dispatch.rs`, `router/requests/stages.rs` | It is next in its connection, and nothing holds it back. |
//! | `group/admission/offer.rs` | It passes the stages of admission, beginning with its route. |
//! | `group/admission/prepare.rs` | Its cost is estimated, and it is admitted. |
//! | `group/admission/propose.rs` | It gets its log time, and takes its place in the queue of its connection. |
//! | `group/core.rs` | It is proposed to Raft. |
//!
//! # Where does it happen?
//!
//! | question | start at |
//! |---|---|
//! | What becomes of a request? | [`router`]: it follows a write, a read and a failover through the files |
//! | Who gets a vote, and when does an election start? | `raft/election.rs` |
//! | When is an entry committed? | `raft/leader.rs`, `raft/quorum.rs` |
//! | How does a leader serve reads without asking the others? | `raft/lease.rs`, `group/requests/lease_reads.rs` |
//! | When is a write on disk? | [`wal`], `storage/journal.rs` |
//! | What happens when the disk is full? | [`wal`] notices it; a leader hands over (`raft/leadership_transfer.rs`); only if a majority is full, `group/admission/memory.rs` refuses writes |
//! | What does a node do with a damaged journal? | `wal/recovery.rs` finds the damage; `server/lifecycle/rebuild.rs` and `group/members/rebuild.rs` decide on a repair |
//! | What does a command do? | on a collection, the file of its type in `types/`; otherwise `fsm/execution/execute.rs` |
//! | How does a long command avoid an election? | `fsm/execution/call.rs`, `group/requests/long_calls.rs` |
//! | How does a script run? | `group/speculation/scripts.rs`, on the speculative state of `fsm/speculative/preview.rs`; `lua/calls.rs` has its commands |
//! | How does a blocked client get its element? | `router/blocking/waiters.rs` |
//! | How does a message reach its subscribers? | `types/hidden/subscriptions.rs`, `router/pubsub/subscribers.rs` |
//! | How does a repeated write take effect only once? | `fsm/sessions.rs`; only the binary protocol has sessions |
//! | When does a key expire? | `group/time/log_clock.rs` has the clock, [`fsm`] removes the keys, ticks in `group/time/ticks.rs` advance an idle log |
//! | When does a write wait, or get OOM? | `group/admission/memory.rs`, by the cost from `fsm/costs/forecast.rs` or from `group/speculation/dry_run.rs` |
//! | Why is a transaction that exceeds a limit refused as a whole? | `group/admission/transactions.rs`, by the bounds of `fsm/costs/demand.rs` or by a dry run |
//! | Which keys are evicted when memory is full? | `group/capacity/victims.rs`, `group/capacity/eviction.rs`, `request/eviction.rs` |
//! | What counts as a use of a key, or as a hit? | `group/requests/key_reads.rs`, by the flags in the command's row |
//! | Where does the memory limit come from? | `group/capacity/settings.rs`, `fsm/entries/memory.rs` |
//! | How do clients find their node? | `router/health/sentinel.rs` names a master; `router/requests/cluster_port.rs` redirects to the leader |
//! | How is a write forwarded to the leader? | `router/forwarding/forward.rs`; `router/forwarding/relay.rs` finds a relay if the link is lost |
//! | What happens when the leader's process exits or crashes? | `raft/failover.rs`, then `router/forwarding/forward.rs` |
//! | How does a follower serve reads? | `group/requests/reads.rs`, `raft/reads.rs` |
//! | How does a node catch up that was away? | `raft/replication.rs` sends entries; if they are no longer in the journal, `group/snapshots/transfer.rs` sends a snapshot |
//! | What happens to a node that applies entries too slowly? | `group/members/lag.rs`; `raft/follower.rs` bounds its memory, `group/snapshots/transfer.rs` lets it skip entries |
//! | When is a snapshot due? | `group/snapshots/take.rs`, `group/snapshots/replay.rs` |
//! | How are snapshots made, sent and installed? | `group/snapshots/transfer.rs` decides, `storage/snapshots.rs` does the work; `fsm/snapshot.rs` has the encoding |
//! | How is a backup made and restored? | `group/snapshots/backups.rs`; `server/offline/restore.rs`, `storage/backup.rs` |
//! | How does a slot move to another shard? | `shards/duties/coordinator.rs`, `fsm/sharding/maps.rs`, `fsm/sharding/moves.rs` |
//! | How does an import survive a failover? | `types/hidden/import.rs`, `fsm/execution/import.rs` |
//! | What becomes of a `redis.conf`? | `server/config/redis/table.rs` |
//! | When does a node create a cluster? | `lifecycle/machine.rs` |
//! | How do nodes with the same `--join` list bootstrap one cluster? | [`server::lifecycle::bootstrap`] |
//! | How does a node join, move or leave? | `group/members/joining.rs`, `group/members/replacement.rs`, `group/members/removal.rs`, `raft/membership_change.rs`, `server/lifecycle/join.rs` |
//! | How is a stale disk noticed, or a clone? | `group/integrity/rollback_check.rs`, `group/integrity/clone_check.rs` |
//! | How do two versions run together, and how is a cluster upgraded? | `group/members/upgrade.rs`; `wal/identity.rs` stops an older version |
//! | Which nodes may connect? | `server/peers/auth/accept.rs`; `group/auth/key_ring.rs` says how the node key changes |
//! | Who may do what? | `commands/permissions.rs` authorises a command, [`acl`] a request; `frontend/logins/gate.rs` handles logins |
//! | What does a Redis command become? | its row says so, such as that of SET in `commands/strings.rs`; `commands/mod.rs` shows the steps |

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
