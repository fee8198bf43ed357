//! The state of one follower as the leader sees it, and how much the leader can send to it.
//!
//! ```text
//!            accepted                   entries no longer in the journal
//!   Probe ------------> Replicate   Probe, Replicate ------> Snapshot
//!     ^                     |                                   |
//!     +---------------------+-----------------------------------+
//!       rejected, link lost, no response,       installed, or failed
//!       follower restarted
//! ```
//!
//! In `Probe` the leader sends one message at a time, until it knows where the logs agree. In
//! `Replicate` it sends without waiting, up to a window of bytes. Without these limits, a slow
//! follower would get the same entries over and over, which makes it slower still.
//!
//! The window is 4 MiB by default, in messages of 1 MiB or one larger entry. Heartbeats reveal lost
//! messages. Up to 16 MiB of applied entries stay in the leader's memory for followers that lag.

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::Index;
use super::time::Time;

/// The state of one follower.
///
/// Invariants: `matched < next`. In `Replicate`, everything from `matched + 1` to `next - 1` was
/// sent, or the follower has said that it has it.
#[derive(Debug, Clone)]
pub struct Progress {
    /// The follower has said that its log agrees with the leader's and is durable up to here. This
    /// counts for the commit index, and never decreases within a term.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// How the leader sends entries to it.
    pub state: State,
    /// The latest heartbeat round that it has responded to.
    pub confirmed: u64,
    /// The time at which that round was sent. The follower's promise started no earlier.
    pub promised_at: Option<Time>,
    /// The time of its last response in this term. Its vote for this leader counts as one.
    pub heard_at: Option<Time>,
    /// The time at which it last asked to watch commits, unless that is long ago.
    pub watched_at: Option<Time>,
    /// The last commit index that it was sent for that.
    pub announced: Index,
    /// The highest read index that it was given. Its clients wait for the entries up to there.
    pub(super) read_index: Index,
    /// For a read replica, the time until which new entries are collected for its next append.
    pub(super) batch_until: Option<Time>,
    /// Whether messages to it were lost since its last response.
    pub is_link_lost: bool,
    /// The time at which the leader began to send to it.
    pub created_at: Time,
    /// The latest heartbeat round when `matched` last grew. Only responses to later rounds can show
    /// that the follower has lost entries since.
    pub matched_round: u64,
    /// The time at which sending started, or the follower last stored something new. It tells a
    /// lost message from a late one.
    pub advanced_at: Time,
    /// Number of times that sending was restarted since the follower last stored something new.
    /// Each time the leader waits twice as long, so that it doesn't fill a slow link with copies.
    pub retries: u32,
    /// Number of windows that it has rejected since it last stored something new. One may be due to
    /// a lost message. After more, it gets one append at a time: a follower without space drops the
    /// first of a window and rejects the second, which would start the next window at once.
    rejected_windows: u8,
    /// Whether the journal is reading entries for it.
    pub is_fetching: bool,
    /// Whether its disk has room for clients' writes, as it last said.
    pub has_room: bool,
    /// Whether its state machine works, as it last said.
    pub is_serving: bool,
    /// Whether it has much more to apply than another voter, as the caller says.
    pub(super) is_lagging: bool,
    /// Whether its disk has less than it had acknowledged. Such a follower doesn't count for
    /// commits, gets no entries and isn't chosen as the next leader. It has to be rebuilt with a
    /// new id.
    pub rolled_back: bool,
    /// The index of the entry that removes it, if there is one. It gets that entry once it is
    /// committed.
    pub removal: Option<Index>,
}

/// How the leader sends entries to a follower.
#[derive(Debug, Clone)]
pub enum State {
    /// The leader doesn't know up to where the logs agree.
    Probe {
        /// Whether to send nothing until the follower responds.
        is_waiting: bool,
    },
    /// The logs agree up to what was sent.
    Replicate(Window),
    /// The follower needs a snapshot.
    Snapshot {
        /// Whether the caller was told, by [`Ready::snapshot_to`](super::Ready::snapshot_to).
        announced: bool,
    },
}

