//! How a node learns the outcome of its writes to another shard, after their tunnel has broken.
//!
//! A *deduplication table* is a session that belongs to a node of another shard. That node stamps
//! the writes of all its clients with it, and the shard keeps their replies. If the tunnel breaks,
//! the node *seals* the table: the shard then refuses its writes permanently, and returns the
//! replies that it has kept. So for each write, the node either gets its stored reply, or knows
//! that it had no effect.
//!
//! A write that has a stamp of its client's session keeps it, and names the table in its auth
//! context. The seal stops it too, but only the client can ask for its reply.
//!
//! Unlike other sessions, a table stays in its shard when slots move, and no write is sent twice
//! with the same stamp.

use bytes::Bytes;

use crate::request::SessionStamp;
pub(crate) use crate::request::released::TABLE_ENDED;
use crate::util::encoding::{Malformed, Reader, wire_structs};

/// The ids of deduplication tables begin here. Those of other sessions are serial numbers of
/// entries, which stay far below.
pub const FIRST_DEDUP_TABLE: u64 = 1 << 63;

/// Within one table, the numbers of the writes that have no reply yet differ by less than this.
pub const WINDOW: u64 = 1 << 15;

/// The id of a write in a deduplication table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId {
    /// The id of the table.
    pub table: u64,
    /// The number of the write, from 1.
    pub number: u64,
}

impl WriteId {
    /// Returns the stamp of the write. It also tells the shard that the node has the replies to all
    /// writes before the number `oldest`, so that the table can forget them.
    pub fn stamp(self, oldest: u64) -> SessionStamp {
        let lag = self.number - oldest;
        assert!(lag < WINDOW, "a full deduplication table accepts no further write");
        SessionStamp { session: self.table, sequence: self.number * WINDOW + lag }
    }

    /// Reads a stamp, unless it is one of an ordinary session. Returns the write's id and `oldest`.
    pub fn of(stamp: SessionStamp) -> Option<(Self, u64)> {
        if stamp.session < FIRST_DEDUP_TABLE {
            return None;
        }
        let number = stamp.sequence / WINDOW;
        let oldest = number.saturating_sub(stamp.sequence % WINDOW);
        Some((Self { table: stamp.session, number }, oldest))
    }
}

/// The contents of a sealed deduplication table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedTable {
    /// Its id.
    pub table: u64,
    /// It has forgotten the writes up to this number.
    pub floor: u64,
    /// The executed writes above that, in the order of their numbers. Each has its encoded reply,
    /// unless that was too large to keep.
    pub executed: Vec<(u64, Option<Bytes>)>,
}

wire_structs! { SealedTable { table, floor, executed } }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_has_the_write_id_and_the_oldest_write_without_a_reply() {
        for (number, oldest) in [(1, 1), (WINDOW, 1), (1 << 40, (1 << 40) - 5)] {
            let write_id = WriteId { table: FIRST_DEDUP_TABLE + 9, number };
            assert_eq!(WriteId::of(write_id.stamp(oldest)), Some((write_id, oldest)));
        }
        assert_eq!(WriteId::of(SessionStamp { session: 1 << 53, sequence: 1 }), None);
    }
}
