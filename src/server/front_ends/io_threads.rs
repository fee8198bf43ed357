//! Front ends on threads of their own, and the ordering thread's side of their queues.
//!
//! Each I/O thread has a *mailbox*, which is locked only to swap lists. The ordering thread never
//! waits for a round. A front end that is ahead of it runs out of budget, and sleeps until its
//! inputs are taken.
//!
//! Only the ordering thread reads the data, because items move in place. It reads the clock after
//! it has taken a mailbox, so that no read is checked against a time before its arrival. It serves
//! the reads of a mailbox at once if its lease allows that, and keeps all other inputs for the next
//! turn.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use foldhash::fast::FixedState;
use hashbrown::HashSet;
use parking_lot::Mutex;

use super::node_view::View;
use crate::frontend::{Frontend, Output, Shared, Sockets, Wake};
use crate::group::requests::pending::reads_of;
use crate::group::{Input, READ_REPLY_BYTES_PER_TURN, ReadPermit, Ticket};
use crate::request::{Expected, Reply, expected};
use crate::router::Router;
use crate::server::queues::bell::Bell;
use crate::server::system::os;

/// An I/O thread runs a round at least this often, so that its rate of requests is current.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// What the ordering thread and one I/O thread leave for each other.
#[derive(Default)]
struct Mailbox {
    inputs: Vec<Input>,
    outputs: Vec<Output>,
    /// Reads that were served. The thread that has allocated them frees them, which is cheaper.
    served: Vec<Input>,
    /// Whether the thread has to be woken to notice outputs.
    sleeps: bool,
    /// Whether it has to be woken when its inputs are taken.
    lacks_budget: bool,
    /// Whether the event loop has ended.
    is_abandoned: bool,
}

/// What the ordering thread and all I/O threads have access to.
#[derive(Default)]
struct Exchange {
    view: Mutex<View>,
    /// Set after the first turn. Before that, a front end doesn't know the users, and would serve
    /// clients without their password.
    has_begun: OnceLock<()>,
    /// Whether an I/O thread has left inputs or a failure since the ordering thread last looked.
    has_news: AtomicBool,
    bell: Bell,
    failure: Mutex<Option<io::Error>>,
}

impl Exchange {
    fn announce(&self) {
        let had_news = self.has_news.swap(true, Ordering::SeqCst);
        if !had_news {
            self.bell.ring();
        }
    }
}

/// One I/O thread, as the ordering thread sees it.
struct Handle {
    mailbox: Arc<Mutex<Mailbox>>,
    wake: Wake,
}

impl Handle {
    /// Changes the mailbox, and wakes the thread.
    fn leave(&self, change: impl FnOnce(&mut Mailbox)) {
        let mut mailbox = self.mailbox.lock();
        change(&mut mailbox);
        if mailbox.sleeps {
            mailbox.sleeps = false;
            drop(mailbox);
            (self.wake)();
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.leave(|mailbox| mailbox.is_abandoned = true);
    }
}

/// The I/O threads of a node.
pub struct IoThreads {
    shared: Arc<Shared>,
    handles: Vec<Handle>,
    exchange: Arc<Exchange>,
    /// The inputs for the next turn.
    waiting: Vec<Input>,
    /// The connections that have one of these inputs. Their reads must not overtake it.
    waiting_connections: HashSet<u64, FixedState>,
    /// The next time at which the view of the I/O threads has to be renewed.
    pub view_due_at: Instant,
}

impl IoThreads {
    /// Starts a thread for each front end. They ring the bell when they have inputs.
    pub fn start(frontends: Vec<Frontend>, bell: Bell) -> io::Result<Self> {
        let shared = Arc::clone(frontends[0].shared());
        let exchange = Arc::new(Exchange { bell, ..Exchange::default() });

        let mut handles = Vec::new();
        for (number, frontend) in (1..).zip(frontends) {
            let handle = Handle { mailbox: Arc::default(), wake: frontend.sockets().wake() };
            let thread = IoThread {
                frontend,
                inputs: Vec::new(),
                mailbox: Arc::clone(&handle.mailbox),
                exchange: Arc::clone(&exchange),
            };
            thread::Builder::new().name(format!("io-{number}")).spawn(|| thread.run())?;
            handles.push(handle);
        }

        Ok(Self {
            shared,
            handles,
            exchange,
            waiting: Vec::new(),
            waiting_connections: HashSet::default(),
            view_due_at: Instant::now(),
        })
    }

    /// Whether an I/O thread has left inputs that aren't taken yet.
    pub fn has_news(&self) -> bool {
        self.exchange.has_news.load(Ordering::SeqCst)
    }

