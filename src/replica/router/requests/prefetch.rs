//! Loads the keys of a turn's reads and scripts into the CPU caches, several at a time.
//!
//! Even a request of these kinds that has to wait needs its key on arrival, for the size of its reply.
//! The front end does the same for the reads that need no turn.

use crate::replica::group::requests::pending::batch_of;
use crate::replica::group::{Group, Input};
use crate::request::{Command, Expected, expected};

/// The search for further reads ends after this many inputs.
const MAX_SEARCHED_INPUTS: usize = 4 * expected::MOST;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Prefetch {
    /// The number of the next reads whose keys are loaded.
    loaded: usize,
}

impl Prefetch {
    /// Prepares for an input, which the `rest` of the turn's inputs follow.
    #[inline]
    pub fn before(&mut self, group: &Group, input: &Input, rest: &[Input]) {
        if let Input::Request { request, auth, .. } = input
            && auth.calls.is_bundle()
            && let Some(batch) = batch_of(request).filter(|batch| batch.has_script())
        {
            self.loaded = 0;
            for scripts in batch.commands.chunks(expected::MOST) {
                group
                    .fsm()
                    .prefetch(&Expected::new(scripts.iter().filter_map(Command::expected_key)));
            }
            return;
        }

        let Some(key) = key_of_read(input) else { return };
        if self.loaded == 0 {
            let later_keys = rest.iter().take(MAX_SEARCHED_INPUTS).filter_map(key_of_read);
            let keys = Expected::new(std::iter::once(key).chain(later_keys));
            group.fsm().prefetch(&keys);
            self.loaded = keys.count();
        }
        self.loaded = self.loaded.saturating_sub(1);
    }
}

/// The database and the name of the key that an input reads first.
#[inline]
fn key_of_read(input: &Input) -> Option<(u8, &[u8])> {
    let Input::Request { request, .. } = input else { return None };
    let batch = batch_of(request).filter(|batch| batch.has_script() || !batch.is_write())?;
    batch.commands.first()?.expected_key()
}
