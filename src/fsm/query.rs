//! Answers batches that only read. They don't go through the log.

use super::execution::job::Job;
use super::execution::view::View;
use super::state::Fsm;
use crate::request::shards::elsewhere;
use crate::request::{Batch, Command, Key, Reply};

impl Fsm {
    /// Answers a batch that only reads, as of log time `at_ms` or the current log time, whichever
    /// is later. A batch with a write gets an error.
    pub fn query(&self, batch: &Batch, at_ms: u64) -> Reply {
        if self.refuses(batch) { elsewhere() } else { self.view(at_ms).query(batch) }
    }

    /// Does the same, but returns a job if the calls need more than `rows`, from which it takes
    /// what they have used. The seed is for their random choices.
    pub fn try_query(
        &self,
        batch: &Batch,
        at_ms: u64,
        seed: u64,
        rows: &mut usize,
    ) -> Result<Reply, Box<Job>> {
        if self.refuses(batch) {
            return Ok(elsewhere());
        }
        self.view(at_ms).try_query(batch, seed, rows)
    }

    /// Whether a key may have had a higher version than this, even if it is absent now.
    pub(crate) fn was_stored_after(&self, key: &Key, version: u64) -> bool {
        self.store.was_stored_after(key, version)
    }

    pub(super) fn view(&self, at_ms: u64) -> View<'_> {
        debug_assert!(!self.is_applying(), "a read must not see a part of an entry");
        let now_ms = self.log_time_ms.max(at_ms);
        View {
            format: self.format,
            shows_charge: true,
            ..View::new(&self.store, now_ms, self.wall_offset_ms)
        }
    }

    /// Does what [`Self::has_deadline_by`] does, but looks up no key while none is due.
    pub(crate) fn may_see_expiry(&self, batch: &Batch, at_ms: u64) -> bool {
        let is_any_due = self.next_deadline_ms().is_some_and(|due| due <= at_ms);
        is_any_due && self.has_deadline_by(batch, at_ms)
    }

    /// Whether a key that the batch reads or counts expires after the current log time, but not
    /// after `at_ms`. A read for `at_ms` should then wait until log time has reached it, because an
    /// entry that is not applied yet may extend the expiry time.
    pub fn has_deadline_by(&self, batch: &Batch, at_ms: u64) -> bool {
        self.named_key_expires_by(batch, at_ms) || self.unnamed_key_expires_by(batch, at_ms)
    }

    /// The part of [`Self::has_deadline_by`] for the keys that guards and commands name.
    fn named_key_expires_by(&self, batch: &Batch, at_ms: u64) -> bool {
        let in_reach = |expiry_ms: u64| self.log_time_ms < expiry_ms && expiry_ms <= at_ms;
        let mut found = false;
        let mut check = |key: &Key| {
            let Some(item) = self.store.find(key) else { return };
            // After a member that has expired already, another one may expire by `at_ms`.
            let next_member_ms = || item.member_deadline_ms().max(self.log_time_ms + 1);
            found |= in_reach(item.end_ms()) || in_reach(next_member_ms());
        };

        for guard in &batch.guards {
            check(&guard.key);
        }
        for command in &batch.commands {
            command.each_key(&mut check);
        }
        found
    }

    /// The part of [`Self::has_deadline_by`] for counts, scans and the patterns of SORT.
    fn unnamed_key_expires_by(&self, batch: &Batch, at_ms: u64) -> bool {
        if at_ms <= self.log_time_ms {
            return false;
        }

        let loses_keys =
            |db| self.store.count_live(db, at_ms) < self.store.count_live(db, self.log_time_ms);
        batch.commands.iter().flat_map(Command::steps).any(|step| match step {
            Command::Call(call) => {
                call.reads_other_keys() && self.next_deadline_ms().is_some_and(|due| due <= at_ms)
            }
            _ => step.database().is_some_and(loses_keys),
        })
    }
}
