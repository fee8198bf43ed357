//! How long a busy leader lets a request wait before it says BUSY.
//!
//! The leader gives up when three quarters of the request's time are over. The last quarter has two
//! uses. The BUSY for a forwarded request reaches the follower before that node's own deadline, at
//! which it could only say that the outcome is unknown. And a write that enters the log at the last
//! moment still has time to be committed.
//!
//! The forwarded attempt of a blocking command gets far less time. The leader can't see whether its
//! client hangs up, and would pop an element that reaches no client. The client's own node sees that,
//! and repeats the attempt only while the client is there.

use std::time::Duration;

use super::clients::Clients;
use super::forward_ids::is_from_peer;
use crate::format::Format;
use crate::group::Group;
use crate::group::requests::deadlines::leader_busy;
use crate::group::requests::pending::PendingRequest;
use crate::mutants::{self, Mutant};
use crate::raft::Time;

/// The queue is checked this many times per request timeout, because a check visits each request.
const CHECKS_PER_TIMEOUT: u32 = 100;

/// The longest wait of a forwarded attempt.
const ATTEMPT_WAIT: Duration = Duration::from_millis(50);

/// The time at which a leader gives up on a request that has waited for it since `since`.
pub fn gives_up_at(since: Time, deadline: Time) -> Time {
    if mutants::on(Mutant::BusyOnlyAtDeadline) {
        return deadline;
    }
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
            let since = pending.arrived_at.max(leads_since);
            gives_up_at(since, pending.deadline) <= now
                || (since + ATTEMPT_WAIT <= now && is_repeated_by_sender(group, pending))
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

/// Whether a request is a forwarded attempt that hasn't begun, and that its node repeats after a
/// BUSY. Before format 4, that node may pass the BUSY on to its client.
fn is_repeated_by_sender(group: &Group, pending: &PendingRequest) -> bool {
    is_from_peer(pending.ticket)
        && group.fsm().format() >= Format::V4
        && pending.claim.blocking_call(&pending.request).is_some()
        && !group.is_running(pending.ticket)
}
