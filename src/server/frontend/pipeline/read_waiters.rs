//! The connections whose [reads wait](super::waiting_reads) for a read index.

use std::collections::VecDeque;
use std::time::Instant;

use crate::replica::group::ReadId;

/// A request for a read index, for the bytes that one connection had received by then.
#[derive(Debug, Clone, Copy)]
pub struct ReadWait {
    pub id: ReadId,
    /// The time at which the reads stop waiting, and are passed on to the router.
    pub until: Instant,
}

impl ReadWait {
    /// `confirmed` is the last read whose read index is applied.
    pub fn is_over(self, confirmed: Option<ReadId>, now: Instant) -> bool {
        Some(self.id) <= confirmed || self.until <= now
    }
}

/// The waits of all connections. Both their ids and their times increase.
#[derive(Debug, Default)]
pub struct ReadWaiters {
    waits: VecDeque<(u64, ReadWait)>,
    /// Whether a wait has begun since the last turn. Only a turn asks for its read index.
    pub needs_turn: bool,
}

impl ReadWaiters {
    pub fn add(&mut self, connection: u64, wait: ReadWait) {
        self.waits.push_back((connection, wait));
        self.needs_turn = true;
    }

    /// Moves the connections whose wait is over to `woken`.
    pub fn wake(&mut self, confirmed: Option<ReadId>, now: Instant, woken: &mut Vec<u64>) {
        let is_over = |(_, wait): &mut (u64, ReadWait)| wait.is_over(confirmed, now);
        while let Some((connection, _)) = self.waits.pop_front_if(is_over) {
            woken.push(connection);
        }
    }

    /// The time at which the oldest wait ends at the latest.
    pub fn wake_at(&self) -> Option<Instant> {
        self.waits.front().map(|(_, wait)| wait.until)
    }
}
