//! CLIENT KILL, UNBLOCK, PAUSE and UNPAUSE, as they travel to the other nodes, and their answers.

use bytes::Bytes;

use crate::util::encoding::{Malformed, Reader, wire_enum, wire_structs};

/// A command about the clients of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientCommand {
    /// Closes the connections that match.
    Kill(KillFilter),
    /// Ends the blocking command of a client.
    Unblock {
        /// The number of its connection.
        id: u64,
        /// Whether the client gets an error, and not the reply of a timeout.
        as_error: bool,
    },
    /// Begins or extends a pause.
    Pause {
        /// The time after which it ends by itself.
        length_ms: u64,
        /// Whether reads are served meanwhile.
        writes_only: bool,
    },
    /// Ends a pause.
    Unpause,
}

/// The options of CLIENT KILL. The default matches every client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KillFilter {
    /// The number of the connection.
    pub id: Option<u64>,
    /// The address of the client.
    pub address: Option<Bytes>,
    /// The address of the node that the client has connected to.
    pub local_address: Option<Bytes>,
    /// The name of the client's user.
    pub user: Option<Bytes>,
    /// The shortest time since the client connected.
    pub min_age_s: u64,
    /// Whether clients without a subscription stay connected.
    pub spares_normal: bool,
    /// Whether clients with a subscription stay connected.
    pub spares_subscribers: bool,
}

/// What a command has done at one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientAnswer {
    /// The number that the asking node has given the command.
    pub number: u64,
    /// The number of answers that this node gives. That is 1, but in 0.9 each I/O thread answers.
    pub parts: u32,
    /// The number of clients that were closed or unblocked.
    pub count: u64,
    /// Whether the command names one client by its id or address, and this node has it.
    pub is_found: bool,
}

/// What a command has done at several nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of clients that were closed or unblocked.
    pub count: u64,
    /// Whether the command names one client, and a node has it. No other answer matters then.
    pub is_found: bool,
    /// The names of the nodes and shards that haven't answered.
    pub silent: Vec<String>,
}

impl Tally {
    /// Adds the result at further nodes.
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.is_found |= other.is_found;
        self.silent.extend(other.silent);
    }
}

wire_enum! { ClientCommand, "unknown command about clients";
    0 (ClientCommand::Kill(filter)) filter;
    1 (ClientCommand::Unblock { id, as_error }) id, as_error;
    2 (ClientCommand::Pause { length_ms, writes_only }) length_ms, writes_only;
    3 (ClientCommand::Unpause);
}

wire_structs! {
    KillFilter { id, address, local_address, user, min_age_s, spares_normal, spares_subscribers }
    ClientAnswer { number, parts, count, is_found }
    Tally { count, is_found, silent }
}