    /// Takes the inputs of all threads, and serves the reads that need no turn. This does nothing
    /// while earlier inputs wait, so that a turn gets at most two budgets of work.
    pub fn poll(&mut self, router: &mut Router) -> io::Result<()> {
        if self.needs_turn() {
            return Ok(());
        }
        let has_news = self.exchange.has_news.swap(false, Ordering::SeqCst);
        if !has_news {
            return Ok(());
        }

        let mut room_bytes = READ_REPLY_BYTES_PER_TURN;
        for at in 0..self.handles.len() {
            let mut mailbox = self.handles[at].mailbox.lock();
            let mut inputs = mem::take(&mut mailbox.inputs);
            let lacks_budget = mem::take(&mut mailbox.lacks_budget);
            drop(mailbox);

            let replies = self.serve_reads(&mut inputs, &mut room_bytes, router);
            if !replies.is_empty() || lacks_budget {
                self.handles[at].leave(|mailbox| {
                    mailbox.outputs.push(Output::Replies(replies));
                    mem::swap(&mut mailbox.served, &mut inputs);
                });
            }
        }

        self.exchange.failure.lock().take().map_or(Ok(()), Err)
    }

    /// Serves reads until their replies have used up `room_bytes`, and returns the replies. The
    /// served reads stay in `inputs`, for their I/O thread to free. All other inputs move to the
    /// next turn.
    fn serve_reads(
        &mut self,
        inputs: &mut Vec<Input>,
        room_bytes: &mut usize,
        router: &mut Router,
    ) -> Vec<(Ticket, Reply)> {
        // All these requests have arrived by now, so they can share a permit.
        let mut permit = ReadPermit::NotChecked;
        let mut replies = Vec::new();
        for chunk in inputs.chunks(expected::MOST) {
            if !matches!(permit, ReadPermit::Denied) {
                router.group().fsm().prefetch(&Expected::new(chunk.iter().filter_map(key_of_read)));
            }
            for input in chunk {
                let Input::Request { ticket, request, claim } = input else { continue };
                let id = ticket.connection;
                if *room_bytes > 0
                    && !self.waiting_connections.contains(&id)
                    && let Some(reply) =
                        router.try_serve_read(&mut permit, id, request, claim, os::now)
                {
                    *room_bytes = room_bytes.saturating_sub(reply.size_bytes());
                    replies.push((*ticket, reply));
                } else {
                    // Later reads of the connection must not overtake this request.
                    self.waiting_connections.insert(id);
                }
            }
        }

        // The replies have the order of their requests, so one pass finds the inputs without one.
        let mut served = replies.iter().map(|(ticket, _)| ticket).peekable();
        let waits = |input: &mut Input| match input {
            Input::Request { ticket, .. } => served.next_if_eq(&&*ticket).is_none(),
            _ => true,
        };
        self.waiting.extend(inputs.extract_if(.., waits));
        replies
    }

    /// Whether inputs wait for a turn.
    pub fn needs_turn(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Moves the waiting inputs into the empty list of a turn.
    pub fn take_inputs(&mut self, inputs: &mut Vec<Input>) {
        self.waiting_connections.clear();
        mem::swap(inputs, &mut self.waiting);
    }

    /// Gives the outputs of a turn to the threads that they concern, and renews the threads' view
    /// of the node. The first call also lets them begin to serve.
    pub fn deliver(&mut self, outputs: impl Iterator<Item = Output>, router: &Router) {
        let mut users = None;
        let mut closes = false;
        let mut has_status = false;
        let mut lists: Vec<Vec<Output>> = self.handles.iter().map(|_| Vec::new()).collect();
        for output in outputs {
            match output {
                Output::Replies(replies) => {
                    has_status |=
                        replies.iter().any(|(_, reply)| matches!(reply, Reply::Status(_)));
                    for (list, share) in lists.iter_mut().zip(self.divide(replies)) {
                        if !share.is_empty() {
                            list.push(Output::Replies(share));
                        }
                    }
                }
                Output::Push(push) => {
                    for (position, list) in lists.iter_mut().enumerate() {
                        if push.to.iter().any(|&id| self.shared.front_end_of(id) == position) {
                            list.push(Output::Push(push.clone()));
                        }
                    }
                }
                Output::Kill(id) => lists[self.shared.front_end_of(id)].push(output),
                Output::Paused(ticket) => {
                    lists[self.shared.front_end_of(ticket.connection)].push(output);
                }
                Output::Users(new) => users = Some(new),
                Output::Promoted => {
                    for list in &mut lists {
                        list.push(Output::Promoted);
                    }
                }
                Output::Close => closes = true,
            }
        }

        // The view and the users come before any reply, so that every round that begins after a
        // reply has them.
        self.view_due_at = self.exchange.view.lock().renew(router, has_status);
        if users.is_some() || closes {
            for handle in &self.handles {
                handle.leave(|mailbox| {
                    if let Some(users) = &users {
                        mailbox.outputs.push(Output::Users(Arc::clone(users)));
                    }
                    if closes {
                        mailbox.outputs.push(Output::Close);
                    }
                });
            }
        }

        for (handle, list) in self.handles.iter().zip(lists) {
            if !list.is_empty() {
                handle.leave(|mailbox| mailbox.outputs.extend(list));
            }
        }
        // The threads wait for the first turn, because they can't check logins without its users.
        self.exchange.has_begun.get_or_init(|| ());
    }

    /// Sorts replies by the threads of their connections.
    fn divide(&self, replies: Vec<(Ticket, Reply)>) -> Vec<Vec<(Ticket, Reply)>> {
        let mut shares: Vec<Vec<_>> = self.handles.iter().map(|_| Vec::new()).collect();
        for (ticket, reply) in replies {
            let is_catch_up = ticket.connection == Ticket::CATCH_UP;
            let connection = if is_catch_up { ticket.number } else { ticket.connection };
            shares[self.shared.front_end_of(connection)].push((ticket, reply));
        }
        shares
    }
}

/// The database and the name of the key that an input reads first.
fn key_of_read(input: &Input) -> Option<(u8, &[u8])> {
    let Input::Request { request, .. } = input else { return None };
    reads_of(request)?.commands.first()?.expected_key()
}

struct IoThread {
    frontend: Frontend,
    /// Inputs on their way from the front end to the mailbox.
    inputs: Vec<Input>,
    mailbox: Arc<Mutex<Mailbox>>,
    exchange: Arc<Exchange>,
}

/// Reports that the thread has exited. Without this, its clients would wait for ever after a panic.
impl Drop for IoThread {
    fn drop(&mut self) {
        self.exchange.failure.lock().get_or_insert(io::Error::other("an I/O thread has exited"));
        self.exchange.announce();
    }
}

impl IoThread {
    fn run(mut self) {
        let failure = self.run_rounds().err();
        *self.exchange.failure.lock() = failure;
    }

