//! Rebuilds the state before an index or a time. It gives exactly that state, or an error.

use std::ops::ControlFlow;

use super::changes::{LoggedWrite, changes_of};
use super::{History, Replay, Snapshot, explain, is_bundle, proposal_of};
use crate::fsm::Action;
use crate::raft::{Entry, EntryId, Index, Payload};
use crate::replica::storage::restore;
use crate::wal::past::Stretch;
use crate::wal::{DiskFile, WalError};

/// The free memory is checked again whenever the state has grown by this much.
const CHECK_EVERY_BYTES: u64 = 8 << 20;

/// A place in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The entry with this index.
    Index(u64),
    /// The first entry with this time or a later one, in milliseconds since 1970.
    WallMs(u64),
    /// A write in the entry of a bundle, other than the first.
    Write {
        /// The index of the entry.
        index: u64,
        /// The number of the write, counted from 1.
        number: usize,
    },
}

/// Why an earlier state can't be given.
#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    /// No base leads to that state.
    #[error("the directory doesn't reach the state at that point")]
    OutOfReach,
    /// The log ends with this index, before that point.
    #[error(
        "the log here ends with entry {0}, before that point: ask a node that has more, or take all \
         of this one with --before {next}",
        next = .0.next()
    )]
    BeyondEnd(Index),
    /// The entry with this index is no bundle, or has fewer writes.
    #[error(
        "entry {0} has no such separate write: use a position as `cached history` shows it, or \
         --before {0}"
    )]
    NoSuchWrite(Index),
    /// The state needs entries beyond this stored commit index.
    #[error(
        "the entries after {0} aren't marked as committed here, although they may be acknowledged \
         writes: add --uncommitted to take them, or try again after a later write"
    )]
    Uncommitted(Index),
    /// This many more bytes of memory are needed, and aren't free.
    #[error(
        "there isn't enough free memory for the data, which needs at least {} MiB more, and a node \
         beside this command could be killed: copy the directory to a machine with more memory",
        .0.div_ceil(1 << 20)
    )]
    NoMemory(u64),
    /// A needed file can't be read.
    #[error("{0}: use the directory of another node")]
    Unreadable(String),
}

impl From<WalError> for RewindError {
    fn from(error: WalError) -> Self {
        Self::Unreadable(explain(&error))
    }
}

/// A state that the log leads to.
pub(crate) struct Target {
    before: Moment,
    /// The index of its last whole entry.
    pub last: Index,
    /// The writes of the next entry that it has too, as an entry of their own.
    part: Option<Entry>,
    stretch: Stretch,
}

impl<F: DiskFile> History<F> {
    /// Returns the state before a moment. `has_memory` says whether this many more bytes are free.
    pub fn rewind(
        self,
        before: Moment,
        takes_uncommitted: bool,
        has_memory: impl FnMut(u64) -> bool,
    ) -> Result<Replay, RewindError> {
        let target = self.locate(before, takes_uncommitted)?;
        self.rebuild(&target, has_memory, |_, _| {})
    }

    /// Finds the state before a moment, without applying any entry.
    pub(crate) fn locate(
        &self,
        before: Moment,
        takes_uncommitted: bool,
    ) -> Result<Target, RewindError> {
        let last = self.index_before(before)?;
        let stretch = self.stretch_with(last)?;
        let part = match before {
            Moment::Write { number, .. } => Some(self.writes_before(last.next(), number)?),
            _ => None,
        };

        let needed = part.as_ref().map_or(last, |part| part.id.index);
        if needed > stretch.last {
            return Err(RewindError::OutOfReach);
        }
        if needed > stretch.commit && !takes_uncommitted {
            return Err(RewindError::Uncommitted(stretch.commit));
        }
        Ok(Target { before, last, part, stretch })
    }

    /// Returns the entry of a bundle without the write with this number, and without all later ones.
    fn writes_before(&self, index: Index, number: usize) -> Result<Entry, RewindError> {
        let no_such_write = || RewindError::NoSuchWrite(index);
        let entry = self.entry_at(index)?.filter(is_bundle).ok_or_else(no_such_write)?;
        let id = entry.id;
        let mut proposal = proposal_of(entry).ok_or_else(no_such_write)?;

        match &mut proposal.action {
            Action::Run { batch, .. } if (2..=batch.commands.len()).contains(&number) => {
                batch.commands.truncate(number - 1);
            }
            _ => return Err(no_such_write()),
        }
        Ok(Entry { id, payload: Payload::Command(proposal.encode()) })
    }

    fn entry_at(&self, index: Index) -> Result<Option<Entry>, RewindError> {
        let has_entry = |stretch: &&Stretch| (stretch.first()..=stretch.last).contains(&index);
        let Some(stretch) = self.log.stretches.iter().rfind(has_entry) else { return Ok(None) };
        Ok(self.log.walk(stretch, index, ControlFlow::Break)?)
    }

    /// The writes that follow a state, and that a rewind can only leave out together. There are none
    /// if the log lacks their entry.
    pub(crate) fn writes_after(&self, target: &Target) -> Result<Vec<LoggedWrite>, RewindError> {
        let Some(entry) = self.entry_at(target.last.next())? else { return Ok(Vec::new()) };
        let is_bundle = is_bundle(&entry);
        let writes =
            proposal_of(entry).map_or_else(Vec::new, |proposal| changes_of(&proposal.action));

        Ok(match target.before {
            Moment::Write { number, .. } => writes.into_iter().skip(number - 1).take(1).collect(),
            _ if is_bundle => writes.into_iter().take(1).collect(),
            _ => writes,
        })
    }

