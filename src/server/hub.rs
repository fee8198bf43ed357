//! The hub connects the event loop with the client connections.
//!
//! The event loop runs the replica in turns; see [`router`](crate::router). Between
//! two turns, connections read requests and write replies. Messages from other nodes have to
//! wait in the meantime, so each turn gives the clients a limited budget of work.
//!
//! A connection that finds the budget used up is deferred: it continues in a later turn, in
//! the order in which connections were deferred. A request is never interrupted, so the budget
//! may be exceeded by one request.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::collections::VecDeque;
use std::rc::Rc;

use hashbrown::HashMap;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::client_registry::ClientRegistry;
use super::config::ClientLimits;
use super::connection::Connection;
use super::os;
use crate::group::{Input, ReadPermit, Ticket};
use crate::protocol;
use crate::raft::NodeId;
use crate::request::{Expected, MemoryLimit, Reply, Request};
use crate::router::Router;

/// Reading or writing this many bytes takes about as long as executing one command.
const BYTES_PER_COMMAND: usize = 1 << 10;

/// The state that the event loop shares with the client connections. All of them run on one
/// thread.
pub struct Hub {
    /// Limits for each client, and for all clients together.
    pub limits: ClientLimits,
    /// The maximum sizes of requests and replies.
    pub protocol: protocol::Limits,
    /// The connected clients, and statistics about their requests.
    pub registry: Rc<ClientRegistry>,
    router: OnceCell<Rc<RefCell<Router>>>,
    /// Inputs for the next turn.
    inbox: RefCell<Vec<Input>>,
    turn_requested: Notify,
    turn_started: Notify,
    connections: RefCell<HashMap<u64, Rc<Connection>, foldhash::fast::FixedState>>,
    next_connection_id: Cell<u64>,
    /// Bytes in the buffers of all connections.
    buffered_bytes: Cell<usize>,
    /// Work that clients may still cause before the next turn, in commands.
    budget: Cell<usize>,
    /// Connections that wait for a new budget, the first deferred one first.
    deferred: RefCell<VecDeque<u64>>,
    /// Connections with replies that can be written before the next turn.
    unflushed: RefCell<Vec<u64>>,
    flush_requested: Notify,
}

impl Hub {
    /// Creates a hub without connections.
    pub fn new(limits: ClientLimits, protocol: protocol::Limits, memory: MemoryLimit) -> Self {
        Self {
            registry: Rc::new(ClientRegistry::new(limits.connections, memory)),
            budget: Cell::new(limits.work_per_turn),
            limits,
            protocol,
            router: OnceCell::new(),
            inbox: RefCell::default(),
            turn_requested: Notify::new(),
            turn_started: Notify::new(),
            connections: RefCell::default(),
            next_connection_id: Cell::new(1),
            buffered_bytes: Cell::new(0),
            deferred: RefCell::default(),
            unflushed: RefCell::default(),
            flush_requested: Notify::new(),
        }
    }

    /// Sets the router that serves reads between turns. Until then, all reads wait for a turn.
    pub fn set_router(&self, router: Rc<RefCell<Router>>) {
        assert!(self.router.set(router).is_ok(), "the router is set once");
    }

    /// Serves a read without a turn, if this node leads and its lease is valid. Returns `None`
    /// if the request has to wait for a turn.
    ///
    /// No other request of the connection may be pending. Requests that were received together
    /// share one `permit`, so that the lease is checked once for all of them.
    pub fn try_serve_read(
        &self,
        permit: &mut ReadPermit,
        connection: u64,
        request: &Request,
    ) -> Option<Reply> {
        let mut router = self.router.get()?.borrow_mut();
        let reply = router.try_serve_read(permit, connection, request, os::now)?;
        self.registry.count_reply(&reply);
        Some(reply)
    }

    /// Loads keys into the processor's caches, because the next requests will use them.
    pub fn prefetch(&self, keys: &Expected) {
        if let Some(router) = self.router.get() {
            router.borrow().group().fsm().prefetch(keys);
        }
    }

    /// The name of a member, if the log knows it.
    pub fn member_name(&self, node: NodeId) -> Option<String> {
        let router = self.router.get()?.borrow();
        router.group().raft().membership().get(node).map(|member| member.name.clone())
    }

