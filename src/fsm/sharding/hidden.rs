//! What a shard keeps in the hidden database: its state, its horizon, and values by name.

use std::sync::Arc;

use bytes::Bytes;

use crate::fsm::data::item::Item;
use crate::fsm::state::Fsm;
use crate::request::Key;
use crate::request::shards::{ShardState, SlotSize};
use crate::types::base::key::HIDDEN;
use crate::types::collection::Rows;
use crate::types::hidden::sources::ScriptSources;
use crate::types::hidden::{functions, scripts};
use crate::types::{Content, Object};
use crate::util::encoding::{Wire, digest};
use crate::util::format::Stored;

/// The hidden key with the highest id of a session that has ended in this shard.
pub(super) const HORIZON: &str = "horizon";

pub(super) fn hidden(name: impl Into<Bytes>) -> Key {
    Key { db: HIDDEN, name: name.into() }
}

/// The rows of a collection, which are empty if it is absent.
fn rows_of(item: Option<Item>) -> Rows {
    match item.map(|item| item.object().content) {
        Some(Content::Rows(_, rows)) => rows,
        _ => Rows::default(),
    }
}

impl Fsm {
    /// What this shard knows of the others; `None` in a cluster that never had shards.
    pub fn shard_state(&self) -> Option<&Arc<ShardState>> {
        self.store.shard_state.as_ref()
    }

    /// Whether keys are divided by their slots. From format 4 on, that ends with the last other shard.
    #[inline]
    pub(crate) fn is_sharded(&self) -> bool {
        self.shard_state()
            .is_some_and(|own| !self.format.has(Stored::LastShardUnsharded) || !own.is_alone())
    }

    /// The number that all shards of this cluster have in common; 0 without a hash secret.
    pub(crate) fn lineage(&self) -> u64 {
        match self.store.hasher().secret() {
            Some(_) => digest(&self.store.hasher().salt().to_le_bytes()).max(1),
            None => 0,
        }
    }

    /// The size of a slot of database 0.
    pub(crate) fn size_of_slot(&self, slot: usize) -> SlotSize {
        let (keys, size) = self.store.size_of_slot(slot);
        SlotSize { keys: keys as u64, memory_bytes: size.weight_bytes }
    }

    /// The memory that a slot of database 0 takes.
    pub(crate) fn charge_of_slot(&self, slot: usize) -> u64 {
        let (_, size) = self.store.size_of_slot(slot);
        size.charge_bytes
    }

    pub(super) fn store_shard_state(&mut self, shard_state: &ShardState) {
        self.put_hidden(&hidden(ShardState::KEY), Content::String(shard_state.stored().into()));
    }

    /// The version of the keys that the entry with this index writes.
    #[inline]
    pub(crate) fn version_at(&self, index: u64) -> u64 {
        self.serial_at(index) + self.shard_state().map_or(0, |own| own.version_offset)
    }

    /// The stored scripts and libraries. While an entry is applied in part, they may already have its
    /// changes, or lack the collection that it is changing.
    pub(crate) fn script_sources(&self) -> ScriptSources {
        let available = |name| self.store.find(&hidden(name)).filter(|item| !item.is_lent());
        let scripts = rows_of(available(scripts::HIDDEN[0]));
        let functions = rows_of(available(functions::HIDDEN[0]));
        ScriptSources::new(scripts, functions)
    }

    /// The rows of a hidden collection. No entry may be applied in part, because its job may have them.
    pub(crate) fn hidden_rows(&self, name: &'static str) -> Rows {
        rows_of(self.store.find(&hidden(name)))
    }

    pub(super) fn hidden_value<T: Wire + Default>(&self, name: &'static str) -> T {
        let bytes = self.store.find(&hidden(name)).map(|item| item.value_bytes());
        bytes.and_then(|bytes| T::decode_all(bytes).ok()).unwrap_or_default()
    }

    pub(super) fn put_hidden(&mut self, key: &Key, content: Content) {
        let version = self.version_at(self.applied + 1);
        self.store.put_object(key, Object { content, expiry_ms: None }, version, self.format);
    }

    pub(super) fn put_hidden_value(&mut self, name: &'static str, value: &impl Wire) {
        self.put_hidden(&hidden(name), Content::String(value.encoded().into()));
    }

    /// An unknown session up to this id has ended. One above it was never used in this shard.
    pub(super) fn horizon(&self) -> u64 {
        match self.shard_state() {
            Some(own) if !own.is_first() => self.sessions.ended.max(self.hidden_value(HORIZON)),
            _ => self.serial_at(self.applied),
        }
    }

    /// Stores the horizon, at the end of an entry that has ended sessions.
    #[cold]
    pub(in crate::fsm) fn store_horizon(&mut self) {
        if self.shard_state().is_some_and(|own| !own.is_first()) {
            self.put_hidden_value(HORIZON, &self.horizon());
        }
        self.sessions.ended = 0;
    }
}
