//! The blocking command of a connection, whose timeout also runs while it waits in this layer.

use crate::raft::Time;
use crate::replica::group::Ticket;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::shards::task::run_call;
use crate::request::Request;
use crate::types::Unblock;

/// A blocking command, which is always the last request of its connection.
#[derive(Debug)]
pub struct Block {
    pub ticket: Ticket,
    /// The end of its timeout.
    pub ends_at: Time,
    /// How the front end has asked it to end, if it has.
    pub ending: Option<Unblock>,
}

impl Block {
    /// Returns the command with the rest of its timeout, if some of that has passed here. Only its
    /// shard can end it, because nil is true only after an attempt that has found nothing.
    pub fn with_time_left(&self, pending: &PendingRequest, now: Time) -> Option<Request> {
        let (call, timeout) = pending.auth.blocking_call(&pending.request)?;
        if now + timeout <= self.ends_at {
            return None;
        }
        let shortened = call.with_timeout(self.ends_at.max(now).since(now))?;
        Some(run_call(shortened))
    }
}
