//! Makes the value of a key from the parts of a payload, and refuses parts that contradict others.

use bytes::Bytes;

use super::{DAMAGED, Data, Outcome, Sink, ValuePart, ensure, open};
use crate::types::collection::{Kind, Name, Rows};
use crate::types::stream::{Consumer, Group, GroupProgress, Id, Pending, StreamEntry};
use crate::types::{Content, hash, list, set, sorted_set};
use crate::util::format::Stored;

/// Returns the value in a payload, or `None` for a hash whose fields have all expired.
pub fn value(data: &Data, payload: &[u8]) -> Outcome<Option<Content>> {
    // The parts of all other collections set their own kind.
    let builder = Builder {
        data,
        kind: Kind::Stream,
        rows: Rows::default(),
        serials: hash::Serials::new(data.format),
        string: None,
        group: 0,
        consumer: 0,
        unowned: 0,
    };
    let mut decoder = open(payload, builder).ok_or(DAMAGED)?;
    decoder.typed_value()?;

    let Builder { kind, mut rows, string, unowned, .. } = decoder.sink;
    ensure(unowned == 0 && (string.is_some() || !rows.is_empty()))?;
    rows.remove_range(rows.due(data.now_ms), |rows, due| {
        rows.remove(Name::member(due.bytes));
    });
    Ok(if rows.is_empty() { string.map(Content::String) } else { Some(Content::Rows(kind, rows)) })
}

/// The number of rows that a part becomes, and about the bytes of memory that they count for.
pub fn cost(part: ValuePart) -> (usize, usize) {
    let (rows, bytes) = match part {
        ValuePart::String(bytes) | ValuePart::Element(bytes) | ValuePart::Member(bytes) => {
            (1, bytes.len())
        }
        ValuePart::Scored(member, _) => (2, 2 * member.len() + 8),
        ValuePart::Field { name, value, expiry_ms: None } => (1, name.len() + value.len()),
        ValuePart::Field { name, value, .. } => (2, 2 * name.len() + value.len() + 8),
        ValuePart::Entry(_, elements) => {
            (1, elements.iter().map(|element| element.len() + 1).sum())
        }
        ValuePart::Group { name, .. } | ValuePart::Consumer { name, .. } => (3, 2 * name.len()),
        ValuePart::Counters(_)
        | ValuePart::Pending(_)
        | ValuePart::Owned(_)
        | ValuePart::Released(_) => (3, 0),
        // Format 6 has read these settings for free.
        ValuePart::ProducerSettings(_) => (0, 0),
    };
    (rows, (14 * rows + bytes) * 9 / 8)
}

struct Builder<'a> {
    data: &'a Data<'a>,
    kind: Kind,
    rows: Rows,
    serials: hash::Serials,
    string: Option<Bytes>,
    /// The serials of the last group and the last consumer.
    group: u64,
    consumer: u64,
    /// The number of pending entries that no consumer has listed yet.
    unowned: usize,
}

impl Builder<'_> {
    fn rows_of(&mut self, kind: Kind) -> &mut Rows {
        self.kind = kind;
        &mut self.rows
    }

    /// Returns a pending entry that no consumer has listed yet, and counts it as listed.
    fn take_unowned(&mut self, id: Id) -> Outcome<Pending> {
        let pending = Pending::find(&self.rows, self.group, id);
        let pending = pending.filter(|pending| pending.owner == 0).ok_or(DAMAGED)?;
        self.unowned -= 1;
        Ok(pending)
    }

    /// Gives a pending entry to the last consumer.
    fn assign(&mut self, id: Id) -> Outcome<()> {
        self.take_unowned(id)?.give(&mut self.rows, self.group, self.consumer);
        Ok(())
    }
}

impl Sink for Builder<'_> {
    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        let stream = &mut self.rows;
        let group = self.group;
        let has_releases = self.data.format.has(Stored::ReleasedEntriesRestored);
        match part {
            ValuePart::String(bytes) => self.string = Some(Bytes::copy_from_slice(bytes)),
            ValuePart::Element(element) => list::push_back(self.rows_of(Kind::List), element),
            ValuePart::Member(member) => ensure(set::insert(self.rows_of(Kind::Set), member))?,
            ValuePart::Scored(member, score) => {
                ensure(sorted_set::insert(self.rows_of(Kind::SortedSet), member, score))?;
            }
            ValuePart::Field { name, value, expiry_ms } => {
                let expiry_ms = expiry_ms.map(|ms| self.data.to_log_ms(ms));
                let field = hash::Field { name, value, expiry_ms };
                self.kind = Kind::Hash;
                ensure(hash::insert(&mut self.rows, field, &mut self.serials))?;
            }
            ValuePart::Entry(id, elements) => {
                StreamEntry::insert(
                    stream,
                    id,
                    elements.iter().map(AsRef::as_ref),
                    self.data.format,
                );
            }
            ValuePart::Counters(counters) => counters.save(stream),
            ValuePart::Group { name, last, read } => {
                ensure(Group::find(stream, name).is_none())?;
                // Before Redis 7, a payload lacks the number of entries read, so it is derived if possible.
                let read = read.or_else(|| GroupProgress::of(stream).added_until(last));
                self.group = Group::create(stream, name, last, read);
            }
            ValuePart::Pending(pending) => {
                ensure(Pending::find(stream, group, pending.id).is_none())?;
                // Owner 0 stands for none, until `Owned` or `Released` assigns the entry.
                pending.give(stream, group, 0);
                self.unowned += 1;
            }
            ValuePart::Consumer { name, seen_ms, active_ms } => {
                ensure(Consumer::find(stream, group, name).is_none())?;
                self.consumer = Consumer::touch(stream, group, name, seen_ms, Some(active_ms));
            }
            ValuePart::Owned(id) => self.assign(id)?,
            ValuePart::ProducerSettings(settings) if has_releases => settings.save(stream),
            ValuePart::ProducerSettings(_) => {}
            ValuePart::Released(id) if has_releases => {
                let pending = self.take_unowned(id)?;
                Pending::release(&mut self.rows, group, id, pending.deliveries);
            }
            // In format 6, each pending entry needs a consumer. XPENDING of Redis shows the empty name too.
            ValuePart::Released(id) => {
                self.consumer =
                    Consumer::touch(stream, group, b"", self.data.unix_ms() as i64, None);
                self.assign(id)?;
            }
        }
        Ok(())
    }
}
