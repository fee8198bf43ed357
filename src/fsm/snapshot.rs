//! The encoding of snapshots, and restoring a state machine from one.
//!
//! A snapshot consists of a [`SnapshotHead`], which is taken at the beginning, and of pieces with
//! the items, which follow one by one ([`Fsm::next_snapshot_piece`]). Both can be encoded on
//! another thread. Numbers are little-endian:
//!
//! ```text
//! head     | cluster format u8 | from format 2 on: has a secret u8, and if so the secret u128 |
//!          | applied u64 | log_time_ms u64 | contents hash u64 |
//!          | 16 x (keys u64, memory_bytes u64, hash u64) | sessions |
//!          | from format 2 on, unless it is 0: the byte 2, wall offset i64 |
//!          | from format 2 on, if there are any: the byte 3, memory settings |
//!          | from format 2 on, if it was set: the byte 4, election timeout in ms u32 |
//!          | from format 2 on, if they were ever changed: users, owners of sessions |
//! piece    | number of items u32 | item …
//! item     | database u8 | deadline_ms u64 | version u64 |
//!          | length u32 | name … | length u32 | value … |
//! ```
//!
//! The encoding of sessions is described at [`Sessions::encode`]. The deadline 2^64-1 means that
//! the key doesn't expire. The order of items has no meaning and differs between nodes.
//!
//! [`Restore`] stores the items as they arrive, and so computes their number, memory and hash
//! again. If these differ from the head, the snapshot is damaged and is refused. [`Check`] does
//! the same without storing them.
//!
//! Files, checksums and the transfer to other nodes are the tasks of `wal` and `group`.

use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::command::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use super::hasher::Hasher;
use super::item::{Item, NEVER, NewItem, set_deadline};
use super::memory::MemorySettings;
use super::sessions::Sessions;
use super::store::Totals;
use super::walk::{Piece, SnapshotProgress};
use super::{Fsm, Limits, contents_hash};
use crate::acl::Users;
use crate::encoding::{Malformed, Reader, Wire};
use crate::format::{Format, Secret};
use crate::mutants::{self, Mutant};
use crate::request::{DATABASES, ElectionTimeout, SecurityChange};

/// Announces the offset in a head. The users, which may stand there instead, begin with 0 or 1.
const HAS_OFFSET: u8 = 2;

/// Announces the memory settings in the same way.
const HAS_MEMORY_SETTINGS: u8 = 3;
/// Announces the election timeout in the same way.
const HAS_ELECTION_TIMEOUT: u8 = 4;

/// Describes a snapshot, and holds everything except the items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The cluster format at the index of the snapshot. It is also the format of the snapshot.
    pub format: Format,
    secret: Option<Secret>,
    /// The log index at which the snapshot was taken.
    pub applied: u64,
    /// The log time at that index.
    pub log_time_ms: u64,
    wall_offset_ms: i64,
    memory_settings: Option<MemorySettings>,
    election_timeout: Option<ElectionTimeout>,
    /// [`Fsm::contents_hash`] at that index.
    pub contents_hash: u64,
    totals: [Totals; DATABASES as usize],
    sessions: Sessions,
    users: Arc<Users>,
}

impl SnapshotHead {
    /// The number of keys, including expired keys that were not removed yet.
    pub fn keys(&self) -> u64 {
        self.totals.iter().fold(0, |sum, totals| sum.saturating_add(totals.keys))
    }

    /// The cluster's time at the last command, in milliseconds since 1970; 0 if there was none.
    pub fn written_ms(&self) -> u64 {
        to_wall_ms(self.log_time_ms, self.wall_offset_ms)
    }

    /// The users at the index of the snapshot.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Leaves only the open user `default`. Sessions belong to users, so they end too.
    pub fn remove_users(&mut self) {
        (self.users, self.sessions) = (self.without_users().into(), Sessions::default());
        self.update_hash();
    }

    /// Whether the users were ever changed.
    pub(crate) fn has_users(&self) -> bool {
        self.users.hash() != self.without_users().hash()
    }

    /// The requirement of TLS is stored with the users, but outlasts them.
    fn without_users(&self) -> Users {
        let with_tls = Users::default().changed(0, &SecurityChange::RequireTls(true));
        with_tls.ok().filter(|_| self.users.requires_tls).unwrap_or_default()
    }

