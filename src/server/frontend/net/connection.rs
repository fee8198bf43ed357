//! A client connection: moves bytes between a socket and a [`Pipeline`], and decides when to close.
//!
//! All memory is bounded. A connection's requests wait while it has too many unanswered ones or
//! unread replies, and while the [budget](memory) has no room. If its socket is full, it is still read
//! up to its share of all buffers, because many clients read no reply before they have sent their whole
//! pipeline. If that isn't enough, and the client keeps reading nothing, the connection is *jammed*: its
//! requests run, and its replies grow up to the limit at which it is closed.
//!
//! A client that is sent an error may still be sending. If the node closed the socket while bytes
//! are unread, the connection would be reset, and the client's system could drop a reply that the
//! client hasn't read yet. So after the last reply the connection *lingers*: it closes only its
//! sending side, and for a while it reads and discards what the client still sends.

mod memory;
mod timeouts;
mod transfers;

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::Buf;

use self::memory::Memory;
pub(super) use self::memory::STALL_TIME;
use self::timeouts::Waits;
pub use self::transfers::Transfer;
use super::encryption::Encryption;
use super::sockets::{Readiness, Socket};
use crate::protocol::Protocol;
use crate::protocol::node_context::NodeContext;
use crate::replica::group::requests::account::ALWAYS_BYTES;
use crate::request::tracking::Note;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::pipeline::pipeline::{BUFFER_BYTES, Pipeline};

/// Maximum time from the first byte of a client until it is clear which protocol it speaks. This
/// includes a TLS handshake. A client that sends nothing has no such limit.
pub const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for which plain lines wait, if their client never pauses.
pub const LOOK_AHEAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time that a client may neither send nor close after it was sent its last reply. A
/// stopping node also closes a connection whose client reads no reply for this long.
pub const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time that a stalled request, such as WAIT, keeps its connection after the client has
/// closed its sending side. The node can't tell whether such a client still waits or is gone.
pub const HANG_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that has read nothing for this long is taken to wait until it can send. One that is only
/// slow has to be held back instead, or its replies would reach their limit.
pub const JAM_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time until the first login, if the cluster demands one. A health check needs no login,
/// so each request over HTTP restarts this time until one is refused.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The socket of a connection that has ended. Dropping it sends the last alert of TLS, if the
/// socket has room, and closes it.
pub struct Ended {
    socket: Box<dyn Socket>,
    tls: Option<Box<Encryption>>,
}

impl Drop for Ended {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls
            && tls.close().is_ok()
            && tls.output.has_remaining()
        {
            // If this fails, the client is gone or doesn't read.
            let _ = self.socket.send(&tls.output.buffer);
        }
    }
}

/// The connection of one client.
pub struct Connection {
    socket: Box<dyn Socket>,
    ready: Readiness,
    /// `None` once it is clear that nothing has to be encrypted or decrypted.
    tls: Option<Box<Encryption>>,
    /// The requests and replies.
    pub pipeline: Pipeline,
    /// Whether the connection has to be closed now.
    pub has_ended: bool,
    /// Whether the connection is in the queue of those that have more to do.
    pub is_deferred: bool,
    /// Whether a pushed message has put the connection into the next round already.
    pub is_woken_by_push: bool,
    /// Whether the pool has read the connection's share of a round, and has left more in the socket.
    has_read_its_share: bool,
    /// Whether the pool has to write to the socket at the end of the round.
    pub is_send_granted: bool,
    /// The time of the connection's entry in the list of timers.
    pub timer: Option<Instant>,
    memory: Memory,
    /// Whether the last byte has been read that the client will send, or that is discarded.
    is_input_over: bool,
    lingering: Option<Lingering>,
    waits: Waits,
    /// The last time at which a read has found that nothing had arrived.
    found_silent_at: Option<Instant>,
}

/// The state of a connection that has sent its last reply, and discards its input.
#[derive(Clone, Copy)]
struct Lingering {
    /// The time at which the connection is closed at the latest.
    until: Instant,
    discarded_bytes: usize,
}

/// The times at which a connection needs another round even if nothing happens. `None` means never.
struct Deadlines {
    /// A client that has read nothing until then counts as jammed.
    jam: Option<Instant>,
    /// A blocked client whose input stays unread until then is closed.
    unread: Option<Instant>,
    /// A delayed request or reply is due.
    delay: Option<Instant>,
    /// The fence behind a failed request is lifted.
    fence: Option<Instant>,
    /// The plain lines stop waiting for a line that shows their protocol.
    look_ahead: Option<Instant>,
    /// The node checks whether a client with large buffers has stalled.
    stall: Option<Instant>,
    /// The connection is closed, unless it has made progress.
    close: Option<Instant>,
}

