//! A client connection, for any of the protocols.
//!
//! A connection has two sides:
//!
//! - *Input.* The connection's task reads from the socket, decodes all complete requests, and hands
//!   them to the event loop. It answers a read itself, without a turn, if the replica permits it.
//! - *Output* (`output.rs`). The turn that has the replies also encodes them and writes them to the
//!   socket, so that no task has to wake up for them. If the socket is full, the connection's task
//!   writes the rest.
//!
//! Clients get their replies in the order of their requests. Each request has a slot for its reply.
//! Replies are encoded from the first slot on, up to the first request that has no reply yet, and
//! only as fast as the client reads them. Before it is encoded, a reply shares its value with the
//! data set. Afterwards it is a copy.
//!
//! All memory is bounded. A connection is not read while it has too many unanswered requests or
//! unread replies. It is closed if its replies exceed a higher limit, or if it grows while the
//! buffers of all connections together exceed theirs; see [`Hub::update_buffered_bytes`]. The size
//! of a reply is known only after the request was executed. So a connection expects each value to
//! be about as large as the last ones, and executes only as many reads at a time as fit into the
//! limit. A client that requests 16 MiB a thousand times is therefore served as fast as it reads.

mod closing;
mod delayed;
mod output;
mod recognition;
mod state;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::address;
use super::client_registry::{ClientContext, ClientEntry};
use super::cost::{count_commands, expected_reply};
use super::hub::Hub;
use crate::group::{Input, ReadPermit, Ticket};
use crate::protocol::{Decoded, ProtocolError};
use crate::request::{Request, expected};
use delayed::Delayed;
use state::{SlotReply, State};

/// Minimum space in the buffer for each read from the socket.
const READ_BYTES: usize = 16 << 10;

/// Maximum number of bytes of a large request that are read at a time.
const LARGE_READ_BYTES: usize = 256 << 10;

/// Listing this many clients (CLIENT LIST) takes about as long as executing one command.
const CLIENTS_PER_COMMAND: usize = 8;

/// Maximum time from the first byte of a client until it is clear which protocol it speaks. A
/// client that sends nothing has no such limit.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a client may neither send nor close after it was sent its last reply. A
/// stopping node also closes a connection whose client reads no reply for this long.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection of one client.
pub struct Connection {
    /// The number of this connection. The process never uses a number twice.
    pub id: u64,
    stream: TcpStream,
    client_entry: Rc<ClientEntry>,
    /// The hub refers to this connection as well, until it ends.
    hub: Rc<Hub>,
    state: RefCell<State>,
    /// Wakes the task, because the state has changed.
    wake: Notify,
    /// This connection's share of the bytes that the hub counts for all connections.
    buffered_bytes: Cell<usize>,
    /// Whether the task doesn't read at the moment: because a limit is reached, because an earlier
    /// request has to finish first, or because the budget of the turn is used up.
    paused: Cell<bool>,
    /// Whether the connection waits for a later turn, because the budget is used up.
    deferred: Cell<bool>,
    /// Since when an incomplete request has been waiting for its rest. Each decoded request resets
    /// it.
    partial_since: Cell<Option<Instant>>,
    /// Since when the client has read nothing of its replies. Each write resets it.
    unsent_since: Cell<Option<Instant>>,
    /// When a connection that waits for a request was last checked, or when it began to wait.
    checked_at: Cell<Option<Instant>>,
}

impl Connection {
    /// Creates a connection that was just accepted.
    pub fn new(id: u64, stream: TcpStream, client_entry: Rc<ClientEntry>, hub: Rc<Hub>) -> Self {
        Self {
            id,
            stream,
            client_entry,
            hub,
            state: RefCell::new(State::new()),
            wake: Notify::new(),
            buffered_bytes: Cell::default(),
            paused: Cell::default(),
            deferred: Cell::default(),
            partial_since: Cell::default(),
            unsent_since: Cell::default(),
            checked_at: Cell::default(),
        }
    }

    /// Serves the client until the connection ends.
    pub async fn serve(self: Rc<Self>) {
        let ended = match self.exchange().await {
            Ok(()) => self.close_gracefully().await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            log::debug!("lost the connection of {}: {error}", self.client_entry);
        }
        self.hub.remove_connection(&self, self.buffered_bytes.get());
    }

