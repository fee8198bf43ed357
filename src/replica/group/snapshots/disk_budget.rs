//! Keeps room on the disk for the next snapshot, because only a snapshot lets the log shrink.
//!
//! A node is *short* if its free bytes are fewer than its next snapshot, the log that arrives while
//! that is written, and two segments. The history counts as free, because it makes room by itself. A
//! short node takes the first of these steps that applies, and measures again:
//!
//! 1. It gives up the log that it keeps for its peers.
//! 2. It verifies its newest snapshot, and gives up the *fallback*: the older snapshot, and the log
//!    before the newest.
//! 3. It takes a snapshot, if that fits and frees more than it takes. Step 2 then follows again.
//! 4. It warns, and takes writes until the disk is full.
//!
//! More log may arrive during these steps than was expected. Writes then wait until the node has freed
//! its space. Otherwise they would take that of the snapshot, and no later one would fit either. For the
//! same reason, a node that isn't short appends only a part of its spare bytes between two measurements.

use super::jobs::Verdict;
use crate::raft::EntryId;
use crate::replica::group::effects::DiskUsage;

/// A snapshot may be larger than its estimate by one part in this many.
const ESTIMATE_ERROR_DIVISOR: u64 = 32;

/// The facts about a node that decide on its next step.
#[derive(Debug, Clone, Copy, Default)]
pub struct Situation {
    /// The size of the data set in a snapshot before compression.
    pub data_bytes: u64,
    /// The size of the newest snapshot file, if there is one.
    pub file_bytes: Option<u64>,
    /// The size of the log between that snapshot and the applied entry; 0 if no entry follows it.
    pub log_bytes: u64,
    /// The size of the entries that wait for the disk.
    pub unsynced_bytes: u64,
    /// The size of the leader's snapshot, if that didn't fit.
    pub refused_bytes: u64,
    /// Whether the node is still applying the log that it found at its start.
    pub is_starting: bool,
}

/// The size of a snapshot file, and that of its data before compression.
#[derive(Debug, Clone, Copy)]
struct Sample {
    file_bytes: u64,
    data_bytes: u64,
}

/// The log that has arrived during the last own snapshot, and the size of that snapshot.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    log_bytes: u64,
    file_bytes: u64,
}

/// The progress with giving up the fallback. Each variant names the newest snapshot at the time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fallback {
    #[default]
    Kept,
    Verifying,
    /// The newest snapshot is intact, and the journal was told to delete the fallback.
    GivenUp(EntryId),
    /// The newest snapshot is damaged, so the fallback stays.
    Needed(EntryId),
}

/// A step that the caller has to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Verify the file of this snapshot, and pass the result to [`DiskBudget::on_verified`].
    Verify(EntryId),
    /// Let the journal keep only this snapshot.
    GiveUpFallback(EntryId),
}

/// The effect on the disk of the steps that the node is about to take.
#[derive(Debug, Clone, Copy)]
struct Plan {
    /// The size of the snapshot that it writes first, if any.
    taken_bytes: u64,
    /// The size of the files that it can delete afterwards.
    freed_bytes: u64,
    /// The size of the snapshot after that.
    next_bytes: u64,
}

/// The space for the log while a snapshot is written, and until the node has deleted what it replaces.
#[derive(Debug, Clone, Copy)]
struct Reservation {
    /// The size that the journal's files may reach.
    journal_limit_bytes: u64,
    /// Whether writes have had to wait.
    was_exhausted: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// The last measurement.
    usage: DiskUsage,
    /// Whether the next one may have been made before an unfinished snapshot was deleted.
    may_be_stale: bool,
    sample: Option<Sample>,
    arrival: Option<Arrival>,
    /// The size of the largest recent batch, and about that of the largest recent entry. Both are halved
    /// with each snapshot.
    largest_batch_bytes: u64,
    largest_entry_bytes: u64,
    fallback: Fallback,
    reservation: Option<Reservation>,
    /// The size of the commands that a node which isn't short may append until the next measurement.
    burst_bytes: Option<u64>,
    needed_bytes: u64,
    is_short: bool,
    /// Whether the node is deleting files, or verifying a snapshot for that.
    is_freeing: bool,
    wants_snapshot: bool,
    missing_bytes: Option<u64>,
}

