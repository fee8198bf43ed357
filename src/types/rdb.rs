//! DUMP and RESTORE, with the payloads of Redis and Valkey.
//!
//! ```text
//! payload | type u8 | the value, as in an RDB file … | RDB version u16 | CRC-64 u64 |
//! ```
//!
//! RESTORE decodes a payload twice. The first pass only measures it, so that a payload which
//! expands too far is refused before it takes any memory.

mod build;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod file;
pub(super) mod libraries;
mod packed;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::borrow::Cow;

use crc::{CRC_64_REDIS, Crc, Table};

use super::base::args::Args;
use super::base::data::{Data, Object, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{Definition, Reach};
use super::base::facts::commands;
use super::base::limit_errors::PAYLOAD_TOO_LARGE;
use super::base::reply::ok;
use super::base::syntax::{CommandError, SYNTAX};
use super::base::value::Value;
use crate::util::format::Stored;
use export::Dialect;
use read::{Decoder, Sink, ValuePart};

commands! {
    static COMMANDS: [Definition];

    group "generic"
    /// Returns the value of a key as a payload for RESTORE.
    "DUMP key"
    "dump" 2 [] [Keyspace Read] [READ.at(1)] => Query(dump);
    /// Sets a key to the value in a payload of DUMP.
    "RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"
    "restore" -4 [GROWS] [Keyspace Write Dangerous] [REPLACE.at(1)] => Change(restore),
        size: |args| most_restored(&args[3]) as u64, has_absolute_expiry: has_absolute_expiry,
        creates_anew: true,
        reach: |args| reach(&args[3]);
}

/// The codes for the types of values, with their encodings.
mod code {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET_TEXT: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET: u8 = 5;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const QUICKLIST_1: u8 = 14;
    pub const STREAM_1: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// Valkey and the release candidates of Redis 7.4 have different encodings under this code.
    pub const HASH_TTL_1: u8 = 22;
    pub const HASH_TTL_LISTPACK_1: u8 = 23;
    pub const HASH_TTL_2: u8 = 24;
    pub const HASH_TTL_LISTPACK_2: u8 = 25;
    pub const STREAM_4: u8 = 26;
    pub const STREAM_5: u8 = 27;
}

/// The RDB versions of these releases.
const REDIS_7_0: u16 = 10;
const REDIS_7_2: u16 = 11;
const REDIS_7_4: u16 = 12;
const REDIS_8_8: u16 = 14;
const VALKEY_9: u16 = 80;

/// The flags of an entry in a block of a stream.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// The latest expiry time that Redis accepts for a field, as a Unix time.
const MAX_EXPIRY_MS: u64 = (1 << 48) - 1;

/// The limits of a restored value: of each string, of its memory, and of its memory for each byte
/// of the payload. Like the result of [`estimate`], they are a part of the log's format.
const MAX_STRING_BYTES: usize = 16 << 20;
const MAX_MEMORY_BYTES: usize = 512 << 20;
const MAX_EXPANSION: usize = 1024;

const DAMAGED: CommandError = CommandError(Cow::Borrowed("ERR Bad data format"));
const TOO_LARGE: CommandError = CommandError(Cow::Borrowed(PAYLOAD_TOO_LARGE));

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

fn ensure(is_sound: bool) -> Outcome<()> {
    if is_sound { Ok(()) } else { Err(DAMAGED) }
}

/// Makes a payload of a type and a value.
fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend(version.to_le_bytes());
    body.extend(CHECKSUM.checksum(&body).to_le_bytes());
    body
}

/// Returns a decoder for the body of a payload, if its version is known.
fn open<S>(payload: &[u8], sink: S) -> Option<Decoder<&[u8], S>> {
    let (source, &[low, high, ..]) = payload.split_last_chunk::<10>()?;
    let version = u16::from_le_bytes([low, high]);
    let is_valkey = version == VALKEY_9;
    (version <= REDIS_8_8 || is_valkey).then_some(Decoder { source, sink, is_valkey })
}

