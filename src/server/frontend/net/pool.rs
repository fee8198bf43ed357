//! The threads that help the event loop to read and write the sockets of clients (`--io-threads`).
//!
//! The event loop grants each connection a [`Transfer`], and divides the connections among the threads.
//! It takes a share itself, and then waits until it has all connections back. A thread only calls the
//! socket and TLS. It decodes nothing, and sees only the state of its connections. So requests run
//! in the same order with any number of threads.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::{io, thread};

use super::connection::{Connection, Transfer};

/// A connection that has left the front end for a transfer.
pub struct Task {
    pub id: u64,
    pub connection: Box<Connection>,
    pub transfer: Transfer,
}

/// The queues to a thread and back. The thread exits when they are dropped.
struct Helper {
    tasks: Sender<Vec<Task>>,
    finished: Receiver<Vec<Task>>,
}

/// See the [module](self).
pub struct SocketPool {
    helpers: Vec<Helper>,
    /// The smallest number of sockets that the threads share.
    least_sockets: usize,
}

impl SocketPool {
    /// Starts the threads. Their number includes the caller's thread, so 1 starts none.
    pub fn start(threads: usize, least_sockets: usize) -> io::Result<Self> {
        let helpers = (1..threads).map(Helper::start).collect::<io::Result<_>>()?;
        Ok(Self { helpers, least_sockets })
    }

    /// Whether other threads would help with this many sockets.
    #[inline]
    pub fn is_worth_using(&self, sockets: usize) -> bool {
        !self.helpers.is_empty() && sockets >= self.least_sockets
    }

    /// Runs the transfers of all tasks, and returns the tasks in the same order.
    pub fn run(&self, mut tasks: Vec<Task>) -> Vec<Task> {
        let helpers = if self.is_worth_using(tasks.len()) { &self.helpers[..] } else { &[] };
        let share = tasks.len().div_ceil(helpers.len() + 1);

        let mut busy = Vec::new();
        for helper in helpers {
            if tasks.is_empty() {
                break;
            }
            let last_tasks = tasks.split_off(tasks.len().saturating_sub(share));
            helper.tasks.send(last_tasks).expect("only a panic ends an I/O thread");
            busy.push(helper);
        }

        run_all(&mut tasks);
        for helper in busy.into_iter().rev() {
            tasks.extend(helper.finished.recv().expect("only a panic ends an I/O thread"));
        }
        tasks
    }
}

impl Helper {
    fn start(number: usize) -> io::Result<Self> {
        let (tasks, queued) = channel::<Vec<Task>>();
        let (report, finished) = channel();
        thread::Builder::new().name(format!("io-{number}")).spawn(move || {
            for mut tasks in queued {
                run_all(&mut tasks);
                // This fails only if the event loop has panicked meanwhile.
                let _ = report.send(tasks);
            }
        })?;
        Ok(Self { tasks, finished })
    }
}

fn run_all(tasks: &mut [Task]) {
    for Task { connection, transfer, .. } in tasks {
        connection.run_transfer(transfer);
    }
}
