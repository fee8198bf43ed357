//! The tunnels that a sending node has given up, but in which blocking pops still await their outcome.
//!
//! A receiving node without a leader sends its sending nodes away, and ends each blocking command that
//! has no attempt in flight. The remaining attempts may still be committed, and their elements would be
//! lost with their tunnel. So that tunnel *lingers* beside the link's next one, until these pops have
//! their replies, or the receiving node falls silent. That node replies by a deadline of its own.
//! Either node waits for them when it stops, as long as its stop may take.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::errors::unknown;
use super::link::Traffic;
use super::pulse::{Beat, Pulse};
use crate::raft::Time;
use crate::replica::group::{Ticket, Tunnel};

#[derive(Debug)]
struct Lingering {
    pops: BTreeSet<Ticket>,
    pulse: Pulse,
}

/// The lingering tunnels, by their numbers.
#[derive(Debug, Default)]
pub struct LingeringTunnels(BTreeMap<u64, Lingering>);

impl LingeringTunnels {
    /// Handles an event of a tunnel, if that lingers.
    pub fn on_tunnel(&mut self, now: Time, tunnel: u64, event: Tunnel, out: &mut Traffic) {
        let Some(lingering) = self.0.get_mut(&tunnel) else { return };
        lingering.pulse.heard_at = now;

        match event {
            Tunnel::Reply(ticket, reply) if lingering.pops.remove(&ticket) => {
                out.replies.push((ticket, reply));
            }
            Tunnel::End(connection_id) => out.closed.push(connection_id),
            Tunnel::Closed => self.remove(tunnel, out),
            _ => {}
        }
    }

    /// Forgets the pop of a connection that has ended.
    pub fn end(&mut self, connection_id: u64, out: &mut Traffic) {
        for (&tunnel, lingering) in &mut self.0 {
            if lingering.pops.extract_if(.., |pop| pop.connection == connection_id).count() > 0 {
                out.events.push((tunnel, Tunnel::End(connection_id)));
            }
        }
    }

    /// Takes over the tunnels that the links have just given up, sends heartbeats, and closes the
    /// tunnels that have no pop left, or are silent.
    pub fn run_timers(&mut self, now: Time, timeout: Duration, out: &mut Traffic) {
        for (tunnel, pops) in out.given_up.drain(..) {
            self.0.insert(tunnel, Lingering { pops, pulse: Pulse::starting(now, timeout) });
        }

        let mut ended = Vec::new();
        for (&tunnel, Lingering { pops, pulse }) in &mut self.0 {
            match pulse.beat(now, timeout) {
                None => {}
                Some(Beat::Alive) if !pops.is_empty() => out.events.push((tunnel, Tunnel::Alive)),
                Some(Beat::Alive | Beat::Silence) => ended.push(tunnel),
            }
        }
        for tunnel in ended {
            out.events.push((tunnel, Tunnel::Closed));
            self.remove(tunnel, out);
        }
    }

    /// The time at which [`Self::run_timers`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        self.0.values().map(|lingering| lingering.pulse.due_at).min()
    }

    fn remove(&mut self, tunnel: u64, out: &mut Traffic) {
        if let Some(lingering) = self.0.remove(&tunnel) {
            out.replies.extend(lingering.pops.into_iter().map(|pop| (pop, unknown())));
        }
    }
}
