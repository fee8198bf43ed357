//! The ordering thread's side of the I/O threads: it serves their reads, and divides the outputs.
//!
//! The ordering thread never waits for a round. A front end that is ahead of it runs out of budget, and
//! sleeps until its inputs are taken.
//!
//! Only the ordering thread reads the data, because items move in place. It reads the clock after
//! it has taken the mailboxes, so that no read is checked against a time before its arrival. It serves
//! their reads at once if they need no read index, and keeps all other inputs for the next turn.

use std::sync::Arc;
use std::time::Instant;
use std::{io, mem, thread};

use foldhash::fast::FixedState;
use hashbrown::{HashMap, HashSet};

use super::exchange::{Exchange, Inputs, Mail};
use super::io_thread::IoThread;
use crate::replica::group::{Claim, Input, READ_REPLY_BYTES_PER_TURN, ReadPermit, Ticket};
use crate::replica::router::{Router, key_of_read};
use crate::request::{Expected, Reply, expected};
use crate::server::frontend::{Frontend, Output, Shared, Sockets};
use crate::server::queues::bell::Bell;
use crate::server::system::platform;

/// A smaller reply isn't counted. With the usual limits, a whole pipeline of them fits into the
/// unread replies of its connection.
const SMALL_REPLY_BYTES: usize = 1 << 10;

/// The I/O threads of a node.
pub struct IoThreads {
    shared: Arc<Shared>,
    exchange: Arc<Exchange>,
    /// The size of unread replies at which the requests of a connection have to wait.
    output_pause_bytes: usize,
    /// The inputs for the next turn.
    waiting: Vec<Input>,
    /// The connections whose further requests wait for that turn.
    waiting_connections: HashSet<u64, FixedState>,
    /// The next time at which the view of the I/O threads has to be renewed.
    pub view_due_at: Instant,
}

impl Drop for IoThreads {
    fn drop(&mut self) {
        self.exchange.abandon();
    }
}

impl IoThreads {
    /// Starts a thread for each front end. They ring the bell when they have inputs.
    pub fn start(frontends: Vec<Frontend>, bell: Bell) -> io::Result<Self> {
        let (io_threads, threads) = Self::new(frontends, bell);
        for (number, thread) in (1..).zip(threads) {
            thread::Builder::new().name(format!("io-{number}")).spawn(|| thread.run())?;
        }
        Ok(io_threads)
    }

    /// Connects the front ends to the ordering thread, without starting their threads.
    pub(super) fn new<S: Sockets>(
        frontends: Vec<Frontend<S>>,
        bell: Bell,
    ) -> (Self, Vec<IoThread<S>>) {
        let wakes = frontends.iter().map(|frontend| frontend.sockets().wake()).collect();
        let exchange = Arc::new(Exchange::new(wakes, bell));
        let io_threads = Self {
            shared: Arc::clone(frontends[0].shared()),
            exchange: Arc::clone(&exchange),
            output_pause_bytes: frontends[0].limits().output_pause_bytes,
            waiting: Vec::new(),
            waiting_connections: HashSet::default(),
            view_due_at: Instant::now(),
        };

        let connect =
            |(position, frontend)| IoThread::new(frontend, position, Arc::clone(&exchange));
        (io_threads, frontends.into_iter().enumerate().map(connect).collect())
    }

    /// Whether an I/O thread has left inputs that aren't taken yet.
    pub fn has_news(&self) -> bool {
        self.exchange.has_news()
    }

    /// Takes the inputs of all threads, and serves the reads that need no turn. This does nothing
    /// while earlier inputs wait, so that a turn gets at most two budgets of work.
    pub fn poll(&mut self, router: &mut Router) -> io::Result<()> {
        if self.needs_turn() || !self.has_news() {
            return Ok(());
        }

        let Inputs { urgent, by_thread } = self.exchange.take_inputs()?;
        for input in urgent {
            if let Input::Request { ticket, .. } = &input {
                self.waiting_connections.insert(ticket.connection);
            }
            self.waiting.push(input);
        }

        // All these requests have arrived by now, so they can share a permit.
        let mut permit = ReadPermit::NotChecked;
        let mut room_bytes = READ_REPLY_BYTES_PER_TURN;
        let mut all_mail = self.empty_mail();
        for (mail, mut inputs) in all_mail.iter_mut().zip(by_thread) {
            let replies = self.serve_reads(&mut inputs, &mut permit, &mut room_bytes, router);
            if !replies.is_empty() {
                let reply_bytes = size_of_replies(&replies);
                *mail =
                    Mail { outputs: vec![Output::Replies(replies)], reply_bytes, served: inputs };
            }
        }

        // A client that has its reply finds its read among the hits and misses.
        if room_bytes < READ_REPLY_BYTES_PER_TURN {
            self.exchange.view.renew_counts(router);
        }
        self.leave_mail(all_mail);
        Ok(())
    }

    fn leave_mail(&self, all_mail: Vec<Mail>) {
        self.shared.budget.note_mailed(all_mail.iter().map(|mail| mail.reply_bytes).sum());
        self.exchange.leave_mail(all_mail);
    }

