//! The flags for the history of a node.

use std::time::Duration;

use clap::Args;

use crate::storage::history::retention::Limits;
use crate::units;

/// The flags that make a node keep its old segments and snapshots.
#[derive(Debug, Clone, Args)]
pub struct HistoryFlags {
    /// How far back `cached rewind` can go.
    ///
    /// With 24h, the node keeps its old log and a few snapshots for a day, also with data that was
    /// deleted since. Default: off, which keeps only the log since the last snapshot but one.
    #[arg(long, env = "CACHED_HISTORY", value_name = "TIME", value_parser = duration_or_off)]
    #[arg(help_heading = "Memory and disk")]
    history: Option<Duration>,

    /// Maximum size of that history on the disk.
    ///
    /// The oldest part is deleted at this size, and also before the disk gets full.
    #[arg(long, env = "CACHED_HISTORY_BYTES", default_value = "8gb", value_name = "BYTES",
          value_parser = units::bytes)]
    #[arg(help_heading = "Memory and disk")]
    history_bytes: u64,
}

fn duration_or_off(text: &str) -> Result<Duration, units::Error> {
    if matches!(text, "off" | "0") { Ok(Duration::ZERO) } else { units::duration(text) }
}

impl HistoryFlags {
    /// The limits that these flags ask for; `None` without a history.
    pub fn limits(&self) -> Option<Limits> {
        let duration = self.history.filter(|duration| !duration.is_zero())?;
        Some(Limits { duration, bytes: self.history_bytes })
    }
}
