//! The work of the disk thread: it makes queued writes durable together, and reports that.
//!
//! The caller hands over all queued jobs with [`JournalWorker::accept_job`], and then calls
//! [`JournalWorker::flush`]. If no job comes within [`JournalWorker::idle_timeout`], it calls
//! [`JournalWorker::do_idle_work`] and then `flush`.
//!
//! A full disk is not an error: the writes stay queued, and jobs that free space are still done.
//! The newest term and vote are written ahead of the queue, so that no election waits for space.
//! After any error that is returned, the disk can't be trusted, and the process has to exit.

use std::time::Duration;

use crate::raft::{DiskWrite, Entry, EntryId, Fetch, HardState, Index};
use crate::replica::group::{DiskUsage, Input};
use crate::wal::{Disk, Result, SECTOR_BYTES, Wal, WalError};

/// How long the queue must be empty before idle work begins.
const IDLE_DELAY: Duration = Duration::from_millis(20);

/// How long to wait before a full disk is tried again, at first.
const FULL_RETRY: Duration = Duration::from_millis(200);

/// The longest time between two tries on a full disk.
const MAX_FULL_RETRY: Duration = Duration::from_secs(5);

/// The size of one part of the next segment. Under steady load there is no idle time to prepare it.
/// So one part is prepared whenever half as many bytes were written, and the next segment is ready
/// when the current one is half full.
const PIECE_BYTES: usize = 1 << 20;

/// The disk's usage is reported after a quarter of a segment was written, or after this many bytes.
const MAX_UNMEASURED_BYTES: u64 = 4 << 20;

/// Segments shrink so that the free space and the node's files have room for this many of them. A node
/// keeps a few segments free, which must not be most of a disk that other programs have nearly filled.
const LEAST_SEGMENTS: u64 = 32;

/// They don't shrink below this size.
const SMALLEST_SEGMENT_BYTES: u64 = 256 << 10;

/// A job for the journal.
pub enum JournalJob {
    /// Make a write durable, after all earlier ones.
    Write(DiskWrite),
    /// Leave the entries after this index out of the writes that still wait.
    Withdraw(Index),
    /// Read entries back from the disk.
    Fetch(Fetch),
    /// This node has written a snapshot file that ends with this entry. List it in the journal, and
    /// delete what it makes unnecessary.
    SnapshotTaken(EntryId),
    /// Keep all entries behind this index, even if a snapshot covers them. `None` ends that.
    Pin(Option<Index>),
    /// The file of the snapshot that ends with this entry is intact. If that is the newest one, delete
    /// the older snapshot and the log before this one.
    GiveUpPreviousSnapshot(EntryId),
    /// Take no disk space in advance, because a snapshot needs it. `false` ends that.
    SpareDisk(bool),
    /// Report the usage of the disk, once the file system shows all changes so far.
    Measure,
}

/// The journal, and the jobs that are not done yet.
pub struct JournalWorker<D: Disk> {
    wal: Wal<D>,
    /// Writes that are not durable yet. They only stay here from one turn to the next while the
    /// disk is full.
    writes: Vec<DiskWrite>,
    /// Whether the journal had no room for the first of these writes at the last attempt.
    is_refused: bool,
    /// The last entry of a new snapshot of this node that the journal doesn't list yet.
    unrecorded_snapshot: Option<EntryId>,
    /// The snapshot of a [`JournalJob::GiveUpPreviousSnapshot`] that isn't done yet.
    checked_snapshot: Option<EntryId>,
    /// The journal's [written bytes](Wal::written_bytes) from which on its usage is reported again.
    usage_due_at_bytes: u64,
    /// How long to wait before a full disk is tried again.
    full_retry: Duration,
    /// The free space that was last reported to the group.
    reported_room_bytes: u64,
    idle_work: IdleWork,
    written_bytes: usize,
}

/// The state of the work that can wait until the journal is idle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdleWork {
    /// It is not time for it, because something was written a moment ago.
    NotDue,
    /// There is more to do.
    Pending,
    /// Everything is done.
    Done,
}

impl<D: Disk> JournalWorker<D> {
    /// Creates a worker without jobs.
    pub fn new(wal: Wal<D>) -> Self {
        Self {
            wal,
            writes: Vec::new(),
            is_refused: false,
            unrecorded_snapshot: None,
            checked_snapshot: None,
            usage_due_at_bytes: 0,
            full_retry: FULL_RETRY,
            reported_room_bytes: u64::MAX,
            idle_work: IdleWork::NotDue,
            written_bytes: 0,
        }
    }

