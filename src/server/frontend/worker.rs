//! A thread for work that would hold up the event loop, such as the cryptography of a
//! handshake. Each job belongs to a connection, which is woken when the job is done.

use std::collections::VecDeque;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::{io, thread};

use tokio::sync::oneshot;

/// Maximum number of waiting jobs of each priority. It lets the default number of clients connect
/// all at once.
const MAX_JOBS: usize = 10_240;

/// The number of a connection, and the work for it.
type Queued = (u64, Box<dyn FnOnce() + Send>);

/// The order in which waiting jobs run.
#[derive(Debug, Clone, Copy)]
pub enum Priority {
    /// The job completes earlier work, which would be lost if its client gave up.
    Begun,
    /// The job begins new work.
    New,
}

struct Queues {
    /// The waiting jobs, by their priority.
    jobs: Arc<Mutex<[VecDeque<Queued>; 2]>>,
    /// Carries one signal for each job.
    signals: Sender<()>,
}

impl Queues {
    fn push(&self, priority: Priority, job: Queued) -> Option<()> {
        let queue = &mut self.jobs.lock().expect("a panic aborts the process")[priority as usize];
        if queue.len() >= MAX_JOBS {
            return None;
        }
        queue.push_back(job);
        self.signals.send(()).ok()
    }
}

/// The queue of a thread, which ends when this is dropped. The default has no thread: it runs each
/// job at once and wakes no connection.
#[derive(Default)]
pub struct Worker(Option<Queues>);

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
        let (signals, signalled) = channel();
        let queues = Queues { jobs: Arc::default(), signals };
        let jobs = Arc::clone(&queues.jobs);
        let take_next = move |()| {
            let mut jobs = jobs.lock().expect("a panic aborts the process");
            jobs.iter_mut().find_map(VecDeque::pop_front)
        };

        thread::Builder::new().name(name.to_owned()).spawn(move || {
            prepare();
            for (id, work) in signalled.into_iter().filter_map(take_next) {
                work();
                wake(id);
            }
        })?;
        Ok(Self(Some(queues)))
    }

    /// Queues new work for connection `id`. Returns `None` if the queue is full.
    pub fn submit<T: Send + 'static>(
        &self,
        id: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<Job<T>> {
        self.submit_with(Priority::New, id, work)
    }

    /// Like [`Self::submit`], for work with any priority.
    pub(crate) fn submit_with<T: Send + 'static>(
        &self,
        priority: Priority,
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
            Some(queues) => queues.push(priority, (id, Box::new(run)))?,
            None => run(),
        }
        Some(Job(job))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begun_work_passes_new_work() {
        let (wake, woken) = channel();
        let (release, gate) = channel();
        let worker = Worker::start("test", || (), move |id| wake.send(id).unwrap()).unwrap();
        let _first = worker.submit_with(Priority::Begun, 1, move || gate.recv().unwrap());
        worker.submit(2, || ());
        worker.submit_with(Priority::Begun, 3, || ());

        release.send(()).unwrap();
        assert_eq!(Vec::from_iter(woken.iter().take(3)), [1, 3, 2]);
    }

    #[test]
    fn the_queue_is_bounded_and_dropped_jobs_are_skipped() {
        let (wake, woken) = channel();
        let (release, gate) = channel();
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
