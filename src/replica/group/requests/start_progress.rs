//! Logs how far a node has got with applying a long log after its start.

use std::time::Duration;

use crate::raft::{Index, Time};
use crate::replica::group::core::Core;

/// The time between two lines.
const INTERVAL: Duration = Duration::from_secs(3);

/// See the [module](self).
#[derive(Debug)]
pub struct StartProgress {
    /// The index of the snapshot that the node started from.
    from: Index,
    /// The commit index at the start; `None` once it is applied, or if the log was short.
    until: Option<Index>,
    /// The time of the last line.
    logged_at: Option<Time>,
}

impl StartProgress {
    pub fn new(core: &Core) -> Self {
        let until = core.raft.is_replaying().then(|| core.raft.commit());
        Self { from: core.applied.index, until, logged_at: None }
    }

    pub fn log_if_due(&mut self, core: &Core, now: Time) {
        let Some(until) = self.until else { return };
        let name = &core.config.name;
        let total = until.0 - self.from.0;
        if core.applied.index >= until {
            self.until = None;
            return log::info!("{name} has applied the {total} entries of its log");
        }

        if core.fault.is_none() && self.logged_at.is_none_or(|at| now.since(at) >= INTERVAL) {
            self.logged_at = Some(now);
            let done = core.applied.index.0 - self.from.0;
            log::info!("{name} is applying its log: {done} of {total} entries");
        }
    }
}