    /// The journal.
    pub fn wal(&self) -> &Wal<D> {
        &self.wal
    }

    /// Reports the size of the log and the free space. The group needs both when it starts;
    /// later, the worker reports changes by itself.
    pub fn report_space(&mut self, report: &mut impl FnMut(Input)) {
        // The usage comes first, because the other report lets the next snapshot begin.
        self.report_usage(report);

        let (journal_bytes, room_bytes) = self.next_report();
        let written_bytes = self.wal.written_bytes();
        report(Input::JournalChanged { journal_bytes, written_bytes, room_bytes });
    }

    /// Reports what the node occupies on its disk, and what is free. The worker does that after its
    /// own changes. The caller repeats it regularly, because other programs change the disk too.
    pub fn report_usage(&mut self, report: &mut impl FnMut(Input)) {
        // The snapshot thread may change these files meanwhile. No byte must count as free twice.
        let earlier_unlisted_bytes = self.wal.unlisted_snapshot_bytes();
        let free_bytes = self.wal.disk().free_bytes();
        let unlisted_bytes = match earlier_unlisted_bytes {
            0 => 0,
            bytes => bytes.min(self.wal.unlisted_snapshot_bytes()),
        };
        let history_bytes = self.wal.disk().archived_bytes();
        let journal_bytes = self.wal.occupied_bytes();

        let own_bytes = unlisted_bytes + history_bytes + journal_bytes;
        let share_bytes = free_bytes.unwrap_or(u64::MAX).saturating_add(own_bytes) / LEAST_SEGMENTS;
        let largest_bytes = 1 << share_bytes.max(SMALLEST_SEGMENT_BYTES).ilog2();
        let segment_bytes = self.wal.config().segment_bytes.min(largest_bytes);
        self.wal.limit_segments(segment_bytes);

        let interval_bytes = (segment_bytes / 4).min(MAX_UNMEASURED_BYTES);
        self.usage_due_at_bytes = self.wal.written_bytes() + interval_bytes;
        report(Input::DiskUsage(Box::new(DiskUsage {
            free_bytes,
            volume_bytes: self.wal.disk().volume_bytes(),
            unlisted_bytes,
            history_bytes,
            journal_bytes,
            unused_bytes: self.wal.unused_bytes(),
            written_bytes: self.wal.written_bytes(),
            pinned_bytes: self.wal.pinned_bytes(),
            previous_snapshot_bytes: self.wal.previous_snapshot_bytes(),
            segment_bytes,
            newest_snapshot: self.wal.kept_snapshots().newest,
        })));
    }

    /// Lets the next flush report the usage.
    fn note_usage_changed(&mut self) {
        self.usage_due_at_bytes = 0;
    }

    /// Accepts a queued job. A write is not durable before [`JournalWorker::flush`].
    pub fn accept_job(&mut self, job: JournalJob, report: &mut impl FnMut(Input)) -> Result<()> {
        match job {
            JournalJob::Write(write) => {
                let bytes: usize = write.entries.iter().map(Entry::size).sum();
                self.written_bytes += SECTOR_BYTES + bytes;
                if write.base.is_some() {
                    self.note_usage_changed();
                }
                self.writes.push(write);
                self.idle_work = IdleWork::NotDue;
            }
            JournalJob::Withdraw(after) => {
                for write in &mut self.writes {
                    write.entries.retain(|entry| entry.id.index <= after);
                }
            }
            JournalJob::Fetch(fetch) => self.fetch(fetch, report)?,
            JournalJob::SnapshotTaken(last) => self.unrecorded_snapshot = Some(last),
            JournalJob::Pin(Some(after)) => self.wal.pin(after),
            JournalJob::Pin(None) => {
                self.wal.unpin()?;
                self.note_usage_changed();
            }
            JournalJob::GiveUpPreviousSnapshot(checked) => self.checked_snapshot = Some(checked),
            JournalJob::SpareDisk(is_sparing) => {
                self.wal.spare_disk(is_sparing);
                self.idle_work = IdleWork::NotDue;
                self.full_retry = FULL_RETRY;
            }
            JournalJob::Measure => {
                self.wal.disk().begin_to_settle_free_bytes();
                self.note_usage_changed();
            }
        }
        Ok(())
    }

