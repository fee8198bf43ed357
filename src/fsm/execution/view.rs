//! Answers reads at one log time. A key whose expiry time is not after it is absent.

mod beneath;
mod random_key;

use std::cell::Cell;
use std::ops::Range;

pub(in crate::fsm) use beneath::{Beneath, Use, Uses};

use crate::fsm::data::form::Form;
use crate::fsm::data::item::{Item, NEVER};
use crate::fsm::data::store::Store;
use crate::fsm::entries::command::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use crate::fsm::entries::limits::SCANNED_KEYS;
use crate::request::command::offsets_between;
use crate::request::glob::Pattern;
use crate::request::{
    Answer, Collection, Command, Condition, Expiry, Failure, Guard, Item as ItemAnswer, Key, Test,
    Ttl, max_answer_bytes, spare,
};
use crate::types::collection::{Kind, joined, joined_part};
use crate::types::{Content, encoding_of};
use crate::util::encoding::digest;
use crate::util::format::Format;

/// The store at one log time, as reads see it.
pub struct View<'a> {
    /// All databases.
    pub store: &'a Store,
    /// The log time minus the grace period of an import.
    pub now_ms: u64,
    /// The time by which keys outlive their expiry times during an import.
    pub(in crate::fsm) grace_ms: u64,
    /// The wall clock minus log time. Clients give absolute expiry times by the wall clock.
    pub offset_ms: i64,
    /// The cluster format, which decides the options that calls know. A new view has the newest.
    pub(in crate::fsm) format: Format,
    /// Whether a collection's memory is its charge. An entry's answers may be stored, and have the weight.
    pub(in crate::fsm) shows_charge: bool,
    /// The size of the strings in chunks that were read. Other large strings are shared, not copied.
    pub(in crate::fsm) joined_bytes: Cell<usize>,
    /// The length of the names that scans have looked at.
    pub(in crate::fsm) scanned_bytes: Cell<usize>,
    /// In the speculative state, the real store, which has all other keys.
    pub(in crate::fsm) beneath: Option<Beneath<'a>>,
    /// The limit for `joined_bytes`. Beyond it, a read of a string in chunks is answered with
    /// [`Failure::TooMuch`].
    pub(in crate::fsm) joinable_bytes: Cell<usize>,
}

impl<'a> View<'a> {
    /// A view that has read nothing yet.
    pub fn new(store: &'a Store, now_ms: u64, offset_ms: i64) -> Self {
        let grace_ms = store.grace_ms.min(now_ms);
        Self {
            store,
            now_ms: now_ms - grace_ms,
            grace_ms,
            offset_ms,
            format: Format::NEWEST,
            shows_charge: false,
            joined_bytes: Cell::new(0),
            scanned_bytes: Cell::new(0),
            beneath: None,
            joinable_bytes: Cell::new(max_answer_bytes(Format::V3)),
        }
    }

    /// The log time, from which TTLs count.
    pub(super) fn clock_ms(&self) -> u64 {
        self.now_ms + self.grace_ms
    }

