//! The front end: the sockets and codecs of clients, and the counters about them.
//!
//! A [`Frontend`] exchanges plain data with the *ordering thread*, which runs the replica. It
//! shares no state with it, and it never waits: the server calls it when there is something to do.
//!
//! ```text
//!                          +-----------+ --Input: requests, closed connections--> +----------+
//!  clients <== Sockets ==> | front end |                                          | ordering |
//!                          +-----------+ <--Output: replies, pushes, settings---- +----------+
//! ```
//!
//! A node has one front end, which runs on the ordering thread itself. So its [`Host`] can answer
//! a read at once while the node leads and its lease is valid.
//!
//! # Rounds
//!
//! There is no task per connection. A ready socket, a reply or a timer *wakes* a connection, and a
//! *round* serves all woken connections. They all read before the first small reply is written, so
//! a client with many connections is woken once for many replies.
//!
//! Messages from other nodes have to wait during a round. So each turn of the replica gives the
//! clients a limited *budget* of work. A connection that has work left after a round is *deferred*:
//! it continues in a later round, in the order in which connections were deferred. A request is
//! never interrupted, so the budget may be exceeded by one request.
//!
//! # Files
//!
//! A file imports only those above it.
//!
//! | file | what it does |
//! |---|---|
//! | `limits` | lists what one client, and all of them together, may demand |
//! | `metrics` | counts requests and writes `/metrics` |
//! | `pause` | implements CLIENT PAUSE |
//! | `worker` | runs slow jobs of connections on another thread |
//! | `listener` | accepts clients and closes their sockets, on another thread |
//! | `sockets` | reports ready sockets, receives and sends |
//! | `replies` | keeps the replies of a client in order, and estimates their sizes |
//! | `gate` | logs a client in, and checks its rights |
//! | `context` | holds what connections have in common, for INFO, CLIENT LIST and SLOWLOG |
//! | `pipeline` | turns the bytes of a client into requests, and replies into bytes |
//! | `encryption` | recognises TLS, decrypts requests and encrypts replies |
//! | `connection` | reads and writes one socket, and enforces timeouts and limits on memory |
//! | this one | admits clients and runs the rounds |

mod connection;
mod context;
mod encryption;
mod gate;
mod limits;
mod listener;
mod metrics;
mod pause;
mod pipeline;
mod replies;
mod sockets;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use siphasher::sip128::SipHasher13;

pub use context::Host;
pub use limits::ClientLimits;
pub use listener::ACCEPT_RETRY_DELAY;
pub use metrics::Metrics;
pub use sockets::{LISTENERS, Readiness, Socket, Sockets, TcpSockets};
pub use worker::{Job, Worker};

use crate::acl::Users;
use crate::group::{Counts, Input, Ticket};
use crate::protocol::Protocol;
use crate::protocol::http::HttpSettings;
use crate::request::{MemoryLimit, Reply, Request};
use crate::tls::Tls;
use connection::{Connection, earlier};
use context::{ByConnection, Common, Context};
use encryption::{Acceptor, Encryption};
use replies::SlotReply;

/// Maximum number of clients that are accepted in one round.
const ACCEPTS_PER_ROUND: usize = 128;

/// Maximum number of sockets that are closed in one round.
const CLOSES_PER_ROUND: usize = 128;

/// Serving this many connections in one round uses up the budget. Each of them takes system calls,
/// even if it has sent only one byte or has disconnected.
const CONNECTIONS_PER_ROUND: usize = 1024;

/// A message from the ordering thread to a front end.
#[derive(Debug)]
pub enum Output {
    /// The replies of a turn.
    Replies(Vec<(Ticket, Reply)>),
    /// An encoded message for the connection with this number. It follows the replies to all
    /// requests that are decoded by now. A connection that is closed or closing ignores it.
    Push(u64, Bytes),
    /// The order to close the connection with this number at once, as CLIENT KILL does.
    Kill(u64),
    /// The memory limit after all inputs that were taken so far, for INFO and CONFIG GET.
    MemoryLimit(MemoryLimit),
    /// The counts of the replica and the cluster format, for INFO and `/metrics`.
    Counts(Counts),
    /// The users have changed.
    Users(Arc<Users>),
    /// The duration of a turn of the event loop.
    TurnTook(Duration),
    /// The time that the replica took for a turn in which it applied entries.
    ApplyTook(Duration),
    /// The time from the proposal of an entry to its application, for the slowest one of a turn.
    CommitTook(Duration),
    /// The order to accept and read no more, and to close each connection after its last reply.
    Close,
}

