//! Redis' protocol, as far as GET, SET and DEL need it.

use super::wire::{Reply, Wire, text};
use crate::resp_codec::{Head, put_command};

/// The settings that each connection begins with.
#[derive(Debug, Clone, Copy, Default)]
pub struct Resp {
    /// The database.
    pub db: u8,
    /// Whether reads may be stale.
    pub stale: bool,
}

impl Wire for Resp {
    fn put_setup(&self, output: &mut Vec<u8>) -> usize {
        let mut replies = 0;
        if self.db > 0 {
            put_command(&[b"SELECT", self.db.to_string().as_bytes()], output);
            replies += 1;
        }
        if self.stale {
            put_command(&[b"READONLY"], output);
            replies += 1;
        }
        replies
    }

    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        put_command(&[b"GET", key], output);
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        put_command(&[b"SET", key, value], output);
    }

    fn parse<'a>(
        &self,
        _reads: bool,
        input: &'a [u8],
    ) -> Result<Option<(Reply<'a>, usize)>, String> {
        let Some(end) = input.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
        let line = &input[..end];
        let begin = end + 1;
        match line.strip_suffix(b"\r").and_then(Head::of) {
            Some(Head::Line(b'+' | b':', _)) => Ok(Some((Reply::Done, begin))),
            Some(Head::Line(b'-', error)) => {
                let (kind, message) = text(error).split_once(' ').unwrap_or((text(error), ""));
                Ok(Some((Reply::Failed { kind, message }, begin)))
            }
            Some(Head::Line(b'$', _)) => Ok(Some((Reply::Missing, begin))),
            Some(Head::Bulk(_, length)) => {
                let length = length as usize;
                let end = length.saturating_add(begin + b"\r\n".len());
                let value = input.get(begin..end).map(|value| &value[..length]);
                Ok(value.map(|value| (Reply::Value(value), end)))
            }
            _ => Err(format!("an unexpected reply: {}", text(line))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_told_apart_and_awaited_to_their_end() {
        let parse = |input: &'static [u8]| Resp::default().parse(true, input).unwrap();
        assert_eq!(parse(b"+OK\r\n+"), Some((Reply::Done, 5)));
        assert_eq!(parse(b"$-1\r\n"), Some((Reply::Missing, 5)));
        assert_eq!(parse(b"$3\r\na\nb\r\n$"), Some((Reply::Value(b"a\nb"), 9)));
        let failed = Reply::Failed { kind: "CLUSTERDOWN", message: "no leader" };
        assert_eq!(parse(b"-CLUSTERDOWN no leader\r\n"), Some((failed, 24)));
        for part in [&b""[..], b"+OK\r", b"$3\r\na\nb\r"] {
            assert_eq!(parse(part), None);
        }
        assert!(Resp::default().parse(true, b"HTTP/1.1 400\r\n").is_err());
    }
}
