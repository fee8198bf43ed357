//! Reads that wait for their read index in the input, before they are decoded.
//!
//! Hundreds of decoded requests that wait in the router would fall out of the CPU's caches. So if a
//! connection has sent nothing but plain reads, only the first is decoded. The others stay bytes until
//! this node has applied the read index. Then each is decoded, executed and encoded in one go.
//!
//! A read index is valid only for the bytes that had arrived when it was requested. So each later
//! arrival gets an id of its own.
//!
//! | the reads are passed on to the router if | because |
//! |---|---|
//! | another kind of request arrives behind them | a write would wait a round longer, and a subscriber could miss messages |
//! | they have waited for 100 ms | the router knows the other ways to a leader, and has the timeouts |
//! | their connection has a [fence](super::fence) | the router may have to refuse them |
//! | one of them needs a turn | it is long, has to be redirected, or waits for a key to expire |
//!
//! They keep their read index then, and the time for which they have waited counts for their timeout.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::delays::Delayed;
use super::pipeline::{BUFFER_BYTES, Pipeline};
use super::read_waiters::ReadWait;
use crate::acl::AuthContext;
use crate::replica::group::requests::pending::reads_of;
use crate::replica::group::{Input, ReadPermit, Ticket, WaitedRead};
use crate::request::Request;
use crate::server::frontend::context::ConnectionContext;

/// The longest time for which reads wait in the input.
const LONGEST_READ_WAIT: Duration = Duration::from_millis(100);

/// While reads wait, the socket is read until the input has this size.
const MAX_WAITING_BYTES: usize = 4 * BUFFER_BYTES;

/// The bytes of a connection up to a position, and the read index for which they wait.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    end: u64,
    at: Instant,
    wait: ReadWait,
}

/// The arrivals of a connection. Positions count its bytes from the first one.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The first one covers the last decoded request.
    list: VecDeque<Arrival>,
    /// The position at which the input begins.
    decoded: u64,
    /// The position up to which the input is known to have only plain reads.
    scanned: u64,
}

impl Arrivals {
    /// Notes that this many bytes have left the input. Returns whether their request ends beyond the
    /// first arrival, and so needs another permit.
    #[inline]
    pub fn note_decoded(&mut self, bytes: usize) -> bool {
        self.decoded += bytes as u64;
        let mut is_beyond = false;
        while self.list.pop_front_if(|arrival| arrival.end < self.decoded).is_some() {
            is_beyond = true;
        }
        is_beyond
    }

    /// A new permit for the last decoded request.
    pub fn permit(&self) -> ReadPermit {
        self.list.front().map_or(ReadPermit::NotChecked, |first| ReadPermit::After(first.wait.id))
    }

    /// Whether the last request has waited, and the next one will need a read index of its own.
    #[inline]
    pub fn are_used_up(&self) -> bool {
        self.list.back().is_some_and(|last| last.end == self.decoded)
    }

    /// Forgets the read indexes. Each further step of a command such as KEYS has a wait and a timeout
    /// of its own.
    pub fn forget(&mut self) {
        self.list.clear();
    }

    /// Whether a read index was requested for all of an input of this length.
    fn cover(&self, input_bytes: usize) -> bool {
        self.list.back().is_some_and(|last| last.end == self.decoded + input_bytes as u64)
    }
}

impl Pipeline {
    /// Whether the last decoded request is a read that waits for its read index.
    #[inline]
    pub fn has_waiting_read(&self) -> bool {
        matches!(self.delayed, Some(Delayed::Read(..)))
    }

    /// Whether the socket has to be read although a read waits, to see what follows it.
    #[inline]
    pub fn looks_behind_read(&self) -> bool {
        self.has_waiting_read() && self.input.len() < MAX_WAITING_BYTES
    }

    /// Whether the waiting read has to be looked at again.
    #[inline]
    pub fn is_read_due(&self, cx: &ConnectionContext) -> bool {
        let is_over =
            |first: &Arrival| first.wait.is_over(cx.node.router.group().confirmed_read(), cx.now);
        self.has_waiting_read()
            && (self.arrivals.list.front().is_some_and(is_over)
                || !self.arrivals.cover(self.input.len()))
    }

    /// Makes sure that a read index is on its way for the last decoded read, and for the input behind
    /// it. Returns false if that read has to be passed on instead.
    pub(super) fn await_read_index(
        &mut self,
        request: &Request,
        auth: &AuthContext,
        cx: &mut ConnectionContext,
    ) -> bool {
        let is_late = self.arrivals.list.front().is_some_and(|first| first.wait.until <= cx.now);
        if is_late || self.fence.is_up() {
            return false;
        }
        if self.arrivals.cover(self.input.len()) {
            return true;
        }

        if !self.has_only_plain_reads() {
            return false;
        }
        let Some(id) = cx.node.router.request_read_index(cx.id, request, auth) else {
            return false;
        };

        let until = cx.now + LONGEST_READ_WAIT.min(cx.common.request_timeout);
        let wait = ReadWait { id, until };
        let end = self.arrivals.decoded + self.input.len() as u64;
        self.arrivals.list.push_back(Arrival { end, at: cx.now, wait });
        cx.common.read_waiters.add(cx.id, wait);
        true
    }

    /// Tells the router if the last decoded request, which it gets next, has a read index already.
    #[inline]
    pub(super) fn report_wait(
        &self,
        ticket: Ticket,
        request: &Request,
        cx: &mut ConnectionContext,
    ) {
        let Some(arrival) = self.arrivals.list.front() else { return };
        if reads_of(request).is_none() {
            return;
        }

        // A read that has its read index may have waited for its client instead.
        let read_id = arrival.wait.id;
        let is_confirmed = cx.node.router.group().confirmed_read() >= Some(read_id);
        let waited = if is_confirmed { Duration::ZERO } else { cx.now - arrival.at };
        cx.common.inputs.push(Input::Waited(WaitedRead { ticket, read_id, waited }));
    }

    /// Scans the part of the input that is new.
    fn has_only_plain_reads(&mut self) -> bool {
        let Some((_, codec)) = &self.codec else { return false };
        let Arrivals { decoded, scanned, .. } = &mut self.arrivals;
        let start = scanned.saturating_sub(*decoded) as usize;

        let Some(bytes) = self.input.get(start..).and_then(|new| codec.measure_plain_reads(new))
        else {
            return false;
        };
        *scanned = *decoded + (start + bytes) as u64;
        true
    }
}
