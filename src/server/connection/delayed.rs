//! Requests and replies that have to wait: because of CLIENT PAUSE, or because the client asked for
//! a delay (DEBUG SLEEP).
//!
//! Nothing behind them is read in the meantime, so the node wouldn't notice that the client has
//! disconnected. It therefore checks from time to time. It does the same while another request has
//! to finish before the next one is decoded, as WAIT and KEYS have to.

use std::future::pending;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::Connection;
use super::state::SlotReply;
use crate::group::{Input, Ticket};
use crate::request::Request;
use crate::server::os;

/// The last decoded request, if it can't be executed or answered yet.
pub enum Delayed {
    /// A request that waits for the end of a pause.
    Request(Request),
    /// A reply that is sent at this time.
    Reply(Bytes, Instant),
}

impl Delayed {
    /// The approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Request(request) => request.size_bytes(),
            Self::Reply(bytes, _) => bytes.len(),
        }
    }
}

/// Time between two checks whether the client is still connected. A client that has closed its
/// sending side gets its reply if that takes no longer than this.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);

/// What a delayed request or reply waits for.
enum Until {
    Pause { is_write: bool },
    Moment(Instant),
}

impl Connection {
    /// Returns when to check next whether the client is still connected. `None` if no request keeps
    /// the connection from being read, because reading and writing show it anyway. Fails if the
    /// client has disconnected.
    pub(super) fn next_liveness_check(&self) -> io::Result<Option<Instant>> {
        if !self.state.borrow().is_stalled() {
            self.checked_at.set(None);
            return Ok(None);
        }
        let now = Instant::now();
        let mut checked_at = self.checked_at.get().unwrap_or(now);
        if now.duration_since(checked_at) >= LIVENESS_INTERVAL {
            if os::has_hung_up(&self.stream) {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            checked_at = now;
        }
        self.checked_at.set(Some(checked_at));
        Ok(Some(checked_at + LIVENESS_INTERVAL))
    }

    /// Waits until the delayed request or reply is due, and returns true. Returns false at
    /// `check_at`, when it is time for a liveness check. Waits forever if `check_at` is `None`.
    pub(super) async fn wait_for_delayed(&self, check_at: Option<Instant>) -> bool {
        let Some(check_at) = check_at else { return pending().await };
        let until = self.state.borrow().delayed.as_ref().map(|(_, held)| match held {
            Delayed::Request(request) => Until::Pause { is_write: is_write(request) },
            Delayed::Reply(_, at) => Until::Moment(*at),
        });
        // If the node stops, the reply is due at once.
        let is_ending = self.state.borrow().closing;
        let over = async {
            match until {
                Some(Until::Pause { is_write }) => self.hub.registry.pause.over(is_write).await,
                Some(Until::Moment(_)) if is_ending => {}
                Some(Until::Moment(at)) => sleep_until(at).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = over => true,
            () = sleep_until(check_at) => false,
        }
    }

    /// Executes the delayed request, or sends the delayed reply.
    pub(super) fn execute_delayed(&self) {
        let Some((number, held)) = self.state.borrow_mut().delayed.take() else { return };
        match held {
            Delayed::Request(request) => {
                let ticket = Ticket { connection: self.id, number };
                self.hub.submit(Input::Request { ticket, request });
            }
            Delayed::Reply(bytes, _) => {
                self.set_reply(&mut self.state.borrow_mut(), number, SlotReply::Encoded(bytes));
            }
        }
        // The requests behind it in the input can be decoded now.
        self.write_replies();
    }
}

fn is_write(request: &Request) -> bool {
    match request {
        Request::Run { batch, .. } => batch.is_write(),
        _ => true,
    }
}
