//! The router: what a client hears, and when. It has the queued and the forwarded requests.
//!
//! A [`Router`] owns a [`Group`](crate::group::Group), and together they are a *replica*: a node
//! without its sockets, disks and clocks. The server and the simulator run the same code, in turns.
//! A turn takes all inputs that have arrived, reads the clocks once, and returns the effects.
//!
//! ```text
//!  clients --Request--> +--------+ --submit to a stream---> +-------+ --DiskWrite--> disk
//!          <--Reply---- | Router | <--outcomes, messages--- | Group | <--Durable----
//!  peers <-PeerMessage->+--------+                          +-------+
//! ```
//!
//! The router can also take back a stream's waiting reads, say that a stream has seen an entry on
//! the leader, and hand over a forwarded write whose entry the group is about to apply. It sets
//! each request's deadline, which travels with the request, so that no second list of all requests
//! is needed.
//!
//! # A write
//!
//! A client sends `SET k v` to the leader. It arrives with a [`Ticket`](crate::group::Ticket),
//! which its reply will carry.
//!
//! 1. `router` has the request checked, and submits it to the group. `group/requests/submit` makes
//!    sure that there is memory for it, if need be by eviction, and proposes it to Raft as an entry
//!    of the log. `requests/writes` keeps the ticket until the entry is applied.
//! 2. The effects of the turn have the new entry, for the followers and for this node's disk.
//! 3. In a later turn, the leader learns that a majority has the entry on disk, and commits it.
//!    `requests/apply` applies it to the state machine, and `clients` passes the outcome on.
//!
//! If the client is connected to a follower, `forward` sends the request to the leader, and passes
//! the reply on to the client. Before all this, `bundles` joins the small writes of a pipeline.
//!
//! A write that would change nothing needs no entry. It waits in `queue` for its read index, and
//! `requests/without_entry` answers it.
//!
//! # A read on a follower
//!
//! Followers serve reads from their own state. A `GET k` waits in `requests/reads` for its read
//! index: the leader tells which entries were committed when the read arrived, and this node has to
//! apply them. So the read sees every write that was acknowledged before. Then `requests/streams`
//! executes it. If the key's TTL has just ended, the read may also have to wait for [log
//! time](crate::group::time::log_clock).
//!
//! A leader with a valid lease needs none of this: `requests/lease_reads` replies as soon as the
//! request arrives.
//!
//! # A failover
//!
//! The leader fails. Until the followers have elected a new one, their clients' writes wait in
//! `queue`, and linearizable reads in the group. Then:
//!
//! - The new leader continues log time where the last one left it.
//! - The followers find in their own logs which of their forwarded writes the old leader has
//!   committed, and reply to those. They forward the others again, and then the queued requests.
//! - If the old leader was only cut off, the writes of its own clients are still in its log. When
//!   it is back, they are applied if the new leader has them as well. Otherwise other entries
//!   replace them. Either way, clients that still wait are told the outcome.
//!
//! # What a client can rely on
//!
//! - *Order.* The requests of one connection take effect in the order in which they were sent. A
//!   read waits for the write before it. A write doesn't wait for the reads before it: they are
//!   served just before it is applied, at the latest.
//! - *Outcome.* An error says whether the request had no effect, or may have had one. The replica
//!   never repeats a request that may have had an effect. It may repeat one that had none, such as
//!   a write that a node refused because it doesn't lead.
//! - *Deadline.* Each request gets a reply within the request timeout, even without a majority.
//!   Only a write that is known to be committed by then waits longer, for its result.
//!   A blocking command has this deadline for each of its attempts. A request that waits for its
//!   client to take earlier replies has it from the end of that wait.
//!
//! # Which file has what
//!
//! | file | content |
//! |---|---|
//! | `router` | turns; what happens to a request: executed here, forwarded, or queued |
//! | `forward`, `forward_ids` | requests that a follower forwards to the leader |
//! | `receipts` | what the leader remembers about forwarded requests, in case a link breaks |
//! | `path` | whether requests reach the leader directly, or by way of a third node |
//! | `clients` | turns outcomes into replies, for a client or for the node that forwarded the request |
//! | `subscribers`, `subscription_starts`, `topics`, `audiences` | subscriptions on their way through the log, and the delivery of messages |
//! | `held_messages` | the messages that wait until a SUBSCRIBE is confirmed |
//! | `trackers` | the keys that clients have cached, and their invalidations |
//! | `delayed_replies` | the leader's replies that wait for such an invalidation |
//! | `watches` | the absent keys that clients watch, which have no version for EXEC to check |
//! | `waiters`, `waiter`, `wait_queues` | clients in a blocking command, and their attempts |
//! | `claims` | the waiters that time alone can serve |
//! | `seniority` | the leader's order among the waiters of all nodes |
//! | `windows` | the requests that wait until their client has taken earlier replies |
//! | `queue` | requests that wait for a leader, or for room at the leader |
//! | `unsettled` | the connections with a write whose outcome is unknown |
//! | `patience` | how long a busy leader lets a request wait |
//! | `monitor` | whether this node can serve, and which members are heard, for PING and the status |
//! | `sentinel` | which node SENTINEL names to clients |
//! | `problems` | which disks and links don't work, as this node sees it and as the others report it |
//! | `peers` | the addresses of other nodes, and which of them can't be reached |

mod audiences;
mod bundles;
mod claims;
mod clients;
mod delayed_replies;
mod forward;
mod forward_ids;
mod held_messages;
mod monitor;
mod path;
mod patience;
mod peers;
mod problems;
mod queue;
mod receipts;
#[expect(clippy::module_inception, reason = "the router itself is what the module is named for")]
mod router;
mod seniority;
mod sentinel;
mod subscribers;
mod subscription_starts;
mod topics;
mod trackers;
mod unsettled;
mod wait_queues;
mod waiter;
mod waiters;
mod watches;
mod windows;

pub(crate) use problems::{STALLED_AFTER, stalled};
pub use router::Router;
pub(crate) use router::hold::Hold;
