//! Reads and writes the rows of a stream. Numbers in values are varints.

use std::ops::{Bound, Range, RangeBounds};

use super::Id;
use super::field_names::{self, FieldNames, put_bytes, take_bytes};
use crate::types::base::data::{Data, Outcome};
use crate::types::base::reply::Element;
use crate::types::base::value::Token;
use crate::types::collection::{Name, Row, Rows, put_varint, take_varint};
use crate::util::format::{Format, Stored};

const COUNTERS: Name = Name::new(0, 0, &[]);
const GROUPS: u8 = 1;
const CONSUMERS: u8 = 2;
const NAMES: u8 = 3;
const PENDING: u8 = 4;
const OWNED: u8 = 5;
const ENTRIES: u8 = 6;

/// Copying a short field or value takes about as long as copying this many bytes.
pub const ELEMENT_BYTES: usize = 32;

/// An iterator that knows its length, and can be read from both ends.
pub trait Sequence<T>: DoubleEndedIterator<Item = T> + ExactSizeIterator + Clone {}
impl<I: DoubleEndedIterator + ExactSizeIterator + Clone> Sequence<I::Item> for I {}

pub fn numbers<const N: usize>(mut value: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| take_varint(&mut value))
}

/// Writes a row with up to six numbers.
pub fn put_numbers(stream: &mut Rows, name: Name, numbers: &[u64]) {
    let mut value = [0; 60];
    let mut rest = &mut value[..];
    for &number in numbers {
        put_varint(&mut rest, number);
    }
    let unused = rest.len();
    stream.put(name, &value[..value.len() - unused]);
}

/// The ranks of the rows that a group or a consumer has in a section.
fn ranks_of(stream: &Rows, section: u8, serial: u64) -> Range<usize> {
    let start = |serial| stream.rank(Name::new(section, serial, &[]));
    start(serial)..start(serial.saturating_add(1))
}

/// The ranks of a range of ids. `rank` counts the rows before an id, and `end` is the upper limit.
fn narrow(
    ids: impl RangeBounds<Id>,
    rank: impl Fn(Id) -> usize,
    end: impl Fn() -> usize,
) -> Range<usize> {
    let rank_after = |id: Id| id.next().map_or_else(&end, &rank);
    let start = match ids.start_bound() {
        Bound::Included(&id) => rank(id),
        Bound::Excluded(&id) => rank_after(id),
        Bound::Unbounded => rank(Id::ZERO),
    };
    let stop = match ids.end_bound() {
        Bound::Included(&id) => rank_after(id),
        Bound::Excluded(&id) => rank(id),
        Bound::Unbounded => end(),
    };
    start..stop
}

fn big_endian(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |number, &byte| number << 8 | u128::from(byte))
}

/// The facts about a stream that survive the removal of its entries.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    /// The id that a new entry has to exceed.
    pub last: Id,
    /// The highest id that XDEL or one of its relatives has removed.
    pub deleted: Id,
    /// The number of entries that were ever added.
    pub added: i64,
    /// The serial of the newest group, consumer or release.
    pub serial: u64,
}

impl Counters {
    pub fn of(stream: &Rows) -> Self {
        let [last_ms, last_sequence, deleted_ms, deleted_sequence, added, serial] =
            numbers(stream.get(COUNTERS).unwrap_or_default());
        Self {
            last: Id::new(last_ms, last_sequence),
            deleted: Id::new(deleted_ms, deleted_sequence),
            added: added as i64,
            serial,
        }
    }

    pub fn save(self, stream: &mut Rows) {
        let Self { last, deleted, added, serial } = self;
        let value =
            [last.ms(), last.sequence(), deleted.ms(), deleted.sequence(), added as u64, serial];
        put_numbers(stream, COUNTERS, &value);
    }

    fn new_serial(stream: &mut Rows) -> u64 {
        let mut counters = Self::of(stream);
        counters.serial = counters.serial.saturating_add(1);
        counters.save(stream);
        counters.serial
    }
}

/// An id with fields and values.
#[derive(Clone, Copy)]
pub struct StreamEntry<'a> {
    pub id: Id,
    /// The number of fields and values, and each of them after its length. That number is even. An odd one
    /// stands for a list of field names, and only the values follow it.
    pub body: &'a [u8],
    lists: FieldNames<'a>,
}

