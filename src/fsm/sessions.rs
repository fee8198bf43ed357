//! Sessions: a write that a client sends twice is executed only once.
//!
//! A log entry opens a session, and the entry's serial number is the session's id. So an id is
//! never used twice, not even by a cluster that is set up afresh. Only a single node whose directory
//! is rolled back repeats ids, which clients detect by the window.
//!
//! The writes of a session have rising numbers above 0, and several of them can be pending at once,
//! in any order. Their numbers may differ by at most the window:
//!
//! ```text
//!        floor                highest
//!  ────────┤ x . x x g . x x . x ├────────────▶ sequence numbers
//!  outcome │ x: executed, reply kept          new: the write is executed,
//!  unknown │ g: executed, reply dropped       and the window moves
//!          │ .: not received yet
//! ```
//!
//! - A write that was executed before gets the same reply again. If the reply was dropped because
//!   the session's replies took too much memory, the outcome is reported as unknown. The oldest
//!   replies are dropped first. From format 2 on, small ones are never dropped.
//! - A write above the floor that was not executed yet is executed.
//! - `highest - floor` never exceeds the window, so a high number moves the floor up. A number at
//!   or below the floor is never executed again, and its outcome is reported as unknown, because
//!   the session no longer knows whether it was executed.
//! - A write of an unknown session is refused as expired. The session was never opened, was idle
//!   for too long, or was removed to keep the sessions within their limits. If a client
//!   has sent the write only once, this reply tells that it was not executed. Only then may the
//!   client send it in another session.
//!
//! Sessions are ordered by the log index of their last use, and then by their id. All of
//! this depends only on the log. It is part of snapshots, of the state hash and of the data set's
//! memory.
//!
//! Sessions expire, so that clients which vanish cost bounded memory. A write in an expired session
//! is refused, because it might have been executed before.

mod dedup_tables;
mod moves;
pub mod reply;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::data::hash;
use super::entries::limits::SessionLimits;
use crate::request::released::BELOW_WINDOW;
use crate::request::shards::dedup::{FIRST_DEDUP_TABLE, WriteId};
use crate::request::{Reply, SessionStamp};
use crate::util::format::{Format, Stored};

pub(super) use moves::Summary;

/// The memory that a session takes besides its replies.
pub const SESSION_BYTES: u64 = 256;

/// The memory that an executed write takes besides the encoding of its reply.
const SEQUENCE_BYTES: u64 = 64;

/// From format 2 on, a reply of at most this size is kept while it is in the window. A window full
/// of them takes three quarters of a session's memory. This is a part of the log's format.
const SMALL_REPLY_BYTES: usize = 128;

/// From format 3 on, all users together have this many times the memory of one. This is a part of
/// the log's format, and the header of a snapshot file must have room for it.
const FULL_SHARES: u64 = 4;

// Make the hashes of sessions and replies differ from hashes of other things.
const SESSION_SEED: u64 = 2;
const REPLY_SEED: u64 = 3;

/// What to do with a write of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionDecision {
    /// The write is new. Execute it, then call [`Sessions::record`].
    Execute,
    /// The write was executed before, with this reply.
    Repeat(Reply),
    /// The session is unknown or has expired. Don't execute the write.
    Expired,
    /// Don't execute the write. It may have been executed before, or certainly was; the text tells
    /// why the reply is not known.
    OutcomeUnknown(&'static str),
}

/// A session.
///
/// Invariants: the sequence numbers in `executed` are above `floor` and at most `highest`. These
/// two differ by at most the window. `memory_bytes` and `hash` cover exactly the entries of
/// `executed`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StoredSession {
    /// The id of the user who has opened the session. Other users could read its replies, or use up
    /// its sequence numbers, so the leader refuses their writes.
    owner: u64,
    floor: u64,
    highest: u64,
    last_used_ms: u64,
    last_used_index: u64,
    /// The executed writes by sequence number, with `None` for a dropped reply.
    executed: BTreeMap<u64, Option<Bytes>>,
    memory_bytes: u64,
    hash: u64,
}

