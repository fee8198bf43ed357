//! The front end: the sockets and codecs of clients, and the counters about them.
//!
//! The event loop owns the one [`Frontend`], and calls it between two turns of the router.
//!
//! ```text
//!                          +-----------+ --Input: requests, closed connections--> +--------+
//!  clients <== Sockets ==> | front end |                                          | router |
//!                          +-----------+ <--Output: replies, pushes, users------- +--------+
//! ```
//!
//! For each call, the front end borrows the router as a part of the [`Node`]. So it can answer reads
//! without a turn, as soon as the node has their read index.
//!
//! # Rounds
//!
//! There is no task per connection. A ready socket, a reply or a timer *wakes* a connection, and a
//! *round* serves all woken connections. They all read before the first small reply is written, so
//! a client with many connections is woken once for many replies.
//!
//! Messages from other nodes have to wait during a round. So each turn of the router gives the
//! clients a limited *budget* of work. A connection that has work left after a round is *deferred*:
//! it continues in a later round, in the order in which connections were deferred. A request is
//! never interrupted, so the budget may be exceeded by one request.
//!
//! With `--io-threads`, a pool of threads makes the system calls of a large round. The event loop still
//! decodes and executes all requests, in the order of the poll.
//!
//! # Parts
//!
//! The bytes of a request pass through `net` and then through `pipeline`. Its reply goes the other
//! way.
//!
//! | part | what it does |
//! |---|---|
//! | this file | admits clients, and exchanges inputs and outputs with the router |
//! | `net/` | reads and writes the sockets, in rounds, and enforces timeouts and limits on memory |
//! | `pipeline/` | turns the bytes of a client into requests, and replies into bytes |
//! | `logins/` | logs clients in, and checks their permissions |
//! | `reports/` | records requests for INFO, SLOWLOG, MONITOR and `/metrics` |
//! | `client` | holds the state of one client, for CLIENT LIST |
//! | `common` | holds what the connections have in common |
//! | `node` | has what the event loop lends to the front end |
//! | `context` | gives a connection and its codec access to these three |
//! | `client_commands` | executes CLIENT KILL, UNBLOCK and PAUSE for other nodes |
//! | `budget`, `buffers` | count the memory that all clients take |
//! | `limits` | lists what one client, and all of them together, may demand |
//! | `worker` | runs slow jobs of connections on another thread |
//!
//! The files have no cyclic imports; `tests/repository/tidy.rs` checks that.

mod budget;
mod buffers;
mod client;
mod client_commands;
mod common;
mod context;
mod limits;
mod logins;
mod net;
mod node;
mod pipeline;
mod reports;
#[cfg(test)]
mod tests;
mod worker;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use limits::ClientLimits;
pub use net::listener::ACCEPT_RETRY_DELAY;
pub use net::sockets::{
    FIRST_PEER_TOKEN, LISTENERS, NumberedSocket, Readiness, Socket, Sockets, TcpSockets, Wake,
};
pub(crate) use net::sockets::{is_still_readable, receive, unless_blocked};
pub use node::Node;
pub use reports::metrics::Durations;
pub use worker::{Job, Worker};

use crate::acl::Users;
use crate::replica::group::{AskedCommand, Claim, Input, SharedPush, Ticket};
use crate::request::Reply;
use crate::request::client_list::NamedClient;
use crate::tls::Tls;
use client::Client;
use client_commands::ClientCommands;
use common::Common;
use context::ConnectionContext;
use net::connection::{Connection, earlier};
use net::encryption::{Acceptor, Encryption};
use net::excess::ExcessClients;
use net::pool::SocketPool;
use net::rounds::{CLOSES_PER_ROUND, Connections};
use reports::named_clients;

/// Maximum number of clients that are accepted in one round.
const ACCEPTS_PER_ROUND: usize = 128;

/// A message from the event loop to the front end.
#[derive(Debug)]
pub enum Output {
    /// The replies of a turn.
    Replies(Vec<(Ticket, Reply)>),
    /// Encoded messages. They follow the replies to all requests that are decoded by now, except
    /// for one that blocks or unsubscribes. A connection that is closed or closing ignores them.
    Push(SharedPush),
    /// This request waits until the client has read the replies before it. The front end then says
    /// so with [`Input::Resume`], and decodes nothing of that client until the request has its
    /// reply.
    Paused(Ticket),
    /// A paused request needs memory for its reply, which the front end grants with [`Input::Granted`].
    Claim(Claim),
    /// The blocking command of the connection with this number has ended without waiting for a key,
    /// so its duration counts. This precedes its reply.
    ServedAtOnce(u64),
    /// The order to close the connection with this number at once, as CLIENT KILL does.
    Kill(u64),
    /// A command about all clients, which the front end answers with [`Input::ClientAnswer`].
    Command(Box<AskedCommand>),
    /// The users have changed.
    Users(Arc<Users>),
    /// This node has become the leader, so it is the master at its cluster port now.
    Promoted,
    /// The order to accept and read no more, and to close each connection after its last reply.
    Close,
}

