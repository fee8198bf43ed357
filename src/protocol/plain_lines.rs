//! Decides whether the plain lines of a connection are the text protocol or Redis' inline commands.
//!
//! Some lines are valid in both, with other replies. The choice may depend on timing, so it must change
//! no effect: the text protocol splits such a line as Redis does, or refuses it. The lines that have
//! arrived are searched for a sign of either side, before the first is executed. PING has the same reply
//! in both, so as the first line it needs no search.
//!
//! By default, the first row that applies decides:
//!
//! | the connection begins with | it speaks |
//! |---|---|
//! | `PING` | not decided yet |
//! | `JOIN`, `LEAVE` or `HELP` | text |
//! | a command that only Redis knows, such as `INFO` or `SELECT` | Redis |
//! | `SET`, `GET`, `DEL`, `TTL`, `EXPIRE` or `AUTH`, if such a command or RESP has arrived behind it | Redis |
//! | a line that only the text protocol accepts, such as `SET color sky blue` | text |
//! | a SET with options, a line that ends in `\r\n`, or a line behind which more than 64 KiB follow without a pause | Redis |
//! | any other line | text |
//!
//! After a first line that writes, the node waits until the client has been silent for a moment, so
//! that it sees the `ECHO` which `redis-cli --pipe` sends after a small file.

use super::resp::split_args;
use super::text::MAX_LINE_BYTES;
use super::{Protocol, is_request_line};
use crate::types::Args;

/// The setting for a connection that sends only lines that both protocols know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PlainLines {
    /// The first lines decide.
    #[default]
    Guess,
    /// It speaks Redis' protocol.
    Redis,
    /// It speaks the text protocol, in which quotes and options are then a part of a value.
    Text,
}

/// What the lines that have arrived tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// No line is complete.
    Incomplete,
    /// The next line is PING.
    Ping,
    /// Both protocols know all the lines. They may be the beginning of a file, which `redis-cli --pipe`
    /// ends with a command in RESP.
    Shared,
    /// The connection speaks this protocol, from the next line on.
    Protocol(Protocol),
}

/// The meaning that a line has to Redis.
#[derive(Debug)]
pub(super) enum Meaning {
    /// It has these words.
    Words(Args),
    /// It is a SET with options.
    SetWithOptions,
    /// It has none, so the text protocol may give it one.
    None,
}

/// With more bytes behind it, a first line is the beginning of a file.
const FILE_BYTES: usize = 64 << 10;

const SHARED_WRITES: [&str; 3] = ["SET", "DEL", "EXPIRE"];
const OTHER_SHARED_WORDS: [&str; 5] = ["GET", "TTL", "PING", "AUTH", ""];
const TEXT_WORDS: [&str; 3] = ["JOIN", "LEAVE", "HELP"];

const SET_OPTIONS: [&str; 12] =
    ["NX", "XX", "GET", "KEEPTTL", "EX", "PX", "EXAT", "PXAT", "IFEQ", "IFNE", "IFDEQ", "IFDNE"];

impl Meaning {
    /// Reads a line without its line feed.
    pub(super) fn of(line: &[u8]) -> Self {
        let Ok(words) = split_args(line) else { return Self::None };
        let name = words.get(0).unwrap_or_default();
        match words.get(3) {
            Some(fourth) if is_among(name, &["SET"]) && is_among(fourth, &SET_OPTIONS) => {
                Self::SetWithOptions
            }
            // The last word of these is the rest of the line.
            Some(_) if is_among(name, &["SET", "AUTH"]) => Self::None,
            _ if is_among(name, &TEXT_WORDS) => Self::None,
            _ => Self::Words(words),
        }
    }
}

/// Searches the lines at the beginning of a connection.
#[derive(Debug, Default)]
pub struct LineScanner {
    /// The size of the lines that both protocols are known to have. While it isn't 0, no byte may
    /// be taken from the input.
    pub scanned_bytes: usize,
    /// The size of the first of them.
    first_bytes: usize,
    /// Whether only RESP or a command that only Redis knows can still choose Redis.
    prefers_text: bool,
}

impl LineScanner {
    /// Continues the search with the bytes that have arrived since the last call. The connection may
    /// buffer `max_bytes`.
    pub fn scan(&mut self, input: &[u8], setting: PlainLines, max_bytes: usize) -> Finding {
        loop {
            let rest = &input[self.scanned_bytes..];
            if rest.starts_with(b"*") {
                return Finding::Protocol(Protocol::Resp);
            }
            let Some(end) = memchr::memchr(b'\n', rest) else {
                return self.without_further_line(input, setting, max_bytes);
            };
            if let Some(finding) = self.look_at(&rest[..end], setting) {
                return finding;
            }

            if self.scanned_bytes == 0 {
                self.first_bytes = end + 1;
            }
            self.scanned_bytes += end + 1;
        }
    }

