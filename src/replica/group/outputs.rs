//! What the parts of a group have produced, until the router takes it.

use std::collections::VecDeque;

use super::effects::{Effects, GroupOutput};
use super::messages::{PeerMessage, Probe};
use crate::raft::NodeId;

/// See the [module](self).
#[derive(Default)]
pub struct Outputs {
    /// The effects of this turn, as far as they are known, without replies and messages.
    pub effects: Effects,
    /// The outcomes of requests and the messages, in their order.
    pub queue: VecDeque<GroupOutput>,
    last_probe: u64,
}

impl Outputs {
    pub fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.queue.push_back(GroupOutput::Message(to, Box::new(message)));
    }

    /// Asks for the identity of the node at an address. Returns the id of the probe.
    pub fn probe(&mut self, address: String, invites: Option<String>) -> u64 {
        self.last_probe += 1;
        self.effects.probes.push(Probe { id: self.last_probe, address, invites });
        self.last_probe
    }
}
