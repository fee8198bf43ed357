//! The allocator of `cached`: mimalloc for small blocks, and that of the system for all others.
//! A thread frees the largest blocks.
//!
//! A script makes hundreds of small blocks, for which mimalloc is much faster. Most of the data set
//! lies in larger ones, whose return to the system `os` controls.
//!
//! Returning the 20 MB of a large request to the system takes several milliseconds. Such memory is
//! shared by the front end, the log and the links, and any of them may drop the last reference in
//! the event loop. The allocator is the one place that sees all these cases.

#![expect(unsafe_code, reason = "an allocator works on raw pointers")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use mimalloc::MiMalloc;

use crate::fsm::data::heap::BLOCK_BYTES;
use crate::os;

/// The size up to which a block comes from mimalloc.
const SMALL_BYTES: usize = 1024;

fn is_small(layout: Layout) -> bool {
    layout.size() <= SMALL_BYTES
}

/// Maximum number of blocks in the queue. Further ones are freed at once, so that unused memory
/// can't pile up.
const MAX_QUEUED: usize = 8;

/// Memory of the system's allocator that nothing refers to any more. Dropping this frees it.
struct Unused {
    start: *mut u8,
    layout: Layout,
}

// SAFETY: this is the only pointer to the block, and any thread may free a block.
unsafe impl Send for Unused {}

impl Drop for Unused {
    fn drop(&mut self) {
        // SAFETY: `System` has allocated the block with this layout, and it is freed only here.
        unsafe { System.dealloc(self.start, self.layout) }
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
        let free_all = move || {
            for block in blocks {
                // SAFETY: nothing refers to a block any more, and it is freed only afterwards.
                unsafe { os::release_pages(block.start, block.layout.size()) };
            }
        };

        let spawned = std::thread::Builder::new().name("free".to_owned()).spawn(free_all);
        if spawned.is_ok() {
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

// SAFETY: the layout of a block says which allocator owns it, and each call is passed on to that one,
// `dealloc` maybe later. A block that would change its owner is copied.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { if is_small(layout) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe {
            if is_small(layout) {
                MiMalloc.alloc_zeroed(layout)
            } else {
                System.alloc_zeroed(layout)
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that the new size makes a valid layout, and the old layout
        // names the block's owner. A copy goes to a new block, and fits both.
        unsafe {
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            match (is_small(layout), is_small(wanted)) {
                (true, true) => MiMalloc.realloc(block, layout, size),
                (false, false) => System.realloc(block, layout, size),
                _ => {
                    let new = self.alloc(wanted);
                    if !new.is_null() {
                        new.copy_from_nonoverlapping(block, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    new
                }
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_small(layout) {
            // SAFETY: a block with a small layout has come from mimalloc.
            return unsafe { MiMalloc.dealloc(block, layout) };
        }

        // A block that isn't queued is dropped here, which frees it.
        let block = Unused { start: block, layout };
        if layout.size() >= BLOCK_BYTES {
            self.free_later(block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_when_it_changes_its_owner() {
        let allocator = Allocator::unstarted();
        let layout = |size| Layout::array::<u8>(size).unwrap();
        // SAFETY: each call names the present size of the block, which is never below 4.
        unsafe {
            let mut block = allocator.alloc(layout(4));
            block.cast::<[u8; 4]>().write(*b"text");
            for &[old, new] in
                [4, 9, 100, 600, SMALL_BYTES, SMALL_BYTES + 1, 9999, 4].array_windows()
            {
                block = allocator.realloc(block, layout(old), new);
                assert_eq!(&block.cast::<[u8; 4]>().read(), b"text");
            }
            allocator.dealloc(block, layout(4));
        }
    }

    #[test]
    fn only_large_blocks_are_queued_and_only_while_the_queue_has_room() {
        let (queue, blocks) = sync_channel(2);
        let allocator = Allocator(queue.into());
        for size in [1, BLOCK_BYTES, BLOCK_BYTES - 1, BLOCK_BYTES + 1, BLOCK_BYTES + 2] {
            let layout = Layout::array::<u8>(size).unwrap();
            // SAFETY: the layout isn't empty, and the block is freed with the same one.
            unsafe { allocator.dealloc(allocator.alloc(layout), layout) };
        }
        let sizes: Vec<_> = blocks.try_iter().map(|block| block.layout.size()).collect();
        assert_eq!(sizes, [BLOCK_BYTES, BLOCK_BYTES + 1]);
    }
}
