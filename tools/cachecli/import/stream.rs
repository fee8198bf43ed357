//! Turns the replication stream of a source into the commands of steps. A step is one transaction
//! in the cluster, which also stores the position that the import has reached.

use std::io;
use std::time::{Duration, Instant};

use raftcache::request::call::rdb::downgraded;

use super::link::{Link, Reply};
use super::position::{Place, Position, Progress};
use super::translate::{as_executed, restorable};
use super::writer::Writer;
use super::{ended, field_expiry};
use crate::commands::Failure;

/// No node takes a transaction of this size.
const MAX_BYTES: u64 = 64 << 20;

/// A command of the source that has changed a key or a function.
pub struct Write {
    /// Its name, in capitals.
    pub command: String,
    /// The offset at which it, or its transaction, begins in the stream.
    pub offset: u64,
}

/// The stream of a source, as far as it was read.
pub struct Stream {
    pub link: Link,
    pub place: Place,
    /// The last write, until it is taken. Pings, messages and the deletions of expired keys don't
    /// count.
    pub last_write: Option<Write>,
    /// The offset from which a deletion is checked for being an expiry, which takes a further
    /// command. Without one, each deletion counts as a write.
    pub probes_from: Option<u64>,
}

impl Stream {
    pub fn new(link: Link, place: Place) -> Self {
        Self { link, place, last_write: None, probes_from: None }
    }

    /// Sends the commands that were read, together with the place after them.
    pub fn store(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        writer.next.progress = Progress::Following(self.place.clone());
        writer.step()
    }

    /// Fills a step with the commands that have arrived, or that begin within `wait`. It may send
    /// steps on the way, and then returns after about that time. It takes each transaction whole or
    /// not at all. The inner error is a failure of the link to the source.
    pub fn read(
        &mut self,
        writer: &mut Writer,
        mut wait: Duration,
    ) -> Result<io::Result<()>, Failure> {
        let end = Instant::now() + wait;
        while !writer.target.is_full() {
            let start = self.link.offset;
            let commands = match next_commands(&mut self.link, wait) {
                Ok(commands) if commands.is_empty() => break,
                Ok(_) if self.link.offset - start > MAX_BYTES => {
                    return Err(ended("a transaction of the source is too large"));
                }
                Ok(commands) => commands,
                Err(error) => return Ok(Err(error)),
            };
            // Only the first command is waited for.
            wait = Duration::ZERO;

            self.add_transaction(writer, commands)?;
            self.place.offset += self.link.offset - start;
            self.allow_split(writer, self.place.clone());
            if Instant::now() >= end {
                break;
            }
        }
        Ok(Ok(()))
    }

    /// Allows the step to be split behind the commands so far, which end at this place.
    fn allow_split(&self, writer: &mut Writer, place: Place) {
        let position = Position { progress: Progress::Following(place), ..writer.next };
        writer.target.allow_split(position.to_string());
    }

    /// Adds a transaction or a single command to the step, or begins the next step with it.
    fn add_transaction(
        &mut self,
        writer: &mut Writer,
        mut commands: Vec<Reply>,
    ) -> Result<(), Failure> {
        // Functions can't be loaded in a step. And if the translation looks up the expiry times of
        // fields in the cluster, that has to have the earlier writes.
        let needs_earlier_ones = |command: &Reply| {
            is(command, "function") || field_expiry::needs_lookup(&command.strings())
        };
        if commands.iter().any(needs_earlier_ones) {
            // This sends the step so far, without the new commands.
            self.store(writer)?;
        }

        let Writer { selection, target, .. } = &mut *writer;
        let ask = &mut |db: u64, args: &[&[u8]]| match selection.selects_db(db) {
            true => target.ask(selection.db_here(db), args).map(Some),
            false => Ok(None),
        };
        field_expiry::translate(&mut commands, self.place.db, ask)?;
        for command in &commands {
            self.apply(writer, command.strings())?;
        }
        Ok(())
    }

    fn apply(&mut self, writer: &mut Writer, args: Vec<&[u8]>) -> Result<(), Failure> {
        let name = args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match (&name[..], &args[..]) {
            (b"multi" | b"exec" | b"ping" | b"replconf" | b"script", _) => Ok(()),
            (b"select", [_, db]) => {
                self.place.db =
                    number(db).ok_or_else(|| ended("the source selects no database"))?;
                Ok(())
            }
            (b"eval" | b"evalsha", _) => Err(ended(
                "the source replicates whole scripts instead of their effects, as before Redis 5",
            )),
            (b"function", _) => {
                self.set_last_write(b"function");
                change_functions(writer, &args)
            }
            (b"publish" | b"spublish", _) => {
                writer.counts.commands += 1;
                writer.target.push(0, &args);
                Ok(())
            }
            _ => self.change_keys(writer, &name, args),
        }
    }

    fn set_last_write(&mut self, name: &[u8]) {
        let command = name.to_ascii_uppercase().escape_ascii().to_string();
        self.last_write = Some(Write { command, offset: self.place.offset });
    }

