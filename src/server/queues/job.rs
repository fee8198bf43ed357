//! I/O that the event loop starts, and whose result it takes later without waiting.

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
}