impl<'a> StreamEntry<'a> {
    /// The bytes of a name are the sequence number after its length, so that they sort like it.
    fn with_name<T>(id: Id, take: impl FnOnce(Name) -> T) -> T {
        let zeros = id.sequence().leading_zeros() as usize / 8;
        let mut bytes = id.0.to_be_bytes();
        bytes[7 + zeros] = 8 - zeros as u8;
        take(Name::new(ENTRIES, id.ms(), &bytes[7 + zeros..]))
    }

    /// An entry that isn't stored yet.
    pub fn without_body(id: Id) -> Self {
        Self { id, body: &[], lists: FieldNames::default() }
    }

    pub fn find(stream: &'a Rows, id: Id) -> Option<Self> {
        let body = Self::with_name(id, |name| stream.get(name))?;
        Some(Self { id, body, lists: FieldNames::of(stream) })
    }

    pub fn all(stream: &'a Rows) -> impl Sequence<Self> {
        Self::range(stream, ..)
    }

    pub fn range(stream: &'a Rows, ids: impl RangeBounds<Id>) -> impl Sequence<Self> {
        let lists = FieldNames::of(stream);
        Self::bare(stream, ids).map(move |entry| Self { lists, ..entry })
    }

    /// The same entries without their shared names, for a caller that needs only ids and sizes.
    pub fn bare(stream: &'a Rows, ids: impl RangeBounds<Id>) -> impl Sequence<Self> {
        let rank = |id| Self::with_name(id, |name| stream.rank(name));
        stream.range(narrow(ids, rank, || stream.len())).map(Self::decode)
    }

    /// The last `count` entries, oldest first, and [bare](Self::bare). Over many, this is faster than a range.
    pub fn last(stream: &'a Rows, count: usize) -> impl Iterator<Item = Self> {
        stream.forward(stream.len() - count..stream.len()).map(Self::decode)
    }

    fn decode(Row { name, value }: Row<'a>) -> Self {
        let sequence = big_endian(name.bytes.get(1..).unwrap_or_default());
        Self { body: value, ..Self::without_body(Id::new(name.number, sequence as u64)) }
    }

    /// The id of the oldest entry, or zero.
    pub fn first_id(stream: &'a Rows) -> Id {
        Self::bare(stream, ..).next().map_or(Id::ZERO, |entry| entry.id)
    }

    /// The list of field names that the entry shares.
    fn shared_names(self) -> Option<&'a [u8]> {
        let head = take_varint(&mut { self.body });
        (head % 2 == 1).then(|| self.lists.list(head / 2))
    }

    /// Each field, followed by its value.
    pub fn elements(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let mut rest = self.body;
        let own_count = take_varint(&mut rest) as usize;
        let mut names = self.shared_names();
        let count = match &mut names {
            Some(names) => 2 * self.body.len().min(take_varint(names) as usize),
            None => self.body.len().min(own_count),
        };

        (0..count).map(move |place| match &mut names {
            Some(names) if place % 2 == 0 => take_bytes(names),
            _ => take_bytes(&mut rest),
        })
    }

    /// Spends for the fields and values of the entry, which can be very many.
    pub fn reply(self, data: &Data) -> Outcome<Self> {
        let names_bytes = self.shared_names().map_or(0, <[u8]>::len);
        data.spend_bytes(self.elements().len() * ELEMENT_BYTES + names_bytes).map(|()| self)
    }

    pub fn insert<'e>(
        stream: &mut Rows,
        id: Id,
        elements: impl ExactSizeIterator<Item = &'e [u8]> + Clone,
        format: Format,
    ) {
        let mut body = Vec::with_capacity(256);
        let mut list = None;
        if format.has(Stored::SharedFieldNames) {
            list = field_names::find_or_add(stream, elements.clone().step_by(2), &mut body);
            body.clear();
        }

        put_varint(&mut body, list.map_or(elements.len() as u64, |number| 2 * number + 1));
        for (place, element) in elements.enumerate() {
            if list.is_none() || place % 2 == 1 {
                put_bytes(&mut body, element);
            }
        }
        Self::with_name(id, |name| stream.put(name, &body));
    }

    pub fn remove(stream: &mut Rows, id: Id) -> bool {
        Self::with_name(id, |name| stream.remove(name))
    }

    /// Removes the entries with these rising ids at once, if there are several and no other entry
    /// lies between them, as in a trim. All of them have to exist. Returns whether it has.
    pub fn cut_if_adjacent(stream: &mut Rows, ids: &[Id]) -> bool {
        let &[first, .., last] = ids else { return false };
        let rank = |id| Self::with_name(id, |name| stream.rank(name));
        let ranks = rank(first)..rank(last) + 1;
        let are_adjacent = ranks.len() == ids.len();
        if are_adjacent {
            stream.cut(ranks);
        }
        are_adjacent
    }

    /// Appends the id and the list of the fields and values, as two elements of a reply.
    pub fn put_parts(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        self.id.with_text(|id| id.put(buffer))?;
        Token::List(self.elements().len()).encode(buffer);
        self.elements().try_for_each(|element| element.put(buffer))
    }
}

