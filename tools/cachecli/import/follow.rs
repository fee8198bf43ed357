//! Follows a source as its replica, until the user ends the import with Ctrl-C.
//!
//! The import is a success only if the cluster then has exactly the data of the source. So it ends
//! only once the source's keys have been left alone for a while, and it watches for writes of other
//! clients to the cluster.

use std::io;
use std::time::{Duration, Instant};

use raftcache::request::call::rdb::Record;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::examine::warn;
use super::link::{Link, Reply};
use super::position::{Place, Position, Progress};
use super::server::{Info, SHORT_PATIENCE, Server};
use super::source::Source;
use super::stream::{Stream, ended};
use super::writer::Writer;
use super::{Import, PATIENCE, PAUSE, copy, explain_stop};
use crate::commands::Failure;

/// The time between two looks at the lag.
const TICK: Duration = Duration::from_millis(250);

/// The time between two lines about the lag, if there is no terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// After Ctrl-C, the source's keys have to be left alone for this long.
const QUIET: Duration = Duration::from_secs(2);

/// If the source doesn't tell its offset, its stream counts as ended after this much silence.
const SILENCE: Duration = Duration::from_secs(5);

/// A busy source is always a little ahead, so a lag below this counts as none.
const SMALL_LAG_BYTES: u64 = 64 << 10;

/// The presses of Ctrl-C, which no longer end the process.
struct Interrupts {
    signal: Signal,
    runtime: Runtime,
}

impl Interrupts {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime with one thread can always be built");
        let signal = runtime.block_on(async { signal(SignalKind::interrupt()) });
        Self { signal: signal.expect("SIGINT can be handled"), runtime }
    }

    /// Whether Ctrl-C was pressed since the last call.
    fn take(&mut self) -> bool {
        let wait = Duration::from_millis(1);
        self.runtime
            .block_on(async { tokio::time::timeout(wait, self.signal.recv()).await.is_ok() })
    }
}

/// Watches for failed commands, and for the writes of other clients. The cluster counts both alike.
struct Watch {
    /// The writes of other clients that were found so far.
    foreign_writes: u64,
    looked_at: Instant,
}

impl Watch {
    /// Fails if a command of the source has failed. Reports the first write of another client.
    fn look(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let failures = writer.target.state()?.failures;
        let (has_risen, target) = (failures > self.foreign_writes, &mut writer.target);
        if target.has_failed {
            return Err(ended("a command of the source has failed here, so the data differs"));
        }
        if std::mem::take(&mut target.has_lost_reply) && has_risen {
            return Err(ended(
                "a command of the source has failed here, or another client has written, so the \
                 data differs",
            ));
        }
        if has_risen && self.foreign_writes == 0 {
            writer.progress.suspend(|| {
                warn(
                    "another client has written to the cluster, so the data differs from the \
                     source, and this import won't end as a success; --read-only prevents that",
                );
            });
        }
        self.foreign_writes = failures;
        self.looked_at = Instant::now();
        Ok(())
    }
}

/// The time after Ctrl-C.
struct Ending {
    /// The source's offset at that moment, if it tells that.
    offset_then: Option<u64>,
    pressed_at: Instant,
    /// The moment of the last write of a key, or of Ctrl-C.
    quiet_since: Instant,
    /// The source's offset after it had been quiet for long enough.
    goal: Option<u64>,
    has_warned: bool,
}

/// What the source answers to INFO.
enum Answer {
    Info(Info),
    Refused,
    Silence,
}

pub struct Follower<'a, 'b> {
    plan: &'a Import,
    source: &'a Source<'a>,
    server: Server,
    writer: &'a mut Writer<'b>,
    watch: Watch,
    /// The connection for INFO.
    asking: Option<Link>,
    has_caught_up: bool,
    reported_at: Instant,
    ending: Option<Ending>,
}

impl<'a, 'b> Follower<'a, 'b> {
    pub fn new(
        plan: &'a Import,
        source: &'a Source,
        server: Server,
        writer: &'a mut Writer<'b>,
    ) -> Self {
        Self {
            plan,
            source,
            server,
            writer,
            watch: Watch { foreign_writes: 0, looked_at: Instant::now() },
            asking: None,
            has_caught_up: false,
            reported_at: Instant::now(),
            ending: None,
        }
    }

    /// Copies the data, unless an earlier run has got to `place`, and then applies the stream.
    pub fn run(mut self, place: Option<Place>) -> Result<(), Failure> {
        self.writer.check_libraries()?;
        let mut stream = match place {
            Some(place) => self.resume(place, None)?,
            None => self.first_copy()?,
        };
        stream.store(self.writer)?;
        let mut interrupts = Interrupts::new();
        let (mut heard_at, mut tick_at) = (Instant::now(), Instant::now());
        loop {
            let offset_before = stream.place.offset;
            let mut is_linked = self.advance(&mut stream)?.is_ok();
            let is_idle = stream.place.offset == offset_before;
            if !is_idle {
                heard_at = Instant::now();
            }
            let is_due = Instant::now() >= tick_at || self.writer.target.has_failed;
            if is_due && self.server.follow_failover() {
                is_linked = false;
            }
            if !is_linked || heard_at.elapsed() > PATIENCE {
                stream = self.reconnect(stream, &mut interrupts)?;
                heard_at = Instant::now();
            } else if is_due {
                self.watch.look(self.writer)?;
                let answer = self.ask_source();
                self.show_lag(&stream, &answer, is_idle);
                if self.has_ended(&mut stream, &answer, interrupts.take())? {
                    return Ok(());
                }
                tick_at = Instant::now() + TICK;
            }
        }
    }

