//! Returns unused memory to the system.
//!
//! By itself, the allocator of glibc only returns memory after the last block in use. It can be
//! asked to return the rest, but that call blocks the event loop, for a tenth of a second per
//! gigabyte.
//!
//! So a large node works in slices first. It allocates the free memory piece by piece, gives the
//! pages of each piece to the system, and frees all pieces at the end. The call that returns
//! everything follows only if the node is small by then.
//!
//! Only whole pages can be returned. If the node still occupies too much, it defragments: a *pass*
//! moves all trees and large items together, in slices too, and returns the pages that they leave.
//!
//! A node does this only if it is likely to help, or after MEMORY PURGE. A busy node waits for a quiet
//! second, unless it holds much more than it needs. A node that is low on memory does it whenever its
//! [group](crate::replica::group::capacity::pressure) demands it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::fsm::Fsm;
use crate::fsm::data::store::DefragCursor;
use crate::os;
use crate::replica::group::capacity::pressure::margin_bytes;
use crate::replica::router::Router;
use crate::server::queues::job::Job;
use crate::server::system::memory;

/// Memory that a node needs besides 5/4 of its data set: for the log, for buffers, and for free
/// space within the data set. Only a node that occupies more tries to return memory.
const SPARE_BYTES: u64 = 16 << 20;

/// A busy node returns memory only if it occupies this much more than it needs.
const BUSY_SURPLUS_BYTES: u64 = 128 << 20;

/// A node is busy if it has used more than this share of a core: one in so many.
const BUSY_SHARE: u32 = 10;

/// A node that occupies more than this returns memory in slices.
const AT_ONCE_BYTES: u64 = 256 << 20;

/// A node that still occupies more than this afterwards keeps the gaps that are too small for a piece.
const MAX_TRIMMED_BYTES: u64 = 1 << 30;

/// The sizes of the pieces. The smaller ones fill the gaps that the larger ones have left.
const PIECE_BYTES: [usize; 3] = [1 << 20, 64 << 10, 16 << 10];

/// The memory of one slice, which takes about a millisecond to return.
const SLICE_BYTES: usize = 8 << 20;

/// The number of pieces that are freed at a time.
const FREED_PIECES: usize = 1024;

/// The memory that one slice of a pass moves.
const MOVED_BYTES: usize = 512 << 10;

/// A change of the node's size matters from this share on: one in so many.
const NOTABLE_SHARE: u64 = 16;

const PAUSE_AFTER_SLICE: Duration = Duration::from_millis(1);

/// Writes wait for no pass that has taken this long.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// After attempts with little effect, up to this many looks are skipped.
const MAX_SKIPPED: u32 = 31;

/// The reason for an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Surplus,
    Purge,
    Demand,
}

/// Decides when an attempt to return memory begins: less often if the last one had little effect.
#[derive(Default)]
pub struct UnusedMemory {
    data_set: Rc<DataSet>,
    /// The last look or the end of the last attempt, and the CPU time of the process then.
    last_look: Option<(Instant, Duration)>,
    looks_to_skip: u32,
    skipped: u32,
    /// Whether the group's demand waits for the end of an earlier attempt.
    is_demanded: bool,
    defragmenter: Defragmenter,
    attempt: Job<AttemptResult>,
}

impl UnusedMemory {
    /// Looks at the node's memory, and begins an attempt if one is due.
    pub fn look(&mut self, fsm: &Fsm, is_purge_due: &mut bool) {
        if self.attempt.is_running() {
            return;
        }
        let Some(is_busy) = self.measure_load() else { return };
        self.observe(fsm);
        let before = Footprint::of(&self.data_set);
        self.defragmenter.observe(before);

        let is_purge = std::mem::take(is_purge_due);
        if !is_purge {
            if !before.has_surplus(is_busy) {
                self.looks_to_skip = 0;
                return;
            }
            if self.skipped < self.looks_to_skip {
                self.skipped += 1;
                return;
            }
        }

        self.begin(if is_purge { Cause::Purge } else { Cause::Surplus }, is_busy);
    }

    /// Begins an attempt as soon as possible. An earlier one may have missed the memory in question.
    pub fn demand(&mut self, fsm: &Fsm) {
        self.observe(fsm);
        self.is_demanded = true;
        self.begin_if_demanded();
    }

