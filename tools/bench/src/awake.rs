//! Keeps all cores awake, like the kernel option `idle=poll`.
//!
//! In a virtual machine, a thread that wakes a sleeping core may lose its own core to the host for
//! milliseconds. The kernel counts that as processor time of the thread.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::Outcome;

/// Runs `work` while each core has a thread that spins whenever nothing else wants to run.
pub fn with_awake_cores(work: impl FnOnce() -> Outcome<()>) -> Outcome<()> {
    let (cores, is_done) =
        (sched_getaffinity(None).map_err(io::Error::from)?, &AtomicBool::new(false));
    thread::scope(|scope| {
        let cores = (0..CpuSet::MAX_CPU).filter(|&core| cores.is_set(core));
        let spinners: Vec<_> = cores.map(|core| scope.spawn(move || spin(core, is_done))).collect();
        let outcome = {
            // If `work` panics, the scope still waits for the threads.
            let _stop = SetOnDrop(is_done);
            work()
        };
        spinners.into_iter().try_for_each(|it| it.join().expect("a spinner does not panic"))?;
        outcome
    })
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn spin(core: usize, is_done: &AtomicBool) -> io::Result<()> {
    let mut only = CpuSet::new();
    only.set(core);
    sched_setaffinity(None, &only)?;
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: The call only reads the parameters, and 0 names the calling thread.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &parameters) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // There is no `spin_loop` hint, because a hypervisor may take a core away that pauses.
    while !is_done.load(Ordering::Relaxed) {}
    Ok(())
}
