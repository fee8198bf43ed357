//! The queue from the disk threads to the event loop.

use std::sync::Arc;

use parking_lot::Mutex;

use super::bell::Bell;
use crate::replica::group::{CanWait, Input};
use crate::wal::WalError;

/// An input for the group, or an error. After an error, the disk can't be relied on any more, so
/// the process has to exit at once.
pub type Report = Result<Input, WalError>;

/// The reports that no turn has taken yet. Clones share one queue.
#[derive(Clone, Default)]
pub struct Reports(Arc<Channel>);

#[derive(Default)]
struct Channel {
    queue: Mutex<ReportQueue>,
    bell: Bell,
}

#[derive(Default)]
struct ReportQueue {
    reports: Vec<Report>,
    needs_turn: bool,
    can_wait: CanWait,
}

impl Reports {
    /// Creates a queue whose urgent reports ring this bell.
    pub(crate) fn new(bell: Bell) -> Self {
        Self(Arc::new(Channel { queue: Mutex::default(), bell }))
    }

    /// Queues a report, and wakes the event loop unless the report can wait.
    pub fn send(&self, report: Report) {
        let mut queue = self.0.queue.lock();
        let can_wait = report.as_ref().is_ok_and(|input| queue.can_wait.covers(input));
        queue.reports.push(report);
        if can_wait || queue.needs_turn {
            return;
        }

        queue.needs_turn = true;
        drop(queue);
        self.0.bell.ring();
    }

    /// Takes all reports for a turn. Each further one needs another turn, until
    /// [`Reports::let_wait`] is called.
    pub fn take(&self) -> Vec<Report> {
        std::mem::take(&mut *self.0.queue.lock()).reports
    }

    /// Sets the reports that need no turn, as the last turn has named them.
    pub fn let_wait(&self, can_wait: CanWait) {
        self.0.queue.lock().can_wait = can_wait;
    }

    /// Whether a report waits that needs a turn.
    pub fn needs_turn(&self) -> bool {
        self.0.queue.lock().needs_turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::WriteSeq;

    fn durable(room_bytes: u64) -> Report {
        Ok(Input::Durable { seq: WriteSeq(1), journal_bytes: 0, written_bytes: 0, room_bytes })
    }

    #[test]
    fn a_durable_write_can_wait_only_until_the_next_turn_and_a_failing_disk_cannot() {
        let reports = Reports::default();
        for urgent in [durable(5), Err(WalError::Stopped)] {
            reports.let_wait(CanWait { own_disk: true, followers: false });
            reports.send(durable(u64::MAX));
            assert!(!reports.needs_turn());
            reports.send(urgent);
            assert!(reports.needs_turn());
            assert_eq!((reports.take().len(), reports.needs_turn()), (2, false));
        }
        reports.send(durable(u64::MAX));
        assert!(reports.needs_turn());
    }
}
