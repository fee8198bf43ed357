//! Answers batches that only read. They don't go through the log.

use super::data::item::Item;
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

    pub(super) fn view(&self, at_ms: u64) -> View<'_> {
        debug_assert!(!self.is_applying(), "a read must not see a part of an entry");
        let (now_ms, offset_ms) = (self.log_time_ms.max(at_ms), self.wall_offset_ms);
        View { format: self.format, ..View::new(&self.store, now_ms, offset_ms) }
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
        let in_reach = |deadline_ms| self.log_time_ms < deadline_ms && deadline_ms <= at_ms;
        let live = |db, now_ms| self.store.count_live(db, now_ms);
        let is_any_in_reach =
            |db| at_ms > self.log_time_ms && live(db, at_ms) < live(db, self.log_time_ms);
        let mut found = false;
        let mut see = |key: &Key| {
            // After a member that has expired already, another one may expire by `at_ms`.
            let next_ms = |item: Item| item.member_deadline_ms().max(self.log_time_ms + 1);
            found |= self
                .store
                .find(key)
                .is_some_and(|it| in_reach(it.end_ms()) || in_reach(next_ms(it)));
        };
        batch.guards.iter().for_each(|guard| see(&guard.key));
        batch.commands.iter().for_each(|command| command.each_key(&mut see));
        let mut parts = batch.commands.iter().flat_map(Command::steps);
        found
            || parts.any(|part| match part {
                Command::Call(call) => {
                    call.reads_other_keys()
                        && at_ms > self.log_time_ms
                        && self.next_deadline_ms().is_some_and(|due| due <= at_ms)
                }
                _ => part.database().is_some_and(is_any_in_reach),
            })
    }
}
