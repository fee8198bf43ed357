//! Idempotent producers: the ids under which they have lately added messages. An XADD that repeats such
//! an id adds nothing, and returns the first one's entry id.
//!
//! These rows share the section of the counters. A stream has none until it needs them.
//!
//! ```text
//! SETTINGS    |                   → duration, most ids, ids added, duplicates
//! BY_MESSAGE  | producer, id      → ordinal
//! BY_PRODUCER | producer, ordinal →
//! BY_AGE      | ordinal           → expiry time, entry id, producer, id
//! ```
//!
//! A producer is the 128-bit hash of its name. The ordinal of a message is the number of ids added before
//! it. Expiry times are log times, which never fall with the ordinal, so the expired messages are the first of `BY_AGE`. They count
//! as absent, and each XADD removes a few. From format 8 on, the store also removes them from idle streams.

use std::ops::{Range, RangeInclusive};

use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::layout::{ELEMENT_BYTES, numbers, put_numbers};
use super::*;
use crate::types::collection::{Name, Row, put_varint, take_varint};

const SECTION: u8 = 0;
const SETTINGS: Name = Name::new(SECTION, 1, &[]);
const BY_MESSAGE: u64 = 2;
const BY_PRODUCER: u64 = 3;
const BY_AGE: u64 = 4;

const PRODUCER_BYTES: usize = size_of::<u128>();

/// The ranges of the settings, as in Redis.
const DURATIONS_S: RangeInclusive<u64> = 1..=86_400;
const ID_COUNTS: RangeInclusive<u64> = 1..=10_000;

/// An XADD removes up to this many expired ids. This is a part of the log's format.
pub const FORGOTTEN_PER_ADD: usize = 4;

/// The settings of a stream for its producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerSettings {
    /// An id is remembered for this long.
    pub duration_s: u64,
    /// The number of ids that are remembered of each producer.
    pub most_ids: u64,
}

/// The row `SETTINGS`.
#[derive(Clone, Copy)]
struct State {
    settings: ProducerSettings,
    added: u64,
    duplicates: u64,
}

impl ProducerSettings {
    /// The settings before any XCFGSET. They are a part of the log's format.
    pub const USUAL: Self = Self { duration_s: 100, most_ids: 100 };

    pub fn is_valid(self) -> bool {
        DURATIONS_S.contains(&self.duration_s) && ID_COUNTS.contains(&self.most_ids)
    }

    /// Changes the settings of a stream, which then forgets all ids, as in Redis.
    pub fn save(self, stream: &mut Rows) {
        stream.cut(ranks_of_ids(stream));
        State { settings: self, ..State::of(stream) }.save(stream);
    }
}

impl State {
    fn of(stream: &Rows) -> Self {
        let Some(value) = stream.get(SETTINGS) else {
            return Self { settings: ProducerSettings::USUAL, added: 0, duplicates: 0 };
        };
        let [duration_s, most_ids, added, duplicates] = numbers(value);
        Self { settings: ProducerSettings { duration_s, most_ids }, added, duplicates }
    }

    fn save(self, stream: &mut Rows) {
        let Self { settings, added, duplicates } = self;
        put_numbers(stream, SETTINGS, &[settings.duration_s, settings.most_ids, added, duplicates]);
    }
}

/// The ranks of the rows of one kind.
fn ranks_of(stream: &Rows, kind: u64) -> Range<usize> {
    let start = |kind| stream.rank(Name::new(SECTION, kind, &[]));
    start(kind)..start(kind + 1)
}

/// The ranks of all rows about remembered ids.
fn ranks_of_ids(stream: &Rows) -> Range<usize> {
    ranks_of(stream, BY_MESSAGE).start..ranks_of(stream, BY_AGE).end
}

/// The ranks of a producer's rows in `BY_PRODUCER`.
fn ranks_of_producer(stream: &Rows, producer: &[u8]) -> Range<usize> {
    let rank =
        |ordinal| stream.rank(Name::new(SECTION, BY_PRODUCER, &with_ordinal(producer, ordinal)));
    rank(0)..rank(u64::MAX)
}