impl DiskBudget {
    /// The size of the node's log, snapshots and history.
    pub fn occupied_bytes(&self) -> u64 {
        self.usage.journal_bytes + self.usage.history_bytes
    }

    /// The free bytes at the last measurement, if they are known.
    pub fn free_bytes(&self) -> Option<u64> {
        self.usage.free_bytes
    }

    /// The free bytes below which the node is short.
    pub fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether the node is about to free space, for which a snapshot has to wait.
    pub fn is_freeing(&self) -> bool {
        self.is_freeing
    }

    /// Whether the node has to take a snapshot now, because it is short.
    pub fn wants_snapshot(&self) -> bool {
        self.wants_snapshot
    }

    /// The bytes that the operator has to free, if the node can't help itself.
    pub fn missing_bytes(&self) -> Option<u64> {
        self.missing_bytes
    }

    /// Notes a measurement. Returns false if it may include the file of an abandoned snapshot.
    pub fn on_usage(&mut self, usage: DiskUsage) -> bool {
        self.usage = usage;
        self.burst_bytes = None;
        !std::mem::take(&mut self.may_be_stale)
    }

    pub fn on_batch(&mut self, bytes: u64, entries: u64) {
        self.largest_batch_bytes = self.largest_batch_bytes.max(bytes);
        self.largest_entry_bytes = self.largest_entry_bytes.max(bytes / entries.max(1));
    }

    /// Notes the newest snapshot, from which the size of the next one is estimated.
    pub fn on_file(&mut self, file_bytes: u64, data_bytes: u64) {
        self.sample = Some(Sample { file_bytes, data_bytes });
    }

    /// The free bytes, with those of the history. A node that doesn't know them is never short.
    fn available_bytes(&self) -> u64 {
        self.usage.free_bytes.unwrap_or(u64::MAX).saturating_add(self.usage.history_bytes)
    }

    /// Estimates the size of a snapshot of this much data. Without an earlier file, it assumes that
    /// the data can't be compressed.
    fn snapshot_bytes(&self, data_bytes: u64) -> u64 {
        let Some(sample) = self.sample else { return data_bytes };

        // The file of a nearly empty node is larger than its data, because of its header.
        let compressed_bytes = sample.file_bytes.min(sample.data_bytes);
        let header_bytes = sample.file_bytes - compressed_bytes;
        header_bytes + scale(data_bytes, compressed_bytes, sample.data_bytes)
    }

    /// Estimates the log that arrives while a snapshot of this size is written.
    fn arriving_bytes(&self, snapshot_bytes: u64) -> u64 {
        // The time of a much smaller snapshot says little, because it went mostly into its syncs.
        let like_last = |Arrival { log_bytes, file_bytes }| {
            scale(log_bytes, snapshot_bytes.min(2 * file_bytes), file_bytes)
        };

        // One batch may arrive before the node has noticed that it is short.
        self.arrival.map_or(0, like_last).max(self.largest_batch_bytes)
    }

    /// Whether a snapshot of this much data is expected to fit.
    pub fn fits(&self, data_bytes: u64) -> bool {
        self.snapshot_bytes(data_bytes) <= self.available_bytes()
    }

