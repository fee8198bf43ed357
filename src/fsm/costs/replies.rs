//! Estimates the size of a reply before its request begins, so that a pipeline can wait for room.
//!
//! The estimate goes by the state of this node, by the large writes in its log, and by what the
//! client's earlier writes may add. It only paces a client, and never decides what an entry does.
//!
//! The reply to a read of a large collection is estimated by trying that read. For a pop, each
//! element counts with the average size.

use std::collections::VecDeque;

use bytes::Bytes;

use super::strings::growth_of;
use crate::fsm::data::item::Item;
use crate::fsm::entries::command::{Action, Proposal};
use crate::fsm::execution::view::View;
use crate::fsm::state::Fsm;
use crate::request::command::offsets_between;
use crate::request::{Access, Batch, Call, Command, Key, Many, Verb};
use crate::types::{Args, Content};

/// The size that stands for a reply that would take too long to measure. Sums of it can't overflow.
const HUGE_BYTES: usize = 64 << 20;

/// The size that is expected of a value while the state can't be read.
const UNKNOWN_BYTES: usize = 256 << 10;

/// A call whose reply can't exceed this size isn't measured.
const SMALL_BYTES: usize = 64 << 10;

/// The reply of a script is expected to be as large as its declared keys, within these limits.
const MIN_SCRIPT_BYTES: usize = 64 << 10;
const MAX_SCRIPT_BYTES: usize = 256 << 10;

/// The keys of a longer list aren't looked up.
const MAX_LISTED_KEYS: usize = 1024;

/// A smaller entry can't make the reads of a pipeline large.
const LARGE_ENTRY_BYTES: usize = 32 << 10;

/// Only the newest keys of large writes are kept, because each estimate looks through all of them.
const MAX_LARGE_WRITES: usize = 32;

/// A key that an entry may make larger.
#[derive(Debug)]
struct LargeWrite {
    index: u64,
    key: Key,
    /// The size of the entry.
    bytes: usize,
}

/// The large writes in the log that aren't applied yet. A follower may learn of their commit a whole
/// heartbeat after their clients, whose next reads it would take for small ones.
#[derive(Debug, Default)]
pub(crate) struct LargeWrites {
    writes: VecDeque<LargeWrite>,
    /// The index of the last entry that was looked at.
    seen: u64,
}

impl LargeWrites {
    /// Forgets the entries up to this index. Returns the index after which entries are new.
    pub fn skip_applied(&mut self, applied: u64) -> u64 {
        while self.writes.pop_front_if(|write| write.index <= applied).is_some() {}
        self.seen.max(applied)
    }

    /// Looks at the next entry that has a command.
    pub fn note(&mut self, index: u64, command: &Bytes) {
        self.seen = index;
        if command.len() >= LARGE_ENTRY_BYTES
            && let Ok(proposal) = Proposal::decode(command.clone())
            && let Action::Run { batch, .. } | Action::Scripted { batch, .. } = &proposal.action
        {
            let mut note = |key: &Key| {
                // A slice of the entry would keep all of it in memory.
                let key = Key { db: key.db, name: Bytes::copy_from_slice(&key.name) };
                self.writes.push_back(LargeWrite { index, key, bytes: command.len() });
            };
            for written in batch.commands.iter().take(MAX_LARGE_WRITES) {
                written.each_key(&mut note);
            }

            let excess = self.writes.len().saturating_sub(MAX_LARGE_WRITES);
            self.writes.drain(..excess);
        }
    }

    /// The size of the largest entry that writes a key of this command, or 0.
    fn bytes_for(&self, command: &Command) -> usize {
        let mut bytes = 0;
        for write in &self.writes {
            command.each_key(&mut |key| {
                if *key == write.key {
                    bytes = bytes.max(write.bytes);
                }
            });
        }
        bytes
    }
}

/// What the estimate for one request may use.
pub(crate) struct ForecastContext<'a> {
    /// The most that the client's earlier writes may still add to a value. The estimate raises it by
    /// the writes of its request.
    pub written_bytes: &'a mut usize,
    /// The rows for trying reads, which the estimate reduces. With `None`, no read is tried, and a
    /// read of a large collection counts as small.
    pub rows: Option<&'a mut usize>,
    /// The writes of all clients that a read may see besides the state. They count only if reads are
    /// tried, because they aren't kept up to date otherwise.
    pub large_writes: &'a LargeWrites,
    /// Whether the state is being replaced, so that it says nothing.
    pub is_loading: bool,
}

impl Fsm {
    /// Estimates the size of the reply to a batch, in bytes.
    #[inline]
    pub(crate) fn forecast_reply(&self, batch: &Batch, mut context: ForecastContext<'_>) -> usize {
        let mut bytes = 0;
        for command in batch.commands.iter().flat_map(Command::steps) {
            match command {
                Command::Set { value, .. } => *context.written_bytes += value.len(),
                _ => bytes += self.forecast_command(command, &mut context),
            }
        }
        bytes
    }