impl Deadlines {
    #[inline]
    fn earliest(&self) -> Option<Instant> {
        let of_client = earlier(earlier(self.jam, self.stall), earlier(self.close, self.unread));
        earlier(of_client, earlier(earlier(self.delay, self.fence), self.look_ahead))
    }
}

impl Connection {
    /// Creates a connection that was just accepted.
    pub fn new(socket: Box<dyn Socket>, tls: Option<Box<Encryption>>) -> Self {
        Self {
            socket,
            tls,
            ready: Readiness::default(),
            pipeline: Pipeline::default(),
            has_ended: false,
            is_deferred: false,
            is_woken_by_push: false,
            has_read_its_share: false,
            is_send_granted: false,
            timer: None,
            memory: Memory::default(),
            is_input_over: false,
            lingering: None,
            waits: Waits::default(),
            found_silent_at: None,
        }
    }

    /// Frees the requests and replies.
    pub fn end(self) -> Ended {
        Ended { socket: self.socket, tls: self.tls }
    }

    /// Remembers that the socket has become ready.
    pub fn note_readiness(&mut self, new: Readiness) {
        self.ready.has_failed |= new.has_failed;
        self.ready.has_hung_up |= new.has_hung_up || new.has_failed;
        self.pipeline.has_hung_up = self.ready.has_hung_up;
        self.ready.is_readable |= new.is_readable || self.ready.has_hung_up;
        self.ready.is_writable |= new.is_writable || new.has_failed;
    }

    /// The first half of a round: continues with what had to wait, then reads and decodes.
    pub fn begin_round(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        self.pipeline.is_closing |= cx.common.is_stopping;
        self.is_woken_by_push = false;
        self.renew_room(cx);
        if self.ready.has_failed {
            self.pipeline.lose_client(cx);
            if self.pipeline.gives_up_at() <= Some(cx.now) {
                return Err(ErrorKind::ConnectionReset.into());
            }
        }
        self.check_unread_request(cx)?;

        if self.timer.is_some_and(|at| at <= cx.now) {
            // If the process was paused, the awaited bytes may have arrived without a report.
            self.ready.is_readable |= self.wants_input(cx);
            self.try_full_socket(cx);
        }
        if let Some(tls) = &mut self.tls {
            tls.resume(&mut self.pipeline, cx)?;
            self.note_tls_end();
        }

        self.write(cx)?;
        self.decode(cx);
        // The pool may have read these requests. Their large replies must not wait for the budget.
        if cx.uses_pool {
            self.write_if_large(cx)?;
        }
        let may_read = !std::mem::take(&mut self.has_read_its_share);
        if may_read && self.ready.is_readable && self.wants_input(cx) && cx.has_budget() {
            self.read(cx)?;
        }
        if self.ready.has_hung_up {
            self.pipeline.report_hang_up(cx);
        }
        Ok(())
    }

