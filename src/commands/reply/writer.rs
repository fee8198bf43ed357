//! Encodes replies in the dialect of a client.
//!
//! ```text
//! reply | +text | -error | :number | $<length> CRLF bytes … | *<count> replies …
//!       | RESP3 adds: _ nil, ,double, %<pairs> map, ~<count> set, =<length> text
//! ```

use bytes::{Bytes, BytesMut};

use crate::request::value::{Token, Value};

/// An encoding of replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Resp2,
    Resp3,
    /// The encoding of a [`Value`], for scripts, HTTP and the binary protocol. Its replies have the
    /// shapes of RESP3.
    Tokens,
}

impl Dialect {
    /// Whether replies have the shapes of RESP3, in which some commands nest their pairs.
    pub fn has_resp3_shapes(self) -> bool {
        self != Self::Resp2
    }

    /// Returns the bytes of the reply that `write` writes.
    pub fn encode(self, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Bytes {
        let mut bytes = BytesMut::new();
        write(&mut ReplyWriter { bytes: &mut bytes, dialect: self });
        bytes.freeze()
    }

    /// Returns a status reply, without an allocation in RESP. `line` is like `+OK\r\n`.
    pub fn status(self, line: &'static str) -> Bytes {
        match self {
            Self::Resp2 | Self::Resp3 => Bytes::from_static(line.as_bytes()),
            Self::Tokens => self.encode(|out| out.simple(line[1..].trim_end())),
        }
    }

    /// Returns the text of a reply in this dialect, if the reply is an error.
    #[inline]
    pub fn error_in(self, mut reply: &[u8]) -> Option<&[u8]> {
        if self != Self::Tokens {
            return reply.strip_prefix(b"-").map(<[u8]>::trim_ascii_end);
        }
        let Some(Token::Error(text)) = Token::take(&mut reply) else { return None };
        Some(text.as_bytes())
    }

    /// Returns the reply `OK`.
    pub fn ok(self) -> Bytes {
        self.status("+OK\r\n")
    }
}

/// Makes a value of a reply in [`Dialect::Tokens`]. It is packed, unless it is an error.
pub fn value_of(tokens: Bytes) -> Value {
    match Token::take(&mut &tokens[..]) {
        Some(Token::Error(text)) => Value::Error(text.to_owned()),
        _ => Value::Packed(tokens),
    }
}

/// Appends replies to a buffer.
pub struct ReplyWriter<'a> {
    pub bytes: &'a mut BytesMut,
    pub dialect: Dialect,
}