    /// Judges the last measurement, which must not have been made beside an unfinished snapshot.
    pub fn decide(&mut self, situation: Situation) -> Option<Step> {
        let available_bytes = self.available_bytes().saturating_sub(situation.unsynced_bytes);
        let own_bytes = self.snapshot_bytes(situation.data_bytes);
        let least_bytes = own_bytes.max(situation.refused_bytes) + 2 * self.usage.segment_bytes;

        // The last measured entry isn't applied yet, and the next one may enlarge the snapshot too.
        let error_bytes = own_bytes / ESTIMATE_ERROR_DIVISOR + 2 * self.largest_entry_bytes;
        self.needed_bytes = least_bytes + error_bytes + self.arriving_bytes(own_bytes);
        self.is_short = available_bytes < self.needed_bytes;
        self.wants_snapshot = false;
        self.release();
        if !self.is_short {
            // Commands may take twice their size in segments, and enlarge the snapshot as well. A quarter
            // is at least half of a segment, so the journal measures again before it is used up.
            self.burst_bytes = Some((self.available_bytes() - own_bytes) / 4);
            self.missing_bytes = None;
            return None;
        }

        // A short node pins nothing, so the journal is about to delete these bytes and to report again.
        let is_waiting = self.usage.pinned_bytes > 0 || self.fallback == Fallback::Verifying;
        let step = if is_waiting { None } else { self.next_step_for_fallback() };
        if is_waiting || step.is_some() {
            // The fallback includes the pinned log.
            let freed_bytes = self.usage.fallback_bytes.max(self.usage.pinned_bytes);
            self.is_freeing = true;
            self.reserve(Plan { taken_bytes: 0, freed_bytes, next_bytes: own_bytes });
            return step;
        }

        // The snapshot may not begin at once, as after one that has failed.
        self.wants_snapshot = self.fits(situation.data_bytes) && self.is_gain(situation, own_bytes);
        if self.wants_snapshot {
            self.reserve_for_snapshot(situation);
        }

        // A starting node doesn't have all its data yet, so it would name too few bytes.
        let is_helpless = !self.wants_snapshot && !situation.is_starting;
        let lacks_bytes = is_helpless && available_bytes < least_bytes;
        self.missing_bytes = lacks_bytes.then(|| least_bytes - available_bytes);
        None
    }

    fn next_step_for_fallback(&mut self) -> Option<Step> {
        let newest = self.usage.newest_snapshot.filter(|_| self.usage.fallback_bytes > 0)?;
        match self.fallback {
            Fallback::GivenUp(verified) if verified == newest => Some(Step::GiveUpFallback(newest)),
            Fallback::Needed(damaged) if damaged == newest => None,
            _ => {
                self.fallback = Fallback::Verifying;
                Some(Step::Verify(newest))
            }
        }
    }

    /// Whether a snapshot of `own_bytes` frees more than it takes, once its fallback is given up.
    fn is_gain(&self, situation: Situation, own_bytes: u64) -> bool {
        // Only a first snapshot shows how well the data compresses, and it can't begin a loop.
        if situation.file_bytes.is_none() {
            return situation.log_bytes > own_bytes / 2;
        }
        situation.log_bytes > 0 && self.replaced_bytes(situation) > own_bytes
    }

    /// Notes the result of a [`Step::Verify`]. Returns whether the fallback has to be given up now.
    pub fn on_verified(&mut self, last: EntryId, verdict: Verdict) -> bool {
        self.fallback = match verdict {
            Verdict::Intact if self.is_short => Fallback::GivenUp(last),
            Verdict::Intact | Verdict::Unknown => Fallback::Kept,
            Verdict::Damaged => Fallback::Needed(last),
        };
        self.fallback == Fallback::GivenUp(last)
    }

    /// Reserves the space for a snapshot that begins, unless it isn't expected to fit anyway.
    pub fn on_begun(&mut self, situation: Situation) {
        self.wants_snapshot = false;
        self.reserve_for_snapshot(situation);
    }

    fn reserve_for_snapshot(&mut self, situation: Situation) {
        let own_bytes = self.snapshot_bytes(situation.data_bytes);
        let freed_bytes = self.replaced_bytes(situation);
        self.reserve(Plan { taken_bytes: own_bytes, freed_bytes, next_bytes: own_bytes });
    }

    /// The bytes that a new snapshot frees, once its fallback is given up. The segment in which it
    /// ends isn't deleted.
    fn replaced_bytes(&self, situation: Situation) -> u64 {
        let files_bytes = situation.file_bytes.unwrap_or(0) + self.usage.fallback_bytes;
        (files_bytes + situation.log_bytes).saturating_sub(self.usage.segment_bytes)
    }