    /// Whether there are writes that are not durable yet.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The number of entries in these writes.
    pub fn queued_entries(&self) -> usize {
        self.writes.iter().map(|write| write.entries.len()).sum()
    }

    /// Makes the accepted writes durable, lists a new snapshot in the journal, and deletes what isn't
    /// needed. Reports the free space if it has changed.
    pub fn flush(&mut self, report: &mut impl FnMut(Input)) -> Result<()> {
        self.write_queued(report)?;
        self.wal.compact_if_due()?;
        self.record_snapshot(report)?;
        self.give_up_previous_snapshot()?;

        if self.room_bytes() != self.reported_room_bytes {
            self.report_space(report);
        } else if self.wal.written_bytes() >= self.usage_due_at_bytes {
            self.report_usage(report);
        }
        Ok(())
    }

    /// Does one step of the idle work. Call [`JournalWorker::flush`] afterwards.
    pub fn do_idle_work(&mut self) -> Result<()> {
        let has_more = self.wal.do_idle_work()?;
        self.idle_work = if has_more { IdleWork::Pending } else { IdleWork::Done };

        if self.wal.has_room() {
            self.full_retry = FULL_RETRY;
        } else if !has_more {
            // Each try takes the little space that is left for a moment, so it is made less and
            // less often.
            self.full_retry = (self.full_retry * 2).min(MAX_FULL_RETRY);
            self.note_usage_changed();
        }
        Ok(())
    }

    /// How long to wait for a job before [`JournalWorker::do_idle_work`] is called. `None` means
    /// without limit, and zero means not at all if the queue is empty. If the disk [is
    /// full](Self::is_full), the time counts from the previous call of `do_idle_work`, even if jobs
    /// come in between.
    pub fn idle_timeout(&self) -> Option<Duration> {
        let is_stuck = !self.writes.is_empty()
            || self.unrecorded_snapshot.is_some()
            || self.checked_snapshot.is_some();
        if is_stuck {
            return Some(self.full_retry);
        }

        match self.idle_work {
            // The next segment is prepared in many steps, without a pause between them.
            IdleWork::Pending => Some(Duration::ZERO),
            _ if self.is_full() => Some(self.full_retry),
            IdleWork::NotDue => Some(IDLE_DELAY),
            IdleWork::Done => None,
        }
    }

    /// Whether the disk was full when that was last tried.
    pub fn is_full(&self) -> bool {
        !self.wal.has_room()
    }

    /// Syncs the watermark before the process exits. Writes that don't fit on a full disk are dropped,
    /// because they were never acknowledged.
    pub fn close(&mut self) -> Result<()> {
        self.wal.do_idle_work().map(|_| ())
    }

    fn write_queued(&mut self, report: &mut impl FnMut(Input)) -> Result<()> {
        self.is_refused = false;
        while !self.writes.is_empty() {
            let writable = self.mark_identity();
            let synced = writable.and_then(|count| self.wal.write_and_sync(&self.writes[..count]));
            match synced {
                Ok(seq) => {
                    self.writes.retain(|write| write.seq > seq);
                    let (journal_bytes, room_bytes) = self.next_report();
                    let written_bytes = self.wal.written_bytes();
                    report(Input::Durable { seq, journal_bytes, written_bytes, room_bytes });
                }
                Err(WalError::Full { file }) => {
                    log::error!(
                        "{file}: the disk is full, so writes have to wait; free some disk space"
                    );
                    self.is_refused = true;
                    return self.write_vote_ahead(report);
                }
                Err(error) => return Err(error),
            }
        }

        self.prepare_next_segment()
    }

    /// Makes the newest term and vote durable, although the entries before them wait for space.
    ///
    /// Raft can't withdraw an entry that is committed, and this node's vote may be needed to elect a
    /// leader that has it. The order is safe, because the waiting entries were never acknowledged:
    /// after a crash, the node is one that has voted and never received them.
    fn write_vote_ahead(&mut self, report: &mut impl FnMut(Input)) -> Result<()> {
        let Some(newest) = self.writes.last() else { return Ok(()) };
        let seq = newest.seq;
        let HardState { term, vote, .. } = newest.hard_state;
        match self.wal.save_vote(term, vote) {
            Ok(true) => {}
            Ok(false) | Err(WalError::Full { .. }) => return Ok(()),
            Err(error) => return Err(error),
        }
        report(Input::VoteDurable(seq));

        // Each batch ends with a hard state, so an earlier write would take the vote back.
        for write in &mut self.writes {
            write.hard_state = HardState { term, vote, ..write.hard_state };
        }
        Ok(())
    }

