//! Follows the sizes of keys through the writes that the leader has proposed and not yet applied.
//!
//! The cost of COPY, LRANGE or SUNIONSTORE depends on the sizes of its keys when its entry is applied.
//! So the leader notes for each pending write what it can do to each key: add to the value, or
//! replace it. A key is then at most as large as its stored value or its largest replacement, plus
//! all additions. Nothing is subtracted for a removal, because a condition may keep that from
//! happening.

use std::collections::VecDeque;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::fsm::data::form::Form;
use crate::fsm::data::item::Item;
use crate::fsm::data::store::Store;
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::request::Key;
use crate::types::collection::Kind;
use crate::util::encoding::digest;

/// No bound for a key or a command is higher, so that sums of bounds can't overflow.
pub const MAX_BYTES: u64 = 1 << 40;

/// Every key is assumed to have at least this size, so a SET of a smaller value isn't noted. It is
/// also the most that a small collection counts for once its rows have become a tree.
pub const SMALL_BYTES: u64 = 4096;

/// The least memory that a row of a tree counts for.
pub const LEAST_ROW_BYTES: u64 = 13;

/// Stands for every key, in the note of an MSET that has too many keys to note them one by one.
pub(super) const ANY_KEY: u64 = 0;

/// Upper bounds on a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bound {
    /// Its weight, which is never below its memory.
    pub bytes: u64,
    /// Its length, if it is a string.
    pub string_bytes: u64,
    /// Its number of rows, if it is a collection.
    pub rows: u64,
    /// The length of the name and the value of its longest row.
    pub longest_row_bytes: u64,
}

impl Bound {
    /// The bounds on a string of this length.
    pub fn of_string(bytes: u64) -> Self {
        Self { bytes, string_bytes: bytes, ..Self::default() }
    }

    /// The bounds on a value of which only the memory is known.
    pub fn of_memory(bytes: u64) -> Self {
        Self { rows: bytes / LEAST_ROW_BYTES, longest_row_bytes: bytes, ..Self::of_string(bytes) }
    }

    fn of_item(item: Item) -> Self {
        if item.form() == Form::PLAIN {
            return Self::of_string(item.string_len() as u64);
        }
        let bytes = item.weight_bytes();
        if item.is_lent() {
            return Self::of_memory(bytes);
        }
        if item.kind() == Kind::String {
            return Self { bytes, ..Self::of_string(item.string_len() as u64) };
        }

        let longest_row_bytes = match item.tree {
            Some(tree) => tree.longest_row_bytes(),
            None if item.form().is_tree() => bytes as usize,
            None => item.value_len(),
        };
        Self {
            bytes,
            string_bytes: 0,
            rows: item.count_rows() as u64,
            longest_row_bytes: longest_row_bytes as u64,
        }
    }

    /// The bounds on a value that is either this one or the other.
    pub fn or(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.max(other.bytes),
            string_bytes: self.string_bytes.max(other.string_bytes),
            rows: self.rows.max(other.rows),
            longest_row_bytes: self.longest_row_bytes.max(other.longest_row_bytes),
        }
    }
}

/// The size of a key's value after the pending writes.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The memory that is to be expected.
    pub likely_bytes: u64,
    pub most: Bound,
    /// The part of `most.bytes` that comes from [`Addition::extension_bytes`].
    extension_bytes: u64,
    /// The length of the value if it is a string that isn't in chunks.
    pub whole_string_bytes: u64,
    /// The rows among `most.rows` that are fields of a hash and have no expiry time.
    pub persistent_fields: u64,
}

impl Size {
    /// The most memory without the pending extensions.
    pub fn unextended_bytes(&self) -> u64 {
        self.most.bytes - self.extension_bytes
    }

    /// The likely length of the value, if it is a string.
    pub fn likely_string_bytes(&self) -> u64 {
        self.likely_bytes.min(self.most.string_bytes)
    }
}

/// The most that writes add to a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Addition {
    /// The memory that is to be expected. This is the only field that is no bound.
    pub likely_bytes: u64,
    pub bytes: u64,
    pub string_bytes: u64,
    pub rows: u64,
    /// Further memory, which is bounded by the size of the value: the deliveries of a stream, or the
    /// chunks of a string. It is kept apart because one extension doesn't enlarge the next, and a
    /// bound that counted it would grow exponentially in a pipeline.
    pub extension_bytes: u64,
}

impl Addition {
    fn combine(&mut self, other: Self, operator: impl Fn(u64, u64) -> u64) {
        self.likely_bytes = operator(self.likely_bytes, other.likely_bytes);
        self.bytes = operator(self.bytes, other.bytes);
        self.string_bytes = operator(self.string_bytes, other.string_bytes);
        self.rows = operator(self.rows, other.rows);
        self.extension_bytes = operator(self.extension_bytes, other.extension_bytes);
    }
}

/// The most that one write does to one key.
#[derive(Debug, Clone, Copy, Default)]
pub struct SizeChange {
    pub added: Addition,
    /// The longest row that it adds.
    pub longest_row_bytes: u64,
    /// The value that may take the place of the present one.
    pub replacement: Option<Bound>,
}

