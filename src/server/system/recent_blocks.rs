//! The small blocks that a thread has freed last, which it gets again first.
//!
//! A request allocates about ten blocks, and frees them within microseconds. mimalloc hands out all
//! other free blocks of a page before it reuses such a block, so each allocation would miss the CPU
//! cache. Here, a thread keeps a short stack of free blocks for each size.
//!
//! Only a thread that lives as long as the process keeps any, because they wouldn't be freed when
//! it exits.

#![expect(unsafe_code, reason = "a free block holds the pointer to the next one")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr;

use mimalloc::MiMalloc;

/// The sizes of blocks are multiples of this, and so are their addresses.
const STEP_BYTES: usize = 16;

/// The number of sizes. The largest has 512 bytes.
const SIZES: usize = 32;

/// The most blocks of one size that a thread keeps. Each may keep its page from being returned.
const KEPT_BLOCKS: usize = 16;

/// The free blocks of one size.
struct Stack {
    /// The block that was freed last, or null. Each block begins with the pointer to the next.
    top: Cell<*mut u8>,
    /// The number of further blocks that the stack may take.
    room: Cell<usize>,
}

thread_local! {
    static STACKS: [Stack; SIZES] =
        const { [const { Stack { top: Cell::new(ptr::null_mut()), room: Cell::new(0) } }; SIZES] };
}

/// One of the sizes. All its blocks have the same layout, so each can serve any of its allocations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Size(usize);

impl Size {
    /// The size that serves a layout, if there is one.
    #[inline]
    pub fn of(layout: Layout) -> Option<Self> {
        let number = layout.size().wrapping_sub(1) / STEP_BYTES;
        (number < SIZES && layout.align() <= STEP_BYTES).then_some(Self(number))
    }

    #[inline]
    fn layout(self) -> Layout {
        Layout::from_size_align((self.0 + 1) * STEP_BYTES, STEP_BYTES).expect("it is small")
    }

    /// Returns a block, or null if there is no memory.
    #[inline]
    pub fn allocate(self) -> *mut u8 {
        // SAFETY: the layout isn't empty.
        self.pop().unwrap_or_else(|| unsafe { MiMalloc.alloc(self.layout()) })
    }

    #[inline]
    fn pop(self) -> Option<*mut u8> {
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[self.0];
            let block = top.get();
            if block.is_null() {
                return None;
            }
            // SAFETY: the stack owns the block, and `free` has written a pointer to its beginning.
            top.set(unsafe { block.cast::<*mut u8>().read() });
            room.set(room.get() + 1);
            Some(block)
        })
    }

    /// Frees a block.
    ///
    /// # Safety
    ///
    /// [`Self::allocate`] has returned it for this size, on any thread, and nothing refers to it.
    #[inline]
    pub unsafe fn free(self, block: *mut u8) {
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[self.0];
            if room.get() == 0 {
                // SAFETY: mimalloc has allocated the block with this layout.
                return unsafe { MiMalloc.dealloc(block, self.layout()) };
            }
            // SAFETY: every block has the size and the alignment for a pointer.
            unsafe { block.cast::<*mut u8>().write(top.replace(block)) };
            room.set(room.get() - 1);
        });
    }
}

/// Lets this thread keep blocks from now on, and frees those that it has kept so far.
pub(in crate::server) fn renew() {
    for size in (0..SIZES).map(Size) {
        while let Some(block) = size.pop() {
            // SAFETY: the stack has owned the block, which mimalloc has allocated with this layout.
            unsafe { MiMalloc.dealloc(block, size.layout()) };
        }
        STACKS.with(|stacks| stacks[size.0].room.set(KEPT_BLOCKS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_for(bytes: usize, align: usize) -> Option<Size> {
        Size::of(Layout::from_size_align(bytes, align).unwrap())
    }

    #[test]
    fn a_block_is_large_enough_for_every_layout_of_its_size() {
        for bytes in 1..=SIZES * STEP_BYTES {
            let block_bytes = size_for(bytes, 8).unwrap().layout().size();
            assert!((bytes..bytes + STEP_BYTES).contains(&block_bytes), "{bytes}");
        }
        assert_eq!([size_for(SIZES * STEP_BYTES + 1, 8), size_for(64, 32)], [None, None]);
    }

    #[test]
    fn a_thread_gets_its_last_freed_blocks_again_only_after_it_has_asked_for_that() {
        let size = size_for(100, 8).unwrap();
        let free_some = || {
            let blocks = Vec::from_iter((0..2 * KEPT_BLOCKS).map(|_| size.allocate()));
            // SAFETY: each block was just allocated with this size.
            blocks.iter().for_each(|&block| unsafe { size.free(block) });
            blocks
        };
        free_some();
        assert_eq!(size.pop(), None);

        renew();
        let blocks = free_some();
        let kept = Vec::from_iter(std::iter::from_fn(|| size.pop()));
        assert!(kept.iter().rev().eq(&blocks[..KEPT_BLOCKS]));

        free_some();
        renew();
        assert_eq!(size.pop(), None);
    }
}
