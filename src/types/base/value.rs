//! The reply of a call or an operation, in a form that every protocol can print.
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
//!         9 null list
//!        10 packed                                length u32, a value without this kind
//! ```
//!
//! Clients never get the last two kinds.

use bytes::{Buf, BufMut, Bytes};

use crate::util::encoding::{Malformed, Reader, Wire};

/// The maximum number of levels in a value. Without it, damaged input could overflow the stack.
pub(crate) const MAX_LEVELS: usize = 16;

/// The maximum number of values in a value, itself included.
const MAX_PARTS: usize = 1 << 20;

/// The size that a value counts for besides its text or its elements. A part of the log's format.
const PART_BYTES: usize = 64;

/// The reply of a call or an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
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
    /// Nothing in place of a list, which only RESP2 tells from `Null`.
    NullList,
    /// The encoding of a list, a set or a map. A node passes a million elements on in this form,
    /// without an allocation for each. [`Value::unpacked`] decodes it.
    Packed(Bytes),
}

const PACKED: u8 = 10;

/// A value without its elements, which are the following tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    Null,
    Integer(i64),
    Double(&'a str),
    Bytes(&'a [u8]),
    Status(&'a str),
    Error(&'a str),
    List(usize),
    Set(usize),
    /// A map with this number of pairs.
    Map(usize),
    NullList,
}

impl<'a> Token<'a> {
    #[inline]
    pub fn encode(self, buffer: &mut impl BufMut) {
        let (kind, length, text) = match self {
            Self::Null => return buffer.put_u8(0),
            Self::Integer(number) => {
                buffer.put_u8(1);
                return buffer.put_i64_le(number);
            }
            Self::Double(text) => (2, text.len(), text.as_bytes()),
            Self::Bytes(bytes) => (3, bytes.len(), bytes),
            Self::Status(text) => (4, text.len(), text.as_bytes()),
            Self::Error(text) => (5, text.len(), text.as_bytes()),
            Self::List(count) => (6, count, &[][..]),
            Self::Set(count) => (7, count, &[][..]),
            Self::Map(count) => (8, count, &[][..]),
            Self::NullList => return buffer.put_u8(9),
        };

        buffer.put_u8(kind);
        buffer.put_u32_le(length as u32);
        buffer.put_slice(text);
    }

    /// Removes a token from the front of an encoding. Returns `None` at its end or at damage.
    #[inline]
    pub fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let kind = rest.try_get_u8().ok()?;
        let length = if (2..=8).contains(&kind) { rest.try_get_u32_le().ok()? as usize } else { 0 };
        let mut text = || str::from_utf8(rest.split_off(..length)?).ok();
        Some(match kind {
            0 => Self::Null,
            1 => Self::Integer(rest.try_get_i64_le().ok()?),
            2 => Self::Double(text()?),
            3 => Self::Bytes(rest.split_off(..length)?),
            4 => Self::Status(text()?),
            5 => Self::Error(text()?),
            6 => Self::List(length),
            7 => Self::Set(length),
            8 => Self::Map(length),
            9 => Self::NullList,
            _ => return None,
        })
    }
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
        let content: usize = match self {
            Self::Packed(bytes) => bytes.len(),
            Self::List(_) | Self::Set(_) | Self::Map(_) => {
                self.elements().map(Self::size_bytes).sum()
            }
            _ => self.text().map_or(0, <[u8]>::len),
        };
        PART_BYTES + content
    }

    /// The number of values in this one, itself included.
    pub(crate) fn parts(&self) -> usize {
        1 + self.elements().map(Self::parts).sum::<usize>()
    }

    /// Shows the value and all its elements in order, even if it is packed.
    pub(crate) fn each_token(&self, see: &mut impl FnMut(Token)) {
        let token = match self {
            Self::Null => Token::Null,
            Self::Integer(number) => Token::Integer(*number),
            Self::Double(text) => Token::Double(text),
            Self::Bytes(bytes) => Token::Bytes(bytes),
            Self::Status(text) => Token::Status(text),
            Self::Error(text) => Token::Error(text),
            Self::List(values) => Token::List(values.len()),
            Self::Set(values) => Token::Set(values.len()),
            Self::Map(pairs) => Token::Map(pairs.len()),
            Self::NullList => Token::NullList,
            Self::Packed(bytes) => {
                let mut rest = &bytes[..];
                while let Some(token) = Token::take(&mut rest) {
                    see(token);
                }
                return;
            }
        };

        see(token);
        self.elements().for_each(|element| element.each_token(see));
    }

    /// Appends the encoding that the value has when it is unpacked.
    pub(crate) fn encode_plain(&self, buffer: &mut impl BufMut) {
        match self {
            Self::Packed(bytes) => buffer.put_slice(bytes),
            _ => self.each_token(&mut |token| token.encode(buffer)),
        }
    }

    /// Packs a value that has elements.
    pub(crate) fn packed(self) -> Self {
        if self.elements().next().is_none() {
            return self;
        }
        let mut buffer = Vec::new();
        self.encode_plain(&mut buffer);
        Self::Packed(buffer.into())
    }

    /// Decodes a packed value, and returns any other as it is.
    pub fn unpacked(self) -> Result<Self, Malformed> {
        let Self::Packed(bytes) = self else { return Ok(self) };
        let mut parts = bytes.len();
        let mut reader = Reader::new(bytes);
        let value = Self::decode_at(&mut reader, 1, &mut parts)?;
        reader.finish().map(|()| value)
    }

    /// Reads a value at this level. `parts` is the number of values that may still be read.
    fn decode_at(reader: &mut Reader, level: usize, parts: &mut usize) -> Result<Self, Malformed> {
        if level > MAX_LEVELS || *parts == 0 {
            return Err(Malformed("a value has too many levels or elements"));
        }
        *parts -= 1;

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
            9 => Self::NullList,
            PACKED if level == 1 => Self::Packed(reader.bytes()?),
            _ => return Err(Malformed("unknown kind of value")),
        })
    }
}

impl Wire for Value {
    fn encode(&self, buffer: &mut Vec<u8>) {
        if let Self::Packed(bytes) = self {
            (PACKED, bytes.len() as u32).encode(buffer);
        }
        self.encode_plain(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let mut parts = MAX_PARTS;
        Self::decode_at(reader, 1, &mut parts)
    }
}