    fn begin_if_demanded(&mut self) {
        if self.is_demanded && !self.attempt.is_running() {
            self.is_demanded = false;
            let is_busy = true;
            self.begin(Cause::Demand, is_busy);
        }
    }

    fn begin(&mut self, cause: Cause, is_busy: bool) {
        let before = Footprint::of(&self.data_set);
        self.defragmenter.observe(before);

        let data_set = Rc::clone(&self.data_set);
        let mut defragmenter = self.defragmenter;
        self.attempt.start(async move {
            return_free_pages().await;
            // A pass skips what a snapshot shares, so it isn't worth the wait of writes then.
            let is_premature = cause == Cause::Demand && data_set.is_taking_snapshot.get();
            let is_due = !is_premature && defragmenter.is_due(Footprint::of(&data_set), is_busy);
            if cause == Cause::Purge || is_due {
                defragmenter.run(&data_set).await;
            }
            let was_worth_it = Footprint::of(&data_set).is_notably_below(before);
            AttemptResult { cause, defragmenter, was_worth_it }
        });
    }

    /// Whether the node has been busy since the last call; `None` at the first.
    fn measure_load(&mut self) -> Option<bool> {
        let (user, system) = os::processor_times();
        let cpu_time = user + system;
        let (looked_at, cpu_time_before) = self.last_look.replace((Instant::now(), cpu_time))?;
        Some(cpu_time - cpu_time_before > looked_at.elapsed() / BUSY_SHARE)
    }

    /// Tells an attempt the state of the data set, before it continues.
    pub fn observe(&self, fsm: &Fsm) {
        self.data_set.used_bytes.set(fsm.memory_bytes());
        self.data_set.is_taking_snapshot.set(fsm.is_taking_snapshot());
    }

    /// Moves the slice for which a pass waits, if any. This changes no state, so it needs no turn.
    pub fn move_slice(&self, router: &mut Router) {
        let Some((mut cursor, pass)) = self.data_set.wanted_slice.take() else { return };

        // Each slice is measured by itself, so that the writes of clients don't count.
        let bytes_before = resident_bytes();
        let has_more = router.defragment(&mut cursor, MOVED_BYTES);
        let slice = Slice { cursor, has_more, bytes_before, bytes_after: resident_bytes() };
        pass.send(slice).ok();
    }

    /// Takes the outcome of an attempt that has ended. Returns its cause, if there was one.
    pub fn take_outcome(&mut self) -> Option<Cause> {
        let outcome = self.attempt.take_result()?;
        self.defragmenter = outcome.defragmenter;

        // The back-off doubles the time between attempts: 1, 3, 7 and so on looks are skipped.
        let longer_pause = (2 * self.looks_to_skip + 1).min(MAX_SKIPPED);
        self.looks_to_skip = if outcome.was_worth_it { 0 } else { longer_pause };
        self.skipped = 0;

        // The attempt's own CPU time must not make the node look busy.
        self.measure_load();
        self.begin_if_demanded();
        Some(outcome.cause)
    }
}

/// The result of an attempt.
struct AttemptResult {
    cause: Cause,
    defragmenter: Defragmenter,
    /// Whether the process has become notably smaller.
    was_worth_it: bool,
}

/// What an attempt knows of the data set, and what it asks the event loop to do with it.
#[derive(Default)]
struct DataSet {
    used_bytes: Cell<u64>,
    is_taking_snapshot: Cell<bool>,
    /// The place at which a pass wants to continue, and the receiver of the result.
    wanted_slice: Cell<Option<(DefragCursor, oneshot::Sender<Slice>)>>,
}

impl DataSet {
    /// Waits until the event loop has moved the slice at this place.
    async fn next_slice(&self, cursor: DefragCursor) -> Slice {
        let (sender, slice) = oneshot::channel();
        self.wanted_slice.set(Some((cursor, sender)));
        slice.await.expect("the sender is kept until it has sent")
    }
}

/// The result of one slice of a pass.
struct Slice {
    cursor: DefragCursor,
    has_more: bool,
    /// The resident size of the process just before the slice, and just after it.
    bytes_before: u64,
    bytes_after: u64,
}

/// The size of the process, and that of its data set.
#[derive(Debug, Clone, Copy)]
struct Footprint {
    resident_bytes: u64,
    used_bytes: u64,
    /// The memory that the process leaves free; `u64::MAX` if that isn't known.
    free_bytes: u64,
}

