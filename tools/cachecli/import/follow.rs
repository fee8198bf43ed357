//! Follows a source as its replica, until the user ends the import with Ctrl-C.

use std::io;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

use super::link::{Link, Reply, line};
use super::source::{Server, read_copy};
use super::{Job, PATIENCE, PAUSE};
use crate::commands::Failure;

/// The time between two looks at the lag.
const TICK: Duration = Duration::from_millis(250);

/// The time between two lines about the lag, if there is no terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// If the source doesn't tell its offset, its stream counts as ended after this much silence.
const SILENCE: Duration = Duration::from_secs(5);

/// No node takes a transaction of this size.
const MAX_BYTES: u64 = 64 << 20;

const ANEW: &str = "To begin anew, run `cachecli import --finish` and `cachecli flushall`";

/// A place in the replication stream of the source.
#[derive(Clone)]
pub struct Place {
    /// The source's name for its history.
    id: String,
    offset: u64,
    /// The database that is selected there.
    db: u64,
}

impl Place {
    /// Reads the end of a position. The first copy has no place.
    pub fn of(position: &str) -> Option<Self> {
        let [id, offset, db] = position.split(' ').skip(3).collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self { id: id.to_owned(), offset: offset.parse().ok()?, db: db.parse().ok()? })
    }
}

fn ended(reason: impl std::fmt::Display) -> Failure {
    Failure::Condition(format!("{reason}. {ANEW}"))
}