    /// Queues an input for the replica and requests a turn. Tasks that are ready run before
    /// that turn, so their inputs share it.
    pub fn submit(&self, input: Input) {
        self.enqueue(input);
        self.request_turn();
    }

    /// Queues an input for the next turn without requesting one.
    pub fn enqueue(&self, input: Input) {
        self.inbox.borrow_mut().push(input);
    }

    /// Wakes the event loop to take a turn.
    pub fn request_turn(&self) {
        self.turn_requested.notify_one();
    }

    /// Waits until a turn is requested.
    pub async fn turn_requested(&self) {
        self.turn_requested.notified().await;
    }

    /// Waits until the next turn has taken all queued inputs.
    pub async fn next_turn(&self) {
        self.turn_started.notified().await;
    }

    /// Whether inputs or deferred connections wait for a turn.
    pub fn has_work(&self) -> bool {
        !self.inbox.borrow().is_empty() || !self.deferred.borrow().is_empty()
    }

    /// Gives a turn access to the queued inputs, and wakes the tasks that wait for a turn.
    /// No input can be queued until the returned guard is dropped.
    pub fn open_inbox(&self) -> RefMut<'_, Vec<Input>> {
        self.turn_started.notify_waiters();
        self.inbox.borrow_mut()
    }

    /// Whether clients may cause more work before the next turn.
    pub fn has_budget(&self) -> bool {
        self.budget.get() > 0
    }

    /// Deducts work from the budget: decoded commands, and bytes read or written.
    pub fn spend(&self, commands: usize, bytes: usize) {
        let work = commands + bytes / BYTES_PER_COMMAND;
        self.budget.set(self.budget.get().saturating_sub(work));
    }

    /// Lets a connection continue in a later turn, because the budget is used up.
    pub fn defer(&self, connection: u64) {
        self.deferred.borrow_mut().push_back(connection);
        self.request_turn();
    }

    /// Closes the connections that CLIENT KILL has named, renews the budget, and resumes
    /// deferred connections until it is used up again.
    pub fn begin_turn(&self) {
        self.budget.set(self.limits.work_per_turn);
        let connections = self.connections.borrow();
        for id in self.registry.killed.take() {
            if let Some(connection) = connections.get(&id) {
                connection.kill();
            }
        }
        let mut waiting = self.deferred.take();
        while self.has_budget()
            && let Some(id) = waiting.pop_front()
        {
            if let Some(connection) = connections.get(&id) {
                connection.resume();
            }
        }
        // Connections that were deferred again in this loop go to the end.
        waiting.append(&mut self.deferred.borrow_mut());
        if !waiting.is_empty() {
            self.request_turn();
        }
        self.deferred.replace(waiting);
    }

    /// Starts to serve a new connection, or closes it if the limit is reached.
    pub fn accept(self: &Rc<Self>, stream: TcpStream) {
        let limit = self.limits.connections;
        if self.connection_count() >= limit {
            log::warn!(
                "closed a new connection: the limit of {limit} clients is reached; raise \
                 --max-connections, and the limit on open files if necessary"
            );
            return;
        }
        // Without this, the system delays small replies to fill a packet.
        if let Err(error) = stream.set_nodelay(true) {
            log::debug!("a client disconnected before it was served: {error}");
            return;
        }
        let addresses = stream.peer_addr().and_then(|peer| Ok((peer, stream.local_addr()?)));
        let Ok((address, local_address)) = addresses else { return };
        let id = self.next_connection_id.get();
        self.next_connection_id.set(id + 1);
        let client_entry = self.registry.add_client(id, address, local_address);
        let connection = Rc::new(Connection::new(id, stream, client_entry, Rc::clone(self)));
        self.connections.borrow_mut().insert(id, Rc::clone(&connection));
        tokio::task::spawn_local(connection.serve());
    }

    /// Removes a connection that has ended. `buffered_bytes` is its share of the total.
    pub fn remove_connection(&self, connection: &Connection, buffered_bytes: usize) {
        self.connections.borrow_mut().remove(&connection.id);
        self.registry.remove_client(connection.id);
        self.update_buffered_bytes(buffered_bytes, 0);
        self.submit(Input::ConnectionClosed { connection: connection.id });
    }

    /// Hands the replies of a turn to their connections and writes them.
    pub fn deliver(&self, replies: Vec<(Ticket, Reply)>) {
        let connections = self.connections.borrow();
        let mut receivers: Vec<&Rc<Connection>> = Vec::new();
        for (ticket, reply) in replies {
            self.registry.count_reply(&reply);
            // The client may have disconnected.
            let Some(connection) = connections.get(&ticket.connection) else { continue };
            connection.add_reply(ticket.number, reply);
            if receivers.last().is_none_or(|last| last.id != connection.id) {
                receivers.push(connection);
            }
        }
        for connection in receivers {
            connection.write_replies();
        }
        // EXEC may just have run a CLIENT KILL or CONFIG SET, which take effect in a turn.
        if self.registry.needs_turn() {
            self.request_turn();
        }
    }

    /// Schedules a connection for [`Self::flush_scheduled`].
    pub fn schedule_flush(&self, connection: u64) {
        self.unflushed.borrow_mut().push(connection);
        self.flush_requested.notify_one();
    }

    /// Writes replies that need no turn, in a task of its own. That task runs after all
    /// connections that are ready have read their requests, so a client with many connections
    /// is woken once for many replies.
    pub async fn flush_scheduled(self: Rc<Self>) {
        loop {
            self.flush_requested.notified().await;
            let connections = self.connections.borrow();
            for id in self.unflushed.take() {
                if let Some(connection) = connections.get(&id) {
                    connection.write_replies();
                }
            }
        }
    }

    /// Stops reading requests on all connections, and ends a CLIENT PAUSE.
    pub fn stop_reading(&self) {
        self.registry.pause.end();
        self.connections.borrow().values().for_each(|connection| connection.stop_reading());
    }

    /// Number of open connections.
    pub fn connection_count(&self) -> usize {
        self.connections.borrow().len()
    }

    /// Notes that the buffers of a connection changed from `before` to `now` bytes. Returns
    /// whether the buffers of all connections together are within their limit.
    pub fn update_buffered_bytes(&self, before: usize, now: usize) -> bool {
        let total = self.buffered_bytes.get() + now - before;
        self.buffered_bytes.set(total);
        total <= self.limits.buffers_total_bytes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, UnixStream};
    use tokio::task::{LocalSet, yield_now};
    use tokio::time::timeout;

    use super::*;
    use crate::request::{Answer, Item};

    /// GET k in the binary protocol.
    const GET: &[u8] = b"\x02\x01\0\0\0k";

    /// SET k v in the binary protocol.
    const SET: &[u8] = b"\x01\x01\0\0\0k\x01\0\0\0v\0\0\0\0";

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(LocalSet::new().run_until(async {
            timeout(Duration::from_secs(60), test).await.expect("the test ends within a minute");
        }));
    }

    fn new_hub(limits: ClientLimits) -> Rc<Hub> {
        Rc::new(Hub::new(limits, protocol::Limits::default(), MemoryLimit::default()))
    }

    async fn connect(hub: &Rc<Hub>, listener: &TcpListener) -> TcpStream {
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        hub.accept(listener.accept().await.unwrap().0);
        client
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        while !condition() {
            yield_now().await;
        }
    }

    /// Takes a turn and returns the tickets of its requests.
    fn take_turn(hub: &Hub) -> Vec<Ticket> {
        hub.begin_turn();
        let ticket = |input| match input {
            Input::Request { ticket, .. } => ticket,
            other => panic!("{other:?}"),
        };
        hub.open_inbox().drain(..).map(ticket).collect()
    }

    /// Takes a turn, replies to every request with `value`, and returns their number.
    fn take_turn_and_reply(hub: &Hub, value: &Bytes) -> usize {
        let item = Item { value: value.clone(), version: 1 };
        let reply = |ticket| (ticket, Reply::Answers(vec![Answer::Item(Some(item.clone()))]));
        let replies: Vec<_> = take_turn(hub).into_iter().map(reply).collect();
        let count = replies.len();
        hub.deliver(replies);
        count
    }

    /// Without a budget, a few clients could fill a turn of a second. The node would answer no
    /// heartbeat in that time.
    #[test]
    fn requests_beyond_the_budget_wait_for_later_turns_in_order() {
        run(async {
            let hub = new_hub(ClientLimits { work_per_turn: 10, ..ClientLimits::default() });
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut first = connect(&hub, &listener).await;
            first.write_all(&SET.repeat(100)).await.unwrap();
            wait_until(|| hub.deferred.borrow().len() == 1).await;
            // The first client has used up the budget.
            let mut second = connect(&hub, &listener).await;
            second.write_all(SET).await.unwrap();
            wait_until(|| hub.deferred.borrow().len() == 2).await;

            let mut requests_per_turn = vec![hub.open_inbox().drain(..).len()];
            let mut tickets = Vec::new();
            while tickets.len() < 96 {
                hub.turn_requested().await;
                let taken = take_turn(&hub);
                requests_per_turn.push(taken.len());
                tickets.extend(taken);
            }
            assert!(requests_per_turn.iter().all(|&count| count <= 6), "{requests_per_turn:?}");
            let of_first = tickets.iter().filter(|ticket| ticket.connection == 1);
            assert!(of_first.map(|ticket| ticket.number).is_sorted(), "{tickets:?}");
            let position = tickets.iter().position(|ticket| ticket.connection == 2);
            assert!(position.unwrap() <= 6, "the first client delays the second: {tickets:?}");
        });
    }

    /// A task that becomes ready between the tenth and the eleventh client observes which
    /// connections wait to be flushed.
    #[test]
    fn all_received_requests_are_read_before_the_first_reply_is_written() {
        run(async {
            let hub = new_hub(ClientLimits::default());
            tokio::task::spawn_local(Rc::clone(&hub).flush_scheduled());
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut clients = Vec::new();
            for _ in 0..20 {
                clients.push(connect(&hub, &listener).await);
            }
            let (trigger, observed) = UnixStream::pair().unwrap();
            let observed_hub = Rc::clone(&hub);
            let observer = tokio::task::spawn_local(async move {
                observed.readable().await.unwrap();
                observed_hub.unflushed.borrow().clone()
            });
            yield_now().await;
            for (position, client) in clients.iter().enumerate() {
                if position == 10 {
                    trigger.try_write(b"!").unwrap();
                }
                client.try_write(b"*1\r\n$4\r\nPING\r\n").unwrap();
            }
            assert_eq!(observer.await.unwrap(), (1..=10).collect::<Vec<_>>());
            for client in &mut clients {
                client.read_exact(&mut [0; 7]).await.unwrap();
            }
        });
    }

    /// Otherwise one client that requests a large value a thousand times, and reads no reply,
    /// could fill the buffers that all clients share.
    #[test]
    fn a_pipeline_is_executed_no_faster_than_its_replies_are_read() {
        run(async {
            let hub = new_hub(ClientLimits::default());
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = connect(&hub, &listener).await;
            client.write_all(&GET.repeat(500)).await.unwrap();
            let value = Bytes::from(vec![7; 1 << 20]);
            hub.turn_requested().await;
            let (mut executed, mut reply) = (0, vec![0; 5 + value.len()]);
            for read in 0..500 {
                let mut reading = std::pin::pin!(client.read_exact(&mut reply));
                while timeout(Duration::ZERO, &mut reading).await.is_err() {
                    executed += take_turn_and_reply(&hub, &value);
                    yield_now().await;
                }
                // The socket buffers hold some megabytes as well.
                assert!(executed - read < 60, "{executed} requests executed, {read} replies read");
            }
            assert_eq!(executed, 500);
        });
    }

    #[test]
    fn only_the_client_that_exceeds_its_output_limit_is_disconnected() {
        run(async {
            let limits = ClientLimits {
                output_limit_bytes: 4 << 20,
                // On a slow machine, a single large reply may use up the usual budget.
                work_per_turn: usize::MAX,
                ..ClientLimits::default()
            };
            let hub = new_hub(limits);
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let value = Bytes::from(vec![7; 3 << 20]);
            let mut modest = connect(&hub, &listener).await;
            modest.write_all(GET).await.unwrap();
            hub.turn_requested().await;
            assert_eq!(take_turn_and_reply(&hub, &value), 1);
            modest.read_exact(&mut vec![0; 5 + value.len()]).await.unwrap();

            let mut greedy = connect(&hub, &listener).await;
            greedy.write_all(&GET.repeat(10)).await.unwrap();
            while take_turn_and_reply(&hub, &value) == 0 {
                hub.turn_requested().await;
            }
            wait_until(|| hub.connection_count() == 1).await;
            modest.write_all(GET).await.unwrap();
            let is_request = |input: &Input| matches!(input, Input::Request { .. });
            wait_until(|| hub.inbox.borrow().iter().any(is_request)).await;
        });
    }
}