    /// Estimates the bytes of a command's reply, and adds what the command writes to the context.
    fn forecast_command(&self, command: &Command, context: &mut ForecastContext<'_>) -> usize {
        let is_readable = !context.is_loading && !self.is_applying();
        let view = is_readable.then(|| self.view(0));
        let sizes = Sizes(view.as_ref());

        // The first size is `None` if the reply has no stored data. The second is what the command
        // copies from one key to another, which later reads of this client may return.
        let (reply_bytes, copied_bytes) = match command {
            Command::Get(key) => (Some(sizes.of_string(key)), 0),
            Command::Peek { key, from, to } => {
                (Some(offsets_between(*from, *to, sizes.of_string(key)).len()), 0)
            }
            Command::Many(many) if many.verb() == Verb::Get => (Some(sizes.of_strings(many)), 0),
            Command::Rename { from, .. } | Command::Copy { from, .. } => (None, sizes.of_key(from)),
            Command::Call(call) if call.is_script() => {
                let bytes =
                    sizes.of_keys(call.named_keys()).clamp(MIN_SCRIPT_BYTES, MAX_SCRIPT_BYTES);
                // A sum would throttle scripts by each other, although most of them write little.
                *context.written_bytes = bytes.max(*context.written_bytes);
                return *context.written_bytes;
            }
            Command::Call(call) if call.is_write() => sizes.of_write(call),
            Command::Call(call) => (Some(sizes.of_read(call, context.rows.as_deref_mut())), 0),
            _ => (None, 0),
        };

        // Writes that aren't applied yet may enlarge the value that the command returns.
        let returns_data = reply_bytes.is_some();
        let mut reply_bytes = reply_bytes.map_or(0, |bytes| bytes.max(*context.written_bytes));
        let are_large_writes_current = context.rows.is_some();
        if are_large_writes_current && returns_data {
            reply_bytes = reply_bytes.max(context.large_writes.bytes_for(command));
        }

        *context.written_bytes += copied_bytes + growth_of(command) as usize;
        reply_bytes
    }
}

/// Finds sizes in the state. `None` if the state can't be read at the moment.
struct Sizes<'a>(Option<&'a View<'a>>);

impl Sizes<'_> {
    fn measure(&self, key: &Key, size_of: impl FnOnce(Item) -> usize) -> usize {
        self.0.map_or(UNKNOWN_BYTES, |view| view.find_live(key).map_or(0, size_of))
    }

    fn of_string(&self, key: &Key) -> usize {
        self.measure(key, |item| item.string_len())
    }

    fn of_strings(&self, many: &Many) -> usize {
        if many.count() > MAX_LISTED_KEYS {
            return HUGE_BYTES;
        }
        let mut bytes = 0;
        for command in Command::all_of(many) {
            command.each_key(&mut |key| bytes += self.of_string(key));
        }
        bytes
    }

    fn of_key(&self, key: &Key) -> usize {
        self.measure(key, |item| item.memory_bytes() as usize)
    }

    fn of_keys(&self, keys: &[(Key, Access)]) -> usize {
        if keys.len() > MAX_LISTED_KEYS {
            return HUGE_BYTES;
        }
        keys.iter().map(|(key, _)| self.of_key(key)).sum()
    }

    /// The size of the reply to a call that only reads. Unless its keys are small, it is tried.
    fn of_read(&self, call: &Call, rows: Option<&mut usize>) -> usize {
        let bytes = self.of_keys(call.keys());
        let Some(view) = self.0 else { return bytes };
        let Some(rows) = rows else { return bytes.min(SMALL_BYTES) };

        // Each argument may name the same element again, and a random choice may repeat one any
        // number of times.
        let is_small = bytes.saturating_mul(call.args().len()) <= SMALL_BYTES;
        if is_small && !call.definition().repeats && !call.reads_other_keys() {
            return bytes;
        }

        let tried = view.try_query(&Batch::of(Command::Call(call.clone())), 0, rows);
        tried.map_or(HUGE_BYTES, |reply| reply.size_bytes())
    }

    /// The size of the reply to a call that writes, if that has elements, and the size of the sources
    /// whose content it stores. Trying it would copy rows, so its elements count as average ones.
    fn of_write(&self, call: &Call) -> (Option<usize>, usize) {
        let accesses = || call.named_keys().iter().map(|(_, access)| *access);
        if accesses().any(|access| access.reads() && !access.writes()) {
            let stores = accesses().any(|access| access.writes());
            let bytes = self.of_keys(call.named_keys());
            return if stores { (None, bytes) } else { (Some(bytes), 0) };
        }

        let mut bytes = None;
        for (key, access) in call.named_keys().iter().take(MAX_LISTED_KEYS) {
            if access.reads() || call.definition().returns.is_some() {
                let elements = self.measure(key, |item| size_of_elements(item, call));
                *bytes.get_or_insert(0) += elements;
            }
        }
        (bytes, 0)
    }
}

/// The size of as many average elements of a collection as a write may return.
fn size_of_elements(item: Item, call: &Call) -> usize {
    let bytes = item.memory_bytes() as usize;
    if item.string_len() > 0 {
        return 0;
    }
    if !item.form().is_tree() {
        return bytes;
    }

    let Content::Rows(_, rows) = item.object().content else { return 0 };
    let returned = call.definition().returns.unwrap_or(Args::len)(call.args());
    (bytes / rows.len().max(1)).saturating_mul(returned).min(bytes)
}
