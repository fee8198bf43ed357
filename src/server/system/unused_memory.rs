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
//! A node does this only if it is likely to help, or after MEMORY PURGE. A busy node waits for a quiet
//! second, unless it holds much more than it needs.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use super::{os, recent_blocks};
use crate::frontend::Shared;
use crate::router::Router;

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

const PAUSE_AFTER_SLICE: Duration = Duration::from_millis(1);

/// The time between two looks at the node's memory.
const INTERVAL: Duration = Duration::from_secs(1);

/// After attempts with little effect, up to this many looks are skipped.
const MAX_SKIPPED: u32 = 31;

/// Returns memory for as long as the node runs, less often if the last attempt had little effect.
pub async fn return_it(router: Rc<RefCell<Router>>, shared: Arc<Shared>) {
    let used_time = || {
        let (user, system) = os::processor_times();
        user + system
    };
    let mut skips = 0;
    let mut skipped = 0;
    loop {
        let time_before = used_time();
        sleep(INTERVAL).await;
        let is_busy = used_time() - time_before > INTERVAL / BUSY_SHARE;
        let used_bytes = router.borrow().group().fsm().memory_bytes();
        let before = resident_bytes();
        if !shared.is_purge_due.swap(false, Relaxed) {
            if !has_surplus(before, used_bytes, is_busy) {
                skips = 0;
                continue;
            }
            if skipped < skips {
                skipped += 1;
                continue;
            }
        }
        recent_blocks::renew();
        if before > AT_ONCE_BYTES {
            return_in_slices().await;
        }
        if resident_bytes() <= MAX_TRIMMED_BYTES {
            os::return_free_memory();
        }
        let is_worth_it = resident_bytes() < before / 16 * 15;
        skips = if is_worth_it { 0 } else { (2 * skips + 1).min(MAX_SKIPPED) };
        skipped = 0;
    }
}

fn resident_bytes() -> u64 {
    os::resident_bytes().unwrap_or(0)
}

/// Whether a process of this size, with a data set of `used_bytes`, should try to return memory.
fn has_surplus(resident_bytes: u64, used_bytes: u64, is_busy: bool) -> bool {
    let spare_bytes = SPARE_BYTES + if is_busy { BUSY_SURPLUS_BYTES } else { 0 };
    resident_bytes >= used_bytes + used_bytes / 4 + spare_bytes
}

/// Returns the free memory of this thread's allocator, and lets other tasks run meanwhile.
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

    #[test]
    fn a_busy_node_holds_up_its_clients_only_to_return_much() {
        let at = |mib: u64| [false, true].map(|is_busy| has_surplus(mib << 20, 8 << 20, is_busy));
        assert_eq!([20, 60, 200, 2000].map(at), [[false; 2], [true, false], [true; 2], [true; 2]]);
    }
}
