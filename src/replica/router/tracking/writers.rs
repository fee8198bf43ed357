//! Finds the client of an entry that this node has forwarded.
//!
//! Such an entry names only the id of the forwarded request, and its reply may arrive before the entry.
//! Client-side caching and a SUBSCRIBE behind writes have to know a connection's own entries.

use std::collections::BTreeMap;

use crate::replica::group::Ticket;
use crate::request::event::{Event, Writer};

/// The number of forwarded writes whose tickets are kept.
const MAX_FORWARDS: usize = 100_000;

/// The tickets of forwarded writes, by their ids.
#[derive(Debug, Default)]
pub struct Writers(BTreeMap<u64, Ticket>);

impl Writers {
    pub fn note_forward(&mut self, id: u64, ticket: Ticket) {
        self.0.insert(id, ticket);
        if self.0.len() > MAX_FORWARDS {
            self.0.pop_first();
        }
    }

    /// Replaces the ids of the noted writes in these events by their requests.
    pub fn resolve(&mut self, events: &mut [Event]) {
        if self.0.is_empty() {
            return;
        }

        for event in events {
            if let Event::Writer(Some(writer)) = event
                && let Writer::Forward(id) = *writer
                && let Some(Ticket { connection, number }) = self.0.remove(&id)
            {
                *writer = Writer::Request { connection, number };
            }
        }
    }
}
