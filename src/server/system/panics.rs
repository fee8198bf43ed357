//! Adds to the message of a panic which entry was being applied, and what the operator can do.

use std::path::PathBuf;

use super::logging;
use crate::group::requests::applying::Applying;
use crate::request::Key;

/// The variable with the key of a planted panic. Only a build with debug assertions reads it.
const PLANTED: &str = "RAFTCACHE_PLANTED_PANIC";

/// The key whose write is to make this node panic, in a test.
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
             the manual has the steps under \"An entry crashes every node\"\n",
            data_dir.display()
        ));
    }));
}
