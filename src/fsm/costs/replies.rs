//! Estimates the size of a reply before its request begins, so that a pipeline can wait for room.
//!
//! The estimate goes by the state of this node, by the large writes in its log, and by what the
//! client's [earlier writes](super::own_writes) may put into the same keys. It only paces a client, and
//! never decides what an entry does.
//!
//! | reply | estimate |
//! |---|---|
//! | a number | nothing |
//! | a string | its size |
//! | elements that are read | the size of their collection while that is small and the client has room; otherwise the read is tried |
//! | elements that a write returns | their number, times the average size; for XREADGROUP, at most those that its group hasn't got |
//! | the reply of a script | the large strings in its declared keys; the front end paces the rest, which the data doesn't foretell |
//! | the reply of SCAN | nothing; the front end paces it |
//!
//! A window needs to know only whether a reply is large, and counts a read that it can't measure as
//! huge. A node that reserves memory for a reply counts such a read as the size of its keys.

use std::collections::VecDeque;

use bytes::Bytes;

use super::own_writes::{OwnWrites, Written};
use super::strings::growth_of;
use crate::fsm::data::item::Item;
use crate::fsm::entries::command::{Action, Proposal};
use crate::fsm::state::Fsm;
use crate::request::command::offsets_between;
use crate::request::{Access, Answer, Batch, Call, Command, Key, Many, Reply, Value, Verb};
use crate::types::collection::Kind;
use crate::types::{FIELD_NAMES_BYTES, Flags};

/// The size that stands for a reply that would take too long to measure. Sums of it can't overflow.
const HUGE_BYTES: usize = 64 << 20;

/// The size that is expected of a value while the state can't be read.
const UNKNOWN_BYTES: usize = 64 << 10;

/// A call whose reply can exceed this size is measured.
const SMALL_BYTES: usize = 64 << 10;

/// The size that a script is expected to store in each of its declared keys, at least. A window
/// then takes 64 reads of such a key.
const SCRIPT_WRITE_BYTES: usize = 16 << 10;

/// The size that is expected of the reply of a script that declares a large string. It isn't the size
/// of the string, because many scripts only read a few bits.
const SCRIPT_REPLY_BYTES: usize = 64 << 10;

/// The size that a script without declared keys is expected to store in any key. A window then takes
/// 256 reads.
const UNDECLARED_WRITE_BYTES: usize = 4 << 10;

/// A request that writes less isn't recorded, unless it can only add. The others mostly overwrite a
/// field or a score, so their sum would pause the reads of a key that never grows.
const SMALL_WRITE_BYTES: usize = 256;

/// The keys of a longer list aren't looked up.
const MAX_LISTED_KEYS: usize = 1024;

/// The number of a stream's entries that are read in order to estimate its new ones.
const SAMPLED_ENTRIES: usize = 8;

/// The rows that this may take.
const SAMPLE_ROWS: usize = 256;

/// A smaller entry can't make the reads of a pipeline large.
const LARGE_ENTRY_BYTES: usize = 32 << 10;

/// Neither can a smaller value in a large entry.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// Only the newest keys of large writes are kept, because each estimate looks through all of them.
const MAX_LARGE_WRITES: usize = 32;

/// A key that an entry may make larger.
#[derive(Debug)]
struct LargeWrite {
    index: u64,
    key: Key,
    /// The size of the value that it sets, or else that of the whole entry.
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
            for written in batch.commands.iter().take(MAX_LARGE_WRITES) {
                // The entry may be a bundle of small values.
                let bytes = match written {
                    Command::Set { value, .. } => value.len(),
                    _ => command.len(),
                };
                if bytes < SMALL_VALUE_BYTES {
                    continue;
                }
                written.each_key(&mut |key| {
                    // A slice of the entry would keep all of it in memory.
                    let key = Key { db: key.db, name: Bytes::copy_from_slice(&key.name) };
                    self.writes.push_back(LargeWrite { index, key, bytes });
                });
            }

