//! Logs how much of its files a starting node has read, so that a long start doesn't look like a hang.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::wal::StdDisk;

/// The time between two lines.
const INTERVAL: Duration = Duration::from_secs(3);

/// Runs `open`, which reads the snapshot and the log of the node with this name.
pub fn log_during<T, E>(
    name: &str,
    disk: &StdDisk,
    open: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let started_at = Instant::now();
    let bytes_before = disk.read_bytes();
    let read_mib = || (disk.read_bytes() - bytes_before) >> 20;

    let result = thread::scope(|scope| {
        let (_is_reading, end) = channel::<()>();
        let log_progress = move || {
            while end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                log::info!("{name} is reading its snapshot and its log: {} MiB so far", read_mib());
            }
        };
        // The node starts without these lines if the system refuses a thread.
        let _ =
            thread::Builder::new().name("progress".to_owned()).spawn_scoped(scope, log_progress);
        open()
    });

    if result.is_ok() && read_mib() > 0 {
        let seconds = started_at.elapsed().as_secs_f64();
        log::info!("{name} has read its snapshot and its log in {seconds:.1} s");
    }
    result
}