    /// Finds a key that has not expired.
    pub(in crate::fsm) fn find_live(&self, key: &Key) -> Option<Item<'a>> {
        let store = match self.beneath {
            Some(beneath) if beneath.has(key) => beneath.store,
            _ => self.store,
        };
        store.find(key).filter(|item| item.is_live(self.now_ms))
    }

    /// Records the keys that a command reads, if the group has asked for that. The `answer` to a
    /// plain read saves looking its key up again.
    #[inline]
    pub(in crate::fsm) fn record_reads(&self, command: &Command, answer: Option<&Answer>) {
        let lookups = &self.store.lookups;
        if !lookups.is_on() {
            return;
        }

        if let (Command::Get(key) | Command::Exists(key), Some(answer)) = (command, answer) {
            let is_absent = matches!(answer, Answer::Item(None) | Answer::Integer(0));
            return lookups.add_named(key, !is_absent);
        }
        command.each_read_key(&mut |key| lookups.add_named(key, self.find_live(key).is_some()));
    }

    /// Returns the test for the items that a command lists or counts.
    pub(in crate::fsm) fn filter_of(&self, command: &Command) -> impl FnMut(Item) -> bool {
        let (pattern, kind) = match command {
            Command::Scan { pattern, .. } => (pattern, None),
            Command::ScanKind { pattern, kind, .. } => (pattern, Some(*kind)),
            _ => (&None, None),
        };
        let mut pattern = pattern.as_deref().map(Pattern::new);
        let only_expiring = matches!(command, Command::CountExpiring { .. });

        move |item| {
            self.scanned_bytes.update(|bytes| bytes + item.name().len());
            item.is_live(self.now_ms)
                && kind.is_none_or(|kind| kind == item.kind())
                && !(only_expiring && item.end_ms() == NEVER)
                && pattern.as_mut().is_none_or(|pattern| pattern.matches(item.name()))
        }
    }

    /// The version of a key, or 0 if it is absent.
    pub(in crate::fsm) fn version(&self, key: &Key) -> u64 {
        self.find_live(key).map_or(0, Item::version)
    }

    /// Checks all guards, and returns whether they succeed.
    pub fn guards_hold(&self, guards: &[Guard]) -> bool {
        guards.iter().all(|guard| self.version(&guard.key) == guard.version)
    }

    /// Finds a key that has to hold a string.
    pub(in crate::fsm) fn find_string(&self, key: &Key) -> Result<Option<Item<'a>>, Failure> {
        let item = self.find_live(key);
        if item.is_none_or(|item| item.kind() == Kind::String) {
            Ok(item)
        } else {
            Err(Failure::WrongType)
        }
    }

    /// The text of a key that should hold a number, with its expiry time. A large bitmap holds
    /// none.
    pub(super) fn find_number(&self, key: &Key) -> Result<Option<(&'a [u8], u64)>, Failure> {
        let text = |item: Item<'a>| if item.form() == Form::PLAIN { item.value() } else { &[] };
        Ok(self.find_string(key)?.map(|item| (text(item), item.deadline_ms())))
    }

    /// The answer to a read, or `None` if the command is a write or a call.
    pub(in crate::fsm) fn read(&self, command: &Command) -> Option<Answer> {
        Some(match command {
            Command::Get(key) => {
                self.find_live(key).map_or(Answer::Item(None), |item| self.get(item))
            }
            Command::Peek { key, from, to } => {
                let item = self.find_live(key);
                let length = item.map_or(0, Item::string_len);
                let offsets = offsets_between(*from, *to, length);
                let part = item.map_or(Answer::Item(None), |item| self.get_part(item, offsets));
                Answer::Nested(Some(vec![part, count(length as u64)]))
            }
            Command::Exists(key) => Answer::Integer(i64::from(self.find_live(key).is_some())),
            Command::Ttl(key) => self.ttl(key, |ms| ms.saturating_sub(self.clock_ms())),
            Command::Deadline(key) => self.ttl(key, |ms| to_wall_ms(ms, self.offset_ms)),
            Command::Scan { db, cursor, count, .. }
            | Command::ScanKind { db, cursor, count, .. } => {
                let count = (*count).min(SCANNED_KEYS);
                if let Some(beneath) = self.beneath.filter(|beneath| beneath.has_db(*db)) {
                    return self.scan_both(beneath, command, count);
                }
                let (cursor, names) = self.store.scan(*db, *cursor, count, self.filter_of(command));
                Answer::Names { cursor, names }
            }
            Command::RandomKey { db, seed } => self.random_key(*db, *seed),
            // Reads never fail, so `When` and `Chain` do the same here.
            Command::When { tests, then } | Command::Chain { tests, then }
                if !then.iter().any(Command::is_write) =>
            {
                let reads = || then.iter().filter_map(|command| self.read(command)).collect();
                Answer::Nested(self.all_hold(tests).then(reads))
            }
            Command::CountExpiring { db } => count(self.store.count_expiring(*db, self.now_ms)),
            Command::Count { db } => count(self.store.count_live(*db, self.now_ms)),
            _ => return None,
        })
    }

    /// Answers a GET whose reply no session stores, so that a small value may use the spare memory.
    #[inline]
    pub(super) fn get_for_query(&self, key: &Key) -> Answer {
        let Some(item) = self.find_live(key) else { return Answer::Item(None) };
        if item.form() != Form::PLAIN || item.allocation().is_some() {
            return self.get(item);
        }

        let value = spare::copy_of(item.value());
        Answer::Item(Some(ItemAnswer { value, version: item.version() }))
    }

    fn get(&self, item: Item) -> Answer {
        let version = item.version();
        if item.form() == Form::PLAIN {
            return Answer::Item(Some(ItemAnswer { value: item.value_bytes(), version }));
        }

        let value = match item.object().content {
            Content::Rows(Kind::String, chunks) => {
                self.joined_bytes.update(|bytes| bytes + item.string_len());
                if self.joined_bytes.get() > self.joinable_bytes.get() {
                    return Answer::Failed(Failure::TooMuch);
                }
                joined(&chunks).into()
            }
            Content::Rows(kind, rows) => {
                let encoding = encoding_of(kind, &rows);
                let memory_bytes =
                    if self.shows_charge { item.charge_bytes() } else { item.weight_bytes() };
                return Answer::Collection(Collection { kind, encoding, version, memory_bytes });
            }
            Content::String(value) => value,
        };
        Answer::Item(Some(ItemAnswer { value, version }))
    }

    fn get_part(&self, item: Item, offsets: Range<usize>) -> Answer {
        if item.kind() != Kind::String {
            return self.get(item);
        }

        let value = match item.object().content {
            Content::String(whole) => whole.slice(offsets),
            Content::Rows(_, chunks) => {
                self.joined_bytes.update(|bytes| bytes + offsets.len());
                // Such a reply is refused, so further copies would only take memory.
                if self.joined_bytes.get() > max_answer_bytes(Format::V3) {
                    return Answer::Failed(Failure::TooMuch);
                }
                joined_part(&chunks, offsets).into()
            }
        };
        Answer::Item(Some(ItemAnswer { value, version: item.version() }))
    }

    /// Answers with the expiry time of a key, which `show` converts from log time.
    fn ttl(&self, key: &Key, show: impl FnOnce(u64) -> u64) -> Answer {
        Answer::Ttl(match self.find_live(key).map(Item::deadline_ms) {
            None => Ttl::Absent,
            Some(NEVER) => Ttl::Never,
            Some(deadline_ms) => Ttl::Ms(show(deadline_ms)),
        })
    }

    fn all_hold(&self, tests: &[Test]) -> bool {
        tests.iter().all(|test| self.satisfies(&test.key, &test.condition))
    }

    pub(in crate::fsm) fn satisfies(&self, key: &Key, condition: &Condition) -> bool {
        match condition {
            Condition::Always => true,
            Condition::IfAbsent => self.find_live(key).is_none(),
            Condition::IfPresent => self.find_live(key).is_some(),
            Condition::IfValue(value) => {
                self.find_live(key).is_some_and(|item| has_value(item, value))
            }
            Condition::IfVersion(version) => self.version(key) == *version,
            Condition::UnlessValue(value) => {
                self.find_live(key).is_none_or(|item| !has_value(item, value))
            }
            Condition::IfDigest(digest) => self.digest(key) == Some(*digest),
            Condition::UnlessDigest(digest) => self.digest(key) != Some(*digest),
        }
    }

    fn digest(&self, key: &Key) -> Option<u64> {
        Some(digest(&self.find_live(key)?.string()?))
    }

    /// The absolute expiry time that an [`Expiry`] gives a key now.
    pub(in crate::fsm) fn deadline_ms(&self, key: &Key, expiry: Expiry) -> Result<u64, Failure> {
        let deadline_ms = match expiry {
            Expiry::Never => return Ok(NEVER),
            Expiry::Keep => return Ok(self.find_live(key).map_or(NEVER, Item::deadline_ms)),
            Expiry::AfterMs(0) => self.now_ms,
            Expiry::AfterMs(ms) => self.clock_ms().checked_add(ms).ok_or(Failure::InvalidExpiry)?,
            Expiry::AtMs(ms) if ms > MAX_TIME_MS => return Err(Failure::InvalidExpiry),
            Expiry::AtMs(ms) => to_log_ms(ms, self.offset_ms),
            Expiry::LaterMs(ms) => match self.find_live(key).map_or(NEVER, Item::deadline_ms) {
                NEVER => return Ok(NEVER),
                // A time before 1970 is replaced by 0. Both are in the past.
                deadline_ms => deadline_ms.saturating_add_signed(ms),
            },
        };
        if deadline_ms > MAX_TIME_MS { Err(Failure::InvalidExpiry) } else { Ok(deadline_ms) }
    }
}

fn has_value(item: Item, value: &[u8]) -> bool {
    item.string_len() == value.len() && item.string().is_some_and(|string| *string == *value)
}

fn count(keys: u64) -> Answer {
    Answer::Integer(i64::try_from(keys).unwrap_or(i64::MAX))
}
