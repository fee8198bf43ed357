//! A key-value cache that speaks Redis and never loses an acknowledged write.
//!
//! # For programs
//!
//! | item | what it is for |
//! |---|---|
//! | [`client`] | talks to a cluster: an async client that finds a node and retries safely |
//! | [`request`] | the requests that a client can send, and their replies |
//! | [`protocol::binary`] | encodes and decodes them, for a client of your own |
//! | [`server::run`] | runs a node in your process |
//!
//! These items, and the types that they name, keep working in later releases; enums may gain
//! variants. **Everything else is internal.** It is public for our tests, and may change.
//!
//! A program that only needs the client sets `default-features = false`. That leaves out the feature
//! `server`: the node, its interpreter for Lua, and both programs.
//!
//! # The map of the code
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
//! | [`acl`] | users and their rights; `fsm` and the modules that handle requests import it | `request` `encoding` |
//! | `commands` | the one table of Redis' commands, and the session that makes requests of a client's words | `acl` `request` `units` `encoding` |
//! | `lua` | the interpreter for scripts, in a sandbox | `commands` `acl` `request` `encoding`; `json.rs` also `os` |
//! | [`raft`] | consensus: elections, replication, commits, membership, leases | `encoding` |
//! | [`fsm`] | the data: applies commands, expires keys, counts memory, makes snapshots | `request` `encoding` |
//! | [`os`] | all that differs between Linux, macOS and Windows: files, clocks, sockets, signals and statistics | – |
//! | [`wal`] | the files: the write-ahead log, called the journal, and snapshots | `raft` `encoding`; `disk.rs` also `os` |
//! | [`group`] | what the cluster decides: `raft`, `fsm`, log time, snapshots, admission and eviction | `raft` `fsm` `lua` `commands` `request` `encoding` |
//! | `shards` | several clusters as one: routing by slot, tunnels, and the coordinator of moves | `group` `fsm` `raft` `commands` `request` `collection` `encoding` |
//! | [`router`] | what a client hears, and when: queued and forwarded requests, deadlines | `shards` `group` `raft` `request` |
//! | [`protocol`] | a codec for each protocol of clients, and one for messages between nodes | `commands` `request` `encoding`; `peer` also `raft` `group` |
//! | [`storage`] | the work of the disk threads: writes the journal and snapshots, opens them at the start | `raft` `fsm` `wal` `group` `request` `encoding` |
//! | [`address`] | completes addresses whose host or port is left open | – |
//! | [`command_line`] | the rules by which both programs read their arguments and variables | `address` |
//! | [`tls`] | certificates, their checks, and the encryption of a connection | – |
//! | [`frontend`] | client connections and metrics | `protocol` `commands` `group` `request` `address` `tls` `os` |
//! | [`server`] | the event loop, links between nodes, disk threads, flags | all |
//! | [`client`] | an async client for the binary protocol | `request` `protocol` `tls` |
//! | [`mutants`] | rules that tests break on purpose; not part of a normal build | – |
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
//! # How to add a command
//!
//! A new command on keys is a *call*: one row and one function, in the file of its type in `types/`.
//! The row goes into `commands!` at the top of that file. This one would go into `types/set.rs`:
//!
//! ```text
//! /// Removes a member from a set, and returns the number of members that are left.
//! "SDROP key member"
//! "sdrop" 3 [] [Write Set Fast] [DELETE_IF.at(1)], since: Format::V5 => Change(sdrop);
//! ```
//!
//! ```text
//! fn sdrop(words: &Words, data: &mut Data) -> Outcome {
//!     let (key, member) = (&words[1], Name::member(&words[2]));
//!     if data.get(key, Set)?.get(member).is_some() {
//!         data.edit(key, Set).remove(member);
//!     }
//!     Ok(count(data.get(key, Set)?.len()))
//! }
//! ```
//!
//! | part of the row | meaning | see |
//! |---|---|---|
//! | summary, syntax | the texts for `help` in a console | `commands/syntax.rs` |
//! | name, arity | the number of words includes the name; a negative one is a minimum | |
//! | flags | such as `GROWS`, for a write that needs memory | `types/base/facts.rs` |
//! | categories, keys | the ACL categories; where the keys are, and what it does to them. Take both, and the arity, from COMMAND INFO of Redis | `types/base/declaration.rs` |
//! | `since` | the first format that has it: the one that is not yet released. Import `crate::format::Format` | [`format`](mod@format) |
//! | function | `Query` if it only reads, else `Change`; further fields may follow it | `types/base/definition.rs` |
//!
//! The function parses with `types/base/words.rs`, reaches its keys through `types/base/data.rs`, and
//! makes long replies with `types/base/reply.rs`. The top of its file draws the rows of the type.
//!
//! All protocols, MULTI, scripts, COMMAND, rights, shards and `cachecli` need no further code. If
//! `commands/unknown.rs` lists the command as missing, remove it there. Tests then ask for its name in
//! `src/docs/commands.md`, for a template in `tests/compatibility/differential/types`, and for a line in
//! `tests/compatibility/commands.txt`, which `RECORD=1 cargo test --test compatibility commands::` writes.
//!
//! - **Check first, then edit.** There is no undo, so a pop makes its reply before it removes
//!   anything. Edit only if a change is certain, because an edit fails a WATCH.
//! - **Spend before you work,** and before the first edit. `Data::spend` counts rows. If they are
//!   many, the function ends there, and runs again on a worker thread.
//! - **State the cost.** The leader bounds a write's memory and work by its row. If the command adds
//!   or visits more than its words, name `size`, `uses_reserve` or `visits` there, `returns` if it
//!   replies with more, and `removes` if it trims. If the size of its keys doesn't bound its steps and
//!   its reply, say so in `reach`. A test compares these bounds with what its templates really use.
//! - **Declare a limit's error** in `types/base/limit_errors.rs`, if Redis lacks that limit. It then
//!   cancels the whole transaction or script.
//! - **Name the event.** Each edited key gets a keyspace notification with the name of the command.
//!   If Redis sends another one, or not always, set `event` in the row or call `Data::notify`.
//! - **Never panic.** That would stop all nodes at every start.
//! - **Never compare its name in another file.** Code that treats it differently asks for a fact in
//!   its row.
//! - Old logs are applied again, and sessions keep replies. So once a format is released, the
//!   effects, replies and spending of its commands change only with a new format. A new option needs
//!   `options_since` in the row, and a [`Feature`](format::Feature) that `Data::format` is asked for
//!   where the option is parsed.
//!
//! A command about a connection or the node has the same kind of row, in `commands/connection/` or
//! `commands/node/`. Its function returns a `Plan`; see `commands/plan.rs`.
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
//! | `protocol/resp.rs`, `protocol/resp/parse.rs` | The bytes become words. |
//! | `commands/session.rs`, `commands/strings.rs` | The words find their row, and become a request. |
//! | `server/event_loop/mod.rs` | A turn takes the queue. |
//! | `router/requests/dispatch.rs` | The request gets its deadline and its route. |
//! | `group/requests/prepare.rs` | Its cost is estimated, and it is admitted. |
//! | `group/requests/submit.rs` | It gets its log time, and takes its place in its stream. |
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
//! | What happens when the disk is full? | [`wal`] notices it; a leader hands over (`raft/leadership_transfer.rs`); only if a majority is full, `group/capacity/admission.rs` refuses writes |
//! | What does a node do with a damaged journal? | `wal/recovery.rs` finds the damage; `server/lifecycle/rebuild.rs` and `group/members/rebuild.rs` decide on a repair |
//! | What does a command do? | on a collection, the file of its type in `types/`; otherwise `fsm/execution/execute.rs` |
//! | How does a long command avoid an election? | `fsm/execution/call.rs`, `group/requests/long_calls.rs` |
//! | How does a script run? | `group/requests/scripts.rs`, on `fsm/costs/preview.rs`; `lua/calls.rs` has its commands |
//! | How does a blocked client get its element? | `router/blocking/waiters.rs` |
//! | How does a message reach its subscribers? | `types/hidden/subscriptions.rs`, `router/pubsub/subscribers.rs` |
//! | How does a repeated write take effect only once? | `fsm/sessions.rs`; only the binary protocol has sessions |
//! | When does a key expire? | `group/time/log_clock.rs` has the clock, [`fsm`] removes the keys, ticks in `group/time/ticks.rs` advance an idle log |
//! | When does a write wait, or get OOM? | `group/capacity/admission.rs`, by the cost from `fsm/costs/forecast.rs` or from `group/requests/scripts/dry_run.rs` |
//! | Why is a transaction that exceeds a limit refused whole? | `group/requests/transactions.rs`, by the bounds of `fsm/costs/demand.rs` or by a dry run |
//! | Which keys are evicted when memory is full? | `group/capacity/victims.rs`, `group/capacity/eviction.rs`, `request/eviction.rs` |
//! | Where does the memory limit come from? | `group/capacity/settings.rs`, `fsm/entries/memory.rs` |
//! | How do clients find their node? | `router/health/sentinel.rs` names a master; `router/requests/cluster_port.rs` redirects to the leader |
//! | How is a write forwarded to the leader? | `router/forwarding/forward.rs`; `router/forwarding/relay.rs` finds a relay if the link is lost |
//! | What happens when the leader's process ends? | `raft/failover.rs`, then `router/forwarding/forward.rs` |
//! | How does a follower serve reads? | `group/requests/reads.rs`, `raft/reads.rs` |
//! | How does a node catch up that was away? | `raft/replication.rs` sends entries; if they are no longer in the journal, `group/snapshots/transfer.rs` sends a snapshot |
//! | What happens to a node that applies entries too slowly? | `group/members/lag.rs`; `raft/follower.rs` bounds its memory, `group/snapshots/transfer.rs` lets it skip entries |
//! | When is a snapshot due? | `group/snapshots/take.rs`, `group/snapshots/replay.rs` |
//! | How are snapshots made, sent and installed? | `group/snapshots/transfer.rs` decides, `storage/snapshots.rs` does the work; `fsm/snapshot.rs` has the encoding |
//! | How is a backup made and restored? | `group/snapshots/backups.rs`; `server/offline/restore.rs`, `storage/backup.rs` |
//! | How does a slot move to another shard? | `shards/duties/coordinator.rs`, `fsm/sharding/maps.rs`, `fsm/sharding/moves.rs` |
//! | How does an import survive a failover? | `types/hidden/import.rs`, `fsm/execution/import.rs` |
//! | How do nodes with the same list found one cluster? | [`server::lifecycle::founding`] |
//! | How does a node join, move or leave? | `group/members/joining.rs`, `group/members/replacement.rs`, `group/members/removal.rs`, `raft/membership_change.rs`, `server/lifecycle/join.rs` |
//! | How is an old copy of a disk noticed, or a clone? | `group/integrity/rollback_check.rs`, `group/integrity/clone_check.rs` |
//! | How do two versions run together, and how is a cluster upgraded? | `group/members/upgrade.rs`; `wal/identity.rs` stops an older program |
//! | Which nodes may connect? | `server/peers/auth/accept.rs`; `group/auth/key_ring.rs` says how the node key changes |
//! | Who may do what? | `commands/rights.rs` judges a command, [`acl`] a request; `frontend/logins/gate.rs` handles logins |
//! | What does a Redis command become? | its row says so, such as that of SET in `commands/strings.rs`; `commands/mod.rs` shows the steps |
//!
//! # Glossary
//!
//! Other terms are those of the Raft thesis and of Redis.
//!
//! | term | meaning |
//! |---|---|
//! | backlog | The entries that a node hasn't applied yet. The leader bounds its own by their estimated work. |
//! | call | A command that travels as its words and runs as one function, as all do on collections. |
//! | ceiling, reserve | The ceiling is the size beyond which no write takes the data set: the memory limit plus the reserve. |
//! | cluster format | A number in the replicated state that says what nodes may store and send. `cachecli upgrade` raises it. A node *marks its identity* with it, which stops older programs. |
//! | data directory, incarnation | The incarnation is a random number that a data directory gets when it is created. With it, a node that lost its disk can't pass for the old one. |
//! | evidence | The last entry that each member has acknowledged. Every node keeps it, to notice a disk that has lost entries. |
//! | inquiry | A follower's question to the leader: what became of the forwarded requests that have no reply? |
//! | journal, mark | The journal is the write-ahead log. Its mark records up to where it was synced, so that recovery can tell damage from a write that a power cut interrupted. |
//! | log time | The clock by which keys expire. The leader writes it into the log, so all nodes agree on it. Its *offset* is the wall clock minus log time. |
//! | mutant | A rule that is broken on purpose, to prove that a test notices. `mutants::on(…)` in the code marks the place. In a normal build it is the constant `false`. |
//! | node key, ring | The secret that members prove to each other. A node's ring holds it, and during a change also the next one. |
//! | preview, dry run | The preview has the keys as they will be once the leader's whole log is applied. Scripts run on it. So does the dry run of a write, which shows how much memory that needs and whether it exceeds a limit. |
//! | promise | After a node hears from a leader, it votes for no other node for a while. The leader's lease relies on these promises. |
//! | relay | A follower that passes requests and replies on, for a node that has lost only its link to the leader. |
//! | replica | A router with its group: one node without its sockets, disks and clocks. |
//! | row | The declaration of a command, with all facts about it. In `collection`, a row is one element. |
//! | run | One process of a node, known by a random number. A copy of a data directory has the same incarnation, but another run. |
//! | seed | The file from which a node founds a new cluster, after `cached restore` or `cached recover`. In tests, a seed is the number from which all randomness follows. |
//! | session | A client's numbered writes in the binary protocol. A write that is sent twice takes effect once. In `commands`, a session is the state of one connection. |
//! | shard, map, tunnel | A shard is a cluster that owns some slots, as the map says. A tunnel is the connection on which a node is a client of another shard. |
//! | receipt, testimony | A receipt lets a node learn the outcome of a write whose tunnel has broken. A testimony is what one shard's map says about another, and can prove that one out of date. |
//! | slot | One of 16,384 parts of the key space, by a hash of the key, as in Redis Cluster. |
//! | state hash | A checksum over all data. Nodes compare it to find out whether their states differ. |
//! | stream | The requests of one connection, which take effect in order. The group knows no more about a client. The value type of this name is unrelated. |
//! | ticket | Identifies a request: the number of its connection and its number there. |
//! | ordering thread | The thread of the event loop. It owns the replica, and puts all requests in order. |
//! | turn | One pass of the event loop: take all inputs, decide, then write and send. |
//! | waiter, attempt | A client in a blocking command, and one execution of that command for it. |