    /// Marks the identity if a queued entry raises the cluster format. Without this, an older
    /// version would take the entry for damage. Returns the number of writes that may be stored:
    /// all of them or, if the mark doesn't fit on the disk, those before that entry.
    fn mark_identity(&mut self) -> Result<usize> {
        for (earlier, write) in self.writes.iter().enumerate() {
            let format = write.entries.iter().filter_map(|entry| entry.payload.format()).max();
            if let Some(format) = format {
                match self.wal.mark_identity(format) {
                    Err(WalError::Full { .. }) if earlier > 0 => return Ok(earlier),
                    other => other?,
                }
            }
        }
        Ok(self.writes.len())
    }

    /// Lists a new snapshot in the journal, which lets old segments be deleted. On a full disk,
    /// this needs little space and frees a lot.
    fn record_snapshot(&mut self, report: &mut impl FnMut(Input)) -> Result<()> {
        let Some(last) = self.unrecorded_snapshot else { return Ok(()) };
        match self.wal.snapshot_taken(last) {
            // Entries up to the snapshot's last one still wait to be written.
            Err(WalError::SnapshotRejected { .. }) if last.index > self.wal.last().index => {
                return Ok(());
            }
            // A newer snapshot was installed in the meantime.
            Ok(()) | Err(WalError::SnapshotRejected { .. }) => self.unrecorded_snapshot = None,
            Err(WalError::Full { .. }) => return Ok(()),
            Err(error) => return Err(error),
        }
        self.report_space(report);
        Ok(())
    }

    /// Does a [`JournalJob::GiveUpPreviousSnapshot`], unless the disk has no room even for its record.
    fn give_up_previous_snapshot(&mut self) -> Result<()> {
        let Some(checked) = self.checked_snapshot else { return Ok(()) };
        match self.wal.give_up_previous_snapshot(checked) {
            Err(WalError::Full { .. }) => return Ok(()),
            other => other?,
        }

        self.checked_snapshot = None;
        self.full_retry = FULL_RETRY;
        self.note_usage_changed();
        Ok(())
    }

    /// The size of the log and the free space, for the next report to the group.
    fn next_report(&mut self) -> (u64, u64) {
        self.reported_room_bytes = self.room_bytes();
        (self.wal.log_bytes(), self.reported_room_bytes)
    }

    /// The bytes of commands that could be stored now. There are none behind a refused write. Raft
    /// counts neither headers nor padding, so it might otherwise wait for a command that seems to
    /// fit, and never withdraw it.
    fn room_bytes(&self) -> u64 {
        if self.is_refused { 0 } else { self.wal.room_bytes() }
    }