fn has_right_checksum(payload: &[u8]) -> bool {
    let Some((body, sum)) = payload.split_last_chunk() else { return false };
    // A Redis whose checksums are turned off writes 0.
    [0, CHECKSUM.checksum(body)].contains(&u64::from_le_bytes(*sum))
}

/// Like [`open`], but also checks the checksum.
fn open_intact<S>(payload: &[u8], sink: S) -> Outcome<Decoder<&[u8], S>> {
    let decoder = open(payload, sink).filter(|_| has_right_checksum(payload));
    Ok(decoder.ok_or("ERR DUMP payload version or checksum are wrong")?)
}

fn dump(args: &Args, data: &Data) -> Outcome {
    let Some(object) = data.object(&args[1])? else { return Ok(Value::Null) };
    let dialect =
        if data.format.has(Stored::ActiveTimesInDump) { Dialect::Dump } else { Dialect::Common };
    let body = write::value(dialect, data, &object.content)?;
    let version = match body[0] {
        code::HASH_TTL_2 => REDIS_7_4,
        code::STREAM_3 => REDIS_7_2,
        code::STREAM_5 => REDIS_8_8,
        _ => REDIS_7_0,
    };
    Ok(Value::Bytes(seal(body, version).into()))
}

fn has_absolute_expiry(args: &Args) -> bool {
    matches!(args[3], [code::HASH_TTL_1..=code::HASH_TTL_LISTPACK_2, ..])
        || (4..args.len()).any(|i| args.is(i, "absttl"))
}

/// The options of RESTORE that have an effect. IDLETIME and FREQ are only checked.
#[derive(Default)]
struct RestoreOptions {
    may_replace: bool,
    is_absolute: bool,
}

fn parse_restore_options(args: &Args) -> Outcome<RestoreOptions> {
    let mut options = RestoreOptions::default();
    let mut idle = None;
    let mut frequency = None;
    let mut positions = 4..args.len();
    while let Some(i) = positions.next() {
        match &args.keyword(i)[..] {
            b"replace" => options.may_replace = true,
            b"absttl" => options.is_absolute = true,
            _ if positions.next().is_none() => return Err(SYNTAX),
            b"idletime" if frequency.is_none() => idle = Some(args.integer(i + 1)?),
            b"freq" if idle.is_none() => frequency = Some(args.integer(i + 1)?),
            _ => return Err(SYNTAX),
        }

        if let Some(..0) = idle {
            return Err("ERR Invalid IDLETIME value, must be >= 0".into());
        }
        if let Some(..0 | 256..) = frequency {
            return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
        }
    }
    Ok(options)
}

