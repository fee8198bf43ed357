//! The system calls that a node can do without, and whether a seccomp filter lets it make them.
//!
//! A filter may kill a process at a call that it forbids, as Debian's unit for Redis does. A process
//! can't read its filter. So if it has one, a child process makes each optional call first.

use std::sync::LazyLock;

use rustix::io::retry_on_intr;
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};

/// A system call that is left out if it would kill the process.
pub(super) struct OptionalCall {
    /// The name by which a filter allows it.
    name: &'static str,
    /// What the node loses if the system forbids this call.
    consequence: &'static str,
    /// Makes the call. It must not allocate or lock, because it also runs right after a fork.
    call: fn() -> i32,
    is_survivable: LazyLock<bool>,
}

/// Asks for the state of the wall clock.
pub(super) static ADJTIMEX: OptionalCall = OptionalCall {
    name: "adjtimex",
    consequence: "the wall clock counts as unsynchronised",
    // SAFETY: the struct holds only numbers. With `modes` 0, the call only fills it.
    call: || unsafe { libc::adjtimex(&mut std::mem::zeroed()) },
    is_survivable: LazyLock::new(|| ADJTIMEX.try_first()),
};

/// Lowers the priority of the calling thread.
pub(super) static SETPRIORITY: OptionalCall = OptionalCall {
    name: "setpriority",
    consequence: "all threads have the same priority",
    call: || rustix::process::nice(10).unwrap_or(-1),
    is_survivable: LazyLock::new(|| SETPRIORITY.try_first()),
};

impl OptionalCall {
    /// Makes the call and returns its result, or returns `None` if the filter forbids it.
    pub(super) fn make(&self) -> Option<i32> {
        self.is_survivable.then(self.call)
    }

    fn try_first(&self) -> bool {
        let is_survivable = !may_have_filter() || child_survives(self.call);
        if !is_survivable {
            let Self { name, consequence, .. } = self;
            log::info!("a filter of system calls may forbid {name}, so {consequence}");
        }
        is_survivable
    }
}

/// Finds out which optional calls the process may make. A node does this before it loads its data,
/// because a fork takes longer the more memory a process has.
pub fn try_optional_calls() {
    for optional in [&ADJTIMEX, &SETPRIORITY] {
        LazyLock::force(&optional.is_survivable);
    }
}

fn may_have_filter() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mode = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
    mode.is_none_or(|mode| mode.trim() != "0")
}

/// Whether a child process exits normally after the call. False if no child can be started.
fn child_survives(call: fn() -> i32) -> bool {
    // SAFETY: the child only makes system calls, so it needs no lock that another thread has held.
    let forked = unsafe { libc::fork() };
    if forked == 0 {
        // A child that is killed must leave no core dump, which would look like a crash of the node.
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        call();
        // SAFETY: this ends the child without running any code of its parent.
        unsafe { libc::_exit(0) };
    }
    if forked < 0 {
        return false;
    }

    let ended = retry_on_intr(|| waitpid(Pid::from_raw(forked), WaitOptions::empty()));
    matches!(ended, Ok(Some((_, status))) if status.exit_status() == Some(0))
}
