//! The router: it keeps the requests of each connection in order, and decides when each proceeds.
//!
//! A [`Router`] owns a [`Group`](crate::replica::group::Group), and together they are a node's pure core:
//! everything but its sockets, disks and clocks. The server and the simulator run the same code, in
//! turns. A turn takes all inputs that have arrived, reads the clocks once, and returns the
//! effects. `turn.rs` lists its phases.
//!
//! ```text
//!  clients --Request--> +--------+ --offer----------------> +-------+ --DiskWrite--> disk
//!          <--Reply---- | Router | <--outcomes, messages--- | Group | <--Durable----
//!  peers <-PeerMessage->+--------+                          +-------+
//! ```
//!
//! # A write
//!
//! A client sends `SET k v` to the leader. It arrives with a [`Ticket`](crate::replica::group::Ticket),
//! which its reply will carry.
//!
//! 1. `requests/arrival` gives it a slot in the queue of its connection, and charges it to the window.
//! 2. `requests/dispatch` offers it to the group. The group makes sure that there is memory for it,
//!    appends it to the log, and keeps the ticket until the entry is applied.
//! 3. The effects of the turn have the new entry, for the followers and for this node's disk.
//! 4. In a later turn, the leader learns that a majority has the entry on disk, and commits it. The
//!    group applies it to the state machine, and `requests/replies` passes the outcome on.
//!
//! If the client is connected to a follower, the group answers the offer with `Forward`, and
//! `forwarding` takes the request to the leader and the reply back. Before all this,
//! `requests/bundles` joins the small writes of a pipeline. A client at the cluster port is
//! redirected to the leader instead; see `requests/cluster_port`.
//!
//! # Why a request waits
//!
//! Each connection has one queue, in which a request keeps its slot until it is answered. Only the
//! first waiting request is tried. So a request waits for one of three reasons:
//!
//! - An earlier request of its connection waits.
//! - It is *paused*, because its connection has too much in flight, the client hasn't taken its
//!   replies, or the node lacks memory. See `requests/backpressure`.
//! - It is the first, and a stage has answered with a `Wait`. `try_request` in `requests/stages`
//!   lists the router's stages, and ends with those of `group/admission/offer`:
//!
//! | it waits for | `Wait` |
//! |---|---|
//! | a leader that can take it | `NoLeader`, `Handover`, `NewTerm`, `Retry` |
//! | this node to know its cluster | `Bootstrap`, `Format`, `Users`, `Certificates` |
//! | earlier requests of its connection, whose order could otherwise be lost | `OwnForwards`, `OwnWrite`, `OwnReads`, `OwnSubscriptions`, `Redirection` |
//! | requests of other connections that have to come first | `UnknownWrite`, `EarlierWrites`, `OlderWaiter` |
//! | its read index, if it is a write that changes nothing | `ReadIndex` |
//! | room at the leader | `Backlog`, `Memory`, `Script` |
//! | work that takes several turns | `LargeEntry`, `LongEntry` |
//!
//! No request is tried while it is certain to wait: without a leader, during a handover, or behind
//! forwarded requests that may come back. A waiting request has had no effect. If it times
//! out, the debug log names the last reason. With shards, a request may also wait in
//! `replica/shards/connection`, before it reaches any router.
//!
//! # A read on a follower
//!
//! Followers serve reads from their own state. A `GET k` waits in its slot for its read
//! index: the leader tells which entries were committed when the read arrived, and this node has to
//! apply them. So the read sees every write that was acknowledged before it arrived. Then the group
//! executes it. If the key's TTL has just ended, the read may also have to wait for
//! [log time](crate::replica::group::time::log_clock).
//!
//! If a connection has sent nothing but reads, the front end keeps them during that wait. They are
//! then served between two turns; see `group/requests/read_permit`.
//!
//! # A failover
//!
//! The leader fails. Until the followers have elected a new one, their clients' writes and
//! linearizable reads wait in their queues. Then:
//!
//! - The new leader continues log time where the last one left it.
//! - The followers find in their own logs which of their forwarded writes the old leader has
//!   committed, and reply to those. They forward the others again, and then the queued requests.
//! - If the old leader was only cut off, the writes of its own clients are still in its log. When
//!   it is back, they are applied if the new leader has them as well. Otherwise other entries
//!   replace them, and it forwards them. The later writes of their connections wait for that.
//!
//! # What a client can rely on
//!
//! - *Order.* The requests of one connection take effect in the order in which they were sent. A
//!   read waits for the write before it. A write doesn't wait for the reads before it: they are
//!   served just before it is applied, at the latest.
//! - *No holes.* If a request times out, the writes of its pipeline that haven't begun are refused too.
//! - *No overtaking.* A write that changes nothing is decided only after the writes that this node
//!   has appended or forwarded before it, and gets an entry if an older write of its key is queued.
//!   Any request but a stale read follows those writes of its keys at this node whose outcome is
//!   unknown.
//! - *Outcome.* An error says whether the request had no effect, or may have had one. The router
//!   never repeats a request that may have had an effect. It may repeat one that had none, such as
//!   a write that a node refused because it doesn't lead.
//! - *Deadline.* Each request gets a reply within the request timeout, even without a majority.
//!   Only a write that is known to be committed by then waits longer, for its result.
//!   A blocking command has this deadline for each of its attempts. The time behind earlier
//!   requests of the same connection doesn't count, and neither does a wait for the client.
//!
//! # The parts
//!
//! | part | job |
//! |---|---|
//! | `router` | the state, and what the server can ask between turns |
//! | `turn`, `applying` | the phases of a turn, and the loop that applies entries |
//! | `outbox` | the replies and messages of a turn |
//! | `requests` | the way of a request, from its arrival to its reply |
//! | `forwarding` | requests that a follower passes on to the leader |
//! | `blocking` | clients in a blocking command |
//! | `pubsub` | subscriptions and messages |
//! | `tracking` | clients that cache or watch keys |
//! | `own_changes` | the requests that this node makes by itself |
//! | `health` | whether this node and the other members can serve |
//! | `invariants` | what must hold after every turn |

mod applying;
mod blocking;
mod forwarding;
mod health;
mod invariants;
mod outbox;
mod own_changes;
mod pubsub;
mod requests;
#[expect(clippy::module_inception, reason = "the router itself is what the module is named for")]
mod router;
mod tracking;
mod turn;

pub(crate) use health::problems::{STALLED_AFTER, stalled};
pub use invariants::Invariants;
pub(crate) use requests::hold::Hold;
pub use router::Router;
