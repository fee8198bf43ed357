//! Makes a panic end the process, and adds to its message what the operator can do.
//!
//! No profile has `panic = "abort"`. Lua raises its errors with `longjmp`, which with MSVC unwinds
//! the Rust frames in between, so there each error of a script would abort the node.

use std::path::PathBuf;

use super::logging;
use crate::replica::group::requests::applying::Applying;
use crate::request::Key;

/// The variable with the name of a planted panic. Only a build with debug assertions reads it.
const PLANTED: &str = "RAFTCACHE_PLANTED_PANIC";

/// Makes each panic abort the process, after the hooks that were set before have run.
///
/// Without this, tokio and mlua would catch a panic, and the program would go on without a task or
/// with a half-changed state.
pub fn abort_process() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Spawns a task that panics, if a test has planted a panic with the name `task`.
pub fn spawn_planted(runtime: &tokio::runtime::Handle) {
    if planted() == Some(Key::new("task")) {
        runtime.spawn(async { panic!("a test has planted a panic in this task") });
    }
}

/// The name of a key whose write is to make this node panic in a test, or of a script's command.
pub(crate) fn planted() -> Option<Key> {
    std::env::var(PLANTED).ok().filter(|_| cfg!(debug_assertions)).map(Key::new)
}

/// Makes a panic while an entry is applied log the entry's index, and how to recover.
pub fn explain_in_log(data_dir: PathBuf) {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        let Some(index) = Applying::index() else { return };
        let reason = panic.payload_as_str().unwrap_or("no reason is given");
        logging::finish(format!(
            "cached: this node has panicked while it applied entry {index} ({reason}). Please \
             report that. If all nodes crash at this entry, even after a restart, run \
             `cached rewind --data-dir {} --before {index} --uncommitted FILE` and restore FILE; \
             the manual has the steps in operate/recover.md#an-entry-crashes-every-node\n",
            data_dir.display()
        ));
    }));
}