fn with_ordinal(producer: &[u8], ordinal: u64) -> Vec<u8> {
    [producer, &ordinal.to_be_bytes()].concat()
}

/// The ordinal with which the name of a row ends.
fn ordinal_of(row: Row) -> u64 {
    u64::from_be_bytes(row.name.bytes.last_chunk().copied().unwrap_or_default())
}

/// A row of `BY_AGE`.
struct Recorded {
    ordinal: u64,
    expiry_ms: u64,
    entry: Id,
    message: Message,
}

impl Recorded {
    fn decode(ordinal: u64, mut value: &[u8]) -> Self {
        let [expiry_ms, ms, sequence] = std::array::from_fn(|_| take_varint(&mut value));
        Self { ordinal, expiry_ms, entry: Id::new(ms, sequence), message: Message(value.to_vec()) }
    }

    fn find(stream: &Rows, ordinal: u64) -> Option<Self> {
        let value = stream.get(Name::new(SECTION, BY_AGE, &ordinal.to_be_bytes()))?;
        Some(Self::decode(ordinal, value))
    }

    /// The row of this rank, if it belongs to `BY_AGE`.
    fn at(stream: &Rows, rank: usize) -> Option<Self> {
        let row = stream
            .at(rank)
            .filter(|row| (row.name.section, row.name.number) == (SECTION, BY_AGE))?;
        Some(Self::decode(ordinal_of(row), row.value))
    }

    fn insert(&self, stream: &mut Rows) {
        let Self { ordinal, expiry_ms, entry, message } = self;
        let mut value = Vec::new();
        for number in [*expiry_ms, entry.ms(), entry.sequence()] {
            put_varint(&mut value, number);
        }
        value.extend_from_slice(&message.0);

        put_numbers(stream, Name::new(SECTION, BY_MESSAGE, &message.0), &[*ordinal]);
        stream
            .put(Name::new(SECTION, BY_PRODUCER, &with_ordinal(message.producer(), *ordinal)), &[]);
        stream.put(Name::new(SECTION, BY_AGE, &ordinal.to_be_bytes()), &value);
    }

    fn remove(&self, stream: &mut Rows) {
        let Self { ordinal, message, .. } = self;
        stream.remove(Name::new(SECTION, BY_MESSAGE, &message.0));
        stream.remove(Name::new(SECTION, BY_PRODUCER, &with_ordinal(message.producer(), *ordinal)));
        stream.remove(Name::new(SECTION, BY_AGE, &ordinal.to_be_bytes()));
    }
}

/// A producer, followed by the id that it has given to a message.
pub struct Message(Vec<u8>);

impl Message {
    fn new(producer: &[u8], id: &[u8]) -> Self {
        Self([&xxh3_128(producer).to_be_bytes(), id].concat())
    }

    fn producer(&self) -> &[u8] {
        self.0.get(..PRODUCER_BYTES).unwrap_or_default()
    }

    /// Its record, even if that has expired.
    fn recorded(&self, stream: &Rows) -> Option<Recorded> {
        let [ordinal] = numbers(stream.get(Name::new(SECTION, BY_MESSAGE, &self.0))?);
        Recorded::find(stream, ordinal)
    }

    /// The id of the entry that this message has become, if the stream remembers that.
    pub fn find(&self, stream: &Rows, now_ms: u64) -> Option<Id> {
        let recorded = self.recorded(stream)?;
        (recorded.expiry_ms > now_ms).then_some(recorded.entry)
    }

    pub fn count_duplicate(stream: &mut Rows) {
        let state = State::of(stream);
        State { duplicates: state.duplicates + 1, ..state }.save(stream);
    }

    /// Remembers the entry of a message that isn't [found](Self::find).
    pub fn record(self, stream: &mut Rows, entry: Id, now_ms: u64) {
        if let Some(expired) = self.recorded(stream) {
            expired.remove(stream);
        }

        let state = State::of(stream);
        let ranks = ranks_of_producer(stream, self.producer());
        if ranks.len() as u64 >= state.settings.most_ids
            && let Some(ordinal) = stream.at(ranks.start).map(ordinal_of)
            && let Some(oldest) = Recorded::find(stream, ordinal)
        {
            oldest.remove(stream);
        }

        let expiry_ms = now_ms + state.settings.duration_s * 1000;
        Recorded { ordinal: state.added, expiry_ms, entry, message: self }.insert(stream);
        State { added: state.added + 1, ..state }.save(stream);
    }
}