    /// Returns a state. Before each entry, `on_progress` gets the number of entries that are applied,
    /// and the total number of entries that the state needs after its base.
    pub(crate) fn rebuild(
        mut self,
        target: &Target,
        mut has_memory: impl FnMut(u64) -> bool,
        on_progress: impl FnMut(u64, u64),
    ) -> Result<Replay, RewindError> {
        let Target { before, last, ref part, ref stretch } = *target;
        let mut replay = self.load_base(stretch, last, &mut has_memory)?;
        self.apply_until(stretch, last, &mut replay, &mut has_memory, on_progress)?;
        if let Some(part) = part {
            replay.apply(part.clone()).map_err(RewindError::Unreadable)?;
        }

        // The first entry after a gap may be much later than that time, and so may its base. A
        // state without any time is from before the cluster's first write.
        if matches!(before, Moment::WallMs(ms) if !(1..ms).contains(&replay.fsm.written_ms())) {
            return Err(RewindError::OutOfReach);
        }
        Ok(replay)
    }

    /// The index of the last entry before a moment.
    fn index_before(&self, moment: Moment) -> Result<Index, RewindError> {
        let end = self.log.stretches.last().map_or(Index(0), |stretch| stretch.last);
        let first_left_out = match moment {
            Moment::Index(index) => Some(Index(index)).filter(|&index| index <= end.next()),
            Moment::Write { index, .. } => Some(Index(index)).filter(|&index| index <= end),
            Moment::WallMs(ms) => self.walk(|entry| {
                if entry.wall_ms >= ms {
                    ControlFlow::Break(entry.index)
                } else {
                    ControlFlow::Continue(())
                }
            })?,
        };

        match first_left_out {
            None => Err(RewindError::BeyondEnd(end)),
            // Before its first entry, a cluster has no members, and so no state.
            Some(Index(0 | 1)) => Err(RewindError::OutOfReach),
            Some(index) => Ok(index.prev()),
        }
    }

    fn stretch_with(&self, index: Index) -> Result<Stretch, RewindError> {
        let has_base = |stretch: &Stretch| {
            stretch.continues(EntryId::ZERO)
                || self.snapshots_of(stretch).any(|snapshot| snapshot.last.index <= index)
        };
        let mut stretches = self.log.stretches.iter();
        let found = stretches.rfind(|stretch| index <= stretch.last && has_base(stretch));
        found.cloned().ok_or(RewindError::OutOfReach)
    }

    /// Loads the newest intact base of a stretch that is not after the index `last`.
    fn load_base(
        &mut self,
        stretch: &Stretch,
        last: Index,
        has_memory: &mut impl FnMut(u64) -> bool,
    ) -> Result<Replay, RewindError> {
        let fits = |snapshot: &&mut Snapshot<F>| {
            snapshot.last.index <= last && stretch.continues(snapshot.last)
        };
        let mut failure = RewindError::OutOfReach;
        for Snapshot { head, reader, .. } in self.snapshots.iter_mut().rev().filter(fits) {
            // A node occupies about a quarter more than its data set counts.
            let needed_bytes = head.memory_bytes().saturating_add(head.memory_bytes() / 4);
            if !has_memory(needed_bytes) {
                return Err(RewindError::NoMemory(needed_bytes));
            }

            match restore(reader) {
                Ok(fsm) => return Ok(Replay::new(Some((reader.meta().clone(), fsm)))),
                // An older base leads to the same state.
                Err(error) => failure = error.into(),
            }
        }

        if stretch.continues(EntryId::ZERO) { Ok(Replay::new(None)) } else { Err(failure) }
    }

    /// Applies the entries up to `last`. As the state grows, `has_memory` is asked for further
    /// bytes. `on_progress` gets the number of applied entries and their total.
    fn apply_until(
        &self,
        stretch: &Stretch,
        last: Index,
        replay: &mut Replay,
        has_memory: &mut impl FnMut(u64) -> bool,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<(), RewindError> {
        let base = Index(replay.fsm.applied());
        if base == last {
            return Ok(());
        }

        let mut next_check_bytes = 0;
        let ended = self.log.walk(stretch, base.next(), |entry| {
            on_progress(replay.fsm.applied() - base.0, last.0 - base.0);
            if replay.fsm.memory_bytes() >= next_check_bytes {
                next_check_bytes = replay.fsm.memory_bytes() + CHECK_EVERY_BYTES;
                // This is the growth until the next check, and as much again as a margin.
                let needed_bytes = 2 * CHECK_EVERY_BYTES;
                if !has_memory(needed_bytes) {
                    return ControlFlow::Break(Err(RewindError::NoMemory(needed_bytes)));
                }
            }

            let index = entry.id.index;
            match replay.apply(entry) {
                Ok(()) if index < last => ControlFlow::Continue(()),
                result => ControlFlow::Break(result.map_err(RewindError::Unreadable)),
            }
        })?;
        ended.unwrap_or(Err(RewindError::OutOfReach))
    }
}
