//! Leases, by which a leader serves reads without asking the other nodes.
//!
//! Only a leader with [`ReadMode::Lease`](super::ReadMode::Lease) uses one. Its heartbeats ask the
//! voters to promise that they vote for no other node for a while. They do so whatever their own
//! mode is. If a majority has promised that, no other leader can exist during that time. The leader
//! then has a lease, and serves reads from its own state.
//!
//! ```text
//! leader   --send---------------------- 0.9 promise --|  the lease starts when it sends
//!              \                                   :
//! voter         +--receive------------------ promise --|  the promise starts when it receives
//! ```
//!
//! The lease starts when the leader *sends* a heartbeat that is answered later, so it starts before
//! the promise. It is a tenth shorter, so it also ends before the promise, as long as all clocks
//! run within 10 % of each other. Its end is not stored. The leader calculates it for each read,
//! from the promises of those who are voters at that moment.
//!
//! These cases could break it:
//! - *A voter restarts and forgets its promise.* So each node makes the longest possible promise
//!   when it starts. The only voter of a cluster doesn't need to.
//! - *The leader begins to ask for longer promises.* It then forgets the earlier ones.
//! - *The leader asks another node to start an election* (a leadership transfer). Voters ignore
//!   their promises then. So the leader uses no lease from that moment until the end of its term,
//!   even if the transfer fails.
//! - *The process is paused.* The clock counts pauses, and it is read after the inputs have
//!   arrived.
//! - *The leader isn't a member any more.* Then it doesn't count itself.
//!
//! No node ever gives a promise of more than 300 ms, whatever the election timeout is, so none has
//! to be stored. Nothing protects a lease from clocks whose rates differ by more than 10 %, or that
//! don't count pauses, as on a virtual machine. That is why it isn't the default.

use std::time::Duration;

use super::time::Time;

/// A node's promise not to vote for another node. It survives changes of the term and the role.
#[derive(Debug, Clone, Copy)]
pub struct Promise {
    length: Duration,
    until: Time,
}

impl Promise {
    /// The promise that a node makes when it starts. `alone` says that it is the only voter, so it
    /// promises nothing.
    pub fn at_start(length: Duration, now: Time, alone: bool) -> Self {
        Self { length, until: if alone { Time::ZERO } else { now + length } }
    }

    /// Sets how long each promise lasts from now on, as the leader's heartbeat asks.
    pub fn set_length(&mut self, length: Duration) {
        self.length = length;
    }

    /// Promises again, because a message of the leader has arrived.
    pub fn renew(&mut self, now: Time) {
        self.until = self.until.max(now + self.length);
    }

    /// Whether this node may not vote for another one now.
    pub fn in_force(&self, now: Time) -> bool {
        now < self.until
    }

    /// The time at which the promise ends.
    pub fn until(&self) -> Time {
        self.until
    }
}

/// Whether a lease is still valid at `now`. A majority has made promises of length `promise`, none
/// of them before `promised_at`.
pub fn lease_holds(promised_at: Time, promise: Duration, now: Time) -> bool {
    now < promised_at + promise * 9 / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_ends_before_the_promise() {
        let length = Duration::from_millis(300);
        let sent = Time::from_millis(1000);
        let mut promise = Promise::at_start(length, Time::ZERO, false);
        promise.renew(sent);
        // The leader's clock is 10 % slow. When it shows 270 ms, 300 ms have passed.
        assert!(lease_holds(sent, length, Time::from_millis(1269)));
        assert!(!lease_holds(sent, length, Time::from_millis(1270)));
        assert!(promise.in_force(Time::from_millis(1299)));
        assert!(!promise.in_force(Time::from_millis(1300)));
    }

    #[test]
    fn a_promise_is_never_shortened() {
        let mut promise = Promise::at_start(Duration::from_secs(1), Time::ZERO, false);
        promise.set_length(Duration::from_millis(1));
        promise.renew(Time::from_millis(5));
        assert!(
            promise.in_force(Time::from_millis(999)),
            "the promise made at the start still holds"
        );
    }

    #[test]
    fn the_only_voter_promises_nothing_at_start() {
        assert!(!Promise::at_start(Duration::from_secs(1), Time::ZERO, true).in_force(Time::ZERO));
    }
}
