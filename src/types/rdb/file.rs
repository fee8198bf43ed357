//! Reads an RDB file for `cachecli import`, and turns it into commands. It is not a stable API.
//!
//! ```text
//! file | "REDIS" and 4 digits, or "VALKEY" and 3 | record … | 0xff | from version 5 on: CRC-64 |
//! key  | optional records with its expiry time and usage | type u8 | name | value |
//! ```
//!
//! A small collection becomes one RESTORE. A large one becomes many commands while it is read, so
//! its size doesn't matter. These build it under a temporary name, so that it can appear at once.

mod digest;
mod parts;
mod version_15;

use std::io::{self, Read};

use crc::{Digest, Table};

use super::read::{Decoder, Sink, ValuePart};
use super::{CHECKSUM, DAMAGED, Outcome, REDIS_8_8, TOO_LARGE, VALKEY_9};
use super::{build, code, ensure, memory_limit, open_intact, seal};
use crate::types::base::key::KEY_BYTES;
use crate::types::slots::slot_of;
use parts::ValueCommands;
use version_15::{COMPACT_HASHES, HAS_COMPACT, HASH_TEMPLATE, REDIS_8_10};

pub use super::libraries::from_payload as libraries_in;
pub use crate::types::base::key::MAX_TIME_MS;
pub use digest::{Digester, TimedField};
pub use version_15::downgraded;

/// The limits of a collection that becomes a RESTORE: in the file, and in memory.
const WHOLE_BYTES: u64 = 256 << 10;
const WHOLE_MEMORY_BYTES: usize = 1 << 20;

// These are the types that raftcache doesn't have, and the records that aren't keys.
const MODULE: u8 = 7;
const ARRAY: u8 = 28;
/// Valkey has the slots of an unfinished move under this code, and Redis a key's data of modules.
const METADATA: u8 = 243;
const SLOT_SIZES: u8 = 244;
pub(super) const LIBRARY: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const FACT: u8 = 250;
const TABLE_SIZES: u8 = 251;
pub(super) const EXPIRY_MS: u8 = 252;
const EXPIRY_S: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// A piece of a source. Each key begins with exactly one record: `Key`, `LargeKey`, `Digest`,
/// `LostKey`, `Filtered` or `Expired`.
#[derive(Debug)]
pub enum Record<'a> {
    /// A key that the next command writes.
    Key(&'a Key<'a>),
    /// A key that the next commands build under this temporary name.
    LargeKey(&'a Key<'a>, &'a str),
    /// The end of those commands. If `LostKey` comes instead, the value is incomplete.
    LargeKeyEnd,
    /// A key, and a hash of its value that doesn't depend on the encoding. It is `None` if all its
    /// fields have expired.
    Digest(&'a Key<'a>, Option<u64>),
    /// The fields of the next `Digest` that have an expiry time, if there are any. Its hash doesn't
    /// cover them.
    TimedFields(Vec<TimedField>),
    /// The name and the arguments of a command, and the memory that it needs beyond them.
    Command(&'a [&'a [u8]], usize),
    /// The source of a library of functions.
    Library(&'a [u8]),
    /// A key that can't be imported, and the reason.
    LostKey(&'a Key<'a>, &'a str),
    /// A key that isn't wanted.
    Filtered(&'a Key<'a>),
    /// A key of which nothing was left when it was read.
    Expired,
    /// A description of other data that can't be imported.
    Lost(String),
    /// A description of something that isn't imported, and isn't data.
    Notice(String),
    /// The reason why the file has only a part of its server's data.
    Partial(Partial),
    /// The database in which the replication stream after this file begins.
    StreamDatabase(u64),
}

/// What shows that a file has only a part of its server's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partial {
    /// It is the base of an append-only file, whose later writes are in other files.
    AppendOnlyBase,
    /// It is of one node of a Redis Cluster.
    ClusterNode,
    /// It is of a replica that has lost its master.
    CutOffReplica,
    /// It is a backup of a cluster into which another server's data was being imported.
    UnfinishedImport,
}

