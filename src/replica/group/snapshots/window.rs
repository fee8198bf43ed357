//! How many bytes of a snapshot, a backup or an import may be in flight.
//!
//! A link is busy only if it has as many bytes in flight as it carries in a round trip. More than that
//! wait in a queue of the network or of a node, where they delay heartbeats and writes. So the window
//! follows that product, which it estimates from the time that each reply takes.

use std::time::Duration;

/// The bytes of a bulk transfer that may be in flight.
#[derive(Debug, Clone)]
pub struct TransferWindow {
    chunk_bytes: u64,
    bytes: u64,
    /// The shortest time of a reply so far, which has waited in no queue.
    round_trip: Duration,
}

impl TransferWindow {
    /// A window never exceeds this many chunks.
    pub const MAX_CHUNKS: u64 = 16;

    /// Creates a window of one chunk.
    pub fn new(chunk_bytes: u64) -> Self {
        Self { chunk_bytes, bytes: chunk_bytes, round_trip: Duration::MAX }
    }

    /// Whether another chunk may follow this many bytes.
    pub fn has_room(&self, in_flight_bytes: u64) -> bool {
        in_flight_bytes < self.bytes
    }

    /// Notes the time that a reply has taken, and the bytes that were in flight just after its request.
    pub fn on_reply(&mut self, in_flight_bytes: u64, took: Duration) {
        let took = took.max(Duration::from_micros(1));
        self.round_trip = self.round_trip.min(took);

        // Half as much again lets the window grow until a queue begins to form.
        let carried_bytes = in_flight_bytes as f64 * self.round_trip.div_duration_f64(took);
        let wanted_bytes = (1.5 * carried_bytes) as u64;
        // A second chunk keeps the link busy while the first is handled.
        self.bytes =
            wanted_bytes.max(self.chunk_bytes + 1).min(Self::MAX_CHUNKS * self.chunk_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Sends 300 chunks. Returns the percentage of the time in which the link was busy, and the most
    /// chunks that were in flight.
    fn transfer(round_trip_ms: u64, chunk_ms: u64) -> (u64, usize) {
        const CHUNK: u64 = 1 << 20;
        let mut window = TransferWindow::new(CHUNK);
        let mut in_flight = VecDeque::new();
        let mut now = 0;
        let mut most = 0;
        for _ in 0..300 {
            while window.has_room(in_flight.len() as u64 * CHUNK) {
                in_flight.push_back((now, (in_flight.len() as u64 + 1) * CHUNK));
            }
            most = most.max(in_flight.len());

            let (asked_at, bytes) = in_flight.pop_front().unwrap();
            now = u64::max(now, asked_at + round_trip_ms) + chunk_ms;
            window.on_reply(bytes, Duration::from_millis(now - asked_at));
        }
        (300 * chunk_ms * 100 / now, most)
    }

    #[test]
    fn a_window_fills_its_link_and_builds_only_a_short_queue() {
        assert!(matches!(transfer(80, 42), (95.., ..=5)));
        assert!(matches!(transfer(1, 500), (99.., 2)));
        assert_eq!(transfer(200, 1).1, TransferWindow::MAX_CHUNKS as usize);
    }
}
