//! Stopping a node: a leader first hands leadership to another voter.
//!
//! The node keeps serving clients meanwhile. It refuses writes only if no other voter can take
//! over. Once another node leads and all pending requests have their replies, the process can exit.

use std::time::Duration;

use crate::raft::Time;
use crate::replica::group::core::Core;
use crate::replica::group::effects::GroupOutput;
use crate::replica::group::requests::pending::NO_LEADER;
use crate::request::{ErrorKind, Reply};

/// How long a former leader waits for a message from the new one before it stops.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a former leader redirects the clients of its cluster port before it stops.
const REDIRECTING_TIME: Duration = Duration::from_secs(1);

/// How far a node is that was asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopping {
    /// If the node leads, it hands leadership to another voter.
    HandingOver,
    /// The node has handed over leadership, at this time.
    HandedOver(Time),
    /// The node leads, and no other voter can take over. It refuses writes.
    NoSuccessor,
}

impl Stopping {
    /// Starts to hand over leadership if this node leads.
    pub fn hand_over_leadership(&mut self, core: &mut Core, now: Time) {
        if !core.leads || *self == Self::NoSuccessor || core.raft.is_transferring() {
            return;
        }

        let has_started = match core.raft.successor(now) {
            Some(successor) => core.raft.transfer_leadership(now, successor),
            None => false,
        };
        if !has_started {
            *self = Self::NoSuccessor;
            let error = Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned());
            core.outputs.queue.push_back(GroupOutput::Unavailable(error));
        }
    }

    /// Whether this node hands leadership over, or has done so only a moment ago.
    pub fn has_news_for_clients(self, core: &Core, now: Time) -> bool {
        match self {
            Self::HandingOver => core.leads,
            Self::HandedOver(at) => now < at + REDIRECTING_TIME,
            Self::NoSuccessor => false,
        }
    }

    /// Whether another node leads, or none can.
    pub fn is_done(self, core: &Core, now: Time) -> bool {
        match self {
            Self::HandingOver => !core.leads,
            // Until the new leader is known here, the other nodes may still forward requests to
            // this node, which refuses them so that they are sent again.
            Self::HandedOver(at) => {
                !core.leads && (core.raft.leader().is_some() || now.since(at) > SUCCESSOR_TIMEOUT)
            }
            Self::NoSuccessor => true,
        }
    }
}
