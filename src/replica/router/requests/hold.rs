//! Holds back the requests of a node whose cluster may exist only because the node has lost its disk,
//! or has once run alone.
//!
//! The server decides when that is so. Only requests that the router answers by itself, such as
//! those for the status, proceed meanwhile. Any other could read or write the wrong data, or could
//! make the cluster a used one, which its node never leaves.

use crate::raft::Time;
use crate::request::{Availability, ErrorKind, Reply};

const REFUSAL: &str = "another cluster contacts this node or is in its --join list, not \
                       applied: use another node, and see the status of this one";

/// The treatment of requests while the node can't rely on its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Requests wait in the queue. Their timeout begins at this time, when the hold is due to end.
    WaitUntil(Time),
    /// Requests are refused.
    Refuse,
}

impl Hold {
    /// The state that PING and the health checks report, if it would be `usual` without the hold.
    pub fn availability(self, usual: Availability) -> Availability {
        match self {
            Self::WaitUntil(_) if usual == Availability::Serving => Availability::Interrupted,
            Self::WaitUntil(_) => usual,
            Self::Refuse => Availability::NotServing,
        }
    }
}

/// The reply to a request under [`Hold::Refuse`].
pub fn refusal() -> Reply {
    Reply::Error(ErrorKind::NotServing, REFUSAL.to_owned())
}
