//! The writes to another shard whose clients were told UNKNOWN, and which may still take effect.
//!
//! Sealing its deduplication table settles such a write. While its tunnel lasts, that isn't needed,
//! because the receiving node holds back the requests for its keys. The next tunnel may lead to
//! another node, so from then on this node holds them back, until the table is sealed.
//!
//! Each link has notes of its own, so a dead shard holds back no other shard's keys.

use std::collections::BTreeSet;

use crate::replica::group::requests::key_hashes::{
    ANY_KEY, KeyHash, MAX_KEYS, key_hashes, names_any,
};
use crate::request::Batch;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Indeterminate {
    /// The tables of the writes, until they are sealed.
    tables: BTreeSet<u64>,
    /// Their keys. Beyond [`MAX_KEYS`], all keys of the shard count.
    keys: BTreeSet<KeyHash>,
    /// Whether the tunnel of one of them has closed.
    needs_seal: bool,
}

impl Indeterminate {
    pub fn tables(&self) -> impl Iterator<Item = u64> {
        self.tables.iter().copied()
    }

    pub fn needs_seal(&self) -> bool {
        self.needs_seal
    }

    /// Notes the table of a write that ends with an unknown outcome.
    pub fn add_table(&mut self, table: u64) {
        self.tables.insert(table);
    }

    /// Notes the keys of such a write, unless no seal can settle it.
    pub fn add_keys(&mut self, batch: &Batch) {
        if self.tables.is_empty() {
            return;
        }
        self.keys.extend(key_hashes(batch));
        if self.keys.len() > MAX_KEYS {
            self.keys = [ANY_KEY].into();
        }
    }

    /// Notes that no receiving node holds back requests for these writes any more.
    pub fn on_tunnel_closed(&mut self) {
        self.needs_seal = !self.tables.is_empty();
    }

    pub fn on_sealed(&mut self, tables: &[u64]) {
        self.tables.retain(|table| !tables.contains(table));
        if self.tables.is_empty() {
            *self = Self::default();
        }
    }

    /// Whether a batch has to wait for the seal. Every write does, because the seal would refuse it,
    /// and a later write of its connection could then overtake it.
    pub fn holds_back(&self, batch: &Batch) -> bool {
        self.needs_seal && (!batch.only_reads() || names_any(batch, |key| self.keys.contains(&key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Command, Key};

    fn get(number: usize) -> Batch {
        Batch::of(Command::Get(Key::new(number.to_string())))
    }

    #[test]
    fn only_the_noted_keys_wait_until_there_are_too_many_to_note() {
        let mut indeterminate = Indeterminate::default();
        indeterminate.add_table(7);
        indeterminate.add_keys(&get(1));
        assert!(!indeterminate.holds_back(&get(1)), "the receiving node holds it back");
        indeterminate.on_tunnel_closed();
        assert!(indeterminate.holds_back(&get(1)) && !indeterminate.holds_back(&get(0)));

        for number in 1..3 * MAX_KEYS {
            indeterminate.add_keys(&get(number));
        }
        assert!(indeterminate.keys.len() <= MAX_KEYS && indeterminate.holds_back(&get(0)));
        indeterminate.on_sealed(&[7]);
        assert!(indeterminate.keys.is_empty() && !indeterminate.holds_back(&get(1)));
    }
}
