//! The node's log. A thread of its own writes it, so a full pipe or a hanging disk never stops a node.
//!
//! A line usually is written before the call that logs it returns, so that a crash doesn't lose it.
//! If that takes too long, lines wait in a queue, and beyond that they are dropped and counted. As in
//! syslog, a line that repeats the one before it is only counted.
//!
//! The file is reopened after SIGHUP, and whenever its path names another file, because the
//! configuration of logrotate for Redis sends no signal.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use env_logger::Target;
use log::LevelFilter;

use super::platform;
use crate::os::{self, FileId, Readers};

/// Maximum size of the lines that wait to be written.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// How long the other threads together wait for their lines to be written, in each second.
const WAIT_PER_SECOND: Duration = Duration::from_millis(20);

/// How long an exiting process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest time until SIGHUP is noticed, if nothing is logged.
const TICK: Duration = Duration::from_millis(200);

/// The longest time until the number of repetitions of a line is written.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The lines on their way to the thread. An empty line makes it write the number of repetitions.
struct LineQueue {
    /// The first line stays here while it is written.
    lines: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

static QUEUE: Mutex<LineQueue> =
    Mutex::new(LineQueue { lines: VecDeque::new(), bytes: 0, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Makes each line from now on a JSON object with the fields `time`, `level` and `message`.
pub fn use_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

fn queue() -> MutexGuard<'static, LineQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Begins to log to the end of a file, or else to standard error.
pub fn start(level: LevelFilter, path: Option<PathBuf>) -> io::Result<()> {
    let mut output = LogDestination { writer: Box::new(io::stderr()), path, file_id: None };
    output.open_file()?;
    std::thread::Builder::new().name("log".to_owned()).spawn(|| write_lines(output))?;

    let target = Target::Pipe(Box::new(ToQueue { since: Instant::now(), waited: Duration::ZERO }));
    // The logger takes every message, so that CONFIG SET has to change only the level of `log`.
    let mut logger = env_logger::Builder::new();
    logger.format_timestamp_millis().format_target(false);
    logger.filter_level(LevelFilter::Trace).target(target).init();
    log::set_max_level(level);
    Ok(())
}

/// The destination of the lines.
struct LogDestination {
    writer: Box<dyn Write + Send>,
    /// The path of the file; `None` for standard error.
    path: Option<PathBuf>,
    /// The file that the path named just before it was opened; `None` if there was none.
    file_id: Option<FileId>,
}

impl LogDestination {
    /// Opens or creates the file that the path names now. After a failure, the earlier one stays open.
    fn open_file(&mut self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        // In this order, a rotation between the two steps only causes one more reopening.
        let file_id = os::file_id(path).ok();
        let file = os::open_or_create(File::options().append(true), path, Readers::Group)?;
        self.writer = Box::new(file);
        self.file_id = file_id;
        Ok(())
    }

    /// Whether the path may no longer name the open file.
    fn is_rotated(&self) -> bool {
        let Some(path) = &self.path else { return false };
        !os::file_id(path).is_ok_and(|found| Some(found) == self.file_id)
    }
}

/// Number of lines that were dropped since the start.
pub fn dropped_lines() -> u64 {
    queue().dropped
}

/// Writes a last line, which may be empty, and waits a moment until the log is complete.
pub fn finish(last_line: String) {
    submit(queue(), last_line, FLUSH_TIMEOUT);
}

/// Queues a line, and waits at most this long until it is written.
fn submit(mut queue: MutexGuard<'_, LineQueue>, line: String, timeout: Duration) {
    queue.bytes += line.len();
    queue.lines.push_back(line);
    CHANGED.notify_all();
    drop(CHANGED.wait_timeout_while(queue, timeout, |queue| !queue.lines.is_empty()));
}

/// Takes the formatted lines of `env_logger`, one in each call.
struct ToQueue {
    /// The beginning of the current second, and the time that was spent waiting in it.
    since: Instant,
    waited: Duration,
}

impl Write for ToQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = queue();
        let begun = Instant::now();
        if begun >= self.since + Duration::from_secs(1) {
            self.since = begun;
            self.waited = Duration::ZERO;
        }

        if queue.bytes + line.len() > MAX_QUEUED_BYTES {
            queue.dropped += 1;
        } else {
            let timeout = WAIT_PER_SECOND.saturating_sub(self.waited);
            submit(queue, String::from_utf8_lossy(line).into_owned(), timeout);
            self.waited += begun.elapsed();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log's thread: writes the queued lines one by one, and reopens the file if that is due. A line
/// that can't be written counts as dropped. Drops are reported once the queue is idle.
fn write_lines(mut output: LogDestination) {
    let mut repeats = Repeats::default();
    let mut reported_drops = 0;
    let mut has_reopening_failed = false;
    loop {
        let waited = CHANGED.wait_timeout_while(queue(), TICK, |queue| queue.lines.is_empty());
        let (locked, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let line = locked.lines.front().cloned();
        let dropped = locked.dropped;
        drop(locked);

        let mut text = repeats.text_for(line.as_deref(), Instant::now());
        let has_signal = os::HANGUP.swap(false, Ordering::Relaxed);
        if has_signal || (!text.is_empty() && output.is_rotated()) {
            // Each line causes another attempt, so only the first failure is reported unasked.
            let reopened = output.open_file();
            if let Err(error) = &reopened
                && (has_signal || !has_reopening_failed)
            {
                text += &own_line(&format!("cannot reopen --log-file: {error}"));
            }
            has_reopening_failed = reopened.is_err();
        }

        let is_idle = line.as_ref().is_none_or(String::is_empty);
        let reports_drops = is_idle && dropped > reported_drops;
        if reports_drops {
            let count = dropped - reported_drops;
            text +=
                &own_line(&format!("{count} lines were dropped, because the log didn't take them"));
        }

        if IS_JSON.load(Ordering::Relaxed) {
            text = to_json(&text);
        }
        let is_written = output.writer.write_all(text.as_bytes()).is_ok();
        if reports_drops && is_written {
            reported_drops = dropped;
        }

        // The line leaves the queue only now, because `submit` waits for an empty queue.
        if let Some(line) = line {
            let mut queue = queue();
            queue.lines.pop_front();
            queue.bytes -= line.len();
            queue.dropped += u64::from(!is_written);
            CHANGED.notify_all();
        }
    }
}

/// A warning of the log about itself, in the form of all other lines.
fn own_line(message: &str) -> String {
    format!("[{} WARN ] {message}\n", now())
}

/// The time in RFC 3339, with milliseconds.
fn now() -> String {
    let time = jiff::Timestamp::from_millisecond(platform::now().wall_ms.cast_signed());
    format!("{:.3}", time.unwrap_or_default())
}

/// Converts whole lines. An indented one continues its message. One without a time and a level is
/// the reason why the process exits.
fn to_json(text: &str) -> String {
    let mut json = String::new();
    for line in text.replace("\n    ", " ").lines() {
        let now = now();
        let (time, level, message) = split_line(line).unwrap_or((now.as_str(), "error", line));

        let level = level.trim().to_ascii_lowercase();
        json += &format!(
            "{}\n",
            serde_json::json!({ "time": time, "level": level, "message": message })
        );
    }
    json
}

/// Splits `[TIME LEVEL] MESSAGE` into these three parts.
fn split_line(line: &str) -> Option<(&str, &str, &str)> {
    let (head, message) = line.strip_prefix('[')?.split_once("] ")?;
    let (time, level) = head.split_once(' ')?;
    Some((time, level, message))
}

/// Counts the repetitions of the last line.
#[derive(Default)]
struct Repeats {
    /// The last line, without the parts that may differ between repetitions.
    event: String,
    unwritten: Option<Unwritten>,
}

/// The repetitions that aren't written yet.
struct Unwritten {
    count: u64,
    first_at: Instant,
    last_line: String,
}

impl Repeats {
    /// Returns what to write for a line, or now that some time has passed without one.
    fn text_for(&mut self, line: Option<&str>, now: Instant) -> String {
        let mut text = String::new();
        if let Some(line) = line {
            let event = event_of(line);
            if event == self.event && !line.is_empty() {
                let first = Unwritten { count: 0, first_at: now, last_line: String::new() };
                let unwritten = self.unwritten.get_or_insert(first);
                unwritten.count += 1;
                unwritten.last_line = line.to_owned();
            } else {
                text = self.take_count() + line;
                self.event = event;
            }
        }

        if let Some(unwritten) = &self.unwritten
            && now >= unwritten.first_at + REPEAT_INTERVAL
        {
            text += &self.take_count();
        }
        text
    }

    fn take_count(&mut self) -> String {
        match self.unwritten.take() {
            Some(Unwritten { count: 1, last_line, .. }) => last_line,
            Some(Unwritten { count, last_line, .. }) => {
                format!("{} (repeated {count} times)\n", last_line.trim_end())
            }
            None => String::new(),
        }
    }
}

/// A line without its time, and without the address and the number of a client. A thousand clients
/// that make the same mistake are one event.
fn event_of(line: &str) -> String {
    let message = line.split_once(' ').map_or(line, |(_, message)| message);
    let without_client = || {
        let (before, rest) = message.split_once(" client ")?;
        let (_address, rest) = rest.split_once(" (id=")?;
        let (_id, after) = rest.split_once(')')?;
        Some([before, after].concat())
    };
    without_client().unwrap_or_else(|| message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_becomes_one_object_whatever_it_holds() {
        let json = to_json("[1 WARN ] a \"b\" ] \x1b\n    c\ncached: the end\n");
        let lines =
            json.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let [first, last] = &Vec::from_iter(lines)[..] else { panic!("{json}") };
        let expected =
            serde_json::json!({ "time": "1", "level": "warn", "message": "a \"b\" ] \x1b c" });
        assert_eq!(*first, expected);
        assert!(last["level"] == "error" && last["message"] == "cached: the end", "{last}");
    }

    #[test]
    fn repetitions_become_one_line_with_their_number() {
        let mut repeats = Repeats::default();
        let now = Instant::now();
        let line = |n: u32, why| format!("[{n} INFO ] closing client [::1]:{n} (id={n}): {why}\n");
        let mut text = |line: &str| repeats.text_for(Some(line), now);

        assert_eq!(text(&line(0, "a")), line(0, "a"));
        assert!((1..1000).all(|n| text(&line(n, "a")).is_empty()));
        assert_eq!(text(&line(7, "b")), line(999, "a (repeated 999 times)") + &line(7, "b"));
        assert_eq!([text(&line(8, "b")), text("")], [String::new(), line(8, "b")]);
        assert_eq!(text(&line(9, "b")) + &text(&line(9, "b")), line(9, "b"));
        assert_eq!(repeats.text_for(None, now + REPEAT_INTERVAL / 2), "");
        assert_eq!(repeats.text_for(None, now + REPEAT_INTERVAL), line(9, "b"));
    }
}
