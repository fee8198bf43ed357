//! What the function of a call works on: its keys, the time, random numbers, and a budget.
//!
//! The state machine opens the keys before the function runs, and stores the changed ones after it.
//! So a function never sees the store, and runs on a worker thread just as it does in place.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::LazyLock;

use bytes::Bytes;

use super::event::{Event, Events};
use super::key::{Key, to_log_ms, to_wall_ms};
use super::limit_errors::{TOO_MANY_ELEMENTS, TOO_MANY_STEPS};
use super::notification::Classes;
use super::syntax::{CommandError, SYNTAX, WRONG_TYPE};
use super::value::Value;
use crate::types::collection::{Kind, Rows, joined};
use crate::util::encoding::digest;
use crate::util::format::Format;

/// The result of a command, or of a step that can end it.
pub type Outcome<T = Value> = Result<T, CommandError>;

/// Copying or comparing this many bytes counts as one row. A part of the log's format.
pub const ROW_BYTES: usize = 1024;

/// The value of a key.
#[derive(Debug, Clone)]
pub enum Content {
    String(Bytes),
    /// A collection. Without a row, its key is deleted.
    Rows(Kind, Rows),
}

impl Content {
    /// The value as a string, if it is one.
    pub fn string(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::String(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Rows(Kind::String, chunks) => Some(joined(chunks).into()),
            Self::Rows(..) => None,
        }
    }
}

/// Everything that a key holds.
#[derive(Debug, Clone)]
pub struct Object {
    pub content: Content,
    /// The log time at which the key expires.
    pub expiry_ms: Option<u64>,
}

/// A key of a call.
#[derive(Debug, Clone)]
pub struct Slot {
    pub key: Key,
    pub object: Option<Object>,
    pub is_changed: bool,
}

impl Slot {
    /// The type of the value, or `None` if the key is absent or about to be deleted.
    pub fn kind(&self) -> Option<Kind> {
        match &self.object.as_ref()?.content {
            Content::String(_) => Some(Kind::String),
            Content::Rows(kind, rows) => (!rows.is_empty()).then_some(*kind),
        }
    }
}

/// The facts from which the keyspace notifications of a call are made.
pub struct Notices {
    pub classes: Classes,
    /// The type of each slot before the call.
    pub kinds: Vec<Option<Kind>>,
    /// The events that the function has named, each after the position of its slot.
    pub named: Vec<(usize, &'static str)>,
}

/// Finds any key of the call's database by its name.
pub type OtherKeys<'a> = &'a dyn Fn(&[u8]) -> Option<Object>;

/// The inputs of a call besides its arguments and its keys.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallContext {
    /// The log time minus the grace period of an import.
    pub now_ms: u64,
    /// The time by which keys and fields outlive their expiry times during an import.
    pub grace_ms: u64,
    /// The wall clock minus log time.
    pub offset_ms: i64,
    /// The seed for random choices.
    pub seed: u64,
    /// The chosen keyspace notifications.
    pub classes: Classes,
    /// The cluster format.
    pub format: Format,
}

/// What the calls of one batch may still use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Beyond these rows, a call fails.
    pub rows: usize,
    /// Beyond these rows, a call moves to a worker thread. This changes no result.
    pub short_rows: usize,
    /// The rows for calls that read other keys, and so can't move to a worker thread.
    pub in_place_rows: usize,
    /// Beyond this size of its reply, a call fails.
    pub reply_bytes: usize,
}

impl Budget {
    /// The budget of a log entry, whose replies fit every protocol. A part of the log's format.
    pub const ENTRY: Self = Self {
        rows: 8_000_000,
        short_rows: usize::MAX,
        in_place_rows: 200_000,
        reply_bytes: 56 << 20,
    };
    /// The budget of a batch that only reads.
    pub const QUERY: Self = Self { rows: 64_000_000, reply_bytes: 120 << 20, ..Self::ENTRY };
    /// The budget of a script's entry.
    pub const UNLIMITED: Self =
        Self { rows: 1 << 48, in_place_rows: 1 << 48, reply_bytes: 1 << 48, ..Self::ENTRY };
}

impl Default for Budget {
    fn default() -> Self {
        Self::ENTRY
    }
}

