//! Makes the value of a key from the parts of a payload, and refuses parts that contradict others.

use bytes::Bytes;

use super::{DAMAGED, Data, Outcome, Sink, ValuePart, ensure, open};
use crate::types::collection::{Kind, Name, Rows};
use crate::types::stream::{Consumer, Group, GroupProgress, Id, Pending, StreamEntry};
use crate::types::{Content, hash, list, set, sorted_set};

/// Returns the value in a payload, or `None` for a hash whose fields have all expired.
pub fn value(data: &Data, payload: &[u8]) -> Outcome<Option<Content>> {
    // The parts of all other collections set their own kind.
    let builder = Builder {
        data,
        kind: Kind::Stream,
        rows: Rows::default(),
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
    };
    (rows, (14 * rows + bytes) * 9 / 8)
}

struct Builder<'a> {
    data: &'a Data<'a>,
    kind: Kind,
    rows: Rows,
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

    /// Gives a pending entry to the last consumer.
    fn assign(&mut self, id: Id) -> Outcome<()> {
        let pending =
            Pending::find(&self.rows, self.group, id).filter(|pending| pending.owner == 0);
        pending.ok_or(DAMAGED)?.give(&mut self.rows, self.group, self.consumer);
        self.unowned -= 1;
        Ok(())
    }
}

impl Sink for Builder<'_> {
    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        let stream = &mut self.rows;
        let group = self.group;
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
                ensure(hash::insert(self.rows_of(Kind::Hash), field))?;
            }
            ValuePart::Entry(id, elements) => StreamEntry::insert(stream, id, elements.iter()),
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
            // XNACK has left this entry without a consumer. Each pending entry needs one here, so it gets
            // the consumer with the empty name, which is also what XPENDING shows in Redis.
            ValuePart::Released(id) => {
                self.consumer =
                    Consumer::touch(stream, group, b"", self.data.unix_ms() as i64, None);
                self.assign(id)?;
            }
        }
        Ok(())
    }
}
