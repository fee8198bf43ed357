//! Writes an RDB file, one key at a time.
//!
//! ```text
//! file    | magic and version, 9 bytes | key or library … | 255 | CRC-64 u64 |
//! key     | if the database changes: 254, database | if it expires: 252, Unix time in ms u64 |
//!         | type u8 | name | value |
//! library | 245 | source |
//! ```
//!
//! Redis and Valkey accept keys in any order, so a database can be selected many times.

use super::file::{DATABASE, END, EXPIRY_MS};
use super::{CHECKSUM, code, libraries, write};
use crate::types::base::data::{Budget, CallContext, Content, Data, Object};
use crate::types::base::event::Events;
use crate::types::base::key::HIDDEN;
use crate::types::collection::Kind;
use crate::types::hash;
use crate::types::hidden::functions;
use crate::util::format::Format;

const UNLIMITED: &str = "no value in memory exceeds the unlimited budget";

/// The servers that can load a file. They differ in how they store the expiry times of fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Redis from 7.0 on, and Valkey. Fields can't have expiry times, and consumers no active times.
    Common,
    /// Redis from 7.4 on.
    Redis,
    /// Valkey from 9.0 on.
    Valkey,
    /// Redis, in whichever version a single value needs.
    Dump,
}

/// The contents of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of keys in the file.
    pub keys: u64,
    /// The number of keys that were left out because they have expired.
    pub expired: u64,
    /// The number of function libraries.
    pub libraries: u64,
    /// The size of the file.
    pub bytes: u64,
}

/// A hash has a field with an expiry time, which [`Dialect::Common`] can't store.
#[derive(Debug)]
pub(crate) struct TimedField;

/// Collects the bytes of a file until they are taken.
#[derive(Debug, Clone)]
pub struct Writer {
    dialect: Dialect,
    context: CallContext,
    /// The only database whose keys are written, if not all are.
    only_db: Option<u8>,
    /// The selected database; `None` before the first key.
    db: Option<u8>,
    pending: Vec<u8>,
    /// The checksum of the bytes that were taken.
    checksum: u64,
    counts: Counts,
}

impl Writer {
    /// Begins a file.
    pub fn new(dialect: Dialect) -> Self {
        let magic = match dialect {
            Dialect::Common => b"REDIS0010",
            Dialect::Redis | Dialect::Dump => b"REDIS0012",
            Dialect::Valkey => b"VALKEY080",
        };
        Self {
            dialect,
            context: CallContext { format: Format::NEWEST, ..CallContext::default() },
            only_db: None,
            db: None,
            pending: magic.into(),
            checksum: 0,
            counts: Counts::default(),
        }
    }

    /// Leaves out the keys of all other databases, if one is given.
    pub fn only(self, db: Option<u8>) -> Self {
        Self { only_db: db, ..self }
    }

    /// Goes on with data of the log time `now_ms`, when the wall clock is `offset_ms` ahead.
    pub(crate) fn at(self, now_ms: u64, offset_ms: i64) -> Self {
        Self { context: CallContext { now_ms, offset_ms, ..self.context }, ..self }
    }

    /// Adds a key unless it has expired. Of the hidden database, it adds only the libraries.
    /// Fails if a field of a hash has an expiry time, and the dialect can't store that.
    pub(crate) fn add(&mut self, db: u8, name: &[u8], object: &Object) -> Result<(), TimedField> {
        // The encoders take the `Data` of a call for its clock and budget, so they get one without keys.
        let mut events = Events::default();
        let resp3 = false;
        let data = &Data::new(&mut [], None, self.context, Budget::UNLIMITED, resp3, &mut events);

        if db == HIDDEN {
            for source in functions::sources_in(name, &object.content) {
                self.pending.extend(libraries::encode(data, source).expect(UNLIMITED));
                self.counts.libraries += 1;
            }
            return Ok(());
        }
        if self.only_db.is_some_and(|only| only != db) {
            return Ok(());
        }
        if has_expired(object, data.now_ms) {
            self.counts.expired += 1;
            return Ok(());
        }

        let value = write::value(self.dialect, data, &object.content).expect(UNLIMITED);
        if self.dialect == Dialect::Common && value[0] == code::HASH_TTL_2 {
            return Err(TimedField);
        }

        if self.db != Some(db) {
            self.db = Some(db);
            self.pending.extend([DATABASE, db]);
        }
        if let Some(expiry_ms) = object.expiry_ms {
            self.pending.push(EXPIRY_MS);
            self.pending.extend(data.to_unix_ms(expiry_ms).to_le_bytes());
        }

        // In a file, the name lies between the value's type and its encoding.
        self.pending.extend(write::coded_string(data, value[0], name).expect(UNLIMITED));
        self.pending.extend(&value[1..]);
        self.counts.keys += 1;
        Ok(())
    }

    /// Returns the next bytes of the file.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        // This CRC is reflected, so its state is its result in reverse.
        let mut digest = CHECKSUM.digest_with_initial(self.checksum.reverse_bits());
        digest.update(&self.pending);
        self.checksum = digest.finalize();
        self.counts.bytes += self.pending.len() as u64;
        std::mem::take(&mut self.pending)
    }

    /// Returns the last bytes of the file.
    pub fn finish(mut self) -> (Vec<u8>, Counts) {
        self.pending.push(END);
        // `take` brings the checksum up to date.
        let mut bytes = self.take();
        bytes.extend(self.checksum.to_le_bytes());
        (bytes, Counts { bytes: self.counts.bytes + 8, ..self.counts })
    }
}

/// Whether a key has expired, or all its fields have.
fn has_expired(object: &Object, now_ms: u64) -> bool {
    let has_no_field = |rows| hash::fields(rows, now_ms, Format::NEWEST).next().is_none();
    object.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms)
        || matches!(&object.content, Content::Rows(Kind::Hash, rows) if has_no_field(rows))
}
