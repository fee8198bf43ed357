//! The inputs for the next turn that don't come from clients, such as messages of other nodes.

use std::cell::{Cell, RefCell, RefMut};

use tokio::sync::Notify;

use crate::replica::group::{CanWait, Input};

/// A queue from the tasks of the event loop's thread to the event loop.
#[derive(Default)]
pub struct Inbox {
    inputs: RefCell<Vec<Input>>,
    /// Inputs that arrived before those, and needed no turn.
    postponed: RefCell<Vec<Input>>,
    needs_turn: Cell<bool>,
    /// The inputs that need no turn, as the last turn has named them.
    pub can_wait: Cell<CanWait>,
    turn_requested: Notify,
}

impl Inbox {
    /// Queues an input for the router and requests a turn, unless the input can wait. Tasks that
    /// are ready run before that turn, so their inputs share it.
    pub fn submit(&self, input: Input) {
        if !self.needs_turn() && self.can_wait.get().covers(&input) {
            self.postponed.borrow_mut().push(input);
            return;
        }
        self.inputs.borrow_mut().push(input);
        self.request_turn();
    }

    /// Wakes the event loop to take a turn.
    pub fn request_turn(&self) {
        if !self.needs_turn() {
            self.needs_turn.set(true);
            self.turn_requested.notify_waiters();
        }
    }

    /// Whether a turn was requested since the last one.
    pub fn needs_turn(&self) -> bool {
        self.needs_turn.get()
    }

    /// Waits until a turn is requested.
    pub async fn turn_requested(&self) {
        if !self.needs_turn() {
            self.turn_requested.notified().await;
        }
    }

    /// The inputs that needed no turn. A turn takes them before the requests that came later.
    pub fn postponed(&self) -> RefMut<'_, Vec<Input>> {
        self.postponed.borrow_mut()
    }

    /// Gives a turn access to the queued inputs. No input can be queued until the returned guard is
    /// dropped.
    pub fn open(&self) -> RefMut<'_, Vec<Input>> {
        self.needs_turn.set(false);
        self.inputs.borrow_mut()
    }
}
