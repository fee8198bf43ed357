//! Decodes a value in any encoding from Redis 2 to 8.8 and Valkey 9, and hands out its parts.
//!
//! The decoder holds one string or block at a time, and knows nothing of keys and rows. Checks that
//! need the whole value, such as the one for duplicates, are left to the [`Sink`].

use std::borrow::Cow;
use std::io::{self, Read};

use super::code::*;
use super::packed::Packing::{self, Intset, Listpack, Ziplist, Zipmap};
use super::packed::{Block, decompress, text};
use super::{
    DAMAGED, DELETED, MAX_EXPIRY_MS, MAX_STRING_BYTES, Outcome, SAME_FIELDS, TOO_LARGE, ensure,
};
use crate::types::stream::{Counters, Id, Pending, ProducerSettings};

/// A block has room for more than the longest string.
const MAX_BLOCK_BYTES: usize = 2 * MAX_STRING_BYTES;

/// The most fields of one entry of a stream.
const MAX_FIELDS: usize = 1 << 19;

/// LZF makes at most this many bytes of one.
const LZF_EXPANSION: u64 = 88;

/// A piece of a value. Times are Unix times. A stream's parts come in the order of the variants,
/// which repeats from `Group` on for each group.
#[derive(Debug, Clone, Copy)]
pub enum ValuePart<'a> {
    String(&'a [u8]),
    /// The next element of a list.
    Element(&'a [u8]),
    /// A member of a set.
    Member(&'a [u8]),
    /// A member of a sorted set. Its score is never NaN.
    Scored(&'a [u8], f64),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        expiry_ms: Option<u64>,
    },
    /// The next entry of a stream, with each field followed by its value.
    Entry(Id, &'a [&'a [u8]]),
    Counters(Counters),
    /// A group. Its number of entries read is -1 if it is unknown, and absent before Redis 7.
    Group {
        name: &'a [u8],
        last: Id,
        read: Option<i64>,
    },
    /// A pending entry of the last group, without its owner.
    Pending(Pending),
    Consumer {
        name: &'a [u8],
        seen_ms: i64,
        active_ms: i64,
    },
    /// A pending entry that belongs to the last consumer.
    Owned(Id),
    /// A pending entry that XNACK has taken from its consumer.
    Released(Id),
    /// The settings of a stream for its producers, unless they are the usual ones.
    ProducerSettings(ProducerSettings),
}

/// The receiver of a value. An error of it ends the decoding.
pub trait Sink {
    /// Learns the lengths of a string, a block or an id, before it is read and expanded.
    fn expect(&mut self, _stored_bytes: usize, _plain_bytes: usize) -> Outcome<()> {
        Ok(())
    }

    fn take(&mut self, part: ValuePart) -> Outcome<()>;

    /// Is called when a string or a block is too large. Without an error, the decoder continues to
    /// the end of the value, whose remaining parts are worthless.
    fn lose(&mut self) -> Outcome<()> {
        Err(TOO_LARGE)
    }

    /// Whether it has accepted such a loss in this value.
    fn has_lost(&self) -> bool {
        false
    }
}

/// A reader of values. It reports an error of its source as damage.
pub struct Decoder<R, S> {
    pub source: R,
    pub sink: S,
    /// Whether the codes from 22 on are those of Valkey.
    pub is_valkey: bool,
}

impl<R: Read, S: Sink> Decoder<R, S> {
    /// Reads a value that directly follows its code.
    pub fn typed_value(&mut self) -> Outcome<()> {
        self.array().and_then(|[code]| self.value(code))
    }

    pub fn value(&mut self, code: u8) -> Outcome<()> {
        // Later codes have the meanings of Redis, so they are refused in data from Valkey.
        ensure(!self.is_valkey || code <= HASH_TTL_1)?;
        let has_earliest = matches!(code, HASH_TTL_2 | HASH_TTL_LISTPACK_2);
        let earliest_ms = if has_earliest { self.time()? as u64 } else { 1 };

        match code {
            STRING => self.element(code),
            LIST | SET | ZSET_TEXT | ZSET => self.repeat(|this| this.element(code)),
            HASH | HASH_TTL_1 | HASH_TTL_2 => self.repeat(|this| this.field(code, earliest_ms)),
            HASH_ZIPMAP => self.block(Zipmap, HASH),
            HASH_ZIPLIST => self.block(Ziplist, HASH),
            HASH_LISTPACK => self.block(Listpack, HASH),
            HASH_TTL_LISTPACK_1 | HASH_TTL_LISTPACK_2 => self.block(Listpack, HASH_TTL_1),
            SET_INTSET => self.block(Intset, SET),
            SET_LISTPACK => self.block(Listpack, SET),
            ZSET_ZIPLIST => self.block(Ziplist, ZSET),
            ZSET_LISTPACK => self.block(Listpack, ZSET),
            LIST_ZIPLIST => self.block(Ziplist, LIST),
            QUICKLIST_1 => self.repeat(|this| this.block(Ziplist, LIST)),
            QUICKLIST_2 => self.repeat(|this| match this.number()? {
                // A quicklist node is either one plain element (1) or a packed block (2).
                1 => this.element(LIST),
                2 => this.block(Listpack, LIST),
                _ => Err(DAMAGED),
            }),
            STREAM_1 | STREAM_2 | STREAM_3 | STREAM_4 | STREAM_5 => self.stream(code),
            _ => Err(DAMAGED),
        }
    }

    fn element(&mut self, code: u8) -> Outcome<()> {
        let bytes = &self.string()?;
        let part = match code {
            STRING => ValuePart::String(bytes),
            LIST => ValuePart::Element(bytes),
            SET => ValuePart::Member(bytes),
            ZSET => scored(bytes, f64::from_le_bytes(self.array()?))?,
            _ => match self.array()? {
                [253] => return Err(DAMAGED),
                [254] => ValuePart::Scored(bytes, f64::INFINITY),
                [255] => ValuePart::Scored(bytes, f64::NEG_INFINITY),
                [length] => scored(bytes, parse_score(&self.bytes(length.into())?))?,
            },
        };
        self.sink.take(part)
    }

    /// Redis puts an expiry time before its field, as 1 for the earliest. Valkey puts it after.
    fn field(&mut self, code: u8, earliest_ms: u64) -> Outcome<()> {
        let has_times = code != HASH;
        let later_ms = if has_times && !self.is_valkey { self.number()? } else { 0 };
        let name = self.string()?;
        let value = self.string()?;
        let valkey_ms = if has_times && self.is_valkey { self.time()? } else { -1 };

        let expiry_ms = match valkey_ms {
            -1 => later_ms.checked_sub(1).map(|ms| ms.saturating_add(earliest_ms)),
            ms => Some(u64::try_from(ms).or(Err(DAMAGED))?.min(MAX_EXPIRY_MS)),
        };
        self.sink.take(field(&name, &value, expiry_ms)?)
    }

    /// Reads a block with the elements of the type `code`.
    fn block(&mut self, packing: Packing, code: u8) -> Outcome<()> {
        self.in_block(|this, bytes| this.elements(Block::open(packing, bytes)?, code))
    }

    /// Reads the bytes of a block, and has them decoded.
    fn in_block(&mut self, decode: impl FnOnce(&mut Self, &[u8]) -> Outcome<()>) -> Outcome<()> {
        let bytes = self.string_up_to(MAX_BLOCK_BYTES)?;
        if self.sink.has_lost() {
            return Ok(());
        }
        match decode(self, &bytes) {
            Err(error) if error == TOO_LARGE => self.sink.lose(),
            result => result,
        }
    }

    fn elements(&mut self, mut block: Block, code: u8) -> Outcome<()> {
        while block.has_more()? {
            let first = &block.element()?;
            let sink = &mut self.sink;
            match code {
                LIST => sink.take(ValuePart::Element(first)),
                SET => sink.take(ValuePart::Member(first)),
                ZSET => sink.take(scored(first, parse_score(&block.element()?))?),
                HASH => sink.take(field(first, &block.element()?, None)?),
                _ => {
                    let value = block.element()?;
                    let expiry_ms: u64 = block.number()?;
                    sink.take(field(first, &value, (expiry_ms > 0).then_some(expiry_ms))?)
                }
            }?;
        }
        Ok(())
    }

    fn stream(&mut self, code: u8) -> Outcome<()> {
        let mut found = Counters::default();
        self.repeat(|this| {
            let base = Id(u128::from_be_bytes(this.string()?.try_into().or(Err(DAMAGED))?));
            this.in_block(|this, bytes| this.entries(base, bytes, &mut found))
        })?;
        let len = self.number()?;
        ensure(len == found.added as u64 || self.sink.has_lost())?;

        let mut counters = Counters { last: self.id()?, ..found };
        if code >= STREAM_2 {
            let _first = self.id()?;
            counters.deleted = self.id()?;
            counters.added = self.number()? as i64;
        }
        ensure(counters.last >= found.last && counters.added >= found.added)?;
        self.sink.take(ValuePart::Counters(counters))?;

        self.repeat(|this| this.group(code))?;

        if code >= STREAM_4 {
            // The recent ids and the counters of idempotent producers are dropped.
            let recent_id = |this: &mut Self| this.string().and_then(|_| this.id()).map(drop);
            let settings =
                ProducerSettings { duration_s: self.number()?, most_ids: self.number()? };
            if settings.is_valid() && settings != ProducerSettings::USUAL {
                self.sink.take(ValuePart::ProducerSettings(settings))?;
            }
            self.repeat(|this| this.string().and_then(|_| this.repeat(recent_id)))?;
            let _counters = (self.number()?, self.number()?);
        }
        Ok(())
    }

    /// Reads a block of a stream, and counts its entries in `found`.
    ///
    /// ```text
    /// block | live entries | deleted entries | count | shared field … | 0 | entry …
    /// entry | flags | id minus that of the block, 2 numbers | value … | number of elements
    ///                              or, with other fields:   | count | (field, value) … |
    /// ```
    fn entries(&mut self, base: Id, bytes: &[u8], found: &mut Counters) -> Outcome<()> {
        let block = &mut Block::open(Listpack, bytes)?;
        let mut live_left: u64 = block.number()?;
        let mut deleted_left: u64 = block.number()?;
        let shared_fields = block.number()?;
        let shared = elements(block, shared_fields, 1)?;
        ensure(block.number() == Ok(0))?;

        while block.has_more()? {
            let flags: i64 = block.number()?;
            let ms = base.ms().wrapping_add_signed(block.number()?);
            let id = Id::new(ms, base.sequence().wrapping_add_signed(block.number()?));

            let has_shared_fields = flags & SAME_FIELDS != 0;
            let (fields, elements_per_field) =
                if has_shared_fields { (shared.len(), 1) } else { (block.number()?, 2) };
            let own = elements(block, fields, elements_per_field)?;
            // The flags and the id take three elements, and a count of fields takes a fourth.
            let prefix_elements = if has_shared_fields { 3 } else { 4 };
            ensure(block.number() == Ok(prefix_elements + own.len()))?;

            if flags & DELETED != 0 {
                deleted_left = deleted_left.checked_sub(1).ok_or(DAMAGED)?;
                continue;
            }
            live_left = live_left.checked_sub(1).ok_or(DAMAGED)?;
            ensure(id > found.last && fields > 0)?;
            found.last = id;
            found.added += 1;

            // An entry with the shared fields has only its values.
            let mut all: Vec<&[u8]> = Vec::with_capacity(2 * fields);
            for (i, element) in own.iter().enumerate() {
                if has_shared_fields {
                    all.push(&shared[i]);
                }
                all.push(element);
            }
            self.sink.take(ValuePart::Entry(id, &all))?;
        }
        ensure(live_left == 0 && deleted_left == 0)
    }

    /// Reads a consumer group. Its pending entries come first, with owner 0 for none. Then each
    /// consumer lists the ids that it owns.
    fn group(&mut self, code: u8) -> Outcome<()> {
        let name = &self.string()?;
        let last = self.id()?;
        let read = if code >= STREAM_2 { Some(self.number()? as i64) } else { None };
        self.sink.take(ValuePart::Group { name, last, read })?;

        self.repeat(|this| {
            let id = this.raw_id()?;
            let delivered_ms = this.time()?;
            let deliveries = this.number()? as i64;
            this.sink.take(ValuePart::Pending(Pending {
                id,
                delivered_ms,
                deliveries,
                ..Pending::default()
            }))
        })?;

        self.repeat(|this| {
            let name = &this.string()?;
            let seen_ms = this.time()?;
            let active_ms = if code >= STREAM_3 { this.time()? } else { seen_ms };
            this.sink.take(ValuePart::Consumer { name, seen_ms, active_ms })?;
            this.repeat(|this| {
                let id = this.raw_id()?;
                this.sink.take(ValuePart::Owned(id))
            })
        })?;

        if code >= STREAM_5 {
            self.repeat(|this| {
                let id = this.raw_id()?;
                this.sink.take(ValuePart::Released(id))
            })?;
        }
        Ok(())
    }

    /// Reads a count, and then so many things.
    pub fn repeat(&mut self, mut read: impl FnMut(&mut Self) -> Outcome<()>) -> Outcome<()> {
        for _ in 0..self.number()? {
            read(self)?;
        }
        Ok(())
    }

    pub fn string(&mut self) -> Outcome<Vec<u8>> {
        self.string_up_to(MAX_STRING_BYTES)
    }

    /// Reads an integer as text, a compressed string or a plain one.
    fn string_up_to(&mut self, max_bytes: usize) -> Outcome<Vec<u8>> {
        let [tag] = self.array()?;
        let (stored, plain) = match tag {
            0xc0..=0xc2 => (1, 1),
            0xc3 => (self.number()?, self.number()?),
            _ => self.number_after(tag).map(|length| (length, length))?,
        };
        ensure(plain / LZF_EXPANSION <= stored)?;

        if stored.max(plain) > max_bytes as u64 {
            self.sink.lose()?;
            let skipped = io::copy(&mut self.source.by_ref().take(stored), &mut io::sink());
            ensure(skipped.is_ok_and(|skipped| skipped == stored))?;
            return Ok(Vec::new());
        }

        self.sink.expect(stored as usize, plain as usize)?;
        let integer = match tag {
            0xc0 => i8::from_le_bytes(self.array()?).into(),
            0xc1 => i16::from_le_bytes(self.array()?).into(),
            0xc2 => i32::from_le_bytes(self.array()?).into(),
            0xc3 => return decompress(&self.bytes(stored)?, plain as usize).ok_or(DAMAGED),
            _ => return self.bytes(stored),
        };
        Ok(text(integer).into_owned())
    }

    pub fn number(&mut self) -> Outcome<u64> {
        self.array().and_then(|[tag]| self.number_after(tag))
    }

    fn number_after(&mut self, tag: u8) -> Outcome<u64> {
        match tag {
            ..0x40 => Ok(tag.into()),
            0x40..0x80 => self.array().map(|[low]| u16::from_be_bytes([tag & 0x3f, low]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => self.array().map(u64::from_be_bytes),
            _ => Err(DAMAGED),
        }
    }

    fn id(&mut self) -> Outcome<Id> {
        Ok(Id::new(self.number()?, self.number()?))
    }

    fn raw_id(&mut self) -> Outcome<Id> {
        self.sink.expect(16, 16)?;
        self.array().map(u128::from_be_bytes).map(Id)
    }

    pub fn time(&mut self) -> Outcome<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        let mut bytes = [0; N];
        ensure(self.source.read_exact(&mut bytes).is_ok()).map(|()| bytes)
    }

    fn bytes(&mut self, length: u64) -> Outcome<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(1 << 16) as usize);
        let read = self.source.by_ref().take(length).read_to_end(&mut bytes);
        ensure(read.is_ok_and(|read| read as u64 == length)).map(|()| bytes)
    }
}

/// Reads `each` elements for each field of an entry.
fn elements<'a>(block: &mut Block<'a>, fields: usize, each: usize) -> Outcome<Vec<Cow<'a, [u8]>>> {
    if fields > MAX_FIELDS {
        return Err(TOO_LARGE);
    }
    (0..fields * each).map(|_| block.element()).collect()
}

fn parse_score(text: &[u8]) -> f64 {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

fn scored(member: &[u8], score: f64) -> Outcome<ValuePart<'_>> {
    ensure(!score.is_nan()).map(|()| ValuePart::Scored(member, score))
}

fn field<'a>(name: &'a [u8], value: &'a [u8], expiry_ms: Option<u64>) -> Outcome<ValuePart<'a>> {
    ensure(expiry_ms <= Some(MAX_EXPIRY_MS)).map(|()| ValuePart::Field { name, value, expiry_ms })
}