/// A change that has to be taken back when its entry is applied.
#[derive(Debug, Clone, Copy)]
struct Note {
    /// The index of the entry; `None` until it is proposed.
    index: Option<u64>,
    key_hash: u64,
    added: Addition,
    replaces: bool,
}

/// All pending changes of a key.
#[derive(Debug, Clone, Copy, Default)]
struct Pending {
    notes: usize,
    added: Addition,
    /// The longest row that was added since the key last had no note.
    longest_row_bytes: u64,
    /// The number of notes that replace the value, and the largest such value since that was 0.
    replacements: usize,
    replacement: Bound,
}

/// See the [module](self). Keys with the same hash get each other's notes.
#[derive(Debug, Clone, Default)]
pub struct KeySizes {
    /// The notes, in the order of their entries.
    notes: VecDeque<Note>,
    by_key: HashMap<u64, Pending, foldhash::fast::FixedState>,
}

impl KeySizes {
    /// Returns the size of a key's value after the noted writes.
    pub fn of(&self, store: &Store, key: &Key) -> Size {
        let item = store.find(key);
        let stored = item.map_or(Bound::default(), Bound::of_item);
        let Pending { added, longest_row_bytes, replacements, replacement, .. } =
            self.pending(hash_of(key));
        let written = Bound::of_string(SMALL_BYTES).or(self.pending(ANY_KEY).replacement);
        let written = written.or(replacement);
        let base = stored.or(written);

        let after_appends = |bytes: u64| (bytes + added.string_bytes).min(GROWN_VALUE_BYTES as u64);
        let most = Bound {
            bytes: (base.bytes + added.bytes + added.extension_bytes).min(MAX_BYTES),
            string_bytes: after_appends(base.string_bytes),
            rows: (base.rows + added.rows).min(MAX_BYTES),
            longest_row_bytes: base.longest_row_bytes.max(longest_row_bytes),
        };

        let has_chunks = item.is_some_and(|item| item.form().is_tree());
        let whole_string_bytes = if has_chunks { written.string_bytes } else { base.string_bytes };
        let is_persistent_hash = |item: Item| item.kind() == Kind::Hash && !item.form().is_timed();
        let has_persistent_fields = replacements == 0 && item.is_some_and(is_persistent_hash);
        Size {
            likely_bytes: (stored.bytes + added.likely_bytes).min(most.bytes),
            most,
            extension_bytes: added.extension_bytes.min(most.bytes - base.bytes.min(most.bytes)),
            whole_string_bytes: after_appends(whole_string_bytes),
            persistent_fields: if has_persistent_fields { stored.rows } else { 0 },
        }
    }

    /// The memory that the noted writes are expected to add to a key.
    pub fn likely_added_bytes(&self, key: &Key) -> u64 {
        self.pending(hash_of(key)).added.likely_bytes
    }

    fn pending(&self, key_hash: u64) -> Pending {
        self.by_key.get(&key_hash).copied().unwrap_or_default()
    }

    /// Notes a change of a key by the batch that is being estimated.
    pub fn note(&mut self, key: &Key, change: SizeChange) {
        self.note_hash(hash_of(key), change);
    }

    pub(super) fn note_hash(
        &mut self,
        key_hash: u64,
        SizeChange { added, longest_row_bytes, replacement }: SizeChange,
    ) {
        let replaces = replacement.is_some();
        self.notes.push_back(Note { index: None, key_hash, added, replaces });

        let pending = self.by_key.entry(key_hash).or_default();
        pending.notes += 1;
        pending.added.combine(added, |sum, more| sum + more);
        pending.longest_row_bytes = pending.longest_row_bytes.max(longest_row_bytes);
        if let Some(value) = replacement {
            pending.replacements += 1;
            pending.replacement = pending.replacement.or(value);
        }
    }

    /// Notes that the batch of the last notes has this index in the log.
    pub fn on_proposed(&mut self, index: u64) {
        for note in self.notes.iter_mut().rev().take_while(|note| note.index.is_none()) {
            note.index = Some(index);
        }
    }

    /// Drops the notes of the applied entries, and those of a batch that wasn't proposed.
    pub fn drop_notes(&mut self, applied: u64) {
        while let Some(note) = self.notes.pop_back_if(|note| note.index.is_none()) {
            self.take_back(note);
        }
        while let Some(note) = self.notes.pop_front_if(|note| note.index <= Some(applied)) {
            self.take_back(note);
        }
    }

    fn take_back(&mut self, note: Note) {
        let Entry::Occupied(mut entry) = self.by_key.entry(note.key_hash) else {
            unreachable!("a key has an entry as long as it has a note")
        };
        let pending = entry.get_mut();
        pending.notes -= 1;
        if pending.notes == 0 {
            entry.remove();
            return;
        }

        pending.added.combine(note.added, |sum, less| sum - less);
        pending.replacements -= usize::from(note.replaces);
        // The bound on a result can be far too high, so it must not stay with a key that is busy.
        if pending.replacements == 0 {
            pending.replacement = Bound::default();
        }
    }
}

fn hash_of(key: &Key) -> u64 {
    digest(&key.name) ^ u64::from(key.db)
}
