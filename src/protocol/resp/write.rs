//! Encodes replies in RESP2 and RESP3.
//!
//! ```text
//! reply | +text | -error | :number | $<length> CRLF bytes … | *<count> replies …
//!       | RESP3 adds: _ nil, ,double, %<pairs> map, ~<count> set, =<length> text
//! ```

use bytes::{Bytes, BytesMut};

use crate::request::value::{Token, Value};

/// Appends replies to a buffer.
pub(super) struct Writer<'a> {
    pub(super) bytes: &'a mut BytesMut,
    /// Whether to write RESP3 instead of RESP2.
    pub(super) resp3: bool,
}

/// Returns the bytes of the reply that `write` writes.
pub(super) fn encode_reply(resp3: bool, write: impl FnOnce(&mut Writer<'_>)) -> Bytes {
    let mut bytes = BytesMut::new();
    write(&mut Writer { bytes: &mut bytes, resp3 });
    bytes.freeze()
}

impl Writer<'_> {
    /// Writes `+OK`.
    pub(super) fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a simple string.
    pub(super) fn simple(&mut self, text: &str) {
        self.text(b'+', text);
    }

    /// Writes an error, which begins with a code word.
    pub(super) fn error(&mut self, text: &str) {
        self.text(b'-', text);
    }

    /// Writes a line of text. Line ends become spaces, because they would end the reply.
    fn text(&mut self, kind: u8, text: &str) {
        self.line(kind, text.replace(['\r', '\n'], " ").as_bytes());
    }

    /// Writes an integer.
    pub(super) fn integer(&mut self, number: i64) {
        self.number(b':', number);
    }

    /// Writes a bulk string, which can contain any bytes.
    pub(super) fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.head(b'$', bytes.len());
        // Otherwise the line end could double the buffer, and copy a large string again.
        self.bytes.reserve(bytes.len() + 2);
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string without its bytes, and returns their offset.
    pub(super) fn around_bulk(&mut self, length: usize) -> usize {
        self.head(b'$', length);
        self.bytes.extend_from_slice(b"\r\n");
        self.bytes.len() - 2
    }

    /// Writes several bulk strings.
    pub(super) fn bulks<T: AsRef<[u8]>>(&mut self, strings: impl IntoIterator<Item = T>) {
        strings.into_iter().for_each(|string| self.bulk(string));
    }

    /// Writes an array of bulk strings.
    pub(super) fn list<T: AsRef<[u8]>>(&mut self, strings: &[T]) {
        self.array(strings.len());
        self.bulks(strings);
    }

    /// Writes the reply of a call or an operation.
    pub(super) fn value(&mut self, value: &Value) {
        value.each_token(&mut |token| match token {
            Token::Null => self.null(),
            Token::NullList => self.null_array(),
            Token::Integer(number) => self.integer(number),
            Token::Double(text) if self.resp3 => self.text(b',', text),
            Token::Double(text) => self.bulk(text),
            Token::Bytes(bytes) => self.bulk(bytes),
            Token::Status(text) => self.simple(text),
            Token::Error(text) => self.error(text),
            Token::List(count) => self.array(count),
            Token::Set(count) => self.set(count),
            Token::Map(pairs) => self.map(pairs),
        });
    }

    /// Writes nil in place of a value.
    pub(super) fn null(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes nil in place of an array.
    pub(super) fn null_array(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Begins an array. Its elements have to follow.
    pub(super) fn array(&mut self, length: usize) {
        self.head(b'*', length);
    }

    /// Begins a message that is no reply in RESP3. Its elements have to follow.
    pub(super) fn push(&mut self, length: usize) {
        self.head(if self.resp3 { b'>' } else { b'*' }, length);
    }

    /// Begins a set. Its elements have to follow.
    pub(super) fn set(&mut self, length: usize) {
        self.head(if self.resp3 { b'~' } else { b'*' }, length);
    }

    /// Begins a map. Its keys and values have to follow.
    pub(super) fn map(&mut self, pairs: usize) {
        if self.resp3 {
            self.head(b'%', pairs);
        } else {
            self.head(b'*', 2 * pairs);
        }
    }

    /// Writes a text for people.
    pub(super) fn verbatim(&mut self, text: &str) {
        if self.resp3 {
            self.head(b'=', text.len() + 4);
            self.bytes.extend_from_slice(b"txt:");
            self.bytes.extend_from_slice(text.as_bytes());
            self.bytes.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    fn head(&mut self, kind: u8, length: usize) {
        self.number(kind, i64::try_from(length).expect("a reply fits into memory"));
    }

    fn number(&mut self, kind: u8, number: i64) {
        // A sign and up to 19 digits.
        let (mut digits, mut at, mut rest) = ([0; 20], 20, number.unsigned_abs());
        loop {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            at -= 1;
            digits[at] = b'-';
        }
        self.line(kind, &digits[at..]);
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.extend_from_slice(&[kind]);
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }
}

/// Reads a reply that this node has written in RESP3. It is packed, unless it is an error.
pub fn value_of(mut resp: &[u8]) -> Value {
    let mut tokens = std::iter::from_fn(|| take_token(&mut resp)).peekable();
    if let Some(&Token::Error(text)) = tokens.peek() {
        return Value::Error(text.to_owned());
    }
    let mut packed = Vec::new();
    tokens.for_each(|token| token.encode(&mut packed));
    Value::Packed(packed.into())
}

fn take_token<'a>(resp: &mut &'a [u8]) -> Option<Token<'a>> {
    let line = resp.split_off(..=resp.iter().position(|&byte| byte == b'\n')?)?;
    let (kind, text) = line.strip_suffix(b"\r\n")?.split_first()?;
    let text = str::from_utf8(text).ok()?;
    Some(match (kind, text.parse::<usize>()) {
        (b'+', _) => Token::Status(text),
        (b'-', _) => Token::Error(text),
        (b':', _) => Token::Integer(text.parse().ok()?),
        (b',', _) => Token::Double(text),
        (b'$', Ok(length)) => Token::Bytes(resp.split_off(..length + 2)?.get(..length)?),
        (b'=', Ok(length)) => {
            Token::Bytes(resp.split_off(..length + 2)?.get("txt:".len()..length)?)
        }
        (b'*', Ok(count)) => Token::List(count),
        (b'~', Ok(count)) => Token::Set(count),
        (b'%', Ok(pairs)) => Token::Map(pairs),
        _ => Token::Null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(resp3: bool, write: impl Fn(&mut Writer<'_>)) -> String {
        let mut bytes = BytesMut::new();
        write(&mut Writer { bytes: &mut bytes, resp3 });
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    #[test]
    fn integers_are_written_up_to_their_limits() {
        for number in [0, 7, -7, 10, 1234567890, i64::MAX, i64::MIN] {
            assert_eq!(written(false, |out| out.integer(number)), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn both_versions_write_nil_and_maps() {
        assert_eq!(written(false, |out| out.null()), "$-1\r\n");
        assert_eq!(written(false, |out| out.null_array()), "*-1\r\n");
        assert_eq!(written(true, |out| out.null()), "_\r\n");
        assert_eq!(written(true, |out| out.null_array()), "_\r\n");
        assert_eq!(written(false, |out| out.map(2)), "*4\r\n");
        assert_eq!(written(true, |out| out.map(2)), "%2\r\n");
        assert_eq!(written(true, |out| out.verbatim("a\n")), "=6\r\ntxt:a\n\r\n");
    }

    /// An error can quote a key that contains a line end. It must not end the reply early.
    #[test]
    fn an_error_is_one_line() {
        assert_eq!(written(false, |out| out.error("ERR a\r\nb")), "-ERR a  b\r\n");
    }
}