/// Serves the clients of a node.
pub struct Frontend<S = TcpSockets> {
    /// The sockets of the clients.
    pub sockets: S,
    pub(in crate::server) common: Common,
    started_at: Instant,
    /// Connections whose sockets have become ready since the last round.
    ready: Vec<u64>,
    connections: Connections,
    pool: SocketPool,
    client_commands: ClientCommands,
    excess: ExcessClients,
    /// Whether a poll has reported new clients since the last round.
    has_new_clients: bool,
    /// The time of the next attempt to accept clients. `None` if no client waits.
    accept_at: Option<Instant>,
    /// `None` if the node has no certificate.
    acceptor: Option<Arc<Acceptor>>,
}

impl<S: Sockets> Frontend<S> {
    /// Creates a front end without clients, and starts its I/O threads. INFO and CONFIG GET show `port`.
    pub fn new(sockets: S, limits: &ClientLimits, port: u16) -> io::Result<Self> {
        Ok(Self {
            sockets,
            common: Common::new(limits.clone(), port),
            started_at: Instant::now(),
            ready: Vec::new(),
            connections: Connections::default(),
            pool: SocketPool::start(limits.io_threads, limits.pool_from_sockets)?,
            client_commands: ClientCommands::default(),
            excess: ExcessClients::default(),
            has_new_clients: false,
            accept_at: None,
            acceptor: None,
        })
    }

    /// Number of open connections.
    pub fn connection_count(&self) -> usize {
        self.connections.count()
    }

    /// Describes the connections that have a name.
    pub(crate) fn named_clients(&self, now: Instant) -> Vec<NamedClient> {
        named_clients::describe(self.common.clients.iter(), self.common.logins.users(), now)
    }

    /// Whether a poll has found clients that no round has served or accepted yet.
    pub(crate) fn has_ready_clients(&self) -> bool {
        !self.ready.is_empty() || self.has_new_clients || self.accept_at.is_some()
    }

    /// Lets new clients use TLS. Their handshakes run on `worker`.
    pub fn offer_tls(&mut self, tls: Arc<Tls>, worker: Worker) {
        self.common.tls = Some(Arc::clone(&tls));
        self.acceptor = Some(Arc::new(Acceptor::new(tls, worker)));
    }

    /// Sets the time for which the requests of a failed socket may still begin.
    pub fn set_request_timeout(&mut self, timeout: Duration) {
        self.common.request_timeout = timeout;
    }

    /// Finds the sockets that have become ready, and runs a round.
    pub fn poll(&mut self, node: Node) -> io::Result<()> {
        self.wait(Duration::ZERO)?;
        self.deliver([], node);
        Ok(())
    }

