//! The watermark: a record of how far a segment was synced.
//!
//! A segment is full of zeros before batches are written to it. So zeros can mean that the log ends
//! there, or that the disk has lost a page. The watermark tells them apart: everything before it was
//! synced once, so if it can't be read back, the disk is damaged.
//!
//! ```text
//!  ┌───────┬───────┬─────────────┬───────────┬─────────┬───────┬────────┐
//!  │ magic │ crc   │ segment u64 │ batch u64 │ end u64 │ chain │ closed │  40 bytes
//!  │ u32   │ u32   │             │           │         │ u32   │ u32    │  of a sector
//!  └───────┴───────┴─────────────┴───────────┴─────────┴───────┴────────┘
//!   crc: over all fields behind it · batch: the last synced one · end: the offset
//!   behind it · chain: the CRC of its seal · closed: 1 once the next segment is
//!   durable, so that the loss of the newest segment is noticed
//! ```
//!
//! After every eighth batch or so, a watermark is written when the sync of the batch has returned. The
//! sync of the next batch makes it durable. So a watermark needs no sync of its own, but under load it
//! is a few batches behind. When the journal is idle or a segment closes, the watermark is written and
//! synced at once. A watermark after every batch would be a second page for each sync, which costs a
//! single client 90 of 480 µs per write.
//!
//! Watermarks are written to two sectors in turn, because a power cut can destroy the sector that is
//! being written. Recovery relies on these rules:
//!
//! 1. If one sector is destroyed, the other one holds the previous watermark. That one is durable,
//!    because there was a sync in between.
//! 2. An intact watermark is true, because it was written after the sync that it reports.
//! 3. If both sectors are zeros, nothing is known to be synced: no watermark was written yet, or the
//!    first one didn't reach the disk.
//! 4. If both sectors were written but hold no watermark, the disk is damaged, because crashes destroy
//!    only one of them.
//!
//! Rule 4 holds for these reasons:
//!
//! - A watermark is only written when the previous one is durable. `sync_batch` and `do_idle_work` write
//!   one if a batch was synced since, `rotate` and recovery sync the segment first, and
//!   `write_watermark` checks it.
//! - A watermark replaces the older of the two, or the one that was destroyed. So repeated crashes
//!   destroy the same sector.
//! - After a failed sync, a sector still holds what it held before.
//! - Only the last segment is written to, and the one before it is closed. A new segment is all zeros
//!   and synced before it gets its name, because files are never reused.

use byteorder::{ByteOrder, LittleEndian};

use super::record::{Position, SECTOR_BYTES};

const MAGIC: u32 = 0x4b52_4d52; // "RMRK"
const USED_BYTES: usize = 40;

/// A record of how far a segment was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// The number of the segment. It is only used to check the watermark.
    pub segment: u64,
    /// The offset after the last synced batch.
    pub end: u64,
    /// The position of the next batch.
    pub position: Position,
    /// Whether the next batch is in the next segment, which is durable.
    pub closed: bool,
}

impl Watermark {
    /// The offsets of the two sectors that hold marks.
    pub const SLOTS: [u64; 2] = [SECTOR_BYTES as u64, 2 * SECTOR_BYTES as u64];

    /// Encodes the watermark as one sector.
    pub fn encode(&self) -> [u8; SECTOR_BYTES] {
        let mut sector = [0; SECTOR_BYTES];
        LittleEndian::write_u32(&mut sector[0..4], MAGIC);
        LittleEndian::write_u64(&mut sector[8..16], self.segment);
        LittleEndian::write_u64(&mut sector[16..24], self.position.batch - 1);
        LittleEndian::write_u64(&mut sector[24..32], self.end);
        LittleEndian::write_u32(&mut sector[32..36], self.position.chain);
        LittleEndian::write_u32(&mut sector[36..40], u32::from(self.closed));

        let crc = crc32fast::hash(&sector[8..USED_BYTES]);
        LittleEndian::write_u32(&mut sector[4..8], crc);
        sector
    }

    /// Decodes a sector. `None` if it holds no intact watermark of this segment.
    pub fn decode(sector: &[u8], segment: u64) -> Option<Self> {
        let sector = sector.get(..USED_BYTES)?;
        let is_intact = LittleEndian::read_u32(&sector[0..4]) == MAGIC
            && LittleEndian::read_u32(&sector[4..8]) == crc32fast::hash(&sector[8..])
            && LittleEndian::read_u64(&sector[8..16]) == segment;
        if !is_intact {
            return None;
        }

        let batch = LittleEndian::read_u64(&sector[16..24]).checked_add(1)?;
        let chain = LittleEndian::read_u32(&sector[32..36]);
        let end = LittleEndian::read_u64(&sector[24..32]);
        let closed = LittleEndian::read_u32(&sector[36..40]) != 0;
        Some(Self { segment, end, position: Position { batch, chain }, closed })
    }

    /// Finds the latest watermark in the bytes of a segment. Returns the number of its sector, 0 or 1,
    /// and the watermark.
    pub fn find(bytes: &[u8], segment: u64) -> Option<(usize, Self)> {
        (0..2)
            .filter_map(|slot| {
                let sector = bytes.get(Self::SLOTS[slot] as usize..)?;
                Some((slot, Self::decode(sector, segment)?))
            })
            .max_by_key(|(_, watermark)| (watermark.position.batch, watermark.closed))
    }

    /// Whether both sectors were written but hold no watermark: rule 4 of the module.
    pub fn are_destroyed(bytes: &[u8], segment: u64) -> bool {
        (0..2).all(|slot| Self::is_destroyed(bytes, segment, slot))
    }

    /// Whether one sector was written but holds no watermark.
    pub(super) fn is_destroyed(bytes: &[u8], segment: u64, slot: usize) -> bool {
        let at = Self::SLOTS[slot] as usize;
        let sector = bytes.get(at..at + SECTOR_BYTES).unwrap_or_default();
        sector.iter().any(|&byte| byte != 0) && Self::decode(sector, segment).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(batch: u64) -> Watermark {
        Watermark { segment: 4, end: 8192, position: Position { batch, chain: 77 }, closed: false }
    }

    #[test]
    fn the_latest_intact_watermark_counts() {
        let mut bytes = vec![0; 3 * SECTOR_BYTES];
        assert_eq!(Watermark::find(&bytes, 4), None, "zeros are not a mark");

        for (slot, watermark) in Watermark::SLOTS.into_iter().zip([mark(2), mark(3)]) {
            bytes[slot as usize..slot as usize + SECTOR_BYTES].copy_from_slice(&watermark.encode());
        }
        assert_eq!(Watermark::find(&bytes, 4), Some((1, mark(3))));
        assert_eq!(Watermark::find(&bytes, 5), None, "a mark of another segment");

        bytes[Watermark::SLOTS[1] as usize + 30] ^= 1;
        assert_eq!(Watermark::find(&bytes, 4), Some((0, mark(2))), "the other mark is left");
    }
}
