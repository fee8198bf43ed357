//! Keeps a client from caching the reply of a script that has read undeclared keys.
//!
//! Those keys are known only after the script has run, and may have changed again by then. So they are
//! invalidated right behind the reply, with the declared keys, under which clients cache it.

use bytes::Bytes;

use super::trackers::Trackers;
use crate::replica::group::requests::pending::{PendingRequest, batch_of};
use crate::request::{Answer, Reply};
use crate::types::base::key::HIDDEN;

/// Takes the report of read keys off the reply to a batch that has asked for it, and acts on it.
pub fn take_report(trackers: &mut Trackers, pending: &PendingRequest, reply: &mut Reply) {
    let (Some(batch), Reply::Answers(answers)) = (batch_of(&pending.request), reply) else {
        return;
    };
    let connection = pending.ticket.connection;
    let has_report = answers.len() > batch.commands.len();

    let mut keys: Vec<Bytes> = match answers.pop_if(|_| has_report) {
        Some(Answer::Names { cursor: 0, names }) if names.is_empty() => return,
        Some(Answer::Names { cursor: 0, names }) => names,
        Some(_) => return trackers.invalidate_behind_reads(connection, None),
        None => Vec::new(),
    };
    for command in &batch.commands {
        command.each_key(&mut |key| {
            if key.db != HIDDEN {
                keys.push(key.name.clone());
            }
        });
    }
    trackers.invalidate_behind_reads(connection, (!keys.is_empty()).then_some(keys));
}
