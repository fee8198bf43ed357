//! The front end: the sockets and codecs of clients, and the counters about them.
//!
//! A [`Frontend`] exchanges plain data with the *ordering thread*, which runs the router. The
//! server calls it when there is something to do.
//!
//! ```text
//!                          +-----------+ --Input: requests, closed connections--> +----------+
//!  clients <== Sockets ==> | front end |                                          | ordering |
//!                          +-----------+ <--Output: replies, pushes, users------- +----------+
//! ```
//!
//! If a node has one front end, it runs on the ordering thread itself. So its [`Host`] can answer
//! reads between two turns, as soon as the node has their read index. If there are several
//! (`--io-threads`), each has a thread of its own, and a connection stays with one of them.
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
//! # Parts
//!
//! The bytes of a request pass through `net` and then through `pipeline`. Its reply goes the other
//! way.
//!
//! | part | what it does |
//! |---|---|
//! | this file | admits clients, and exchanges inputs and outputs with the ordering thread |
//! | `net/` | reads and writes the sockets, in rounds, and enforces timeouts and limits on memory |
//! | `pipeline/` | turns the bytes of a client into requests, and replies into bytes |
//! | `logins/` | logs clients in, and checks their permissions |
//! | `reports/` | records requests for INFO, SLOWLOG, MONITOR and `/metrics` |
//! | `client` | holds the state of one client, for CLIENT LIST |
//! | `thread_state` | holds what the connections of one front end have in common |
//! | `node_state` | holds what all front ends of a node share |
//! | `context` | gives a connection and its codec access to these three |
//! | `client_commands` | executes CLIENT KILL, UNBLOCK and PAUSE for other nodes |
//! | `budget`, `buffers` | count the memory that all clients take |
//! | `limits` | lists what one client, and all of them together, may demand |
//! | `host` | says what the front end needs from its thread |
//! | `worker` | runs slow jobs of connections on another thread |
//!
//! The files have no cyclic imports; `tests/repository/tidy.rs` checks that.

mod budget;
mod buffers;
mod client;
mod client_commands;
mod context;
mod host;
mod limits;
mod logins;
mod net;
mod node_state;
mod pipeline;
mod reports;
#[cfg(test)]
pub(crate) mod tests;
mod thread_state;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use siphasher::sip128::SipHasher13;

pub use host::Host;
pub use limits::ClientLimits;
pub use net::listener::ACCEPT_RETRY_DELAY;
pub use net::sockets::{
    FIRST_PEER_TOKEN, LISTENERS, NumberedSocket, Readiness, Socket, Sockets, TcpSockets, Wake,
};
pub(crate) use net::sockets::{is_still_readable, receive, unless_blocked};
pub use node_state::Shared;
pub use reports::metrics::Durations;
pub use worker::{Job, Worker};

pub use crate::os::DiskSpace;

use crate::acl::exposure::Exposure;
use crate::acl::{DisabledCommands, Users};
use crate::protocol::http::HttpSettings;
use crate::protocol::slow_log::LatencySettings;
use crate::replica::group::{AskedCommand, Claim, Input, SharedPush, Ticket};
use crate::request::Reply;
use crate::tls::Tls;
use client::Client;
use client_commands::ClientCommands;
use context::ConnectionContext;
use net::connection::{Connection, earlier};
use net::encryption::{Acceptor, Encryption};
use net::excess::ExcessClients;
use net::rounds::{CLOSES_PER_ROUND, Connections};
use thread_state::Common;

/// Maximum number of clients that are accepted in one round.
const ACCEPTS_PER_ROUND: usize = 128;

/// A message from the ordering thread to a front end.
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

/// Serves the clients of a node, or a part of them.
pub struct Frontend<S = TcpSockets> {
    sockets: S,
    shared: Arc<Shared>,
    /// The position of this front end among those of the node.
    position: usize,
    /// Connections whose sockets have become ready since the last round.
    ready: Vec<u64>,
    connections: Connections,
    client_commands: ClientCommands,
    excess: ExcessClients,
    /// The time of the next attempt to accept clients. `None` if no client waits.
    accept_at: Option<Instant>,
    /// `None` if the node has no certificate.
    acceptor: Option<Arc<Acceptor>>,
}

impl<S: Sockets> Frontend<S> {
    /// Creates a front end without clients for each set of sockets. They divide the work of a turn
    /// among them. INFO and CONFIG GET show `port`.
    pub fn for_each(all: Vec<S>, limits: &ClientLimits, port: u16) -> Vec<Self> {
        let work_per_turn = limits.work_per_turn.div_ceil(all.len());
        let common = || Common::new(ClientLimits { work_per_turn, ..limits.clone() }, port);
        let members = all.iter().map(|sockets| (common(), sockets.wake()));
        let shared = Arc::new(Shared::new(members, limits.buffers_total_bytes));

        let create = |(position, sockets)| Self {
            sockets,
            shared: Arc::clone(&shared),
            position,
            ready: Vec::new(),
            connections: Connections::default(),
            client_commands: ClientCommands::default(),
            excess: ExcessClients::default(),
            accept_at: None,
            acceptor: None,
        };
        all.into_iter().enumerate().map(create).collect()
    }

