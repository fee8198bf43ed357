//! Shows the cluster that the tool of an import is alive.
//!
//! A leader warns if no step arrives for 30 seconds. But the import may wait much longer for its source,
//! in a read that blocks. So a thread with its own connection stores steps that stay at their position.
//! If the import has moved on meanwhile, the cluster skips such a step.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::position::Position;
use super::target::Target;
use crate::args::Options;

/// The time between two steps.
const INTERVAL: Duration = Duration::from_secs(10);

/// The thread ends when this is dropped.
pub struct Heartbeat {
    _stop: Sender<()>,
}

impl Heartbeat {
    /// Starts the thread for the import with this [`run`](Position::run).
    pub fn start(options: Options, addresses: Vec<String>, run: u64) -> Self {
        let (stop, stopped) = mpsc::channel();
        thread::spawn(move || {
            let mut target = Target::new(&options, addresses);
            let mut last_position = None;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // While shards differ in their positions, some may still be at the last common one.
                last_position = own_position(&mut target, run).or(last_position);
                if let Some(position) = &last_position {
                    // The import's own connection reports a cluster that fails.
                    let _ = target.repeat_position(position.clone());
                }
            }
        });
        Self { _stop: stop }
    }
}

/// The stored position, unless the import has ended, and another tool may have begun one and died.
fn own_position(target: &mut Target, run: u64) -> Option<String> {
    let position = target.state().ok()?.position;
    (Position::parse(&position)?.run == run).then_some(position)
}