#![cfg_attr(not(feature = "server"), expect(dead_code, reason = "the server uses the rest"))]

// These files belong to the tests, which import this library by its name.
#[cfg(test)]
extern crate self as raftcache;
#[cfg(test)]
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "../tests/support/faulty_disk.rs"]
mod faulty_disk;
#[cfg(test)]
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "../tests/support/templates.rs"]
mod templates;

pub mod acl;
pub mod address;
pub mod client;
pub mod collection;
#[cfg(feature = "server")]
pub mod command_line;
mod commands;
pub mod encoding;
pub mod format;
#[cfg(feature = "server")]
pub mod frontend;
#[cfg(feature = "server")]
pub mod fsm;
#[cfg(feature = "server")]
pub mod group;
#[cfg(feature = "server")]
mod lua;
pub mod mutants;
#[cfg(feature = "server")]
mod old_paths;
#[cfg(feature = "server")]
pub mod os;
pub mod protocol;
#[cfg(feature = "server")]
pub mod raft;
pub mod request;
#[cfg(feature = "server")]
pub mod router;
#[cfg(feature = "server")]
pub mod server;
#[cfg(feature = "server")]
mod shards;
mod slots;
#[cfg(feature = "server")]
pub mod storage;
pub mod tls;
mod types;
pub mod units;
#[cfg(feature = "server")]
pub mod wal;
