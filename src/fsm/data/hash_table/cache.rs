//! Loads the items of the next requests into the CPU caches.
//!
//! The way to an item has four levels: its slot, its leaf, its entry and its record. With millions of
//! keys, the CPU waits for memory at each. So each level is requested for all keys before the next one
//! is read, and the waits overlap.

#![cfg_attr(
    any(target_arch = "x86_64", target_arch = "aarch64"),
    expect(unsafe_code, reason = "stable Rust has the prefetch instructions only as assembly")
)]

use super::{Item, KeyHash, Leaf, Slots};
use crate::request::expected::{Expected, Few};
use crate::types::collection::CACHE_LINE_BYTES;

/// Most entries are within this distance of their likely position.
const NEARBY_ENTRIES: usize = 4;

/// The cache lines of a record that are requested before its length is known. They hold a name and a
/// value of about 100 bytes.
const FIRST_LINES: usize = 3;

/// The most cache lines of a record that are requested. The CPU loads the rest of a longer one by itself.
const MOST_LINES: usize = 9;

/// Asks the CPU for the cache line at an address, without waiting for it.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
#[inline(always)]
fn request_at(address: *const u8) {
    use std::arch::asm;

    // SAFETY: A prefetch changes neither memory nor a register, and faults at no address.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!("prefetcht0 [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
        #[cfg(target_arch = "aarch64")]
        asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
}

/// On other processors, the loop of the next level loads the line. Its loads overlap too.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn request_at(_address: *const u8) {}

/// Requests the cache lines at both ends of a value.
#[inline(always)]
fn request<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    request_at(start);
    request_at(start.wrapping_add(size_of_val(value).saturating_sub(1)));
}

/// Requests these cache lines of a record, as far as the bytes reach.
#[inline(always)]
fn request_lines(bytes: &[u8], lines: std::ops::Range<usize>) {
    for byte in lines.map_while(|line| bytes.get(line * CACHE_LINE_BYTES)) {
        if cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) {
            request_at(byte);
        } else {
            std::hint::black_box(*byte);
        }
    }
}

impl Slots {
    /// Loads items that will be used next into the CPU caches.
    pub fn prefetch(&self, keys: &Expected) {
        let hashes = self.prefetched.borrow_mut().replace(&keys.names, &self.hasher);
        for key_hash in &hashes {
            request(&self.slots[key_hash.slot()]);
        }

        let mut leaves = Few::<(KeyHash, &Leaf)>::new();
        for &key_hash in &hashes {
            let slot = &self.slots[key_hash.slot()];
            let Some(number) = slot.leaf(key_hash) else { continue };
            let leaf = &slot.leaves[number];
            request(leaf);
            leaves.push((key_hash, leaf));
        }

        for (key_hash, leaf) in &leaves {
            let likely = leaf.likely_position(key_hash.tag());
            let end = leaf.entries.len().min(likely + NEARBY_ENTRIES);
            request(&leaf.entries[likely.saturating_sub(NEARBY_ENTRIES)..end]);
        }

        // Only tags are compared, because comparing a name would wait for its item.
        let mut items = Few::<Item>::new();
        for &(key_hash, leaf) in &leaves {
            let Some(position) = leaf.position(key_hash, |_| true) else { continue };
            let item = self.heap.get(leaf.entries[position].item());
            request_lines(item.bytes_from_start(), 0..FIRST_LINES);
            items.push(item);
        }

        for item in items {
            let lines = item.record_bytes() / CACHE_LINE_BYTES + 2;
            request_lines(item.bytes_from_start(), FIRST_LINES..lines.min(MOST_LINES));
        }
    }
}