/// The id that expires first. Most streams have none, and no settings either.
#[inline]
fn oldest(stream: &Rows) -> Option<Recorded> {
    stream.get(SETTINGS)?;
    Recorded::at(stream, ranks_of(stream, BY_AGE).start)
}

/// The log time at which the first id expires.
#[inline]
pub fn first_id_expiry_ms(stream: &Rows) -> Option<u64> {
    oldest(stream).map(|oldest| oldest.expiry_ms)
}

/// Removes up to `limit` expired ids, and returns their number.
#[inline]
pub fn forget_expired_ids(stream: &mut Rows, now_ms: u64, limit: usize) -> usize {
    let mut count = 0;
    while count < limit
        && let Some(expired) = oldest(stream).filter(|oldest| oldest.expiry_ms <= now_ms)
    {
        expired.remove(stream);
        count += 1;
    }
    count
}

/// The number of ids that have expired, and aren't removed yet.
pub fn count_expired_ids(stream: &Rows, now_ms: u64) -> usize {
    let all = ranks_of(stream, BY_AGE);
    let mut unknown = all.clone();
    while !unknown.is_empty() {
        let middle = unknown.start.midpoint(unknown.end);
        if Recorded::at(stream, middle).is_some_and(|row| row.expiry_ms <= now_ms) {
            unknown.start = middle + 1;
        } else {
            unknown.end = middle;
        }
    }
    unknown.start - all.start
}

/// Adds the row of a stream from another shard, whose expiry times `shift` turns into this log time.
#[cfg(feature = "server")]
pub fn put_shifted(stream: &mut Rows, row: Row, shift: impl Fn(u64) -> u64) {
    if (row.name.section, row.name.number) != (SECTION, BY_AGE) {
        stream.put(row.name, row.value);
        return;
    }

    let recorded = Recorded::decode(ordinal_of(row), row.value);
    Recorded { expiry_ms: shift(recorded.expiry_ms), ..recorded }.insert(stream);
}

