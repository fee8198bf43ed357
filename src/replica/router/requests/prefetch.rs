//! Loads the keys of a turn's reads into the CPU caches, several at a time.
//!
//! Even a read that has to wait needs its key on arrival, for the size of its reply. The front end
//! does the same for the reads that need no turn.

use crate::replica::group::requests::pending::reads_of;
use crate::replica::group::{Group, Input};
use crate::request::{Expected, expected};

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
pub(crate) fn key_of_read(input: &Input) -> Option<(u8, &[u8])> {
    let Input::Request { request, .. } = input else { return None };
    reads_of(request)?.commands.first()?.expected_key()
}
