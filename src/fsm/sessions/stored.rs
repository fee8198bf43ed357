//! The form in which a snapshot has the sessions.

use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Sessions, StoredSession, dedup_tables, reply};
use crate::request::shards::dedup::FIRST_DEDUP_TABLE;
use crate::util::encoding::{Malformed, Reader, Wire, put_bytes};

impl Sessions {
    /// Appends `count u32 | (session u64, user u64) …`, without the sessions of `default`.
    pub fn encode_owners(&self, buffer: &mut Vec<u8>) {
        let owners =
            self.sessions.range(..FIRST_DEDUP_TABLE).map(|(&id, session)| (id, session.owner));
        owners.filter(|&(_, owner)| owner != 0).collect::<Vec<_>>().encode(buffer);
    }

    /// Reads what [`Sessions::encode_owners`] wrote.
    pub fn decode_owners(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        for (id, owner) in Vec::<(u64, u64)>::decode(reader)? {
            self.update(id, |session| session.owner = owner).ok_or(Malformed("unknown session"))?;
        }
        Ok(())
    }

    /// Appends the encoding of all sessions:
    ///
    /// ```text
    /// sessions | count u32 | session …
    /// session  | id u64 | floor u64 | highest u64 | last_used_ms u64 | last_used_index u64 |
    ///          | count u32 | (sequence u64, kept u8, and if kept: length u32, reply …) …
    /// ```
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        put_count(buffer, self.sessions.len());
        for (&id, session) in &self.sessions {
            buffer.put_u64_le(id);
            buffer.put_u64_le(session.floor);
            buffer.put_u64_le(session.highest);
            buffer.put_u64_le(session.last_used_ms);
            buffer.put_u64_le(session.last_used_index);

            put_count(buffer, session.executed.len());
            for (&sequence, reply) in &session.executed {
                buffer.put_u64_le(sequence);
                buffer.put_u8(u8::from(reply.is_some()));
                if let Some(bytes) = reply {
                    put_bytes(buffer, bytes);
                }
            }
        }
    }

    /// Reads what [`Sessions::encode`] wrote, and computes the sums again.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let mut sessions = Self::default();
        for _ in 0..reader.count(5 * 8 + 4)? {
            let id = reader.u64()?;
            let session = decode_session(id, reader)?;
            if sessions.sessions.contains_key(&id) {
                return Err(Malformed("two sessions have the same id"));
            }
            sessions.insert(id, Arc::new(session));
        }
        Ok(sessions)
    }
}

fn decode_session(id: u64, reader: &mut Reader) -> Result<StoredSession, Malformed> {
    let mut session = StoredSession::new(0, 0);
    if id >= FIRST_DEDUP_TABLE {
        session.owner = dedup_tables::OWNER;
    }
    session.floor = reader.u64()?;
    session.highest = reader.u64()?;
    session.last_used_ms = reader.u64()?;
    session.last_used_index = reader.u64()?;

    for _ in 0..reader.count(8 + 1)? {
        let sequence = reader.u64()?;
        let reply = if reader.bool()? { Some(decode_kept_reply(reader.bytes()?)?) } else { None };
        if sequence <= session.floor || sequence > session.highest {
            return Err(Malformed("a sequence number is outside the window"));
        }
        if session.executed.contains_key(&sequence) {
            return Err(Malformed("a sequence number appears twice"));
        }
        session.insert(id, sequence, reply);
    }
    Ok(session)
}

/// Checks a kept reply and copies it. Without the copy, it would keep all of the input in memory.
fn decode_kept_reply(bytes: Bytes) -> Result<Bytes, Malformed> {
    reply::decode(bytes.clone())?;
    Ok(Bytes::copy_from_slice(&bytes))
}

fn put_count(buffer: &mut Vec<u8>, count: usize) {
    buffer.put_u32_le(u32::try_from(count).expect("the limits on sessions are far below 2^32"));
}