    /// Adds a write of the source to the step, unless its database isn't imported. `name` is the
    /// command's name in lower case.
    fn change_keys(
        &mut self,
        writer: &mut Writer,
        name: &[u8],
        args: Vec<&[u8]>,
    ) -> Result<(), Failure> {
        let args = match writer.selection.source_db {
            Some(chosen) => within_database(chosen, self.place.db, name, args)?,
            None => Some(args),
        };
        let Some(args) = args else {
            if writer.selection.is_source_db_guessed {
                return Err(ended(
                    "the source now has keys in a second database: name the one for --db with \
                     --source-db",
                ));
            }
            return Ok(());
        };

        let db = writer.selection.db_here(writer.selection.source_db.unwrap_or(self.place.db));

        // The import ends only once clients have stopped writing to the source, but an expiry is
        // replicated as a deletion too. So the cluster is asked for the TTL just before it deletes:
        // if its copy wasn't about to expire, a client has made the deletion.
        let probes_deletions = self.probes_from.is_some_and(|from| self.place.offset >= from);
        match (name, &args[..]) {
            (b"del" | b"unlink", [_, key]) if probes_deletions => {
                writer.target.push_probe(db, &[b"PTTL", key]);
            }
            (b"hdel", [_, key, fields @ ..]) if probes_deletions => {
                let count = fields.len().to_string();
                writer.target.push_probe(
                    db,
                    &[&[b"HPTTL", *key, b"FIELDS", count.as_bytes()], fields].concat(),
                );
            }
            _ => self.set_last_write(name),
        }

        writer.counts.commands += 1;
        match (name, &args[..]) {
            (b"xadd" | b"xtrim", _) => {
                if let Some(args) = as_executed(args) {
                    writer.target.push(db, &args);
                }
            }
            // No import has the ids of producers.
            (b"xidmprecord", _) => {}
            (b"restore", [_, key, _, payload, options @ ..]) => {
                let payload = restorable(self.place.db, key, payload).map_err(ended)?;
                writer.target.push(db, &[&args[..3], &[&payload], options].concat());
            }
            _ => writer.target.push(db, &args),
        }
        Ok(())
    }
}

fn number(arg: &[u8]) -> Option<u64> {
    str::from_utf8(arg).ok()?.parse().ok()
}

/// Returns the command that has the same effect on `chosen`, the only imported database, or `None` if
/// it has none there. `db` is that of the stream's last SELECT. It fails if the command carries data
/// between `chosen` and another database.
fn within_database<'a>(
    chosen: u64,
    db: u64,
    name: &[u8],
    mut args: Vec<&'a [u8]>,
) -> Result<Option<Vec<&'a [u8]>>, Failure> {
    let (from, to) = match (name, &args[..]) {
        (b"flushall", _) => return Ok(Some(vec![b"FLUSHDB"])),
        (b"swapdb", [_, one, other]) => (number(one), number(other)),
        (b"move", [_, _, other]) => (Some(db), number(other)),
        (b"copy", _) => {
            // The options follow `COPY source destination`.
            match (3..args.len() - 1).find(|&at| args[at].eq_ignore_ascii_case(b"db")) {
                Some(at) => {
                    // The database may have another number here, so the option is removed.
                    let destination = number(args[at + 1]);
                    args.drain(at..at + 2);
                    (Some(db), destination)
                }
                None => (Some(db), Some(db)),
            }
        }
        _ => (Some(db), Some(db)),
    };

    match (from == Some(chosen), to == Some(chosen)) {
        (true, true) if name != b"swapdb" => Ok(Some(args)),
        // The database is swapped with itself, or isn't involved.
        (true, true) | (false, false) => Ok(None),
        _ => Err(ended(format!(
            "the source has run {} between database {chosen} and another, which isn't followed",
            name.to_ascii_uppercase().escape_ascii()
        ))),
    }
}

/// Repeats a change of the functions, in a form that does no harm if it is sent twice.
fn change_functions(writer: &mut Writer, args: &[&[u8]]) -> Result<(), Failure> {
    let keyword = |i| args.get(i).map(|arg: &&[u8]| arg.to_ascii_lowercase()).unwrap_or_default();
    let accepted;
    let repeatable: &[&[u8]] = match args {
        [_, _, .., text] if keyword(1) == b"load" => &[b"FUNCTION", b"LOAD", b"REPLACE", text],
        [_, _, payload, ..] if keyword(1) == b"restore" => {
            let policy: &[u8] = if keyword(3) == b"flush" { b"FLUSH" } else { b"REPLACE" };
            accepted = downgraded(payload).map_err(ended)?;
            &[b"FUNCTION", b"RESTORE", &accepted, policy]
        }
        _ => args,
    };

    writer.counts.commands += 1;
    match writer.change_libraries(repeatable)? {
        Reply::Error(text) if text != "ERR Library not found" => Err(ended(text)),
        _ => Ok(()),
    }
}

fn is(command: &Reply, name: &str) -> bool {
    command.elements().first().is_some_and(|first| first.text().eq_ignore_ascii_case(name))
}

/// Returns the next command or transaction, which is empty if none begins within `wait`.
fn next_commands(link: &mut Link, wait: Duration) -> io::Result<Vec<Reply>> {
    let start = link.offset;
    if !link.has_input(wait)? {
        return Ok(Vec::new());
    }

    let mut commands = vec![link.receive()?];
    while let Some((first, last)) = commands.first().zip(commands.last())
        && is(first, "multi")
        && !is(last, "exec")
        && link.offset - start <= MAX_BYTES
    {
        commands.push(link.receive()?);
    }
    Ok(commands)
}
