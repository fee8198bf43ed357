//! What the front end knows about a client, apart from its requests.

use std::net::SocketAddr;
use std::time::Instant;

use super::logins::gate::Gate;
use super::net::sockets::Socket;
use crate::acl::{Login, Users};
use crate::protocol::node_context::{Buffers, ClientDescription, ClientInfo, Traffic};

/// A connected client.
pub struct Client {
    /// The address of the client.
    pub address: SocketAddr,
    /// The address of the node that it has connected to.
    pub local_address: SocketAddr,
    descriptor: i32,
    connected_at: Instant,
    /// When the client last sent something.
    pub last_active_at: Instant,
    /// The name of its last command, if it speaks RESP.
    pub command: &'static str,
    /// Whether it waits in a blocking command, and the router hasn't been told to unblock it yet.
    pub is_blocked: bool,
    /// When its last blocking command was passed to the router.
    pub blocked_at: Instant,
    /// Whether the router has answered that command without waiting for a key.
    pub was_served_at_once: bool,
    pub traffic: Traffic,
    /// The memory that its connection used at the end of its last round.
    pub buffers: Buffers,
    /// The name, library and state of the client.
    pub description: ClientDescription,
    /// The fingerprints of the keys that it watches.
    pub watched_keys: Vec<u64>,
    /// Whether it has sent MONITOR.
    pub is_monitor: bool,
    /// The login of the client.
    pub gate: Gate,
    /// Whether it has begun to speak RESP at a sentinel port that needs no login.
    pub is_at_open_sentinel: bool,
    /// Whether CLIENT KILL has named the client, so that the next round closes its connection.
    pub is_killed: bool,
}

impl Client {
    /// Creates the client of a socket that was just accepted.
    pub fn new(socket: &dyn Socket, now: Instant) -> Self {
        let (address, local_address) = socket.addresses();
        Self {
            address,
            local_address,
            descriptor: socket.descriptor(),
            connected_at: now,
            last_active_at: now,
            command: "",
            is_blocked: false,
            blocked_at: now,
            was_served_at_once: false,
            traffic: Traffic::default(),
            buffers: Buffers::default(),
            description: ClientDescription::default(),
            watched_keys: Vec::new(),
            is_monitor: false,
            gate: Gate::default(),
            is_at_open_sentinel: false,
            is_killed: false,
        }
    }

    /// Whether it has no login, at a sentinel port that needs none.
    #[inline]
    pub fn is_sentinel_guest(&self) -> bool {
        self.is_at_open_sentinel && self.gate.login == Login::ANONYMOUS
    }

    /// The client as CLIENT LIST shows it.
    pub fn info(&self, id: u64, users: &Users, now: Instant) -> ClientInfo {
        ClientInfo {
            id,
            address: self.address.to_string(),
            local_address: self.local_address.to_string(),
            descriptor: self.descriptor,
            buffers: self.buffers,
            traffic: self.traffic,
            age_s: (now - self.connected_at).as_secs(),
            idle_s: (now - self.last_active_at).as_secs(),
            command: self.command,
            is_blocked: self.is_blocked,
            is_monitor: self.is_monitor,
            user: users.get(self.gate.login.user).map(|user| user.name.clone()).unwrap_or_default(),
            description: self.description.clone(),
        }
    }
}
