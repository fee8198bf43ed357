//! Makes replies with many elements, packed into one buffer and within the budget of the call.

use bytes::Bytes;

use super::data::{Data, Outcome};
use super::value::{Token, Value};

/// A part of a reply.
pub trait Element {
    /// Appends the encoding.
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()>;
}

impl Element for &[u8] {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        Token::Bytes(self).encode(buffer);
        Ok(())
    }
}

impl Element for Value {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        self.encode_plain(buffer);
        Ok(())
    }
}

impl<T: Element> Element for Option<T> {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        match self {
            Some(element) => element.put(buffer),
            None => Value::Null.put(buffer),
        }
    }
}

impl<T: Element> Element for Outcome<T> {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        self?.put(buffer)
    }
}

/// A pair is a list of two.
impl<A: Element, B: Element> Element for (A, B) {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        Token::List(2).encode(buffer);
        Adjacent(self).put(buffer)
    }
}

/// Two elements without a list around them.
struct Adjacent<A, B>((A, B));

impl<A: Element, B: Element> Element for Adjacent<A, B> {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        let Self((first, second)) = self;
        first.put(buffer)?;
        second.put(buffer)
    }
}

/// The reply `OK`.
pub fn ok() -> Value {
    Value::Status("OK".to_owned())
}

/// A number of elements, or a flag.
pub fn count(number: impl Into<usize>) -> Value {
    Value::Integer(number.into() as i64)
}

/// These functions spend a row for each element.
impl Data<'_> {
    /// A string, or nil.
    pub fn bulk(&self, bytes: Option<&[u8]>) -> Outcome {
        let Some(bytes) = bytes else { return Ok(Value::Null) };
        self.spend_bytes(bytes.len())?;
        self.check_reply(bytes.len())?;
        Ok(Value::Bytes(Bytes::copy_from_slice(bytes)))
    }

    /// Nil in place of a list.
    pub fn no_list(&self) -> Value {
        if self.resp3 { Value::Null } else { Value::NullList }
    }

    pub fn list(&self, elements: impl IntoIterator<Item: Element>) -> Outcome {
        self.pack(Token::List, elements)
    }

    pub fn set(&self, elements: impl IntoIterator<Item: Element>) -> Outcome {
        self.pack(Token::Set, elements)
    }

    pub fn map(&self, pairs: impl IntoIterator<Item = (impl Element, impl Element)>) -> Outcome {
        self.pack(Token::Map, pairs.into_iter().map(Adjacent))
    }

    /// A list in which each name is followed by its value.
    pub fn flat(&self, pairs: impl IntoIterator<Item = (impl Element, impl Element)>) -> Outcome {
        self.pack(|pairs| Token::List(2 * pairs), pairs.into_iter().map(Adjacent))
    }

    /// A list of pairs in RESP3, and a flat list in RESP2.
    pub fn pairs(&self, pairs: impl IntoIterator<Item = (impl Element, impl Element)>) -> Outcome {
        if self.resp3 { self.list(pairs) } else { self.flat(pairs) }
    }

    fn pack(
        &self,
        head: fn(usize) -> Token<'static>,
        elements: impl IntoIterator<Item: Element>,
    ) -> Outcome {
        // The number of elements isn't known yet, so the head is overwritten at the end.
        let mut buffer = Vec::with_capacity(256);
        head(0).encode(&mut buffer);

        let mut count = 0;
        for element in elements {
            let start = buffer.len();
            element.put(&mut buffer)?;
            self.spend_row(buffer.len() - start)?;
            self.check_reply(buffer.len())?;
            count += 1;
        }

        head(count).encode(&mut &mut buffer[..]);
        Ok(Value::Packed(buffer.into()))
    }
}