fn restore(args: &Args, data: &mut Data) -> Outcome {
    let RestoreOptions { may_replace, is_absolute } = parse_restore_options(args)?;
    let exists = data.object(&args[1])?.is_some();
    if exists && !may_replace {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    let expiry_ms = match args.integer(2)? {
        ..0 => return Err("ERR Invalid TTL value, must be >= 0".into()),
        0 => None,
        ms if is_absolute => Some(data.to_log_ms(ms as u64)),
        ms => Some(data.clock_ms.saturating_add(ms as u64).min(i64::MAX as u64)),
    };

    check(data, &args[3])?;
    let content = build::value(data, &args[3])?;

    // A value that has expired already only deletes the old one.
    let content = content.filter(|_| expiry_ms.is_none_or(|ms| ms > data.now_ms));
    if exists || content.is_some() {
        *data.object_mut(&args[1]) = content.map(|content| Object { content, expiry_ms });
    }
    Ok(ok())
}

fn memory_limit(payload: &[u8]) -> usize {
    (payload.len() * MAX_EXPANSION).min(MAX_MEMORY_BYTES)
}

/// The memory beyond which a payload with this estimate fails, because its beginning was misleading.
fn room_for(payload: &[u8], estimated_bytes: usize) -> usize {
    memory_limit(payload).min(2 * estimated_bytes + 4 * MAX_STRING_BYTES)
}

/// The most memory that a payload can need.
fn most_restored(payload: &[u8]) -> usize {
    let Estimate { memory_bytes, is_exact } = estimate(payload);
    if is_exact { memory_bytes } else { room_for(payload, memory_bytes) }
}

/// A payload has bounds if it was measured whole, and neither is damaged nor may be too large.
fn reach(payload: &[u8]) -> Reach {
    let Estimate { memory_bytes, is_exact } = estimate(payload);
    let is_known = is_exact && memory_bytes < MAX_STRING_BYTES.min(memory_limit(payload));
    if is_known { Reach::EachRow } else { Reach::Unbounded }
}

/// Checks the checksum, the syntax and the size of a payload, and spends for both passes.
fn check(data: &Data, payload: &[u8]) -> Outcome<()> {
    let room_bytes = room_for(payload, estimate(payload).memory_bytes);
    let mut decoder = open_intact(payload, Meter { data, room_bytes })?;
    decoder.typed_value()?;
    ensure(decoder.source.is_empty())
}

/// Spends for the parts of a value, and limits their memory.
struct Meter<'a> {
    data: &'a Data<'a>,
    room_bytes: usize,
}

impl Sink for Meter<'_> {
    fn expect(&mut self, _: usize, plain_bytes: usize) -> Outcome<()> {
        self.data.spend_bytes(64 + 16 * plain_bytes)
    }

    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        let (rows, memory_bytes) = build::cost(part);
        self.room_bytes = self.room_bytes.checked_sub(memory_bytes).ok_or(TOO_LARGE)?;
        self.data.spend(rows)?;
        self.data.spend_bytes(memory_bytes)
    }
}

/// Measures the beginning of a value.
#[derive(Default)]
struct Sample {
    work_bytes: usize,
    memory_bytes: usize,
    /// The stored length of the string that ended the sample. It is counted, but not read.
    unread_bytes: Option<usize>,
}

impl Sink for Sample {
    fn expect(&mut self, stored_bytes: usize, plain_bytes: usize) -> Outcome<()> {
        self.work_bytes += 16 + plain_bytes;
        if self.work_bytes > 32 << 10 {
            self.memory_bytes += plain_bytes;
            self.unread_bytes = Some(stored_bytes);
        }
        ensure(self.unread_bytes.is_none())
    }

    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        let (_, memory_bytes) = build::cost(part);
        self.memory_bytes += memory_bytes;
        Ok(())
    }
}

/// The memory that a payload needs, if its rest is like its beginning.
#[derive(Default)]
struct Estimate {
    /// It is 0 if RESTORE will surely fail.
    memory_bytes: usize,
    /// Whether the whole payload was measured.
    is_exact: bool,
}

fn estimate(payload: &[u8]) -> Estimate {
    let Some(mut decoder) = open(payload, Sample::default()) else { return Estimate::default() };
    let is_whole = decoder.typed_value().is_ok();
    let Sample { memory_bytes, unread_bytes, .. } = decoder.sink;

    // Decoding ends at the limit of the sample, at the end of the value, or at an error.
    let rest = match unread_bytes {
        Some(unread_bytes) => decoder.source.get(unread_bytes..),
        None if is_whole => Some(decoder.source),
        None => None,
    };
    let Some(rest) = rest else { return Estimate::default() };
    let limit = memory_limit(payload);
    if memory_bytes > limit {
        return Estimate::default();
    }

    // A string that wasn't read may be a packed list, unless it is the value itself.
    let is_exact = is_whole || payload.starts_with(&[code::STRING]);
    let sampled_bytes = payload.len() - rest.len();
    let memory_bytes = (memory_bytes * payload.len() / sampled_bytes).min(limit);
    Estimate { memory_bytes, is_exact }
}
