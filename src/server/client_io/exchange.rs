//! The mailboxes through which the ordering thread and the I/O threads exchange inputs and outputs.
//!
//! All mailboxes have one lock, which is held only to move lists. So the ordering thread takes them all
//! at one moment, and fills them all at one moment. That gives two rules of order:
//!
//! - When a client has the reply to a request, every thread has the pushes of that request.
//! - A front end gives some replies without the router, such as those to CLIENT KILL, CLIENT UNBLOCK and
//!   CLIENT TRACKING. It first hands over their inputs *at once*, ahead of all that any thread hands over
//!   later. So a request that follows such a reply finds its effect.
//!
//! Nothing else orders the inputs of different threads. A request may lie in the socket of a busy
//! thread while a later one of another connection is answered.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;

use super::node_view::NodeView;
use crate::replica::group::Input;
use crate::server::frontend::{Output, Wake};
use crate::server::queues::bell::Bell;

/// What the ordering thread leaves for one I/O thread.
#[derive(Default)]
pub struct Mail {
    pub outputs: Vec<Output>,
    /// The size of the replies among them. They count as buffers until a round has taken them.
    pub reply_bytes: usize,
    /// Reads that were served. The thread that has allocated them frees them, which is cheaper.
    pub served: Vec<Input>,
}

/// The inputs of all I/O threads.
#[derive(Default)]
pub struct Inputs {
    /// The inputs that were handed over at once. They precede all others.
    pub urgent: Vec<Input>,
    /// The other inputs, by the position of their thread.
    pub by_thread: Vec<Vec<Input>>,
}

/// What the ordering thread and one I/O thread leave for each other.
#[derive(Default)]
struct Mailbox {
    inputs: Vec<Input>,
    /// Whether the thread has left inputs that aren't taken yet, here or among the urgent ones.
    has_inputs: bool,
    mail: Mail,
    /// Whether the thread has to be woken to notice its mail.
    sleeps: bool,
    /// Whether it needs a round as soon as its inputs are taken.
    lacks_budget: bool,
    /// Whether that has happened, and the thread has yet to begin the round.
    has_new_budget: bool,
}

#[derive(Default)]
struct Mailboxes {
    by_thread: Vec<Mailbox>,
    urgent: Vec<Input>,
    /// Whether the event loop has ended.
    is_abandoned: bool,
}

/// The part of a mailbox that needs no lock.
struct Signals {
    wake: Wake,
    /// Whether the mail has other outputs than those about the requests of a connection.
    has_notices: AtomicBool,
}

/// What the ordering thread and all I/O threads have access to.
pub struct Exchange {
    pub view: NodeView,
    /// Set after the first turn. Before that, a front end doesn't know the users, and would serve
    /// clients without their password.
    pub has_begun: OnceLock<()>,
    mailboxes: Mutex<Mailboxes>,
    signals: Vec<Signals>,
    /// Whether an I/O thread has left inputs or a failure since the ordering thread last looked.
    has_news: AtomicBool,
    bell: Bell,
    failure: Mutex<Option<io::Error>>,
}

impl Exchange {
    /// Creates a mailbox for each function that wakes a thread. The bell rings for new inputs.
    pub fn new(wakes: Vec<Wake>, bell: Bell) -> Self {
        let by_thread = wakes.iter().map(|_| Mailbox::default()).collect();
        let signals = wakes.into_iter().map(|wake| Signals { wake, has_notices: false.into() });
        Self {
            view: NodeView::default(),
            has_begun: OnceLock::new(),
            mailboxes: Mutex::new(Mailboxes { by_thread, ..Mailboxes::default() }),
            signals: signals.collect(),
            has_news: false.into(),
            bell,
            failure: Mutex::default(),
        }
    }

    pub fn thread_count(&self) -> usize {
        self.signals.len()
    }
}

/// The side of the ordering thread.
impl Exchange {
    /// Whether an I/O thread has left inputs that aren't taken yet, or has failed.
    pub fn has_news(&self) -> bool {
        self.has_news.load(SeqCst)
    }

    /// Takes the inputs of all threads, or the failure of one. [`Self::leave_mail`] has to follow,
    /// which wakes the threads that wait for a new budget.
    pub fn take_inputs(&self) -> io::Result<Inputs> {
        self.has_news.store(false, SeqCst);
        if let Some(failure) = self.failure.lock().take() {
            return Err(failure);
        }

        let mut by_thread = Vec::with_capacity(self.thread_count());
        let mut mailboxes = self.mailboxes.lock();
        for mailbox in &mut mailboxes.by_thread {
            by_thread.push(std::mem::take(&mut mailbox.inputs));
            mailbox.has_inputs = false;
            mailbox.has_new_budget |= std::mem::take(&mut mailbox.lacks_budget);
        }
        Ok(Inputs { urgent: std::mem::take(&mut mailboxes.urgent), by_thread })
    }