/// The messages in flight to a follower, oldest first: the last index and the bytes of each.
#[derive(Debug, Clone, Default)]
pub struct Window {
    in_flight: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Window {
    fn push(&mut self, last: Index, bytes: usize) {
        self.in_flight.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn acknowledge(&mut self, matched: Index) {
        while let Some(&(last, bytes)) = self.in_flight.front()
            && last <= matched
        {
            self.bytes -= bytes;
            self.in_flight.pop_front();
        }
    }
}

impl Progress {
    /// Creates the state of a follower that hasn't responded yet. `next` is a guess.
    pub fn new(next: Index, now: Time) -> Self {
        Self {
            matched: Index(0),
            next,
            state: State::Probe { is_waiting: false },
            confirmed: 0,
            promised_at: None,
            heard_at: None,
            watched_at: None,
            announced: Index(0),
            read_index: Index(0),
            batch_until: None,
            is_link_lost: false,
            created_at: now,
            matched_round: 0,
            advanced_at: now,
            retries: 0,
            rejected_windows: 0,
            is_fetching: false,
            has_room: true,
            is_serving: true,
            is_lagging: false,
            rolled_back: false,
            removal: None,
        }
    }

    /// The index that counts for the commit index.
    pub fn counted_match(&self) -> Index {
        if self.rolled_back { Index(0) } else { self.matched }
    }

    /// Whether it could lead, leaving aside the room on its disk.
    pub fn can_lead(&self) -> bool {
        self.is_serving && !self.rolled_back && !self.is_link_lost
    }

    /// Whether the leader can send another append now.
    pub fn can_send(&self, window_bytes: usize) -> bool {
        if self.rolled_back || self.is_fetching {
            return false;
        }
        match &self.state {
            State::Probe { is_waiting } => !is_waiting,
            State::Replicate(window) if self.rejected_windows > 1 => window.in_flight.is_empty(),
            State::Replicate(window) => window.bytes < window_bytes,
            State::Snapshot { .. } => false,
        }
    }

    /// Ends the time of a batch if that is over, or if clients of the follower wait for entries.
    pub(super) fn end_batch_if_due(&mut self, now: Time) {
        let has_waiting_clients = self.watched_at.is_some() || self.read_index >= self.next;
        self.batch_until.take_if(|until| now >= *until || has_waiting_clients);
    }

    /// Sends again from what the follower has acknowledged. If the leader is probing already, it
    /// repeats its last guess, which is still as good as before.
    pub fn probe(&mut self) {
        match &mut self.state {
            State::Probe { is_waiting } => *is_waiting = false,
            State::Replicate(_) | State::Snapshot { .. } => self.probe_from(self.matched.next()),
        }
    }

    /// Notes that the messages in flight are lost. The leader sends no entries until the follower
    /// responds to a heartbeat. Otherwise they would only pile up in the queue of a broken link.
    pub fn on_link_lost(&mut self) {
        self.is_fetching = false;
        if !matches!(self.state, State::Snapshot { .. }) {
            self.probe();
            self.state = State::Probe { is_waiting: true };
            self.advanced_at = Time::ZERO;
            self.retries = 0;
        }
    }

    /// Notes that no snapshot is in flight any more.
    pub fn on_snapshot_ended(&mut self) {
        if matches!(self.state, State::Snapshot { .. }) {
            self.probe();
            self.on_link_lost();
        }
    }

    /// Sends again from a better guess, but never from before what the follower has acknowledged.
    pub fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.state = State::Probe { is_waiting: false };
    }

    /// Notes that entries up to `last` were sent. For an append without entries, `last` is the one
    /// before `next`.
    pub fn on_sent(&mut self, last: Index, bytes: usize, now: Time) {
        match &mut self.state {
            State::Probe { is_waiting } => {
                *is_waiting = true;
                self.advanced_at = now;
            }
            State::Replicate(window) => {
                if window.in_flight.is_empty() {
                    self.advanced_at = now;
                }
                window.push(last, bytes);
                self.next = last.next();
            }
            State::Snapshot { .. } => {}
        }
    }

    /// Notes that the follower's log agrees up to `received` and is durable up to `matched`.
    /// `round` is the leader's latest heartbeat round. Returns whether `matched` has grown.
    pub fn on_accepted(&mut self, matched: Index, received: Index, round: u64, now: Time) -> bool {
        let has_grown = matched > self.matched;
        if has_grown {
            self.matched = matched;
            self.matched_round = round;
            self.advanced_at = now;
            self.retries = 0;
            self.rejected_windows = 0;
        }
        match &mut self.state {
            State::Replicate(window) => {
                window.acknowledge(self.matched);
                self.next = self.next.max(received.next());
            }
            State::Snapshot { .. } if received < self.next => {}
            // Entries that agree but aren't durable yet were sent before, so they don't fill the
            // window.
            State::Probe { .. } | State::Snapshot { .. } => {
                self.state = State::Replicate(Window::default());
                self.next = received.max(self.matched).next();
                self.advanced_at = now;
            }
        }
        has_grown
    }

    /// Notes that the follower doesn't have the entry at `at`. `next` is where to continue.
    pub fn on_rejected(&mut self, at: Index, next: Index) {
        let is_stale = match &self.state {
            State::Probe { .. } => at != self.next.prev() || at <= self.matched,
            State::Replicate(_) => at <= self.matched || at >= self.next,
            State::Snapshot { .. } => true,
        };
        if !is_stale {
            let is_window = matches!(self.state, State::Replicate(_));
            self.rejected_windows = self.rejected_windows.saturating_add(is_window.into());
            self.probe_from(next.min(at));
        }
    }

    /// Whether something that was sent seems to be lost: the follower has only `received`, and has
    /// stored nothing new for `patience`. That time doubles with each retry, up to 32 times its
    /// length.
    pub fn is_stalled(&self, received: Index, patience: Duration, now: Time) -> bool {
        let is_waiting = match &self.state {
            State::Probe { is_waiting } => *is_waiting,
            State::Replicate(_) => received < self.next.prev(),
            State::Snapshot { .. } => false,
        };
        is_waiting && now.since(self.advanced_at) >= patience * (1 << self.retries.min(5))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::ZERO;

    #[test]
    fn a_follower_that_drops_entries_gets_one_append_at_a_time() {
        let mut progress = Progress::new(Index(1), NOW);
        progress.on_accepted(Index(0), Index(0), 1, NOW);
        for _ in 0..2 {
            progress.on_sent(Index(5), 10, NOW);
            assert!(progress.can_send(100), "one lost message doesn't slow it down");
            progress.on_sent(Index(9), 10, NOW);
            progress.on_rejected(Index(5), Index(1));
            progress.on_accepted(Index(0), Index(0), 1, NOW);
        }
        progress.on_sent(Index(5), 10, NOW);
        progress.on_accepted(Index(0), Index(0), 1, NOW);
        assert!(!progress.can_send(100), "the follower has dropped the entries");
        progress.on_accepted(Index(5), Index(5), 1, NOW);
        progress.on_sent(Index(9), 10, NOW);
        assert!(progress.can_send(100));
    }

    #[test]
    fn sending_stops_while_the_window_is_full() {
        let mut progress = Progress::new(Index(1), NOW);
        assert!(progress.can_send(100));
        progress.on_sent(Index(0), 0, NOW);
        assert!(!progress.can_send(100), "there is one probe at a time");
        assert!(!progress.on_accepted(Index(0), Index(0), 1, NOW));
        progress.on_sent(Index(5), 60, NOW);
        assert!(progress.can_send(100));
        progress.on_sent(Index(9), 60, NOW);
        assert!(!progress.can_send(100));
        assert!(progress.on_accepted(Index(5), Index(9), 1, NOW));
        assert!(progress.can_send(100));
        assert_eq!((progress.matched, progress.next), (Index(5), Index(10)));
    }

    #[test]
    fn late_responses_change_nothing() {
        let mut progress = Progress::new(Index(8), NOW);
        progress.on_sent(Index(7), 0, NOW);
        progress.on_accepted(Index(7), Index(7), 1, NOW);
        progress.on_rejected(Index(3), Index(2));
        assert_eq!(progress.next, Index(8), "the follower has accepted more since");
        assert!(!progress.on_accepted(Index(4), Index(4), 1, NOW));
        assert_eq!((progress.matched, progress.next), (Index(7), Index(8)));
    }
}
