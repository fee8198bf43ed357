//! The encoding of snapshots, and restoring a state machine from one.
//!
//! A snapshot consists of a [`SnapshotHead`], which is taken at the beginning, and of pieces with
//! the items, which follow one by one ([`Fsm::next_snapshot_piece`]). Both can be encoded on
//! another thread. Numbers are little-endian:
//!
//! ```text
//! head     | cluster format u8 | from format 2 on: has a secret u8, and if so the secret u128 |
//!          | applied u64 | log_time_ms u64 | contents hash u64 |
//!          | 16 x (keys u64, weight u64, hash u64), from format 3 on 17 x |
//!          | from format 7 on: charge of the keys u64 | sessions |
//!          | from format 2 on, unless it is 0: the byte 2, wall offset i64 |
//!          | from format 2 on, if there are any: the byte 3, memory settings |
//!          | from format 2 on, if it was set: the byte 4, election timeout in ms u32 |
//!          | from format 6 on, unless it is 0: the byte 5, base of serial numbers u64 |
//!          | from format 7 on, unless it is 0: the byte 6, weight that the volumes hold u64 |
//!          | from format 2 on, if they were ever changed: users, owners of sessions |
//! piece    | number of items u32 | item …
//! item     | database u8 | expiry time in ms u64 | version u64 |
//!          | length u32 | name … | length u32 | value … |
//!          | for a tree: number of rows u32 | (length u32 | row …) … |
//! ```
//!
//! The length of a name also has the [form](super::data::form) of its value. The item of a tree is
//! repeated with further rows, until they add up to the totals in its value.
//!
//! The encoding of sessions is described at [`Sessions::encode`]. The expiry time 2^64-1 means that
//! the key doesn't expire. The order of items has no meaning and differs between nodes.
//!
//! [`Restore`] stores the items as they arrive, and so computes their number, weight and hash
//! again. If these differ from the head, the snapshot is damaged and is refused. [`Check`] does
//! the same without storing them, and [`Export`] also turns them into an RDB file.
//!
//! Files, checksums and the transfer to other nodes are the tasks of `wal` and `group`.

mod export;
mod restore;

use std::sync::Arc;

use bytes::{BufMut, Bytes};

pub use export::{Export, ExportError};
pub(crate) use restore::HashedPiece;
pub use restore::{Check, Restore, RestoreError};

use super::data::database::Totals;
use super::data::hasher::Hasher;
use super::data::item::Item;
use super::data::walk::{Piece, SnapshotProgress, encode_item, encode_rows};
use super::entries::command::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use super::entries::memory::MemorySettings;
use super::serial::most_entries_in;
use super::sessions::Sessions;
use super::state::{Fsm, contents_hash};
use crate::acl::Users;
use crate::request::security::DEFAULT_USER;
use crate::request::{ElectionTimeout, SecurityChange};
use crate::types::base::key::HIDDEN;
use crate::util::encoding::{Malformed, Reader, Wire};
use crate::util::format::{Format, Secret, Stored};

/// Announces the offset in a head. The users, which may stand there instead, begin with 0 or 1.
const HAS_OFFSET: u8 = 2;

/// Announces the memory settings in the same way.
const HAS_MEMORY_SETTINGS: u8 = 3;
/// Announces the election timeout in the same way.
const HAS_ELECTION_TIMEOUT: u8 = 4;
/// Announces the base of serial numbers in the same way.
const HAS_SERIAL_BASE: u8 = 5;
/// Announces the rest of the memory settings in the same way.
const HAS_VOLUME_LIMIT: u8 = 6;

/// The number of databases in a head.
fn databases_in(format: Format) -> usize {
    usize::from(HIDDEN) + usize::from(format.has(Stored::HiddenDatabase))
}

/// Describes a snapshot, and holds everything except the items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The cluster format at the index of the snapshot. It is also the format of the snapshot.
    pub format: Format,
    secret: Option<Secret>,
    /// The log index at which the snapshot was taken.
    pub applied: u64,
    serial_base: u64,
    /// The log time at that index.
    pub log_time_ms: u64,
    wall_offset_ms: i64,
    memory_settings: Option<MemorySettings>,
    election_timeout: Option<ElectionTimeout>,
    /// [`Fsm::contents_hash`] at that index.
    pub contents_hash: u64,
    totals: [Totals; HIDDEN as usize + 1],
    /// The charge of the keys in the version that has taken the snapshot, or 0. Nothing checks it.
    charge_bytes: u64,
    sessions: Sessions,
    users: Arc<Users>,
}

impl SnapshotHead {
    /// The number of keys, including expired keys that were not removed yet.
    pub fn keys(&self) -> u64 {
        self.totals[..HIDDEN.into()].iter().fold(0, |sum, totals| sum.saturating_add(totals.keys))
    }

