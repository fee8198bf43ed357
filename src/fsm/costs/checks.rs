//! Checks a write against the limits on memory, work and answers, before it is proposed.

use super::forecast;
use super::growth::Growth;
use crate::fsm::entries::command::Action;
use crate::fsm::execution::answer_size;
use crate::fsm::execution::view::View;
use crate::fsm::state::Fsm;
use crate::request::{Batch, Reply};

impl Fsm {
    /// Whether a write that may add `growth_bytes` stays within the memory limit, if writes that
    /// are proposed but not applied yet add `in_flight_bytes`. A write that adds nothing is always
    /// allowed.
    pub fn fits(&self, growth_bytes: u64, in_flight_bytes: u64, limit_bytes: u64) -> bool {
        let sum = self.used_bytes().saturating_add(in_flight_bytes).saturating_add(growth_bytes);
        growth_bytes == 0 || sum <= limit_bytes
    }

    /// Estimates how many bytes an action adds to the data set if it is applied next. Reads and
    /// deletes count as 0.
    pub fn growth(&self, action: &Action) -> Growth {
        match action {
            Action::Run { batch, .. } | Action::Scripted { batch, .. } => {
                forecast::Forecast::default().cost(self, batch, forecast::Measuring::NEVER).growth
            }
            _ => Growth::exactly(action.growth_bytes()),
        }
    }

    /// Checks whether a batch may be proposed or run as a query. If not, returns the message for
    /// the client, whose request fails with `ErrorKind::Invalid`. Entries of the log are not
    /// checked again.
    pub fn check(&self, batch: &Batch) -> Result<(), String> {
        self.limits.check(batch)
    }

    /// Returns the error for a batch whose answers would exceed a limit if it were applied now.
    pub fn check_answers(&self, batch: &Batch, limit_bytes: usize) -> Result<(), Reply> {
        let view = View::new(&self.store, self.log_time_ms, self.wall_offset_ms);
        let fits = answer_size::answers_fit(batch, &view, limit_bytes);
        if fits { Ok(()) } else { Err(Reply::too_large_to_answer(limit_bytes)) }
    }
}
