//! The allocator of `cached`: that of the system, except that a thread frees the large blocks.
//!
//! Returning the 20 MB of a large request to the system takes several milliseconds. Such memory is
//! shared by the front end, the log and the links, and any of them may drop the last reference in
//! the event loop. The allocator is the one place that sees all these cases.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use super::os;
use crate::fsm::heap::BLOCK_BYTES;

/// Maximum number of blocks in the queue. Further ones are freed at once, so that unused memory
/// can't pile up.
const MAX_QUEUED: usize = 8;

/// Memory of the system's allocator that nothing refers to any more. Dropping this frees it.
struct Unused(*mut u8, Layout);

// SAFETY: this is the only pointer to the block, and any thread may free a block.
unsafe impl Send for Unused {}

impl Drop for Unused {
    fn drop(&mut self) {
        // SAFETY: `System` has allocated the block with this layout, and it is freed only here.
        unsafe { System.dealloc(self.0, self.1) }
    }
}

/// An allocator that frees all blocks at once until it is started.
pub struct Allocator(OnceLock<SyncSender<Unused>>);

impl Allocator {
    /// Creates an allocator without a thread.
    pub const fn unstarted() -> Self {
        Self(OnceLock::new())
    }

    /// Starts the thread. If that fails, large blocks are still freed at once.
    pub fn start(&self) {
        let (queue, blocks) = sync_channel::<Unused>(MAX_QUEUED);
        // SAFETY: nothing refers to a block any more, and it is freed only afterwards.
        let empty = |block: Unused| unsafe { os::release_pages(block.0, block.1.size()) };
        let free_all = move || blocks.iter().for_each(empty);
        if std::thread::Builder::new().name("free".to_owned()).spawn(free_all).is_ok() {
            let _ = self.0.set(queue);
        }
    }

    /// Queues a block, or drops it. The queue has a fixed size, so this allocates nothing.
    #[cold]
    fn free_later(&self, block: Unused) {
        if let Some(queue) = self.0.get() {
            let _ = queue.try_send(block);
        }
    }
}

// SAFETY: each call is passed on to `System` with the same arguments, that of `dealloc` maybe
// later.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { System.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let block = Unused(block, layout);
        if layout.size() >= BLOCK_BYTES {
            self.free_later(block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_blocks_are_queued_and_only_while_the_queue_has_room() {
        let (queue, blocks) = sync_channel(2);
        let allocator = Allocator(queue.into());
        for size in [1, BLOCK_BYTES, BLOCK_BYTES - 1, BLOCK_BYTES + 1, BLOCK_BYTES + 2] {
            let layout = Layout::array::<u8>(size).unwrap();
            // SAFETY: the layout isn't empty, and the block is freed with the same one.
            unsafe { allocator.dealloc(allocator.alloc(layout), layout) };
        }
        let sizes: Vec<_> = blocks.try_iter().map(|block| block.1.size()).collect();
        assert_eq!(sizes, [BLOCK_BYTES, BLOCK_BYTES + 1]);
    }
}
