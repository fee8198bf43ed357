//! The connected clients, and counts of what they request. INFO, CLIENT LIST and `/metrics` show
//! them.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::metrics::Metrics;
use super::os;
use super::pause::ClientPause;
use crate::group::Counts;
use crate::protocol::node_context::{ClientDescription, ClientInfo, NodeContext, NodeInfo, Pause};
use crate::protocol::slow_log::{SlowLog, SlowRequest};
use crate::protocol::{Decoded, Protocol};
use crate::request::{Answer, MemoryLimit, Reply, Status};

/// The clients of one node and its statistics. Only the event loop's thread uses it.
pub struct ClientRegistry {
    started_at: Instant,
    /// Settings and counts for INFO. Some counts are filled in only when INFO reads them.
    pub node_info: RefCell<NodeInfo>,
    clients: RefCell<BTreeMap<u64, Rc<ClientEntry>>>,
    /// Counts and durations for `/metrics`.
    pub metrics: Metrics,
    /// Slow requests and other long delays.
    pub slow_log: Rc<RefCell<SlowLog>>,
    /// The pause that CLIENT PAUSE has begun, if any.
    pub pause: ClientPause,
    /// Connections that CLIENT KILL has named and that aren't closed yet.
    pub killed: RefCell<Vec<u64>>,
    /// Clients that CLIENT LIST has shown and that don't count towards the budget of a turn yet.
    pub clients_listed: Cell<usize>,
    ignored_settings: RefCell<BTreeMap<&'static str, String>>,
    /// A memory limit that a client has set and that the replica doesn't know yet.
    pub new_memory_limit: Cell<Option<MemoryLimit>>,
    /// The latest counts of the replica.
    pub counts: Cell<Counts>,
    /// The same counts at the last CONFIG RESETSTAT.
    counts_at_reset: Cell<Counts>,
}

/// A connected client.
pub struct ClientEntry {
    id: u64,
    address: SocketAddr,
    local_address: SocketAddr,
    connected_at: Instant,
    /// When the client last sent something.
    pub last_active_at: Cell<Instant>,
    command: Cell<&'static str>,
    /// The protocol that the client speaks, once its first bytes have shown it.
    pub protocol: Cell<Protocol>,
    is_blocked: Cell<bool>,
    description: RefCell<ClientDescription>,
}

/// For log lines. CLIENT LIST shows the same address and number.
impl fmt::Display for ClientEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} (id={})", self.address, self.id)
    }
}

impl ClientEntry {
    fn info(&self) -> ClientInfo {
        ClientInfo {
            id: self.id,
            address: self.address.to_string(),
            local_address: self.local_address.to_string(),
            age_s: self.connected_at.elapsed().as_secs(),
            idle_s: self.last_active_at.get().elapsed().as_secs(),
            command: self.command.get(),
            description: self.description.borrow().clone(),
        }
    }
}

impl ClientRegistry {
    /// Creates a registry without clients.
    pub fn new(clients_limit: usize, memory: MemoryLimit) -> Self {
        let clients_limit = clients_limit as u64;
        let node_info = NodeInfo { clients_limit, memory, ..NodeInfo::default() };
        Self {
            started_at: Instant::now(),
            node_info: RefCell::new(node_info),
            clients: RefCell::default(),
            metrics: Metrics::default(),
            slow_log: Rc::default(),
            pause: ClientPause::default(),
            killed: RefCell::default(),
            clients_listed: Cell::default(),
            ignored_settings: RefCell::default(),
            new_memory_limit: Cell::default(),
            counts: Cell::default(),
            counts_at_reset: Cell::default(),
        }
    }

    /// Whether a client has given an order that the next turn carries out.
    pub fn needs_turn(&self) -> bool {
        self.new_memory_limit.get().is_some() || !self.killed.borrow().is_empty()
    }

    /// Adds a client that has connected.
    pub fn add_client(
        &self,
        id: u64,
        address: SocketAddr,
        local_address: SocketAddr,
    ) -> Rc<ClientEntry> {
        let now = Instant::now();
        let client_entry = Rc::new(ClientEntry {
            id,
            address,
            local_address,
            connected_at: now,
            last_active_at: Cell::new(now),
            command: Cell::new(""),
            protocol: Cell::new(Protocol::Text),
            is_blocked: Cell::new(false),
            description: RefCell::default(),
        });
        self.clients.borrow_mut().insert(id, Rc::clone(&client_entry));
        self.node_info.borrow_mut().connections += 1;
        client_entry
    }

    /// Removes a client that has disconnected.
    pub fn remove_client(&self, id: u64) {
        if let Some(client_entry) = self.clients.borrow_mut().remove(&id) {
            self.set_blocked(&client_entry, false);
        }
    }

    /// Sets whether a client waits for something that may take long, such as WAIT.
    pub fn set_blocked(&self, client_entry: &ClientEntry, is_blocked: bool) {
        match (client_entry.is_blocked.replace(is_blocked), is_blocked) {
            (false, true) => self.node_info.borrow_mut().blocked_clients += 1,
            (true, false) => self.node_info.borrow_mut().blocked_clients -= 1,
            _ => {}
        }
    }

