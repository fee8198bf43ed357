//! Tells systemd that the node is still starting, and then that it is ready, if `supervised` asks
//! for that. A thread of its own sends the messages, because loading the data blocks the main thread.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::os;

/// The time between two extensions of the start's timeout.
const INTERVAL: Duration = Duration::from_secs(5);

/// Each extension lets the start take this much longer, counted from its arrival.
const EXTENSION: Duration = Duration::from_secs(60);

/// A start that systemd waits for. Dropping it ends the extensions of the timeout.
pub(in crate::server) struct SupervisedStart(Sender<()>);

impl SupervisedStart {
    /// Begins to extend the timeout.
    pub fn begin() -> io::Result<Self> {
        let (sender, ready) = channel();
        std::thread::Builder::new().name("systemd".to_owned()).spawn(move || {
            if let Err(error) = notify(&ready) {
                log::warn!("cannot notify systemd, as `supervised` asks: {error}");
            }
        })?;
        Ok(Self(sender))
    }

    /// Reports that the node is ready.
    pub fn finish(self) {
        // The thread has logged the reason if it has ended already.
        let _ = self.0.send(());
    }
}

fn notify(ready: &Receiver<()>) -> io::Result<()> {
    loop {
        // A lost extension must not prevent the last message, whose failure is reported.
        let _ = os::extend_start_timeout(EXTENSION);
        match ready.recv_timeout(INTERVAL) {
            Ok(()) => return os::notify_ready(),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}