impl StoredSession {
    fn new(index: u64, now_ms: u64) -> Self {
        Self {
            owner: 0,
            floor: 0,
            highest: 0,
            last_used_ms: now_ms,
            last_used_index: index,
            executed: BTreeMap::new(),
            memory_bytes: SESSION_BYTES,
            hash: 0,
        }
    }

    fn decide(&self, sequence: u64) -> SessionDecision {
        if sequence <= self.floor {
            return SessionDecision::OutcomeUnknown(BELOW_WINDOW);
        }
        match self.executed.get(&sequence) {
            None => SessionDecision::Execute,
            Some(None) => {
                SessionDecision::OutcomeUnknown("executed before, but its reply is no longer kept")
            }
            Some(Some(bytes)) => match reply::decode(bytes.clone()) {
                Ok(reply) => SessionDecision::Repeat(reply),
                Err(_) => unreachable!(
                    "kept replies are valid: they were encoded here, or checked when they were read"
                ),
            },
        }
    }

    fn insert(&mut self, id: u64, sequence: u64, reply: Option<Bytes>) {
        self.memory_bytes += reply_bytes(reply.as_ref());
        self.hash = self.hash.wrapping_add(reply_hash(id, sequence, reply.as_ref()));
        self.executed.insert(sequence, reply);
    }

    fn remove(&mut self, id: u64, sequence: u64) {
        if let Some(reply) = self.executed.remove(&sequence) {
            self.memory_bytes -= reply_bytes(reply.as_ref());
            self.hash = self.hash.wrapping_sub(reply_hash(id, sequence, reply.as_ref()));
        }
    }

    /// Moves the window so that it includes `sequence`.
    fn extend_window(&mut self, id: u64, sequence: u64, window: u64) {
        self.highest = self.highest.max(sequence);
        self.floor = self.floor.max(self.highest.saturating_sub(window));
        while let Some((&lowest, _)) = self.executed.first_key_value()
            && lowest <= self.floor
        {
            self.remove(id, lowest);
        }
    }

    /// Drops large replies until the session fits its limit. If the reply of the write `newest`
    /// can't fit beside the small ones, it is the first to go, so that it displaces no others.
    fn make_room(&mut self, id: u64, newest: u64, limit_bytes: u64) {
        if self.memory_bytes <= limit_bytes {
            return;
        }

        let is_large = |reply: &Bytes| reply.len() > SMALL_REPLY_BYTES;
        let others = self.executed.iter().filter(|&(&sequence, _)| sequence != newest);
        let kept = others.filter_map(|(_, reply)| reply.as_ref());
        let mut remaining_bytes = self.memory_bytes;
        for reply in kept.filter(|reply| is_large(reply)) {
            remaining_bytes -= reply.len() as u64;
            if remaining_bytes <= limit_bytes {
                break;
            }
        }

        if remaining_bytes > limit_bytes {
            self.drop_reply(id, newest);
        }
        self.drop_oldest_replies(id, limit_bytes, is_large);
    }

    /// Drops replies that `may_drop` accepts, lowest sequence numbers first, until the others fit.
    fn drop_oldest_replies(&mut self, id: u64, limit_bytes: u64, may_drop: fn(&Bytes) -> bool) {
        let mut from = 0;
        while self.memory_bytes > limit_bytes {
            let mut later = self.executed.range(from..);
            let kept = later.find(|(_, reply)| reply.as_ref().is_some_and(may_drop));
            let Some((&sequence, _)) = kept else { return };
            self.drop_reply(id, sequence);
            from = sequence;
        }
    }

    fn drop_reply(&mut self, id: u64, sequence: u64) {
        self.remove(id, sequence);
        self.insert(id, sequence, None);
    }

    fn state_hash(&self, id: u64) -> u64 {
        let window =
            hash::words([self.floor, self.highest, self.last_used_ms, self.last_used_index]);
        hash::words([SESSION_SEED ^ self.owner << 8, id, window, self.hash])
    }
}

fn reply_bytes(reply: Option<&Bytes>) -> u64 {
    SEQUENCE_BYTES + reply.map_or(0, |bytes| bytes.len() as u64)
}

