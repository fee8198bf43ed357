//! Reads and writes the rows of a hash, and hides its due fields.

use smallvec::SmallVec;

use crate::types::base::answer::Encoding;
use crate::types::base::data::{Data, Outcome};
use crate::types::base::members::{is_short, most_small_fields, small_fields};
use crate::types::collection::Kind::Hash;
use crate::types::collection::{DEADLINES, MEMBERS, Name, Row, Rows, put_varint, take_varint};
use crate::util::format::Format;

/// A field of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// The log time at which the field expires.
    pub expiry_ms: Option<u64>,
}

impl<'a> Field<'a> {
    pub(super) fn of(Row { name, mut value }: Row<'a>) -> Self {
        let has_ttl = take_varint(&mut value) & 1 == 1;
        let expiry_ms = if has_ttl { Some(take_varint(&mut value)) } else { None };
        Self { name: name.bytes, value, expiry_ms }
    }

    pub(super) fn is_live(self, now_ms: u64) -> bool {
        self.expiry_ms.is_none_or(|expiry_ms| expiry_ms > now_ms)
    }

    pub(super) fn pair(self) -> (&'a [u8], &'a [u8]) {
        (self.name, self.value)
    }

    /// The value of the field's row.
    fn encode(self, serial: u64) -> SmallVec<u8, 128> {
        const TWO_VARINTS: usize = 20;
        let mut encoded = SmallVec::with_capacity(TWO_VARINTS + self.value.len());
        encoded.extend_from_slice_copy(&[0; TWO_VARINTS]);

        let mut free = &mut encoded[..];
        put_varint(&mut free, serial << 1 | u64::from(self.expiry_ms.is_some()));
        if let Some(expiry_ms) = self.expiry_ms {
            put_varint(&mut free, expiry_ms);
        }

        let used = TWO_VARINTS - free.len();
        encoded.truncate(used);
        encoded.extend_from_slice_copy(self.value);
        encoded
    }
}

/// The serial in the value of a row.
pub fn serial(mut encoded: &[u8]) -> u64 {
    take_varint(&mut encoded) >> 1
}

/// Gives out the serials for the new fields of one command, which removes no field meanwhile.
pub struct Serials {
    format: Format,
    /// The next serial, once it is known. Finding it can mean visiting all fields.
    next: Option<u64>,
}

impl Serials {
    pub fn new(format: Format) -> Self {
        Self { format, next: None }
    }

    /// The serial for a new field. A hash that isn't small keeps no order.
    fn take(&mut self, hash: &Rows) -> u64 {
        let small_len = small_fields(hash, self.format);
        if hash.len() >= 2 * small_len || hash.section(MEMBERS).len() >= small_len {
            return 0;
        }

        let after_highest = || hash.highest_leading_number().map_or(0, |number| (number >> 1) + 1);
        let serial = self.next.unwrap_or_else(after_highest);
        self.next = Some(serial + 1);
        serial
    }
}

/// The number of live fields.
pub fn live_len(hash: &Rows, now_ms: u64) -> usize {
    let due = hash.due(now_ms);
    due.start.saturating_sub(due.len())
}

/// The live fields, in the order of replies. This also visits the due ones.
pub fn fields(hash: &Rows, now_ms: u64, format: Format) -> impl Iterator<Item = Field<'_>> {
    let is_live = move |&row: &Row| Field::of(row).is_live(now_ms);
    let mut rows = hash.in_section(MEMBERS).filter(is_live);

    // All rows of a small hash move to `sorted`, so one half of the chain is always empty.
    let is_small = live_len(hash, now_ms) <= small_fields(hash, format);
    let mut sorted = if is_small { rows.by_ref().collect() } else { Vec::new() };
    sorted.sort_by_key(|row| serial(row.value));
    rows.chain(sorted).map(Field::of)
}

/// The live field with this name.
pub fn find<'a>(hash: &'a Rows, name: &'a [u8], now_ms: u64) -> Option<Field<'a>> {
    let name = Name::member(name);
    Some(Field::of(Row { name, value: hash.get(name)? })).filter(|field| field.is_live(now_ms))
}

