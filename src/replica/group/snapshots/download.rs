//! The chunks of a snapshot that this node requests from its leader.
//!
//! The first chunk shows the size of all others. Then a [window](super::window) of them is in flight.
//!
//! Time alone never requests a chunk again. After a stall, the node sends a *check*: it requests an
//! offset behind the end of the file, for which every version returns an empty chunk. Requests and
//! chunks keep their order, so the earlier chunks that are still missing by then are lost. Checks also
//! tell the leader that this node is alive while it verifies a large file.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::window::TransferWindow;
use crate::raft::Time;

/// The wait for the first check after a chunk. It doubles with each further one, up to the longest.
const FIRST_WAIT: Duration = Duration::from_millis(250);
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// The request for a chunk that hasn't arrived.
#[derive(Debug, Clone, Copy)]
struct Requested {
    at: Time,
    /// The bytes that were in flight, with this chunk.
    in_flight_bytes: u64,
    /// The number of checks that were sent before it.
    checks: u64,
}

/// See the [module](self).
///
/// Invariant: `stored_bytes <= taken_bytes <= next_offset`, and each chunk between the last two is
/// either in `requested` or in `arrived`.
#[derive(Debug)]
pub struct Download {
    size_bytes: u64,
    /// The size of the chunks; `None` until the first has arrived.
    chunk_bytes: Option<u64>,
    window: TransferWindow,
    /// How far the file is on the disk, was handed to the disk, and was requested.
    stored_bytes: u64,
    taken_bytes: u64,
    next_offset: u64,
    requested: BTreeMap<u64, Requested>,
    /// The chunks that wait for an earlier one.
    arrived: BTreeMap<u64, Bytes>,
    /// The offsets for which a request has to be sent.
    unsent: Vec<u64>,
    checks: u64,
    quiet_since: Time,
    wait: Duration,
}

impl Download {
    /// Begins with the request for the first chunk.
    pub fn new(size_bytes: u64, now: Time) -> Self {
        Self {
            size_bytes,
            chunk_bytes: None,
            window: TransferWindow::new(0),
            stored_bytes: 0,
            taken_bytes: 0,
            next_offset: 0,
            requested: [(0, Requested { at: now, in_flight_bytes: 0, checks: 0 })].into(),
            arrived: BTreeMap::new(),
            unsent: vec![0],
            checks: 0,
            quiet_since: now,
            wait: FIRST_WAIT,
        }
    }

    /// The time at which a check is due.
    pub fn check_at(&self) -> Time {
        self.quiet_since + self.wait
    }

    /// Returns the offsets that have to be requested now.
    pub fn take_requests(&mut self, now: Time) -> Vec<u64> {
        self.fill_window(now);
        if now >= self.check_at() {
            self.unsent.push(self.size_bytes.saturating_add(self.checks));
            self.checks += 1;
            self.quiet_since = now;
            self.wait = (2 * self.wait).min(LONGEST_WAIT);
        }
        std::mem::take(&mut self.unsent)
    }

    fn fill_window(&mut self, now: Time) {
        let Some(chunk_bytes) = self.chunk_bytes else { return };
        // A slow disk sets the pace too, because its chunks wait in memory.
        let end = self.size_bytes.min(self.stored_bytes + TransferWindow::MAX_CHUNKS * chunk_bytes);
        let mut in_flight_bytes = self.requested.len() as u64 * chunk_bytes;
        while self.next_offset < end && self.window.has_room(in_flight_bytes) {
            in_flight_bytes += chunk_bytes;
            let request = Requested { at: now, in_flight_bytes, checks: self.checks };
            self.requested.insert(self.next_offset, request);
            self.unsent.push(self.next_offset);
            self.next_offset += chunk_bytes;
        }
    }

    /// Takes a chunk, or the answer to a check.
    pub fn on_chunk(&mut self, now: Time, offset: u64, bytes: Bytes) {
        if let Some(check) = offset.checked_sub(self.size_bytes) {
            return self.repeat_requests_before(check);
        }

        let length = bytes.len() as u64;
        let chunk_bytes = self.chunk_bytes.unwrap_or(length);
        if length == 0 || length != chunk_bytes.min(self.size_bytes - offset) {
            return;
        }
        let Some(request) = self.requested.remove(&offset) else { return };

        if self.chunk_bytes.is_none() {
            self.chunk_bytes = Some(chunk_bytes);
            self.window = TransferWindow::new(chunk_bytes);
            self.next_offset = chunk_bytes;
        }
        self.window.on_reply(request.in_flight_bytes, now.since(request.at));
        self.arrived.insert(offset, bytes);
        self.quiet_since = now;
        self.wait = FIRST_WAIT;
    }

    fn repeat_requests_before(&mut self, check: u64) {
        for (&offset, request) in &mut self.requested {
            if request.checks <= check {
                request.checks = self.checks;
                self.unsent.push(offset);
            }
        }
    }

    /// Removes the chunk that continues the file, if it has arrived. Returns it with its offset.
    pub fn take_chunk(&mut self) -> Option<(u64, Bytes)> {
        let (offset, bytes) = self.arrived.remove_entry(&self.taken_bytes)?;
        self.taken_bytes += bytes.len() as u64;
        Some((offset, bytes))
    }

    /// Notes that the disk has this many bytes of the file.
    pub fn on_stored(&mut self, bytes: u64) {
        self.stored_bytes = bytes.min(self.taken_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: Bytes = Bytes::from_static(&[7; 10]);

    fn second(number: u64) -> Time {
        Time::from_millis(1000 * number)
    }

    #[test]
    fn only_a_chunk_that_a_check_has_overtaken_is_requested_again() {
        let mut download = Download::new(30, second(0));
        assert_eq!(download.take_requests(second(0)), [0]);
        download.on_chunk(second(0), 0, CHUNK);
        assert_eq!(download.take_requests(second(0)), [10, 20]);
        assert_eq!(download.take_requests(second(5)), [30]);
        assert_eq!(download.take_requests(second(9)), [31]);

        download.on_chunk(second(9), 20, CHUNK);
        download.on_chunk(second(9), 30, Bytes::new());
        download.on_chunk(second(9), 31, Bytes::new());
        assert_eq!(download.take_requests(second(9)), [10]);

        download.on_chunk(second(9), 10, CHUNK);
        let offsets = std::iter::from_fn(|| download.take_chunk()).map(|(offset, _)| offset);
        assert_eq!(Vec::from_iter(offsets), [0, 10, 20]);
    }

    #[test]
    fn a_disk_that_hangs_limits_the_chunks_in_memory() {
        let mut download = Download::new(10_000, second(0));
        for _ in 0..100 {
            for offset in download.take_requests(second(0)) {
                download.on_chunk(second(0), offset, CHUNK);
            }
        }
        assert_eq!(std::iter::from_fn(|| download.take_chunk()).count(), 16);

        download.on_stored(10);
        assert_eq!(download.take_requests(second(0)), [160]);
    }
}
