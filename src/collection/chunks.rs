//! A string in rows, so that a change of one bit doesn't copy and hash megabytes.
//!
//! Row `n` has the bytes from `n * CHUNK_BYTES` on. No row is missing, and only the last is shorter.

use super::row::Name;
use super::rows::Rows;

/// The length of a full chunk. A part of the format.
pub const CHUNK_BYTES: usize = 1024;

/// The name of the chunk with this number.
pub fn chunk_name(number: usize) -> Name<'static> {
    Name::new(0, number as u64, &[])
}

/// The length of the string.
pub fn joined_len(chunks: &Rows) -> usize {
    chunks.iter().next_back().map_or(0, |last| (chunks.len() - 1) * CHUNK_BYTES + last.value.len())
}

/// The whole string.
pub fn joined(chunks: &Rows) -> Vec<u8> {
    chunks.iter().map(|chunk| chunk.value).collect::<Vec<_>>().concat()
}
