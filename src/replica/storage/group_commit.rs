//! Decides whether the disk thread waits for further entries before it begins a sync.
//!
//! Clients that are answered together send their next writes at about the same time. If the first
//! of these began a sync, all others would have to wait for that sync and then for their own. So
//! the disk thread waits a little for them. Writers that don't come back at once gain nothing, and
//! lose up to the length of that wait.
//!
//! It waits if a sync takes 0.8 ms or more and the last one had several entries, and for at most a
//! quarter of a sync or 2 ms.

use std::time::Duration;

/// The longest wait is the duration of a sync divided by this. With syncs of 1.3 ms, an eighth
/// often ended before the clients had answered.
const SYNC_SHARE: u32 = 4;

/// Clients that need longer than this for their next write aren't waited for, however slow the
/// disk is.
const MAX_WAIT: Duration = Duration::from_millis(2);

/// A shorter wait would end before the clients have answered, so a fast disk has none.
const MIN_WAIT: Duration = Duration::from_micros(200);

/// About how long it takes to answer a client and to receive its next write. No more entries are
/// expected than fit into the wait at this rate. With more clients, it is faster to serve one group
/// while the disk syncs for the other.
const TIME_PER_ENTRY: Duration = Duration::from_micros(25);

/// What the disk thread expects, based on the last syncs.
#[derive(Debug, Default)]
pub struct GroupCommitDelay {
    expected_entries: usize,
    longest_wait: Duration,
    last_sync: Duration,
}

impl GroupCommitDelay {
    /// Notes a sync: how long it took, how many entries it made durable, and how many arrived
    /// meanwhile. The clients that wrote either group of entries are expected in the next sync.
    /// Otherwise the two groups would take turns for ever.
    pub fn note_sync(&mut self, took: Duration, synced_entries: usize, queued_entries: usize) {
        // One slow sync doesn't make a slow disk.
        let wait = (took.min(self.last_sync) / SYNC_SHARE).min(MAX_WAIT);
        self.last_sync = took;

        // A client that sends one write at a time would only wait for itself.
        let is_useful = synced_entries > 1 && wait >= MIN_WAIT;
        self.longest_wait = if is_useful { wait } else { Duration::ZERO };

        let reachable = (wait.as_micros() / TIME_PER_ENTRY.as_micros()) as usize;
        self.expected_entries = (synced_entries + queued_entries).min(reachable);
    }

    /// Returns how much longer to wait, or `None` if the sync should begin. Writes that have no
    /// entries at all, such as a vote, don't wait.
    pub fn remaining_wait(&self, queued_entries: usize, waited: Duration) -> Option<Duration> {
        let are_some_missing = (1..self.expected_entries).contains(&queued_entries);
        (are_some_missing && waited < self.longest_wait).then(|| self.longest_wait - waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_sync(took_us: u64, synced_entries: usize, queued_entries: usize) -> GroupCommitDelay {
        let took = Duration::from_micros(took_us);
        let mut group_commit = GroupCommitDelay { last_sync: took, ..GroupCommitDelay::default() };
        group_commit.note_sync(took, synced_entries, queued_entries);
        group_commit
    }

    fn wait_us(
        group_commit: &GroupCommitDelay,
        queued_entries: usize,
        waited_us: u64,
    ) -> Option<u128> {
        let waited = Duration::from_micros(waited_us);
        group_commit.remaining_wait(queued_entries, waited).map(|wait| wait.as_micros())
    }

    #[test]
    fn the_wait_ends_when_all_recent_writers_have_come_or_the_time_is_up() {
        let group_commit = after_sync(2000, 5, 3);
        assert_eq!(wait_us(&group_commit, 3, 0), Some(500));
        assert_eq!(wait_us(&group_commit, 7, 400), Some(100));
        assert_eq!(wait_us(&group_commit, 8, 0), None);
        assert_eq!(wait_us(&group_commit, 7, 500), None);
        assert_eq!(wait_us(&group_commit, 7, 900), None);
    }

    #[test]
    fn there_is_no_wait_after_a_single_entry_for_a_vote_or_on_a_fast_disk() {
        assert_eq!(wait_us(&after_sync(4000, 1, 1), 1, 0), None);
        assert_eq!(wait_us(&after_sync(4000, 8, 0), 0, 0), None);
        assert_eq!(wait_us(&after_sync(300, 8, 0), 1, 0), None);
        assert_eq!(wait_us(&GroupCommitDelay::default(), 1, 0), None);
    }

    #[test]
    fn many_clients_are_waited_for_only_on_a_very_slow_disk() {
        let group_commit = after_sync(2000, 45, 5);
        assert_eq!(wait_us(&group_commit, 19, 0), Some(500));
        assert_eq!(wait_us(&group_commit, 20, 0), None);
        assert_eq!(wait_us(&after_sync(8000, 45, 5), 49, 0), Some(2000));
    }

    #[test]
    fn one_slow_sync_of_a_fast_disk_causes_no_wait() {
        let mut group_commit = after_sync(300, 8, 0);
        group_commit.note_sync(Duration::from_millis(8), 8, 0);
        assert_eq!(wait_us(&group_commit, 1, 0), None);
    }

    #[test]
    fn a_stalled_disk_causes_no_long_wait() {
        assert_eq!(wait_us(&after_sync(5_000_000, 8, 0), 1, 0), Some(MAX_WAIT.as_micros()));
    }
}
