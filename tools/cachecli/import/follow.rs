//! Follows a source as its replica, until the user ends the import with Ctrl-C.
//!
//! The import is a success only if the cluster then has exactly the data of the source. So it ends
//! only once the source's keys have been left alone for a while, and a new connection to its address
//! shows the same replication stream. It also watches for writes of other clients to the cluster.
//!
//! Pings, messages and expiry at the source don't delay the end. If the import can't use INFO, it
//! waits for a longer silence instead of checking the stream.

use std::io;
use std::time::{Duration, Instant};

use raftcache::os;
use raftcache::request::call::rdb::Record;
use tokio::runtime::Runtime;

use super::examine::{Examined, warn};
use super::link::Reply;
use super::observer::{Answer, Observer};
use super::position::{Place, Position, Progress};
use super::server::{Info, SHORT_PATIENCE, Server};
use super::source::Source;
use super::stream::{Stream, Write};
use super::writer::{KeyCounts, Writer};
use super::{Import, PATIENCE, PAUSE, copy, ended, explain_stop};
use crate::commands::Failure;

/// The time between two looks at the lag.
const TICK: Duration = Duration::from_millis(250);

/// The time between two lines about the lag, if there is no terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// After Ctrl-C, the source's keys have to be left alone for this long.
const QUIET: Duration = Duration::from_secs(2);

/// If the source doesn't tell its offset, its stream counts as ended after this much silence.
const SILENCE: Duration = Duration::from_secs(5);

/// A busy source is always a little ahead, so a lag below this counts as none. It is a time, because
/// a few kilobytes of costly commands can take the cluster many seconds.
const SMALL_LAG: Duration = Duration::from_secs(1);

/// The reasons why an import doesn't end after Ctrl-C.
const STILL_WRITTEN: &str = "the source is still written";
const UNCONFIRMED: &str = "no new connection to the source shows the stream that was followed";

/// The presses of Ctrl-C, which no longer terminate the process.
struct Interrupts {
    signal: os::Interrupts,
    runtime: Runtime,
}

impl Interrupts {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime with one thread can always be built");
        let signal = runtime.block_on(async { os::interrupts() });
        Self { signal: signal.expect("Ctrl-C can be handled"), runtime }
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
    checked_at: Instant,
}

impl Watch {
    /// Fails if a command of the source has failed. Reports the first write of another client.
    fn check_failures(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let failures = writer.target.state()?.failures;
        let has_risen = failures > self.foreign_writes;
        if writer.target.has_failed {
            return Err(ended("a command of the source has failed here, so the data differs"));
        }

        // Without the reply to a step, a failed command can't be told from another client's write.
        let has_lost_reply = std::mem::take(&mut writer.target.has_lost_reply);
        if has_lost_reply && has_risen {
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
        self.checked_at = Instant::now();
        Ok(())
    }
}

/// An offset that the source had at some moment. All later writes are younger than that.
struct Sample {
    offset: u64,
    at: Instant,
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
    /// The moment at which a new connection has last shown the followed stream, or of Ctrl-C.
    confirmed_at: Instant,
    /// The reason why the import doesn't end, once the user was warned of one.
    obstacle: Option<&'static str>,
}

impl Ending {
    /// Begins at the moment of Ctrl-C, at which the source has this offset.
    fn new(offset_then: Option<u64>) -> Self {
        let now = Instant::now();
        Self {
            offset_then,
            pressed_at: now,
            quiet_since: now,
            goal: None,
            confirmed_at: now,
            obstacle: None,
        }
    }

    fn restart_quiet_period(&mut self) {
        self.quiet_since = Instant::now();
        self.goal = None;
    }

    /// Restarts the quiet period, and warns if a client has made the write after Ctrl-C.
    fn postpone_for_write(&mut self, Write { command, offset }: Write, writer: &Writer) {
        self.restart_quiet_period();

        // A write from the backlog says nothing about the source's clients, even if a newer ping
        // has followed it.
        let is_new = match self.offset_then {
            Some(offset_then) => offset >= offset_then,
            None => self.pressed_at.elapsed() > SILENCE,
        };
        if is_new {
            let advice = format!(
                "a client still writes to the source ({command}): stop it, and the import ends \
                 by itself"
            );
            self.report(STILL_WRITTEN, &advice, writer);
        }
    }