impl Footprint {
    fn of(data_set: &DataSet) -> Self {
        let used_bytes = data_set.used_bytes.get();
        let free_bytes = memory::free_bytes().unwrap_or(u64::MAX);
        Self { resident_bytes: resident_bytes(), used_bytes, free_bytes }
    }

    /// Whether the process should try to return memory.
    fn has_surplus(self, is_busy: bool) -> bool {
        let busy_bytes = if is_busy { BUSY_SURPLUS_BYTES } else { 0 };
        let usual_bytes = self.used_bytes / 4 + SPARE_BYTES + busy_bytes;
        let is_low = self.free_bytes < margin_bytes(memory::system_bytes());
        is_low || self.overhead_bytes() >= usual_bytes
    }

    fn overhead_bytes(self) -> u64 {
        self.resident_bytes.saturating_sub(self.used_bytes)
    }

    fn notable_bytes(self) -> u64 {
        self.resident_bytes / NOTABLE_SHARE
    }

    /// The memory by which the process has shrunk, apart from the data that clients have added.
    fn returned_bytes_since(self, earlier: Self) -> u64 {
        let added_bytes = self.used_bytes.saturating_sub(earlier.used_bytes);
        (earlier.resident_bytes + added_bytes).saturating_sub(self.resident_bytes)
    }

    fn is_notably_below(self, earlier: Self) -> bool {
        self.resident_bytes + earlier.notable_bytes() < earlier.resident_bytes
    }
}

/// Runs passes, and remembers their results so that it doesn't repeat a useless one.
#[derive(Debug, Clone, Copy, Default)]
struct Defragmenter {
    /// The overhead that a pass couldn't remove, such as the log and buffers.
    lasting_overhead_bytes: u64,
    /// Whether the last pass was stopped because it made the node grow.
    was_stopped: bool,
}

impl Defragmenter {
    fn observe(&mut self, footprint: Footprint) {
        self.lasting_overhead_bytes = self.lasting_overhead_bytes.min(footprint.overhead_bytes());
    }

    fn is_due(&self, footprint: Footprint, is_busy: bool) -> bool {
        // Such a large node can't return small gaps, so each further pass would make it grow again.
        if self.was_stopped && footprint.resident_bytes > MAX_TRIMMED_BYTES {
            return false;
        }

        footprint.has_surplus(is_busy)
            && footprint.overhead_bytes() > self.lasting_overhead_bytes + footprint.notable_bytes()
    }

    async fn run(&mut self, data_set: &DataSet) {
        let before = Footprint::of(data_set);
        let max_growth_bytes = before.notable_bytes().max(SPARE_BYTES).min(before.free_bytes / 2);
        self.was_stopped = !move_in_slices(data_set, max_growth_bytes).await;

        // Another pass may help if this one did, or if it had to skip what a snapshot shares.
        let after = Footprint::of(data_set);
        let is_taking_snapshot = data_set.is_taking_snapshot.get();
        let may_gain_more = after.is_notably_below(before) || is_taking_snapshot;
        self.lasting_overhead_bytes = if may_gain_more { 0 } else { after.overhead_bytes() };
    }
}

/// Runs a pass, and lets other tasks run meanwhile. Returns false if it had to stop, because the
/// copies took new pages and those of the originals couldn't be returned.
async fn move_in_slices(data_set: &DataSet, max_growth_bytes: u64) -> bool {
    let mut cursor = DefragCursor::default();
    let mut growth_bytes = 0;
    let mut has_more = true;
    let started_at = Instant::now();
    while has_more {
        sleep(PAUSE_AFTER_SLICE).await;

        let slice = data_set.next_slice(cursor).await;
        cursor = slice.cursor;
        has_more = slice.has_more && !holds_writes_too_long(started_at);
        growth_bytes = (growth_bytes + slice.bytes_after).saturating_sub(slice.bytes_before);

        if growth_bytes > max_growth_bytes || !has_more {
            let grown = Footprint::of(data_set);
            return_free_pages().await;
            let returned_bytes = Footprint::of(data_set).returned_bytes_since(grown);
            growth_bytes = growth_bytes.saturating_sub(returned_bytes);
            if growth_bytes > max_growth_bytes / 4 * 3 {
                return false;
            }
        }
    }
    true
}