    /// Sends the next step. It waits for the cluster only if the source has no more. The inner error
    /// is that of the link.
    fn advance(&mut self, stream: &mut Stream) -> Result<io::Result<()>, Failure> {
        let offset_before = stream.place.offset;
        let read = stream.read(self.writer, TICK)?;
        if stream.place.offset != offset_before {
            stream.store(self.writer)?;
        }
        let has_more = read.and_then(|()| stream.link.has_input(Duration::ZERO));
        if !matches!(has_more, Ok(true)) {
            self.writer.target.settle()?;
        }
        // WAIT at the source counts this replica, so it confirms only what the cluster has.
        let stored = Position::place_in(&self.writer.target.stored).map_or(0, |place| place.offset);
        Ok(has_more
            .and_then(|_| stream.link.send(&[b"REPLCONF", b"ACK", stored.to_string().as_bytes()])))
    }

    fn first_copy(&mut self) -> Result<Stream, Failure> {
        let Self { source, server, writer, watch, .. } = self;
        let (product, progress) = (writer.product(), writer.progress.clone());
        let take = &mut |record: Record| {
            writer.take(record)?;
            if watch.looked_at.elapsed() >= 4 * TICK { watch.look(writer) } else { Ok(()) }
        };
        let read =
            source.convert(product, |_| true, take, |it| copy::begin_stream(server, it, &progress));
        let (link, place) = read.map_err(|stop| explain_stop(stop, &source.name, writer))?;
        writer.flush()?;
        watch.look(writer)?;
        if writer.counts.lost > 0 {
            return Err(ended("the source has data that can't be imported, so it isn't followed"));
        }
        Ok(Stream::new(link, Place { db: writer.stream_db, ..place }))
    }

    fn reconnect(&mut self, old: Stream, interrupts: &mut Interrupts) -> Result<Stream, Failure> {
        drop(old.link);
        self.asking = None;
        self.watch.look(self.writer)?;
        self.writer.progress.suspend(|| {
            warn(format!(
                "the link to the source has ended; connecting again for up to {PATIENCE:?}"
            ));
        });
        let mut stream = self.resume(old.place, Some(interrupts))?;
        stream.store(self.writer)?;
        // Writes may have been missed, so the time of quiet begins anew.
        if let Some(ending) = &mut self.ending {
            ending.quiet_since = Instant::now();
            ending.goal = None;
            stream.probes_deletions = true;
        }
        Ok(stream)
    }

    /// Connects, and asks for the stream after a place.
    fn resume(
        &mut self,
        place: Place,
        mut interrupts: Option<&mut Interrupts>,
    ) -> Result<Stream, Failure> {
        let (start, next) = (Instant::now(), place.offset.saturating_add(1).to_string());
        loop {
            self.server.follow_failover();
            // A machine that is gone doesn't refuse a connection, and a sentinel may soon name another.
            let attempt = self.server.connect(SHORT_PATIENCE).and_then(|_| {
                let mut link = self.server.connect_as_replica()?;
                Ok((link.ask(&[b"PSYNC", place.id.as_bytes(), next.as_bytes()])?.ok()?, link))
            });
            match attempt {
                Ok((reply, link)) if reply.text().starts_with("CONTINUE") => {
                    // A source that was promoted has a new name for its history.
                    let id = reply.text().strip_prefix("CONTINUE ").map_or(place.id, str::to_owned);
                    return Ok(Stream::new(link, Place { id, ..place }));
                }
                Ok((reply, link)) => {
                    drop(link);
                    return self.after_lost_place(&place, &reply, interrupts.is_some());
                }
                Err(error)
                    if start.elapsed() > PATIENCE
                        || interrupts.as_mut().is_some_and(|it| it.take()) =>
                {
                    return Err(Failure::Damaged(format!(
                        "cannot follow {} any further: {error}. Its last writes may be missing, so the \
                         import is unfinished: run this command again, or accept the data as it is \
                         with `cachecli import --finish`",
                        self.server.address
                    )));
                }
                Err(_) => std::thread::sleep(PAUSE),
            }
        }
    }

