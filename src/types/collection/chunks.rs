//! A string in rows, so that a change of one byte doesn't copy and hash megabytes.
//!
//! Row `n` has the bytes from `n * CHUNK_BYTES` on. No row is missing, and only the last is shorter.
//!
//! A string becomes such rows when a part of it changes: above 4 KiB for a bit, and above 16 KiB
//! for APPEND and SETRANGE. In return it takes about 14 % more memory, and GET has to copy it.

use std::ops::Range;

use super::row::{Name, Row};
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

/// A part of the string. The range has to lie within it.
pub fn joined_part(chunks: &Rows, bytes: Range<usize>) -> Vec<u8> {
    let mut part = Vec::with_capacity(bytes.len());
    let mut skipped = bytes.start % CHUNK_BYTES;
    for chunk in chunks.range(bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES)) {
        let rest = &chunk.value[skipped..];
        skipped = 0;
        let missing = bytes.len() - part.len();
        part.extend_from_slice(&rest[..rest.len().min(missing)]);
    }
    part
}

/// Writes bytes from an offset on. If that lies beyond the end, zeros fill the gap.
pub fn overwrite(chunks: &mut Rows, offset: usize, part: &[u8]) {
    // A whole string is being split. Building its tree at once saves two searches for each chunk.
    if offset == 0 && chunks.is_empty() && chunks.flat().is_none() {
        let row = |(number, value)| Row { name: chunk_name(number), value };
        *chunks = Rows::tree_of(&Vec::from_iter(part.chunks(CHUNK_BYTES).enumerate().map(row)));
        return;
    }

    let end = offset + part.len();
    let first = offset.min(joined_len(chunks)) / CHUNK_BYTES;
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    for number in first..end.div_ceil(CHUNK_BYTES) {
        let start = number * CHUNK_BYTES;
        let written = offset.max(start)..end.min(start + CHUNK_BYTES);
        chunk.clear();
        chunk.extend_from_slice(chunks.get(chunk_name(number)).unwrap_or_default());
        chunk.resize(chunk.len().max(written.end - start), 0);

        // A chunk in the gap before `offset` gets only zeros.
        if !written.is_empty() {
            let source = &part[written.start - offset..written.end - offset];
            chunk[written.start - start..written.end - start].copy_from_slice(source);
        }
        chunks.put(chunk_name(number), &chunk);
    }
}