    /// Serves reads until their replies have used up `room_bytes`, and returns the replies. The
    /// served reads stay in `inputs`, for their I/O thread to free. All other inputs move to the
    /// next turn.
    fn serve_reads(
        &mut self,
        inputs: &mut Vec<Input>,
        permit: &mut ReadPermit,
        room_bytes: &mut usize,
        router: &mut Router,
    ) -> Vec<(Ticket, Reply)> {
        let mut replies = Vec::new();
        let mut large_replies = HashMap::default();
        for chunk in inputs.chunks(expected::MOST) {
            if matches!(permit, ReadPermit::NotChecked | ReadPermit::Granted(_)) {
                router.group().fsm().prefetch(&Expected::new(chunk.iter().filter_map(key_of_read)));
            }
            for input in chunk {
                let Input::Request { ticket, request, auth } = input else { continue };
                let id = ticket.connection;
                if *room_bytes > 0
                    && !self.waiting_connections.contains(&id)
                    && let Some(reply) =
                        router.try_serve_read(permit, id, request, auth, platform::now)
                {
                    let reply_bytes = reply.size_bytes().max(1);
                    *room_bytes = room_bytes.saturating_sub(reply_bytes);
                    self.count_reply(id, reply_bytes, &mut large_replies);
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

    /// Lets reads skip the turn only up to the limit on unread replies, as a single front end does. The
    /// turn then applies its backpressure. `large_replies` has the bytes for each connection.
    #[inline]
    fn count_reply(
        &mut self,
        connection: u64,
        reply_bytes: usize,
        large_replies: &mut HashMap<u64, usize, FixedState>,
    ) {
        if reply_bytes <= SMALL_REPLY_BYTES {
            return;
        }

        let unread_bytes = large_replies.entry(connection).or_default();
        *unread_bytes += reply_bytes;
        if *unread_bytes >= self.output_pause_bytes {
            self.waiting_connections.insert(connection);
        }
    }

    /// Whether inputs wait for a turn.
    pub fn needs_turn(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Moves the waiting inputs into the empty list of a turn, behind a new measurement of the buffers.
    pub fn take_inputs(&mut self, inputs: &mut Vec<Input>) {
        self.waiting_connections.clear();
        mem::swap(inputs, &mut self.waiting);
        if let Some(buffers) = self.shared.budget.changed_measurement() {
            inputs.insert(0, Input::Buffers(buffers));
        }
    }

    /// Gives the outputs of a turn to the threads that they concern, and renews the threads' view
    /// of the node. The first call also lets them begin to serve.
    pub fn deliver(&mut self, outputs: impl Iterator<Item = Output>, router: &Router) {
        let mut has_status = false;
        let mut all_mail = self.empty_mail();
        for output in outputs {
            if let Output::Replies(replies) = &output {
                has_status |= replies.iter().any(|(_, reply)| matches!(reply, Reply::Status(_)));
            }
            self.address(output, &mut all_mail);
        }

        // The view comes first, so that a client that has its reply can't see an older state.
        self.view_due_at = self.exchange.view.renew(router, has_status);
        self.leave_mail(all_mail);
        self.shared.note_claimed(router.claimed_bytes());

        // The threads wait for the first turn, because they can't check logins without its users.
        self.exchange.has_begun.get_or_init(|| ());
    }

    fn empty_mail(&self) -> Vec<Mail> {
        (0..self.exchange.thread_count()).map(|_| Mail::default()).collect()
    }

    /// Adds an output to the mail of each thread that it concerns.
    fn address(&self, output: Output, all_mail: &mut [Mail]) {
        let mut add_to_all = |make: &dyn Fn() -> Output| {
            for mail in &mut *all_mail {
                mail.outputs.push(make());
            }
        };

        match output {
            Output::Users(users) => add_to_all(&|| Output::Users(Arc::clone(&users))),
            Output::Command(asked) => add_to_all(&|| Output::Command(asked.clone())),
            Output::Promoted => add_to_all(&|| Output::Promoted),
            Output::Close => add_to_all(&|| Output::Close),
            Output::Kill(connection)
            | Output::ServedAtOnce(connection)
            | Output::Paused(Ticket { connection, .. })
            | Output::Claim(Claim { ticket: Ticket { connection, .. }, .. }) => {
                all_mail[self.shared.front_end_of(connection)].outputs.push(output);
            }
            Output::Push(push) => {
                for (position, mail) in all_mail.iter_mut().enumerate() {
                    if push.to.iter().any(|&id| self.shared.front_end_of(id) == position) {
                        mail.outputs.push(Output::Push(push.clone()));
                    }
                }
            }
            Output::Replies(replies) => {
                for (mail, share) in all_mail.iter_mut().zip(self.divide(replies)) {
                    if !share.is_empty() {
                        mail.reply_bytes += size_of_replies(&share);
                        mail.outputs.push(Output::Replies(share));
                    }
                }
            }
        }
    }

    /// Sorts replies by the threads of their connections.
    fn divide(&self, replies: Vec<(Ticket, Reply)>) -> Vec<Vec<(Ticket, Reply)>> {
        let mut shares: Vec<Vec<_>> =
            (0..self.exchange.thread_count()).map(|_| Vec::new()).collect();
        for (ticket, reply) in replies {
            let is_catch_up = ticket.connection == Ticket::CATCH_UP;
            let connection = if is_catch_up { ticket.number } else { ticket.connection };
            shares[self.shared.front_end_of(connection)].push((ticket, reply));
        }
        shares
    }
}

fn size_of_replies(replies: &[(Ticket, Reply)]) -> usize {
    replies.iter().map(|(_, reply)| reply.size_bytes()).sum()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;
    use crate::server::frontend::{ClientLimits, TcpSockets};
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
