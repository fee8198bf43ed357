//! Counts the calls, the times and the errors of each command, for INFO.
//!
//! Every call is counted and timed. That is cheap, because a pipeline mostly repeats one command, and
//! its replies share a reading of the clock.

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hdrhistogram::Histogram;

use crate::protocol::node_context::{CommandStatistics, PERCENTILES};

/// A longer time counts as this in the percentiles.
const LONGEST_MICROS: u64 = 3_600_000_000;

/// The limits on the code words of errors, which scripts can choose freely.
const MAX_CODES: usize = 128;
const MAX_CODE_BYTES: usize = 32;

/// The code words of the node's own errors. They are exempt from the limit, so that scripts can't
/// hide them from an alert.
const OWN_CODES: &str = "BUSY CLUSTERDOWN CROSSSLOT ERR EXECABORT LOADING MISCONF MOVED NOAUTH NOPERM \
    NOSCRIPT OOM READONLY TRYAGAIN UNKNOWN WRONGPASS WRONGTYPE";

/// The code under which errors count once there are too many different ones.
const OTHER_CODE: &str = "OTHER";

/// The number of error replies for each code word.
#[derive(Debug, Clone, Default)]
pub struct ErrorCounts(BTreeMap<String, u64>);

impl ErrorCounts {
    /// Counts an error. One that doesn't begin with a plain word counts as `ERR`, because the word
    /// becomes a part of a field of INFO.
    pub fn count(&mut self, error: &[u8]) {
        let word = error.split(|&byte| byte == b' ').next().unwrap_or_default();
        let is_plain = |code: &&str| {
            (1..=MAX_CODE_BYTES).contains(&code.len())
                && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let code = str::from_utf8(word).ok().filter(is_plain).unwrap_or("ERR");
        if let Some(count) = self.0.get_mut(code) {
            *count += 1;
            return;
        }

        let has_room = self.0.len() < MAX_CODES || OWN_CODES.split(' ').any(|own| own == code);
        let code = if has_room { code } else { OTHER_CODE };
        *self.0.entry(code.to_owned()).or_default() += 1;
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(code, &count)| (code.as_str(), count))
    }
}

/// The figures of one command.
#[derive(Clone)]
pub struct Command {
    name: &'static str,
    /// Number of calls, the rejected ones included.
    pub calls: u64,
    pub rejected_calls: u64,
    pub failed_calls: u64,
    time: Duration,
    /// The times in microseconds, to within a sixteenth.
    histogram: Histogram<u64>,
    /// The last time, and the number of calls in a row that took it. They are in neither `time` nor
    /// `histogram` yet.
    last_time: Duration,
    repetitions: u32,
}

impl Command {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            calls: 0,
            rejected_calls: 0,
            failed_calls: 0,
            time: Duration::ZERO,
            histogram: Histogram::new_with_max(LONGEST_MICROS, 1).expect("the bounds are valid"),
            last_time: Duration::ZERO,
            repetitions: 0,
        }
    }

    /// Records the time of a call.
    #[inline]
    pub fn note_time(&mut self, took: Duration) {
        if took != self.last_time || self.repetitions == u32::MAX {
            self.flush();
            self.last_time = took;
        }
        self.repetitions += 1;
    }

    fn flush(&mut self) {
        let repetitions = std::mem::take(&mut self.repetitions);
        if repetitions > 0 {
            self.time += self.last_time * repetitions;
            let micros = self.last_time.as_micros() as u64;
            self.histogram.saturating_record_n(micros.max(1), repetitions.into());
        }
    }

    fn into_summary(mut self) -> CommandStatistics {
        self.flush();
        let at = |percentile| Duration::from_micros(self.histogram.value_at_percentile(percentile));
        let mut histogram = Vec::new();
        let mut calls = 0;
        for step in self.histogram.iter_recorded() {
            let micros = self.histogram.lowest_equivalent(step.value_iterated_to());
            let bound = micros.next_power_of_two();
            calls += step.count_at_value();
            histogram.pop_if(|(last_bound, _)| *last_bound == bound);
            histogram.push((bound, calls));
        }

        CommandStatistics {
            name: self.name,
            // A call may have begun before CONFIG RESETSTAT.
            calls: self.calls.saturating_sub(self.rejected_calls),
            rejected_calls: self.rejected_calls,
            failed_calls: self.failed_calls,
            time: self.time,
            percentiles: (!self.histogram.is_empty()).then(|| PERCENTILES.map(at)),
            histogram,
        }
    }
}

/// The figures of all commands, since the start or the last CONFIG RESETSTAT.
#[derive(Default)]
pub struct Statistics {
    /// The names are compile-time constants, so their number is bounded.
    commands: Vec<Command>,
    places: HashMap<&'static str, usize, FixedState>,
    /// The place of the last command. Most often the next one is the same, which saves a lookup.
    last_place: usize,
    pub errors: ErrorCounts,
}

impl Statistics {
    /// Returns the figures of a command.
    #[inline]
    pub fn of(&mut self, name: &'static str) -> &mut Command {
        let last = self.commands.get(self.last_place);
        if !last.is_some_and(|command| std::ptr::eq(command.name, name)) {
            self.last_place = self.place_of(name);
        }
        &mut self.commands[self.last_place]
    }

    fn place_of(&mut self, name: &'static str) -> usize {
        *self.places.entry(name).or_insert_with(|| {
            self.commands.push(Command::new(name));
            self.commands.len() - 1
        })
    }

    /// Returns the figures of the commands that were called, ordered by name.
    pub fn summaries(&self) -> Vec<CommandStatistics> {
        let called = self.commands.iter().filter(|command| command.calls > 0);
        let mut all = Vec::from_iter(called.cloned().map(Command::into_summary));
        all.sort_by_key(|command| command.name);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_their_times_add_up() {
        let mut statistics = Statistics::default();
        for call in 0..1000 {
            let micros = if call < 985 { 100 } else { 50_000 };
            statistics.of("get").calls += 1;
            statistics.of("get").note_time(Duration::from_micros(micros));
            statistics.of("blpop").calls += 1;
        }
        statistics.of("get").rejected_calls += 1;

        let [blpop, get] = &statistics.summaries()[..] else { panic!("two commands were called") };
        assert_eq!((blpop.calls, blpop.percentiles), (1000, None));
        assert_eq!((get.calls, get.time.as_micros()), (999, 985 * 100 + 15 * 50_000));
        assert_eq!(get.histogram, [(128, 985), (65_536, 1000)]);
        let [median, p99, _] = get.percentiles.unwrap().map(|time| time.as_micros());
        assert!((100..107).contains(&median) && (50_000..53_125).contains(&p99), "{get:?}");
    }

    #[test]
    fn the_codes_of_errors_are_plain_and_limited() {
        let mut errors = ErrorCounts::default();
        for error in ["OOM full", "OOM", "", "a:b=c\r\n# x", "ü", &"X".repeat(33)] {
            errors.count(error.as_bytes());
        }
        assert_eq!(Vec::from_iter(errors.iter()), [("ERR", 4), ("OOM", 2)]);

        for number in 0..1000 {
            errors.count(format!("E{number} text").as_bytes());
        }
        assert_eq!(errors.iter().count(), MAX_CODES + 1);
        assert_eq!(errors.iter().map(|(_, count)| count).sum::<u64>(), 1006);
        errors.count(b"BUSY retry later");
        assert!(errors.iter().any(|counted| counted == ("BUSY", 1)));
    }
}