/// What a converter makes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Product {
    /// Commands that leave an existing key as it is.
    Additions,
    /// Commands that replace an existing key.
    Replacements,
    /// A [`Record::Digest`], without the fields that expire by this Unix time.
    Digests(u64),
}

/// The name under which a large key is built. It is in the same slot, as RENAME needs with shards.
fn temporary_name(name: &[u8]) -> String {
    let slot = slot_of(name);
    let tag = (0_u32..).find(|tag| slot_of(tag.to_string().as_bytes()) == slot);
    format!("cachecli-import:{{{}}}", tag.expect("each slot has a number"))
}

/// A key of the source.
#[derive(Debug)]
pub struct Key<'a> {
    /// Its database.
    pub db: u64,
    /// Its name.
    pub name: &'a [u8],
    /// The Unix time at which it expires.
    pub deadline_ms: Option<u64>,
}

impl Key<'_> {
    /// Names the key for the user, with a remark on it.
    pub fn describe(&self, remark: &str) -> String {
        let name = self.name[..self.name.len().min(200)].escape_ascii();
        format!("key \"{name}\" of database {}: {remark}", self.db)
    }

    /// The expiry time as an argument of SET or RESTORE.
    fn expiry_arg(&self) -> Option<String> {
        self.deadline_ms.map(|ms| ms.clamp(1, MAX_TIME_MS).to_string())
    }
}

/// Turns a file or payloads into records.
pub struct Converter<'a> {
    /// The kind of records that a key becomes.
    pub product: Product,
    /// Whether a key is wanted. The others give [`Record::Filtered`].
    pub selects: &'a dyn Fn(&Key) -> bool,
    /// The receiver of the records. An error of it ends the conversion.
    pub take: &'a mut dyn FnMut(Record) -> Outcome<()>,
}

/// A source that shows each piece that is read.
struct Tap<R, F> {
    source: R,
    on_read: F,
}

impl<R: Read, F: FnMut(&io::Result<&[u8]>)> Read for Tap<R, F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let result = self.source.read(into).map(|count| &into[..count]);
        (self.on_read)(&result);
        result.map(<[u8]>::len)
    }
}

/// A file, with the checksum of what was read.
struct File<R> {
    source: R,
    checksum: Digest<'static, u64, Table<16>>,
}

impl<R: Read> Read for File<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(into)?;
        self.checksum.update(&into[..count]);
        Ok(count)
    }
}

/// Drops all parts, and notes whether a string was too large.
#[derive(Default)]
struct Skip {
    has_lost: bool,
}

impl Sink for Skip {
    fn take(&mut self, _: ValuePart) -> Outcome<()> {
        Ok(())
    }

    fn lose(&mut self) -> Outcome<()> {
        self.has_lost = true;
        Ok(())
    }

    fn has_lost(&self) -> bool {
        self.has_lost
    }
}

/// Adds up the memory of a value, and fails if that is too much for a RESTORE.
#[derive(Default)]
struct Measure {
    memory_bytes: usize,
    /// The time at which the last part expires. Only a field of a hash can do that.
    end_ms: u64,
}

impl Sink for Measure {
    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        let expiry_ms = match part {
            ValuePart::Field { expiry_ms, .. } => expiry_ms,
            _ => None,
        };
        self.end_ms = self.end_ms.max(expiry_ms.unwrap_or(u64::MAX));

        let (_, memory_bytes) = build::cost(part);
        self.memory_bytes += memory_bytes;
        ensure(self.memory_bytes <= WHOLE_MEMORY_BYTES)
    }
}