impl Element for StreamEntry<'_> {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        Token::List(2).encode(buffer);
        self.put_parts(buffer)
    }
}

/// A consumer group.
#[derive(Clone, Copy)]
pub struct Group<'a> {
    pub name: &'a [u8],
    pub serial: u64,
    /// The id after which entries are new to the group.
    pub last: Id,
    /// The number of entries that were ever added up to `last`, if it is known.
    pub read: Option<i64>,
}

impl<'a> Group<'a> {
    fn decode(name: &'a [u8], value: &[u8]) -> Self {
        let [serial, ms, sequence, read] = numbers(value);
        Self { name, serial, last: Id::new(ms, sequence), read: read.try_into().ok() }
    }

    pub fn find(stream: &Rows, name: &'a [u8]) -> Option<Self> {
        stream.get(Name::new(GROUPS, 0, name)).map(|value| Self::decode(name, value))
    }

    pub fn all(stream: &'a Rows) -> impl Sequence<Self> {
        stream.in_section(GROUPS).map(|row| Self::decode(row.name.bytes, row.value))
    }

    /// Adds a group, and returns its serial.
    pub fn create(stream: &mut Rows, name: &'a [u8], last: Id, read: Option<i64>) -> u64 {
        let serial = Counters::new_serial(stream);
        Self { name, serial, last, read }.save(stream);
        serial
    }

    pub fn save(self, stream: &mut Rows) {
        let value =
            [self.serial, self.last.ms(), self.last.sequence(), self.read.unwrap_or(-1) as u64];
        put_numbers(stream, Name::new(GROUPS, 0, self.name), &value);
    }

    pub fn remove(self, stream: &mut Rows) {
        while let Some(consumer) = { self.consumers(stream).next() } {
            let Consumer { group, serial, name, .. } = consumer;
            // The name borrows from the stream, so it is copied before the stream changes.
            let name = name.to_vec();
            Consumer { group, serial, name: &name, ..Consumer::default() }.remove(stream);
        }
        self.as_owner().remove(stream);
        stream.remove(Name::new(GROUPS, 0, self.name));
    }

    /// The owner of the group's released entries. No reply lists it among the consumers.
    pub fn as_owner(self) -> Consumer<'static> {
        Consumer { group: self.serial, serial: self.serial, ..Consumer::default() }
    }

    pub fn consumers(self, stream: &Rows) -> impl Sequence<Consumer<'_>> {
        let rows = stream.range(ranks_of(stream, CONSUMERS, self.serial));
        rows.map(|row| Consumer::decode(row.name, row.value))
    }

    pub fn pending(self, stream: &Rows, ids: impl RangeBounds<Id>) -> impl Sequence<Pending> {
        by_id(stream, PENDING, self.serial, ids).map(|(id, value)| Pending::decode(id, value))
    }
}

/// The rows of a group or a consumer that are named by these ids.
fn by_id(
    stream: &Rows,
    section: u8,
    serial: u64,
    ids: impl RangeBounds<Id>,
) -> impl Sequence<(Id, &[u8])> {
    let rank = |id: Id| stream.rank(Name::new(section, serial, &id.0.to_be_bytes()));
    let ranks = narrow(ids, rank, || ranks_of(stream, section, serial).end);
    stream.range(ranks).map(|row| (Id(big_endian(row.name.bytes)), row.value))
}

/// A reader in a group.
#[derive(Clone, Copy, Default)]
pub struct Consumer<'a> {
    pub name: &'a [u8],
    pub group: u64,
    pub serial: u64,
    /// The time of its last attempt to get entries.
    pub seen_ms: i64,
    /// The time at which it last got a pending entry, or -1.
    pub active_ms: i64,
}

impl<'a> Consumer<'a> {
    fn decode(Name { number: group, bytes: name, .. }: Name<'a>, value: &[u8]) -> Self {
        let [serial, seen_ms, active_ms] = numbers(value);
        Self { name, group, serial, seen_ms: seen_ms as i64, active_ms: active_ms as i64 }
    }