/// The value of a live field. Unlike the result of [`find`], it doesn't borrow the name.
pub fn value<'a>(hash: &'a Rows, name: &[u8], now_ms: u64) -> Option<&'a [u8]> {
    let value = hash.get(Name::member(name))?;
    let field = Field::of(Row { name: Name::new(MEMBERS, 0, &[]), value });
    field.is_live(now_ms).then_some(field.value)
}

/// Writes a field of a hash that is being built. Returns whether it is new.
pub fn insert(hash: &mut Rows, field: Field, serials: &mut Serials) -> bool {
    let old_len = hash.section(MEMBERS).len();
    put(hash, field, 0, serials);
    hash.section(MEMBERS).len() > old_len
}

/// Writes a field. Returns whether it was absent or due, in which case the rows have to come from
/// [`edit_to_add`].
pub fn put(hash: &mut Rows, field: Field, now_ms: u64, serials: &mut Serials) -> bool {
    let name = Name::member(field.name);
    let old = hash.get(name).map(|value| (Field::of(Row { name, value }), serial(value)));
    let old_ms = old.and_then(|(old, _)| old.expiry_ms);
    let serial = old.and_then(|(old, serial)| old.is_live(now_ms).then_some(serial));

    if old_ms != field.expiry_ms {
        if let Some(old_ms) = old_ms {
            hash.remove(Name::new(DEADLINES, old_ms, field.name));
        }
        if let Some(new_ms) = field.expiry_ms {
            hash.put(Name::new(DEADLINES, new_ms, field.name), &[]);
        }
    }

    // A live field keeps its place in the order of replies.
    hash.put(name, &field.encode(serial.unwrap_or_else(|| serials.take(hash))));
    serial.is_none()
}

/// Adds the row of a hash from another shard, whose expiry times `shift` turns into this log time.
pub fn put_shifted(hash: &mut Rows, row: Row, shift: impl Fn(u64) -> u64) {
    if row.name.section == MEMBERS {
        let field = Field::of(row);
        let expiry_ms = field.expiry_ms.map(shift);
        if let Some(expiry_ms) = expiry_ms {
            hash.put(Name::new(DEADLINES, expiry_ms, field.name), &[]);
        }
        hash.put(row.name, &Field { expiry_ms, ..field }.encode(serial(row.value)));
    }
}

/// Removes a field if it is live, and returns whether it was.
pub fn remove(hash: &mut Rows, name: &[u8], now_ms: u64) -> bool {
    let Some(Field { expiry_ms, .. }) = find(hash, name, now_ms) else { return false };
    if let Some(expiry_ms) = expiry_ms {
        hash.remove(Name::new(DEADLINES, expiry_ms, name));
    }
    hash.remove(Name::member(name))
}

/// Opens a hash for a change that may add fields. A small hash first loses its due fields, because
/// the next serial must not depend on them.
pub fn edit_to_add<'a>(data: &'a mut Data, key: &[u8]) -> Outcome<&'a mut Rows> {
    let hash = data.get(key, Hash)?;
    let due = hash.due(data.now_ms);
    if !due.is_empty() && live_len(hash, data.now_ms) < most_small_fields(data.format) {
        data.spend_all(hash)?;
        data.edit(key, Hash).remove_range(due, |hash, due| {
            hash.remove(Name::member(due.bytes));
        });
    }
    Ok(data.edit(key, Hash))
}

/// Spends for values that a command will copy or drop. Returns how many of these fields are live.
pub fn spend_values<'a>(
    data: &Data,
    key: &[u8],
    names: impl Iterator<Item = &'a [u8]>,
) -> Outcome<usize> {
    let hash = data.get(key, Hash)?;
    let mut live = 0;
    for name in names {
        if let Some(found) = value(hash, name, data.now_ms) {
            data.spend_row(found.len())?;
            live += 1;
        }
    }
    Ok(live)
}

/// The encoding that Redis would choose for a hash of this size.
pub fn encoding(hash: &Rows) -> Encoding {
    let mut fields = hash.in_section(MEMBERS).map(Field::of);
    if fields.len() > 512 || !fields.all(|field| is_short(field.name) && is_short(field.value)) {
        Encoding::Hashtable
    } else if hash.section(DEADLINES).is_empty() {
        Encoding::Listpack
    } else {
        Encoding::ListpackEx
    }
}
