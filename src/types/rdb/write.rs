//! Encodes a value in the simplest form that Redis 7.0 reads. The active times of a stream's consumers
//! need Redis 7.2, hash fields with expiry times need Redis 7.4, and released entries Redis 8.8.

use bytes::BufMut;

use super::export::Dialect;
use super::packed::Listpack;
use super::{Data, MAX_EXPIRY_MS, Outcome, SAME_FIELDS, code};
use crate::types::collection::{Kind, Rows, joined};
use crate::types::stream::{
    BLOCK_BYTES, BLOCK_ENTRIES, Consumer, Counters, Group, Id, Pending, ProducerSettings,
    StreamEntry,
};
use crate::types::{Content, hash, set, sorted_set};

/// Returns the code of a value, followed by its encoding.
pub fn value(dialect: Dialect, data: &Data, content: &Content) -> Outcome<Vec<u8>> {
    match content {
        Content::String(bytes) => data.spend_bytes(2 * bytes.len())?,
        Content::Rows(_, rows) => data.spend_all(rows)?,
    }

    let mut out = Encoder { data, bytes: Vec::new() };
    match content {
        Content::String(bytes) => out.code(code::STRING).string(bytes),
        Content::Rows(Kind::String, chunks) => out.code(code::STRING).string(&joined(chunks)),
        Content::Rows(Kind::List, list) => {
            out.code(code::LIST).each(list.iter(), |out, row| out.string(row.value))
        }
        Content::Rows(Kind::Set, set) => {
            out.code(code::SET).number(set.len() as u64);
            set::members(set).try_for_each(|member| out.string(member))
        }
        Content::Rows(Kind::SortedSet, set) => {
            out.code(code::ZSET).each(sorted_set::entries(set), |out, (member, score)| {
                out.string(member)?;
                out.bytes.put_f64_le(score);
                Ok(())
            })
        }
        Content::Rows(Kind::Hash, hash) => out.hash(hash, dialect),
        Content::Rows(Kind::Stream, stream) => out.stream(stream, dialect),
    }?;
    Ok(out.bytes)
}

/// Returns a code, followed by a string.
pub fn coded_string(data: &Data, code: u8, bytes: &[u8]) -> Outcome<Vec<u8>> {
    let mut out = Encoder { data, bytes: Vec::new() };
    out.code(code).string(bytes).map(|()| out.bytes)
}

struct Encoder<'a> {
    data: &'a Data<'a>,
    bytes: Vec<u8>,
}