/// Serves the clients of a node.
pub struct Frontend<S = TcpSockets> {
    sockets: S,
    common: Common,
    connections: Connections,
    next_id: u64,
    /// The time of the next attempt to accept clients. `None` if no client waits.
    accept_at: Option<Instant>,
    /// `None` if the node has no certificate.
    acceptor: Option<Arc<Acceptor>>,
}

impl<S: Sockets> Frontend<S> {
    /// Creates a front end without clients. INFO and CONFIG GET show `port` and `memory`.
    pub fn new(sockets: S, limits: ClientLimits, port: u16, memory: MemoryLimit) -> Self {
        let common = Common::new(limits, port, memory);
        Self {
            sockets,
            common,
            connections: Connections::default(),
            next_id: 1,
            accept_at: None,
            acceptor: None,
        }
    }

    /// Lets new clients use TLS. Their handshakes run on `worker`.
    pub fn offer_tls(&mut self, tls: Arc<Tls>, worker: Worker) {
        self.common.tls = Some(Arc::clone(&tls));
        self.acceptor = Some(Arc::new(Acceptor::new(tls, worker)));
    }

    /// Sets the address to which joining nodes are sent.
    pub fn set_peer_address(&mut self, address: &str) {
        self.common.peer_address = address.to_owned();
    }

    /// Prepares for logins. Passwords are hashed on `worker`, and `key` is a random number.
    pub fn set_up_logins(&mut self, worker: Worker, key: u128, http: HttpSettings) {
        self.common.logins.worker = worker;
        self.common.logins.tagger = SipHasher13::new_with_key(&key.to_le_bytes());
        self.common.http = Arc::new(http);
    }

    /// Finds the sockets that have become ready, and runs a round.
    pub fn poll(&mut self, host: &mut dyn Host) -> io::Result<()> {
        self.sockets.poll(|id, readiness| {
            if id == LISTENERS {
                self.accept_at.get_or_insert_with(|| host.now());
            } else if let Some(connection) = self.connections.open.get_mut(&id) {
                connection.note_readiness(readiness);
                self.common.woken.push(id);
            }
        })?;
        self.run_round(host);
        Ok(())
    }

    /// Takes the inputs for a turn, and renews the budget.
    pub fn take_inputs(&mut self) -> impl Iterator<Item = Input> {
        self.common.budget = self.common.limits.work_per_turn;
        self.common.inputs.drain(..)
    }

    /// Takes the requests to found a cluster out of the inputs, each with the addresses to leave
    /// out. Those of clients without the right stay, so that the replica refuses them.
    pub fn take_founding_requests(&mut self, users: &Users) -> Vec<(Ticket, Vec<String>)> {
        let mut taken = Vec::new();
        self.common.inputs.retain_mut(|input| {
            if let Input::Request { ticket, request, claim } = input
                && claim.check(users, request).is_ok()
                && let Request::Found { without } = request
            {
                taken.push((*ticket, std::mem::take(without)));
                return false;
            }
            true
        });
        taken
    }

