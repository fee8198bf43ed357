//! Lets a connection wait for memory, once it has nothing in flight.
//!
//! Its first request is paused, so no turn looks at it until its memory is there:
//!
//! | it lacks | it proceeds | its timeout begins anew |
//! |---|---|---|
//! | room in this node's share | when the share's waitlist says so | when the share's exempt request succeeds |
//! | memory for its reply | when the front end grants the [`Claim`] | for as long as this node has a leader |
//!
//! Only the front end knows what a client has read, so the waitlist for replies is there. It always moves,
//! because the front end closes the clients that hold memory and have stalled.
//!
//! A client that has hung up keeps its first timeout. Otherwise its write could overwrite a newer value
//! much later. So does the client of another shard's node, because this node wouldn't see it hang up.

use std::collections::BTreeMap;

use crate::replica::group::{Claim, Ticket};

/// The event with which the timeout of a parked request begins anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    WithShare,
    WithLeader,
    Never,
}

/// A claim that the front end was told, and that hasn't ended.
#[derive(Debug, Clone, Copy)]
struct OpenClaim {
    number: u64,
    is_granted: bool,
}

/// The claims for replies that the front end has to grant. A connection has at most one.
#[derive(Debug, Default)]
pub struct Claims {
    open: BTreeMap<u64, OpenClaim>,
    /// The claims and their ends that the front end has yet to be told.
    pub news: Vec<Claim>,
}

impl Claims {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Asks the front end for the memory of a reply.
    pub fn ask(&mut self, ticket: Ticket, bytes: usize) {
        self.open.insert(ticket.connection, OpenClaim { number: ticket.number, is_granted: false });
        self.news.push(Claim { ticket, bytes });
    }

    /// Takes the front end's grant. Returns false if its claim has ended meanwhile.
    pub fn note_grant(&mut self, ticket: Ticket) -> bool {
        let claim = self.open.get_mut(&ticket.connection);
        let Some(claim) = claim.filter(|claim| claim.number == ticket.number) else { return false };
        claim.is_granted = true;
        true
    }

    /// Whether the claim for a request is granted; `None` if it has no claim.
    pub fn is_granted(&self, ticket: Ticket) -> Option<bool> {
        let claim = self.open.get(&ticket.connection)?;
        (claim.number == ticket.number).then_some(claim.is_granted)
    }

    /// Ends the claim for a request, if it has one.
    pub fn end(&mut self, ticket: Ticket) {
        if self.is_granted(ticket).is_some() {
            self.open.remove(&ticket.connection);
            self.news.push(Claim { ticket, bytes: 0 });
        }
    }
}
