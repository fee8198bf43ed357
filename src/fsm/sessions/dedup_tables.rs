//! The sessions that nodes of other shards use as their
//! [deduplication tables](crate::request::shards::dedup).

use std::sync::Arc;

use bytes::Bytes;

use super::{SessionDecision, Sessions, StoredSession};
use crate::fsm::entries::limits::SessionLimits;
use crate::request::SessionStamp;
use crate::request::shards::dedup::{FIRST_DEDUP_TABLE, SealedTable, WriteId};
use crate::util::format::Format;

/// All deduplication tables count as sessions of the user with this id, so they never evict a
/// client's session.
pub(super) const OWNER: u64 = u64::MAX;

/// A sealed table has this as its highest sequence number.
const SEALED: u64 = u64::MAX;

/// A table of this size stores no further replies. This is a part of the log's format.
const MAX_TABLE_BYTES: u64 = 4 << 20;

impl StoredSession {
    pub(super) fn decide_in_dedup_table(&self, number: u64) -> SessionDecision {
        if self.highest == SEALED {
            return SessionDecision::Expired;
        }
        self.decide(number)
    }

    /// Keeps the reply to a write, and forgets those before the number `oldest`.
    pub(super) fn record_in_dedup_table(
        &mut self,
        write_id: WriteId,
        oldest: u64,
        reply: Option<Bytes>,
    ) {
        self.floor = self.floor.max(oldest.saturating_sub(1));
        self.extend_window(write_id.table, write_id.number, u64::MAX);
        let fits = |reply: &Bytes| self.memory_bytes + reply.len() as u64 <= MAX_TABLE_BYTES;
        let reply = reply.filter(fits);
        self.insert(write_id.table, write_id.number, reply);
    }
}

impl Sessions {
    /// Opens a deduplication table, unless the id is taken or lies outside the range for tables.
    pub(crate) fn open_dedup_table(
        &mut self,
        id: u64,
        index: u64,
        now_ms: u64,
        limits: &SessionLimits,
    ) {
        if id >= FIRST_DEDUP_TABLE && !self.sessions.contains_key(&id) {
            self.insert(
                id,
                Arc::new(StoredSession { owner: OWNER, ..StoredSession::new(index, now_ms) }),
            );
            self.evict(OWNER, limits, Format::V4);
        }
    }

    /// Whether a table exists, and isn't sealed.
    pub(crate) fn is_dedup_table_open(&self, table: u64) -> bool {
        self.sessions.get(&table).is_some_and(|table| table.highest != SEALED)
    }

    /// Whether the table of a write is open, and doesn't have that write yet.
    pub(crate) fn accepts_write_id(&self, stamp: SessionStamp) -> bool {
        let Some((write_id, _)) = WriteId::of(stamp) else { return false };
        let Some(table) = self.sessions.get(&write_id.table) else { return false };
        table.decide_in_dedup_table(write_id.number) == SessionDecision::Execute
    }

    /// Makes a deduplication table refuse all further writes, and returns its contents. Returns
    /// `None` if the table no longer exists.
    pub(crate) fn seal_dedup_table(&mut self, table: u64) -> Option<SealedTable> {
        if table < FIRST_DEDUP_TABLE {
            return None;
        }
        self.update(table, |session| {
            session.highest = SEALED;
            let executed = session.executed.clone().into_iter().collect();
            SealedTable { table, floor: session.floor, executed }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::shards::dedup::WINDOW;
    use crate::request::{Answer, Reply};
    use crate::util::encoding::Reader;

    const TABLE: u64 = FIRST_DEDUP_TABLE + 5;
    const LIMITS: &SessionLimits = &SessionLimits::FORMAT;

    /// Sends a write to the table, and returns whether it was executed.
    fn write(sessions: &mut Sessions, number: u64, oldest: u64) -> bool {
        let stamp = WriteId { table: TABLE, number }.stamp(oldest);
        let is_executed = sessions.decide(stamp, 2, 0, LIMITS) == SessionDecision::Execute;
        if is_executed {
            let reply = Reply::Answers(vec![Answer::Integer(number as i64)]);
            sessions.record(stamp, &reply, LIMITS, Format::V4);
        }
        is_executed
    }

    #[test]
    fn a_sealed_table_lists_the_executed_writes_and_refuses_further_ones() {
        let mut sessions = Sessions::default();
        assert!(!write(&mut sessions, 1, 1), "the table isn't open");
        sessions.open_dedup_table(TABLE, 1, 0, LIMITS);
        for (number, oldest) in [(1, 1), (2, 1), (5, 2), (WINDOW + 1, 2), (3, 2)] {
            assert!(write(&mut sessions, number, oldest));
        }
        let sealed = sessions.seal_dedup_table(TABLE).unwrap();
        let numbers = Vec::from_iter(sealed.executed.iter().map(|(number, _)| *number));
        assert_eq!((sealed.floor, numbers), (1, vec![2, 3, 5, WINDOW + 1]));

        let mut bytes = Vec::new();
        sessions.encode(&mut bytes);
        let mut restored = Sessions::decode(&mut Reader::new(bytes.into())).unwrap();
        assert_eq!(restored, sessions);
        assert!(!write(&mut restored, 4, 2));
        assert_eq!(restored.seal_dedup_table(TABLE), Some(sealed));
    }

    #[test]
    fn a_dedup_table_neither_moves_nor_raises_the_horizon() {
        let mut sessions = Sessions::default();
        sessions.open_dedup_table(TABLE, 1, 0, LIMITS);
        assert_eq!((sessions.summaries().count(), sessions.has_owners()), (0, false));
        sessions.remove_idle(u64::MAX, 1, LIMITS);
        assert_eq!((sessions.count(), sessions.ended), (0, 0));
    }
}