    /// Leaves the mail for all threads, by their positions, and wakes those that have work.
    pub fn leave_mail(&self, mut by_thread: Vec<Mail>) {
        let is_notice = |output: &Output| {
            !matches!(
                output,
                Output::Replies(_) | Output::Paused(_) | Output::Claim(_) | Output::ServedAtOnce(_)
            )
        };
        let mut sleepers = Vec::new();

        let mut mailboxes = self.mailboxes.lock();
        for (position, mail) in by_thread.iter_mut().enumerate() {
            let signals = &self.signals[position];
            if mail.outputs.iter().any(is_notice) {
                signals.has_notices.store(true, SeqCst);
            }

            let mailbox = &mut mailboxes.by_thread[position];
            mailbox.mail.outputs.append(&mut mail.outputs);
            mailbox.mail.reply_bytes += mail.reply_bytes;
            if mailbox.mail.served.is_empty() {
                std::mem::swap(&mut mailbox.mail.served, &mut mail.served);
            }
            if mailbox.sleeps && (!mailbox.mail.outputs.is_empty() || mailbox.has_new_budget) {
                mailbox.sleeps = false;
                sleepers.push(&signals.wake);
            }
        }
        drop(mailboxes);

        for wake in sleepers {
            wake();
        }
    }

    /// Makes all threads exit.
    pub fn abandon(&self) {
        self.mailboxes.lock().is_abandoned = true;
        for signals in &self.signals {
            (signals.wake)();
        }
    }
}

/// The side of the I/O thread at a `position`.
impl Exchange {
    /// Whether the ordering thread has taken all that the thread has handed over.
    pub fn are_inputs_taken(&self, position: usize) -> bool {
        !self.mailboxes.lock().by_thread[position].has_inputs
    }

    /// Leaves the inputs of a thread. Returns whether it may sleep, if it `is_idle` otherwise.
    pub fn hand_over(
        &self,
        position: usize,
        inputs: &mut Vec<Input>,
        has_budget: bool,
        is_idle: bool,
    ) -> bool {
        let has_inputs = !inputs.is_empty();

        let mut mailboxes = self.mailboxes.lock();
        let mailbox = &mut mailboxes.by_thread[position];
        mailbox.inputs.append(inputs);
        mailbox.has_inputs |= has_inputs;

        let can_renew_budget = !has_budget && !mailbox.has_inputs;
        let sleeps = is_idle && !can_renew_budget && mailbox.mail.outputs.is_empty();
        mailbox.lacks_budget = !has_budget;
        mailbox.sleeps = sleeps;
        drop(mailboxes);

        if has_inputs {
            self.announce();
        }
        sleeps
    }

    /// Leaves the inputs of a thread ahead of all that any thread hands over later.
    pub fn hand_over_at_once(&self, position: usize, inputs: &mut Vec<Input>) {
        let mut mailboxes = self.mailboxes.lock();
        let Mailboxes { by_thread, urgent, .. } = &mut *mailboxes;
        urgent.append(&mut by_thread[position].inputs);
        urgent.append(inputs);
        by_thread[position].has_inputs = true;
        drop(mailboxes);

        self.announce();
    }

    /// Swaps the mail of a thread for its empty lists. Returns false if the event loop has ended.
    pub fn take_mail(&self, position: usize, mail: &mut Mail) -> bool {
        let mut mailboxes = self.mailboxes.lock();
        let mailbox = &mut mailboxes.by_thread[position];
        mailbox.sleeps = false;
        mailbox.has_new_budget = false;
        std::mem::swap(mail, &mut mailbox.mail);
        self.signals[position].has_notices.store(false, SeqCst);
        !mailboxes.is_abandoned
    }

    /// Whether pushes, or news about the node, wait in the mailbox of a thread.
    pub fn has_notices(&self, position: usize) -> bool {
        self.signals[position].has_notices.load(SeqCst)
    }

    /// Ends the event loop with this error, unless another thread has failed before.
    pub fn fail(&self, error: io::Error) {
        self.failure.lock().get_or_insert(error);
        self.announce();
    }

    fn announce(&self) {
        let had_news = self.has_news.swap(true, SeqCst);
        if !had_news {
            self.bell.ring();
        }
    }
}
