//! A GET that needs no turn allocates nothing.

#![expect(unsafe_code, reason = "only an allocator can count allocations")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use super::fake::{End, Server};
use crate::request::{Command, Key};

struct CountingAllocator;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is passed on to the system's allocator with the same arguments. The counter is a
// plain number of the thread, so using it neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of this function, which is the same.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Sends sixty GETs in one pipeline, and returns the allocations until all have their replies.
fn allocations_of_reads(server: &mut Server, client: &End) -> usize {
    let reads = ["long", "none", "tiny"].map(|key| format!("*2\r\n$3\r\nGET\r\n$4\r\n{key}\r\n"));
    client.write(reads.concat().repeat(20));

    let before = ALLOCATIONS.get();
    server.settle();
    let allocations = ALLOCATIONS.get() - before;

    assert_eq!(client.read(), "$6\r\nlonger\r\n$-1\r\n$1\r\nv\r\n".repeat(20));
    allocations
}

#[test]
fn the_gets_of_a_pipeline_allocate_nothing() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.serve_reads_at_once();
    let set = |name, value| Command::set(Key::new(name), value);
    server.store_in_router(vec![set("long", "longer"), set("tiny", "v")]);

    // The first reads let the buffers grow.
    allocations_of_reads(&mut server, &client);

    // A few belong to the round and to the fake socket.
    let allocations = allocations_of_reads(&mut server, &client);
    assert!(allocations < 10, "{allocations} allocations");
    assert_eq!(server.executed, 0, "no read has needed a turn");
}
