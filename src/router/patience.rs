//! How long a busy leader lets a request wait before it says BUSY.
//!
//! The leader gives up when three quarters of the request's time are over. The last quarter has two
//! uses. The BUSY for a forwarded request reaches the follower before that node's own deadline, at
//! which it could only say that the outcome is unknown. And a write that enters the log at the last
//! moment still has time to be committed.

use super::clients::Clients;
use crate::group::Group;
use crate::group::requests::deadlines::leader_busy;
use crate::group::requests::pending::PendingRequest;
use crate::raft::Time;

/// The queue is checked this many times per request timeout, because a check visits each request.
const CHECKS_PER_TIMEOUT: u32 = 100;

/// The time at which a leader gives up on a request that has waited for it since `since`.
pub fn gives_up_at(since: Time, deadline: Time) -> Time {
    since + deadline.since(since) * 3 / 4
}

/// Refuses the requests that have waited too long in the queue of a leader.
#[derive(Debug, Default)]
pub struct Patience {
    /// The time since which this node leads. The time before it doesn't count, so that a request
    /// that has waited through an election still gets its chance.
    leads_since: Option<Time>,
    /// The time of the next check; `None` if no request waits.
    check_at: Option<Time>,
}

impl Patience {
    /// Checks the queue, if that is due.
    pub fn advance(&mut self, group: &Group, clients: &mut Clients, now: Time) {
        let leads = group.raft().leader() == Some(group.raft().id());
        self.leads_since = leads.then(|| self.leads_since.unwrap_or(now));
        let Some(leads_since) = self.leads_since.filter(|_| clients.queue.len() > 0) else {
            self.check_at = None;
            return;
        };
        if self.check_at.is_some_and(|check_at| now < check_at) {
            return;
        }
        self.check_at = Some(now + group.config().request_timeout / CHECKS_PER_TIMEOUT);
        if !group.leads_with_majority(now) {
            return;
        }
        let is_late = |pending: &PendingRequest| {
            gives_up_at(pending.arrived_at.max(leads_since), pending.deadline) <= now
        };
        for pending in clients.queue.take(is_late) {
            clients.reply(group, pending.ticket, leader_busy());
        }
    }

    /// The time of the next check.
    pub fn wake_at(&self) -> Option<Time> {
        self.check_at
    }
}
