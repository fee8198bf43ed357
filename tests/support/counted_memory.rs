//! The allocator of a suite that asserts how much memory a test takes.

#![expect(unsafe_code, reason = "memory is counted by a global allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicU16};

/// Counts the bytes that each thread has allocated, and that no thread has freed. Each block ends with
/// the number of its thread, because I/O threads free the replies that they have sent.
struct CountingAllocator;

static NEXT_THREAD: AtomicU16 = AtomicU16::new(0);

/// The bytes of each thread that other threads have freed.
static FREED_ELSEWHERE: [AtomicIsize; 1 << 16] = [const { AtomicIsize::new(0) }; 1 << 16];

thread_local! {
    static THREAD: u16 = NEXT_THREAD.fetch_add(1, Relaxed);
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn this_thread() -> u16 {
    THREAD.with(|&thread| thread)
}

fn with_number(layout: Layout) -> Layout {
    Layout::from_size_align(layout.size() + size_of::<u16>(), layout.align()).unwrap()
}

/// Counts a new block, unless it is null.
///
/// # Safety
///
/// The block has room for the number behind `bytes`.
unsafe fn count_new(block: *mut u8, bytes: usize) -> *mut u8 {
    if !block.is_null() {
        // SAFETY: the caller guarantees the room.
        unsafe { block.add(bytes).cast::<u16>().write_unaligned(this_thread()) };
        ALLOCATED.set(ALLOCATED.get() + bytes as isize);
        PEAK.set(PEAK.get().max(allocated_bytes()));
    }
    block
}

/// # Safety
///
/// [`count_new`] has counted the block with this size.
unsafe fn count_freed(block: *mut u8, bytes: usize) {
    // SAFETY: `count_new` has written the number.
    let thread = unsafe { block.add(bytes).cast::<u16>().read_unaligned() };
    if thread == this_thread() {
        ALLOCATED.set(ALLOCATED.get() - bytes as isize);
    } else {
        FREED_ELSEWHERE[usize::from(thread)].fetch_add(bytes as isize, Relaxed);
    }
}

// SAFETY: every call is passed on to the system's allocator, for a block with the same alignment and two
// more bytes. The counters are plain numbers, so using them doesn't allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the size isn't zero, and has room for the number.
        unsafe { count_new(System.alloc(with_number(layout)), layout.size()) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees that the block comes from this allocator, with this layout.
        unsafe {
            count_freed(pointer, layout.size());
            System.dealloc(pointer, with_number(layout));
        }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the same holds here, and the new block has room for the number.
        unsafe {
            count_freed(pointer, layout.size());
            count_new(System.realloc(pointer, with_number(layout), bytes + size_of::<u16>()), bytes)
        }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Calls a function. Returns its result and the most memory that it held at a time.
pub fn peak_memory<T>(function: impl FnOnce() -> T) -> (T, usize) {
    let before = allocated_bytes();
    PEAK.set(before);
    let result = function();
    (result, usize::try_from(PEAK.get() - before).expect("the peak is at least the initial value"))
}

/// The bytes that this thread has allocated and that no thread has freed.
pub fn allocated_bytes() -> isize {
    ALLOCATED.get() - FREED_ELSEWHERE[usize::from(this_thread())].load(Relaxed)
}
