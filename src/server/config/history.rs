//! The flags for the history of a node.

use std::time::Duration;

use clap::Args;

use crate::replica::storage::history::retention::Limits;
use crate::request::warnings::{self, Warning};
use crate::util::units;

const DEFAULT_BYTES: &str = "8gb";

/// A smaller number without a unit was hardly meant as seconds, or as bytes.
const PLAUSIBLE_DURATION: Duration = Duration::from_secs(3600);
const PLAUSIBLE_BYTES: u64 = 1 << 20;

/// The value of a flag, and whether it was written with a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Amount<T> {
    value: T,
    has_unit: bool,
}

impl<T> Amount<T> {
    fn new(value: T, text: &str) -> Self {
        Self { value, has_unit: !text.bytes().all(|byte| byte.is_ascii_digit()) }
    }
}

/// The flags that make a node keep its old segments and snapshots.
#[derive(Debug, Clone, Args)]
pub struct HistoryFlags {
    /// How far back `cached rewind` can go.
    ///
    /// With 24h, the node keeps its old log and a few snapshots for a day, including data that was
    /// deleted since. Default: off, which keeps only the log since the last snapshot but one.
    #[arg(long, env = "CACHED_HISTORY", value_name = "TIME", value_parser = duration_or_off)]
    #[arg(help_heading = "Memory and disk")]
    history: Option<Amount<Duration>>,

    /// Maximum size of that history on the disk.
    ///
    /// The oldest part is deleted at this size, and also before the disk gets full.
    #[arg(long, env = "CACHED_HISTORY_BYTES", default_value = DEFAULT_BYTES, value_name = "BYTES",
          value_parser = size)]
    #[arg(help_heading = "Memory and disk")]
    history_bytes: Amount<u64>,
}

fn duration_or_off(text: &str) -> Result<Amount<Duration>, units::Error> {
    let duration =
        if matches!(text, "off" | "0") { Duration::ZERO } else { units::duration(text)? };
    Ok(Amount::new(duration, text))
}

fn size(text: &str) -> Result<Amount<u64>, units::Error> {
    Ok(Amount::new(units::bytes(text)?, text))
}

impl HistoryFlags {
    /// The limits that these flags ask for; `None` without a history.
    pub fn limits(&self) -> Option<Limits> {
        let duration = self.history.filter(|duration| !duration.value.is_zero())?.value;
        Some(Limits { duration, bytes: self.history_bytes.value })
    }

    /// Returns a warning for each flag by which the node keeps far less than was probably meant.
    pub fn mistakes(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if self.history.is_none() && Ok(self.history_bytes) != size(DEFAULT_BYTES) {
            let mistake = "has no effect without --history: add --history 24h";
            warnings.push(warnings::suspicious_flag("history-bytes", mistake));
        }

        let Some(Limits { duration, bytes }) = self.limits() else { return warnings };
        if duration < PLAUSIBLE_DURATION && self.history.is_some_and(|given| !given.has_unit) {
            let number = duration.as_secs();
            let mistake = format!(
                "{number} has no unit, so it means seconds: write {number}h for hours, or {number}s"
            );
            warnings.push(warnings::suspicious_flag("history", mistake));
        }

        if bytes < PLAUSIBLE_BYTES && !self.history_bytes.has_unit {
            let mistake =
                format!("{bytes} has no unit, so it means bytes: write one, as in {bytes}gb");
            warnings.push(warnings::suspicious_flag("history-bytes", mistake));
        }
        warnings
    }
}