impl Converter<'_> {
    /// Reads a file up to its checksum. An error has the offset that was reached.
    pub fn file(&mut self, source: impl Read) -> Result<(), String> {
        // The decoder reports each failure of the source as damage, so the cause is noted here.
        let mut offset = 0;
        let mut failure = None;
        let on_read = |read: &io::Result<&[u8]>| match read {
            Ok([]) => failure = Some("it ends early".to_owned()),
            Ok(bytes) => offset += bytes.len(),
            Err(error) => failure = Some(error.to_string()),
        };
        let source = Tap { source, on_read };

        let result = self.records(&mut File { source, checksum: CHECKSUM.digest() });
        result.map_err(|error| match failure {
            Some(failure) => format!("at byte {offset}: {failure}"),
            None if error == DAMAGED => format!("at byte {offset}: the data is damaged"),
            None => format!("at byte {offset}: {}", error.0),
        })
    }

    /// Reads the reply to DUMP.
    pub fn payload(&mut self, key: &Key, payload: &[u8]) -> Outcome<()> {
        let payload = match downgraded(payload) {
            Ok(payload) => payload,
            Err(reason) => return (self.take)(Record::LostKey(key, reason)),
        };
        let Ok(Decoder { mut source, is_valkey, .. }) = open_intact(&payload, ()) else {
            let reason = "its payload is damaged, or of an unknown version";
            return (self.take)(Record::LostKey(key, reason));
        };

        let code = *source.split_off_first().ok_or(DAMAGED)?;
        self.value(key, code, &mut source, is_valkey)
    }

    /// Reads the whole file and passes its records to `self.take`. The checksum comes last, so the
    /// records of a damaged file may have been passed on before the error.
    fn records(&mut self, file: &mut File<impl Read>) -> Outcome<()> {
        let mut input = Decoder { source: file, sink: Skip::default(), is_valkey: false };
        let version = parse_version(input.array()?)?;
        input.is_valkey = version == VALKEY_9;

        // Earlier records set these facts about the next key.
        let mut db = 0;
        let mut deadline_ms = None;
        let mut has_module_data = false;
        loop {
            match input.array::<1>()?[0] {
                END => break,
                DATABASE => db = input.number()?,
                EXPIRY_S => {
                    deadline_ms = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000)
                }
                EXPIRY_MS => deadline_ms = Some(input.time()?.max(0) as u64),
                FREQUENCY => _ = input.array::<1>()?,
                IDLE_TIME => skip_numbers(&mut input, 1)?,
                TABLE_SIZES => skip_numbers(&mut input, 2)?,
                SLOT_SIZES => {
                    skip_numbers(&mut input, 3)?;
                    (self.take)(Record::Partial(Partial::ClusterNode))?;
                }
                FACT => {
                    let name = input.string()?;
                    let value = input.string()?;
                    if let Some(record) = record_of_fact(&name, &value) {
                        (self.take)(record)?;
                    }
                }
                LIBRARY => (self.take)(Record::Library(&input.string()?))?,
                MODULE_DATA => {
                    let module = skip_module(&mut input)?;
                    (self.take)(Record::Notice(format!(
                        "the settings of the module type {module}"
                    )))?;
                }
                // Under this code, Valkey has the slots of an unfinished move, and Redis has the
                // data that modules keep beside the next key. Both are skipped.
                METADATA if input.is_valkey => {
                    input.string()?;
                    input.repeat(|input| skip_numbers(input, 2))?;
                }
                METADATA => {
                    input.repeat(|input| {
                        input.array::<4>()?;
                        skip_module_value(input)
                    })?;
                    has_module_data = true;
                }
                code if version == REDIS_8_10
                    && (code == HASH_TEMPLATE || COMPACT_HASHES.contains(&code)) =>
                {
                    return Err(HAS_COMPACT.into());
                }
                // Any other code is the type of a value, and begins a key.
                code => {
                    input.sink = Skip::default();
                    let mut name = input.string()?;
                    // The decoder drops a string that is too large. The placeholder is too long for a
                    // key, so that `value` skips the key and reports it.
                    if input.sink.has_lost {
                        name = vec![b'?'; KEY_BYTES + 1];
                    }
                    let key = Key { db, name: &name, deadline_ms: deadline_ms.take() };

                    if has_module_data && (self.selects)(&key) {
                        let what = key.describe("the data that a module keeps beside it");
                        (self.take)(Record::Lost(what))?;
                    }
                    has_module_data = false;
                    self.value(&key, code, &mut input.source, input.is_valkey)?;
                }
            }
        }

        // Files have a checksum only since version 5.
        if version < 5 {
            return Ok(());
        }
        let expected = input.source.checksum.clone().finalize();
        let stored = u64::from_le_bytes(input.array()?);
        // A Redis whose checksums are turned off writes 0.
        if stored != 0 && stored != expected {
            return Err("its checksum is wrong, so a byte before this one is damaged".into());
        }
        Ok(())
    }

    /// Reads the value of `key`, whose RDB type is `code`, and passes its records to `self.take`.
    /// A key that isn't selected is reported as `Filtered`. A selected key that can't be imported is
    /// reported as `LostKey` with the reason, which is no error, so the import can continue.
    fn value(
        &mut self,
        key: &Key,
        code: u8,
        source: &mut dyn Read,
        is_valkey: bool,
    ) -> Outcome<()> {
        let mut input = Decoder { source, sink: Skip::default(), is_valkey };
        let is_selected = (self.selects)(key);

        // A value that isn't imported is still read, to reach the next record.
        let why_lost = match code {
            MODULE => format!("it has the module type {}", skip_module(&mut input)?),
            ARRAY => {
                skip_array(&mut input)?;
                "it is an array".to_owned()
            }
            _ if !is_selected => {
                input.value(code)?;
                return (self.take)(Record::Filtered(key));
            }
            _ if key.name.len() > KEY_BYTES => {
                input.value(code)?;
                "its name has more than 256 KiB".to_owned()
            }
            _ => match self.convert(key, code, &mut input) {
                Err(error) if error == TOO_LARGE => "a value has more than 16 MiB".to_owned(),
                result => return result,
            },
        };

        (self.take)(if is_selected {
            Record::LostKey(key, &why_lost)
        } else {
            Record::Filtered(key)
        })
    }

    /// Passes on the commands for a key, or only its digest if that is the product.
    /// After [`TOO_LARGE`], the source is at the next record.
    fn convert(
        &mut self,
        key: &Key,
        code: u8,
        input: &mut Decoder<&mut dyn Read, Skip>,
    ) -> Outcome<()> {
        let is_valkey = input.is_valkey;
        if let Product::Digests(now_ms) = self.product {
            let sink = Digester::new(now_ms);
            let mut input = Decoder { source: &mut input.source, sink, is_valkey };
            input.value(code)?;

            let timed_fields = input.sink.take_timed_fields();
            let digest = input.sink.finish()?;
            if !timed_fields.is_empty() {
                (self.take)(Record::TimedFields(timed_fields))?;
            }
            return (self.take)(Record::Digest(key, digest));
        }

        if code == code::STRING {
            let value = input.string()?;
            if input.sink.has_lost {
                return Err(TOO_LARGE);
            }
            return self.set(key, &value);
        }

        // A dry run shows whether the collection fits into one RESTORE. It keeps what it reads.
        let mut body = vec![code];
        let on_read = |read: &io::Result<&[u8]>| {
            if let Ok(bytes) = read {
                body.extend_from_slice(bytes);
            }
        };
        let source = Tap { source: input.source.take(WHOLE_BYTES), on_read };
        let mut dry_run = Decoder { source, sink: Measure::default(), is_valkey };
        let result = dry_run.value(code);
        let Measure { memory_bytes, end_ms } = dry_run.sink;
        if result.is_ok() && memory_bytes <= memory_limit(&body) {
            let payload = seal(body, if is_valkey { VALKEY_9 } else { REDIS_8_8 });
            return self.restore(key, &payload, memory_bytes, end_ms);
        }

        // Otherwise it is decoded again, beginning with the bytes that the dry run has kept.
        let temporary = temporary_name(key.name);
        (self.take)(Record::LargeKey(key, &temporary))?;
        let source = body[1..].chain(&mut input.source);
        let sink = ValueCommands::new(temporary.as_bytes(), self.take);
        let mut large = Decoder { source, sink, is_valkey };
        large.value(code)?;
        large.sink.finish()
    }

    fn set(&mut self, key: &Key, value: &[u8]) -> Outcome<()> {
        let expiry = key.expiry_arg();
        let mut args: Vec<&[u8]> = vec![b"SET", key.name, value];
        if let Some(expiry) = &expiry {
            args.push(b"PXAT");
            args.push(expiry.as_bytes());
        }
        if self.product != Product::Replacements {
            args.push(b"NX");
        }
        self.whole(key, &args, 0)
    }

    /// Hands out the RESTORE for a collection whose last part expires at `end_ms`.
    fn restore(
        &mut self,
        key: &Key,
        payload: &[u8],
        memory_bytes: usize,
        end_ms: u64,
    ) -> Outcome<()> {
        // Old releases of Redis could save a collection without elements.
        if memory_bytes == 0 {
            return (self.take)(Record::Expired);
        }

        let expiry = key.expiry_arg();
        let ttl = expiry.as_deref().unwrap_or("0");
        let mut args: Vec<&[u8]> = vec![b"RESTORE", key.name, ttl.as_bytes(), payload];
        if expiry.is_some() {
            args.push(b"ABSTTL");
        }
        if self.product == Product::Replacements {
            args.push(b"REPLACE");
        }

        // A hash expires with its last field at the latest.
        let end_ms = end_ms.min(key.deadline_ms.unwrap_or(u64::MAX));
        let key = Key { deadline_ms: (end_ms < u64::MAX).then_some(end_ms), ..*key };
        self.whole(&key, &args, memory_bytes)
    }

    fn whole(&mut self, key: &Key, args: &[&[u8]], memory_bytes: usize) -> Outcome<()> {
        (self.take)(Record::Key(key))?;
        (self.take)(Record::Command(args, memory_bytes))
    }
}

