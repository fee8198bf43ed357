//! Raft consensus as a pure state machine.
//!
//! The nodes of a cluster agree on one sequence of entries, the log. Each node applies the
//! committed entries in order, so all of them reach the same state. An entry is committed once a
//! majority has it on disk, and a committed entry is never lost.
//!
//! **A write.** The leader appends the command to its log ([`Raft::propose`]). It sends the new
//! entries to all followers, and writes them to its own disk at the same time. A follower appends
//! them, and acknowledges them once they are durable. When a majority has an entry on disk, the
//! leader commits it, applies it and answers the client. The followers learn the new commit index
//! with the next message, and then apply the entry, too.
//!
//! **An election.** A follower that receives no message from a leader for an election timeout first
//! asks the others whether they would vote for it (pre-vote). If a majority would, it enters the
//! next term as a candidate, votes for itself and requests their votes. A node votes once per term,
//! and only for a candidate whose log is at least as up to date as its own. So the winner has all
//! committed entries. It first commits a no-op, and with it all entries of earlier terms. Only then
//! does it know the commit index.
//!
//! **A read.** A read needs no log entry. The leader tells which index is committed, after it has
//! made sure that it still leads, usually by a round of heartbeats. The node that received the read,
//! leader or follower, serves it once it has applied that index ([`Raft::read`]).
//!
//! # How to use it
//!
//! This module does no I/O, reads no clock and starts no threads. Its random choices depend only on
//! the seed in [`Config`]. The caller, which is the module `group`, passes inputs to the methods
//! of [`Raft`], which only change its state. [`Raft::ready`] then returns everything that there is
//! to do. Of that, the caller has to report only when the write is durable ([`Raft::durable`]),
//! which entries it has read from the journal ([`Raft::entries_read`]), and when a snapshot is no
//! longer in flight ([`Raft::snapshot_ended`]).
//!
//! ```text
//!   collect all inputs         messages, proposals, completed writes
//!   read the clock             once, and only now
//!   pass in each input         with that time
//!   ready(time)  ->  messages  send them at once
//!                    write     give it to the disk; call durable(seq) when it is synced
//!                    restore   load the state of this snapshot
//!   next_committed()           apply as many entries as a turn has time for
//!   released_reads()           then serve these reads
//! ```
//!
//! The order matters for safety. If the clock were read before the inputs arrive, a process that
//! was paused in between could serve a read from a lease that has expired. All durations are
//! differences of such times, never a number of ticks.
//!
//! Inputs only change state, so a hundred proposals between two calls of `ready` cost one append
//! per follower, one write and one fsync.
//!
//! # When a node may send what
//!
//! A node may say about its log, term and vote only what its disk would still have after a crash.
//! It keeps two positions: the end of its log in memory, and how much of the log is durable
//! ([`durability`]). Each message is made from these positions when it is sent, so none waits in a
//! queue for the disk.
//!
//! | statement | relies on | can be made |
//! |---|---|---|
//! | append, heartbeat, pre-vote, any rejection | nothing on this node's disk | at once |
//! | heartbeat response | the node's promise, which is only in memory | at once |
//! | vote request | own term and vote | when they are durable |
//! | counting the own vote, and so leading | own term and vote | when they are durable |
//! | granted vote | own term and vote | when they are durable |
//! | accepted append, up to `matched` | own log up to there | for the part that is verified and durable, and again when that grows |
//! | counting the leader's own log | own log | for the part that is durable |
//! | committing an entry | a majority's durable logs, at an entry of the current term | at once |
//! | applying an entry and answering the client | the commit index | at once, even before the own disk has the entry |
//!
//! # Which file has what
//!
//! | file | content |
//! |---|---|
//! | [`raft`](mod@raft) | [`Raft`]: passes each input to the current role, and returns what there is to do |
//! | [`status`] | [`Raft`]: what a caller can ask about its state |
//! | [`ready`] | the output and the errors |
//! | [`election`] | granting votes, starting elections, and changing roles |
//! | [`failover`] | early elections, after the connection to the leader has closed |
//! | [`candidate`] | pre-candidate and candidate: requesting and counting votes |
//! | [`follower`] | appending the leader's entries and acknowledging them |
//! | [`leader`] | committing entries, heartbeats |
//! | [`replication`] [`progress`] | what the leader sends to each follower, and what it knows of it |
//! | [`membership_change`] | adding, promoting and removing members |
//! | [`leadership_transfer`] | handing leadership to another node |
//! | [`snapshots`] | installing a snapshot on a follower |
//! | [`core`] | the state that a node keeps whatever its role |
//! | [`log`](mod@log) [`durability`] | the log in memory, and how much of it is durable |
//! | `replay` | applying the committed entries that a start has left on the disk |
//! | `room` | whether more commands fit on the disk and into memory |
//! | [`reads`] [`read_index`] [`rounds`] [`lease`] | reads without log entries |
//! | [`quorum`] | what a majority has reached or decided |
//! | [`entry`] [`message`] [`membership`] [`config`] [`time`] | the data types |
//! | [`invariants`] | what must always hold |
//!
//! # What is missing on purpose
//!
//! - *Joint consensus.* One member changes at a time, which needs no second kind of majority and no
//!   intermediate configuration.
//! - *Files.* If entries have left memory, the caller reads them from the journal and passes them
//!   in.
//! - *Queues of responses that wait for the disk.* See above.
//! - *Entries for removed or unknown nodes.* The only exception is that a removed node gets the
//!   entry that removes it, once that is committed.
//!
//! # Sources
//!
//! "The paper" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*;
//! Figures 2 and 8 are in it. "The thesis" is Ongaro, *Consensus: Bridging Theory and Practice*.

pub mod candidate;
pub mod config;
pub mod configurations;
pub mod core;
pub mod durability;
pub mod election;
pub mod entry;
pub mod failover;
pub mod follower;
pub mod invariants;
pub mod leader;
pub mod leadership_transfer;
pub mod lease;
pub mod log;
pub mod membership;
pub mod membership_change;
pub mod message;
pub mod progress;
pub mod quorum;
#[expect(clippy::module_inception, reason = "the module is named after its type `Raft`")]
pub mod raft;
pub mod read_index;
pub mod reads;
pub mod ready;
mod replay;
pub mod replication;
mod room;
pub mod rounds;
pub mod snapshots;
pub mod status;
pub mod time;

pub use config::{Config, ReadMode};
pub use durability::{DiskWrite, Recovered, WriteSeq};
pub use entry::{ClusterId, Entry, EntryId, HardState, Index, NodeId, Payload, SnapshotMeta, Term};
pub use membership::{Change, InvalidChange, Member, Membership, Replacement};
pub use membership_change::ChangeError;
pub use message::{Envelope, Message, ReadId};
pub use raft::{Raft, Role};
pub use ready::{Fault, Fetch, ProposeError, Ready};
pub use replay::EntriesOnDisk;
pub use time::Time;
