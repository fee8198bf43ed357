//! Prints results: as tables for people, as JSON for programs, or as raw bytes.

use std::io::{self, IsTerminal, Write};

use raftcache::protocol::http::result_json;
use raftcache::request::{self, Item};
use serde_json::{Value, json};

use crate::args::Output;

/// The exit code if the result could not be written to standard output.
pub const NOT_WRITTEN: u8 = 4;

/// A result in every format in which it can be printed.
#[derive(Debug)]
pub struct Shown {
    table: Vec<u8>,
    raw: Vec<u8>,
    json: Option<Value>,
    exit: u8,
}

impl Shown {
    /// A text, printed with a line end after it.
    pub fn text(text: impl Into<String>, json: Value) -> Self {
        Self::line(format!("{}\n", text.into()).into_bytes(), json)
    }

    /// Bytes that have their line end already.
    pub fn line(line: Vec<u8>, json: Value) -> Self {
        Self { table: line.clone(), raw: line, json: Some(json), exit: 0 }
    }

    /// No output at all, for a command that has used standard output itself.
    pub fn nothing() -> Self {
        Self { table: Vec::new(), raw: Vec::new(), json: None, exit: 0 }
    }

    /// A value. Raw output is exactly its bytes.
    pub fn value(item: &Item) -> Self {
        let mut table = item.value.to_vec();
        table.push(b'\n');
        let json = Some(item_json(item));
        Self { table, raw: item.value.to_vec(), json, exit: 0 }
    }

    /// The reply of a Redis command. If that is a single value, raw output is exactly its bytes.
    pub fn result(value: &request::Value) -> Self {
        let raw = match value {
            request::Value::Bytes(bytes) => bytes.to_vec(),
            _ => lines(value, ""),
        };
        Self { table: lines(value, "(missing)"), raw, json: Some(result_json(value)), exit: 0 }
    }

    /// A table with a header. Raw output has tabs between the columns and no header.
    pub fn rows(header: &[&str], rows: &[Vec<String>], json: Value) -> Self {
        Self {
            table: columns(header, rows).into_bytes(),
            raw: raw_rows(rows),
            json: Some(json),
            exit: 0,
        }
    }

    /// Adds lines below the table. JSON and raw output don't have them.
    pub fn with_note(mut self, note: &str) -> Self {
        self.table.extend_from_slice(note.as_bytes());
        self
    }

    /// Replaces the raw output.
    pub fn with_raw(mut self, raw: Vec<u8>) -> Self {
        self.raw = raw;
        self
    }

    /// Sets the exit code.
    pub fn exiting(mut self, exit: u8) -> Self {
        self.exit = exit;
        self
    }

    /// The result in one of the formats.
    pub fn to_bytes(&self, output: Output) -> Vec<u8> {
        match output {
            Output::Table => self.table.clone(),
            Output::Raw => self.raw.clone(),
            Output::Json => match &self.json {
                Some(json) => format!("{json}\n").into_bytes(),
                None => Vec::new(),
            },
        }
    }

    /// Prints the result and returns the exit code.
    pub fn print(&self, output: Output) -> u8 {
        let is_written = write(|_| self.write(output));
        if is_written { self.exit } else { NOT_WRITTEN }
    }

    /// Writes the result to standard output.
    pub fn write(&self, output: Output) -> io::Result<()> {
        io::stdout().write_all(&match output {
            Output::Table if io::stdout().is_terminal() => for_terminal(&self.table),
            _ => self.to_bytes(output),
        })
    }
}

/// A line for each number or text in the reply of a Redis command. `null` stands for an absent one.
fn lines(value: &request::Value, null: &str) -> Vec<u8> {
    match (value, value.text()) {
        (request::Value::Null, _) => format!("{null}\n").into(),
        (request::Value::Integer(number), _) => format!("{number}\n").into(),
        (_, Some(text)) => [text, b"\n"].concat(),
        _ => value.elements().flat_map(|element| lines(element, null)).collect(),
    }
}