    /// Makes this the state of a new cluster at its first index, with the same keys.
    ///
    /// Sessions end, because their clients may have got replies that this state doesn't know. The
    /// `first_users` count only if the users were never changed.
    pub fn begin_new_cluster(&mut self, index: u64, now_ms: u64, first_users: &[SecurityChange]) {
        (self.format, self.applied, self.sessions) = (Format::NEWEST, index, Sessions::default());
        self.log_time_ms = self.log_time_ms.max(to_log_ms(now_ms, self.wall_offset_ms));
        for change in if self.has_users() { &[] } else { first_users } {
            self.users =
                self.users.changed(index, change).expect("the start has checked it").into();
        }
        self.update_hash();
    }

    fn update_hash(&mut self) {
        let keys = self.totals.iter().fold(0_u64, |sum, totals| sum.wrapping_add(totals.hash));
        let keys = keys ^ Hasher::new(self.secret).salt();
        let time = (self.log_time_ms, self.wall_offset_ms);
        let settings = (self.memory_settings, self.election_timeout);
        self.contents_hash =
            contents_hash(keys, &self.users, &self.sessions, time, settings, self.format);
    }

    /// The encoding of the head.
    pub fn encoded(&self) -> Vec<u8> {
        let mut buffer = Vec::new();
        self.encode(&mut buffer);
        buffer
    }

    /// Appends the encoding of the head.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.put_u8(self.format.0);
        if self.format >= Format::V2 {
            Secret::encode(self.secret, buffer);
        }
        buffer.put_u64_le(self.applied);
        buffer.put_u64_le(self.log_time_ms);
        buffer.put_u64_le(self.contents_hash);
        for totals in &self.totals {
            buffer.put_u64_le(totals.keys);
            buffer.put_u64_le(totals.memory_bytes);
            buffer.put_u64_le(totals.hash);
        }
        self.sessions.encode(buffer);
        if self.wall_offset_ms != 0 {
            (HAS_OFFSET, self.wall_offset_ms).encode(buffer);
        }
        if let Some(settings) = self.memory_settings {
            (HAS_MEMORY_SETTINGS, settings).encode(buffer);
        }
        if let Some(timeout) = self.election_timeout {
            (HAS_ELECTION_TIMEOUT, timeout).encode(buffer);
        }
        if !self.users.is_initial() {
            self.users.encode(buffer);
            self.sessions.encode_owners(buffer);
        }
    }

    /// Reads what [`SnapshotHead::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes.clone());
        let format = Format::decode(&mut reader)?;
        let secret = if format >= Format::V2 { Secret::decode(&mut reader)? } else { None };
        let (applied, log_time_ms, contents_hash) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let mut totals = [Totals::default(); DATABASES as usize];
        for totals in &mut totals {
            let (keys, memory_bytes, hash) = (reader.u64()?, reader.u64()?, reader.u64()?);
            *totals = Totals { keys, memory_bytes, hash };
        }
        let mut sessions = Sessions::decode(&mut reader)?;
        let (mut wall_offset_ms, mut memory_settings, mut users) = (0, None, Arc::default());
        let announces = |reader: &Reader, byte| {
            format >= Format::V2 && bytes.get(bytes.len() - reader.remaining()) == Some(&byte)
        };
        if announces(&reader, HAS_OFFSET) {
            (_, wall_offset_ms) = <(u8, i64)>::decode(&mut reader)?;
        }
        if announces(&reader, HAS_MEMORY_SETTINGS) {
            memory_settings = Some(<(u8, MemorySettings)>::decode(&mut reader)?.1);
        }
        let mut election_timeout = None;
        if announces(&reader, HAS_ELECTION_TIMEOUT) {
            election_timeout = Some(<(u8, ElectionTimeout)>::decode(&mut reader)?.1);
        }
        if format >= Format::V2 && reader.remaining() > 0 {
            users = Users::decode(&mut reader)?.into();
            sessions.decode_owners(&mut reader)?;
        }
        reader.finish()?;
        if log_time_ms > MAX_TIME_MS {
            return Err(Malformed("a log time is too large"));
        }
        Ok(Self {
            format,
            secret,
            applied,
            log_time_ms,
            wall_offset_ms,
            memory_settings,
            election_timeout,
            contents_hash,
            totals,
            sessions,
            users,
        })
    }
}