    /// Handles a source that can't continue at a place. `was_running` says that this process has got
    /// that place from it.
    fn after_lost_place(
        &mut self,
        place: &Place,
        reply: &Reply,
        was_running: bool,
    ) -> Result<Stream, Failure> {
        let former_id = match self.ask_source() {
            Answer::Info(info) => info.text("master_replid2").to_owned(),
            Answer::Refused | Answer::Silence => String::new(),
        };
        let is_same = reply.text().split(' ').nth(1) == Some(&place.id);
        // A master that has only restarted may be empty, and the cluster then has the only copy.
        let is_successor = !is_same && former_id == place.id && self.server.has_sentinels();
        self.watch.look(self.writer)?;
        let has_only_copies = self.writer.has_format_4 && self.watch.foreign_writes == 0;
        // A failover can lose writes that the cluster has got. Like any replica, it then begins anew.
        if is_successor && was_running && has_only_copies {
            warn("the new master can't continue where the old one has ended, so it is copied anew");
            self.writer.next.progress = Progress::Copying;
            self.writer.target.push(0, &[b"FLUSHALL"], 0);
            self.writer.flush()?;
            self.writer.replaces = true;
            self.writer.counts.keys = 0;
            self.has_caught_up = false;
            return self.first_copy();
        }
        if is_same || former_id == place.id {
            return Err(ended(
                "the source no longer has the writes that were missed: raise its repl-backlog-size \
                 and client-output-buffer-limit",
            ));
        }
        Err(ended(
            "the import has followed another source than this one, or this one has restarted",
        ))
    }

    fn ask_source(&mut self) -> Answer {
        let link = self.asking.take().or_else(|| self.server.connect(SHORT_PATIENCE).ok());
        let Some(mut link) = link else { return Answer::Silence };
        let Ok(reply) = link.ask(&[b"INFO", b"replication"]) else { return Answer::Silence };
        self.asking = Some(link);
        match reply {
            // The server can't answer now, because a script runs.
            Reply::Error(text) if text.starts_with("BUSY") => Answer::Silence,
            _ => Info::of(&reply).map_or(Answer::Refused, Answer::Info),
        }
    }

    fn show_lag(&mut self, stream: &Stream, answer: &Answer, is_idle: bool) {
        let lag = answer.offset().map(|end| end.saturating_sub(stream.place.offset));
        let shown = lag.map_or("unknown".to_owned(), |bytes| format!("{bytes} bytes"));
        let progress = &self.writer.progress;
        progress.set_message(format!("following, lag {shown}"));
        if progress.is_hidden() && self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            eprintln!("cachecli: following, lag {shown}");
        }
        if !self.has_caught_up && lag.map_or(is_idle, |bytes| bytes < SMALL_LAG_BYTES) {
            self.has_caught_up = true;
            progress.suspend(|| {
                eprintln!(
                    "cachecli: caught up, lag {shown}. Clients can be switched over: stop the \
                     writers of the source, press Ctrl-C, and wait for the line of counts"
                );
            });
        }
    }

    /// Whether the user has asked for the end, and the cluster has all that a quiet source has.
    fn has_ended(
        &mut self,
        stream: &mut Stream,
        answer: &Answer,
        is_pressed: bool,
    ) -> Result<bool, Failure> {
        let has_deleted = std::mem::take(&mut self.writer.target.has_probed_living);
        let last_write = stream.last_write.take().or(has_deleted.then(|| "DEL".to_owned()));
        let Some(ending) = &mut self.ending else {
            stream.probes_deletions = is_pressed;
            let (now, offset_then) = (Instant::now(), answer.offset());
            let ending = Ending {
                offset_then,
                pressed_at: now,
                quiet_since: now,
                goal: None,
                has_warned: false,
            };
            self.ending = is_pressed.then_some(ending);
            return Ok(false);
        };
        if is_pressed && ending.has_warned {
            return Err(Failure::Condition(
                "the source is still written, so the import is unfinished: run this command again, \
                 or accept the data as it is with `cachecli import --finish`"
                    .to_owned(),
            ));
        }
        if let Some(command) = last_write {
            ending.quiet_since = Instant::now();
            ending.goal = None;
            let is_new = match ending.offset_then {
                Some(offset) => stream.place.offset > offset,
                None => ending.pressed_at.elapsed() > SILENCE,
            };
            if is_new && !std::mem::replace(&mut ending.has_warned, true) {
                self.writer.progress.suspend(|| {
                    warn(format!(
                        "a client still writes to the source ({command}): stop it, and the import \
                         ends by itself; another Ctrl-C gives up"
                    ));
                });
            }
        }
        let quiet = ending.quiet_since.elapsed();
        match (answer, answer.offset()) {
            (Answer::Info(info), Some(end)) if quiet >= QUIET => {
                let is_reached = stream.place.offset >= *ending.goal.get_or_insert(end);
                if is_reached && info.is_cut_off() {
                    self.plan
                        .doubt("the source is a replica that has lost the link to its master")?;
                }
                Ok(is_reached)
            }
            (Answer::Info(_) | Answer::Refused, None) if quiet >= SILENCE => {
                // Writes may have arrived while this tool was waiting for the cluster.
                if !matches!(stream.link.has_input(Duration::ZERO), Ok(false)) {
                    return Ok(false);
                }
                eprintln!(
                    "cachecli: the source is silent, but without INFO its end is unconfirmed"
                );
                Ok(true)
            }
            _ => Ok(false),
        }
    }
}

impl Answer {
    /// The offset of the source's latest write.
    fn offset(&self) -> Option<u64> {
        let Self::Info(info) = self else { return None };
        info.number("master_repl_offset")
    }
}
