//! Accounts for the requests of all clients, from their arrival until their replies.
//!
//! Large requests have a limit of their own, so that no small one is refused for their bytes. Only the
//! oldest of them are sent on, and the others wait here, as they do in the router's `bursts`.

use std::collections::VecDeque;

use super::net::Net;
use crate::raft::Time;
use crate::replica::group::Ticket;
use crate::replica::group::requests::buffers::{ClientBuffers, LARGE_BYTES};
use crate::replica::group::requests::fence::Fence;
use crate::replica::group::requests::pending::PendingRequest;
use crate::request::Reply;
use crate::request::call::pubsub::{TopicKind, changes_of};

/// The replies for clients, and the size of the requests that have none yet.
#[derive(Debug, Default)]
pub struct Ledger {
    pub replies: Vec<(Ticket, Reply)>,
    /// The requests that wait until their clients have taken the earlier replies.
    pub paused: Vec<Ticket>,
    pub bytes: usize,
    pub limit_bytes: usize,
    /// The last measurement of the front ends.
    pub buffers: ClientBuffers,
    /// The large requests, in the order of their arrival.
    large: VecDeque<LargeRequest>,
    /// The sum of their sizes, which is a part of `bytes`.
    large_bytes: usize,
    /// The time at which a large request last ended without a failure.
    pub large_progress_at: Time,
}

#[derive(Debug)]
struct LargeRequest {
    ticket: Ticket,
    bytes: usize,
}

impl Ledger {
    /// Whether a new request of this size may wait here.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        if bytes < LARGE_BYTES {
            return self.small_bytes() < self.limit_bytes;
        }
        self.large_bytes < self.buffers.bytes_for_requests().max(self.limit_bytes)
    }

    /// The size of the requests that aren't large.
    pub fn small_bytes(&self) -> usize {
        self.bytes - self.large_bytes
    }

    /// Whether a request is large, and the large ones before it take all the room for sending.
    pub fn holds_back(&self, pending: &PendingRequest) -> bool {
        if self.large_bytes <= self.limit_bytes || pending.request.size_bytes() < LARGE_BYTES {
            return false;
        }

        let mut earlier_bytes = 0;
        for request in &self.large {
            if request.ticket == pending.ticket || earlier_bytes >= self.limit_bytes {
                break;
            }
            earlier_bytes += request.bytes;
        }
        earlier_bytes >= self.limit_bytes
    }

    /// Notes that a request has arrived. Returns its size.
    pub fn add(&mut self, net: &mut Net, pending: &PendingRequest) -> usize {
        let bytes = pending.request.size_bytes();
        self.bytes += bytes;
        if bytes >= LARGE_BYTES {
            self.large.push_back(LargeRequest { ticket: pending.ticket, bytes });
            self.large_bytes += bytes;
        }

        // The router collects messages from this turn on, so no read has to wait.
        if net.shard_state().is_first() && net.own.is_ready {
            return bytes;
        }
        for ((kind, channel), is_on) in changes_of(&pending.request).unwrap_or_default() {
            if is_on && kind == TopicKind::Channel {
                let tickets = net.subscribing.entry(channel).or_default();
                tickets.insert(pending.ticket, pending.arrived_at);
            }
        }
        bytes
    }

    /// Notes that a request has ended without a reply.
    pub fn remove(&mut self, net: &mut Net, pending: &PendingRequest) {
        let bytes = pending.request.size_bytes();
        self.bytes -= bytes;
        if bytes >= LARGE_BYTES {
            let place = self.large.iter().position(|request| request.ticket == pending.ticket);
            self.large.remove(place.expect("the request was added"));
            self.large_bytes -= bytes;
            net.notify();
        }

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
        let large_bytes_before = self.large_bytes;
        self.remove(net, pending);
        if self.large_bytes < large_bytes_before && !Fence::is_caused_by(&reply) {
            self.large_progress_at = net.now;
        }
        self.replies.push((pending.ticket, reply));
    }
}