impl Piece {
    /// Appends the encoding of the piece.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        let count = u32::try_from(self.keys()).expect("the size of a piece is limited");
        buffer.put_u32_le(count);
        buffer.extend_from_slice(&self.encoded);
        for (db, allocation) in &self.large {
            encode_item(buffer, *db, Item::large(allocation));
        }
    }
}

/// Appends an item in the encoding of a piece.
pub(super) fn encode_item(buffer: &mut Vec<u8>, db: u8, item: Item) {
    buffer.put_u8(db);
    let start = buffer.len();
    buffer.extend_from_slice(item.encoded());
    if mutants::on(Mutant::SnapshotWithoutTtls) {
        set_deadline(&mut buffer[start..], NEVER, item.version());
    }
}

impl Fsm {
    /// Begins a snapshot of the current state, and cancels an earlier one. This takes time in
    /// proportion to the number of sessions, but not of keys.
    pub fn begin_snapshot(&mut self) -> SnapshotHead {
        assert!(!self.is_applying(), "a snapshot begins between two entries");
        self.store.begin_walk(self.applied, self.limits.snapshot_retained_bytes);
        let mut totals = [Totals::default(); DATABASES as usize];
        for (totals, db) in totals.iter_mut().zip(0..) {
            *totals = self.store.totals_of(db);
        }
        let mut head = SnapshotHead {
            format: self.format,
            secret: self.store.hasher().secret(),
            applied: self.applied,
            log_time_ms: self.log_time_ms,
            wall_offset_ms: self.wall_offset_ms,
            memory_settings: self.memory_settings,
            election_timeout: self.election_timeout,
            contents_hash: self.contents_hash(),
            totals,
            users: Arc::clone(&self.users),
            sessions: self.sessions.clone(),
        };
        if mutants::on(Mutant::NewSnapshotTooEarly) {
            head.format = Format::NEWEST;
        }
        if mutants::on(Mutant::SnapshotWithoutLogTime) {
            head.log_time_ms = 0;
        }
        if mutants::on(Mutant::SnapshotWithoutSessions) {
            head.sessions = Sessions::default();
        }
        head
    }

    /// Returns the next items of the snapshot, about `budget_keys`. Entries can be applied between
    /// two calls.
    pub fn next_snapshot_piece(&mut self, budget_keys: usize) -> SnapshotProgress {
        self.store.next_piece(budget_keys)
    }

    /// Whether the next piece is complete already, so that getting it takes no time.
    pub fn is_snapshot_piece_ready(&self) -> bool {
        self.store.is_piece_ready()
    }

    /// Cancels the snapshot. [`Fsm::reclaim`] frees its memory.
    pub fn abandon_snapshot(&mut self) {
        self.store.end_walk();
    }
}

/// Why a snapshot was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The encoding is invalid.
    #[error("the snapshot is {0}")]
    Malformed(#[from] Malformed),
    /// The items differ from what the head says about them.
    #[error("the snapshot of index {applied} is damaged: its {what} differ from its header")]
    Mismatch {
        /// The log index of the snapshot.
        applied: u64,
        /// The part that differs.
        what: &'static str,
    },
}

/// Builds a new state machine from a snapshot.
#[derive(Debug)]
pub struct Restore {
    head: SnapshotHead,
    fsm: Fsm,
}

impl Restore {
    /// Begins with the head. The pieces can follow in any order.
    pub fn new(head: Bytes, limits: Limits) -> Result<Self, RestoreError> {
        Ok(Self::of(SnapshotHead::decode(head)?, limits))
    }

    fn of(head: SnapshotHead, limits: Limits) -> Self {
        let mut fsm = Fsm::new(limits);
        fsm.format = head.format;
        fsm.store.set_hasher(Hasher::new(head.secret));
        fsm.applied = head.applied;
        (fsm.memory_settings, fsm.election_timeout) = (head.memory_settings, head.election_timeout);
        fsm.users = Arc::clone(&head.users);
        (fsm.log_time_ms, fsm.wall_offset_ms) = (head.log_time_ms, head.wall_offset_ms);
        if mutants::on(Mutant::SessionsNotRestored) {
            return Self { head, fsm };
        }
        fsm.sessions = head.sessions.clone();
        Self { head, fsm }
    }

