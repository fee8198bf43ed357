//! One I/O thread: it runs the rounds of a front end, between two visits to its mailbox.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::exchange::{Exchange, Mail};
use super::node_view::usage;
use crate::protocol::node_context::ProcessUsage;
use crate::replica::group::{Counts, Input};
use crate::request::directory::Directory;
use crate::request::{Availability, Health, MemoryLimit};
use crate::server::frontend::{Frontend, Host, Sockets};
use crate::server::system::platform;
use crate::types::hidden::sources::ScriptSources;

/// An I/O thread runs a round at least this often, so that its rate of requests is current.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// A longer time between two rounds means that the whole process was paused.
const LONGEST_GAP: Duration = LONGEST_SLEEP.saturating_add(Duration::from_millis(100));

/// If the event loop has been silent for this long, it hangs, and clients should use another node.
const HANGS_AFTER: Duration = Duration::from_secs(2);

/// A front end, and the steps that its thread repeats.
pub struct IoThread<S> {
    pub frontend: Frontend<S>,
    mail: Mail,
    host: ThreadHost,
}

/// Reports that the thread has exited. Without this, its clients would wait for ever after a panic.
impl<S> Drop for IoThread<S> {
    fn drop(&mut self) {
        self.host.exchange.fail(io::Error::other("an I/O thread has exited"));
    }
}

impl<S: Sockets> IoThread<S> {
    pub fn new(frontend: Frontend<S>, position: usize, exchange: Arc<Exchange>) -> Self {
        let host = ThreadHost { exchange, position, silence: Silence::default() };
        Self { frontend, mail: Mail::default(), host }
    }

    /// Serves the clients until the event loop ends.
    pub fn run(mut self) {
        if let Err(error) = self.run_rounds() {
            self.host.exchange.fail(error);
        }
    }

    fn run_rounds(&mut self) -> io::Result<()> {
        self.host.exchange.has_begun.wait();
        loop {
            let timeout = self.hand_over();
            self.wait(timeout)?;
            if !self.take_mail() {
                return Ok(());
            }
            self.run_round();
        }
    }

    /// Leaves the inputs for the ordering thread. Returns how long this thread can sleep.
    pub fn hand_over(&mut self) -> Duration {
        let ThreadHost { exchange, position, .. } = &self.host;
        if exchange.are_inputs_taken(*position) {
            self.frontend.renew_budget();
        }

        let has_budget = self.frontend.has_budget();
        let is_idle = !self.frontend.needs_round();
        let leave = |inputs: &mut _| exchange.hand_over(*position, inputs, has_budget, is_idle);
        let sleeps = self.frontend.with_inputs(leave);

        let until = |at: Instant| at.saturating_duration_since(Instant::now()).min(LONGEST_SLEEP);
        if sleeps { self.frontend.wake_at().map_or(LONGEST_SLEEP, until) } else { Duration::ZERO }
    }

    pub fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        self.frontend.wait(timeout, &self.host)
    }

    /// Takes the outputs for the next round. Returns false if the event loop has ended.
    pub fn take_mail(&mut self) -> bool {
        let is_running = self.host.exchange.take_mail(self.host.position, &mut self.mail);
        self.mail.served = Vec::new();
        is_running
    }

    pub fn run_round(&mut self) {
        if let Some(renewed_at) = self.host.exchange.view.checked_at() {
            self.host.silence.note_round(Instant::now(), renewed_at);
        }
        let reply_bytes = std::mem::take(&mut self.mail.reply_bytes);
        self.frontend.deliver(self.mail.outputs.drain(..), &mut self.host);
        self.frontend.shared().note_delivered(reply_bytes);
    }
}

/// The time for which an I/O thread has run without a sign of the event loop.
#[derive(Default)]
struct Silence {
    length: Duration,
    last_round_at: Option<Instant>,
    /// The time of the last sign.
    renewed_at: Option<Instant>,
}

impl Silence {
    fn note_round(&mut self, now: Instant, renewed_at: Instant) {
        if self.renewed_at != Some(renewed_at) {
            *self = Self { renewed_at: Some(renewed_at), ..Self::default() };
        }

        // A pause says nothing about the event loop.
        let gap = now.saturating_duration_since(self.last_round_at.unwrap_or(renewed_at));
        if gap <= LONGEST_GAP {
            self.length += gap;
        }
        self.last_round_at = Some(now);
    }
}

/// A front end on an I/O thread asks the view each time, because a copy would be outdated for the
/// requests that arrive during a round.
struct ThreadHost {
    exchange: Arc<Exchange>,
    position: usize,
    silence: Silence,
}

impl Host for ThreadHost {
    fn seed(&self) -> u64 {
        platform::random_u128() as u64
    }

    fn usage(&self) -> ProcessUsage {
        usage()
    }

    fn counts(&self) -> Counts {
        self.exchange.view.state().counts
    }

    fn has_shards(&self) -> bool {
        self.exchange.view.has_shards()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.exchange.view.state().memory
    }

    fn availability(&self) -> Availability {
        let availability = self.exchange.view.state().availability;
        let hangs = self.silence.length >= HANGS_AFTER;
        if hangs && availability.error().is_none() { Availability::NoLeader } else { availability }
    }

    fn health(&self) -> Health {
        self.exchange.view.state().health.clone()
    }

    fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.exchange.view.state().directory)
    }

    fn script_sources(&self) -> Arc<ScriptSources> {
        Arc::clone(&self.exchange.view.state().script_sources)
    }

    fn has_notices(&self) -> bool {
        self.exchange.has_notices(self.position)
    }

    fn hand_over_at_once(&self, front_end: usize, inputs: &mut Vec<Input>) {
        self.exchange.hand_over_at_once(front_end, inputs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::queues::bell::Bell;

    /// The availability after rounds at these times, in milliseconds since the last turn.
    fn availability_after(rounds_ms: &[u64]) -> Availability {
        let exchange = Arc::new(Exchange::new(Vec::new(), Bell::default()));
        exchange.view.state().availability = Availability::Serving;
        let mut host = ThreadHost { exchange, position: 0, silence: Silence::default() };

        let renewed_at = Instant::now();
        for &ms in rounds_ms {
            host.silence.note_round(renewed_at + Duration::from_millis(ms), renewed_at);
        }
        host.availability()
    }

    #[test]
    fn clients_are_sent_away_if_the_event_loop_hangs_but_not_after_a_pause_of_the_process() {
        assert_eq!(availability_after(&[500, 1500, 1999]), Availability::Serving);
        assert_eq!(availability_after(&[500, 1500, 2000]), Availability::NoLeader);

        assert_eq!(availability_after(&[20, 60_000, 60_001]), Availability::Serving);
        assert_eq!(availability_after(&[1000, 3200, 5400]), Availability::Serving);
        assert_eq!(availability_after(&[1000, 2200, 3200]), Availability::NoLeader);
        assert_eq!(availability_after(&[20, 60_000, 61_000, 62_000]), Availability::NoLeader);
    }
}