fn parse_version(header: [u8; 9]) -> Outcome<u16> {
    let after = |word| str::from_utf8(&header).ok()?.strip_prefix(word)?.parse::<u16>().ok();
    match (after("REDIS"), after("VALKEY")) {
        (Some(version @ 1..=REDIS_8_10), _) | (_, Some(version @ VALKEY_9)) => Ok(version),
        (None, None) => Err("this is no RDB file".into()),
        _ => Err("its version is newer than those of Redis 8.10 and Valkey 9".into()),
    }
}

/// The record for a fact that a server has noted about its file, if that matters.
fn record_of_fact(name: &[u8], value: &[u8]) -> Option<Record<'static>> {
    match (name, value) {
        (b"repl-stream-db", _) => {
            str::from_utf8(value).ok()?.parse().ok().map(Record::StreamDatabase)
        }
        (b"aof-base" | b"aof-preamble", b"1") => Some(Record::Partial(Partial::AppendOnlyBase)),
        (b"slot-info", _) => Some(Record::Partial(Partial::ClusterNode)),
        _ => None,
    }
}

fn skip_numbers(input: &mut Decoder<impl Read, Skip>, count: u64) -> Outcome<()> {
    for _ in 0..count {
        input.number()?;
    }
    Ok(())
}

/// Passes over the data of a module, and returns the name of its type: nine letters of six bits.
fn skip_module(input: &mut Decoder<impl Read, Skip>) -> Outcome<String> {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = input.number()?;
    skip_module_value(input)?;
    Ok((0..9).map(|i| char::from(LETTERS[(id >> (58 - 6 * i)) as usize & 63])).collect())
}

/// Each piece has a tag: the end, two kinds of integers, a float, a double or a string.
fn skip_module_value(input: &mut Decoder<impl Read, Skip>) -> Outcome<()> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => skip_numbers(input, 1)?,
            3 => _ = input.array::<4>()?,
            4 => _ = input.array::<8>()?,
            5 => _ = input.string()?,
            _ => return Err(DAMAGED),
        }
    }
}

/// An array has a count and an optional cursor. Each element has an index, a tag and a value.
fn skip_array(input: &mut Decoder<impl Read, Skip>) -> Outcome<()> {
    let count = input.number()?;
    let cursors = input.number()?;
    skip_numbers(input, cursors)?;

    for _ in 0..count {
        let _index = input.number()?;
        match input.number()? {
            0 | 3 => _ = input.string()?,
            1 | 2 => _ = input.array::<8>()?,
            _ => return Err(DAMAGED),
        }
    }
    Ok(())
}