    pub fn find(stream: &Rows, group: u64, name: &'a [u8]) -> Option<Self> {
        let name = Name::new(CONSUMERS, group, name);
        stream.get(name).map(|value| Self::decode(name, value))
    }

    /// Sets the times of a consumer, which is created if it is absent. Returns its serial.
    pub fn touch(
        stream: &mut Rows,
        group: u64,
        name: &'a [u8],
        seen_ms: i64,
        active_ms: Option<i64>,
    ) -> u64 {
        let old = Self::find(stream, group, name);
        let serial = match old {
            Some(old) => old.serial,
            None => {
                let serial = Counters::new_serial(stream);
                stream.put(Name::new(NAMES, serial, &[]), name);
                serial
            }
        };

        let active_ms = active_ms.or(old.map(|old| old.active_ms)).unwrap_or(-1);
        let value = [serial, seen_ms as u64, active_ms as u64];
        put_numbers(stream, Name::new(CONSUMERS, group, name), &value);
        serial
    }

    /// Spends for the removal of the consumer.
    pub fn spend(self, data: &Data, stream: &Rows) -> Outcome<()> {
        data.spend(8 + 2 * self.pending(stream, ..).len())?;
        data.spend_bytes(2 * self.name.len())
    }

    pub fn remove(self, stream: &mut Rows) {
        stream.remove_range(ranks_of(stream, OWNED, self.serial), |stream, name| {
            stream.remove(Name::new(PENDING, self.group, name.bytes));
        });
        stream.remove(Name::new(NAMES, self.serial, &[]));
        stream.remove(Name::new(CONSUMERS, self.group, self.name));
    }

    pub fn pending(self, stream: &Rows, ids: impl RangeBounds<Id>) -> impl Sequence<Pending> {
        let find = move |(id, _)| Pending::find(stream, self.group, id).unwrap_or_default();
        by_id(stream, OWNED, self.serial, ids).map(find)
    }
}

/// An entry that was delivered to a group, but not acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pending {
    pub id: Id,
    /// The serial of its consumer. It is 0 until the entry is given to one.
    pub owner: u64,
    pub delivered_ms: i64,
    pub deliveries: i64,
    /// The serial of the XNACK that has released it; 0 while it has a consumer.
    pub released: u64,
}

impl Pending {
    fn decode(id: Id, value: &[u8]) -> Self {
        let [owner, delivered_ms, deliveries, released] = numbers(value);
        Self {
            id,
            owner,
            delivered_ms: delivered_ms as i64,
            deliveries: deliveries as i64,
            released,
        }
    }

    pub fn is_released(self) -> bool {
        self.released > 0
    }

    /// Takes an entry from its consumer, or makes it pending without one.
    pub fn release(stream: &mut Rows, group: u64, id: Id, deliveries: i64) {
        let released = Counters::new_serial(stream);
        Self { id, deliveries, released, ..Self::default() }.give(stream, group, group);
    }

    pub fn find(stream: &Rows, group: u64, id: Id) -> Option<Self> {
        stream
            .get(Name::new(PENDING, group, &id.0.to_be_bytes()))
            .map(|value| Self::decode(id, value))
    }

    pub fn owner_name(self, stream: &Rows) -> &[u8] {
        stream.get(Name::new(NAMES, self.owner, &[])).unwrap_or_default()
    }

    /// Saves the entry for a consumer, and takes it from any other.
    pub fn give(self, stream: &mut Rows, group: u64, owner: u64) {
        let id = &self.id.0.to_be_bytes();
        if let Some(old) = Self::find(stream, group, self.id) {
            stream.remove(Name::new(OWNED, old.owner, id));
        }

        let value = [owner, self.delivered_ms as u64, self.deliveries as u64, self.released];
        let length = if self.is_released() { 4 } else { 3 };
        put_numbers(stream, Name::new(PENDING, group, id), &value[..length]);
        stream.put(Name::new(OWNED, owner, id), &[]);
    }

    /// Returns whether the entry was pending.
    pub fn remove(stream: &mut Rows, group: u64, id: Id) -> bool {
        let Some(old) = Self::find(stream, group, id) else { return false };
        stream.remove(Name::new(OWNED, old.owner, &id.0.to_be_bytes()));
        stream.remove(Name::new(PENDING, group, &id.0.to_be_bytes()))
    }
}
