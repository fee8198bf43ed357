//! The front ends as the event loop sees them: one on its own thread, or several on I/O threads.
//!
//! This folder owns the ports for clients and the I/O threads. Only `replica_view` lets a front end
//! read from the replica, and only on the thread of the event loop.

mod io_threads;
pub mod ports;
mod replica_view;

use std::future::poll_fn;
use std::io;
use std::time::Instant;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::frontend::{Frontend, Output};
use crate::group::Input;
use crate::router::Router;
use io_threads::IoThreads;

/// The front ends of a node.
pub(super) enum FrontEnds {
    /// The only one, with the descriptor that becomes readable when one of its sockets is ready.
    Local(Box<Frontend>, AsyncFd<mio::Registry>),
    Threads(IoThreads),
}

impl FrontEnds {
    /// Starts threads for the front ends, unless there is only one.
    #[expect(unsafe_code, reason = "tokio has to be promised that a descriptor stays open")]
    pub fn start(frontends: Vec<Frontend>) -> io::Result<Self> {
        let [only] = match <[_; 1]>::try_from(frontends) {
            Ok(only) => only,
            Err(several) => return IoThreads::start(several).map(Self::Threads),
        };
        let descriptor = only.sockets().descriptor()?;
        // SAFETY: the value owns its descriptor, which stays open and the same until it is dropped.
        let watched = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        Ok(Self::Local(Box::new(only), watched?))
    }

    /// Waits until [`FrontEnds::poll`] has something to do. Clients can't starve anything else,
    /// because this ends again only after the task has waited or yielded.
    pub async fn ready(&self) -> io::Result<()> {
        match self {
            Self::Local(_, events) => poll_fn(|cx| events.poll_read_ready(cx)).await?.clear_ready(),
            Self::Threads(threads) => threads.ready().await,
        }
        Ok(())
    }

    /// Takes what clients have sent, and serves the reads that need no turn.
    pub fn poll(&mut self, router: &mut Router) -> io::Result<()> {
        match self {
            Self::Local(frontend, _) => frontend.poll(router),
            Self::Threads(threads) => threads.poll(router),
        }
    }

    /// Whether inputs or connections wait for a turn.
    pub fn needs_turn(&self) -> bool {
        match self {
            Self::Local(frontend, _) => frontend.needs_turn(),
            Self::Threads(threads) => threads.needs_turn(),
        }
    }

    /// The time at which a turn is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        match self {
            Self::Local(frontend, _) => frontend.wake_at(),
            Self::Threads(threads) => Some(threads.view_due_at),
        }
    }

    /// Moves the inputs for a turn into an empty list.
    pub fn take_inputs(&mut self, inputs: &mut Vec<Input>, router: &mut Router) -> io::Result<()> {
        match self {
            Self::Local(frontend, _) => {
                frontend.take_inputs(inputs);
                frontend.renew_budget();
            }
            Self::Threads(threads) => {
                threads.poll(router)?;
                threads.take_inputs(inputs);
            }
        }
        Ok(())
    }

    /// Hands over the outputs of a turn.
    pub fn deliver(&mut self, outputs: impl Iterator<Item = Output>, router: &mut Router) {
        match self {
            Self::Local(frontend, _) => frontend.deliver(outputs, router),
            Self::Threads(threads) => threads.deliver(outputs, router),
        }
    }
}
