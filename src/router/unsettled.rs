//! The connections that were told that the outcome of a write is unknown.
//!
//! Such a write may still take effect. A later write of the connection has to come after it, so that
//! a client can release a lock which it may have taken. Only the log gives that order. So the
//! connection's writes get entries, even if they seem to change nothing, until one of them is applied.

use std::collections::BTreeMap;

use crate::group::Ticket;
use crate::request::{Answer, ErrorKind, Reply, Value};

/// These connections, each with the number of a later write that is under way, if there is one.
#[derive(Debug, Default)]
pub struct Unsettled {
    later_writes: BTreeMap<u64, Option<u64>>,
    /// Whether a connection was added in this turn. It may have been closed before.
    has_new: bool,
}

impl Unsettled {
    /// Notes a write that is about to be dispatched. Returns whether it needs an entry in any case.
    pub fn note_write(&mut self, ticket: Ticket) -> bool {
        let Some(later_write) = self.later_writes.get_mut(&ticket.connection) else { return false };
        later_write.get_or_insert(ticket.number);
        true
    }

    /// Notes the reply to a client of this node.
    #[inline]
    pub fn on_reply(&mut self, ticket: Ticket, reply: &Reply) {
        if matches!(reply, Reply::Error(ErrorKind::Unknown, _)) {
            self.later_writes.insert(ticket.connection, None);
            self.has_new = true;
            return;
        }
        let Some(later_write) = self.later_writes.get_mut(&ticket.connection) else { return };
        if later_write.take_if(|number| *number == ticket.number).is_none() {
            return;
        }
        // A script that was stopped has an error as its answer, and no entry.
        if matches!(reply, Reply::Answers(all) if !matches!(all[..], [Answer::Value(Value::Error(_))]))
        {
            self.later_writes.remove(&ticket.connection);
        }
    }

    /// Forgets a connection that has ended.
    pub fn close(&mut self, connection: u64) {
        self.later_writes.remove(&connection);
    }

    /// Ends a turn, and forgets the connections that had ended before their reply.
    pub fn end_turn(&mut self, is_open: impl Fn(u64) -> bool) {
        if std::mem::take(&mut self.has_new) {
            self.later_writes.retain(|&connection, _| is_open(connection));
        }
    }
}