fn reply_hash(id: u64, sequence: u64, reply: Option<&Bytes>) -> u64 {
    let reply = reply.map_or(0, |bytes| hash::bytes(REPLY_SEED, bytes));
    hash::words([REPLY_SEED, id, sequence, reply])
}

/// The ids of sessions, each after the index of its last use.
type ByUse = BTreeSet<(u64, u64)>;

/// The sessions of one user, and their memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Share {
    by_use: ByUse,
    memory_bytes: u64,
}

/// All sessions.
///
/// A clone shares its sessions with the original, and a session is copied only when it changes.
/// This makes it cheap to keep the sessions for a snapshot.
///
/// Invariants: `by_use` has each session under its `last_used_index`. `memory_bytes` and `hash` are
/// the sums over all sessions. `shares` has exactly the users with a session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    sessions: BTreeMap<u64, Arc<StoredSession>>,
    by_use: ByUse,
    shares: BTreeMap<u64, Share>,
    /// The highest id that has ended during the present entry, or 0.
    pub(super) ended: u64,
    memory_bytes: u64,
    hash: u64,
}

impl Sessions {
    /// Opens a session with the entry at `index`.
    pub fn open(
        &mut self,
        id: u64,
        index: u64,
        owner: u64,
        now_ms: u64,
        limits: &SessionLimits,
        format: Format,
    ) {
        self.insert(id, Arc::new(StoredSession { owner, ..StoredSession::new(index, now_ms) }));
        self.evict(owner, limits, format);
    }

    /// Whether a write may have been executed already.
    pub fn knows(&self, SessionStamp { session, sequence }: SessionStamp) -> bool {
        if session >= FIRST_DEDUP_TABLE {
            return false;
        }
        let Some(session) = self.sessions.get(&session) else { return false };
        sequence <= session.floor || session.executed.contains_key(&sequence)
    }

    /// The id of the user who has opened a session.
    pub fn owner_of(&self, id: u64) -> Option<u64> {
        self.sessions.get(&id).map(|session| session.owner)
    }

    /// Decides what to do with a write. This counts as a use of the session.
    pub fn decide(
        &mut self,
        stamp: SessionStamp,
        index: u64,
        now_ms: u64,
        limits: &SessionLimits,
    ) -> SessionDecision {
        match self.sessions.get(&stamp.session) {
            Some(session) if !is_idle(session, now_ms, limits) => {}
            _ => return SessionDecision::Expired,
        }

        self.update(stamp.session, |session| {
            session.last_used_index = index;
            session.last_used_ms = now_ms;
            match WriteId::of(stamp) {
                Some((write_id, _)) => session.decide_in_dedup_table(write_id.number),
                None => session.decide(stamp.sequence),
            }
        })
        .unwrap_or(SessionDecision::Expired)
    }

    /// Keeps the reply of a new write that has just been executed.
    pub fn record(
        &mut self,
        stamp: SessionStamp,
        reply: &Reply,
        limits: &SessionLimits,
        format: Format,
    ) {
        let SessionStamp { session: id, sequence } = stamp;

        // A reply above the limit is not kept. Otherwise all other replies would be dropped first.
        let fits = |bytes: &Bytes| bytes.len() as u64 <= limits.replies_bytes;
        // A reply that is far too large is not even encoded. `size_bytes` counts a fixed overhead for
        // each answer, so it can be many times the encoded length. The factor is a margin for that.
        const OVERESTIMATE_FACTOR: u64 = 16;
        let may_fit = reply.size_bytes() as u64 <= OVERESTIMATE_FACTOR * limits.replies_bytes;
        let bytes = if may_fit { reply::encode(reply).filter(fits) } else { None };

        self.update(id, |session| {
            if let Some((write_id, oldest)) = WriteId::of(stamp) {
                return session.record_in_dedup_table(write_id, oldest, bytes);
            }
            session.extend_window(id, sequence, limits.window);
            session.insert(id, sequence, bytes);
            if format.has(Stored::SmallRepliesKept) {
                session.make_room(id, sequence, limits.replies_bytes);
            } else {
                session.drop_oldest_replies(id, limits.replies_bytes, |_| true);
            }
        });

        self.evict(self.owner_of(id).unwrap_or_default(), limits, format);
    }

