//! A thread for work that would hold up the ordering thread, such as the cryptography of a
//! handshake. Each job belongs to a connection, which is woken when the job is done.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::{io, thread};

use tokio::sync::oneshot;

/// Maximum number of waiting jobs. It lets the default number of clients connect all at once.
const MAX_JOBS: usize = 10_240;

/// The number of a connection, and the work for it.
type Queued = (u64, Box<dyn FnOnce() + Send>);

/// The queue of a thread, which ends with the last clone. The default has no thread: it runs each
/// job at once and wakes no connection.
#[derive(Clone, Default)]
pub struct Worker(Option<SyncSender<Queued>>);

/// The future result of some work. Dropping it cancels work that hasn't begun.
pub struct Job<T>(oneshot::Receiver<T>);

impl<T> Job<T> {
    /// Takes the result, if the work is done.
    pub fn take(&mut self) -> Option<T> {
        self.0.try_recv().ok()
    }
}

impl Worker {
    /// Starts a thread that calls `prepare` once, and `wake` after each job.
    pub fn start(
        name: &str,
        prepare: fn(),
        wake: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, jobs) = sync_channel::<Queued>(MAX_JOBS);
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            prepare();
            for (id, work) in jobs {
                work();
                wake(id);
            }
        })?;
        Ok(Self(Some(queue)))
    }

    /// Queues work for connection `id`. Returns `None` if the queue is full.
    pub fn submit<T: Send + 'static>(
        &self,
        id: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<Job<T>> {
        let (result, job) = oneshot::channel();
        let run = move || {
            if !result.is_closed() {
                let _ = result.send(work());
            }
        };
        match &self.0 {
            Some(queue) => queue.try_send((id, Box::new(run))).ok()?,
            None => run(),
        }
        Some(Job(job))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn the_queue_is_bounded_and_dropped_jobs_are_skipped() {
        let ((wake, woken), (release, gate)) = (channel(), channel());
        let worker = Worker::start("test", || (), move |id| wake.send(id).unwrap()).unwrap();
        let mut first = worker.submit(7, move || gate.recv().unwrap()).unwrap();
        let submit = |_| worker.submit::<()>(8, || panic!("the job was cancelled"));
        let queued = (0..2 * MAX_JOBS).filter_map(submit).count();
        assert!(queued <= MAX_JOBS && first.take().is_none());
        release.send("done").unwrap();
        assert_eq!((woken.recv(), first.take()), (Ok(7), Some("done")));
        drop(worker);
        assert_eq!(woken.iter().count(), queued);
    }
}