    /// The state of all front ends of the node.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn limits(&self) -> ClientLimits {
        self.common().limits.clone()
    }

    /// The sockets of this front end.
    pub fn sockets(&self) -> &S {
        &self.sockets
    }

    pub(crate) fn sockets_mut(&mut self) -> &mut S {
        &mut self.sockets
    }

    /// Whether a poll has found clients that no round has served or accepted yet.
    pub(crate) fn has_ready_clients(&self) -> bool {
        !self.ready.is_empty() || self.accept_at.is_some()
    }

    fn common(&self) -> MutexGuard<'_, Common> {
        self.shared.members[self.position].common.lock()
    }

    /// Lets new clients use TLS. Their handshakes run on `worker`.
    pub fn offer_tls(&mut self, tls: Arc<Tls>, worker: Worker) {
        self.common().tls = Some(Arc::clone(&tls));
        self.acceptor = Some(Arc::new(Acceptor::new(tls, worker)));
    }

    /// Sets the address to which joining nodes are sent.
    pub fn set_peer_address(&mut self, address: &str) {
        self.common().peer_address = address.to_owned();
    }

    /// Sets the time for which the requests of a failed socket may still begin.
    pub fn set_request_timeout(&mut self, timeout: Duration) {
        self.common().request_timeout = timeout;
    }

    /// Sets what the slow log and the latency monitor keep.
    pub(crate) fn set_latency_settings(&mut self, settings: LatencySettings) {
        self.common().latency = settings;
        self.shared.slow_log.lock().set_settings(settings);
    }

    /// Sets the hard limit of `client-output-buffer-limit` for subscribers.
    pub(crate) fn set_subscriber_limit(&mut self, bytes: Option<usize>) {
        self.common().set_subscriber_limit(bytes);
    }

    /// Sets the commands that the node refuses, and the facts by which it refuses other machines.
    pub(crate) fn set_restrictions(&mut self, disabled: DisabledCommands, exposure: Exposure) {
        self.common().disabled_commands = disabled;
        self.common().exposure = exposure;
    }

    /// Makes Redis clients at these addresses of the node speak Redis Cluster.
    pub fn set_cluster_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.common().cluster_addresses = addresses;
    }

    /// Makes the node only a sentinel at these of its addresses.
    pub(crate) fn set_sentinel_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.common().sentinel_addresses = addresses;
    }

    /// Makes binary clients at these addresses of the node speak the dialect of Cashe.
    pub fn set_cashe_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.common().cashe_addresses = addresses;
    }

    /// Prepares for logins. Passwords are hashed on `worker`, and `key` is a random number.
    pub fn set_up_logins(&mut self, worker: Worker, key: u128, http: HttpSettings) {
        self.common().logins.worker = worker;
        self.common().logins.tagger = SipHasher13::new_with_key(&key.to_le_bytes());
        self.common().http = Arc::new(http);
    }

    /// Finds the sockets that have become ready, and runs a round.
    pub fn poll(&mut self, host: &mut dyn Host) -> io::Result<()> {
        self.wait(Duration::ZERO, host)?;
        self.deliver([], host);
        Ok(())
    }

    /// Waits up to `timeout` until a socket is ready or the front end is woken. A round has to
    /// follow.
    pub fn wait(&mut self, timeout: Duration, host: &dyn Host) -> io::Result<()> {
        self.sockets.poll(timeout, |id, readiness| {
            if id == LISTENERS {
                self.accept_at.get_or_insert_with(|| host.now());
            } else if let Some(connection) = self.connections.open.get_mut(&id) {
                connection.note_readiness(readiness);
                self.ready.push(id);
            } else {
                self.excess.on_ready(id, self.acceptor.as_deref());
            }
        })
    }

    /// Moves the new inputs to the end of `queue`, behind a new measurement of the buffers.
    pub fn take_inputs(&mut self, queue: &mut Vec<Input>) {
        if let Some(buffers) = self.shared.budget.changed_measurement() {
            queue.push(Input::Buffers(buffers));
        }

        let Common { inputs, read_waiters, .. } = &mut *self.common();
        read_waiters.needs_turn = false;
        match queue.is_empty() {
            true => std::mem::swap(queue, inputs),
            false => queue.append(inputs),
        }
    }

    /// Lets a function take the new inputs. No other front end adds one, or hands them over, meanwhile.
    pub(crate) fn with_inputs<T>(&mut self, take: impl FnOnce(&mut Vec<Input>) -> T) -> T {
        take(&mut self.common().inputs)
    }

    /// Lets the clients cause more work, because the ordering thread has taken their inputs.
    pub fn renew_budget(&mut self) {
        let common = &mut *self.common();
        common.budget = common.limits.work_per_turn;
    }

    /// Whether the clients may cause more work.
    pub fn has_budget(&self) -> bool {
        self.common().budget > 0
    }

    /// Takes outputs, and runs a round. This has to follow every turn.
    pub fn deliver(&mut self, outputs: impl IntoIterator<Item = Output>, host: &mut dyn Host) {
        let now = self.run_round(outputs, host);
        self.excess.expire(now);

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
    fn run_round(
        &mut self,
        outputs: impl IntoIterator<Item = Output>,
        host: &mut dyn Host,
    ) -> Instant {
        let shared = &*self.shared;
        let position = self.position;
        let common = shared.members[position].common.lock();
        // `id` and `now` are placeholders. Both are set before a connection is served.
        let mut cx =
            ConnectionContext { id: 0, now: shared.started_at, common, position, shared, host };

        for output in outputs {
            match output {
                Output::Replies(replies) => self.connections.set_replies(replies, &mut cx),
                Output::Push(push) => self.connections.push(&push, &mut cx),
                Output::Users(users) => self.connections.set_users(users, &mut cx),
                Output::Paused(ticket) => self.connections.pause(ticket, &mut cx.common),
                Output::Claim(claim) => self.connections.claim(claim, &mut cx.common),
                Output::ServedAtOnce(id) => cx.common.note_served_at_once(id),
                Output::Kill(id) => cx.common.kill(id),
                Output::Command(asked) => {
                    self.client_commands.execute(*asked, &self.connections, &mut cx)
                }
                Output::Promoted => self.connections.end_with_outdated_role(&mut cx),
                Output::Close => {
                    self.sockets.stop_listening();
                    cx.common.is_stopping = true;
                    cx.common.pause.set(None, cx.host.now());
                    cx.common.woken.extend(self.connections.open.keys());
                }
            }
        }

        // This follows the outputs, so that a monitor whose login has just ended gets no lines.
        shared.monitors.fetch(&mut cx.common, || cx.host.is_caught_up());
        for push in std::mem::take(&mut cx.common.pushes) {
            self.connections.push(&push, &mut cx);
        }

        cx.common.woken.append(&mut self.ready);
        let now = cx.read_clock();
        let Common { read_waiters, woken, .. } = &mut *cx.common;
        read_waiters.wake(cx.host.confirmed_read(), now, woken);

        self.connections.serve(&mut cx);
        self.client_commands.answer(&self.connections, &mut cx);
        cx.common.sample_rate(now);

        // Another front end may wait for this lock in `visit_all`. Without a fair unlock, a busy
        // front end could take the lock again before that one wakes up.
        MutexGuard::unlock_fair(cx.common);
        now
    }

    /// Whether inputs or connections wait for a turn.
    pub fn needs_turn(&self) -> bool {
        let Common { inputs, read_waiters, woken, is_stopping, .. } = &*self.common();
        // The notice of a closed connection can wait for the next turn, unless there are many.
        let can_wait = |input| matches!(input, &Input::ConnectionClosed { .. }) && !is_stopping;
        let has_inputs = inputs.len() > CLOSES_PER_ROUND || !inputs.iter().all(can_wait);

        // A turn renews the budget.
        let has_budget = true;
        let has_work = !woken.is_empty() || self.connections.have_work(has_budget);
        has_inputs || read_waiters.needs_turn || has_work
    }

    /// Whether a round would make progress now, without a new budget.
    pub fn needs_round(&self) -> bool {
        let common = self.common();
        !common.woken.is_empty() || self.connections.have_work(common.budget > 0)
    }

    /// The time at which a round is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        let of_clients = earlier(self.connections.wake_at(), self.common().read_waiters.wake_at());
        earlier(of_clients, earlier(self.excess.wake_at(), self.accept_at))
    }

    /// Accepts waiting clients. Returns when to continue, or `None` if no client is left.
    fn accept(&mut self, now: Instant) -> io::Result<Option<Instant>> {
        let mut common = self.shared.members[self.position].common.lock();
        let limit = common.limits.connections;
        for _ in 0..ACCEPTS_PER_ROUND {
            let next_id = || self.shared.next_connection(self.position);
            let Some((id, socket)) = self.sockets.accept(next_id)? else { return Ok(None) };
            if !self.shared.admit(limit) {
                log::warn!(
                    "closed a new connection: the limit of {limit} clients is reached; raise \
                     --max-connections, and the limit on open files if necessary"
                );
                common.info.refused_connections += 1;
                self.excess.add(id, socket, now, self.shared.members.len());
                continue;
            }

            common.add_client(id, Client::new(&*socket, now));
            let connection = Connection::new(socket, self.acceptor.clone().map(Encryption::new));
            self.connections.open.insert(id, Box::new(connection));
        }
        Ok(Some(now))
    }
}
