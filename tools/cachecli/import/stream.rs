//! Turns the replication stream of a source into the commands of steps.

use std::io;
use std::time::Duration;

use super::link::{Link, Reply};
use super::position::{Place, Progress};
use super::writer::Writer;
use crate::commands::Failure;

/// No node takes a transaction of this size.
const MAX_BYTES: u64 = 64 << 20;

const ANEW: &str = "To begin anew, run `cachecli import --finish` and `cachecli flushall`";

/// The error for an import that can't go on.
pub fn ended(reason: impl std::fmt::Display) -> Failure {
    Failure::Condition(format!("{reason}. {ANEW}"))
}

/// The stream of a source, as far as it was read.
pub struct Stream {
    pub link: Link,
    pub place: Place,
    /// The name of the last command that has changed a key, until it is taken. Pings, messages and
    /// the deletions of expired keys don't count.
    pub last_write: Option<String>,
    /// Whether a deletion is checked for being an expiry, which takes a further command.
    pub probes_deletions: bool,
}

impl Stream {
    pub fn new(link: Link, place: Place) -> Self {
        Self { link, place, last_write: None, probes_deletions: false }
    }

    /// Sends the commands that were read, together with the place after them.
    pub fn store(&self, writer: &mut Writer) -> Result<(), Failure> {
        writer.next.progress = Progress::Following(self.place.clone());
        writer.step()
    }

    /// Fills a step with the commands that have arrived, or that begin within `wait`. It takes each
    /// transaction whole or not at all. The inner error is that of the link.
    pub fn read(
        &mut self,
        writer: &mut Writer,
        mut wait: Duration,
    ) -> Result<io::Result<()>, Failure> {
        while !writer.target.is_full() {
            let start = self.link.offset;
            let commands = match next_commands(&mut self.link, std::mem::take(&mut wait)) {
                Ok(commands) if commands.is_empty() => break,
                Ok(_) if self.link.offset - start > MAX_BYTES => {
                    return Err(ended("a transaction of the source is too large"));
                }
                Ok(commands) => commands,
                Err(error) => return Ok(Err(error)),
            };
            // Functions can't be loaded in a step, so the commands before them are stored first.
            if commands.iter().any(|it| is(it, "function")) {
                self.store(writer)?;
            }
            commands.iter().try_for_each(|command| self.apply(writer, command.words()))?;
            self.place.offset += self.link.offset - start;
        }
        Ok(Ok(()))
    }

    fn apply(&mut self, writer: &mut Writer, words: Vec<&[u8]>) -> Result<(), Failure> {
        let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match (&name[..], &words[..]) {
            (b"multi" | b"exec" | b"ping" | b"replconf" | b"script", _) => Ok(()),
            (b"select", [_, db]) => {
                self.place.db =
                    number(db).ok_or_else(|| ended("the source selects no database"))?;
                Ok(())
            }
            (b"eval" | b"evalsha", _) => {
                Err(ended("the source replicates scripts as texts, as before Redis 5"))
            }
            (b"function", _) => {
                self.last_write = Some("FUNCTION".to_owned());
                change_functions(writer, &words)
            }
            (b"publish" | b"spublish", _) => {
                writer.counts.commands += 1;
                writer.target.push(0, &words, 0);
                Ok(())
            }
            _ => self.change_keys(writer, &name, words),
        }
    }

    fn change_keys(
        &mut self,
        writer: &mut Writer,
        name: &[u8],
        words: Vec<&[u8]>,
    ) -> Result<(), Failure> {
        let words = match writer.selection.source_db {
            Some(chosen) => within_database(chosen, self.place.db, name, words)?,
            None => Some(words),
        };
        let Some(words) = words else {
            if writer.selection.is_source_db_guessed {
                return Err(ended(
                    "the source now has keys in a second database: name the one for --db with \
                     --source-db",
                ));
            }
            return Ok(());
        };
        let db = writer.selection.db_here(writer.selection.source_db.unwrap_or(self.place.db));
        match (name, &words[..]) {
            (b"del" | b"unlink", [_, key]) if self.probes_deletions => {
                writer.target.push_probe(db, &[b"PTTL", key]);
            }
            (b"hdel", [_, key, fields @ ..]) if self.probes_deletions => {
                let count = fields.len().to_string();
                writer.target.push_probe(
                    db,
                    &[&[b"HPTTL", *key, b"FIELDS", count.as_bytes()], fields].concat(),
                );
            }
            _ => self.last_write = Some(name.to_ascii_uppercase().escape_ascii().to_string()),
        }
        writer.counts.commands += 1;
        let trims = matches!(name, b"xadd" | b"xtrim");
        writer.target.push(db, &if trims { exact_trim(words) } else { words }, 0);
        Ok(())
    }
}

fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Returns the command that has the same effect on the only chosen database, or `None` if it has none
/// there. `db` is the selected one.
fn within_database<'a>(
    chosen: u64,
    db: u64,
    name: &[u8],
    mut words: Vec<&'a [u8]>,
) -> Result<Option<Vec<&'a [u8]>>, Failure> {
    let (from, to) = match (name, &words[..]) {
        (b"flushall", _) => return Ok(Some(vec![b"FLUSHDB"])),
        (b"swapdb", [_, one, other]) => (number(one), number(other)),
        (b"move", [_, _, other]) => (Some(db), number(other)),
        (b"copy", _) => {
            match (3..words.len() - 1).find(|&at| words[at].eq_ignore_ascii_case(b"db")) {
                Some(at) => (Some(db), words.drain(at..at + 2).next_back().and_then(number)),
                None => (Some(db), Some(db)),
            }
        }
        _ => (Some(db), Some(db)),
    };
    match (from == Some(chosen), to == Some(chosen)) {
        (true, true) if name != b"swapdb" => Ok(Some(words)),
        (true, true) | (false, false) => Ok(None),
        _ => Err(ended(format!(
            "the source has run {} between database {chosen} and another, which isn't followed",
            name.to_ascii_uppercase().escape_ascii()
        ))),
    }
}

/// Repeats a change of the functions, in a form that does no harm if it is sent twice.
fn change_functions(writer: &mut Writer, words: &[&[u8]]) -> Result<(), Failure> {
    let keyword = |i| words.get(i).map(|it: &&[u8]| it.to_ascii_lowercase()).unwrap_or_default();
    let repeatable: &[&[u8]] = match words {
        [_, _, .., text] if keyword(1) == b"load" => &[b"FUNCTION", b"LOAD", b"REPLACE", text],
        [_, _, payload, ..] if keyword(1) == b"restore" => {
            let policy: &[u8] = if keyword(3) == b"flush" { b"FLUSH" } else { b"REPLACE" };
            &[b"FUNCTION", b"RESTORE", payload, policy]
        }
        _ => words,
    };
    writer.counts.commands += 1;
    match writer.change_libraries(repeatable)? {
        Reply::Error(text) if text != "ERR Library not found" => Err(ended(text)),
        _ => Ok(()),
    }
}

/// Removes the options without effect from XADD or XTRIM. Redis replicates `~` as `=`, but leaves a
/// LIMIT behind it, which it accepts only from a master.
fn exact_trim(mut words: Vec<&[u8]>) -> Vec<&[u8]> {
    let mut at = 2;
    while let Some(word) = words.get(at) {
        match &word.to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" if words.get(at + 1).is_some_and(|it| it == b"=") => at += 3,
            b"maxlen" | b"minid" => at += 2,
            b"nomkstream" => at += 1,
            b"keepref" => _ = words.remove(at),
            b"limit" if at + 1 < words.len() => drop(words.drain(at..at + 2)),
            _ => break,
        }
    }
    words
}

fn is(command: &Reply, name: &str) -> bool {
    command.elements().first().is_some_and(|it| it.text().eq_ignore_ascii_case(name))
}

/// Returns the next command or transaction, which is empty if none begins within `wait`.
fn next_commands(link: &mut Link, wait: Duration) -> io::Result<Vec<Reply>> {
    let start = link.offset;
    let mut commands = Vec::from_iter(link.has_input(wait)?.then(|| link.receive()).transpose()?);
    while let Some((first, last)) = commands.first().zip(commands.last())
        && is(first, "multi")
        && !is(last, "exec")
        && link.offset - start <= MAX_BYTES
    {
        commands.push(link.receive()?);
    }
    Ok(commands)
}
