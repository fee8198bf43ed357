//! `cached history`: lists the writes that a data directory still has.

use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Parser;

use super::past::{self, parse_time, show_change, show_place, show_time};
use crate::protocol::calls::declaration_of;
use crate::replica::storage::history::changes::{changes_of, stored_name};
use crate::replica::storage::history::{Dated, explain};
use crate::request::glob::Pattern;
use crate::request::{Category, Key};

/// List the writes that a data directory still has.
///
/// It first says how far back the directory reaches. The node may run. Each line has the index and
/// the time of an entry, a command, its database and its key. Values and passwords are never shown.
/// `cached rewind` goes back to before such a write. Where the writes of a pipeline share an entry,
/// the index is followed by their number, as in `8173.2`. A mark such as `(write 3 of 5)` shows
/// writes that a rewind leaves out together, such as those of a transaction.
#[derive(Debug, Parser)]
pub struct ListHistory {
    /// The data directory of a node, or a copy of it.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,

    /// Lists only entries from this time on: 2026-12-29T14:05:00Z, or an age such as 10m.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,

    /// Lists only entries before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,

    /// Lists only this command, such as flushall or del. Can be given several times.
    ///
    /// The log stores some commands as others, so `unlink` finds each `del`, evictions included.
    /// `script` finds everything that scripts have written, and `function`, `acl`, `config` and `shards`
    /// find such changes.
    #[arg(long, value_name = "NAME", value_parser = parse_command)]
    command: Vec<String>,

    /// Lists only writes that name this key, or one that matches this pattern, and flushes.
    #[arg(long, value_name = "PATTERN")]
    key: Option<std::ffi::OsString>,
}

/// A misspelt name would give an empty list, which looks as if the command had never run.
fn parse_command(text: &str) -> Result<String, String> {
    let typed = text.to_ascii_lowercase();
    if let Some(stored) = stored_name(&typed) {
        return Ok(stored.to_owned());
    }

    let args = Vec::from_iter(typed.split([' ', '|']).map(|arg| Bytes::from(arg.to_owned())));
    match declaration_of(&args) {
        Some(command) if command.is_in(Category::Read) => {
            Err("the log has no reads: name a command that writes".to_owned())
        }
        Some(command) => Ok(command.name.to_owned()),
        None => Err("there is no such command".to_owned()),
    }
}

impl ListHistory {
    /// Prints the list. Returns an empty text, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let (_, history) = past::open(&self.data_dir)?;
        eprintln!("{}", past::describe(&history.reaches()));

        let mut output = BufWriter::new(io::stdout().lock());
        let stopped = history.walk(|entry| match self.print(&entry, &mut output) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        });
        let failure = match stopped.map_err(|error| explain(&error))? {
            Some(error) => Some(error),
            None => output.flush().err(),
        };

        match failure {
            // The reader of a pipe has seen enough.
            Some(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(format!("cannot write to standard output: {error}"))
            }
            _ => Ok(String::new()),
        }
    }

    fn print(&self, entry: &Dated, output: &mut impl Write) -> io::Result<()> {
        let is_in_time = self.since.is_none_or(|since| since <= entry.wall_ms)
            && self.until.is_none_or(|until| entry.wall_ms < until);
        let Some(action) = entry.action.as_ref().filter(|_| is_in_time) else { return Ok(()) };

        let changes = changes_of(action);
        for (number, change) in (1..).zip(&changes) {
            if !self.command.is_empty() && !self.command.iter().any(|name| change.is_called(name)) {
                continue;
            }
            let key = change.keys.iter().find(|key| self.wants(key));
            if self.key.is_some() && key.is_none() && !change.clears {
                continue;
            }

            let time = show_time(entry.wall_ms);
            let place = show_place(entry.index, if entry.is_bundle { number } else { 1 });
            write!(output, "{place}  {time}  {}", show_change(change, key))?;
            // The filters may hide the other writes, which a rewind to before this one leaves out too.
            if changes.len() > 1 && !entry.is_bundle {
                write!(output, "  (write {number} of {})", changes.len())?;
            }
            if !entry.is_committed {
                write!(output, "  (uncommitted)")?;
            }
            writeln!(output)?;
        }
        Ok(())
    }

    fn wants(&self, key: &Key) -> bool {
        let Some(pattern) = &self.key else { return true };
        let pattern = pattern.as_encoded_bytes();
        key.name == pattern || Pattern::new(pattern).matches(&key.name)
    }
}
