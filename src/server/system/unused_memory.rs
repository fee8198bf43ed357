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
//! second, unless it holds much more than it needs, or nearly all memory of its machine.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use super::memory;
use crate::fsm::data::store::DefragCursor;
use crate::os;
use crate::replica::router::Router;
use crate::server::frontend::Shared;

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

/// The time between two looks at the node's memory.
const INTERVAL: Duration = Duration::from_secs(1);

/// After attempts with little effect, up to this many looks are skipped.
const MAX_SKIPPED: u32 = 31;

/// Returns memory for as long as the node runs, less often if the last attempt had little effect.
pub async fn return_it(router: Rc<RefCell<Router>>, shared: Arc<Shared>) {
    let cpu_time = || {
        let (user, system) = os::processor_times();
        user + system
    };
    let mut looks_to_skip = 0;
    let mut skipped = 0;
    let mut defragmenter = Defragmenter::default();
    loop {
        let time_before = cpu_time();
        sleep(INTERVAL).await;
        let is_busy = cpu_time() - time_before > INTERVAL / BUSY_SHARE;
        let before = Footprint::of(&router);
        defragmenter.observe(before);

        let is_purge = shared.is_purge_due.swap(false, Relaxed);
        if !is_purge {
            if !before.has_surplus(is_busy) {
                looks_to_skip = 0;
                continue;
            }
            if skipped < looks_to_skip {
                skipped += 1;
                continue;
            }
        }

        return_free_pages().await;
        if is_purge || defragmenter.is_due(Footprint::of(&router), is_busy) {
            defragmenter.run(&router).await;
        }

        // The back-off doubles the time between attempts: 1, 3, 7 and so on looks are skipped.
        let is_worth_it = Footprint::of(&router).is_notably_below(before);
        looks_to_skip = if is_worth_it { 0 } else { (2 * looks_to_skip + 1).min(MAX_SKIPPED) };
        skipped = 0;
    }
}

/// The size of the process, and that of its data set.
#[derive(Debug, Clone, Copy)]
struct Footprint {
    resident_bytes: u64,
    used_bytes: u64,
    /// The memory of the machine.
    system_bytes: u64,
}

impl Footprint {
    fn of(router: &RefCell<Router>) -> Self {
        let used_bytes = router.borrow().group().fsm().memory_bytes();
        Self { resident_bytes: resident_bytes(), used_bytes, system_bytes: memory::system_bytes() }
    }

    /// Whether the process should try to return memory.
    fn has_surplus(self, is_busy: bool) -> bool {
        let busy_bytes = if is_busy { BUSY_SURPLUS_BYTES } else { 0 };
        let usual_bytes = self.used_bytes / 4 + SPARE_BYTES + busy_bytes;

        // On a small machine, the system would kill the node before it had the usual surplus.
        let free_bytes = self.system_bytes.saturating_sub(self.used_bytes);
        let bearable_bytes = (free_bytes / 8 * 7).max(self.used_bytes / 8 + SPARE_BYTES);
        self.overhead_bytes() >= usual_bytes.min(bearable_bytes)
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
#[derive(Debug, Default)]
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

    async fn run(&mut self, router: &RefCell<Router>) {
        let before = Footprint::of(router);
        let max_growth_bytes = before.notable_bytes().max(SPARE_BYTES);
        self.was_stopped = !move_in_slices(router, max_growth_bytes).await;

        // Another pass may help if this one did, or if it had to skip what a snapshot shares.
        let after = Footprint::of(router);
        let is_taking_snapshot = router.borrow().group().fsm().is_taking_snapshot();
        let may_gain_more = after.is_notably_below(before) || is_taking_snapshot;
        self.lasting_overhead_bytes = if may_gain_more { 0 } else { after.overhead_bytes() };
    }
}

/// Runs a pass, and lets other tasks run meanwhile. Returns false if it had to stop, because the
/// copies took new pages and those of the originals couldn't be returned.
async fn move_in_slices(router: &RefCell<Router>, max_growth_bytes: u64) -> bool {
    let mut cursor = DefragCursor::default();
    let mut growth_bytes = 0;
    let mut has_more = true;
    while has_more {
        sleep(PAUSE_AFTER_SLICE).await;

        // Each slice is measured by itself, so that the writes of clients don't count.
        let bytes_before = resident_bytes();
        has_more = router.borrow_mut().defragment(&mut cursor, MOVED_BYTES);
        growth_bytes = (growth_bytes + resident_bytes()).saturating_sub(bytes_before);

        if growth_bytes > max_growth_bytes || !has_more {
            let grown = Footprint::of(router);
            return_free_pages().await;
            let returned_bytes = Footprint::of(router).returned_bytes_since(grown);
            growth_bytes = growth_bytes.saturating_sub(returned_bytes);
            if growth_bytes > max_growth_bytes / 4 * 3 {
                return false;
            }
        }
    }
    true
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
        Footprint { resident_bytes: mib << 20, used_bytes: 100 << 20, system_bytes: 8 << 30 }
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
        let in_container = |mib| Footprint { system_bytes: 160 << 20, ..occupying(mib) };
        let is_busy = true;
        assert_eq!([140, 155].map(|mib| in_container(mib).has_surplus(is_busy)), [false, true]);
    }
}
