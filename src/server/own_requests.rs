//! Requests that tasks of the server make themselves. They need no rights.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::oneshot;

use super::inbox::Inbox;
use crate::acl::Claim;
use crate::group::{Input, Ticket};
use crate::request::{Reply, Request};

/// The requests that wait for their replies.
pub struct OwnRequests {
    inbox: Rc<Inbox>,
    last_number: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<Reply>>>,
}

impl OwnRequests {
    /// Passes requests to the replica through this inbox.
    pub fn new(inbox: Rc<Inbox>) -> Self {
        Self { inbox, last_number: Cell::new(0), waiting: RefCell::default() }
    }

    /// Makes a request. Like any other, it has a reply within the request timeout.
    pub async fn call(&self, request: Request) -> Reply {
        self.last_number.update(|number| number + 1);
        let ticket = Ticket { connection: Ticket::OWN, number: self.last_number.get() };
        let (sender, reply) = oneshot::channel();
        self.waiting.borrow_mut().insert(ticket.number, sender);
        self.inbox.submit(Input::Request { ticket, request, claim: Claim::OF_NODE });
        reply.await.expect("the sender is kept until it has sent")
    }

    /// Takes the replies to these requests from those of a turn.
    pub fn take_replies(&self, replies: &mut Vec<(Ticket, Reply)>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() {
            return;
        }
        for (ticket, reply) in replies.extract_if(.., |it| it.0.connection == Ticket::OWN) {
            // The task may have stopped waiting.
            let _ = waiting.remove(&ticket.number).map(|sender| sender.send(reply));
        }
    }
}
