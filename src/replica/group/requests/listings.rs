//! The calls of KEYS that are in progress, and their share of a turn.

use std::collections::VecDeque;

use super::ticket::Ticket;
use crate::acl::{AuthContext, Calls};
use crate::commands;
use crate::fsm::listing::{Listing, STEP_KEYS};
use crate::replica::group::core::Core;
use crate::request::event::Event;
use crate::request::{Batch, Command, ErrorKind, Reply};
use crate::types::Route;

/// Whether a batch is the beginning of a KEYS outside of a transaction.
#[inline]
pub fn is_listing(batch: &Batch, auth: &AuthContext) -> bool {
    let (Some(Command::Scan { cursor: 0, .. }), Calls::One(command)) =
        (batch.commands.first(), &auth.calls)
    else {
        return false;
    };
    commands::facts_of(command).is_some_and(|facts| facts.route == Route::List)
}

/// The listings, in the order of their arrival. Only the first has begun, so only one holds memory.
#[derive(Debug, Default)]
pub struct Listings(VecDeque<(Ticket, Listing)>);

impl Listings {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn add(&mut self, ticket: Ticket, listing: Listing) {
        self.0.push_back((ticket, listing));
    }

    /// Drops the listing of a connection that has ended.
    pub fn close(&mut self, connection: u64) {
        self.0.retain(|(ticket, _)| ticket.connection != connection);
    }

    /// Drops a listing. Returns whether there was one.
    pub fn remove(&mut self, ticket: Ticket) -> bool {
        let place = self.0.iter().position(|&(listed, _)| listed == ticket);
        place.and_then(|place| self.0.remove(place)).is_some()
    }

    pub fn on_events(&mut self, events: &[Event]) {
        if let Some((_, listing)) = self.0.front_mut() {
            listing.on_events(events);
        }
    }

    /// Takes the steps of one turn.
    pub(in crate::replica::group) fn advance(&mut self, core: &mut Core) {
        let mut keys = 0;
        while keys < STEP_KEYS
            && let Some((ticket, listing)) = self.0.front_mut()
        {
            if let Some(reply) = listing.step(&core.fsm, &mut keys) {
                core.reply(*ticket, reply);
                self.0.pop_front();
            }
        }
    }

    /// Ends all listings, if this node can't trust its state.
    pub(in crate::replica::group) fn end_after_fault(&mut self, core: &mut Core) {
        while let Some(fault) = &core.fault
            && let Some((ticket, _)) = self.0.pop_front()
        {
            core.reply(ticket, Reply::Error(ErrorKind::NotServing, fault.clone()));
        }
    }
}
