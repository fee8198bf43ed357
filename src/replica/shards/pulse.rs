//! The heartbeats at one end of a tunnel.

use std::time::Duration;

use crate::raft::Time;

/// What one end of a tunnel has to do at a beat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beat {
    /// It sends a heartbeat.
    Alive,
    /// It closes the tunnel, because the other end has been silent for half the request timeout.
    Silence,
}

/// The time of the other end's last sign of life, and that of this end's next heartbeat.
#[derive(Debug, Default)]
pub struct Pulse {
    pub heard_at: Time,
    pub due_at: Time,
}

impl Pulse {
    /// Returns the pulse of a tunnel that is being opened.
    pub fn starting(now: Time, timeout: Duration) -> Self {
        Self { heard_at: now, due_at: now + timeout / 10 }
    }

    /// Returns the beat that is due, if there is one.
    pub fn beat(&mut self, now: Time, timeout: Duration) -> Option<Beat> {
        if now < self.due_at {
            return None;
        }
        self.due_at = now + timeout / 10;
        Some(if self.is_silent(now, timeout) { Beat::Silence } else { Beat::Alive })
    }

    /// Whether the other end has been silent for half the request timeout.
    pub fn is_silent(&self, now: Time, timeout: Duration) -> bool {
        now.since(self.heard_at) > timeout / 2
    }
}