    /// Removes sessions that have been idle for too long, at most `most` of them.
    pub fn remove_idle(&mut self, now_ms: u64, most: usize, limits: &SessionLimits) {
        for _ in 0..most {
            let Some(id) = self.longest_idle() else { return };
            if !self.sessions.get(&id).is_some_and(|session| is_idle(session, now_ms, limits)) {
                return;
            }
            self.end(id);
        }
    }

    /// The number of sessions.
    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// The memory that all sessions take, by a formula that is the same on all nodes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The part of the state hash that covers the sessions.
    pub fn state_hash(&self) -> u64 {
        self.hash
    }

    /// Removes sessions until the others are within the limits, after those of `user` have grown.
    pub(super) fn evict(&mut self, user: u64, limits: &SessionLimits, format: Format) {
        while self.sessions.len() > 1
            && let Some(by_use) = self.in_excess(user, limits, format)
            && let Some(&(_, longest_idle)) = by_use.first()
        {
            self.end(longest_idle);
        }
    }

    /// The sessions of which one has to go. From format 3 on, they are the user's own. A user
    /// leaves as much memory free as it takes, so that a few users can't shut out all others.
    fn in_excess(&self, user: u64, limits: &SessionLimits, format: Format) -> Option<&ByUse> {
        let is_full = self.memory_bytes > limits.total_bytes;
        if !format.has(Stored::SessionShares) {
            return (is_full || self.sessions.len() > limits.count).then_some(&self.by_use);
        }

        let own = self.shares.get(&user)?;
        let free_bytes = (FULL_SHARES * limits.total_bytes).saturating_sub(self.memory_bytes);
        // The last part of the memory is kept for a few sessions of each possible user.
        let kept_bytes = limits.total_bytes / 8;
        let least_bytes = kept_bytes / 1024;
        let share_bytes = free_bytes.saturating_sub(kept_bytes).max(least_bytes.min(free_bytes));

        let has_too_much = own.memory_bytes > limits.total_bytes.min(share_bytes);
        (has_too_much || own.by_use.len() > limits.count).then_some(&own.by_use)
    }

    fn longest_idle(&self) -> Option<u64> {
        self.by_use.first().map(|&(_, id)| id)
    }

    fn insert(&mut self, id: u64, session: Arc<StoredSession>) {
        self.memory_bytes += session.memory_bytes;
        self.hash = self.hash.wrapping_add(session.state_hash(id));
        self.by_use.insert((session.last_used_index, id));

        let share = self.shares.entry(session.owner).or_default();
        share.by_use.insert((session.last_used_index, id));
        share.memory_bytes += session.memory_bytes;
        self.sessions.insert(id, session);
    }

    fn end(&mut self, id: u64) {
        self.remove(id);
        if id < FIRST_DEDUP_TABLE {
            self.ended = self.ended.max(id);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Arc<StoredSession>> {
        let session = self.sessions.remove(&id)?;
        self.memory_bytes -= session.memory_bytes;
        self.hash = self.hash.wrapping_sub(session.state_hash(id));
        self.by_use.remove(&(session.last_used_index, id));

        let share = self.shares.entry(session.owner).or_default();
        share.by_use.remove(&(session.last_used_index, id));
        share.memory_bytes -= session.memory_bytes;
        if share.by_use.is_empty() {
            self.shares.remove(&session.owner);
        }
        Some(session)
    }

    /// Changes a session, and updates the sums.
    fn update<T>(&mut self, id: u64, update: impl FnOnce(&mut StoredSession) -> T) -> Option<T> {
        let mut session = self.remove(id)?;
        let result = update(Arc::make_mut(&mut session));
        self.insert(id, session);
        Some(result)
    }
}

fn is_idle(session: &StoredSession, now_ms: u64, limits: &SessionLimits) -> bool {
    now_ms.saturating_sub(session.last_used_ms) >= limits.idle_ms
}