    /// Warns of an obstacle, unless it is the last one that the user was warned of.
    fn report(&mut self, obstacle: &'static str, advice: &str, writer: &Writer) {
        if self.obstacle != Some(obstacle) {
            self.obstacle = Some(obstacle);
            writer.progress.suspend(|| warn(format!("{advice}; another Ctrl-C gives up")));
        }
    }
}

fn unfinished(obstacle: &str) -> Failure {
    Failure::Condition(format!(
        "{obstacle}, so the import is unfinished: run this command again, or accept the data as it \
         is with `cachecli import --finish`"
    ))
}

pub struct Follower<'a, 'b> {
    plan: &'a Import,
    source: &'a Source<'a>,
    server: Server,
    writer: &'a mut Writer<'b>,
    watch: Watch,
    observer: Observer,
    has_caught_up: bool,
    /// The offset that the cluster has to reach within [`SMALL_LAG`] in order to have caught up.
    sample: Option<Sample>,
    reported_at: Instant,
    ending: Option<Ending>,
}

impl<'a, 'b> Follower<'a, 'b> {
    pub fn new(
        plan: &'a Import,
        source: &'a Source,
        examined: &Examined,
        writer: &'a mut Writer<'b>,
    ) -> Self {
        Self {
            plan,
            source,
            server: examined.server.clone(),
            writer,
            watch: Watch { foreign_writes: 0, checked_at: Instant::now() },
            observer: Observer::new(examined.info.as_ref()),
            has_caught_up: false,
            sample: None,
            reported_at: Instant::now(),
            ending: None,
        }
    }

    /// Copies the data, unless an earlier run has reached `place`, and then applies the stream.
    pub fn run(mut self, place: Option<Place>) -> Result<(), Failure> {
        self.writer.check_libraries()?;
        let mut stream = match place {
            Some(place) => self.resume(place, None)?,
            None => self.first_copy()?,
        };

        // After a restart, this step takes the import over. Nothing is read until that has succeeded.
        stream.store(self.writer)?;
        self.writer.target.settle()?;

        let mut interrupts = Interrupts::new();
        let mut received_at = Instant::now();
        let mut tick_at = Instant::now();
        loop {
            let offset_before = stream.place.offset;
            let mut is_linked = self.send_next_step(&mut stream)?.is_ok();
            let is_idle = stream.place.offset == offset_before;
            if !is_idle {
                received_at = Instant::now();
            }

            let is_check_due = Instant::now() >= tick_at || self.writer.target.has_failed;
            if is_check_due {
                let has_new_master = self.server.follow_failover();
                is_linked &= !has_new_master;
            }

            if !is_linked || received_at.elapsed() > PATIENCE {
                let reason = "the link to the source has ended";
                stream = self.reconnect(stream, reason, &mut interrupts)?;
                received_at = Instant::now();
                continue;
            }
            if !is_check_due {
                continue;
            }

            self.watch.check_failures(self.writer)?;
            let answer = self.ask_source();
            let has_ctrl_c = interrupts.take();
            if self.has_ended(&mut stream, &answer, has_ctrl_c)? {
                return Ok(());
            }

            if answer.has_other_stream(&stream.place) {
                let reason = "the address of the source leads to another replication stream";
                stream = self.reconnect(stream, reason, &mut interrupts)?;
                received_at = Instant::now();
            } else {
                self.show_lag(&answer, is_idle);
            }
            tick_at = Instant::now() + TICK;
        }
    }

    /// Sends the next step. It waits for the cluster only if the source has no more. The inner error
    /// is a failure of the link to the source.
    fn send_next_step(&mut self, stream: &mut Stream) -> Result<io::Result<()>, Failure> {
        let offset_before = stream.place.offset;
        let read = stream.read(self.writer, TICK)?;
        if stream.place.offset != offset_before {
            stream.store(self.writer)?;
        }

        let has_more = read.and_then(|()| stream.link.has_input(Duration::ZERO));
        if !matches!(has_more, Ok(true)) {
            self.writer.target.settle()?;
        }

        if let Err(error) = has_more {
            return Ok(Err(error));
        }

        // WAIT at the source counts this replica, so it acknowledges only what the cluster has.
        let stored = self.stored_offset().to_string();
        Ok(stream.link.send(&[b"REPLCONF", b"ACK", stored.as_bytes()]))
    }

    /// The offset up to which the cluster has acknowledged the stream.
    fn stored_offset(&self) -> u64 {
        Position::place_in(&self.writer.target.stored).map_or(0, |place| place.offset)
    }

    fn first_copy(&mut self) -> Result<Stream, Failure> {
        let Self { source, server, writer, watch, .. } = self;
        let product = writer.product();
        let progress = writer.progress.clone();
        let take = &mut |record: Record| {
            writer.take(record)?;
            if watch.checked_at.elapsed() >= 4 * TICK {
                watch.check_failures(writer)
            } else {
                Ok(())
            }
        };
        let read = source.convert(
            product,
            |_| true,
            take,
            |converter| copy::begin_stream(server, converter, &progress),
        );
        let (link, place) = read.map_err(|stop| explain_stop(stop, &source.name, writer))?;

        writer.flush()?;
        watch.check_failures(writer)?;
        if writer.counts.keys.left_out + writer.counts.other_losses > 0 {
            return Err(ended("the source has data that can't be imported, so it isn't followed"));
        }
        Ok(Stream::new(link, Place { db: writer.stream_db, ..place }))
    }