impl Job<'_> {
    /// Copies the data, unless an earlier run has got to `place`, and then applies the stream.
    pub fn follow(&mut self, source: &Server, place: Option<Place>) -> Result<(), Failure> {
        let (mut link, mut place) = match place {
            Some(mut place) => (self.resume(source, &mut place)?, place),
            None => self.first_copy(source)?,
        };
        self.store(&place)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime with one thread can always be built");
        let _context = runtime.enter();
        let mut interrupt = signal(SignalKind::interrupt()).expect("SIGINT can be handled");
        let (mut info, mut goal, mut is_ending, mut has_caught_up) = (None, None, false, false);
        let [mut heard_at, mut written_at, mut reported_at, mut tick_at] = [Instant::now(); 4];
        loop {
            let (before, commands) = (place.offset, self.counts.commands);
            let read = self.read_stream(&mut link, &mut place)?;
            let is_idle = place.offset == before;
            if !is_idle {
                self.store(&place)?;
                heard_at = Instant::now();
                written_at = if self.counts.commands > commands { heard_at } else { written_at };
            }
            // WAIT at the source counts this replica, so it confirms only what the cluster has.
            let offset = place.offset.to_string();
            let sent = read.and_then(|()| link.send(&[b"REPLCONF", b"ACK", offset.as_bytes()]));
            if sent.is_err() || heard_at.elapsed() > PATIENCE {
                (link, heard_at) = (self.resume(source, &mut place)?, Instant::now());
                continue;
            }
            if goal.is_some_and(|goal| place.offset >= goal) {
                return Ok(());
            } else if is_ending && goal.is_none() && written_at.elapsed() > SILENCE {
                eprintln!(
                    "cachecli: the source is silent, but without INFO its end is unconfirmed"
                );
                return Ok(());
            } else if Instant::now() < tick_at {
                continue;
            }
            tick_at = Instant::now() + TICK;
            let pressed = tokio::time::timeout(Duration::from_millis(1), interrupt.recv());
            if runtime.block_on(pressed).is_ok() {
                (is_ending, written_at) = (true, Instant::now());
            }
            let end = end_of_stream(source, &mut info);
            goal = goal.or(end.filter(|_| is_ending));
            let lag = end.map(|end| end.saturating_sub(place.offset));
            let shown = lag.map_or("unknown".to_owned(), |bytes| format!("{bytes} bytes"));
            self.progress.set_message(format!("following, lag {shown}"));
            if self.progress.is_hidden() && reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                eprintln!("cachecli: following, lag {shown}");
            }
            // A busy source is always a little ahead, but then its stream has no backlog.
            if !has_caught_up && (lag.is_some_and(|it| it < 64 << 10) || is_idle && end.is_none()) {
                has_caught_up = true;
                self.progress.suspend(|| {
                    eprintln!(
                        "cachecli: caught up, lag {shown}. Clients can be switched over: stop the \
                         writers of the source, press Ctrl-C, and wait for the line of counts"
                    );
                });
            }
        }
    }

    fn first_copy(&mut self, source: &Server) -> Result<(Link, Place), Failure> {
        let mut start = None;
        self.convert(|converter, progress| {
            let mut link = source.connect_as_replica()?;
            let reply = link.ask(&[b"PSYNC", b"?", b"-1"])?.ok()?;
            let place = Place::of(&format!("- - {} 0", reply.text()));
            let place = place.ok_or_else(|| io::Error::other("its reply to PSYNC is invalid"))?;
            let header = line(&mut link)?;
            read_copy(&mut link, &header, converter, progress)?;
            start = Some((link, place));
            Ok(())
        })?;
        let (link, place) = start.expect("the copy has succeeded");
        if self.counts.lost > 0 {
            return Err(ended("the source has data that can't be imported, so it isn't followed"));
        }
        Ok((link, Place { db: self.stream_db, ..place }))
    }

    /// Connects again, and asks for the stream after a place.
    fn resume(&mut self, source: &Server, place: &mut Place) -> Result<Link, Failure> {
        let (start, next) = (Instant::now(), place.offset.saturating_add(1).to_string());
        loop {
            let attempt = source.connect_as_replica().and_then(|mut link| {
                Ok((link.ask(&[b"PSYNC", place.id.as_bytes(), next.as_bytes()])?.ok()?, link))
            });
            match attempt {
                Ok((reply, link)) if reply.text().starts_with("CONTINUE") => {
                    // A source that was promoted has a new name for its history.
                    reply.text().strip_prefix("CONTINUE ").inspect(|id| place.id = (*id).into());
                    return Ok(link);
                }
                Ok(_) => {
                    return Err(ended(
                        "the source no longer has the writes that were missed: raise its \
                         repl-backlog-size and client-output-buffer-limit",
                    ));
                }
                Err(error) if start.elapsed() > PATIENCE => return Err(self.failed(error)),
                Err(_) => std::thread::sleep(PAUSE),
            }
        }
    }

    /// Stores the commands that were read, together with the place after them.
    fn store(&mut self, Place { id, offset, db }: &Place) -> Result<(), Failure> {
        self.step(&format!(" {id} {offset} {db}"))?;
        self.target.settle()?;
        if std::mem::take(&mut self.target.may_have_failed) && self.target.state()?.1 > 0 {
            return Err(ended("a command of the source has failed here, so the data differs"));
        }
        Ok(())
    }

    /// Takes the commands that have arrived, each transaction whole or not at all. The inner error
    /// is that of the link.
    fn read_stream(
        &mut self,
        link: &mut Link,
        place: &mut Place,
    ) -> Result<io::Result<()>, Failure> {
        let mut wait = TICK;
        while !self.target.is_full() {
            let start = link.offset;
            let commands = match next_commands(link, std::mem::take(&mut wait)) {
                Ok(commands) if commands.is_empty() => break,
                Ok(_) if link.offset - start > MAX_BYTES => {
                    return Err(ended("a transaction of the source is too large"));
                }
                Ok(commands) => commands,
                Err(error) => return Ok(Err(error)),
            };
            // Functions can't be loaded in a step, so the commands before them are stored first.
            if commands.iter().any(|it| is(it, "function")) {
                self.store(place)?;
            }
            commands.iter().try_for_each(|command| self.apply(command, place))?;
            place.offset += link.offset - start;
        }
        Ok(Ok(()))
    }

    fn apply(&mut self, command: &Reply, place: &mut Place) -> Result<(), Failure> {
        let words = command.words();
        let keyword =
            |i| words.get(i).map(|it: &&[u8]| it.to_ascii_lowercase()).unwrap_or_default();
        let is_function = is(command, "function");
        let repeatable: &[&[u8]] = match (&keyword(0)[..], &words[..]) {
            (b"multi" | b"exec" | b"ping" | b"replconf" | b"script", _) => return Ok(()),
            (b"select", [_, _]) => {
                place.db = command.elements()[1].text().parse().map_err(ended)?;
                return Ok(());
            }
            (b"eval" | b"evalsha", _) => {
                return Err(ended("the source replicates scripts as texts, as before Redis 5"));
            }
            (_, [_, _, .., text]) if is_function && keyword(1) == b"load" => {
                &[b"FUNCTION", b"LOAD", b"REPLACE", text]
            }
            (_, [_, _, payload, ..]) if is_function && keyword(1) == b"restore" => {
                let policy: &[u8] = if keyword(3) == b"flush" { b"FLUSH" } else { b"REPLACE" };
                &[b"FUNCTION", b"RESTORE", payload, policy]
            }
            _ if is_function => &words,
            (name, _) => {
                let trims = matches!(name, b"xadd" | b"xtrim");
                self.counts.commands += 1;
                self.target.push(place.db, &if trims { exact_trim(words) } else { words }, 0);
                return Ok(());
            }
        };
        self.counts.commands += 1;
        match self.target.ask(0, repeatable)? {
            Reply::Error(text) if text != "ERR Library not found" => Err(ended(text)),
            _ => Ok(()),
        }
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

/// Asks the source for the offset of its latest write. Its user may lack the right to that.
fn end_of_stream(source: &Server, link: &mut Option<Link>) -> Option<u64> {
    let mut open = link.take().or_else(|| source.connect().ok())?;
    let info = open.ask(&[b"INFO", b"replication"]).ok()?;
    *link = Some(open);
    info.text().lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse().ok())
}