    /// Waits up to `timeout` until a socket is ready or the poll is woken. A round has to follow.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        self.sockets.poll(timeout, |id, readiness| {
            if id == LISTENERS {
                self.has_new_clients = true;
            } else if let Some(connection) = self.connections.open.get_mut(&id) {
                connection.note_readiness(readiness);
                self.ready.push(id);
            } else {
                self.excess.on_ready(id, self.acceptor.as_deref());
            }
        })
    }

    /// Moves the new inputs to the end of `queue`, behind a new measurement of the buffers. The
    /// clients may then cause more work.
    pub fn take_inputs(&mut self, queue: &mut Vec<Input>) {
        let common = &mut self.common;
        if let Some(buffers) = common.buffers.changed_measurement() {
            queue.push(Input::Buffers(buffers));
        }
        match queue.is_empty() {
            true => std::mem::swap(queue, &mut common.inputs),
            false => queue.append(&mut common.inputs),
        }

        common.read_waiters.needs_turn = false;
        common.budget = common.limits.work_per_turn;
    }

    /// Takes outputs, and runs a round. This has to follow every turn.
    pub fn deliver(&mut self, outputs: impl IntoIterator<Item = Output>, node: Node) {
        let now = self.run_round(outputs, node);
        self.excess.expire(now);
        if std::mem::take(&mut self.has_new_clients) {
            self.accept_at.get_or_insert(now);
        }

        // This comes last, so that a new client can take the place of one that has just left.
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = self.accept(now).unwrap_or_else(|error| {
                let delay_ms = ACCEPT_RETRY_DELAY.as_millis();
                log::warn!("cannot accept a connection: {error}; trying again in {delay_ms} ms");
                Some(now + ACCEPT_RETRY_DELAY)
            });
        }
    }

    /// Hands the outputs to their connections, and serves all connections that have work. Returns
    /// the time at which the round began.
    fn run_round(&mut self, outputs: impl IntoIterator<Item = Output>, node: Node) -> Instant {
        self.common.buffers.claimed_bytes = node.router.claimed_bytes();
        // `id` and `now` are placeholders. Both are set before a connection is served.
        let started_at = self.started_at;
        let common = &mut self.common;
        let mut cx = ConnectionContext {
            id: 0,
            now: started_at,
            started_at,
            uses_pool: false,
            common,
            node,
        };

        for output in outputs {
            match output {
                Output::Replies(replies) => self.connections.set_replies(replies, &mut cx),
                Output::Push(push) => self.connections.push(&push, &mut cx),
                Output::Users(users) => self.connections.set_users(users, cx.common),
                Output::Paused(ticket) => self.connections.pause(ticket, cx.common),
                Output::Claim(claim) => self.connections.claim(claim, cx.common),
                Output::ServedAtOnce(id) => cx.common.note_served_at_once(id),
                Output::Kill(id) => cx.common.kill(id),
                Output::Command(asked) => {
                    self.client_commands.execute(*asked, &self.connections, &mut cx)
                }
                Output::Promoted => self.connections.end_with_outdated_role(&mut cx),
                Output::Close => {
                    self.sockets.stop_listening();
                    cx.common.is_stopping = true;
                    cx.common.pause.set(None, (cx.node.instant)());
                    cx.common.woken.extend(self.connections.open.keys());
                }
            }
        }

        // This follows the outputs, so that a monitor whose login has just ended gets no lines.
        if cx.common.monitors.are_any() {
            cx.common.feed_monitors(cx.node.is_caught_up());
        }
        for push in std::mem::take(&mut cx.common.pushes) {
            self.connections.push(&push, &mut cx);
        }

        cx.common.woken.append(&mut self.ready);
        let now = cx.read_clock();
        let Common { read_waiters, woken, .. } = &mut *cx.common;
        read_waiters.wake(cx.node.router.group().confirmed_read(), now, woken);

        self.connections.serve(&self.pool, &mut cx);
        self.client_commands.answer(&self.connections, &mut cx);
        cx.common.sample_rate(now);
        now
    }

    /// Whether inputs or connections wait for a turn.
    pub fn needs_turn(&self) -> bool {
        let Common { inputs, read_waiters, woken, monitors, is_stopping, .. } = &self.common;
        // The notice of a closed connection can wait for the next turn, unless there are many.
        let can_wait = |input| matches!(input, &Input::ConnectionClosed { .. }) && !is_stopping;
        let has_inputs = inputs.len() > CLOSES_PER_ROUND || !inputs.iter().all(can_wait);

        // A turn renews the budget.
        let has_budget = true;
        let has_work = !woken.is_empty() || self.connections.have_work(has_budget);
        has_inputs || read_waiters.needs_turn || has_work || monitors.have_new_lines()
    }

    /// Whether a round would make progress now, without a new budget.
    pub fn needs_round(&self) -> bool {
        let common = &self.common;
        !common.woken.is_empty() || self.connections.have_work(common.budget > 0)
    }

    /// The time at which a round is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        let of_clients = earlier(self.connections.wake_at(), self.common.read_waiters.wake_at());
        earlier(of_clients, earlier(self.excess.wake_at(), self.accept_at))
    }

    /// Accepts waiting clients. Returns when to continue, or `None` if no client is left.
    fn accept(&mut self, now: Instant) -> io::Result<Option<Instant>> {
        let common = &mut self.common;
        let limit = common.limits.connections;
        for _ in 0..ACCEPTS_PER_ROUND {
            let Some((id, socket)) = self.sockets.accept()? else { return Ok(None) };
            if self.connections.count() >= limit {
                log::warn!(
                    "closed a new connection: the limit of {limit} clients is reached; raise \
                     --max-connections, and the limit on open files if necessary"
                );
                common.records.counts.refused_connections += 1;
                self.excess.add(id, socket, now);
                continue;
            }

            common.add_client(id, Client::new(&*socket, now));
            let connection = Connection::new(socket, self.acceptor.clone().map(Encryption::new));
            self.connections.open.insert(id, Box::new(connection));
        }
        Ok(Some(now))
    }
}
