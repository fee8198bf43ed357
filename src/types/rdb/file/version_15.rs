//! RDB version 15, which Redis 8.10 writes. It adds compact hashes, and changes nothing else.
//!
//! RESTORE runs when an entry is applied, so it has to refuse this version on all nodes alike, as
//! version 0.4 does. The import therefore gives such a payload the previous version number.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use crate::types::rdb::{REDIS_8_8, has_right_checksum, seal};

pub(super) const REDIS_8_10: u16 = 15;

/// The types of compact hashes, and the record with the field names that they share.
pub(super) const COMPACT_HASHES: RangeInclusive<u8> = 29..=32;
pub(super) const HASH_TEMPLATE: u8 = 242;

/// The reason why such a key is left out.
pub(super) const IS_COMPACT: &str = "it is a compact hash of Redis 8.10";

/// The error for a file. Without a decoder for these records, their end can't be found.
pub(super) const HAS_COMPACT: &str = "it has compact hashes of Redis 8.10, which can't be read: \
                                      store them as ordinary hashes first";

/// Returns a payload of DUMP or FUNCTION DUMP in a version that nodes accept, or the reason why there
/// is none. A payload that is damaged or of another version stays as it is.
pub fn downgraded(payload: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
    let Some((body, &[low, high, ..])) = payload.split_last_chunk::<10>() else {
        return Ok(payload.into());
    };
    // A new checksum would hide the damage.
    if u16::from_le_bytes([low, high]) != REDIS_8_10 || !has_right_checksum(payload) {
        return Ok(payload.into());
    }
    if body.first().is_some_and(|code| COMPACT_HASHES.contains(code)) {
        return Err(IS_COMPACT);
    }
    Ok(seal(body.to_vec(), REDIS_8_8).into())
}