    async fn exchange(&self) -> io::Result<()> {
        loop {
            let (reads, writes, done) = self.next_io();
            if done {
                return Ok(());
            }
            let deadline = self.deadline();
            let check_at = self.next_liveness_check()?;
            let interest = match (reads, writes) {
                (true, true) => Interest::READABLE | Interest::WRITABLE,
                (true, false) => Interest::READABLE,
                (false, true) => Interest::WRITABLE,
                (false, false) => Interest::ERROR,
            };
            let event = async {
                tokio::select! {
                    ready = self.stream.ready(interest) => ready.map(Some),
                    () = self.wake.notified() => Ok(None),
                    is_due = self.wait_for_delayed(check_at) => {
                        if is_due {
                            self.execute_delayed();
                        }
                        Ok(None)
                    }
                }
            };
            let ready = match deadline {
                None => event.await?,
                Some(at) => timeout_at(at, event).await.map_err(|_| io::ErrorKind::TimedOut)??,
            };
            let Some(ready) = ready else { continue };
            if ready.is_error() && !reads && !writes {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if writes && ready.is_writable() {
                self.flush()?;
            }
            if reads && ready.is_readable() {
                self.receive()?;
            }
            // This lets other tasks run, however fast the client sends or reads.
            yield_now().await;
        }
    }

    /// Returns whether the task should read, whether it should write, and whether the connection
    /// has ended.
    fn next_io(&self) -> (bool, bool, bool) {
        let state = self.state.borrow();
        let limits = &self.hub.limits;
        let unwritten = state.has_unwritten();
        let has_room = state.has_room(limits);
        let done = state.broken || (state.closing && state.slots.is_empty() && !unwritten);
        let waits = self.deferred.get();
        self.paused.set(!has_room || waits);
        (has_room && !waits && !state.closing, unwritten && !waits, done)
    }

    /// The time at which the connection is closed if the client doesn't complete the request that
    /// it has begun to send, or doesn't read its replies.
    fn deadline(&self) -> Option<Instant> {
        let state = self.state.borrow();
        let update = |since: &Cell<Option<Instant>>, holds: bool| {
            since.set(holds.then(|| since.get().unwrap_or_else(Instant::now)));
            since.get()
        };
        let partial_limit = match state.codec {
            Some(_) => self.hub.limits.partial_request_timeout,
            None => FIRST_LINE_TIMEOUT,
        };
        let unsent_limit = if state.is_shutting_down {
            FAREWELL_TIMEOUT
        } else {
            self.hub.limits.slow_reader_timeout
        };
        let is_not_read = state.closing || self.paused.get();
        let partial = update(&self.partial_since, !state.input.is_empty() && !is_not_read);
        // While the connection waits for a turn, the client isn't to blame for unwritten replies.
        let unsent = update(&self.unsent_since, state.has_unwritten() && !self.deferred.get());
        let partial = partial.map(|since| since + partial_limit);
        let unsent = unsent.map(|since| since + unsent_limit);
        partial.into_iter().chain(unsent).min()
    }

    /// Reads what has arrived and decodes it.
    fn receive(&self) -> io::Result<()> {
        // Since the task last looked, a limit may have been reached. Reading on could then find the
        // end of the input and close the connection, although complete requests still wait in the
        // buffer.
        if !self.next_io().0 {
            return Ok(());
        }
        if !self.hub.has_budget() {
            self.defer();
            return Ok(());
        }
        let mut borrowed = self.state.borrow_mut();
        let state = &mut *borrowed;
        state.input.reserve(READ_BYTES);
        let room = (state.input.capacity() - state.input.len()).min(LARGE_READ_BYTES);
        let count = match self.stream.try_read_buf(&mut (&mut state.input).limit(room)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            other => other?,
        };
        self.hub.spend(0, count);
        self.client_entry.last_active_at.set(Instant::now());
        if count < room {
            // The socket is empty. This tells tokio so without another system call.
            let nothing = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
            let _ = self.stream.try_io(Interest::READABLE, nothing);
        }
        if count == 0 {
            // The client will send no more, but it may still read its replies.
            state.close_without_waiting();
            return Ok(());
        }
        self.decode(state);
        if state.has_unwritten() && state.unsent_bytes() < READ_BYTES {
            self.hub.schedule_flush(self.id);
            return Ok(());
        }
        drop(borrowed);
        self.flush()
    }

    fn decode(&self, state: &mut State) {
        if state.codec.is_none() && !self.recognise(state) {
            return;
        }
        let was_large = state.input.len() > READ_BYTES;
        let (mut permit, mut taken) = (ReadPermit::default(), 0);
        while state.has_room(&self.hub.limits) && !state.closing && !state.broken {
            if !self.hub.has_budget() {
                self.defer();
                break;
            }
            match self.decode_one(state, &mut permit) {
                Ok(true) => {
                    self.partial_since.set(None);
                    // This looks only at the requests behind the first one, because a single
                    // request would gain nothing.
                    if taken % expected::MOST == 0 {
                        self.hub.prefetch(&state.expected_keys());
                    }
                    taken += 1;
                }
                Ok(false) => break,
                Err(error) => {
                    log::info!("closing the connection of {}: {error}", self.client_entry);
                    state.farewell = Some(error);
                    state.closing = true;
                    break;
                }
            }
        }
        if self.hub.registry.needs_turn() {
            self.hub.request_turn();
        }
        if was_large && state.input.len() <= READ_BYTES {
            // An idle connection doesn't keep the memory of a large request, even if the client has
            // begun to send another one.
            state.input = BytesMut::from(&state.input[..]);
        }
    }

    /// Decodes and handles one request. Returns false if no complete request has arrived.
    fn decode_one(
        &self,
        state: &mut State,
        permit: &mut ReadPermit,
    ) -> Result<bool, ProtocolError> {
        let Some(codec) = &mut state.codec else { return Ok(false) };
        let before = state.input.len();
        let Some(decoded) = codec.decode_with(&mut state.input, &mut self.context())? else {
            return Ok(false);
        };
        state.closing |= codec.ends_connection();
        self.hub.spend(1, before - state.input.len());
        self.hub.registry.count_request(&self.client_entry, &decoded);
        self.hub.spend(self.hub.registry.clients_listed.take() / CLIENTS_PER_COMMAND, 0);
        let reply = match decoded {
            Decoded::Reply(reply) => SlotReply::Reply(reply),
            Decoded::EncodedReply(bytes) => {
                // Listing ten thousand clients is as much work as thousands of commands.
                self.hub.spend(0, bytes.len());
                SlotReply::Encoded(bytes)
            }
            Decoded::NoReply => return Ok(true),
            Decoded::DelayedReply(after, bytes) => {
                let number = state.add_slot(None, 0, 0);
                state.delayed = Some((number, Delayed::Reply(bytes, Instant::now() + after)));
                self.hub.registry.set_blocked(&self.client_entry, true);
                self.wake.notify_one();
                return Ok(true);
            }
            Decoded::Request(mut request) => {
                self.fill_in_host(&mut request);
                self.handle_request(state, request, permit);
                return Ok(true);
            }
        };
        let number = state.add_slot(None, 0, 0);
        self.set_reply(state, number, reply);
        Ok(true)
    }

    /// Passes a request to the event loop, or answers it at once. Its slot is the last one.
    fn handle_request(&self, state: &mut State, request: Request, permit: &mut ReadPermit) {
        let (values, has_names) = expected_reply(&request);
        self.hub.spend(count_commands(&request), 0);
        let bytes = match has_names {
            // The reply may be as large as the limit, so no other request of this client is decoded
            // until it is known.
            true => self.hub.protocol.reply_bytes,
            false => values.saturating_mul(state.value_bytes).min(self.hub.protocol.reply_bytes),
        };
        state.expected_bytes += bytes;
        let waits = matches!(request, Request::AwaitDurable { .. });
        let is_delayed = self.hub.registry.pause.holds(&request);
        // A request isn't slow because it waits for replicas (WAIT) or for the end of a CLIENT
        // PAUSE.
        let requested_at = (!waits && !is_delayed).then(|| self.client_entry.last_active_at.get());
        let is_next = !is_delayed && state.unanswered == 0;
        let number = state.add_slot(requested_at, values, bytes);
        self.hub.registry.set_blocked(&self.client_entry, waits || is_delayed);
        if is_next && let Some(reply) = self.hub.try_serve_read(permit, self.id, &request) {
            self.set_reply(state, number, SlotReply::Reply(reply));
            // Encoding the reply now frees its memory for the next one.
            return self.encode(state);
        }
        if is_delayed {
            state.delayed = Some((number, Delayed::Request(request)));
            self.wake.notify_one();
            return;
        }
        let ticket = Ticket { connection: self.id, number };
        self.hub.submit(Input::Request { ticket, request });
    }

    /// Completes the address of a node that asks to join. The node may not know under which address
    /// others reach it, but this connection shows where it comes from.
    fn fill_in_host(&self, request: &mut Request) {
        if let Request::Join { peer_address, .. } = request
            && let Ok(source) = self.stream.peer_addr()
        {
            *peer_address = address::with_host(peer_address, source.ip());
        }
    }

    /// Handles no more requests, and closes the connection once all decoded ones are answered.
    /// Bytes that were read but not decoded are ignored, as if they had not arrived. The node is
    /// about to stop, so it doesn't wait for the client to close either.
    pub fn stop_reading(&self) {
        self.state.borrow_mut().close_for_shutdown();
        self.wake.notify_one();
    }

    /// Closes the connection at once.
    pub fn kill(&self) {
        self.state.borrow_mut().broken = true;
        self.wake.notify_one();
    }

    /// Continues with what had to wait for this turn.
    pub fn resume(&self) {
        self.deferred.set(false);
        self.write_replies();
        let taken = self.receive();
        self.state.borrow_mut().broken |= taken.is_err();
        self.wake.notify_one();
    }

    fn context(&self) -> ClientContext<'_> {
        ClientContext::new(&self.hub.registry, &self.client_entry)
    }

    fn defer(&self) {
        if !self.deferred.replace(true) {
            self.hub.defer(self.id);
            self.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
