//! The cluster's clock, by which an import decides what has expired.
//!
//! The wall clock of this machine may be wrong. If it were ahead, living keys would be dropped.
//!
//! The clock is read with INFO or TIME. If the user may run neither command, the import warns and
//! uses the clock of this machine.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use super::examine::warn;
use super::server::Info;
use super::target::Target;
use crate::commands::Failure;

/// One reading of a wall clock, which the monotonic clock of this machine continues.
#[derive(Clone, Copy)]
pub struct Clock {
    /// The reading, in milliseconds since 1970.
    reading_ms: u64,
    read_at: Instant,
}

impl Clock {
    fn starting_at(reading_ms: u64) -> Self {
        Self { reading_ms, read_at: Instant::now() }
    }

    /// Reads the cluster's clock. The user may have the permission for only one of INFO and TIME.
    pub fn of_cluster(target: &mut Target) -> Result<Self, Failure> {
        let info = Info::of(&target.ask(0, &[b"INFO", b"server"])?);
        if let Some(micros) = info.and_then(|info| info.number("server_time_usec")) {
            return Ok(Self::starting_at(micros / 1000));
        }

        if let [seconds, micros] = target.ask(0, &[b"TIME"])?.elements()
            && let Ok(seconds) = seconds.text().parse::<u64>()
            && let Ok(micros) = micros.text().parse::<u64>()
        {
            return Ok(Self::starting_at(
                seconds.saturating_mul(1000).saturating_add(micros / 1000),
            ));
        }

        warn("the cluster refuses INFO and TIME, so this machine's clock decides what has expired");
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self::starting_at(wall.as_millis() as u64))
    }

    /// The time, in milliseconds since 1970.
    pub fn now_ms(self) -> u64 {
        self.reading_ms.saturating_add(self.read_at.elapsed().as_millis() as u64)
    }
}