    /// Prepares as many parts of the next segment as the written bytes call for.
    fn prepare_next_segment(&mut self) -> Result<()> {
        while self.written_bytes >= PIECE_BYTES / 2 {
            self.written_bytes -= PIECE_BYTES / 2;
            match self.wal.prepare_next() {
                Ok(true) => {}
                Ok(false) | Err(WalError::Full { .. }) => self.written_bytes = 0,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn fetch(&self, fetch: Fetch, report: &mut impl FnMut(Input)) -> Result<()> {
        let Fetch { from, to, limit_bytes, .. } = fetch;
        let prev = self.wal.id_at(from.prev());
        let entries = self.wal.read_entries(from, to, limit_bytes);
        let read = match (prev, entries) {
            (Some(prev), Ok(entries)) => Some((prev, entries)),
            (None, _) | (_, Err(WalError::Compacted { .. })) => None,
            (_, Err(error)) => return Err(error),
        };
        report(Input::Fetched { fetch, read });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::faulty_disk::{Crash, FaultyDisk};
    use crate::raft::{ClusterId, NodeId, Payload, Recovered, Term, WriteSeq};
    use crate::util::format::Format;
    use crate::wal::{Config, Identity};

    fn config(create: bool) -> Config {
        let sizes = Config::new(NodeId(1), ClusterId(1));
        Config { create, segment_bytes: 64 << 10, reserve_bytes: 16 << 10, ..sizes }
    }

    fn worker(disk: &FaultyDisk) -> JournalWorker<FaultyDisk> {
        JournalWorker::new(Wal::open(disk.clone(), config(true)).unwrap().0)
    }

    /// A write with one entry. Both have this number.
    fn write(number: u64) -> JournalJob {
        let payload = Payload::Command(Bytes::from(vec![7; 3000]));
        let entries = vec![Entry { id: EntryId::new(1, number), payload }];
        let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
        JournalJob::Write(DiskWrite { seq: WriteSeq(number), hard_state, base: None, entries })
    }

    /// Collects what `act` reports, as a number and the free space. The number is that of the
    /// durable write, or 0 for `Input::JournalChanged`.
    fn reported(act: impl FnOnce(&mut dyn FnMut(Input))) -> Vec<(u64, u64)> {
        let mut reported = Vec::new();
        act(&mut |input| match input {
            Input::Durable { seq, room_bytes, .. } => reported.push((seq.0, room_bytes)),
            Input::JournalChanged { room_bytes, .. } => reported.push((0, room_bytes)),
            Input::DiskUsage(_) => {}
            other => panic!("{other:?}"),
        });
        reported
    }

    fn after_a_power_cut(disk: &FaultyDisk) -> Recovered {
        Wal::open(disk.crash(Crash::Lost), config(false)).unwrap().1
    }

    #[test]
    fn queued_writes_become_durable_together_before_that_is_reported() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        assert_eq!(reported(|mut report| worker.report_space(&mut report)), [(0, u64::MAX)]);

        let before = disk.operations();
        let taken = reported(|mut report| {
            for number in 1..=3 {
                worker.accept_job(write(number), &mut report).unwrap();
            }
        });
        assert_eq!((taken, disk.operations()), (vec![], before));

        let settled = reported(|mut report| worker.flush(&mut report).unwrap());
        assert_eq!(settled, [(3, u64::MAX)]);
        assert_eq!(after_a_power_cut(&disk).entries.len(), 3);
    }

    #[test]
    fn idle_work_begins_after_a_pause_and_goes_on_until_it_is_done() {
        let mut worker = worker(&FaultyDisk::default());
        assert_eq!(worker.idle_timeout(), Some(IDLE_DELAY));
        worker.do_idle_work().unwrap();
        while worker.idle_timeout().is_some() {
            assert_eq!(worker.idle_timeout(), Some(Duration::ZERO));
            worker.do_idle_work().unwrap();
        }

        worker.accept_job(write(1), &mut |_| ()).unwrap();
        worker.flush(&mut |_| ()).unwrap();
        assert_eq!(worker.idle_timeout(), Some(IDLE_DELAY));
    }

    /// If each try took only one of the many steps, it would take minutes until the node accepts
    /// writes again.
    #[test]
    fn free_space_is_used_without_a_pause() {
        let disk = FaultyDisk::default();
        let config = Config { segment_bytes: 4 << 20, ..config(true) };
        let mut worker = JournalWorker::new(Wal::open(disk.clone(), config).unwrap().0);
        disk.set_capacity(Some(disk.used_bytes()));
        for _ in 0..3 {
            worker.do_idle_work().unwrap();
            assert!(worker.is_full() && worker.idle_timeout() >= Some(FULL_RETRY));
        }

        disk.set_capacity(None);
        worker.do_idle_work().unwrap();
        let mut steps = 1;
        while worker.is_full() {
            assert_eq!(worker.idle_timeout(), Some(Duration::ZERO));
            worker.do_idle_work().unwrap();
            steps += 1;
        }
        assert_eq!((steps, worker.full_retry), (4, FULL_RETRY));
    }

    #[test]
    fn writes_that_do_not_fit_wait_and_a_full_disk_is_tried_less_and_less_often() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        disk.set_capacity(Some(disk.used_bytes()));

        let mut last = 0;
        let mut room = u64::MAX;
        loop {
            worker.accept_job(write(last + 1), &mut |_| ()).unwrap();
            let settled = reported(|mut report| worker.flush(&mut report).unwrap());
            let [(durable, told)] = settled[..] else {
                // The refusal changes nothing, because no room was left.
                assert_eq!((settled, room), (vec![], 0));
                break;
            };
            assert!(durable == last + 1 && told <= room);
            last = durable;
            room = told;
        }
        assert!(room < u64::MAX, "the full disk was reported before writes failed");

        let mut idle_timeout = FULL_RETRY;
        while idle_timeout < MAX_FULL_RETRY {
            assert_eq!(worker.idle_timeout(), Some(idle_timeout));
            worker.do_idle_work().unwrap();
            assert_eq!(reported(|mut report| worker.flush(&mut report).unwrap()), []);
            idle_timeout = (idle_timeout * 2).min(MAX_FULL_RETRY);
        }
        assert_eq!(worker.idle_timeout(), Some(MAX_FULL_RETRY));

        disk.set_capacity(None);
        worker.do_idle_work().unwrap();
        let settled = reported(|mut report| worker.flush(&mut report).unwrap());
        assert_eq!(settled, [(last + 1, u64::MAX)]);
        assert_eq!(after_a_power_cut(&disk).entries.len() as u64, last + 1);
    }

    #[test]
    fn an_entry_that_is_withdrawn_from_a_full_disk_holds_up_nothing_wherever_the_log_ends() {
        for entries in 0..25 {
            let disk = FaultyDisk::default();
            let mut worker = worker(&disk);
            let mut run = |job| {
                worker.accept_job(job, &mut |_| ()).unwrap();
                worker.flush(&mut |_| ()).unwrap();
            };
            for number in 1..=entries {
                run(write(number));
            }

            let JournalJob::Write(mut large) = write(entries + 1) else { unreachable!() };
            large.entries[0].payload = Payload::Command(Bytes::from(vec![7; 1 << 20]));
            let seq = WriteSeq(entries + 2);
            let hard_state = HardState { term: Term(2), ..large.hard_state };
            let vote = DiskWrite { seq, hard_state, base: None, entries: Vec::new() };
            let withdraw = JournalJob::Withdraw(Index(entries));

            for job in [JournalJob::Write(large), JournalJob::Write(vote), withdraw] {
                // Another program takes whatever space becomes free.
                disk.set_capacity(Some(disk.used_bytes()));
                run(job);
            }

            let found = after_a_power_cut(&disk);
            assert_eq!((found.hard_state.term, found.entries.len() as u64), (Term(2), entries));
        }
    }

    /// A write with one entry of this size, in term 1.
    fn command(number: u64, bytes: usize) -> DiskWrite {
        let JournalJob::Write(mut write) = write(number) else { unreachable!() };
        write.entries[0].payload = Payload::Command(Bytes::from(vec![7; bytes]));
        write
    }

    /// A write without entries.
    fn vote(seq: u64, term: u64, vote: Option<u128>) -> DiskWrite {
        let hard_state = HardState { term: Term(term), vote: vote.map(NodeId), commit: Index(0) };
        DiskWrite { seq: WriteSeq(seq), hard_state, base: None, entries: Vec::new() }
    }

    /// Queues the writes together, and returns the reports of the flush.
    fn flush(worker: &mut JournalWorker<FaultyDisk>, writes: Vec<DiskWrite>) -> Vec<Input> {
        let mut reports = Vec::new();
        for write in writes {
            worker.accept_job(JournalJob::Write(write), &mut |_| ()).unwrap();
        }
        worker.flush(&mut |input| reports.push(input)).unwrap();
        reports.retain(|input| !matches!(input, Input::DiskUsage(_)));
        reports
    }

    #[test]
    fn commands_in_flight_leave_the_reserve_for_an_election_after_a_restart() {
        for bytes in (3000..60_000).step_by(1500) {
            let disk = FaultyDisk::default();
            let mut worker = worker(&disk);
            disk.set_capacity(Some(disk.used_bytes()));
            flush(&mut worker, (1..=20).map(|number| command(number, bytes)).collect());
            assert!(worker.has_writes(), "{bytes} bytes: not all commands fit");

            let disk = disk.crash(Crash::Lost);
            disk.set_capacity(Some(disk.used_bytes()));
            let (mut wal, found) = Wal::open(disk, config(false)).unwrap();
            let id = EntryId::new(2, found.entries.len() as u64 + 1);
            let entries = vec![Entry { id, payload: Payload::Noop }];
            for write in [vote(1, 2, Some(1)), DiskWrite { entries, ..vote(2, 2, Some(1)) }] {
                assert!(wal.write_and_sync(&[write]).is_ok(), "{bytes} bytes");
            }
        }
    }

    /// The start deletes the prepared segment, and another program takes a part of its space.
    #[test]
    fn a_reserve_that_commands_used_while_the_next_segment_was_ready_is_restored() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        for number in 1..=13 {
            flush(&mut worker, vec![command(number, 3000)]);
        }
        assert_eq!(worker.wal.disk_bytes(), 64 << 10, "the commands have filled one segment");
        drop(worker);

        disk.set_capacity(Some(disk.used_bytes() - 8000));
        let mut wal = Wal::open(disk.clone(), config(false)).unwrap().0;
        wal.write_and_sync(&[vote(1, 2, Some(1))]).unwrap();
        assert!(!wal.has_room());
        assert_eq!(after_a_power_cut(&disk).hard_state.term, Term(2));
    }

    /// Raft would otherwise keep the command, because its entry alone is smaller than the room.
    #[test]
    fn no_room_is_reported_for_as_long_as_a_command_is_refused() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        flush(&mut worker, vec![command(1, 100)]);
        disk.set_capacity(Some(disk.used_bytes()));
        worker.do_idle_work().unwrap();
        let room_bytes = worker.wal.room_bytes();

        let large = command(2, room_bytes as usize - 50);
        assert!(large.entries[0].size() as u64 <= room_bytes);
        worker.accept_job(JournalJob::Write(large), &mut |_| ()).unwrap();
        assert_eq!(reported(|mut report| worker.flush(&mut report).unwrap()), [(0, 0)]);

        worker.accept_job(JournalJob::Withdraw(Index(1)), &mut |_| ()).unwrap();
        let settled = reported(|mut report| worker.flush(&mut report).unwrap());
        assert_eq!(settled, [(2, room_bytes - SECTOR_BYTES as u64)]);
    }