/// The keys of a call, and its surroundings.
pub struct Data<'a> {
    /// Sorted by key.
    pub slots: &'a mut [Slot],
    others: Option<OtherKeys<'a>>,
    /// Takes an edit of a key that the declaration doesn't name, so that this mistake stops no node.
    undeclared: Option<Object>,
    has_edited: bool,
    pub events: &'a mut Events,
    pub notices: Option<Notices>,
    /// The log time up to which keys and fields have expired. Expiry times are the only log times
    /// in the data.
    pub now_ms: u64,
    /// The log time from which TTLs count. It differs only while an import follows its source.
    pub clock_ms: u64,
    offset_ms: i64,
    random_counter: Cell<u64>,
    pub budget: Budget,
    /// The work so far, in bytes.
    spent: Cell<usize>,
    /// Whether the reply has the shape of RESP3.
    pub resp3: bool,
    /// The cluster format in which the call runs. An old entry has to get its old reply and spend
    /// as much as it did, so an option of a later format counts as unknown.
    pub format: Format,
}

impl<'a> Data<'a> {
    pub fn new(
        slots: &'a mut [Slot],
        others: Option<OtherKeys<'a>>,
        CallContext { now_ms, grace_ms, offset_ms, seed, classes, format }: CallContext,
        mut budget: Budget,
        resp3: bool,
        events: &'a mut Events,
    ) -> Self {
        // A call that exceeds `short_rows` usually moves to a worker thread. One that reads keys beyond
        // its own can't move, so it has no such threshold, and fails beyond `in_place_rows` instead.
        if others.is_some() {
            budget.rows = budget.rows.min(budget.in_place_rows);
            budget.short_rows = usize::MAX;
        }
        let notices = classes.are_wanted(events).then(|| Notices {
            classes,
            kinds: slots.iter().map(Slot::kind).collect(),
            named: Vec::new(),
        });

        Self {
            notices,
            slots,
            others,
            undeclared: None,
            has_edited: false,
            events,
            now_ms,
            clock_ms: now_ms + grace_ms,
            offset_ms,
            random_counter: Cell::new(seed),
            budget,
            spent: Cell::new(0),
            resp3,
            format,
        }
    }

    /// Charges the call to the budget of its batch, unless it has turned out to be long.
    pub fn finish(self, mut reply: Value, budget: &mut Budget) -> Option<Value> {
        debug_assert!(!self.has_edited || !matches!(reply, Value::Error(_)), "edited: {reply:?}");
        let rows = self.spent.get() / ROW_BYTES;
        if rows > self.budget.short_rows && !self.has_edited {
            return None;
        }
        if let Err(error) = self.check_reply(reply.size_bytes()) {
            reply = Value::Error(error.0.into_owned());
        }

        budget.rows -= rows;
        if self.others.is_some() {
            budget.in_place_rows -= rows;
        }
        budget.short_rows = budget.short_rows.saturating_sub(rows);
        budget.reply_bytes = budget.reply_bytes.saturating_sub(reply.size_bytes());
        Some(reply)
    }

    /// Counts rows that the function is about to visit, add or remove. Each argument has counted as
    /// one already. The function has to pass an error on. After an edit, this counts nothing.
    pub fn spend(&self, rows: usize) -> Outcome<()> {
        self.spend_bytes(rows.saturating_mul(ROW_BYTES))
    }

    /// Counts all rows of a collection, with their bytes.
    pub fn spend_all(&self, rows: &Rows) -> Outcome<()> {
        self.spend_bytes(rows.len() * ROW_BYTES + rows.size_bytes())
    }

    /// Counts a row of this size.
    pub fn spend_row(&self, bytes: usize) -> Outcome<()> {
        self.spend_bytes(ROW_BYTES.saturating_add(bytes))
    }

    /// Counts bytes that the function is about to copy or compare.
    pub fn spend_bytes(&self, bytes: usize) -> Outcome<()> {
        let spent = self.spent.get().saturating_add(bytes);
        if self.has_edited {
            return Ok(());
        }
        if spent / ROW_BYTES > self.budget.rows {
            return Err(TOO_MANY_STEPS.into());
        }

        self.spent.set(spent);
        // This error only ends the function. `finish` discards it, and reports a long call.
        if spent / ROW_BYTES > self.budget.short_rows { Err("LONG".into()) } else { Ok(()) }
    }

