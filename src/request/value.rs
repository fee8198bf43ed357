//! The reply of an operation, in a form that every protocol can print.
//!
//! The encoding is the same in sessions, between nodes and in the binary protocol:
//!
//! ```text
//! value | kind u8 | …
//!         0 null
//!         1 integer                               i64
//!         2 double, 3 bytes, 4 status, 5 error    length u32, bytes …
//!         6 list, 7 set                           count u32, value …
//!         8 map                                   count u32, (value, value) …
//! ```

use bytes::{BufMut, Bytes};

use crate::encoding::{Malformed, Reader, Wire, put_bytes};

/// The maximum number of levels in a value. Without it, damaged input could overflow the stack.
const MAX_LEVELS: usize = 8;

/// The maximum number of values in a value, itself included.
const MAX_PARTS: usize = 1 << 20;

/// The size that a value counts for besides its text or its elements. A part of the log's format.
const PART_BYTES: usize = 64;

/// The reply of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// Nothing, for example in place of an absent key.
    Null,
    /// A whole number.
    Integer(i64),
    /// A number that can have a fraction. It is kept in decimal notation, so no digit is lost.
    Double(String),
    /// Any bytes.
    Bytes(Bytes),
    /// A short text of one line, such as `OK`.
    Status(String),
    /// The reason why the operation had no effect. It begins with a code word such as `ERR`.
    Error(String),
    /// Values whose order matters.
    List(Vec<Value>),
    /// Different values in no particular order.
    Set(Vec<Value>),
    /// Names with their values.
    Map(Vec<(Value, Value)>),
}

impl Value {
    /// The values directly inside this one. In a map, each name is followed by its value.
    pub fn elements(&self) -> impl Iterator<Item = &Self> {
        let (values, pairs): (&[_], &[_]) = match self {
            Self::List(values) | Self::Set(values) => (values, &[]),
            Self::Map(pairs) => (&[], pairs),
            _ => (&[], &[]),
        };
        values.iter().chain(pairs.iter().flat_map(|(name, value)| [name, value]))
    }

    /// The content of a double, bytes, a status or an error.
    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Double(text) | Self::Status(text) | Self::Error(text) => Some(text.as_bytes()),
            Self::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Roughly how many bytes the value takes in memory. Its encoding is never longer.
    pub fn size_bytes(&self) -> usize {
        let elements: usize = self.elements().map(Self::size_bytes).sum();
        PART_BYTES + self.text().map_or(0, <[u8]>::len) + elements
    }

    /// The number of values in this one, itself included.
    pub(super) fn parts(&self) -> usize {
        1 + self.elements().map(Self::parts).sum::<usize>()
    }

    fn levels(&self) -> usize {
        1 + self.elements().map(Self::levels).max().unwrap_or(0)
    }

    /// Whether another node or a client would accept the value's encoding.
    pub(super) fn is_within_limits(&self) -> bool {
        self.parts() <= MAX_PARTS && self.levels() <= MAX_LEVELS
    }

    /// Reads a value at this level. `parts` counts the values that have been read.
    fn decode_at(reader: &mut Reader, level: usize, parts: &mut usize) -> Result<Self, Malformed> {
        *parts += 1;
        if level > MAX_LEVELS || *parts > MAX_PARTS {
            return Err(Malformed("a value has too many levels or elements"));
        }
        let kind = reader.u8()?;
        let elements = 0..if (6..=8).contains(&kind) { reader.count(1)? } else { 0 };
        let mut next = || Self::decode_at(reader, level + 1, parts);
        Ok(match kind {
            0 => Self::Null,
            1 => Self::Integer(reader.i64()?),
            2 => Self::Double(reader.string()?),
            3 => Self::Bytes(reader.bytes()?),
            4 => Self::Status(reader.string()?),
            5 => Self::Error(reader.string()?),
            6 => Self::List(elements.map(|_| next()).collect::<Result<_, _>>()?),
            7 => Self::Set(elements.map(|_| next()).collect::<Result<_, _>>()?),
            8 => Self::Map(elements.map(|_| Ok((next()?, next()?))).collect::<Result<_, _>>()?),
            _ => return Err(Malformed("unknown kind of value")),
        })
    }
}

impl Wire for Value {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Null => buffer.put_u8(0),
            Self::Integer(number) => (1u8, *number).encode(buffer),
            Self::Double(_) => buffer.put_u8(2),
            Self::Bytes(_) => buffer.put_u8(3),
            Self::Status(_) => buffer.put_u8(4),
            Self::Error(_) => buffer.put_u8(5),
            Self::List(values) => (6u8, values.len() as u32).encode(buffer),
            Self::Set(values) => (7u8, values.len() as u32).encode(buffer),
            Self::Map(pairs) => (8u8, pairs.len() as u32).encode(buffer),
        }
        if let Some(text) = self.text() {
            put_bytes(buffer, text);
        }
        self.elements().for_each(|element| element.encode(buffer));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Self::decode_at(reader, 1, &mut 0)
    }
}
