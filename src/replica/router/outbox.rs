//! What the router has to send at the end of a turn.

use std::sync::Arc;

use crate::raft::NodeId;
use crate::replica::group::{AskedCommand, Effects, PeerMessage, SharedPush, Ticket};
use crate::request::Reply;
use crate::request::client_list::ClientList;

/// The replies and messages of the present turn.
#[derive(Debug, Default)]
pub struct Outbox {
    pub replies: Vec<(Ticket, Reply)>,
    pub pushes: Vec<SharedPush>,
    /// The connections that have to be closed.
    pub closed: Vec<u64>,
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The named connections that other members have reported.
    pub lists: Vec<(NodeId, Arc<ClientList>)>,
    /// The commands of other members for this node's clients.
    pub client_commands: Vec<AskedCommand>,
}

impl Outbox {
    /// Moves everything into the effects of the turn.
    pub fn empty_into(&mut self, effects: &mut Effects) {
        effects.pushes = std::mem::take(&mut self.pushes);
        effects.closed = std::mem::take(&mut self.closed);
        effects.client_lists = std::mem::take(&mut self.lists);
        effects.client_commands = std::mem::take(&mut self.client_commands);
        effects.messages = std::mem::take(&mut self.messages);

        // The next turn will probably have about as many replies.
        let next = Vec::with_capacity(self.replies.len());
        effects.replies = std::mem::replace(&mut self.replies, next);
    }
}
