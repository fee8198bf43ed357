//! I/O that the event loop starts, and whose result it takes later without waiting.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tokio::task::{JoinHandle, spawn_local};

/// A place for one task. So a disk or a peer that hangs can't make tasks pile up.
pub(crate) struct Job<T> {
    task: Option<JoinHandle<T>>,
}

impl<T> Default for Job<T> {
    fn default() -> Self {
        Self { task: None }
    }
}

impl<T: 'static> Job<T> {
    /// Runs `work` as a task of the event loop's thread, unless the previous task still runs.
    pub fn start(&mut self, work: impl Future<Output = T> + 'static) {
        if !self.is_running() {
            self.task = Some(spawn_local(work));
        }
    }

    /// Whether a task was started, and hasn't finished.
    pub fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }

    /// Returns the result of a task that has finished, once. A task that has panicked has none.
    pub fn take_result(&mut self) -> Option<T> {
        let task = self.task.take_if(|task| task.is_finished())?;
        match pin!(task).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result.ok(),
            Poll::Pending => None,
        }
    }
}