    /// Returns the state without its keys, for a node that is loading them. It has the users, the
    /// settings, the totals and the hash of the whole state, but must execute no command.
    pub fn stand_in(&self) -> Fsm {
        let mut fsm = Self::of(self.head.clone(), self.fsm.limits.clone()).fsm;
        let sum = &mut fsm.store.unloaded;
        for totals in &self.head.totals {
            sum.keys = sum.keys.saturating_add(totals.keys);
            sum.memory_bytes = sum.memory_bytes.saturating_add(totals.memory_bytes);
            sum.hash = sum.hash.wrapping_add(totals.hash);
        }
        fsm
    }

    /// Stores the items of a piece, as [`Piece::encode`] wrote it.
    pub fn push(&mut self, piece: Bytes) -> Result<(), RestoreError> {
        each_item(piece, |db, item| self.push_item(db, item))
    }

    fn push_item(&mut self, db: u8, item: &NewItem) -> Result<(), Malformed> {
        let keys = self.fsm.store.totals_of(db).keys;
        self.fsm.store.put(db, item);
        // The number of keys tells whether the name was new. Looking for it first would take twice
        // as long.
        if self.fsm.store.totals_of(db).keys == keys {
            return Err(Malformed("a key appears twice"));
        }
        Ok(())
    }

    /// Returns the state machine if it has exactly the contents that the head describes.
    pub fn finish(self) -> Result<Fsm, RestoreError> {
        self.compare(|db| self.fsm.store.totals_of(db), &self.fsm)?;
        Ok(self.fsm)
    }

    /// Compares the totals of each database, and the hash of a state, with the head.
    fn compare(&self, totals_of: impl Fn(u8) -> Totals, fsm: &Fsm) -> Result<(), RestoreError> {
        if mutants::any([
            Mutant::SnapshotWithoutTtls,
            Mutant::SnapshotWithoutSessions,
            Mutant::SnapshotWithoutLogTime,
            Mutant::SessionsNotRestored,
            Mutant::VisitAfterWrite,
        ]) {
            return Ok(());
        }
        let applied = self.head.applied;
        let mismatch = |what| Err(RestoreError::Mismatch { applied, what });
        for (expected, db) in self.head.totals.iter().zip(0..) {
            let found = totals_of(db);
            if found.keys != expected.keys {
                return mismatch("numbers of keys");
            }
            if found != *expected {
                return mismatch("contents");
            }
        }
        if fsm.contents_hash() != self.head.contents_hash {
            return mismatch("users, sessions or log time");
        }
        Ok(())
    }
}

/// Checks the encoded items of a snapshot against its head, with memory for one item.
#[derive(Debug)]
pub struct Check {
    restore: Restore,
    found: [Totals; DATABASES as usize],
}

impl Check {
    /// Begins with the head.
    pub fn new(head: Bytes) -> Result<Self, RestoreError> {
        Ok(Self { restore: Restore::new(head, Limits::default())?, found: Default::default() })
    }

    /// Hashes the items of a piece anew.
    pub fn push(&mut self, piece: Bytes) -> Result<(), RestoreError> {
        let (hasher, mut record) = (self.restore.fsm.store.hasher(), Vec::new());
        each_item(piece, |db, new_item| {
            record.resize(new_item.record_bytes(), 0);
            new_item.write(&mut record);
            let item = Item::small(&record);
            let hash = hasher.state_hash(db, hasher.key_hash(new_item.name), item);
            self.found[usize::from(db)].add(item, hash);
            Ok(())
        })
    }

    /// If the snapshot is intact, returns what will load it, which has none of the pieces yet.
    pub fn finish(self) -> Result<Restore, RestoreError> {
        self.restore.compare(|db| self.found[usize::from(db)], &self.restore.stand_in())?;
        Ok(self.restore)
    }
}

/// Decodes a piece, and calls `see` for each item with its database.
fn each_item(
    piece: Bytes,
    mut see: impl FnMut(u8, &NewItem) -> Result<(), Malformed>,
) -> Result<(), RestoreError> {
    let mut reader = Reader::new(piece);
    for _ in 0..reader.count(1 + 8 + 8 + 4 + 4)? {
        let (db, deadline_ms, version) = (reader.u8()?, reader.u64()?, reader.u64()?);
        let (name, value) = (reader.bytes()?, reader.bytes()?);
        if db >= DATABASES {
            return Err(Malformed("there is no such database").into());
        }
        if deadline_ms > MAX_TIME_MS && deadline_ms != NEVER {
            return Err(Malformed("a deadline is too large").into());
        }
        see(db, &NewItem { name: &name, value: &value, deadline_ms, version })?;
    }
    Ok(reader.finish()?)
}