    /// Returns what the next line decides, or `None` if the search goes on.
    fn look_at(&mut self, line: &[u8], setting: PlainLines) -> Option<Finding> {
        let is_first = self.scanned_bytes == 0;
        let meaning = if setting == PlainLines::Guess { Meaning::of(line) } else { Meaning::None };
        let name = match &meaning {
            Meaning::Words(words) => words.get(0).unwrap_or_default(),
            Meaning::SetWithOptions => b"SET",
            Meaning::None => first_word(line),
        };

        if is_among(name, &TEXT_WORDS) {
            return Some(Finding::Protocol(Protocol::Text));
        }
        let is_quit = is_among(name, &["QUIT"]);
        if !is_quit && !is_among(name, &SHARED_WRITES) && !is_among(name, &OTHER_SHARED_WORDS) {
            if is_first && is_request_line(line) {
                return Some(Finding::Protocol(Protocol::Http));
            }
            let protocol = if crate::commands::is_command(name) {
                Protocol::Resp
            } else {
                by_default(setting)
            };
            return Some(Finding::Protocol(protocol));
        }

        // Both protocols know this command.
        if setting == PlainLines::Redis {
            return Some(Finding::Protocol(Protocol::Resp));
        }
        if is_first && is_among(line.trim_ascii(), &["PING"]) {
            return Some(Finding::Ping);
        }

        if is_first {
            self.prefers_text = matches!(meaning, Meaning::None);
        }
        let is_of_redis =
            matches!(meaning, Meaning::SetWithOptions) || (is_first && line.ends_with(b"\r"));
        if is_of_redis && !self.prefers_text {
            return Some(Finding::Protocol(Protocol::Resp));
        }
        // The lines after QUIT are never executed, so they must not decide.
        is_quit.then_some(Finding::Protocol(Protocol::Text))
    }

    /// Decides on an input whose complete lines are all valid in both protocols.
    fn without_further_line(&self, input: &[u8], setting: PlainLines, max_bytes: usize) -> Finding {
        if self.scanned_bytes == 0 {
            let is_too_long = input.len() > MAX_LINE_BYTES.min(max_bytes);
            return if is_too_long {
                Finding::Protocol(by_default(setting))
            } else {
                Finding::Incomplete
            };
        }

        if input.len() > max_bytes.min(self.first_bytes + FILE_BYTES) {
            return Finding::Protocol(if self.prefers_text {
                Protocol::Text
            } else {
                Protocol::Resp
            });
        }
        // The client of a lone read waits for its reply.
        let is_alone = input.len() == self.first_bytes;
        if is_alone && !is_among(first_word(input), &SHARED_WRITES) {
            return Finding::Protocol(Protocol::Text);
        }
        Finding::Shared
    }
}

/// The protocol of a line that neither side knows.
fn by_default(setting: PlainLines) -> Protocol {
    if setting == PlainLines::Redis { Protocol::Resp } else { Protocol::Text }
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
    const SHARED: Finding = Finding::Shared;

    /// The findings without the setting, with `text`, and with `redis`.
    fn findings(lines: &str) -> [Finding; 3] {
        let scan = |setting| LineScanner::default().scan(lines.as_bytes(), setting, usize::MAX);
        [PlainLines::Guess, PlainLines::Text, PlainLines::Redis].map(scan)
    }

    #[test]
    fn the_first_sign_of_either_side_decides() {
        for (lines, expected) in [
            ("inf", [Finding::Incomplete; 3]),
            ("info\r\n", [RESP; 3]),
            ("LPUSH a b\n", [RESP; 3]),
            ("ping \r\ninfo\r\n", [Finding::Ping, Finding::Ping, RESP]),
            ("SET k v\n", [SHARED, SHARED, RESP]),
            ("SET k v\r\n", [RESP, SHARED, RESP]),
            ("SET k v\nSET k v\r\n", [SHARED, SHARED, RESP]),
            ("GET k\n", [TEXT, TEXT, RESP]),
            ("GET k\r\n", [RESP, TEXT, RESP]),
            ("QUIT\r\n", [RESP, TEXT, RESP]),
            ("AUTH secret\nSET", [SHARED, SHARED, RESP]),
            ("SET k v EX 60\n", [RESP, SHARED, RESP]),
            ("SET a 1\nSET k 'a b' nx\n", [RESP, SHARED, RESP]),
            ("SET color sky blue\r\nSET k v NX\r\n", [SHARED, SHARED, RESP]),
            ("SET k {\"a\":1}\r\n", [SHARED, SHARED, RESP]),
            ("SET color sky blue\r\nINCR a\n", [RESP; 3]),
            ("del a\nGET b\n\nPING\nINC", [SHARED, SHARED, RESP]),
            ("SET a 1\n\r\n*2\r", [RESP; 3]),
            ("SET a 1\nQUIT\nINFO\n", [TEXT, TEXT, RESP]),
            ("SET a 1\nLEAVE b\nINFO\n", [TEXT, TEXT, RESP]),
            ("NONSENSE\r\nINFO\n", [TEXT, TEXT, RESP]),
            ("JOIN b :4002\r\n", [TEXT; 3]),
            ("PURGE /v1/keys/a HTTP/1.1\r\n", [HTTP; 3]),
            ("COPY /a HTTP/1.0\n", [HTTP; 3]),
        ] {
            assert_eq!(findings(lines), expected, "{lines:?}");
        }
    }

    #[test]
    fn a_file_is_for_redis_unless_its_first_line_has_no_meaning_there() {
        let rest = "DEL key\n".repeat(FILE_BYTES / 8);
        assert_eq!(findings(&format!("GET k\n{rest}")), [SHARED, SHARED, RESP]);
        assert_eq!(findings(&format!("GET k\n{rest}D")), [RESP, TEXT, RESP]);
        assert_eq!(findings(&format!("SET k a b\n{rest}D")), [TEXT, TEXT, RESP]);
    }

    #[test]
    fn the_search_continues_where_the_input_ended() {
        let lines = b"SET a 1\nSET b 2\nSELECT 1\n";
        let mut scanner = LineScanner::default();
        for length in 0..=lines.len() {
            let expected = match length {
                ..8 => Finding::Incomplete,
                _ if length < lines.len() => SHARED,
                _ => RESP,
            };
            let finding = scanner.scan(&lines[..length], PlainLines::Guess, usize::MAX);
            assert_eq!(finding, expected, "{length}");
        }
    }
}
