//! While its disk syncs the writes of many clients, a leader leaves further writes in the front end.
//!
//! They would wait for that sync anyway. Taken together, they need one turn, and one message and one
//! sync for each follower. To the router, this looks like a slightly slower link to the clients.
//!
//! The hold ends with the sync, and not with the commit. So between zones, several batches are still in
//! flight at once.

use std::time::Duration;

use tokio::time::Instant;

/// The limit of a hold. The followers can commit without a leader whose disk is slow.
const LONGEST_HOLD: Duration = Duration::from_millis(1);

/// The time for which the writes of clients need no turn.
#[derive(Debug, Default)]
pub(super) struct WriteHold {
    /// `None` if there is no hold.
    until: Option<Instant>,
}

impl WriteHold {
    /// Begins a hold. One that has begun already keeps its end.
    pub fn begin(&mut self, now: Instant) {
        self.until.get_or_insert(now + LONGEST_HOLD);
    }

    pub fn end(&mut self) {
        self.until = None;
    }

    /// The end of the hold, if that lies ahead. Without a hold, this doesn't read the clock.
    pub fn until(&self, clock: impl Fn() -> Instant) -> Option<Instant> {
        self.until.filter(|&until| clock() < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_during_a_long_sync_do_not_extend_the_hold() {
        let start = Instant::now();
        let limit = start + LONGEST_HOLD;
        let mut hold = WriteHold::default();

        hold.begin(start);
        hold.begin(start + LONGEST_HOLD / 2);
        assert_eq!(hold.until(|| start), Some(limit));
        assert_eq!(hold.until(|| limit), None);

        hold.end();
        assert_eq!(hold.until(|| start), None);
    }
}
