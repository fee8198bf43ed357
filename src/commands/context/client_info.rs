//! The description of a client, for CLIENT LIST and ACL LOG.

use bytes::Bytes;

use crate::request::client_command::KillFilter;

/// The memory that a connection takes, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Buffers {
    /// Requests that aren't decoded yet.
    pub input_bytes: usize,
    /// Replies that aren't sent yet.
    pub output_bytes: usize,
    /// Both, and the commands that wait, such as those of a transaction.
    pub total_bytes: usize,
}

/// What a client has exchanged with the node since it connected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Bytes received from the client.
    pub received_bytes: u64,
    /// Bytes sent to the client.
    pub sent_bytes: u64,
    /// Number of its requests.
    pub requests: u64,
}

/// One client, as CLIENT LIST shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientInfo {
    /// The number of its connection.
    pub id: u64,
    /// The address of the client.
    pub address: String,
    /// The address of the node that it connected to.
    pub local_address: String,
    /// The file descriptor of its socket.
    pub descriptor: i32,
    /// The memory that its connection takes.
    pub buffers: Buffers,
    /// The bytes and requests of its connection.
    pub traffic: Traffic,
    /// Seconds since it connected.
    pub age_s: u64,
    /// Seconds since it last sent something.
    pub idle_s: u64,
    /// Whether it waits for the reply to a blocking command.
    pub is_blocked: bool,
    /// Name of its last command, empty before the first.
    pub command: &'static str,
    /// Whether it has sent MONITOR.
    pub is_monitor: bool,
    /// The name of its user.
    pub user: String,
    /// Name, library and state of the client.
    pub description: ClientDescription,
}

/// What a client tells about itself, and the state of its connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientDescription {
    /// The name of the client, empty if it has none.
    pub name: String,
    /// The name of its library.
    pub library: String,
    /// The version of its library.
    pub library_version: String,
    /// The selected database.
    pub db: u8,
    /// The version of RESP that it speaks, 0 for other protocols.
    pub resp: u8,
    /// Number of commands queued since MULTI. `None` outside of a transaction.
    pub queued: Option<usize>,
    /// The memory that these commands take, in bytes.
    pub queued_bytes: usize,
    /// Number of keys that it watches.
    pub watched: usize,
    /// With CLIENT TRACKING, the connection to which it redirects, or else 0.
    pub redirect: Option<u64>,
    /// Whether it tracks with BCAST.
    pub broadcasts: bool,
    /// Whether it has turned CLIENT NO-EVICT on.
    pub no_evict: bool,
    /// Whether it has turned CLIENT NO-TOUCH on.
    pub no_touch: bool,
    /// The numbers of its channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
}

impl ClientDescription {
    /// Whether the client has any subscription.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

impl ClientInfo {
    /// Whether the client matches all options of a CLIENT KILL.
    pub fn matches(&self, filter: &KillFilter) -> bool {
        let is = |wanted: &Option<Bytes>, own: &str| wanted.as_ref().is_none_or(|text| text == own);
        let is_subscriber = self.description.is_subscriber();
        let is_spared =
            if is_subscriber { filter.spares_subscribers } else { filter.spares_normal };
        filter.id.is_none_or(|id| id == self.id)
            && is(&filter.address, &self.address)
            && is(&filter.local_address, &self.local_address)
            && is(&filter.user, &self.user)
            && self.age_s >= filter.min_age_s
            && !is_spared
    }
}