    fn run_rounds(&mut self) -> io::Result<()> {
        self.exchange.has_begun.wait();
        let mut view = View::default();
        let mut outputs = Vec::new();
        loop {
            let timeout = self.hand_over();
            self.frontend.wait(timeout, &view)?;

            let mut mailbox = self.mailbox.lock();
            if mailbox.is_abandoned {
                return Ok(());
            }
            mailbox.sleeps = false;
            mem::swap(&mut outputs, &mut mailbox.outputs);
            let served = mem::take(&mut mailbox.served);
            // The served reads are freed outside of the lock.
            drop(mailbox);
            drop(served);

            view.clone_from(&self.exchange.view.lock());
            self.frontend.deliver(outputs.drain(..), &mut view);
        }
    }

    /// Leaves the inputs for the ordering thread. Returns how long this thread can sleep.
    fn hand_over(&mut self) -> Duration {
        // The mailbox is never locked during a call of the front end, which may wait for a visitor.
        let were_taken = self.mailbox.lock().inputs.is_empty();
        if were_taken {
            self.frontend.renew_budget();
        }
        self.frontend.take_inputs(&mut self.inputs);
        let has_budget = self.frontend.has_budget();
        let needs_round = self.frontend.needs_round();
        let has_inputs = !self.inputs.is_empty();

        let mut mailbox = self.mailbox.lock();
        mailbox.inputs.append(&mut self.inputs);
        mailbox.lacks_budget = !has_budget;
        let can_renew = !has_budget && mailbox.inputs.is_empty();
        let sleeps =
            !needs_round && !can_renew && mailbox.outputs.is_empty() && !mailbox.is_abandoned;
        mailbox.sleeps = sleeps;
        drop(mailbox);

        if has_inputs {
            self.exchange.announce();
        }
        let until = |at: Instant| at.saturating_duration_since(Instant::now()).min(LONGEST_SLEEP);
        if sleeps { self.frontend.wake_at().map_or(LONGEST_SLEEP, until) } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;
    use crate::frontend::{ClientLimits, TcpSockets};
    use crate::server::system::listen::listen;

    #[test]
    fn no_client_is_served_before_the_first_turn_has_named_the_users() {
        let listeners = listen("--listen", &["127.0.0.1:0".to_owned()]).unwrap();
        let mut client = TcpStream::connect(listeners[0].local_addr().unwrap()).unwrap();
        let sockets = TcpSockets::start(listeners, 2, || ()).unwrap();
        let all = Frontend::for_each(sockets, &ClientLimits::default(), 1);
        let threads = IoThreads::start(all, Bell::default()).unwrap();

        client.write_all(b"*2\r\n$4\r\nECHO\r\n$1\r\na\r\n").unwrap();
        client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        assert!(client.read(&mut [0]).is_err());

        threads.exchange.has_begun.set(()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client.read_exact(&mut [0]).unwrap();
    }
}
