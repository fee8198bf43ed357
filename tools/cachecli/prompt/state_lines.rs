//! Recognises the lines that change what the following lines mean.
//!
//! If such a line fails, a list of commands has to stop. After a refused `MULTI`, its commands would
//! run one by one, even if a `DISCARD` follows them.

use bytes::Bytes;
use raftcache::protocol::calls::{declaration_of, needs_resp};
use raftcache::request::DATABASES;

/// The number of words that suffice to recognise such a line.
const LEADING_WORDS: usize = 4;

/// What a line means for the lines after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterLines {
    /// They don't depend on it.
    Independent,
    /// They aren't to run.
    Skipped,
    /// They use this database. It is `None` if the line names no valid one.
    InDatabase(Option<u8>),
    /// They would be part of a transaction or of a quoted value, or run in another state of the
    /// connection, such as another login.
    Dependent,
}

/// This also reads lines that are no valid command, so it ignores quotes around words.
pub fn effect_of(line: &[u8]) -> LaterLines {
    // An apostrophe in a comment opens no quote.
    if !line.trim_ascii().starts_with(b"#") && ends_within_quotes(line) {
        return LaterLines::Dependent;
    }

    let text = String::from_utf8_lossy(line).to_ascii_lowercase().replace(';', " ");
    let words = text.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
    let words = words.skip_while(|word| ["call", "--key-hex"].contains(word));
    let words = Vec::from_iter(words.take(LEADING_WORDS));

    match words[..] {
        [] => LaterLines::Independent,
        ["quit" | "exit", ..] => LaterLines::Skipped,
        ["select", number] => {
            LaterLines::InDatabase(number.parse().ok().filter(|&db| db < DATABASES))
        }
        ["select", ..] => LaterLines::InDatabase(None),
        // An option such as `--db 3`, or a count of `redis-cli`, may hide any command behind it.
        [first, ..] if first.starts_with('-') || first.parse::<u64>().is_ok() => {
            LaterLines::Dependent
        }
        _ if changes_connection(&words) => LaterLines::Dependent,
        _ => LaterLines::Independent,
    }
}

fn changes_connection(words: &[&str]) -> bool {
    let args = Vec::from_iter(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())));
    declaration_of(&args).is_some_and(needs_resp)
}

/// Whether a shell would continue this line on the next one, whatever else is wrong with it.
fn ends_within_quotes(line: &[u8]) -> bool {
    let mut open_quote = None;
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        match (open_quote, byte) {
            (None, b'"' | b'\'') => open_quote = Some(byte),
            (Some(b'"'), b'\\') => _ = bytes.next(),
            (Some(quote), _) if quote == byte => open_quote = None,
            _ => {}
        }
    }
    open_quote.is_some()
}
