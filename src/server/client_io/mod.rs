//! The front ends as the event loop sees them: one on its own thread, or several on I/O threads.
//!
//! This folder owns the ports for clients and the I/O threads. Only `node_view` lets a front end
//! read from the router, and only on the thread of the event loop.

mod exchange;
mod io_thread;
mod io_threads;
mod node_view;
pub mod ports;
#[cfg(test)]
mod tests;

use std::io;
use std::time::{Duration, Instant};

use super::queues::bell::Bell;
use crate::replica::group::Input;
use crate::replica::router::Router;
use crate::server::frontend::{Frontend, Output, Sockets, TcpSockets};
use io_threads::IoThreads;

/// The front ends of a node, with the poll in which the event loop waits.
pub(super) enum FrontEnds {
    /// The only front end. The event loop waits in its poll.
    Local(Box<Frontend>),
    /// Front ends on I/O threads, and a poll without clients for the event loop.
    Threads(IoThreads, Box<TcpSockets>),
}

impl FrontEnds {
    /// Starts threads for the front ends, unless there is only one. Returns them with the bell that
    /// ends a [wait](Self::wait).
    pub fn start(frontends: Vec<Frontend>) -> io::Result<(Self, Bell)> {
        match <[_; 1]>::try_from(frontends) {
            Ok([only]) => {
                let bell = Bell::new(only.sockets().wake());
                Ok((Self::Local(Box::new(only)), bell))
            }
            Err(several) => {
                let sockets = Box::new(TcpSockets::new()?);
                let bell = Bell::new(sockets.wake());
                Ok((Self::Threads(IoThreads::start(several, bell.clone())?, sockets), bell))
            }
        }
    }

    /// The poll in which the event loop waits.
    pub fn sockets(&mut self) -> &mut TcpSockets {
        match self {
            Self::Local(frontend) => frontend.sockets_mut(),
            Self::Threads(_, sockets) => sockets,
        }
    }

    /// Waits up to `timeout` until a socket is ready or the bell rings.
    pub fn wait(&mut self, timeout: Duration, router: &Router) -> io::Result<()> {
        match self {
            Self::Local(frontend) => frontend.wait(timeout, router),
            Self::Threads(_, sockets) => sockets.poll(timeout, |_, _| ()),
        }
    }

    /// Whether [`Self::serve`] has work that no poll will report again.
    pub fn have_news(&self) -> bool {
        matches!(self, Self::Threads(threads, _) if threads.has_news())
    }

    /// Takes what clients have sent, and serves the reads that need no turn.
    pub fn serve(&mut self, router: &mut Router) -> io::Result<()> {
        match self {
            Self::Local(frontend) if frontend.has_ready_clients() => {
                self.deliver(std::iter::empty(), router);
                Ok(())
            }
            Self::Local(_) => Ok(()),
            Self::Threads(threads, _) => threads.poll(router),
        }
    }

    /// Whether inputs or connections wait for a turn.
    pub fn needs_turn(&self) -> bool {
        match self {
            // A front end that was woken needs a round, and each turn ends with one.
            Self::Local(frontend) => frontend.sockets().was_woken || frontend.needs_turn(),
            Self::Threads(threads, _) => threads.needs_turn(),
        }
    }

    /// The time at which a turn is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        match self {
            Self::Local(frontend) => frontend.wake_at(),
            Self::Threads(threads, _) => Some(threads.view_due_at),
        }
    }

    /// Moves the inputs for a turn into an empty list.
    pub fn take_inputs(&mut self, inputs: &mut Vec<Input>, router: &mut Router) -> io::Result<()> {
        match self {
            Self::Local(frontend) => {
                frontend.take_inputs(inputs);
                frontend.renew_budget();
            }
            Self::Threads(threads, _) => {
                threads.poll(router)?;
                threads.take_inputs(inputs);
            }
        }
        Ok(())
    }

    /// Hands over the outputs of a turn.
    pub fn deliver(&mut self, outputs: impl Iterator<Item = Output>, router: &mut Router) {
        match self {
            Self::Local(frontend) => {
                frontend.sockets_mut().was_woken = false;
                frontend.shared().note_claimed(router.claimed_bytes());
                frontend.deliver(outputs, router);
            }
            Self::Threads(threads, _) => threads.deliver(outputs, router),
        }
    }
}