    /// Limits the journal so that the plan can be carried out, if it can now.
    fn reserve(&mut self, Plan { taken_bytes, freed_bytes, next_bytes }: Plan) {
        self.reservation = None;
        let Some(spare_bytes) = self.available_bytes().checked_sub(taken_bytes) else { return };
        let spare_bytes = spare_bytes.saturating_sub(taken_bytes / ESTIMATE_ERROR_DIVISOR);

        // The next snapshot has to fit afterwards, although the log may enlarge it by its own size.
        let later_bytes = spare_bytes.saturating_add(freed_bytes).saturating_sub(next_bytes);
        let log_bytes = spare_bytes.min(later_bytes / 2);
        let journal_limit_bytes = self.usage.journal_bytes.saturating_add(log_bytes);
        self.reservation = Some(Reservation { journal_limit_bytes, was_exhausted: false });
    }

    /// The number of further segments that the reservation allows; `None` without one.
    fn further_segments(&self) -> Option<u64> {
        let spare_bytes =
            self.reservation?.journal_limit_bytes.saturating_sub(self.usage.journal_bytes);
        spare_bytes.checked_div(self.usage.segment_bytes)
    }

    /// Whether the journal must not prepare its next segment in advance. It may have prepared one since
    /// the last measurement.
    pub fn is_nearly_exhausted(&self) -> bool {
        self.further_segments().is_some_and(|segments| segments <= 1)
    }

    /// The size of the commands that may still be appended, once the journal has written so many bytes.
    /// `None` is no limit.
    pub fn command_quota(&mut self, written_bytes: u64) -> Option<u64> {
        let DiskUsage { unused_bytes, segment_bytes, .. } = self.usage;
        let unmeasured_bytes = written_bytes.saturating_sub(self.usage.written_bytes);
        let Some(further_segments) = self.further_segments() else {
            return self.burst_bytes.map(|bytes| bytes.saturating_sub(unmeasured_bytes));
        };

        // Large batches may leave half of a segment unused.
        let room_bytes = unused_bytes + further_segments * (segment_bytes / 2);
        // The last command may exceed the quota, and the node's own entries never wait for it.
        let margin_bytes = self.largest_batch_bytes + segment_bytes / 8;
        let quota_bytes = room_bytes.saturating_sub(unmeasured_bytes + margin_bytes);

        self.reservation.as_mut()?.was_exhausted |= quota_bytes == 0;
        Some(quota_bytes)
    }

    /// Ends the reservation, because no further space is about to be freed.
    pub fn release(&mut self) {
        self.is_freeing = false;
        self.reservation = None;
    }

    /// Notes that a snapshot was given up.
    pub fn on_abandoned(&mut self) {
        self.release();
        self.may_be_stale = true;
    }

    /// Notes a complete snapshot of this node, during which `arrived_bytes` of log were written.
    pub fn on_written(&mut self, file_bytes: u64, data_bytes: u64, mut arrived_bytes: u64) {
        // More would have arrived if no write had had to wait.
        if self.reservation.is_some_and(|reservation| reservation.was_exhausted) {
            arrived_bytes *= 2;
        }

        self.arrival = Some(Arrival { log_bytes: arrived_bytes, file_bytes });
        self.largest_batch_bytes /= 2;
        self.largest_entry_bytes /= 2;
        self.on_file(file_bytes, data_bytes);
    }

    /// Notes that the disk was full after `written_bytes` of a snapshot. If that exceeds the estimate,
    /// the data compresses less than it did.
    pub fn on_not_written(&mut self, written_bytes: u64, data_bytes: u64) {
        self.on_abandoned();
        let least_bytes = written_bytes + written_bytes / 8;
        if least_bytes > self.snapshot_bytes(data_bytes) {
            self.on_file(least_bytes, data_bytes);
        }
    }
}

/// Multiplies a size by a fraction. A denominator of 0 leaves it as it is.
fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let product = u128::from(bytes) * u128::from(numerator);
    let scaled = product.checked_div(u128::from(denominator));
    scaled.map_or(bytes, |scaled| u64::try_from(scaled).unwrap_or(u64::MAX))
}