    /// The second half of a round: writes, and checks the limits. Returns the time at which the
    /// connection needs another round even if nothing happens. Fails if a timeout has expired.
    pub fn end_round(&mut self, cx: &mut ConnectionContext) -> io::Result<Option<Instant>> {
        // The pool has just written.
        if !cx.uses_pool {
            self.write(cx)?;
        }

        // Only a write shows that the socket is still full. A jam lifts the limit on unread replies,
        // so it has to be known before paused requests are resumed.
        let jam = self.check_jam(cx);
        self.pipeline.resume_if_taken(cx);

        // The end of a delay may leave requests to decode, and the look-ahead waits only without any.
        // Either may let requests proceed, so both precede the test whether the connection is finished.
        let delay = self.pipeline.release_delayed(cx);
        let look_ahead = self.look_ahead(cx);

        let unread = self.check_unread_input(cx);
        self.pipeline.unblock_if_ending(cx);
        if self.ready.has_failed {
            self.pipeline.stop_if_blocked(cx);
        }

        // A client that will send no more still gets the replies to all its complete requests.
        self.pipeline.is_closing |= self.is_input_over
            && !self.pipeline.has_requests
            && self.pipeline.has_room(&cx.common.limits);
        if self.pipeline.is_finished() {
            self.finish(cx)?;
        }

        self.count_buffers(cx);
        self.settle_memory(cx);

        // These come last, because each step above can change what the connection waits for.
        let close = self.close_deadline(cx);
        let stall = self.check_stall(cx);
        let fence = self.pipeline.fence_ends_at(cx);
        if close.is_some_and(|at| at <= cx.now) {
            let timeout = cx.common.limits.slow_reader_timeout;
            if self.waits.output.is_some_and(|since| since + timeout <= cx.now) {
                log::warn!("closing the connection of {cx}: it doesn't read its replies");
            }
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(Deadlines { jam, unread, delay, fence, look_ahead, stall, close }.earliest())
    }

    /// Ends the connection after its last reply, or lets it linger if the client may still be sending.
    fn finish(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        let is_all_written = self.close_tls(cx)?;
        if !is_all_written {
            return Ok(());
        }
        self.has_ended = self.is_input_over || self.ready.has_failed || cx.common.is_stopping;
        if self.has_ended || self.lingering.is_some() {
            return Ok(());
        }

        let time = match self.pipeline.has_invalid_resp {
            true => FAREWELL_TIMEOUT,
            false => cx.common.limits.partial_request_timeout,
        };
        let client = &cx.client().description;
        if client.is_subscriber() || client.resp == 3 {
            cx.track(Note::Ended);
        }

        // This frees the buffers and the codec.
        self.pipeline = Pipeline::default();
        self.pipeline.is_closing = true;
        self.end_input_claim();
        self.waits = Waits::default();
        self.lingering = Some(Lingering { until: cx.now + time, discarded_bytes: 0 });
        self.socket.close_sending_side()
    }

    /// Notes whether the client and the node wait for each other. If that isn't clear yet, returns
    /// when it will be.
    fn check_jam(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        self.pipeline.is_jammed = false;
        let full_since = self.waits.room?;
        let is_still_sending = self.ready.is_readable && !self.ready.has_hung_up;
        let has_room = cx.has_login()
            && !self.memory.awaits_input
            && self.pipeline.waiting_bytes() < cx.common.limits.buffers_per_client_bytes();
        if !is_still_sending || has_room {
            return None;
        }
        if cx.now < full_since + JAM_TIMEOUT {
            return Some(full_since + JAM_TIMEOUT);
        }

        self.try_full_socket(cx);
        self.pipeline.is_jammed = !self.ready.is_writable;

        // A client without a login gets no memory for more refusals.
        self.pipeline.is_closing |= self.pipeline.is_jammed && !cx.has_login();
        None
    }

    /// Writes to a socket that was full, to see whether its client reads slowly. Linux reports room
    /// only when a third of its buffer is free, but a write finds less.
    fn try_full_socket(&mut self, cx: &mut ConnectionContext) {
        if self.waits.room.is_some() {
            self.ready.is_writable = true;
            self.send(cx);
        }
    }

    /// Whether another round would make progress, given a budget.
    pub fn has_work(&self, cx: &ConnectionContext) -> bool {
        (self.ready.is_writable && self.has_unsent())
            || self.pipeline.can_encode(&cx.common.limits)
            || (self.pipeline.has_requests && self.can_decode(cx))
            || self.pipeline.is_read_due(cx)
            || (self.ready.is_readable && self.wants_input(cx))
    }

    fn can_decode(&self, cx: &ConnectionContext) -> bool {
        self.pipeline.has_room(&cx.common.limits)
    }

    fn wants_input(&self, cx: &ConnectionContext) -> bool {
        // A client that doesn't read its replies may be waiting to send the rest of its pipeline.
        let is_stuck = || !self.ready.is_writable && self.has_unsent();
        let can_take_more = || self.pipeline.is_closing || self.may_read_ahead(cx);
        let reads_ahead =
            || is_stuck() || self.pipeline.looks_behind_read() || self.looks_for_hang_up(cx);
        let has_room = || self.can_decode(cx) || (reads_ahead() && can_take_more());
        self.lingering.is_some() || (self.can_receive() && !self.memory.awaits_input && has_room())
    }

    /// Whether the input behind a blocking command is read. The end of the connection would be stuck
    /// behind it, and an element would be popped for nobody. Such input may stay for ever, so it leaves
    /// half of the budget to others.
    fn looks_for_hang_up(&self, cx: &ConnectionContext) -> bool {
        let is_small = || self.pipeline.waiting_bytes() < ALWAYS_BYTES;
        let has_room =
            || self.pipeline.is_closing || is_small() || cx.common.buffers.spare_bytes() > 0;
        self.pipeline.is_blocked() && has_room()
    }

    /// Ends the connection of a blocked client whose input the node has had no room for since
    /// [`STALL_TIME`], because its hang-up would go unnoticed. Until then, returns when that is.
    #[inline]
    fn check_unread_input(&mut self, cx: &ConnectionContext) -> Option<Instant> {
        let is_unread = self.pipeline.is_blocked()
            && self.ready.is_readable
            && !self.pipeline.is_closing
            && !self.wants_input(cx);
        if !is_unread {
            self.waits.unread = None;
            return None;
        }

        let until = *self.waits.unread.get_or_insert(cx.now) + STALL_TIME;
        if cx.now < until {
            return Some(until);
        }
        log::warn!(
            "closing the connection of {cx}: it has sent more behind a blocking command than the node \
             has room for; it should wait for that command's reply"
        );
        self.pipeline.is_closing = true;
        None
    }

    fn can_receive(&self) -> bool {
        !self.is_input_over && !self.tls.as_ref().is_some_and(|tls| tls.is_at_worker())
    }

    /// Whether there is room for requests that would have to wait.
    fn may_read_ahead(&self, cx: &ConnectionContext) -> bool {
        !self.pipeline.is_closing
            && self.pipeline.waiting_bytes() < cx.common.limits.buffers_per_client_bytes()
            // The node is catching up to authorise the requests that have arrived. Later requests
            // need a catch-up of their own, because permissions may have changed in between.
            && !self.pipeline.awaits_verdict()
            && cx.has_login()
    }

    /// Ends the wait of plain lines once the client is silent. Until then, returns when that is.
    fn look_ahead(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        if !self.pipeline.is_looking_ahead() {
            return None;
        }

        let until = cx.client().last_active_at + cx.common.limits.plain_lines_wait;
        let latest = *self.waits.lines.get_or_insert(cx.now) + LOOK_AHEAD_TIMEOUT;
        // Only a read proves the silence. The clock alone would also count a long round.
        if self.is_input_over || self.found_silent_at >= Some(until) || cx.now >= latest {
            self.pipeline.stop_looking_ahead();
            return None;
        }
        Some(until.min(latest))
    }

    fn has_unsent(&self) -> bool {
        self.pipeline.has_unsent()
            || self.tls.as_ref().is_some_and(|tls| tls.output.has_remaining())
    }

    /// Treats a client that has ended TLS like one that has closed its sending side.
    fn note_tls_end(&mut self) {
        if self.tls.as_ref().is_some_and(|tls| tls.has_client_closed()) {
            self.note_readiness(Readiness { has_hung_up: true, ..Readiness::default() });
        }
    }

    /// Ends TLS after the last reply. Returns whether all encrypted bytes are written.
    fn close_tls(&mut self, cx: &mut ConnectionContext) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else { return Ok(true) };
        tls.close()?;
        self.write(cx)?;

        let is_all_written = self.tls.as_ref().is_some_and(|tls| !tls.output.has_remaining());
        if is_all_written {
            self.tls = None;
        }
        Ok(is_all_written)
    }

