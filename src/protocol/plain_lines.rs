//! Tells whose plain lines a connection sends: those of the text protocol, or Redis' inline commands.
//!
//! Some lines are valid in both, with other replies and even other effects: to the text protocol,
//! `SET k v EX 60` stores `v EX 60`. So the lines that have arrived are searched for one that only
//! one side sends, before the first is executed. PING has the same reply in both, so as the first
//! line it needs no search.

use super::text::MAX_LINE_BYTES;
use super::{Protocol, is_request_line};

/// The protocol of a connection that sends only lines that both protocols know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PlainLines {
    /// The text protocol, with a warning if a SET ends in options of Redis.
    #[default]
    Text,
    /// Redis' protocol.
    Redis,
    /// The text protocol without that warning, because the operator has chosen it.
    ChosenText,
}

/// What the lines that have arrived tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// No line is complete.
    Incomplete,
    /// The next line is PING.
    Ping,
    /// Both protocols know all the lines, and the first is a write. They may be the beginning of a
    /// file, which `redis-cli --pipe` ends with a command in RESP.
    SharedWrites,
    /// The connection speaks this protocol, from the next line on.
    Protocol(Protocol),
}

const SHARED_WRITES: [&str; 3] = ["SET", "DEL", "EXPIRE"];
const OTHER_SHARED_WORDS: [&str; 5] = ["GET", "TTL", "PING", "AUTH", ""];
const TEXT_WORDS: [&str; 3] = ["JOIN", "LEAVE", "HELP"];

/// Searches the lines at the beginning of a connection.
#[derive(Debug, Default)]
pub struct LineScanner {
    /// The size of the lines that both protocols are known to have. While it isn't 0, no byte may
    /// be taken from the input.
    pub scanned_bytes: usize,
}

impl LineScanner {
    /// Continues the search with the bytes that have arrived since the last call.
    pub fn scan(&mut self, input: &[u8], setting: PlainLines) -> Finding {
        let by_default = Finding::Protocol(match setting {
            PlainLines::Text | PlainLines::ChosenText => Protocol::Text,
            PlainLines::Redis => Protocol::Resp,
        });
        loop {
            let (rest, is_first) = (&input[self.scanned_bytes..], self.scanned_bytes == 0);
            if rest.starts_with(b"*") {
                return Finding::Protocol(Protocol::Resp);
            }
            let Some(end) = memchr::memchr(b'\n', rest) else {
                return match rest.len() {
                    length if length > MAX_LINE_BYTES => by_default,
                    _ if is_first => Finding::Incomplete,
                    _ if is_among(first_word(input), &SHARED_WRITES) => Finding::SharedWrites,
                    _ => by_default,
                };
            };
            let (line, word) = (&rest[..end], first_word(&rest[..end]));
            if is_among(word, &TEXT_WORDS) {
                return Finding::Protocol(Protocol::Text);
            } else if is_among(word, &["QUIT"]) {
                return by_default;
            } else if !is_among(word, &SHARED_WRITES) && !is_among(word, &OTHER_SHARED_WORDS) {
                return match is_first && is_request_line(line) {
                    true => Finding::Protocol(Protocol::Http),
                    false if crate::commands::is_command(word) => Finding::Protocol(Protocol::Resp),
                    false => by_default,
                };
            } else if setting == PlainLines::Redis {
                return by_default;
            } else if is_first && is_among(line.trim_ascii(), &["PING"]) {
                return Finding::Ping;
            }
            self.scanned_bytes += end + 1;
        }
    }
}

/// Whether Redis would take the end of this value of a text SET for an option.
pub(crate) fn ends_in_option(value: &[u8]) -> bool {
    let mut words = value.rsplit(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let (Some(last), Some(before)) = (words.next(), words.next()) else { return false };
    let is_deadline =
        is_among(before, &["EX", "PX", "EXAT", "PXAT"]) && last.iter().all(u8::is_ascii_digit);
    let has_argument = is_deadline || is_among(before, &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]);
    is_among(last, &["NX", "XX", "GET", "KEEPTTL"]) || (has_argument && words.next().is_some())
}

fn first_word(line: &[u8]) -> &[u8] {
    line.trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default()
}

fn is_among(word: &[u8], words: &[&str]) -> bool {
    words.iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: Finding = Finding::Protocol(Protocol::Text);
    const RESP: Finding = Finding::Protocol(Protocol::Resp);
    const HTTP: Finding = Finding::Protocol(Protocol::Http);

    #[test]
    fn the_first_line_that_only_one_side_sends_decides() {
        for (lines, by_default, for_redis) in [
            ("inf", Finding::Incomplete, Finding::Incomplete),
            ("info\r\n", RESP, RESP),
            ("HELLO 3\r\n", RESP, RESP),
            ("LPUSH a b\n", RESP, RESP),
            ("ping \r\ninfo\r\n", Finding::Ping, RESP),
            ("SET k v EX 60\n", Finding::SharedWrites, RESP),
            ("del a\nGET b\n\nPING\nINC", Finding::SharedWrites, RESP),
            ("SET a 1\nINCR a\n", RESP, RESP),
            ("SET a 1\n\r\n*2\r", RESP, RESP),
            ("SET a 1\nQUIT\nINFO\n", TEXT, RESP),
            ("SET a 1\nLEAVE b\nINFO\n", TEXT, RESP),
            ("GET k\n", TEXT, RESP),
            ("GET /a b HTTP/1.1\r\nHost: a\r\n\r\nFLUSHALL\n", TEXT, RESP),
            ("NONSENSE\nINFO\n", TEXT, RESP),
            ("JOIN b :4002\n", TEXT, TEXT),
            ("PURGE /v1/keys/a HTTP/1.1\r\n", HTTP, HTTP),
            ("COPY /a HTTP/1.0\n", HTTP, HTTP),
            ("SET k HTTP/1.1\r\nQUIT\n", TEXT, RESP),
        ] {
            let scan = |setting| LineScanner::default().scan(lines.as_bytes(), setting);
            let found = [PlainLines::Text, PlainLines::Redis].map(scan);
            assert_eq!(found, [by_default, for_redis], "{lines:?}");
        }
    }

    #[test]
    fn an_option_counts_only_at_the_end_and_behind_a_value() {
        for value in ["a NX", "a\txx ", "a NX px 30", "\"a b\" EXAT 1", "a KEEPTTL", "a IFEQ b"] {
            assert!(ends_in_option(value.as_bytes()), "{value}");
        }
        for value in ["NX", "EX 60", "a NX b", "my ex wife", "a EX", "a LYNX", "route 66"] {
            assert!(!ends_in_option(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn the_search_continues_where_the_input_ended() {
        let (lines, mut scanner) = (b"SET a 1\r\nSET b 2\r\nSELECT 1\r\n", LineScanner::default());
        for length in 0..=lines.len() {
            let expected = match length {
                ..9 => Finding::Incomplete,
                _ if length < lines.len() => Finding::SharedWrites,
                _ => RESP,
            };
            assert_eq!(scanner.scan(&lines[..length], PlainLines::Text), expected, "{length}");
        }
    }
}