    /// Takes the outputs of a turn, and runs a round. This has to follow every turn.
    pub fn deliver(&mut self, outputs: impl IntoIterator<Item = Output>, host: &mut dyn Host) {
        let common = &mut self.common;
        for output in outputs {
            match output {
                Output::Replies(replies) => self.connections.set_replies(replies, common),
                Output::Push(id, message) => {
                    if let Some(connection) = self.connections.open.get_mut(&id) {
                        connection.pipeline.push(&message);
                        common.woken.push(id);
                    }
                }
                Output::Users(users) => self.connections.set_users(users, common),
                Output::Kill(id) => common.kill(id),
                Output::MemoryLimit(limit) => common.show_memory_limit(limit),
                Output::Counts(counts) => common.counts = counts,
                Output::TurnTook(took) => {
                    common.metrics.longest_turn = common.metrics.longest_turn.max(took);
                    common.note_event("event-loop", took);
                }
                Output::ApplyTook(took) => common.metrics.apply.observe(took.as_secs_f64()),
                Output::CommitTook(took) => {
                    common.metrics.commit.observe(took.as_secs_f64());
                    common.note_event("commit", took);
                }
                Output::Close => {
                    self.sockets.stop_listening();
                    common.is_stopping = true;
                    common.pause.set(None, host.now());
                    common.woken.extend(self.connections.open.keys());
                }
            }
        }
        self.run_round(host);
    }

    /// Whether inputs or connections wait for a turn.
    pub fn needs_turn(&self) -> bool {
        let Common { inputs, woken, is_stopping, .. } = &self.common;
        let Connections { deferred, ended, .. } = &self.connections;
        // The notice of a closed connection can wait for the next turn, unless there are many.
        let can_wait = |input| matches!(input, &Input::ConnectionClosed { .. }) && !is_stopping;
        let has_inputs = inputs.len() > CLOSES_PER_ROUND || !inputs.iter().all(can_wait);
        has_inputs || !woken.is_empty() || !deferred.is_empty() || !ended.is_empty()
    }

    /// The time at which a round is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        earlier(self.connections.timers.first().map(|&(at, _)| at), self.accept_at)
    }

    /// Number of open connections.
    pub fn connection_count(&self) -> usize {
        self.connections.open.len() + self.connections.ended.len()
    }

    /// The counts and durations that `/metrics` shows.
    pub fn metrics(&self) -> &Metrics {
        &self.common.metrics
    }

    fn run_round(&mut self, host: &mut dyn Host) {
        let now = host.now();
        self.connections.serve(&mut Context { id: 0, now, common: &mut self.common, host });
        // This comes last, so that a new client can take the place of one that has just left.
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = self.accept(now).unwrap_or_else(|error| {
                let delay_ms = ACCEPT_RETRY_DELAY.as_millis();
                log::warn!("cannot accept a connection: {error}; trying again in {delay_ms} ms");
                Some(now + ACCEPT_RETRY_DELAY)
            });
        }
    }

    /// Accepts waiting clients. Returns when to continue, or `None` if no client is left.
    fn accept(&mut self, now: Instant) -> io::Result<Option<Instant>> {
        let limit = self.common.limits.connections;
        for _ in 0..ACCEPTS_PER_ROUND {
            let Some(socket) = self.sockets.accept(self.next_id)? else { return Ok(None) };
            if self.connection_count() >= limit {
                log::warn!(
                    "closed a new connection: the limit of {limit} clients is reached; raise \
                     --max-connections, and the limit on open files if necessary"
                );
                continue;
            }
            self.common.add_client(self.next_id, socket.addresses(), now);
            let connection = Connection::new(socket, self.acceptor.clone().map(Encryption::new));
            self.connections.open.insert(self.next_id, Box::new(connection));
            self.next_id += 1;
        }
        Ok(Some(now))
    }
}

/// Times at which connections are woken, at most one for each.
type Timers = BTreeSet<(Instant, u64)>;

/// The open connections, and the order in which they are served.
#[derive(Default)]
struct Connections {
    open: ByConnection<Box<Connection>>,
    /// Connections that have work left, the first deferred one first.
    deferred: VecDeque<u64>,
    /// Sockets of ended connections. Closing thousands in one round would delay heartbeats.
    ended: VecDeque<Box<dyn Socket>>,
    timers: Timers,
}