            let excess = self.writes.len().saturating_sub(MAX_LARGE_WRITES);
            self.writes.drain(..excess);
        }
    }

    /// The size of the largest write of a key, or 0.
    fn bytes_for(&self, key: &Key) -> usize {
        let of_key = self.writes.iter().filter(|write| write.key == *key);
        of_key.map(|write| write.bytes).max().unwrap_or(0)
    }
}

/// What the estimate for one request may use.
pub(crate) struct ForecastContext<'a> {
    /// The client's earlier writes. The estimate adds those of its request.
    pub own_writes: &'a mut OwnWrites,
    /// Whether each command of the batch is a request of its own to the client.
    pub is_bundle: bool,
    /// The rows for trying reads, which the estimate reduces. With `None`, no read is tried, and a
    /// read of a large collection counts as small.
    pub rows: Option<&'a mut usize>,
    /// By how much the estimate may be too high without causing a pause.
    pub spare_bytes: usize,
}

impl Fsm {
    /// Estimates the size of the reply to a batch, in bytes. `large_writes` are the writes of all
    /// clients that a read may see besides the state. `is_loading` says that the state is being
    /// replaced, so that it tells nothing.
    #[inline]
    pub(crate) fn forecast_reply(
        &self,
        batch: &Batch,
        context: ForecastContext<'_>,
        large_writes: &LargeWrites,
        is_loading: bool,
    ) -> usize {
        let ForecastContext { own_writes, is_bundle, rows, spare_bytes } = context;
        let commands_per_request = if is_bundle { 1 } else { batch.commands.len().max(1) };
        let mut forecast = ReplyForecast {
            fsm: (!is_loading && !self.is_applying()).then_some(self),
            // They are kept up to date only while reads are tried.
            large_writes: rows.is_some().then_some(large_writes),
            small_write_bytes: SMALL_WRITE_BYTES / commands_per_request,
            own_writes,
            rows,
            spare_bytes,
        };

        let mut bytes = 0;
        for command in batch.commands.iter().flat_map(Command::steps) {
            let reply_bytes = forecast.reply_bytes(command).min(HUGE_BYTES);
            forecast.spare_bytes = forecast.spare_bytes.saturating_sub(reply_bytes);
            forecast.note_writes(command);
            bytes += reply_bytes;
        }
        bytes
    }

    /// Estimates the memory that the reply to a batch takes. A read of elements counts as the size of
    /// its keys, unless it can be tried within `rows`. See also [`Self::forecast_reply`].
    pub(crate) fn reply_memory(
        &self,
        batch: &Batch,
        own_writes: &mut OwnWrites,
        rows: Option<&mut usize>,
        large_writes: &LargeWrites,
        is_loading: bool,
    ) -> usize {
        let mut forecast = ReplyForecast {
            fsm: (!is_loading && !self.is_applying()).then_some(self),
            large_writes: Some(large_writes),
            small_write_bytes: SMALL_WRITE_BYTES,
            own_writes,
            rows,
            spare_bytes: 0,
        };
        let commands = batch.commands.iter().flat_map(Command::steps);
        commands.map(|command| forecast.memory_bytes(command)).fold(0, usize::saturating_add)
    }
}

/// The estimate for one request, which follows its commands. See also [`ForecastContext`].
struct ReplyForecast<'a> {
    /// `None` if the state can't be read at the moment.
    fsm: Option<&'a Fsm>,
    large_writes: Option<&'a LargeWrites>,
    own_writes: &'a mut OwnWrites,
    /// A command that writes no more than this isn't recorded.
    small_write_bytes: usize,
    rows: Option<&'a mut usize>,
    spare_bytes: usize,
}