    /// The cluster's time at the last command, in milliseconds since 1970; 0 if there was none.
    pub fn written_ms(&self) -> u64 {
        to_wall_ms(self.log_time_ms, self.wall_offset_ms)
    }

    /// The serial number of the last entry.
    pub(crate) fn last_serial(&self) -> u64 {
        self.serial_base.saturating_add(self.applied)
    }

    /// The wall clock minus log time, in milliseconds.
    pub(crate) fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// The memory that the keys count for: their charge if it is known, and otherwise their weight.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let weights = self.totals.iter().map(|totals| totals.size.weight_bytes);
        if self.charge_bytes > 0 { self.charge_bytes } else { weights.fold(0, u64::saturating_add) }
    }

    /// The users at the index of the snapshot.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Leaves only the user `default`, without a password. Sessions belong to users, so they end
    /// too.
    pub fn remove_users(&mut self) {
        self.users = self.without_users().into();
        self.sessions = Sessions::default();
        self.update_hash();
    }

    /// Whether the user `default` was changed. If not, a new cluster gets the password of its first
    /// node.
    pub(crate) fn has_changed_default_user(&self) -> bool {
        self.users.has_changed_default()
    }

    /// The requirement of TLS is stored with the users, but survives their removal.
    fn without_users(&self) -> Users {
        let with_tls = Users::default().changed(0, &SecurityChange::RequireTls(true));
        with_tls.ok().filter(|_| self.users.requires_tls).unwrap_or_default()
    }

    /// Makes this the state of a new cluster at its first index, with the same keys.
    ///
    /// Sessions end, because their clients may have received replies that this state doesn't know.
    /// The `first_users` count only if the user `default` was never changed. The error says why
    /// they don't fit beside the other users.
    pub fn begin_new_cluster(
        &mut self,
        index: u64,
        now_ms: u64,
        first_users: &[SecurityChange],
    ) -> Result<(), String> {
        self.format = Format::NEWEST;
        self.applied = index;
        self.sessions = Sessions::default();
        self.serial_base = 0;
        self.log_time_ms = self.log_time_ms.max(to_log_ms(now_ms, self.wall_offset_ms));

        if !self.has_changed_default_user() {
            self.add_first_users(index, first_users)?;
        }
        self.update_hash();
        Ok(())
    }

    fn add_first_users(&mut self, index: u64, changes: &[SecurityChange]) -> Result<(), String> {
        for change in changes {
            // If the node logs in as a user of the backup, that keeps its passwords and permissions.
            if let SecurityChange::SetUser { name, .. } = change
                && name != DEFAULT_USER
                && self.users.find(name.as_bytes()).is_some()
            {
                continue;
            }
            self.users = self.users.changed(index, change)?.into();
        }
        Ok(())
    }

    fn update_hash(&mut self) {
        let keys = self.totals.iter().fold(0_u64, |sum, totals| sum.wrapping_add(totals.hash));
        let keys = keys ^ Hasher::new(self.secret).salt();
        let time = (self.log_time_ms, self.wall_offset_ms);
        let settings = (self.memory_settings, self.election_timeout);
        self.contents_hash = contents_hash(
            keys,
            &self.users,
            &self.sessions,
            time,
            settings,
            self.format,
            self.serial_base,
        );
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
        if self.format.has(Stored::HashSecret) {
            Secret::encode(self.secret, buffer);
        }
        buffer.put_u64_le(self.applied);
        buffer.put_u64_le(self.log_time_ms);
        buffer.put_u64_le(self.contents_hash);

        for totals in &self.totals[..databases_in(self.format)] {
            buffer.put_u64_le(totals.keys);
            buffer.put_u64_le(totals.size.weight_bytes);
            buffer.put_u64_le(totals.hash);
        }
        if self.format.has(Stored::Charges) {
            buffer.put_u64_le(self.charge_bytes);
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
        if self.serial_base != 0 {
            (HAS_SERIAL_BASE, self.serial_base).encode(buffer);
        }
        if let Some(settings) = self.memory_settings.filter(|settings| settings.volume_bytes != 0) {
            (HAS_VOLUME_LIMIT, settings.volume_bytes).encode(buffer);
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
        let secret =
            if format.has(Stored::HashSecret) { Secret::decode(&mut reader)? } else { None };
        let applied = reader.u64()?;
        let log_time_ms = reader.u64()?;
        let contents_hash = reader.u64()?;

        let mut totals = [Totals::default(); HIDDEN as usize + 1];
        for totals in &mut totals[..databases_in(format)] {
            totals.keys = reader.u64()?;
            totals.size.weight_bytes = reader.u64()?;
            totals.hash = reader.u64()?;
        }
        let charge_bytes = if format.has(Stored::Charges) { reader.u64()? } else { 0 };
        let mut sessions = Sessions::decode(&mut reader)?;

        let mut wall_offset_ms = 0;
        let mut memory_settings: Option<MemorySettings> = None;
        let mut election_timeout = None;
        let mut serial_base = 0;
        if format.has(Stored::SnapshotSections) {
            wall_offset_ms = decode_section::<i64>(&bytes, &mut reader, HAS_OFFSET)?.unwrap_or(0);
            memory_settings = decode_section(&bytes, &mut reader, HAS_MEMORY_SETTINGS)?;
            election_timeout = decode_section(&bytes, &mut reader, HAS_ELECTION_TIMEOUT)?;
            if format.has(Stored::SerialBase) {
                serial_base =
                    decode_section::<u64>(&bytes, &mut reader, HAS_SERIAL_BASE)?.unwrap_or(0);
            }
        }

        if let Some(settings) = &mut memory_settings
            && format.has(Stored::Charges)
        {
            settings.volume_bytes =
                decode_section(&bytes, &mut reader, HAS_VOLUME_LIMIT)?.unwrap_or(0);
        }

        let mut users = Arc::default();
        if format.has(Stored::Users) && reader.remaining() > 0 {
            users = Users::decode(&mut reader)?.into();
            sessions.decode_owners(&mut reader)?;
        }
        reader.finish()?;

        if log_time_ms > MAX_TIME_MS {
            return Err(Malformed("a log time is too large"));
        }
        if serial_base > most_entries_in(u64::MAX) {
            return Err(Malformed("the base of serial numbers is too large"));
        }

        Ok(Self {
            format,
            secret,
            applied,
            serial_base,
            log_time_ms,
            wall_offset_ms,
            memory_settings,
            election_timeout,
            contents_hash,
            totals,
            charge_bytes,
            sessions,
            users,
        })
    }
}

/// Reads an optional section, if `tag` is the next byte that the reader has of this head.
fn decode_section<T: Wire>(
    head: &[u8],
    reader: &mut Reader,
    tag: u8,
) -> Result<Option<T>, Malformed> {
    if head.get(head.len() - reader.remaining()) != Some(&tag) {
        return Ok(None);
    }
    reader.u8()?;
    T::decode(reader).map(Some)
}

impl Piece {
    /// Appends the encoding of the piece.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        let count = u32::try_from(self.keys()).expect("the size of a piece is limited");
        buffer.put_u32_le(count);

        let mut rest = &self.records[..];
        while let Some((&db, records)) = rest.split_first() {
            let item = Item::small(records);
            encode_item(buffer, db, item);
            rest = &records[item.record_bytes()..];
        }
        for (db, allocation) in &self.large {
            encode_item(buffer, *db, Item::large(allocation));
        }
        for part in &self.trees {
            buffer.extend_from_slice(&part.item);
            encode_rows(buffer, &part.rows, part.ranks.clone());
        }
    }
}