    #[test]
    fn a_vote_is_durable_ahead_of_a_refused_command_and_is_never_taken_back() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        flush(&mut worker, vec![command(1, 100)]);
        disk.set_capacity(Some(disk.used_bytes()));

        // The leader of term 2 has replaced entry 1, and has committed its own.
        let mut replacement = command(1, 45_000);
        replacement.seq = WriteSeq(2);
        replacement.entries[0].id = EntryId::new(2, 1);
        replacement.hard_state = HardState { term: Term(2), vote: None, commit: Index(1) };
        let mut huge = DiskWrite { seq: WriteSeq(3), ..replacement.clone() };
        huge.entries[0] = Entry { id: EntryId::new(2, 2), ..command(2, 1 << 20).entries.remove(0) };
        let mut granted = vote(4, 2, Some(3));
        granted.hard_state.commit = Index(1);

        let reports = flush(&mut worker, vec![replacement, huge, granted]);
        assert!(matches!(reports[..], [Input::VoteDurable(WriteSeq(4)), _]), "{reports:?}");
        let found = after_a_power_cut(&disk);
        assert_eq!(found.entries[0].id, EntryId::new(1, 1));
        assert_eq!(found.hard_state, vote(0, 2, Some(3)).hard_state, "it isn't committed");

        // Another attempt takes nothing from the reserve.
        let free_bytes = worker.wal.room_bytes();
        assert!(flush(&mut worker, Vec::new()).is_empty());
        assert_eq!(worker.wal.room_bytes(), free_bytes);