    /// Counts a decoded request.
    pub fn count_request(&self, client_entry: &ClientEntry, decoded: &Decoded) {
        self.node_info.borrow_mut().requests += 1;
        let protocol = client_entry.protocol.get();
        let command = match decoded {
            // The RESP codec has noted the name of a known command.
            _ if protocol == Protocol::Resp && client_entry.command.get().is_empty() => "unknown",
            _ if protocol == Protocol::Resp => client_entry.command.get(),
            Decoded::Request(request) => request.name(),
            _ => "other",
        };
        self.metrics.count_request(protocol, command);
    }

    /// Records how long a request took. `request` is given only if it was slow.
    pub fn note_reply(
        &self,
        client_entry: &ClientEntry,
        took: Duration,
        request: Option<Box<[u8]>>,
    ) {
        let protocol = client_entry.protocol.get();
        self.metrics.note_reply(protocol, took);
        self.note_event("command", took);
        if let Some(asked) = request {
            self.slow_log.borrow_mut().add_request(SlowRequest {
                id: 0,
                at_s: now_s(),
                took,
                protocol,
                asked,
                address: client_entry.address,
                name: client_entry.description.borrow().name.clone(),
            });
        }
    }

    /// Records an event for LATENCY, if it took long enough.
    pub fn note_event(&self, event: &'static str, took: Duration) {
        self.slow_log.borrow_mut().note_event(event, took, now_s);
    }

    /// Counts keys that a request has found or missed, or why it was refused.
    pub fn count_reply(&self, reply: &Reply) {
        let answers = match reply {
            Reply::Answers(answers) => answers,
            Reply::Error(kind, _) => return self.metrics.count_refused(*kind),
            _ => return,
        };
        for answer in answers {
            match answer {
                Answer::Item(Some(_)) => self.node_info.borrow_mut().hits += 1,
                Answer::Item(None) => self.node_info.borrow_mut().misses += 1,
                _ => {}
            }
        }
    }
}

/// Seconds since 1970.
fn now_s() -> u64 {
    os::now().wall_ms / 1000
}

/// What the codec of one client can learn from the node, and change there.
pub struct ClientContext<'a> {
    /// The registry of the node.
    registry: &'a ClientRegistry,
    /// The client's own entry there.
    client_entry: &'a ClientEntry,
    slow_log: RefMut<'a, SlowLog>,
}

impl<'a> ClientContext<'a> {
    /// Borrows the registry for one call of a codec.
    pub fn new(registry: &'a ClientRegistry, client_entry: &'a ClientEntry) -> Self {
        Self { registry, client_entry, slow_log: registry.slow_log.borrow_mut() }
    }
}

impl NodeContext for ClientContext<'_> {
    fn node_info(&self) -> NodeInfo {
        let registry = &self.registry;
        let (counts, counts_at_reset) = (registry.counts.get(), registry.counts_at_reset.get());
        NodeInfo {
            process_id: std::process::id(),
            format: counts.format,
            uptime_s: registry.started_at.elapsed().as_secs(),
            clients: registry.clients.borrow().len() as u64,
            resident_bytes: os::resident_bytes().unwrap_or(0),
            evicted: counts.evicted.saturating_sub(counts_at_reset.evicted),
            expired: counts.expired.saturating_sub(counts_at_reset.expired),
            ..*registry.node_info.borrow()
        }
    }

    fn clients(&mut self) -> Vec<ClientInfo> {
        let clients = self.registry.clients.borrow();
        self.registry.clients_listed.update(|listed| listed + clients.len());
        clients.values().map(|client| client.info()).collect()
    }

    fn kill(&mut self, client: u64) {
        // It isn't listed any more, although its connection is closed only in the next turn.
        self.registry.remove_client(client);
        self.registry.killed.borrow_mut().push(client);
    }

    fn pause(&mut self, pause: Option<Pause>) {
        self.registry.pause.set(pause);
    }

    fn slow_log(&self) -> &SlowLog {
        &self.slow_log
    }

    fn slow_log_mut(&mut self) -> &mut SlowLog {
        &mut self.slow_log
    }

    fn own_client(&self) -> Option<ClientInfo> {
        Some(self.client_entry.info())
    }

    fn set_description(&mut self, description: ClientDescription) {
        self.client_entry.description.replace(description);
    }

    fn note_command(&mut self, name: &'static str) {
        self.client_entry.command.set(name);
    }

    fn ignored_setting(&self, name: &str) -> Option<String> {
        self.registry.ignored_settings.borrow().get(name).cloned()
    }

    fn set_ignored_setting(&mut self, name: &'static str, value: String) {
        self.registry.ignored_settings.borrow_mut().insert(name, value);
    }

    fn set_memory_limit(&mut self, limit: MemoryLimit) {
        self.registry.node_info.borrow_mut().memory = limit;
        self.registry.new_memory_limit.set(Some(limit));
    }

    fn metrics(&self, status: &Status) -> String {
        self.registry.metrics.text(status, &self.node_info(), &self.registry.counts.get())
    }

    fn reset_counts(&mut self) {
        let registry = &self.registry;
        registry.counts_at_reset.set(registry.counts.get());
        let node_info = &mut *registry.node_info.borrow_mut();
        (node_info.connections, node_info.requests) = (0, 0);
        (node_info.hits, node_info.misses) = (0, 0);
    }
}