    /// Fails if a reply of this size couldn't be sent. After an edit, it is too late to fail.
    pub fn check_reply(&self, bytes: usize) -> Outcome<()> {
        let fits = bytes <= self.budget.reply_bytes || self.has_edited;
        if fits { Ok(()) } else { Err(TOO_MANY_ELEMENTS.into()) }
    }

    /// A random number below `bound`, which is the same on all nodes.
    pub fn random(&self, bound: usize) -> usize {
        let counter = self.random_counter.get();
        self.random_counter.set(counter.wrapping_add(1));
        let random_bits = digest(&counter.to_le_bytes());
        ((u128::from(random_bits) * bound as u128) >> 64) as usize
    }

    /// The time by the wall clock, in milliseconds since 1970. It can go back.
    pub fn unix_ms(&self) -> u64 {
        self.to_unix_ms(self.clock_ms)
    }

    pub fn to_unix_ms(&self, log_ms: u64) -> u64 {
        to_wall_ms(log_ms, self.offset_ms)
    }

    pub fn to_log_ms(&self, unix_ms: u64) -> u64 {
        to_log_ms(unix_ms, self.offset_ms)
    }

    /// Records an event. Like an edit, it can't be undone.
    pub fn emit(&mut self, event: impl FnOnce() -> Event) {
        self.has_edited = true;
        self.events.emit(event);
    }

    /// Names a keyspace notification, in place of the usual one. A repetition counts once, and an
    /// error cancels them all.
    pub fn notify(&mut self, key: &[u8], event: &'static str) {
        if self.notices.is_some()
            && let Some(at) = self.position(key)
            && let Some(Notices { named, .. }) = &mut self.notices
            && named.last() != Some(&(at, event))
        {
            named.push((at, event));
        }
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        self.slots.binary_search_by(|slot| slot.key.name[..].cmp(key)).ok()
    }

    /// What a key holds, whatever its type.
    pub fn object(&self, key: &[u8]) -> Outcome<Option<&Object>> {
        Ok(self.slots[self.position(key).ok_or(SYNTAX)?].object.as_ref())
    }

    /// The contents of a key that the arguments need not name; see `Definition::reads_other_keys`.
    pub fn other(&self, key: &[u8]) -> Option<Object> {
        match self.object(key) {
            Ok(object) => object.cloned(),
            Err(_) => self.others?(key),
        }
    }

    /// The rows of a key, which are empty if it is absent.
    pub fn get(&self, key: &[u8], kind: Kind) -> Outcome<&Rows> {
        static EMPTY: LazyLock<Rows> = LazyLock::new(Rows::default);
        match self.object(key)?.map(|object| &object.content) {
            None => Ok(&EMPTY),
            Some(Content::Rows(found, rows)) if *found == kind => Ok(rows),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    /// Opens a key for any change.
    pub fn object_mut(&mut self, key: &[u8]) -> &mut Option<Object> {
        debug_assert!(self.spend(0).is_ok(), "the function has ignored that it is long");
        debug_assert!(self.position(key).is_some(), "the declaration lacks a key");
        self.has_edited = true;
        let Some(at) = self.position(key) else { return &mut self.undeclared };
        self.slots[at].is_changed = true;
        &mut self.slots[at].object
    }

    /// Opens the rows of a key for a change, after [`Data::get`] has checked its type.
    pub fn edit(&mut self, key: &[u8], kind: Kind) -> &mut Rows {
        debug_assert!(self.get(key, kind).is_ok(), "the function hasn't checked the type");
        let object = self.object_mut(key);
        object.take_if(|old| !matches!(old.content, Content::Rows(found, _) if found == kind));

        let new = || Object { content: Content::Rows(kind, Rows::default()), expiry_ms: None };
        match &mut object.get_or_insert_with(new).content {
            Content::Rows(_, rows) => rows,
            Content::String(_) => unreachable!("a string was taken out above"),
        }
    }

    /// Replaces the value of a key, which keeps its expiry time.
    pub fn update(&mut self, key: &[u8], content: Content) {
        let object = self.object_mut(key);
        let expiry_ms = object.take().and_then(|old| old.expiry_ms);
        *object = Some(Object { content, expiry_ms });
    }

    /// Replaces a key of any type with the result of a command, without an expiry time.
    pub fn store(&mut self, key: &[u8], kind: Kind, rows: Rows) {
        *self.object_mut(key) =
            Some(Object { content: Content::Rows(kind, rows), expiry_ms: None });
    }
}
