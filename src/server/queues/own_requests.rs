//! Requests that tasks of the server make themselves. They need no permissions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::oneshot;

use super::inbox::Inbox;
use crate::acl::AuthContext;
use crate::replica::group::{Input, Ticket};
use crate::request::{Reply, Request};

/// The requests that wait for their replies.
#[derive(Default)]
pub struct OwnRequests {
    inbox: Rc<Inbox>,
    last_number: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<Reply>>>,
}

impl OwnRequests {
    /// Passes requests to the router through this inbox.
    pub fn new(inbox: Rc<Inbox>) -> Self {
        Self { inbox, last_number: Cell::new(0), waiting: RefCell::default() }
    }

    /// Makes a request. Like any other, it has a reply within the request timeout.
    pub async fn call(&self, request: Request) -> Reply {
        let ticket = |number| Ticket { connection: Ticket::OWN, number };
        self.ask(|number| Input::Request {
            ticket: ticket(number),
            request,
            auth: AuthContext::OF_NODE,
        })
        .await
    }

    /// Waits until this node has applied everything that is committed. Returns whether a leader has
    /// confirmed that in time.
    pub async fn catch_up(&self) -> bool {
        matches!(self.ask(|connection| Input::CatchUp { connection }).await, Reply::Answers(_))
    }

    async fn ask(&self, input: impl FnOnce(u64) -> Input) -> Reply {
        self.last_number.update(|number| number + 1);
        let number = Ticket::FIRST_OWN_NUMBER + self.last_number.get();
        let (sender, reply) = oneshot::channel();
        self.waiting.borrow_mut().insert(number, sender);

        self.inbox.submit(input(number));
        reply.await.expect("the sender is kept until it has sent")
    }

    /// Takes the replies to these requests from those of a turn.
    pub fn take_replies(&self, replies: &mut Vec<(Ticket, Reply)>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() {
            return;
        }

        for (ticket, reply) in replies.extract_if(.., |(ticket, _)| ticket.is_of_server()) {
            if let Some(sender) = waiting.remove(&ticket.number) {
                // The task may have stopped waiting.
                let _ = sender.send(reply);
            }
        }
    }
}
