//! The hashes of the keys that were prefetched last, so that their lookups needn't hash them again.

use super::hasher::Hasher;
use super::key_hash::KeyHash;
use crate::request::expected::Few;

/// Names with their hashes, in the order in which they are expected.
#[derive(Debug, Default)]
pub struct Prefetched {
    /// All names, the next one last.
    names: Vec<u8>,
    /// The length and the hash of each name, in the same order.
    hashes: Vec<(usize, KeyHash)>,
}

impl Prefetched {
    /// Hashes names, and remembers them in place of the earlier ones.
    pub fn replace(&mut self, names: &[&[u8]], hasher: &Hasher) -> Few<KeyHash> {
        let hashes: Few<KeyHash> = names.iter().map(|name| hasher.key_hash(name)).collect();
        self.names.clear();
        self.hashes.clear();
        for (name, &hash) in names.iter().zip(&hashes).rev() {
            self.names.extend_from_slice(name);
            self.hashes.push((name.len(), hash));
        }
        hashes
    }

    /// Takes the hash of the next expected name, if that is this one.
    pub fn take(&mut self, name: &[u8]) -> Option<KeyHash> {
        let is_next = |next: &mut (usize, _)| next.0 == name.len() && self.names.ends_with(name);
        let (length, hash) = self.hashes.pop_if(is_next)?;
        self.names.truncate(self.names.len() - length);
        Some(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_name_has_a_hash() {
        let (mut prefetched, hasher) = (Prefetched::default(), Hasher::default());
        prefetched.replace(&[b"old"], &hasher);
        prefetched.replace(&[b"ab", b"", b"c"], &hasher);
        for (name, is_next) in [
            ("old", false),
            ("b", false),
            ("cab", false),
            ("xb", false),
            ("ab", true),
            ("c", false),
            ("", true),
            ("c", true),
            ("", false),
        ] {
            let expected = is_next.then(|| hasher.key_hash(name.as_bytes()));
            assert_eq!(prefetched.take(name.as_bytes()), expected, "{name}");
        }
    }
}
