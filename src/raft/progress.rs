//! The state of one follower as the leader sees it, and how much the leader can send to it.
//!
//! ```text
//!            accepted                   entries no longer in the journal
//!   Probe ------------> Replicate   Probe, Replicate ------> Snapshot
//!     ^                     |                                   |
//!     +---------------------+-----------------------------------+
//!       rejected, follower restarted            installed, or failed
//! ```
//!
//! In `Probe` the leader sends one message at a time, until the follower has received one. In
//! `Replicate` it sends without waiting, up to a window of bytes. The window is 4 MiB by default, in
//! messages of 1 MiB or one larger entry. Up to 16 MiB of applied entries stay in the leader's memory
//! for followers that lag.
//!
//! Time alone never resends an entry, because the copies would fill a link that is only slow. After a
//! stall or a broken link, the leader sends a *check*: an empty append behind the others, on the same
//! connection. The follower rejects it if one of those was lost, or if it has dropped one.

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::{Entry, EntryId, Index, count_fitting};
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
    /// The follower has said that its log agrees up to here, durable or not.
    pub(super) received: Index,
    /// The next entry to send.
    pub next: Index,
    /// How the leader sends entries to it.
    pub state: State,
    /// The latest heartbeat round that it has responded to.
    pub confirmed: u64,
    /// The time at which that round was sent. The follower's promise started no earlier.
    pub promised_at: Option<Time>,
    /// How long that response took. `None` if it may not respond to the next round.
    pub(super) round_trip: Option<Duration>,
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
    /// The time at which sending started, or the follower last stored something new.
    pub advanced_at: Time,
    /// The entry with which the last append has ended.
    last_sent: EntryId,
    /// The index that the last check has asked for.
    last_check: Index,
    /// The time from which a stall counts; `None` if messages are known to be lost.
    quiet_since: Option<Time>,
    /// Number of checks since the follower last stored something new. The leader waits twice as long
    /// for each, because a follower without room drops the entries again.
    pub retries: u32,
    /// Whether it gets nothing until it responds to a heartbeat. Entries would only pile up in the
    /// queue of a broken link.
    is_paused: bool,
    /// The last time at which its link delivered bytes, or had none to deliver.
    pub(super) delivered_at: Time,
    /// Whether it has said that it drops the entries which arrive.
    pub(super) drops_entries: bool,
    /// The time of its last delivery report that came while it had no room.
    pub(super) reported_full_at: Option<Time>,
    /// What it had stored when it last said so, and since when it has said so at that index.
    pub(super) last_drop: Option<(Index, Time)>,
    /// Whether the journal is reading entries for it.
    pub is_fetching: bool,
    /// The unsent entries that the journal has read for it, and the entry before them.
    pub(super) fetched: Option<(EntryId, Vec<Entry>)>,
    /// Whether its disk has room for clients' writes, as it last said.
    pub has_room: bool,
    /// Whether its state machine works, as it last said.
    pub is_serving: bool,
    /// How far its log agreed with the leader's when it said that.
    pub(super) received_when_asked: Index,
    /// How far its log agreed when replication last began. Any snapshot that it needed ends there, or
    /// before. `None` until replication begins.
    replicated_from: Option<Index>,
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
        /// Whether a check has followed the probe.
        is_checked: bool,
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
            received: Index(0),
            next,
            state: State::Probe { is_waiting: false, is_checked: false },
            confirmed: 0,
            promised_at: None,
            round_trip: None,
            heard_at: None,
            watched_at: None,
            announced: Index(0),
            read_index: Index(0),
            batch_until: None,
            is_link_lost: false,
            created_at: now,
            matched_round: 0,
            advanced_at: now,
            last_sent: EntryId::ZERO,
            last_check: Index(0),
            quiet_since: Some(now),
            retries: 0,
            is_paused: false,
            delivered_at: now,
            drops_entries: false,
            reported_full_at: None,
            last_drop: None,
            is_fetching: false,
            fetched: None,
            has_room: true,
            is_serving: true,
            received_when_asked: Index(0),
            replicated_from: None,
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

    /// Whether its latest heartbeat response says that it has loaded the data. A response from before
    /// its snapshot doesn't count, because an empty node says that it serves, too.
    pub(super) fn has_loaded_data(&self) -> bool {
        let Some(replicated_from) = self.replicated_from else { return false };
        let is_after_snapshot = self.received_when_asked >= replicated_from.max(Index(1))
            && !matches!(self.state, State::Snapshot { .. });
        self.is_serving && is_after_snapshot
    }

    /// Whether it would store the next entries, if they arrived.
    pub(super) fn takes_entries(&self) -> bool {
        self.has_room && !self.rolled_back && !matches!(self.state, State::Snapshot { .. })
    }

    /// Whether it has room, or has shown within `timeout` that it wants entries although it is full.
    pub(super) fn wants_entries(&self, now: Time, timeout: Duration) -> bool {
        self.has_room || self.reported_full_at.is_some_and(|at| now.since(at) <= timeout)
    }

    /// Whether the leader can send another append now.
    pub fn can_send(&self, window_bytes: usize) -> bool {
        if self.rolled_back || self.is_fetching || self.is_paused {
            return false;
        }
        match &self.state {
            State::Probe { is_waiting, .. } => !is_waiting,
            State::Replicate(window) => window.bytes < window_bytes,
            State::Snapshot { .. } => false,
        }
    }

    /// Removes the entries for the next append from those that the journal has read, and returns them
    /// with the entry before them. `None` if they don't begin at `next`.
    pub(super) fn take_fetched(&mut self, limit_bytes: usize) -> Option<(EntryId, Vec<Entry>)> {
        let (prev, mut entries) = self.fetched.take()?;
        if prev.index != self.next.prev() || entries.is_empty() {
            return None;
        }

        let count = count_fitting(&entries, limit_bytes);
        let rest = entries.split_off(count);
        self.fetched = Some((entries[count - 1].id, rest));
        Some((prev, entries))
    }

    /// Ends the time of a batch if that is over, or if clients of the follower wait for entries.
    pub(super) fn end_batch_if_due(&mut self, now: Time) {
        let has_waiting_clients = self.watched_at.is_some() || self.read_index >= self.next;
        if self.batch_until.is_some_and(|until| now >= until || has_waiting_clients) {
            self.batch_until = None;
        }
    }

    /// Sends again from what the follower has acknowledged.
    pub fn probe(&mut self) {
        self.probe_from(self.matched.next());
    }

    /// Notes that one of the links has lost messages. A check will show whether entries are among them.
    pub fn on_link_lost(&mut self) {
        self.round_trip = None;
        self.is_fetching = false;
        self.is_paused = true;
        self.quiet_since = None;
        self.retries = 0;
    }

    /// Notes that no snapshot is in flight any more.
    pub fn on_snapshot_ended(&mut self) {
        if matches!(self.state, State::Snapshot { .. }) {
            self.probe();
            self.is_paused = true;
        }
    }

    /// Sends again from a better guess, but never from before what the follower has acknowledged.
    pub fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.received = self.received.min(self.next.prev());
        self.state = State::Probe { is_waiting: false, is_checked: false };
    }

    /// Notes that entries up to `last` were sent. For an append without entries, `last` is the one
    /// before `next`.
    pub fn on_sent(&mut self, last: EntryId, bytes: usize, now: Time) {
        if !self.has_entries_in_transit() {
            self.quiet_since = Some(now);
        }
        self.last_sent = last;

        match &mut self.state {
            State::Probe { is_waiting, .. } => {
                *is_waiting = true;
                self.advanced_at = now;
            }
            State::Replicate(window) => {
                if window.in_flight.is_empty() {
                    self.advanced_at = now;
                }
                window.push(last.index, bytes);
                self.next = last.index.next();
            }
            State::Snapshot { .. } => {}
        }
    }

    /// Notes that the follower's log agrees up to `received` and is durable up to `matched`. If that
    /// shows where to continue, a probe or a snapshot ends, and replication begins.
    /// `round` is the leader's latest heartbeat round. Returns whether `matched` has grown.
    pub fn on_accepted(&mut self, matched: Index, received: Index, round: u64, now: Time) -> bool {
        let has_grown = matched > self.matched;
        if has_grown {
            self.matched = matched;
            self.matched_round = round;
            self.advanced_at = now;
            self.retries = 0;
        }
        if received > self.received {
            self.received = received;
            // `None` means that a link has lost messages. Later entries may be among them, so the
            // leader still has to send a check.
            if self.quiet_since.is_some() {
                self.quiet_since = Some(now);
            }
            self.delivered_at = now;
            // A full follower may have stored the entries in its reserve. It reports with each heartbeat.
            self.drops_entries &= !self.has_room;
        }

        let can_replicate = received >= self.next || self.is_probe_answered(received);
        match &mut self.state {
            State::Replicate(window) => {
                window.acknowledge(self.matched);
                self.next = self.next.max(received.next());
            }
            // Entries that agree but aren't durable yet were sent before, so they don't fill the
            // window.
            State::Probe { .. } | State::Snapshot { .. } if can_replicate => {
                self.state = State::Replicate(Window::default());
                self.replicated_from = Some(received);
                self.next = received.max(self.matched).next();
                self.advanced_at = now;
            }
            State::Probe { .. } | State::Snapshot { .. } => {}
        }
        has_grown
    }

    /// Whether the whole probe has arrived. Before that, the rejections of earlier appends may still
    /// come, and each of them would cause a copy of the window.
    fn is_probe_answered(&self, received: Index) -> bool {
        matches!(self.state, State::Probe { is_waiting: true, .. })
            && received >= self.last_sent.index
    }

    /// Notes that the follower doesn't have the entry at `at`. `next` is where to continue.
    pub fn on_rejected(&mut self, at: Index, next: Index, now: Time) {
        if at <= self.matched {
            return;
        }

        let is_current = match self.state {
            // The probe has arrived, but the follower lacks the entry before it.
            State::Probe { .. } if at == self.next.prev() => {
                self.delivered_at = now;
                true
            }
            // The check behind the probe has shown that the follower lacks the probe's entries.
            State::Probe { is_checked: true, .. } => {
                (self.next..=self.last_sent.index).contains(&at)
            }
            // The follower asks for a probe that it has dropped, unless this answers an earlier check.
            State::Probe { .. } => at == self.next && at != self.last_check,
            State::Replicate(_) => at < self.next,
            State::Snapshot { .. } => false,
        };
        if is_current {
            self.probe_from(next.min(at));
        }
    }

    /// Whether the follower hasn't reported all the entries that it was sent.
    pub(super) fn has_entries_in_transit(&self) -> bool {
        match self.state {
            State::Probe { is_waiting, .. } => is_waiting,
            State::Replicate(_) => self.received < self.next.prev(),
            State::Snapshot { .. } => false,
        }
    }

    /// Notes that the follower responds to heartbeats, and has the log up to `received`. That is less
    /// than before if it has restarted.
    pub(super) fn on_heartbeat(&mut self, received: Index, now: Time) {
        self.is_paused = false;
        self.received = self.received.min(received.max(self.matched));

        // A probe that is about to be repeated has delivered nothing.
        let is_probe_due = matches!(self.state, State::Probe { .. }) && !self.is_fetching;
        if !self.takes_entries() || !(is_probe_due || self.has_entries_in_transit()) {
            self.delivered_at = now;
        }
    }

    /// Whether entries may be lost: a link has broken, or none has arrived for `patience`. That time
    /// doubles with each check, up to 32 times its length.
    pub fn is_stalled(&self, patience: Duration, now: Time) -> bool {
        let patience = patience * (1 << self.retries.min(5));
        let is_late = self.quiet_since.is_none_or(|since| now.since(since) >= patience);
        is_late && self.has_entries_in_transit() && !self.rolled_back
    }

    /// Notes that a check is sent, and returns the entry that it has to follow. Returns `None` if the
    /// follower has lost entries that this leader hasn't sent, so that it needs a probe.
    pub(super) fn begin_check(&mut self, now: Time) -> Option<EntryId> {
        self.retries = self.retries.saturating_add(1);
        self.quiet_since = Some(now);

        if let State::Probe { is_checked, .. } = &mut self.state {
            *is_checked = true;
        } else if self.last_sent.index != self.next.prev() {
            return None;
        }
        self.last_check = self.last_sent.index;
        Some(self.last_sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::ZERO;

    fn send(progress: &mut Progress, last: u64, bytes: usize) {
        assert!(progress.can_send(100));
        progress.on_sent(EntryId::new(1, last), bytes, NOW);
    }

    fn accept(progress: &mut Progress, last: u64) -> bool {
        progress.on_accepted(Index(last), Index(last), 1, NOW)
    }

    /// Returns a follower that has the entry 1, while three appends up to the entry 9 are in flight.
    fn replicating() -> Progress {
        let mut progress = Progress::new(Index(1), NOW);
        accept(&mut progress, 1);
        for last in [3, 6, 9] {
            send(&mut progress, last, 10);
        }
        progress
    }

    #[test]
    fn a_dropped_window_is_sent_again_once_and_begins_with_one_append() {
        let mut progress = replicating();
        progress.on_rejected(Index(3), Index(2), NOW);
        send(&mut progress, 6, 20);

        accept(&mut progress, 1);
        progress.on_rejected(Index(6), Index(2), NOW);
        assert!(!progress.can_send(100), "both responses are older than the probe");

        accept(&mut progress, 6);
        assert!(progress.can_send(100) && progress.next == Index(7));
    }

    #[test]
    fn a_dropped_probe_is_repeated_after_its_check_is_rejected() {
        let mut progress = replicating();
        progress.on_rejected(Index(3), Index(2), NOW);
        send(&mut progress, 6, 20);

        assert_eq!(progress.begin_check(NOW), Some(EntryId::new(1, 6)));
        assert!(!progress.can_send(100));
        progress.on_rejected(Index(6), Index(2), NOW);
        assert!(progress.can_send(100) && progress.next == Index(2));
    }

    #[test]
    fn several_rejected_checks_cause_one_copy_of_a_large_entry() {
        let mut progress = Progress::new(Index(1), NOW);
        send(&mut progress, 1, 1000);
        progress.begin_check(NOW);
        progress.begin_check(NOW);

        progress.on_rejected(Index(1), Index(1), NOW);
        send(&mut progress, 1, 1000);
        progress.on_rejected(Index(1), Index(1), NOW);
        assert!(!progress.can_send(100));
        assert_eq!(progress.retries, 2);
    }

    #[test]
    fn a_broken_link_causes_a_check_at_once_and_no_copy() {
        let mut progress = replicating();
        let patience = Duration::from_secs(1);
        assert!(!progress.is_stalled(patience, NOW));

        progress.on_link_lost();
        assert!(!progress.can_send(100));
        progress.on_heartbeat(Index(1), NOW);
        assert!(progress.is_stalled(patience, NOW));
        assert_eq!(progress.begin_check(NOW), Some(EntryId::new(1, 9)));
        assert!(progress.can_send(100) && progress.next == Index(10));
    }

    #[test]
    fn sending_stops_while_the_window_is_full() {
        let mut progress = Progress::new(Index(1), NOW);
        send(&mut progress, 0, 0);
        assert!(!progress.can_send(100), "there is one probe at a time");
        assert!(!accept(&mut progress, 0));

        send(&mut progress, 5, 60);
        send(&mut progress, 9, 60);
        assert!(!progress.can_send(100));
        assert!(progress.on_accepted(Index(5), Index(9), 1, NOW));
        assert!(progress.can_send(100));
        assert_eq!((progress.matched, progress.next), (Index(5), Index(10)));
    }

    #[test]
    fn late_responses_change_nothing() {
        let mut progress = Progress::new(Index(8), NOW);
        send(&mut progress, 7, 0);
        accept(&mut progress, 7);

        progress.on_rejected(Index(3), Index(2), NOW);
        assert_eq!(progress.next, Index(8), "the follower has accepted more since");
        assert!(!accept(&mut progress, 4));
        assert_eq!((progress.matched, progress.next), (Index(7), Index(8)));
    }
}