    fn reconnect(
        &mut self,
        old: Stream,
        reason: &str,
        interrupts: &mut Interrupts,
    ) -> Result<Stream, Failure> {
        drop(old.link);
        self.observer.disconnect();
        self.watch.check_failures(self.writer)?;

        self.writer.progress.suspend(|| {
            warn(format!("{reason}; connecting again for up to {PATIENCE:?}"));
        });
        let mut stream = self.resume(old.place, Some(interrupts))?;
        stream.store(self.writer)?;

        // Writes may have been missed, so the quiet period starts again.
        if let Some(ending) = &mut self.ending {
            ending.restart_quiet_period();
            stream.probes_from = Some(0);
        }
        Ok(stream)
    }

    /// Connects, and asks for the stream after a place, with retries for up to [`PATIENCE`]. If the
    /// source offers only a full copy, [`Self::after_lost_place`] decides. `interrupts` is `None` if
    /// the place comes from an earlier run of the tool.
    fn resume(
        &mut self,
        place: Place,
        mut interrupts: Option<&mut Interrupts>,
    ) -> Result<Stream, Failure> {
        let start = Instant::now();
        let next = place.offset.saturating_add(1).to_string();
        loop {
            self.server.follow_failover();
            // The first connection only tests the address, with a short timeout. A machine that is
            // gone would use up the long timeout of the second, while a sentinel may already name
            // another master.
            let attempt = self.server.connect(SHORT_PATIENCE).and_then(|_| {
                let mut link = self.server.connect_as_replica()?;
                let reply = link.ask(&[b"PSYNC", place.id.as_bytes(), next.as_bytes()])?.ok()?;
                Ok((reply, link))
            });

            let error = match attempt {
                Ok((reply, link)) if reply.text().starts_with("CONTINUE") => {
                    // A source that was promoted has a new replication id.
                    let id = reply.text().strip_prefix("CONTINUE ").map_or(place.id, str::to_owned);
                    return Ok(Stream::new(link, Place { id, ..place }));
                }
                Ok((reply, link)) => {
                    drop(link);
                    let was_running = interrupts.is_some();
                    return self.after_lost_place(&place, &reply, was_running);
                }
                Err(error) => error,
            };

            let gives_up = start.elapsed() > PATIENCE
                || interrupts.as_mut().is_some_and(|presses| presses.take());
            if gives_up {
                return Err(Failure::Damaged(format!(
                    "cannot follow {} any further: {error}. Its last writes may be missing, so the \
                     import is unfinished: run this command again, or accept the data as it is \
                     with `cachecli import --finish`",
                    self.server.address
                )));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Handles a source that can't continue at a place. After a failover by sentinels, it may delete
    /// all keys of the cluster and copy the new master. Otherwise it fails, with the likely cause.
    /// `was_running` says that this process has received that place from the source.
    fn after_lost_place(
        &mut self,
        place: &Place,
        reply: &Reply,
        was_running: bool,
    ) -> Result<Stream, Failure> {
        let info = match self.observer.ask_anew(&self.server) {
            Answer::Info(info) => info,
            Answer::Refused | Answer::Silence => Info::default(),
        };
        let former_id = info.text("master_replid2");
        // The reply to PSYNC is `FULLRESYNC <replication id> <offset>`.
        let has_same_id = reply.text().split(' ').nth(1) == Some(&place.id);
        // Only a promoted replica is copied again. A master that has merely restarted may be empty,
        // and the cluster then has the only copy of the data.
        let is_successor = !has_same_id && former_id == place.id && self.server.has_sentinels();
        self.watch.check_failures(self.writer)?;
        // Starting over would delete the writes of other clients.
        let has_only_copies = self.watch.foreign_writes == 0;

        // A failover can lose writes that the cluster has received. Like any replica, it then
        // starts over with a full copy.
        if is_successor && was_running && has_only_copies {
            warn(
                "the new master can't continue where the old one has ended, so it is copied again",
            );
            return self.start_over();
        }

        // This is the first offset at which the new master's stream differs from the old one's.
        let fork = info.number("second_repl_offset");
        if !has_same_id && former_id == place.id && fork.is_some_and(|fork| fork <= place.offset) {
            return Err(ended(
                "the address of the source leads to a new master, and the import has followed the \
                 old one beyond the failover",
            ));
        }
        if has_same_id || former_id == place.id {
            return Err(ended(
                "the source no longer has the writes that were missed: raise its repl-backlog-size \
                 and client-output-buffer-limit",
            ));
        }
        Err(ended(
            "the import has followed another source than this one, or this one has restarted",
        ))
    }

    /// Deletes all keys of the cluster, and copies the source again.
    fn start_over(&mut self) -> Result<Stream, Failure> {
        self.writer.next.progress = Progress::Copying;
        self.writer.target.push(0, &[b"FLUSHALL"]);
        self.writer.flush()?;

        self.writer.replaces = true;
        self.writer.counts.keys = KeyCounts::default();
        self.has_caught_up = false;
        self.first_copy()
    }

    /// Asks for the source's offset. The answers that can end the import come from new connections.
    fn ask_source(&mut self) -> Answer {
        match self.ending {
            Some(_) => self.observer.ask_anew(&self.server),
            None => self.observer.ask(&self.server),
        }
    }

    fn show_lag(&mut self, answer: &Answer, is_idle: bool) {
        let lag = answer.offset().map(|end| end.saturating_sub(self.stored_offset()));
        let is_close = match answer.offset() {
            Some(end) => self.is_close_to(end),
            None => is_idle,
        };
        let shown = lag.map_or("unknown".to_owned(), |bytes| format!("{bytes} bytes"));

        let progress = &self.writer.progress;
        progress.set_message(format!("following, lag {shown}"));
        if progress.is_hidden() && self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            eprintln!("cachecli: following, lag {shown}");
        }

        if !self.has_caught_up && is_close {
            self.has_caught_up = true;
            let shown = if lag.is_some_and(|bytes| bytes > 0) { "under a second" } else { &shown };
            progress.suspend(|| {
                eprintln!(
                    "cachecli: caught up, lag {shown}. Clients can be switched over: stop the \
                     writers of the source, press Ctrl-C, and wait for the line of counts"
                );
            });
        }
    }

    /// Whether the cluster has all writes that are older than [`SMALL_LAG`]. `end` is the source's
    /// present offset.
    fn is_close_to(&mut self, end: u64) -> bool {
        let stored = self.stored_offset();
        self.sample.take_if(|sample| sample.at.elapsed() > SMALL_LAG);
        let sample = self.sample.get_or_insert(Sample { offset: end, at: Instant::now() });
        stored >= sample.offset
    }

    /// Whether the user has asked for the end, and the cluster has everything that a quiet source
    /// has. The first Ctrl-C begins the wait for that, and each write at the source restarts it. It
    /// fails at another Ctrl-C after a warning, or if the source stays unconfirmed for too long.
    fn has_ended(
        &mut self,
        stream: &mut Stream,
        answer: &Answer,
        has_ctrl_c: bool,
    ) -> Result<bool, Failure> {
        // A source replicates an expiry as a deletion. To tell the two apart, a *probe* asks the
        // cluster for the key's TTL just before it deletes. The reply comes later, when the offset
        // of the deletion is no longer known, so the present offset stands in for it.
        let has_client_deleted = std::mem::take(&mut self.writer.target.may_have_client_deletion);
        let deletion = || Write { command: "DEL".to_owned(), offset: stream.place.offset };
        let last_write = stream.last_write.take().or(has_client_deleted.then(deletion));

        let Some(ending) = &mut self.ending else {
            if has_ctrl_c {
                self.ending = Some(Ending::new(answer.offset()));
                // From now on, deletions are probed, so that expiring keys don't delay the end.
                stream.probes_from = Some(answer.offset().unwrap_or(0));
            } else {
                stream.probes_from = None;
            }
            return Ok(false);
        };
        if has_ctrl_c && let Some(obstacle) = ending.obstacle {
            return Err(unfinished(obstacle));
        }

        if let Some(write) = last_write {
            ending.postpone_for_write(write, self.writer);
        }

        // If the source answered INFO at the start, it has to do so now. Otherwise the address may
        // lead to another server, or the source is overloaded.
        let lacks_answer = self.observer.names_stream && answer.offset().is_none();
        if lacks_answer || answer.has_other_stream(&stream.place) {
            let waited = ending.confirmed_at.elapsed();
            if waited > PATIENCE {
                return Err(unfinished(UNCONFIRMED));
            }
            if waited > SILENCE {
                let advice = format!("{UNCONFIRMED}: check that its address still leads to it");
                ending.report(UNCONFIRMED, &advice, self.writer);
            }
            return Ok(false);
        }

        ending.confirmed_at = Instant::now();
        let quiet = ending.quiet_since.elapsed();
        match (answer, answer.offset()) {
            (Answer::Info(info), Some(end)) if quiet >= QUIET => {
                // The goal stays fixed, because pings advance the offset of a quiet source too.
                let goal = *ending.goal.get_or_insert(end);
                let is_reached = stream.place.offset >= goal;
                if is_reached && info.is_cut_off() {
                    self.plan.refuse_unless_accepted(
                        "the source is a replica that has lost the link to its master",
                    )?;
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