/// A line for each row, with tabs between the columns.
pub fn raw_rows(rows: &[Vec<String>]) -> Vec<u8> {
    rows.iter().flat_map(|row| (row.join("\t") + "\n").into_bytes()).collect()
}

/// Writes to standard output, and returns whether that worked. Without this check, a full disk
/// could cut off a redirected value unnoticed. If the reader has gone (`cachecli … | head`), the
/// rest isn't wanted, which is no error.
pub fn write(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> bool {
    let mut stdout = io::stdout().lock();
    match write(&mut stdout).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("cachecli: cannot write to standard output: {error}");
            false
        }
        _ => true,
    }
}

/// A value as JSON: as text if it is UTF-8, otherwise in hexadecimal.
pub fn item_json(item: &Item) -> Value {
    match std::str::from_utf8(&item.value) {
        Ok(text) => json!({ "value": text, "version": item.version }),
        Err(_) => {
            let hex: String = item.value.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({ "value_hex": hex, "version": item.version })
        }
    }
}

/// Makes a text safe to show on a terminal. Control characters in a stored value could
/// otherwise clear the screen or change what a person sees, so they are escaped. Of a value
/// that isn't text only the beginning is shown.
fn for_terminal(text: &[u8]) -> Vec<u8> {
    const SHOWN_BYTES: usize = 256;
    match std::str::from_utf8(text) {
        Ok(text) => escaped(text).into(),
        Err(_) => {
            // The last line end belongs to the output, not to the value.
            let value = text.strip_suffix(b"\n").unwrap_or(text);
            let start = value[..value.len().min(SHOWN_BYTES)].escape_ascii();
            format!(
                "{start}\n({} bytes that are not text; --output raw > FILE saves them)\n",
                value.len()
            )
            .into()
        }
    }
}

/// Escapes the control characters of a text, other than line feeds and tabs.
pub fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            safe.extend(c.escape_default());
        } else {
            safe.push(c);
        }
    }
    safe
}

fn is_unsafe(c: char) -> bool {
    c.is_control() && c != '\n' && c != '\t'
}

fn columns(header: &[&str], rows: &[Vec<String>]) -> String {
    let header: Vec<String> = header.iter().map(|&title| title.to_owned()).collect();
    let all = || std::iter::once(&header).chain(rows);
    let width = |column: usize| {
        let cells = all().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();

    let line = |row: &Vec<String>| {
        // `format!` panics if it has to pad to more than 65,535 characters.
        let pad = |(cell, width): (&String, usize)| {
            cell.clone() + &" ".repeat(width - cell.chars().count())
        };
        let line: Vec<String> = row.iter().zip(widths.iter().copied()).map(pad).collect();
        line.join("  ").trim_end().to_owned() + "\n"
    };
    all().map(line).collect()
}

/// Formats a size for people, for example as `1.5 MiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut amount = bytes as f64;
    let mut unit = 0;
    while amount >= 1024.0 && unit + 1 < UNITS.len() {
        amount /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{amount:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [vec!["a".to_owned(), "1".to_owned()], vec!["long".to_owned(), "2".to_owned()]];
        assert_eq!(columns(&["id", "n"], &rows), "id    n\na     1\nlong  2\n");
        let long = "x".repeat(70_000);
        assert!(columns(&["value"], &[vec![long.clone()]]) == format!("value\n{long}\n"));
    }

    #[test]
    fn a_terminal_gets_no_control_characters() {
        let shown = |text: &[u8]| String::from_utf8(for_terminal(text)).unwrap();
        assert_eq!(shown("plain ä\n".as_bytes()), "plain ä\n");
        assert_eq!(shown(b"\x1b[2Jcleared\n"), "\\u{1b}[2Jcleared\n");
        assert_eq!(shown(b"a\xff\n").lines().next(), Some("a\\xff"));
        assert_eq!(shown(b"a\xff\n\n").lines().next(), Some("a\\xff\\n"));

        let binary = shown(&[&[0xff; 4999][..], b"\n"].concat());
        assert!(
            binary.len() < 2000 && binary.contains("(4999 bytes that are not text"),
            "{binary}"
        );
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(3 << 19), "1.5 MiB");
    }
}
