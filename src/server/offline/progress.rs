//! Shows on standard error how far `cached rewind` has come, and estimates the time that is left.
//!
//! A thread of its own writes the line, because one entry can take minutes. A terminal has one line
//! that is overwritten. A pipe or a log gets a new line at a longer interval.

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The estimate uses the speed of about the last one or two such periods. The speed since the start
/// would mislead where long commands follow millions of short ones.
const PERIOD: Duration = Duration::from_secs(30);

/// A part of the work.
#[derive(Debug, Clone, Copy)]
pub enum WorkStage {
    ReadingLog,
    LoadingSnapshot,
    /// `applied` of `total` entries are done.
    Applying {
        applied: u64,
        total: u64,
    },
    WritingBackup,
}

/// Runs `work`, which begins in the stage `first` and reports each change to its argument.
pub fn show<T>(first: WorkStage, work: impl FnOnce(&dyn Fn(WorkStage)) -> T) -> T {
    if !io::stderr().is_terminal() {
        // Standard error may be closed, which does the work no harm.
        return report(first, LOG_INTERVAL, |line| _ = writeln!(io::stderr(), "{line}"), work);
    }

    let style = ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
    let bar = ProgressBar::no_length().with_style(style);
    let result = report(first, TERMINAL_INTERVAL, |line| bar.set_message(line), work);
    bar.finish_and_clear();
    result
}

/// Calls `print` at each interval while `work` runs, and once the number of entries is known.
fn report<T>(
    first: WorkStage,
    interval: Duration,
    print: impl Fn(String) + Sync,
    work: impl FnOnce(&dyn Fn(WorkStage)) -> T,
) -> T {
    let progress = Mutex::new(WorkProgress { stage: first, speed: None });
    let print_line = || {
        let line = progress.lock().line(Instant::now());
        print(line);
    };

    thread::scope(|scope| {
        // The thread exits when the sender is dropped, at the end of this closure.
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                print_line();
            }
        });
        work(&|stage| {
            progress.lock().stage = stage;
            if let WorkStage::Applying { applied: 0, .. } = stage {
                print_line();
            }
        })
    })
}

struct WorkProgress {
    stage: WorkStage,
    /// `None` until the first line about entries.
    speed: Option<Speed>,
}

impl WorkProgress {
    fn line(&mut self, now: Instant) -> String {
        let (applied, total) = match self.stage {
            WorkStage::ReadingLog => return "reading the log".to_owned(),
            WorkStage::LoadingSnapshot => return "loading a snapshot".to_owned(),
            WorkStage::WritingBackup => return "writing the backup".to_owned(),
            WorkStage::Applying { applied, total } => (applied, total),
        };

        let sample = Sample { at: now, applied };
        let speed = self.speed.get_or_insert(Speed { older: sample, newer: sample });
        let done = format!("applied {applied} of {total} entries");
        match speed.seconds_left(sample, total) {
            Some(seconds) => format!("{done}, about {} left", show_seconds(seconds)),
            None => done,
        }
    }
}

/// The number of applied entries at one moment.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    applied: u64,
}

/// The beginnings of the last two periods.
struct Speed {
    older: Sample,
    newer: Sample,
}

impl Speed {
    /// Adds a sample, and estimates the time for the other entries. `None` before the first is done.
    fn seconds_left(&mut self, now: Sample, total: u64) -> Option<u64> {
        // A period lasts until an entry is done, so that a long entry doesn't make the speed zero.
        if now.at - self.newer.at >= PERIOD && now.applied > self.newer.applied {
            self.older = self.newer;
            self.newer = now;
        }

        let entries = now.applied - self.older.applied;
        if entries == 0 {
            return None;
        }
        let seconds_per_entry = (now.at - self.older.at).as_secs_f64() / entries as f64;
        Some((seconds_per_entry * (total - now.applied) as f64).round() as u64)
    }
}

fn show_seconds(seconds: u64) -> String {
    let minutes = seconds / 60;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..3600 => format!("{minutes} min"),
        _ => format!("{} h {} min", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_long_commands_that_come_after_many_short_ones() {
        let start = Instant::now();
        let mut progress = WorkProgress { stage: WorkStage::ReadingLog, speed: None };
        let mut line_at = |seconds, applied| {
            progress.stage = WorkStage::Applying { applied, total: 1_000_100 };
            progress.line(start + Duration::from_secs(seconds))
        };

        assert_eq!(line_at(0, 0), "applied 0 of 1000100 entries");
        assert_eq!(line_at(10, 250_025), "applied 250025 of 1000100 entries, about 30 s left");
        line_at(40, 1_000_000);
        // Each further entry takes 100 s, which is longer than a period.
        assert!(line_at(140, 1_000_001).ends_with("about 2 h 45 min left"));
        assert!(line_at(240, 1_000_002).ends_with("about 2 h 43 min left"));
        assert!(line_at(290, 1_000_002).ends_with("about 4 h 5 min left"));
        assert!(line_at(9040, 1_000_090).ends_with("about 16 min left"));
    }

    #[test]
    fn lines_come_while_one_entry_blocks_the_work() {
        let (sender, lines) = mpsc::channel();
        let print = |line| _ = sender.send(line);
        report(WorkStage::LoadingSnapshot, Duration::from_millis(1), print, |enter| {
            assert_eq!(lines.recv().unwrap(), "loading a snapshot");
            enter(WorkStage::Applying { applied: 0, total: 2 });
            enter(WorkStage::Applying { applied: 1, total: 2 });
            lines.iter().find(|line| line.starts_with("applied 1 of 2 entries, about "));
        });
    }
}