impl ReplyForecast<'_> {
    #[inline]
    fn reply_bytes(&mut self, command: &Command) -> usize {
        match command {
            Command::Get(key) => self.string_bytes(key),
            Command::Peek { key, from, to } => {
                offsets_between(*from, *to, self.string_bytes(key)).len()
            }
            Command::Many(many) if many.verb() == Verb::Get => self.strings_bytes(many),
            Command::Call(call) if call.is_script() => self.reply_to_script(call),
            Command::Call(call) if call.returns_data() => {
                let stored_bytes = match call.is_write() {
                    true => self.reply_to_write(call),
                    false => self.reply_to_read(call),
                };
                stored_bytes.max(self.unapplied_bytes_in_reply(call))
            }
            _ => 0,
        }
    }

    /// The memory of the reply to a command. The first keys of a long list stand for all of them.
    fn memory_bytes(&mut self, command: &Command) -> usize {
        match command {
            Command::Many(many) if many.verb() == Verb::Get => {
                let mut bytes = 0;
                for command in Command::all_of(many).take(MAX_LISTED_KEYS) {
                    command.each_key(&mut |key| bytes += self.string_bytes(key).min(HUGE_BYTES));
                }
                extrapolate(bytes, many.count())
            }
            Command::Call(call) if call.returns_data() && !call.is_write() && !call.is_script() => {
                let keys = call.keys();
                let first_keys = &keys[..keys.len().min(MAX_LISTED_KEYS)];
                let keys_bytes = extrapolate(self.stored_bytes(first_keys), keys.len());
                let stored_bytes = self.try_read(call).unwrap_or(keys_bytes);
                stored_bytes.max(self.unapplied_bytes_in_reply(call))
            }
            _ => self.reply_bytes(command),
        }
    }

    /// Records what a command may put into its keys.
    #[inline]
    fn note_writes(&mut self, command: &Command) {
        match command {
            Command::Set { key, value, .. } => self.note_replacement(key, value.len()),
            Command::Append { key, .. } | Command::SetRange { key, .. } => {
                self.own_writes.note(key, Written::adding(growth_of(command) as usize));
            }
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => {
                self.note_replacement(to, self.key_bytes(from));
            }
            Command::Many(many) if many.verb() == Verb::Set => self.note_strings(many),
            Command::Call(call) if call.is_script() => self.note_script(call),
            Command::Call(call) if call.is_write() => {
                self.note_call(call, growth_of(command) as usize);
            }
            _ => {}
        }
    }

    fn note_strings(&mut self, many: &Many) {
        if many.count() > MAX_LISTED_KEYS {
            return self.own_writes.note_for_any_key(Written::replacing(many.content_bytes()));
        }
        for command in Command::all_of(many) {
            if let Command::Set { key, value, .. } = &command {
                self.note_replacement(key, value.len());
            }
        }
    }

    /// Records what a script may store: its arguments, or a string from one of its keys in another.
    /// Stored collections don't count, because the scripts of a job queue name all its large keys.
    fn note_script(&mut self, call: &Call) {
        if !call.definition().has(Flags::RUNS_SCRIPT) || call.definition().has(Flags::READ_ONLY) {
            return;
        }
        let keys = call.named_keys();
        let argument_bytes = call.args().size_bytes();
        if keys.is_empty() {
            let write = Written::replacing(UNDECLARED_WRITE_BYTES.max(argument_bytes));
            return self.own_writes.note_for_any_key(write);
        }

        let mut bytes = SCRIPT_WRITE_BYTES.max(argument_bytes);
        if keys.len() > 1 {
            for (key, _) in keys.iter().take(MAX_LISTED_KEYS) {
                let stored_bytes = self.measure(key, |item| item.string_len());
                bytes = bytes.max(stored_bytes).max(self.unapplied(key).largest_bytes);
            }
        }
        for (key, _) in keys {
            self.note_replacement(key, bytes);
        }
    }

    /// Records a call that writes, and whose arguments add `growth_bytes`.
    fn note_call(&mut self, call: &Call, growth_bytes: usize) {
        let keys = call.named_keys();
        let replacing_bytes = match call.definition().has(Flags::STORES) {
            true => self.sources_bytes(call).min(HUGE_BYTES),
            false => (call.definition().size)(call.args()) as usize,
        };

        // A command such as LMOVE adds an element that its arguments don't contain.
        let moved_bytes = match keys {
            [(source, Access::TAKE), (_, Access::EXTEND)] => {
                self.elements_bytes(source, 1).max(self.unapplied(source).largest_bytes)
            }
            _ => 0,
        };

        let write =
            Written::replacing(replacing_bytes).and(Written::adding(growth_bytes.max(moved_bytes)));
        let is_small = write.total_bytes() <= self.small_write_bytes;
        for (key, access) in keys {
            if *access == Access::EXTEND || (!is_small && access.writes()) {
                self.own_writes.note(key, write);
            }
        }
    }

    #[inline]
    fn note_replacement(&mut self, key: &Key, bytes: usize) {
        if bytes > self.small_write_bytes {
            self.own_writes.note(key, Written::replacing(bytes));
        }
    }

    /// What the writes that the state doesn't show may put into a key.
    #[inline]
    fn unapplied(&self, key: &Key) -> Written {
        let large_bytes = self.large_writes.map_or(0, |writes| writes.bytes_for(key));
        self.own_writes.of_key(key).and(Written::replacing(large_bytes))
    }

    /// How much of these writes a call may return.
    fn unapplied_bytes_in_reply(&self, call: &Call) -> usize {
        let elements = call.returned_rows();
        if call.reads_other_keys() {
            return self.own_writes.of_all_keys().bytes_of(elements);
        }
        let keys = call.keys().iter().take(MAX_LISTED_KEYS);
        keys.map(|(key, _)| self.unapplied(key).bytes_of(elements)).fold(0, usize::saturating_add)
    }

    #[inline]
    fn measure(&self, key: &Key, size_of: impl FnOnce(Item) -> usize) -> usize {
        self.fsm.map_or(UNKNOWN_BYTES, |fsm| fsm.view(0).find_live(key).map_or(0, size_of))
    }

    #[inline]
    fn string_bytes(&self, key: &Key) -> usize {
        self.measure(key, |item| item.string_len()).max(self.unapplied(key).total_bytes())
    }

    fn strings_bytes(&self, many: &Many) -> usize {
        if many.count() > MAX_LISTED_KEYS {
            return HUGE_BYTES;
        }
        let mut bytes = 0;
        for command in Command::all_of(many) {
            command.each_key(&mut |key| bytes += self.string_bytes(key).min(HUGE_BYTES));
        }
        bytes
    }

    /// The size that a key of any type may have when the request runs.
    fn key_bytes(&self, key: &Key) -> usize {
        self.measure(key, readable_bytes).max(self.unapplied(key).total_bytes())
    }

    /// The size of the keys whose content a call may store in another.
    fn sources_bytes(&self, call: &Call) -> usize {
        let keys = call.named_keys();
        if keys.len() > MAX_LISTED_KEYS {
            return HUGE_BYTES;
        }

        let others_bytes =
            if call.reads_other_keys() { self.own_writes.of_all_keys().total_bytes() } else { 0 };
        let sources = keys.iter().filter(|(_, access)| !access.writes());
        sources.map(|(key, _)| self.key_bytes(key)).fold(others_bytes, usize::saturating_add)
    }

    /// The size of these keys in the state.
    fn stored_bytes(&self, keys: &[(Key, Access)]) -> usize {
        if keys.len() > MAX_LISTED_KEYS {
            return HUGE_BYTES;
        }
        keys.iter().map(|(key, _)| self.measure(key, readable_bytes)).sum()
    }

    /// The size of this many average elements of a stored collection.
    fn elements_bytes(&self, key: &Key, count: usize) -> usize {
        self.measure(key, |item| {
            let bytes = readable_bytes(item);
            if item.string_len() > 0 {
                return 0;
            }
            if !item.form().is_tree() {
                return bytes;
            }

            (bytes / item.count_rows().max(1)).saturating_mul(count).min(bytes)
        })
    }

    /// The size of the reply to a script. It counts only if the script declares a large string.
    fn reply_to_script(&self, call: &Call) -> usize {
        // Without the state, every key would count as large.
        if self.fsm.is_none() {
            return 0;
        }

        for (key, _) in call.named_keys().iter().take(MAX_LISTED_KEYS) {
            let stored_bytes = self.measure(key, |item| item.string_len());
            if stored_bytes.max(self.unapplied(key).largest_bytes) > SCRIPT_REPLY_BYTES {
                return SCRIPT_REPLY_BYTES;
            }
        }
        0
    }

    /// The size of the reply to a call that only reads, as of the state.
    fn reply_to_read(&mut self, call: &Call) -> usize {
        let bytes = self.stored_bytes(call.keys());
        if self.fsm.is_none() {
            return bytes;
        }
        if self.rows.is_none() {
            return bytes.min(SMALL_BYTES);
        }

        // Each argument behind the key may name the same element again, and a random choice may
        // repeat one any number of times.
        let most_bytes = bytes.saturating_mul(call.args().len().saturating_sub(2).max(1));
        let is_small =
            most_bytes <= SMALL_BYTES && !call.definition().repeats && !call.reads_other_keys();
        if is_small && most_bytes <= self.spare_bytes {
            return most_bytes;
        }

        match self.try_read(call) {
            Some(reply_bytes) => reply_bytes,
            None if is_small => most_bytes,
            None => HUGE_BYTES,
        }
    }

    /// Executes a read, and returns the size of its reply; `None` if there are too few rows for that.
    fn try_read(&mut self, call: &Call) -> Option<usize> {
        let rows = self.rows.as_deref_mut()?;
        Some(try_call(self.fsm?, call.clone(), rows)?.size_bytes())
    }

    /// The size of the reply to a call that writes, as of the state. Trying it would copy rows, so
    /// its elements count as average ones.
    fn reply_to_write(&self, call: &Call) -> usize {
        let keys = call.named_keys().iter().take(MAX_LISTED_KEYS);
        let elements = call.returned_rows();
        let has_source = |access: Access| access.reads() || call.definition().returns.is_some();
        let sources = keys.filter(|(_, access)| has_source(*access));
        let bytes = sources.map(|(key, _)| self.elements_bytes(key, elements)).sum();
        if bytes <= SMALL_VALUE_BYTES || !call.reads_only_new_entries() {
            return bytes;
        }

        // Without this, each consumer would claim memory for the old entries of its stream too.
        let streams = call.keys().iter().zip(call.queries()).take(MAX_LISTED_KEYS);
        let sizes = streams.map(|((key, _), query)| self.undelivered_bytes(key, query, elements));
        sizes.sum::<Option<usize>>().map_or(bytes, |undelivered| undelivered.min(HUGE_BYTES))
    }

    /// The size of the entries that `query` counts, but at most of `limit`. The newest stand for all of
    /// them. Returns `None` if they are too large to be tried, or if the group is missing.
    fn undelivered_bytes(&self, key: &Key, query: Call, limit: usize) -> Option<usize> {
        let try_query = |call| try_call(self.fsm?, call, &mut { SAMPLE_ROWS });
        let Reply::Answers(answers) = try_query(query)? else { return None };
        let count = match answers[..] {
            [Answer::Value(Value::Integer(0))] => return Some(0),
            [Answer::Value(Value::Integer(count))] if count < i64::MAX => limit.min(count as usize),
            _ => return None,
        };

        let sampled = count.min(SAMPLED_ENTRIES);
        let sampled_text = sampled.to_string();
        let args = [b"xrevrange", &key.name[..], b"+", b"-", b"count", sampled_text.as_bytes()];
        let sample = try_query(Call::parse(key.db, &args).ok()?)?;
        Some(sample.size_bytes() / sampled * count)
    }
}

/// Executes a read, and takes its work from `rows`. Returns `None` if there are too few rows.
fn try_call(fsm: &Fsm, call: Call, rows: &mut usize) -> Option<Reply> {
    fsm.view(0).try_query(&Batch::of(Command::Call(call)), 0, rows).ok()
}

/// The size of `count` keys, given the size of the first [`MAX_LISTED_KEYS`] of them.
fn extrapolate(first_bytes: usize, count: usize) -> usize {
    first_bytes.saturating_mul(count.max(MAX_LISTED_KEYS)) / MAX_LISTED_KEYS
}

/// The size of a stored value with the field names that the entries of a stream share.
fn readable_bytes(item: Item) -> usize {
    let entries = if item.kind() == Kind::Stream { item.count_rows() } else { 0 };
    item.weight_bytes() as usize + entries * FIELD_NAMES_BYTES
}