impl Connections {
    /// Closes the connections of deleted users after their last replies, as Redis does.
    fn set_users(&mut self, users: Arc<Users>, common: &mut Common) {
        for (id, client) in &common.clients {
            if users.get(client.gate.login.user).is_none()
                && let Some(connection) = self.open.get_mut(id)
                // The next request over HTTP may be of another user.
                && !matches!(connection.pipeline.codec, Some((Protocol::Http, _)))
            {
                connection.pipeline.is_closing = true;
                common.woken.push(*id);
            }
        }
        common.logins.set_users(users);
    }

    fn set_replies(&mut self, replies: Vec<(Ticket, Reply)>, common: &mut Common) {
        for (ticket, reply) in replies {
            if ticket.connection == Ticket::CATCH_UP {
                if let Some(client) = common.clients.get_mut(&ticket.number) {
                    client.gate.is_caught_up = Some(matches!(reply, Reply::Answers(_)));
                    common.woken.push(ticket.number);
                }
                continue;
            }
            common.count_reply(&reply);
            // The client may have disconnected.
            if let Some(connection) = self.open.get_mut(&ticket.connection) {
                connection.pipeline.set_reply(ticket, SlotReply::Reply(reply), common);
                common.woken.push(ticket.connection);
            }
        }
        common.woken.dedup();
    }

    /// Serves deferred connections while the budget lasts, and then all woken ones. Without a
    /// budget, those only check their limits and are deferred.
    fn serve(&mut self, cx: &mut Context) {
        let mut round: Vec<u64> = cx.common.woken.drain(..).collect();
        round.extend(self.timers.iter().map_while(|&(at, id)| (at <= cx.now).then_some(id)));
        let (woken, mut served) = (round.len(), 0);
        let mut begin_round = |connection: &mut Connection, cx: &mut Context| {
            let result = connection.begin_round(cx);
            served += 1;
            if served == CONNECTIONS_PER_ROUND {
                cx.common.budget = 0;
            }
            result
        };
        while cx.has_budget()
            && let Some(id) = self.deferred.pop_front()
        {
            round.push(id);
            self.visit(id, cx, |connection, cx| {
                connection.is_deferred = false;
                begin_round(connection, cx)
            });
        }
        for &id in &round[..woken] {
            self.visit(id, cx, &mut begin_round);
        }
        for id in round {
            let Some(timer) = self.visit(id, cx, Connection::end_round) else { continue };
            let connection = self.open.get_mut(&id).expect("the connection wasn't closed");
            set_timer(&mut self.timers, id, connection, timer);
            if connection.has_work(cx) && !std::mem::replace(&mut connection.is_deferred, true) {
                self.deferred.push_back(id);
            }
        }
        self.ended.drain(..self.ended.len().min(CLOSES_PER_ROUND));
        if std::mem::take(&mut cx.common.is_unpaused) {
            cx.common.woken.extend(&cx.common.blocked);
        }
    }

    /// Lets a connection take a step, and closes it if it was killed, has failed or has ended.
    /// Returns `None` if it is closed.
    fn visit<T>(
        &mut self,
        id: u64,
        cx: &mut Context,
        step: impl FnOnce(&mut Connection, &mut Context) -> io::Result<T>,
    ) -> Option<T> {
        let connection = self.open.get_mut(&id)?;
        cx.id = id;
        match cx.common.clients.contains_key(&id).then(|| step(connection, cx)) {
            Some(Ok(result)) if !connection.has_ended => return Some(result),
            Some(Err(error)) => log::debug!("lost the connection of {cx}: {error}"),
            _ => {}
        }
        set_timer(&mut self.timers, id, connection, None);
        cx.common.buffered_bytes -= connection.buffered_bytes;
        cx.common.remove_client(id);
        cx.common.inputs.push(Input::ConnectionClosed { connection: id });
        self.ended.push_back(self.open.remove(&id)?.socket);
        None
    }
}

fn set_timer(timers: &mut Timers, id: u64, connection: &mut Connection, at: Option<Instant>) {
    if let Some(old) = std::mem::replace(&mut connection.timer, at) {
        timers.remove(&(old, id));
    }
    timers.extend(at.map(|at| (at, id)));
}
