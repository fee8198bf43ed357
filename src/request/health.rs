//! Whether a node can serve clients, and how well its cluster is.

/// Whether clients should use a node. PING tells it to load balancers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Availability {
    /// The node serves clients, or has lost its leader only a moment ago.
    #[default]
    Serving,
    /// The node has had no leader for an election timeout, or leads without a majority.
    Interrupted,
    /// The node has started, and hasn't caught up with a leader yet.
    Loading,
    /// The node has been without a leader for longer than a slow election takes.
    NoLeader,
    /// The node refuses requests, because its data may be wrong.
    NotServing,
}

impl Availability {
    /// The error that PING returns instead of PONG. Its first word is that of Redis.
    pub fn error(self) -> Option<&'static str> {
        match self {
            Self::Serving | Self::Interrupted => None,
            Self::Loading => Some("LOADING this node hasn't caught up with a leader yet"),
            Self::NoLeader => Some("MASTERDOWN this node has no leader: use another node"),
            Self::NotServing => Some("MASTERDOWN this node doesn't trust its data: use another"),
        }
    }
}

/// What a node knows about the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// The names of the members that the leader doesn't hear. Without a leader, they are those that
    /// this node can't reach.
    pub silent_members: Vec<String>,
    /// The other members that the leader hears.
    pub replicas: Vec<Replica>,
    /// The number of further voters that may fail before writes stop. `None` on a follower whose
    /// leader hasn't told it, as in cluster format 1.
    pub tolerated_failures: Option<usize>,
}

/// A member that stores the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// Its address for clients.
    pub client_address: String,
    /// The last entry that it is known to have on its disk; 0 if that isn't known.
    pub durable: u64,
}
