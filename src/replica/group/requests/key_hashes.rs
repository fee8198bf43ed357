//! The keys by which a request has to follow the writes of other connections.

use smallvec::SmallVec;

use crate::request::{Batch, Command, Key};
use crate::types::base::key::HIDDEN;

/// The [fingerprint](Key::fingerprint) of a key. A collision only lets a request wait.
pub type KeyHash = u64;

/// The keys of one batch.
pub type KeyHashes = SmallVec<KeyHash, 2>;

/// Stands for all keys.
pub const ANY_KEY: KeyHash = 0;

/// A batch with more keys counts as one of all keys, because noting each takes too long.
pub const MAX_KEYS: usize = 10_000;

/// Returns the keys that a batch names, or only [`ANY_KEY`].
pub fn key_hashes(batch: &Batch) -> KeyHashes {
    let steps = || batch.commands.iter().flat_map(Command::steps);
    let lists = || {
        steps().filter_map(|step| if let Command::Many(many) = step { Some(many) } else { None })
    };
    let count = batch.parts() + lists().map(|many| many.count()).sum::<usize>();
    if count > MAX_KEYS || steps().any(|step| matches!(step, Command::Clear { .. })) {
        return KeyHashes::from(&[ANY_KEY]);
    }

    let mut hashes = KeyHashes::from_iter(batch.guards.iter().map(|guard| guard.key.fingerprint()));
    for command in &batch.commands {
        // All scripts share their hidden keys, and so do all messages.
        let shares_hidden =
            matches!(command, Command::Call(call) if call.is_script() || call.publishes());
        command.each_key(&mut |key: &Key| {
            if key.db != HIDDEN || !shares_hidden {
                hashes.push(key.fingerprint());
            }
        });
    }
    for single in lists().flat_map(Command::all_of) {
        single.each_key(&mut |key| hashes.push(key.fingerprint()));
    }
    hashes
}

/// Whether a batch names one of some keys, of which there is at least one. `has` looks up a hash.
pub fn names_any(batch: &Batch, has: impl Fn(KeyHash) -> bool) -> bool {
    key_hashes(batch).into_iter().any(|key| key == ANY_KEY || has(key) || has(ANY_KEY))
}
