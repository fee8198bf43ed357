//! The leader's replies to the writes of tracking connections, on a follower.
//!
//! The reply to a forwarded write often arrives before this node has applied its entry, and so before
//! the invalidation is made. The client would then read the old value from its cache. So the reply
//! waits for the entry. If that takes long, the client gets the invalidation of all keys instead.

use std::collections::VecDeque;
use std::time::Duration;

use crate::raft::{EntryId, Time};
use crate::replica::group::{LeaderReply, RequestOutcome, Ticket};
use crate::replica::router::requests::replies::Clients;

/// The longest time for which a reply waits.
const LONGEST_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Delayed {
    ticket: Ticket,
    answer: LeaderReply,
    until: Time,
}

/// The waiting replies, in the order of their arrival.
#[derive(Debug, Default)]
pub struct DelayedReplies(VecDeque<Delayed>);

impl DelayedReplies {
    pub fn add(&mut self, now: Time, ticket: Ticket, answer: LeaderReply) {
        self.0.push_back(Delayed { ticket, answer, until: now + LONGEST_DELAY });
    }

    /// Passes on the replies that are due. The invalidations up to `applied` have to be made by now.
    pub fn release(&mut self, clients: &mut Clients, now: Time, applied: EntryId) {
        let is_due =
            |delayed: &mut Delayed| delayed.answer.applied <= applied || delayed.until <= now;
        while let Some(Delayed { ticket, answer, .. }) = self.0.pop_front_if(is_due) {
            if answer.applied > applied {
                clients.outbox.pushes.extend(clients.trackers.invalidate_unseen(ticket));
            }
            clients.tell(ticket, RequestOutcome::Reply(answer.reply), answer.applied);
        }
    }

    /// The time at which the first reply has waited long enough; `None` if no reply waits.
    pub fn wake_at(&self) -> Option<Time> {
        self.0.front().map(|delayed| delayed.until)
    }
}
