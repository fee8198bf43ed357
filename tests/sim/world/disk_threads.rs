//! The disk thread and the snapshot thread of a simulated node. Each does its work at once, and
//! reports it after the time that the disk would have taken.

use std::mem::take;

use raftcache::replica::group::Input;
use raftcache::replica::storage::JournalJob;
use raftcache::wal::WalError;

use super::World;
use super::events::Event;
use crate::node::Machine;
use crate::plan::SECOND;
use crate::rates::{PipeId, Transfer, User};

impl World {
    fn disk_time(&mut self, number: usize) -> u64 {
        let time = self.within(self.plan.sync_us) * self.machines[number].disk_slowdown;
        time + self.machines[number].disk_stalled_until.saturating_sub(self.now)
    }

    /// Schedules the reports of a disk thread, after the time that its work takes.
    fn finish_disk_work(
        &mut self,
        machine: usize,
        outcome: Result<(), WalError>,
        late: u64,
        done: Event,
    ) {
        if let Err(error) = outcome {
            return self.on_disk_failure(machine, &error);
        }

        let Machine { disk, charged_disk_bytes, .. } = &mut self.machines[machine];
        let total_bytes = (disk.read_bytes() + disk.written_bytes()) as u64;
        let bytes = total_bytes.saturating_sub(*charged_disk_bytes);
        *charged_disk_bytes = total_bytes;

        let user =
            if let Event::JournalDone { .. } = done { User::Journal } else { User::Snapshots };
        let late_us = self.disk_time(machine) + late;
        self.use_pipe(PipeId::Disk(machine), user, Transfer { bytes, late_us, event: done });
    }

    pub(super) fn begin_journal_work(&mut self, machine: usize, epoch: u64) {
        self.share_volume(machine);
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        if journal.reports.is_some() || journal.queue.is_empty() {
            return;
        }

        let mut reports = Vec::new();
        let mut report = |input| reports.push(input);
        let mut outcome = Ok(());
        for job in take(&mut journal.queue) {
            outcome = outcome.and_then(|()| journal.worker.accept_job(job, &mut report));
        }
        outcome = outcome.and_then(|()| journal.worker.flush(&mut report));
        journal.reports = Some(reports);

        self.end_stall(machine);
        self.finish_disk_work(machine, outcome, 0, Event::JournalDone { machine, epoch });
    }

    pub(super) fn journal_done(&mut self, machine: usize, epoch: u64) {
        let operations = self.machines[machine].disk.operations();
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        let reports = journal.reports.take().unwrap_or_default();
        let idle_timeout = journal.worker.idle_timeout();
        process.reported_operations = operations;

        for input in reports {
            self.input(machine, input);
        }
        self.begin_journal_work(machine, epoch);

        if let Some(timeout) = idle_timeout {
            let delay_us = timeout.as_micros() as u64 + 1;
            self.after(delay_us, Event::JournalIdle { machine, epoch });
        }
    }

    pub(super) fn journal_idle(&mut self, machine: usize, epoch: u64) {
        self.share_volume(machine);
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        if journal.reports.is_some() || journal.worker.idle_timeout().is_none() {
            return;
        }

        let mut reports = Vec::new();
        let outcome = journal.worker.do_idle_work();
        let outcome = outcome.and_then(|()| journal.worker.flush(&mut |input| reports.push(input)));
        journal.reports = Some(reports);
        self.finish_disk_work(machine, outcome, 0, Event::JournalDone { machine, epoch });
    }

    /// Lets the journal measure its disk now and in each further second, as the real thread does.
    pub(super) fn measure_disk(&mut self, machine: usize, epoch: u64) {
        let Some(process) = self.process(machine, epoch) else { return };
        if let Some(journal) = &mut process.journal {
            journal.queue.push_back(JournalJob::Measure);
        }
        self.begin_journal_work(machine, epoch);
        self.after(SECOND, Event::MeasureDisk { machine, epoch });
    }

    pub(super) fn begin_snapshot_work(&mut self, machine: usize, epoch: u64) {
        self.share_volume(machine);
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(snapshots) = &mut process.snapshots else { return };
        if snapshots.reports.is_some() {
            return;
        }
        let Some(job) = snapshots.queue.pop_front() else { return };

        let mut reports = Vec::new();
        let mut report = |report| reports.push(Input::Snapshot(report));
        let outcome = snapshots.worker.run_job(job, &mut report);

        let late = self.delay_snapshot_report(&reports);
        if let Some(snapshots) =
            self.process(machine, epoch).and_then(|process| process.snapshots.as_mut())
        {
            snapshots.reports = Some(reports);
        }
        self.finish_disk_work(machine, outcome, late, Event::SnapshotsDone { machine, epoch });
    }

    pub(super) fn snapshots_done(&mut self, machine: usize, epoch: u64) {
        let operations = self.machines[machine].disk.operations();
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(snapshots) = &mut process.snapshots else { return };
        let reports = snapshots.reports.take().unwrap_or_default();
        process.reported_operations = operations;

        for input in reports {
            self.invariants.snapshot(machine, &input, self.now, &mut self.trace);
            self.input(machine, input);
        }
        self.begin_snapshot_work(machine, epoch);
    }
}
