//! The allocator of a suite that asserts how much memory a test takes.

#![expect(unsafe_code, reason = "memory is counted by a global allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Counts the bytes that each thread has allocated and not freed.
struct CountingAllocator;

thread_local! {
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn count(bytes: isize) {
    let memory = ALLOCATED.get() + bytes;
    ALLOCATED.set(memory);
    PEAK.set(PEAK.get().max(memory));
}

// SAFETY: every call is passed on to the system's allocator with the same arguments. The counters
// are plain numbers of the thread, so using them neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(bytes as isize - layout.size() as isize);
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.realloc(pointer, layout, bytes) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Calls a function. Returns its result and the most memory that it held at a time.
pub fn peak_memory<T>(function: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.get();
    PEAK.set(before);
    let result = function();
    (result, usize::try_from(PEAK.get() - before).expect("the peak is at least the initial value"))
}

/// The bytes that this thread has allocated and not freed.
pub fn allocated_bytes() -> isize {
    ALLOCATED.get()
}