impl Fsm {
    /// Begins a snapshot of the current state, and cancels an earlier one. This takes time in
    /// proportion to the number of sessions, but not of keys.
    pub fn begin_snapshot(&mut self) -> SnapshotHead {
        assert!(!self.is_applying(), "a snapshot begins between two entries");
        self.store.begin_walk(self.version_at(self.applied));

        let mut totals = [Totals::default(); HIDDEN as usize + 1];
        for (totals, db) in totals.iter_mut().zip(0..) {
            *totals = self.store.totals_of(db).canonical();
        }
        let has_charge = self.format.has(Stored::Charges);
        SnapshotHead {
            format: self.format,
            secret: self.store.hasher().secret(),
            applied: self.applied,
            serial_base: self.serial_base,
            log_time_ms: self.log_time_ms,
            wall_offset_ms: self.wall_offset_ms,
            memory_settings: self.memory_settings,
            election_timeout: self.election_timeout,
            contents_hash: self.contents_hash(),
            totals,
            charge_bytes: if has_charge { self.store.size().charge_bytes } else { 0 },
            users: Arc::clone(&self.users),
            sessions: self.sessions.clone(),
        }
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

    /// The memory that the process has gained by keeping changed items for the snapshot.
    #[inline]
    pub fn snapshot_growth_bytes(&self) -> u64 {
        self.store.walk_growth_bytes()
    }

    /// Cancels the snapshot. [`Fsm::reclaim`] frees its memory.
    pub fn abandon_snapshot(&mut self) {
        self.store.end_walk();
    }
}
