//! Decides whether the plain lines of a connection are the text protocol or Redis' inline commands.
//!
//! Some lines are valid in both, with other replies and even other effects: to the text protocol,
//! `SET k v EX 60` stores `v EX 60`. So the lines that have arrived are searched for one that only
//! one side sends, before the first is executed. PING has the same reply in both, so as the first
//! line it needs no search.

use super::resp::split_args;
use super::text::MAX_LINE_BYTES;
use super::{Protocol, is_request_line};
use crate::util::encoding::parse_i64;

/// The protocol of a connection that sends only lines that both protocols know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PlainLines {
    /// The text protocol. It refuses a SET whose value is one word with options of Redis, and warns
    /// if a longer value ends in one.
    #[default]
    Text,
    /// Redis' protocol.
    Redis,
    /// The text protocol without that refusal and that warning, because the operator has chosen it.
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

/// The options of SET in Redis: those with a number, those with any word, and those without either.
const TIME_OPTIONS: [&str; 4] = ["EX", "PX", "EXAT", "PXAT"];
const COMPARISONS: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];
const SINGLE_OPTIONS: [&str; 4] = ["NX", "XX", "GET", "KEEPTTL"];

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
            let rest = &input[self.scanned_bytes..];
            let is_first = self.scanned_bytes == 0;
            if rest.starts_with(b"*") {
                return Finding::Protocol(Protocol::Resp);
            }
            // Without a further complete line, all lines so far were valid in both protocols.
            let Some(end) = memchr::memchr(b'\n', rest) else {
                return match rest.len() {
                    length if length > MAX_LINE_BYTES => by_default,
                    _ if is_first => Finding::Incomplete,
                    _ if is_among(first_word(input), &SHARED_WRITES) => Finding::SharedWrites,
                    _ => by_default,
                };
            };

            let line = &rest[..end];
            let word = first_word(line);
            if is_among(word, &TEXT_WORDS) {
                return Finding::Protocol(Protocol::Text);
            }
            // The lines after QUIT are never executed, so they must not decide.
            if is_among(word, &["QUIT"]) {
                return by_default;
            }

            let is_shared = is_among(word, &SHARED_WRITES) || is_among(word, &OTHER_SHARED_WORDS);
            if !is_shared {
                if is_first && is_request_line(line) {
                    return Finding::Protocol(Protocol::Http);
                }
                if crate::commands::is_command(word) {
                    return Finding::Protocol(Protocol::Resp);
                }
                return by_default;
            }

            // Both protocols know this line.
            if setting == PlainLines::Redis {
                return by_default;
            }
            if is_first && is_among(line.trim_ascii(), &["PING"]) {
                return Finding::Ping;
            }

            self.scanned_bytes += end + 1;
        }
    }
}

/// Whether Redis would take this value of a text SET for one word and its options. A lone GET
/// doesn't count, because it also ends ordinary values, such as `HTTP GET`.
pub(crate) fn is_word_with_options(value: &[u8]) -> bool {
    // To Redis, a text in quotes is one word. With unbalanced quotes, it refuses the line.
    let Ok(words) = split_args(value) else { return false };
    if words.len() < 2 || (words.len() == 2 && words.is(1, "GET")) {
        return false;
    }

    let mut rest = words.from(1);
    while let Some(word) = rest.next() {
        let is_option = if is_among(word, &TIME_OPTIONS) {
            rest.next().and_then(parse_i64).is_some()
        } else if is_among(word, &COMPARISONS) {
            rest.next().is_some()
        } else {
            is_among(word, &SINGLE_OPTIONS)
        };
        if !is_option {
            return false;
        }
    }
    true
}

/// Whether Redis would take the end of this value of a text SET for an option.
pub(crate) fn ends_in_option(value: &[u8]) -> bool {
    let mut words = value.rsplit(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let Some(last) = words.next() else { return false };
    let Some(before) = words.next() else { return false };

    let is_expiry = is_among(before, &TIME_OPTIONS) && last.iter().all(u8::is_ascii_digit);
    let has_argument = is_expiry || is_among(before, &COMPARISONS);
    is_among(last, &SINGLE_OPTIONS) || (has_argument && words.next().is_some())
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
    fn one_word_counts_as_a_value_with_options_only_if_nothing_else_follows() {
        for value in [
            "a NX",
            "a nx ex 30",
            "a\tPX 100 XX ",
            "a EX -1",
            "a KEEPTTL",
            "a GET NX",
            "a IFEQ b GET",
            "'a b' EXAT 1",
        ] {
            assert!(is_word_with_options(value.as_bytes()), "{value}");
        }
        for value in
            ["NX", "EX 60", "HTTP GET", "a b NX", "a NX b", "my ex wife", "a EX", "it's NX"]
        {
            assert!(!is_word_with_options(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn the_search_continues_where_the_input_ended() {
        let lines = b"SET a 1\r\nSET b 2\r\nSELECT 1\r\n";
        let mut scanner = LineScanner::default();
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