        // Now there is space for the first of the waiting writes only.
        let first = disk.operations();
        disk.set_capacity(Some(disk.used_bytes() + (100 << 10)));
        flush(&mut worker, Vec::new());
        assert_eq!(after_a_power_cut(&disk).entries[0].id, EntryId::new(2, 1));
        for at in first..=disk.operations() {
            let found = after_a_power_cut(&disk.image(at, Crash::Kept));
            assert_eq!(found.hard_state.vote, Some(NodeId(3)), "{at}");
        }
    }

    /// A worker on a directory whose identity has format 1.
    fn unmarked_worker(disk: &FaultyDisk) -> JournalWorker<FaultyDisk> {
        let identity = Identity {
            node: NodeId(1),
            cluster: Some(ClusterId(1)),
            founder: false,
            has_journal: true,
            name: "a".to_owned(),
            format: Format::V1,
        };
        identity.save(disk).unwrap();
        worker(disk)
    }

    /// Like [`write`], with the entry that raises the format.
    fn format_write(number: u64) -> JournalJob {
        let JournalJob::Write(mut write) = write(number) else { unreachable!() };
        write.entries[0].payload = Payload::Format { format: Format::V2, secret: None };
        JournalJob::Write(write)
    }

    /// An earlier write may be a vote, or install a snapshot that frees the space for the mark.
    #[test]
    fn writes_before_the_format_entry_do_not_wait_for_space_to_mark_the_identity() {
        let disk = FaultyDisk::default();
        let mut worker = unmarked_worker(&disk);
        disk.set_capacity(Some(disk.used_bytes()));
        for job in [write(1), format_write(2), write(3)] {
            worker.accept_job(job, &mut |_| ()).unwrap();
        }
        worker.flush(&mut |_| ()).unwrap();
        assert_eq!(after_a_power_cut(&disk).entries.len(), 1);
        assert!(worker.is_full());

        disk.set_capacity(None);
        worker.flush(&mut |_| ()).unwrap();
        assert_eq!(after_a_power_cut(&disk).entries.len(), 3);
        assert_eq!(Identity::load(&disk).unwrap().unwrap().format, Format::V2);
    }

    #[test]
    fn marking_the_identity_on_a_full_disk_leaves_room_for_votes_wherever_the_log_ends() {
        for entries in 0..25 {
            let disk = FaultyDisk::default();
            let mut worker = unmarked_worker(&disk);
            for number in 1..=entries {
                worker.accept_job(write(number), &mut |_| ()).unwrap();
                worker.flush(&mut |_| ()).unwrap();
            }
            while worker.idle_timeout().is_some() {
                worker.do_idle_work().unwrap();
            }
            disk.set_capacity(Some(disk.used_bytes()));

            let vote = |term| {
                let hard_state =
                    HardState { term: Term(term), vote: Some(NodeId(2)), commit: Index(0) };
                let seq = WriteSeq(entries + term);
                JournalJob::Write(DiskWrite { seq, hard_state, base: None, entries: Vec::new() })
            };
            for job in [format_write(entries + 1), vote(2), vote(3), vote(4)] {
                worker.accept_job(job, &mut |_| ()).unwrap();
                worker.flush(&mut |_| ()).unwrap();
                assert!(worker.wal.room_bytes() < u64::MAX, "{entries} entries");
            }
            assert_eq!(after_a_power_cut(&disk).hard_state.term, Term(4), "{entries} entries");
        }
    }

    #[test]
    fn marking_the_identity_keeps_an_empty_segment_that_is_smaller_than_the_reserve() {
        let disk = FaultyDisk::default();
        drop(unmarked_worker(&disk));
        let config = Config { reserve_bytes: 1 << 20, ..config(false) };
        let mut wal = Wal::open(disk.clone(), config).unwrap().0;
        while wal.do_idle_work().unwrap() {}

        disk.set_capacity(Some(disk.used_bytes()));
        wal.mark_identity(Format::V2).unwrap();
        assert!((32 << 10..64 << 10).contains(&wal.room_bytes()), "{}", wal.room_bytes());
    }

    /// Otherwise an upgrade would block the journal of a disk that has filled up unnoticed.
    #[test]
    fn the_identity_is_marked_before_the_format_entry_is_stored_even_on_a_full_disk() {
        let disk = FaultyDisk::default();
        let mut worker = unmarked_worker(&disk);
        while worker.idle_timeout().is_some() {
            worker.do_idle_work().unwrap();
        }
        disk.set_capacity(Some(disk.used_bytes()));

        let first = disk.operations();
        worker.accept_job(format_write(1), &mut |_| ()).unwrap();
        let settled = reported(|mut report| worker.flush(&mut report).unwrap());
        assert!(matches!(settled[..], [(1, room)] if room < u64::MAX), "{settled:?}");

        for at in first..=disk.operations() {
            let image = disk.image(at, Crash::Kept);
            let is_marked = Identity::load(&image).unwrap().unwrap().format == Format::V2;
            assert!(is_marked || after_a_power_cut(&image).entries.is_empty(), "{at}");
        }
    }
}