impl Encoder<'_> {
    fn hash(&mut self, hash: &Rows, dialect: Dialect) -> Outcome<()> {
        let data = self.data;
        let fields = || hash::fields(hash, data.now_ms, data.format);
        let unix_ms = |log_ms| data.to_unix_ms(log_ms).min(MAX_EXPIRY_MS);
        let earliest_ms = fields().filter_map(|field| field.expiry_ms).min().map(unix_ms);

        // Valkey puts the expiry time after each field, or -1.
        if earliest_ms.is_some() && dialect == Dialect::Valkey {
            self.code(code::HASH_TTL_1).number(fields().count() as u64);
            return fields().try_for_each(|field| {
                self.string(field.name)?;
                self.string(field.value)?;
                self.raw(&field.expiry_ms.map_or(-1, |ms| unix_ms(ms) as i64).to_le_bytes())
            });
        }

        // Redis puts it before the field, counted from 1 for the earliest, or 0.
        self.code(if earliest_ms.is_some() { code::HASH_TTL_2 } else { code::HASH });
        if let Some(earliest_ms) = earliest_ms {
            self.bytes.put_u64_le(earliest_ms);
        }
        self.number(fields().count() as u64);
        fields().try_for_each(|field| {
            if let Some(earliest_ms) = earliest_ms {
                self.number(field.expiry_ms.map_or(0, |ms| unix_ms(ms) - earliest_ms + 1));
            }
            self.string(field.name)?;
            self.string(field.value)
        })
    }

    fn stream(&mut self, stream: &Rows, dialect: Dialect) -> Outcome<()> {
        // Without active times, a consumer was last active when it was last seen.
        let mut consumers = Group::all(stream).flat_map(|group| group.consumers(stream));
        let has_released = |group: Group| group.as_owner().pending(stream, ..).len() > 0;
        let code = match dialect {
            Dialect::Common => code::STREAM_2,
            Dialect::Dump if Group::all(stream).any(has_released) => code::STREAM_5,
            _ if consumers.any(|consumer| consumer.active_ms != consumer.seen_ms) => code::STREAM_3,
            _ => code::STREAM_2,
        };
        self.code(code);

        self.number(blocks(stream).count() as u64);
        for entries in blocks(stream) {
            self.block(&entries)?;
        }

        let Counters { last, deleted, added, .. } = Counters::of(stream);
        self.number(StreamEntry::all(stream).len() as u64);
        self.id(last).id(StreamEntry::first_id(stream)).id(deleted).number(added as u64);

        self.each(Group::all(stream), |out, group| out.group(stream, group, code))?;
        if code == code::STREAM_5 {
            // There are no producers, and their two counters are 0.
            let ProducerSettings { duration_s, most_ids } = ProducerSettings::USUAL;
            self.number(duration_s).number(most_ids).number(0).number(0).number(0);
        }
        Ok(())
    }

    fn group(&mut self, stream: &Rows, group: Group, code: u8) -> Outcome<()> {
        self.string(group.name)?;
        // Redis stores -1 if the number of entries that the group has read is unknown.
        self.id(group.last).number(group.read.unwrap_or(-1) as u64);
        self.each(group.pending(stream, ..), |out, pending| {
            out.raw(&pending.id.0.to_be_bytes())?;
            out.bytes.put_i64_le(pending.delivered_ms);
            out.number(pending.deliveries as u64);
            Ok(())
        })?;

        // Only the newest encoding has entries without a consumer. In the others, they go to the consumer
        // with the empty name, which sorts first.
        let mut released = Vec::from_iter(group.as_owner().pending(stream, ..));
        let mut adopted =
            if code == code::STREAM_5 { Vec::new() } else { std::mem::take(&mut released) };
        let mut consumers = Vec::from_iter(group.consumers(stream));
        if !adopted.is_empty() && consumers.first().is_none_or(|first| !first.name.is_empty()) {
            consumers.insert(0, Consumer::default());
        }

        let put_id = |out: &mut Self, pending: Pending| out.raw(&pending.id.0.to_be_bytes());
        self.each(consumers.into_iter(), |out, consumer| {
            out.string(consumer.name)?;
            out.bytes.put_i64_le(consumer.seen_ms);
            if code != code::STREAM_2 {
                out.bytes.put_i64_le(consumer.active_ms);
            }
            let mut owned = std::mem::take(&mut adopted);
            owned.extend(consumer.pending(stream, ..));
            out.each(owned.into_iter(), put_id)
        })?;

        if code == code::STREAM_5 {
            released.sort_unstable_by_key(|pending| pending.released);
            self.each(released.into_iter(), put_id)?;
        }
        Ok(())
    }

    /// Writes one block of a stream, which has at least one entry. Each entry refers to the id of
    /// the first one and, if it has the same fields, to those too.
    fn block(&mut self, entries: &[StreamEntry]) -> Outcome<()> {
        const DELETED_ENTRIES: i64 = 0;
        const END_OF_HEAD: i64 = 0;
        const NO_FLAGS: i64 = 0;
        /// An entry begins with its flags and the two halves of its id.
        const PREFIX_ELEMENTS: i64 = 3;

        let base = entries[0].id;
        let shared = entries[0].elements().step_by(2);

        // The head counts the live entries, the deleted ones, and the shared fields.
        let mut block = Listpack::default();
        block.number(entries.len() as i64);
        block.number(DELETED_ENTRIES);
        block.number(shared.len() as i64);
        for field in shared.clone() {
            block.string(field);
        }
        block.number(END_OF_HEAD);

        for entry in entries {
            // `reply` only charges the entry's elements to the budget.
            let elements = entry.reply(self.data)?.elements();
            let fields = elements.len() as i64 / 2;
            let has_shared_fields = elements.clone().step_by(2).eq(shared.clone());

            block.number(if has_shared_fields { SAME_FIELDS } else { NO_FLAGS });
            block.number(entry.id.ms().wrapping_sub(base.ms()) as i64);
            block.number(entry.id.sequence().wrapping_sub(base.sequence()) as i64);
            if has_shared_fields {
                for value in elements.skip(1).step_by(2) {
                    block.string(value);
                }
            } else {
                block.number(fields);
                for element in elements {
                    block.string(element);
                }
            }
            // An entry ends with the number of its elements in the block.
            // After the prefix, it has either only values, or a count and pairs.
            let body_elements = if has_shared_fields { fields } else { 1 + 2 * fields };
            block.number(PREFIX_ELEMENTS + body_elements);
        }

        self.string(&base.0.to_be_bytes())?;
        self.string(&block.finish())
    }

    /// Writes a count, and then each item.
    fn each<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Outcome<()>,
    ) -> Outcome<()> {
        self.number(items.len() as u64);
        items.try_for_each(|item| write(self, item))
    }

    fn code(&mut self, code: u8) -> &mut Self {
        self.bytes.push(code);
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        match number {
            ..0x40 => self.bytes.put_u8(number as u8),
            0x40..0x4000 => self.bytes.put_u16(0x4000 | number as u16),
            0x4000..=0xffff_ffff => self.code(0x80).bytes.put_u32(number as u32),
            _ => self.code(0x81).bytes.put_u64(number),
        }
        self
    }

    fn id(&mut self, id: Id) -> &mut Self {
        self.number(id.ms()).number(id.sequence())
    }

    fn string(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.number(bytes.len() as u64).raw(bytes)
    }

    fn raw(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.data.check_reply(self.bytes.len() + bytes.len())?;
        self.bytes.extend(bytes);
        Ok(())
    }
}

/// Divides the entries into blocks of about the size that Redis would choose.
fn blocks(stream: &Rows) -> impl Iterator<Item = Vec<StreamEntry<'_>>> {
    let mut entries = StreamEntry::all(stream);
    std::iter::from_fn(move || {
        let mut block = Vec::new();
        let mut bytes = 0;
        while block.len() < BLOCK_ENTRIES
            && bytes < BLOCK_BYTES
            && let Some(entry) = entries.next()
        {
            bytes += entry.body.len();
            block.push(entry);
        }
        (!block.is_empty()).then_some(block)
    })
}
