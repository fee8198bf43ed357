//! Stands in for the front end of clients that hand their requests straight to a router. A pipeline of
//! such a client ends with the turn in which one of its requests fails.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::replica::group::{Input, Ticket};
use raftcache::request::Reply;

#[derive(Default)]
pub struct Fences {
    last_numbers: BTreeMap<u64, u64>,
    failed_connections: BTreeSet<u64>,
}

impl Fences {
    /// Lifts the fences of the last turn before the next inputs.
    pub fn lift_before(&mut self, inputs: &mut Vec<Input>) {
        let failed = std::mem::take(&mut self.failed_connections).into_iter();
        let lifts = failed.filter_map(|connection| {
            let number = self.last_numbers.get(&connection)? + 1;
            Some(Input::LiftFence(Ticket { connection, number }))
        });
        inputs.splice(0..0, lifts);

        for input in inputs {
            if let Input::Request { ticket, .. } = input {
                self.last_numbers.insert(ticket.connection, ticket.number);
            }
        }
    }

    pub fn note_replies(&mut self, replies: &[(Ticket, Reply)]) {
        let errors = replies.iter().filter(|(_, reply)| matches!(reply, Reply::Error(..)));
        self.failed_connections.extend(errors.map(|(ticket, _)| ticket.connection));
    }
}