/// The facts for XINFO STREAM.
pub fn facts(data: &Data, stream: &Rows) -> Outcome<[(&'static str, u64); 6]> {
    let state = State::of(stream);
    let mut live = ranks_of(stream, BY_AGE);
    live.start += count_expired_ids(stream, data.clock_ms);
    let first_live = Recorded::at(stream, live.start).map_or(u64::MAX, |row| row.ordinal);

    // A producer counts if its newest id is alive.
    let mut producers = 0;
    let mut rest = ranks_of(stream, BY_PRODUCER);
    while let Some(newest) = stream.range(rest.clone()).next_back() {
        data.spend(3)?;
        producers += u64::from(ordinal_of(newest) >= first_live);
        let producer = newest.name.bytes.get(..PRODUCER_BYTES).unwrap_or_default();
        rest.end = ranks_of_producer(stream, producer).start.min(rest.end - 1);
    }

    Ok([
        ("idmp-duration", state.settings.duration_s),
        ("idmp-maxsize", state.settings.most_ids),
        ("pids-tracked", producers),
        ("iids-tracked", live.len() as u64),
        ("iids-added", state.added),
        ("iids-duplicates", state.duplicates),
    ])
}

/// The option of XADD that names its message, with the position of the producer.
#[derive(Clone, Copy)]
pub enum Naming {
    /// IDMP: the id follows the producer.
    ById(usize),
    /// IDMPAUTO: the id is a hash of the fields and values.
    ByContent(usize),
}

impl Naming {
    /// Reads the option at position `i`, if this call has such options, and enough arguments.
    pub fn at(args: &Args, i: usize, format: Format) -> Option<Self> {
        let naming = if args.is(i, "idmp") { Self::ById(i + 1) } else { Self::ByContent(i + 1) };
        let is_known = args.is(0, "xadd") && format.has(Stored::IdempotentProducers);
        (is_known && naming.last_position() < args.len()).then_some(naming)
    }

    pub fn last_position(self) -> usize {
        match self {
            Self::ById(at) => at + 1,
            Self::ByContent(at) => at,
        }
    }

    pub fn check(self, args: &Args, earlier: Option<Self>) -> Outcome<()> {
        let reason = match self {
            _ if earlier.is_some() => "IDMP/IDMPAUTO specified multiple times",
            Self::ByContent(at) if args[at].is_empty() => {
                "IDMPAUTO requires a non-empty producer ID"
            }
            Self::ById(at) if args[at].is_empty() => "IDMP requires a non-empty producer ID",
            Self::ById(at) if args[at + 1].is_empty() => "IDMP requires a non-empty idempotent ID",
            _ => return Ok(()),
        };
        Err(format!("{SYNTAX}, {reason}").into())
    }

    /// The message of an XADD whose fields begin at `first_field`.
    pub fn message(self, args: &Args, first_field: usize) -> Message {
        match self {
            Self::ById(at) => Message::new(&args[at], &args[at + 1]),
            Self::ByContent(at) => {
                // As in Redis, the order of the fields doesn't count.
                let hash_of = |(field, value)| xxh3_128_with_seed(value, xxh3_64(field));
                let sum = args.pairs(first_field).map(hash_of).fold(0, u128::wrapping_add);
                Message::new(&args[at], &sum.to_be_bytes())
            }
        }
    }
}

pub fn xcfgset(args: &Args, data: &mut Data) -> Outcome {
    let stream = existing(data, &args[1])?;
    let old = State::of(stream).settings;
    let mut duration_s = None;
    let mut most_ids = None;
    for i in (2..args.len()).step_by(2) {
        let (setting, name, range, unit) = match &args.keyword(i)[..] {
            _ if i + 1 == args.len() => return Err(SYNTAX),
            b"idmp-duration" => (&mut duration_s, "IDMP-DURATION", DURATIONS_S, "seconds"),
            b"idmp-maxsize" => (&mut most_ids, "IDMP-MAXSIZE", ID_COUNTS, "entries"),
            _ => return Err(SYNTAX),
        };
        if setting.is_some() {
            return Err(format!("ERR {name} specified multiple times").into());
        }

        let value = args.integer(i + 1)?.cast_unsigned();
        if !range.contains(&value) {
            let (least, most) = range.into_inner();
            return Err(format!("ERR {name} must be between {least} and {most} {unit}").into());
        }
        *setting = Some(value);
    }
    if duration_s.is_none() && most_ids.is_none() {
        return Err("ERR At least one parameter must be specified".into());
    }

    // Each producer may repeat the settings at its start, without a loss of the ids.
    let new = ProducerSettings {
        duration_s: duration_s.unwrap_or(old.duration_s),
        most_ids: most_ids.unwrap_or(old.most_ids),
    };
    if new != old {
        // Removing a range of rows takes far less than a step for each.
        data.spend_bytes(ranks_of_ids(stream).len() * ELEMENT_BYTES)?;
        new.save(data.edit(&args[1], Stream));
    }
    Ok(ok())
}

pub fn xidmprecord(args: &Args, data: &mut Data) -> Outcome {
    let entry = Id::parse(&args[4])?;
    if args[2].is_empty() {
        return Err("ERR producer ID must be non-empty".into());
    }
    if args[3].is_empty() {
        return Err("ERR idempotent ID must be non-empty".into());
    }
    let stream = existing(data, &args[1])?;
    StreamEntry::find(stream, entry).ok_or("ERR No such message in stream")?;

    let now_ms = data.clock_ms;
    let message = Message::new(&args[2], &args[3]);
    match message.find(stream, now_ms) {
        None => message.record(data.edit(&args[1], Stream), entry, now_ms),
        Some(recorded) if recorded == entry => {}
        Some(_) => {
            return Err(
                "ERR IID already exists for this producer with a different stream ID".into()
            );
        }
    }
    Ok(ok())
}
