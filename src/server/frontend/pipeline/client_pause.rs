//! CLIENT PAUSE: requests that arrive at this node wait until the pause ends.

use std::time::{Duration, Instant};

use crate::protocol::node_context::Pause;
use crate::request::call::pubsub::changes_of;
use crate::request::{Category, Command, Request};

/// Maximum length of a pause.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The last pause, if any.
#[derive(Default)]
pub struct ClientPause(Option<Period>);

#[derive(Clone, Copy)]
struct Period {
    end: Instant,
    allows_reads: bool,
}

impl ClientPause {
    /// Begins a pause, or ends it if `pause` is `None`. If a pause is in force, the new one can
    /// only extend it, and only add reads to it.
    pub fn set(&mut self, pause: Option<Pause>, now: Instant) {
        let current = self.in_force(now).unwrap_or(Period { end: now, allows_reads: true });
        self.0 = pause.map(|Pause { length, writes_only }| Period {
            end: current.end.max(now + length.min(LONGEST)),
            allows_reads: current.allows_reads && writes_only,
        });
    }

    #[inline]
    fn in_force(&self, now: Instant) -> Option<Period> {
        self.0.filter(|period| now < period.end)
    }

    /// Whether a pause is in force that lets reads pass.
    pub fn holds_only_writes(&self, now: Instant) -> bool {
        self.in_force(now).is_some_and(|period| period.allows_reads)
    }

    /// The time until which a request has to wait, if it has to. Requests about nodes or
    /// subscriptions don't wait, and neither do those that only count keys, because INFO makes them.
    pub fn holds_until(&self, request: &Request, now: Instant) -> Option<Instant> {
        let Period { end, allows_reads } = self.in_force(now)?;
        let is_held = match request {
            _ if changes_of(request).is_some() => false,
            Request::Run { batch, .. } if batch.commands.iter().all(counts_keys) => false,
            Request::Run { batch, .. } if batch.commands.iter().all(manages_scripts) => {
                !allows_reads
            }
            Request::Run { batch, .. } => !allows_reads || !batch.only_reads(),
            request => matches!(request, Request::OpenSession),
        };
        is_held.then_some(end)
    }
}

fn counts_keys(command: &Command) -> bool {
    matches!(command, Command::Count { .. } | Command::CountExpiring { .. })
}

/// Whether a command is one such as SCRIPT LOAD, which is no write in Redis, although it is in the log.
fn manages_scripts(command: &Command) -> bool {
    let Command::Call(call) = command else { return false };
    let declared = call.declaration();
    declared.is_in(Category::Scripting)
        && !declared.is_in(Category::Write)
        && declared.keys.is_empty()
}