    fn read(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        let may_have_requests = self.receive(cx)?;
        if may_have_requests {
            self.decode(cx);
        }
        self.write_if_large(cx)
    }

    /// Only small replies wait for the second half of the round.
    #[inline]
    fn write_if_large(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        if self.pipeline.unsent_bytes() < BUFFER_BYTES { Ok(()) } else { self.write(cx) }
    }

    /// Lifts the fence if the pipeline has ended in which a request has failed.
    #[cold]
    fn lift_fence_if_due(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        let is_due = |pipeline: &mut Pipeline, cx: &mut ConnectionContext| {
            pipeline.fence_ends_at(cx).is_some_and(|at| at <= cx.now)
        };
        // The pipeline may go on in the socket.
        if is_due(&mut self.pipeline, cx) && self.can_receive() {
            self.receive(cx)?;
        }
        if is_due(&mut self.pipeline, cx) {
            self.pipeline.lift_fence(cx);
        }
        Ok(())
    }

    fn decode(&mut self, cx: &mut ConnectionContext) {
        if !self.pipeline.has_work() {
            return;
        }
        let had_request = self.pipeline.decode(cx);
        if !had_request {
            return;
        }

        self.end_input_claim();
        self.waits.input = None;
        self.waits.stalled = None;
        // A health check needs no login; see `LOGIN_TIMEOUT`.
        let is_http = matches!(self.pipeline.codec, Some((Protocol::Http, _)));
        if self.waits.login.is_some() && is_http && !cx.client().gate.was_refused {
            self.waits.login = None;
        }
    }
}

/// The earlier of two times, where `None` means never.
pub fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}
