//! Accounts for the requests of all clients, from their arrival until their replies.
//!
//! The front end bounds the memory of these requests. Those for other shards also have to fit into
//! a [`Share`], because the other end of a tunnel can't stop reading it.

use super::net::Net;
use crate::replica::group::Ticket;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::requests::share::Share;
use crate::request::Reply;
use crate::request::call::pubsub::{TopicKind, changes_of};

/// The replies for clients, and the size of the requests that have none yet.
#[derive(Debug, Default)]
pub struct Ledger {
    pub replies: Vec<(Ticket, Reply)>,
    /// The requests that wait until their clients have taken the earlier replies.
    pub paused: Vec<Ticket>,
    pub bytes: usize,
    /// The requests that are at other shards, or have a task.
    pub share: Share,
}

impl Ledger {
    /// Notes that a request has arrived.
    pub fn add(&mut self, net: &mut Net, pending: &PendingRequest) {
        self.bytes += pending.request.size_bytes();

        // The router collects messages from this turn on, so no read has to wait.
        if net.shard_state().is_first() && net.own.is_ready {
            return;
        }
        for ((kind, channel), is_on) in changes_of(&pending.request).unwrap_or_default() {
            if is_on && kind == TopicKind::Channel {
                let tickets = net.subscribing.entry(channel).or_default();
                tickets.insert(pending.ticket, pending.arrived_at);
            }
        }
    }

    /// Notes that a request has ended without a reply.
    pub fn remove(&mut self, net: &mut Net, pending: &PendingRequest) {
        self.bytes -= pending.request.size_bytes();
        self.share.give_back(pending.ticket, pending.share_bytes as usize);

        if net.subscribing.is_empty() {
            return;
        }

        let Some(changes) = changes_of(&pending.request) else { return };
        for (_, channel) in changes.keys() {
            let Some(tickets) = net.subscribing.get_mut(channel) else { continue };
            tickets.remove(&pending.ticket);
            if tickets.is_empty() {
                net.subscribing.remove(channel);
            }
        }
        net.notify();
    }

    /// Ends a request with a reply.
    pub fn reply(&mut self, net: &mut Net, pending: &PendingRequest, reply: Reply) {
        self.share.note_reply(net.now, pending.ticket, &reply);
        self.remove(net, pending);
        self.replies.push((pending.ticket, reply));
    }
}
