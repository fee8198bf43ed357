//! The lists of field names that the entries of a stream share, from format 7 on.
//!
//! ```text
//! FIELD_NAMES | → (length | list) …
//! list        | number of names | (length | name) …
//! ```
//!
//! A list stays for as long as its stream does. The limits are a part of the log's format.

use crate::types::collection::{Name, Rows, put_varint, take_varint};

const FIELD_NAMES: Name = Name::new(0, 5, &[]);

const MOST_LISTS: u64 = 16;

/// The size of the largest list.
pub const FIELD_NAMES_BYTES: usize = 256;

/// Removes a length and that many bytes from the front of `rest`, and returns the bytes.
pub fn take_bytes<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let length = take_varint(rest) as usize;
    rest.split_off(..length).unwrap_or_default()
}

pub fn put_bytes(buffer: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(buffer, bytes.len() as u64);
    buffer.extend_from_slice(bytes);
}

/// All lists of a stream.
#[derive(Clone, Copy, Default)]
pub struct FieldNames<'a>(&'a [u8]);

impl<'a> FieldNames<'a> {
    pub fn of(stream: &'a Rows) -> Self {
        Self(stream.get(FIELD_NAMES).unwrap_or_default())
    }

    fn lists(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.0;
        std::iter::from_fn(move || (!rest.is_empty()).then(|| take_bytes(&mut rest)))
    }

    pub fn list(self, number: u64) -> &'a [u8] {
        self.lists().nth(number as usize).unwrap_or_default()
    }
}

/// Returns the number of the list with these names, which is added if there is room for it. `list` is an
/// empty buffer.
pub fn find_or_add<'a>(
    stream: &mut Rows,
    names: impl ExactSizeIterator<Item = &'a [u8]>,
    list: &mut Vec<u8>,
) -> Option<u64> {
    put_varint(list, names.len() as u64);
    for name in names {
        put_bytes(list, name.get(..FIELD_NAMES_BYTES).unwrap_or(name));
        if list.len() > FIELD_NAMES_BYTES {
            return None;
        }
    }

    let known = FieldNames::of(stream);
    let mut number = 0;
    for other in known.lists() {
        if other == list {
            return Some(number);
        }
        number += 1;
    }
    if number >= MOST_LISTS {
        return None;
    }

    let mut all = known.0.to_vec();
    put_bytes(&mut all, list);
    stream.put(FIELD_NAMES, &all);
    Some(number)
}