/// Whether a pass has to end early, because writes wait for its result.
fn holds_writes_too_long(started_at: Instant) -> bool {
    let is_critical = |free_bytes| free_bytes < margin_bytes(memory::system_bytes()) / 2;
    started_at.elapsed() >= LONGEST_WAIT && memory::free_bytes().is_some_and(is_critical)
}

/// Gives the pages without data to the system.
async fn return_free_pages() {
    if resident_bytes() > AT_ONCE_BYTES {
        return_in_slices().await;
    }
    if resident_bytes() <= MAX_TRIMMED_BYTES {
        os::return_free_memory();
    }
}

fn resident_bytes() -> u64 {
    os::resident_bytes().unwrap_or(0)
}

/// Returns the free memory of the allocator, and lets other tasks run meanwhile.
async fn return_in_slices() {
    // The pieces stay allocated, or the allocator would hand out the same one again and again.
    let mut pieces: Vec<Vec<u8>> = Vec::new();
    let Some(mut left_bytes) = os::mapped_bytes() else { return };
    for piece_bytes in PIECE_BYTES {
        // Other threads may free memory meanwhile. The total keeps this from continuing for ever.
        while left_bytes > 0 {
            left_bytes = left_bytes.saturating_sub(SLICE_BYTES as u64);
            let has_found_enough = take_slice(&mut pieces, piece_bytes);
            sleep(PAUSE_AFTER_SLICE).await;
            if !has_found_enough {
                break;
            }
        }
    }

    while !pieces.is_empty() {
        pieces.truncate(pieces.len().saturating_sub(FREED_PIECES));
        sleep(PAUSE_AFTER_SLICE).await;
    }
}

/// Allocates the pieces of a slice, and releases their pages. Returns false if the allocator had too
/// few free ones, so that it had to ask the system for more memory.
fn take_slice(pieces: &mut Vec<Vec<u8>>, piece_bytes: usize) -> bool {
    let count = SLICE_BYTES / piece_bytes;
    if pieces.try_reserve(count).is_err() {
        return false;
    }

    let mapped_before = os::mapped_bytes();
    for _ in 0..count {
        let mut piece = Vec::new();
        if piece.try_reserve_exact(piece_bytes).is_err() {
            return false;
        }
        os::release_spare_capacity(&mut piece);
        pieces.push(piece);
    }
    os::mapped_bytes() <= mapped_before
}

#[cfg(test)]
mod tests {
    use super::*;

    fn occupying(mib: u64) -> Footprint {
        Footprint { resident_bytes: mib << 20, used_bytes: 100 << 20, free_bytes: u64::MAX }
    }

    #[test]
    fn a_useless_pass_is_repeated_only_after_the_overhead_has_grown() {
        let mut defragmenter =
            Defragmenter { lasting_overhead_bytes: 100 << 20, was_stopped: false };
        assert!(!defragmenter.is_due(occupying(205), false));
        assert!(defragmenter.is_due(occupying(220), false));

        defragmenter.observe(occupying(150));
        assert!(defragmenter.is_due(occupying(205), false));
    }

    #[test]
    fn a_large_node_does_not_repeat_a_pass_that_made_it_grow() {
        let defragmenter = Defragmenter { lasting_overhead_bytes: 0, was_stopped: true };
        assert!(!defragmenter.is_due(occupying(2000), false));
        assert!(defragmenter.is_due(occupying(1000), false));
    }

    #[test]
    fn a_busy_node_holds_up_its_clients_only_to_return_much() {
        let small = |mib| Footprint { used_bytes: 8 << 20, ..occupying(mib) };
        let at = |mib: u64| [false, true].map(|is_busy| small(mib).has_surplus(is_busy));
        assert_eq!([20, 60, 200, 2000].map(at), [[false; 2], [true, false], [true; 2], [true; 2]]);
    }

    #[test]
    fn a_busy_node_returns_memory_before_it_fills_its_machine() {
        let leaving = |free_bytes| Footprint { free_bytes, ..occupying(140) };
        let margin_bytes = margin_bytes(memory::system_bytes());
        let is_busy = true;
        assert!(!leaving(margin_bytes).has_surplus(is_busy));
        assert!(leaving(margin_bytes - 1).has_surplus(is_busy));
    }
}
