//! The asynchronous tasks of the event loop's thread, such as handshakes, joins and writes of files.
//!
//! They share the links and the queues with the event loop, so they run on its thread, between two
//! turns. Their sockets, timers and signals are watched by tokio on another thread, which rings the bell
//! of the event loop when a task can continue. So tokio has no part in the path of a request.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::{io, thread};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use crate::server::queues::bell::Bell;

/// Tokio's runtime, on a thread that exits when this value is dropped.
pub(in crate::server) struct Runtime {
    pub handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Runtime {
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        thread::Builder::new().name("timers".to_owned()).spawn(move || {
            let _ = runtime.block_on(stopped);
            // This doesn't wait for a lookup of a host name that is still running.
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _stop: stop })
    }
}

/// Notes that a task can continue, and rings the bell.
struct Signal {
    is_woken: AtomicBool,
    bell: Bell,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.bell.ring();
    }
}

/// Runs the tasks of a set when the event loop asks for that.
pub(super) struct Tasks<'a> {
    set: &'a LocalSet,
    signal: Arc<Signal>,
}

impl<'a> Tasks<'a> {
    /// Wraps a set. The tasks that are already in it start after the next wait.
    pub fn new(set: &'a LocalSet, bell: Bell) -> Self {
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(false), bell });
        signal.wake_by_ref();
        Self { set, signal }
    }

    /// Whether a task can continue.
    pub fn are_woken(&self) -> bool {
        self.signal.is_woken.load(Ordering::SeqCst)
    }

    /// Runs the tasks that can continue. Tokio limits their number, and rings if any are left.
    pub fn run(&self) {
        self.signal.is_woken.store(false, Ordering::SeqCst);
        let waker = Waker::from(Arc::clone(&self.signal));
        let all = pin!(self.set.run_until(pending::<()>()));
        let _ = all.poll(&mut Context::from_waker(&waker));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use tokio::task::spawn_local;

    use super::*;

    #[test]
    fn new_tasks_and_their_timers_ring_the_bell() {
        const PATIENCE: Duration = Duration::from_secs(60);
        let runtime = Runtime::start().unwrap();
        let set = LocalSet::new();
        let _context = (runtime.handle.enter(), set.enter());
        let (wake, woken) = channel();
        let bell = Bell::new(Arc::new(move || wake.send(()).unwrap()));
        let tasks = Tasks::new(&set, bell.clone());
        let wait = |timeout: Duration| timeout.is_zero() || woken.recv_timeout(timeout).is_ok();

        for _ in 0..3 {
            // There are more tasks than tokio runs at a time.
            let sleep = |_| spawn_local(tokio::time::sleep(Duration::from_millis(5)));
            let sleepers = Vec::from_iter((0..200).map(sleep));
            while !sleepers.iter().all(|task| task.is_finished()) {
                assert!(bell.wait(PATIENCE, wait));
                if tasks.are_woken() {
                    tasks.run();
                }
            }
        }
    }
}
