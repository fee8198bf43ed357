//! The hashes of the keys that were prefetched or looked up last. A write looks its key up several
//! times, and hashes its name only once.

use std::ops::Range;

use super::hasher::Hasher;
use super::key_hash::KeyHash;
use crate::request::expected::Few;
use crate::types::base::key::KEY_BYTES;

/// A longer name isn't remembered, because copying and comparing it would save little.
const LONGEST_NAME_BYTES: usize = 256;

/// Names with their hashes, in the order in which they are expected.
#[derive(Debug, Default)]
pub struct Prefetched {
    names: Vec<u8>,
    /// The place of each name in `names`, and its hash.
    hashes: Vec<(Range<usize>, KeyHash)>,
    /// The number of names that were taken.
    taken: usize,
    /// The last name that wasn't expected, and its hash.
    other_name: Vec<u8>,
    other_hash: Option<KeyHash>,
}

impl Prefetched {
    /// Hashes names, and remembers them in place of the earlier ones.
    pub fn replace(&mut self, names: &[&[u8]], hasher: &Hasher) -> Few<KeyHash> {
        self.names.clear();
        // A lookup can have a name of megabytes.
        self.names.shrink_to(KEY_BYTES);
        self.hashes.clear();
        self.taken = 0;

        for name in names {
            let start = self.names.len();
            self.names.extend_from_slice(name);
            self.hashes.push((start..self.names.len(), hasher.key_hash(name)));
        }
        self.hashes.iter().map(|&(_, hash)| hash).collect()
    }

    /// Returns the hash of a name, and computes it only if it isn't known.
    #[inline]
    pub fn hash_of(&mut self, name: &[u8], hasher: &Hasher) -> KeyHash {
        if let Some(hash) = self.take(name) {
            return hash;
        }
        if let Some(hash) = self.other_hash.filter(|_| self.other_name == name) {
            return hash;
        }

        let hash = hasher.key_hash(name);
        if name.len() <= LONGEST_NAME_BYTES {
            name.clone_into(&mut self.other_name);
            self.other_hash = Some(hash);
        }
        hash
    }

    /// Takes the hash of a name if that is the next expected one, or the one that was taken last,
    /// because most writes look up their key before they change it.
    fn take(&mut self, name: &[u8]) -> Option<KeyHash> {
        if let Some(hash) = self.hash_at(self.taken, name) {
            self.taken += 1;
            return Some(hash);
        }
        self.hash_at(self.taken.checked_sub(1)?, name)
    }

    /// The hash at this position, if it belongs to this name.
    #[inline]
    fn hash_at(&self, position: usize, name: &[u8]) -> Option<KeyHash> {
        let (range, hash) = self.hashes.get(position)?;
        (self.names[range.clone()] == *name).then_some(*hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remembered_hash_is_only_given_for_its_own_name() {
        let mut prefetched = Prefetched::default();
        let hasher = Hasher::default();
        let long = "x".repeat(LONGEST_NAME_BYTES + 1);
        for name in ["", "a", "a", &long, "a", "ab", "", ""].map(str::as_bytes) {
            assert_eq!(prefetched.hash_of(name, &hasher), hasher.key_hash(name));
        }
    }

    #[test]
    fn only_the_next_name_and_the_last_taken_one_have_a_hash() {
        let mut prefetched = Prefetched::default();
        let hasher = Hasher::default();
        prefetched.replace(&[b"old"], &hasher);
        prefetched.replace(&[b"ab", b"", b"c"], &hasher);
        for (name, is_next) in [
            ("old", false),
            ("b", false),
            ("cab", false),
            ("xb", false),
            ("ab", true),
            ("c", false),
            ("ab", true),
            ("", true),
            ("c", true),
            ("", false),
        ] {
            let expected = is_next.then(|| hasher.key_hash(name.as_bytes()));
            assert_eq!(prefetched.take(name.as_bytes()), expected, "{name}");
        }
    }
}