impl ReplyWriter<'_> {
    /// Writes `OK`.
    pub fn ok(&mut self) {
        match self.dialect {
            Dialect::Tokens => self.token(Token::Status("OK")),
            _ => self.bytes.extend_from_slice(b"+OK\r\n"),
        }
    }

    /// Writes a simple string.
    pub fn simple(&mut self, text: &str) {
        self.text(b'+', |line| Token::Status(line), text);
    }

    /// Writes an error, which begins with an error code.
    pub fn error(&mut self, text: &str) {
        self.text(b'-', |line| Token::Error(line), text);
    }

    /// Writes a line of text. Line ends become spaces, because they would end the reply.
    fn text(&mut self, kind: u8, token: fn(&str) -> Token<'_>, text: &str) {
        let line = text.replace(['\r', '\n'], " ");
        match self.dialect {
            Dialect::Tokens => self.token(token(&line)),
            _ => self.line(kind, line.as_bytes()),
        }
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: i64) {
        match self.dialect {
            Dialect::Tokens => self.token(Token::Integer(number)),
            _ => self.number(b':', number),
        }
    }

    /// Writes a bulk string, which can contain any bytes.
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        if self.dialect == Dialect::Tokens {
            return self.token(Token::Bytes(bytes));
        }
        self.head(b'$', bytes.len());
        // Otherwise the line end could double the buffer, and copy a large string again.
        self.bytes.reserve(bytes.len() + 2);
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string of RESP without its bytes, and returns their offset.
    pub fn around_bulk(&mut self, length: usize) -> usize {
        assert_ne!(self.dialect, Dialect::Tokens, "a value is copied into its encoding");
        self.head(b'$', length);
        self.bytes.extend_from_slice(b"\r\n");
        self.bytes.len() - 2
    }

    /// Writes several bulk strings.
    pub fn bulks<T: AsRef<[u8]>>(&mut self, strings: impl IntoIterator<Item = T>) {
        for string in strings {
            self.bulk(string);
        }
    }

    /// Writes an array of bulk strings.
    pub fn list<T: AsRef<[u8]>>(&mut self, strings: &[T]) {
        self.array(strings.len());
        self.bulks(strings);
    }

    /// Writes the reply of a call or an operation.
    pub fn value(&mut self, value: &Value) {
        value.each_token(&mut |token| match token {
            Token::Null => self.null(),
            Token::NullList => self.null_array(),
            Token::Integer(number) => self.integer(number),
            Token::Double(text) if self.dialect == Dialect::Resp2 => self.bulk(text),
            Token::Double(text) => self.text(b',', |line| Token::Double(line), text),
            Token::Bytes(bytes) => self.bulk(bytes),
            Token::Status(text) => self.simple(text),
            Token::Error(text) => self.error(text),
            Token::List(count) => self.array(count),
            Token::Set(count) => self.set(count),
            Token::Map(pairs) => self.map(pairs),
        });
    }

    /// Writes nil in place of a value.
    pub fn null(&mut self) {
        match self.dialect {
            Dialect::Resp2 => self.bytes.extend_from_slice(b"$-1\r\n"),
            Dialect::Resp3 => self.bytes.extend_from_slice(b"_\r\n"),
            Dialect::Tokens => self.token(Token::Null),
        }
    }

    /// Writes nil in place of an array.
    pub fn null_array(&mut self) {
        match self.dialect {
            Dialect::Resp2 => self.bytes.extend_from_slice(b"*-1\r\n"),
            _ => self.null(),
        }
    }

    /// Begins an array. Its elements have to follow.
    pub fn array(&mut self, length: usize) {
        match self.dialect {
            Dialect::Tokens => self.token(Token::List(length)),
            _ => self.head(b'*', length),
        }
    }

    /// Begins a pushed message, which RESP3 distinguishes from a reply. Its elements have to
    /// follow.
    pub fn push(&mut self, length: usize) {
        match self.dialect {
            Dialect::Resp3 => self.head(b'>', length),
            _ => self.array(length),
        }
    }

    /// Begins a set. Its elements have to follow.
    pub fn set(&mut self, length: usize) {
        match self.dialect {
            Dialect::Resp2 => self.array(length),
            Dialect::Resp3 => self.head(b'~', length),
            Dialect::Tokens => self.token(Token::Set(length)),
        }
    }

    /// Begins a map. Its keys and values have to follow.
    pub fn map(&mut self, pairs: usize) {
        match self.dialect {
            Dialect::Resp2 => self.array(2 * pairs),
            Dialect::Resp3 => self.head(b'%', pairs),
            Dialect::Tokens => self.token(Token::Map(pairs)),
        }
    }

    /// Writes a text for people.
    pub fn verbatim(&mut self, text: &str) {
        if self.dialect != Dialect::Resp3 {
            return self.bulk(text);
        }
        self.head(b'=', text.len() + 4);
        self.bytes.extend_from_slice(b"txt:");
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }

    #[inline(never)]
    fn token(&mut self, token: Token<'_>) {
        token.encode(self.bytes);
    }

    fn head(&mut self, kind: u8, length: usize) {
        self.number(kind, i64::try_from(length).expect("a reply fits into memory"));
    }

    fn number(&mut self, kind: u8, number: i64) {
        // The buffer holds a sign and up to 19 digits, and is filled from its end.
        let mut digits = [0; 20];
        let mut at = digits.len();
        let mut rest = number.unsigned_abs();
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

#[cfg(test)]
mod tests {
    use super::Dialect::{Resp2, Resp3, Tokens};
    use super::*;

    fn written(dialect: Dialect, write: impl Fn(&mut ReplyWriter<'_>)) -> String {
        String::from_utf8(dialect.encode(write).to_vec()).unwrap()
    }

    #[test]
    fn integers_are_written_up_to_their_limits() {
        for number in [0, 7, -7, 10, 1234567890, i64::MAX, i64::MIN] {
            assert_eq!(written(Resp2, |out| out.integer(number)), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn both_versions_write_nil_and_maps() {
        assert_eq!(written(Resp2, |out| out.null()), "$-1\r\n");
        assert_eq!(written(Resp2, |out| out.null_array()), "*-1\r\n");
        assert_eq!(written(Resp3, |out| out.null()), "_\r\n");
        assert_eq!(written(Resp3, |out| out.null_array()), "_\r\n");
        assert_eq!(written(Resp2, |out| out.map(2)), "*4\r\n");
        assert_eq!(written(Resp3, |out| out.map(2)), "%2\r\n");
        assert_eq!(written(Resp3, |out| out.verbatim("a\n")), "=6\r\ntxt:a\n\r\n");
    }

    /// An error can quote a key that contains a line end. It must not end the reply early.
    #[test]
    fn an_error_is_one_line() {
        assert_eq!(written(Resp2, |out| out.error("ERR a\r\nb")), "-ERR a  b\r\n");
    }

    #[test]
    fn tokens_are_the_encoding_of_a_value() {
        let tokens = Tokens.encode(|out| {
            out.map(2);
            out.verbatim("text");
            out.set(1);
            out.integer(-7);
            out.ok();
            out.array(2);
            out.null_array();
            out.value(&Value::Double("1.5".to_owned()));
        });
        let pairs = vec![
            (Value::Bytes("text".into()), Value::Set(vec![Value::Integer(-7)])),
            (
                Value::Status("OK".into()),
                Value::List(vec![Value::Null, Value::Double("1.5".into())]),
            ),
        ];
        assert_eq!(value_of(tokens).unpacked(), Ok(Value::Map(pairs)));

        assert_eq!(value_of(Tokens.ok()).unpacked(), Ok(Value::Status("OK".into())));
        let error = Tokens.encode(|out| out.error("ERR a\nb"));
        assert_eq!(value_of(error), Value::Error("ERR a b".into()));
    }
}
