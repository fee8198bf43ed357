//! Random bytes for values, so that compression can't make a server's snapshots cheap.

use std::cell::Cell;

thread_local! {
    /// The state of the generator (splitmix64). Every run begins with the same one.
    static STATE: Cell<u64> = const { Cell::new(0) };
}

/// Returns the next random number.
pub fn number() -> u64 {
    let state = STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Appends this many random bytes.
pub fn put(count: usize, output: &mut Vec<u8>) {
    let end = output.len() + count;
    while output.len() < end {
        output.extend_from_slice(&number().to_le_bytes());
    }
    output.truncate(end);
}
