//! Turns a line of the prompt into a command, and reads values from standard input.
//!
//! People quote as in a shell, as in `redis-cli`, or not at all. A line whose quotes have more than
//! one such reading is refused, because a guess could store another value than was meant.
//!
//! | to store | write | refused |
//! |---|---|---|
//! | Spaces or quotes | `'{"a": 1}'`, `"it's"`, `"{\"a\": 1}"` | A quote inside a word: `{"a":1}` |
//! | A backslash | `C:\new`, `'C:\new'`, `"C:\\new"` | Other escapes than `\"` and `\\` in double quotes: `"C:\new"` |
//! | A dash | `'-'` | `-`, except on a terminal |
//! | The name of a long option | `set k -- --help` | `set k --help`, `set k '--help'` |

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};

use clap::CommandFactory;
use clap::error::ErrorKind;
use raftcache::client::Error;
use raftcache::os;
use raftcache::protocol::Limits;
use raftcache::request;
use raftcache::util::command_line;

use crate::args::{Command, Line, with_tip};
use crate::commands::Failure;
use crate::data_words::{self, Arranged};

const OPEN_QUOTE: &str = "a quote is not closed";
const NOT_TEXT: &str =
    "on this system, a word has to be UTF-8: use --key-hex for a key, or - for a value";
const INNER_QUOTE: &str =
    r#"a quote is inside a word: quote the whole word, like '{"a":1}' or "it's""#;
const UNKNOWN_ESCAPE: &str =
    r#"the only escapes in double quotes are \" and \\: write a backslash as \\"#;
const LIKE_OPTION: &str =
    "a key or value looks like an option: put -- before it, and write options without quotes";

struct Word {
    text: OsString,
    is_quoted: bool,
}

/// Reads a line that isn't blank. A request for help is an error too, as on the command line.
pub fn parse(line: &[u8]) -> Result<Line, clap::Error> {
    let refusal = |reason| clap::Error::raw(ErrorKind::InvalidValue, format!("{reason}\n"));
    let words = split(line).map_err(refusal)?;
    let texts = words.iter().map(|word| word.text.clone()).collect();
    let program = Line::command();
    let Arranged { args: texts, may_have_password } = data_words::arrange(&program, texts)?;

    let values = LazyCell::new(|| values_in(&texts));
    let mut quoted_dashes = words
        .iter()
        .filter(|word| word.is_quoted && word.text.as_encoded_bytes().starts_with(b"-"));
    match command_line::parse::<Line>(program, &texts) {
        Err(error) if error.use_stderr() => Err(with_tip(error)),
        _ if quoted_dashes.any(|word| !values.contains(&word.text)) => Err(refusal(LIKE_OPTION)),
        // `set -h` asks for help, but `set k --help` must not succeed without storing anything.
        Err(_) if words.len() > 2 => Err(refusal(LIKE_OPTION)),
        Err(help) => Err(help),
        Ok(line) => {
            let has_bare_dash = words.iter().any(|word| !word.is_quoted && word.text == "-");
            Ok(Line { has_bare_dash, may_have_password, ..line })
        }
    }
}

/// The words that the command in `line` gets as values, and not as options.
fn values_in(line: &[OsString]) -> BTreeSet<OsString> {
    let matches = Line::command().try_get_matches_from(line).unwrap_or_default();
    let Some((_, given)) = matches.subcommand() else { return BTreeSet::new() };
    given.ids().filter_map(|id| given.get_raw(id.as_str())).flatten().map(Into::into).collect()
}

/// Splits a line at white space. Quotes enclose a whole word, or the value in `--option=value`.
fn split(line: &[u8]) -> Result<Vec<Word>, &'static str> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        let is_plain = |byte: &u8| !byte.is_ascii_whitespace() && !b"\"'".contains(byte);
        let mut text: Vec<u8> = rest.iter().copied().take_while(is_plain).collect();
        rest = &rest[text.len()..];

        let is_quoted = text.is_empty();
        let may_open_quote = matches!(text[..], [] | [b'-', b'-', .., b'=']);
        if may_open_quote && let [quote @ (b'"' | b'\''), inner @ ..] = rest {
            rest = unquote(*quote, inner, &mut text)?;
        }

        if rest.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            return Err(INNER_QUOTE);
        }
        words.push(Word { text: os::string_from_bytes(text).ok_or(NOT_TEXT)?, is_quoted });
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Appends the bytes before the closing quote to `text`, and returns those after it.
fn unquote<'a>(
    quote: u8,
    mut rest: &'a [u8],
    text: &mut Vec<u8>,
) -> Result<&'a [u8], &'static str> {
    loop {
        let (byte, after) = match (quote, rest) {
            (_, []) => return Err(OPEN_QUOTE),
            (_, [byte, after @ ..]) if *byte == quote => return Ok(after),
            (b'"', [b'\\', byte @ (b'"' | b'\\'), after @ ..]) => (byte, after),
            (b'"', [b'\\', ..]) => return Err(UNKNOWN_ESCAPE),
            (_, [byte, after @ ..]) => (byte, after),
        };
        text.push(*byte);
        rest = after;
    }
}

/// Replaces the value `-` with standard input, unless that holds a list of commands.
pub fn read_value(command: &mut Command, is_list: bool) -> Result<(), Failure> {
    let value = match command {
        Command::Set { value, .. } | Command::Cas { value, .. } if *value == "-" => value,
        _ => return Ok(()),
    };
    if is_list {
        let tip = "put the value in the line, or write '-' to store a dash";
        return Err(Failure::Usage(format!("standard input holds commands: {tip}")));
    }
    if io::stdin().is_terminal() {
        eprintln!("type the value, then Ctrl-D:");
    }

    let limit = Limits::default().value_bytes;
    let mut bytes = Vec::new();
    let read = io::stdin().take(limit as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::Usage(format!("cannot read standard input: {error}")))?;
    if bytes.len() > limit {
        let reason = format!("the value on standard input is over the limit of {limit} bytes");
        return Err(Error::Refused(request::ErrorKind::Invalid, reason).into());
    }

    *value = bytes.into();
    Ok(())
}
