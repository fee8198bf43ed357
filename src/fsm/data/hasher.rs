//! Hashes keys with the secret of the cluster, so that clients can't choose names that collide.
//!
//! With a secret, names are hashed by SipHash-1-3. A secret seed for [`hash::bytes`] would not be
//! enough, because some inputs of that function collide whatever the seed is. Without a secret, all
//! results are those of format 1.
//!
//! No node or client sees the hashes of the speculative state's scratch store. So its keys share a few
//! slots, which stay in the CPU cache, and it has no state hash.

use siphasher::sip::SipHasher13;
use siphasher::sip128;

use super::hash;
use super::item::{Item, name_hash};
use super::key_hash::KeyHash;
use crate::util::format::Secret;

/// The hash functions of a cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct Hasher {
    secret: Option<Secret>,
    /// Seeds the state hash; 0 without a secret. Clients can see the state hash, so this is derived
    /// from the secret in a way that can't be reversed.
    salt: u64,
    /// Whether these are the functions of a scratch store.
    pub(in crate::fsm) is_for_scratch: bool,
}

impl Hasher {
    /// The functions for a cluster with this secret.
    pub fn new(secret: Option<Secret>) -> Self {
        let salt = |Secret(key)| sip128::SipHasher13::new_with_key(&key.to_le_bytes()).hash(b"").h1;
        Self { secret, salt: secret.map_or(0, salt), is_for_scratch: false }
    }

    /// The functions for a scratch store in the same cluster.
    pub(in crate::fsm) fn for_scratch(self) -> Self {
        Self { is_for_scratch: true, ..self }
    }

    /// The secret of the cluster.
    pub fn secret(&self) -> Option<Secret> {
        self.secret
    }

    /// The secret's part of the state hash.
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// The hash of a key's name.
    pub fn name_hash(&self, name: &[u8]) -> u64 {
        match self.secret {
            Some(Secret(key)) => SipHasher13::new_with_key(&key.to_le_bytes()).hash(name),
            None => name_hash(name),
        }
    }

    /// Where the key with this name is stored.
    pub fn key_hash(&self, name: &[u8]) -> KeyHash {
        let hash = self.name_hash(name);
        if self.is_for_scratch { KeyHash::in_few_slots(hash) } else { KeyHash::new(name, hash) }
    }

    /// An item's part of the state hash.
    #[inline(always)]
    pub fn state_hash(&self, db: u8, key_hash: KeyHash, item: Item) -> u64 {
        let plain = item.state_hash(db);
        match self.secret {
            Some(_) => hash::words([plain, self.salt, key_hash.bits(), self.salt]),
            None => plain,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_that_collide_without_a_secret_are_spread_with_one() {
        // The second word makes a factor zero, so that the first one has no effect.
        let zero = 0x8ebc_6af0_9c88_c6e3_u64.to_le_bytes();
        let name = |i: u32| [format!("{{t}}{i:05}").as_bytes(), &zero].concat();
        let hashes = |secret| -> BTreeSet<KeyHash> {
            (0..1000).map(|i| Hasher::new(secret).key_hash(&name(i))).collect()
        };
        assert_eq!(hashes(None).len(), 1);
        assert_eq!(hashes(Some(Secret(1))).len(), 1000);
        assert!(hashes(Some(Secret(1))).is_disjoint(&hashes(Some(Secret(2)))));
    }
}
