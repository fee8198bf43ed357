//! A call: a command with its arguments and its keys, as the log holds it.

use std::sync::Arc;

use smallvec::SmallVec;

use super::base::args::Args;
use super::base::data::{Budget, CallContext, Data, Object, OtherKeys, Slot};
use super::base::declaration::{Access, Category, Declaration};
use super::base::definition::{Code, Definition, Script};
use super::base::event::Events;
use super::base::facts::{Flags, Route};
use super::base::key::{DATABASES, HIDDEN, Key};
use super::base::limit_errors::TOO_MANY_KEYS;
use super::base::notices;
use super::base::syntax::{CommandError, wrong_arity};
use super::base::value::Value;
use super::find;
use crate::util::encoding::{Malformed, Reader, Wire};
use crate::util::format::Format;

/// The maximum number of keys of a call. A part of the log's format.
const MAX_KEYS: usize = 10_000;

/// A command with its arguments, such as `HSET user:1 name Ada`. A clone shares them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call(Arc<CallParts>);

#[derive(Debug, PartialEq, Eq)]
struct CallParts {
    definition: &'static Definition,
    db: u8,
    /// Whether the reply has the shape of RESP3, in which some commands nest their pairs.
    resp3: bool,
    args: Args,
    /// The keys follow from the declaration, never from the sender.
    keys: SmallVec<(Key, Access), 1>,
}

impl Call {
    /// Makes a call on the keys of database `db`. Its arguments are checked when it runs.
    pub fn parse(db: u8, args: &[impl AsRef<[u8]>]) -> Result<Self, CommandError> {
        let call = Self::with_resp3(db, Args::of(args.iter().map(AsRef::as_ref)))?;
        if call.definition().has(Flags::INTERNAL) {
            Err("ERR unknown command".into())
        } else {
            Ok(call)
        }
    }

    /// Makes a call that a node needs for itself.
    pub(crate) fn internal<'a>(args: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>) -> Self {
        Self::with_resp3(0, Args::of(args.into_iter())).expect("the command is declared")
    }

    /// Makes a call whose reply has the shape of RESP3.
    pub(super) fn with_resp3(db: u8, args: Args) -> Result<Self, CommandError> {
        Self::new(db, true, args)
    }

    /// Makes a call from these arguments.
    pub(crate) fn new(db: u8, resp3: bool, args: Args) -> Result<Self, CommandError> {
        Self::of(find(&args).ok_or("ERR unknown command")?, db, resp3, args)
    }

    /// Makes a call from arguments whose command has been looked up already.
    pub(crate) fn of(
        definition: &'static Definition,
        db: u8,
        resp3: bool,
        args: Args,
    ) -> Result<Self, CommandError> {
        let declaration = &definition.declaration;
        if !declaration.fits(args.len()) {
            return Err(wrong_arity(declaration.name));
        }
        if db >= DATABASES {
            return Err("ERR DB index is out of range".into());
        }

        let mut keys = SmallVec::new();
        let mut add_key = |(i, access)| {
            keys.push((Key { db, name: args.bytes(i) }, access));
            keys.len() <= MAX_KEYS
        };
        let fits = match declaration.only_key(args.len()) {
            Some(key) => add_key(key),
            None => declaration.keys_of(args.len(), |i| &args[i]).all(add_key),
        };
        if !fits {
            return Err(TOO_MANY_KEYS.into());
        }

        // State such as scripts and subscriptions lives in keys of a hidden database, which no
        // argument names.
        for &name in definition.hidden {
            let is_read_only = matches!(definition.code, Code::Query(_));
            let access = if is_read_only { Access::READ } else { Access::MODIFY };
            keys.push((Key { db: HIDDEN, name: name.into() }, access));
        }
        Ok(Self(Arc::new(CallParts { definition, db, resp3, args, keys })))
    }

    /// The facts about the command.
    pub fn declaration(&self) -> &'static Declaration {
        &self.0.definition.declaration
    }

    /// The database of all keys.
    pub fn db(&self) -> u8 {
        self.0.db
    }

    /// The keys, each with the most that the call does to it.
    pub fn keys(&self) -> &[(Key, Access)] {
        &self.0.keys
    }

    /// The name of the command, followed by its arguments.
    pub fn arguments(&self) -> impl Iterator<Item = &[u8]> {
        self.0.args.from(0)
    }

    /// Whether the call can change data.
    pub fn is_write(&self) -> bool {
        !matches!(self.0.definition.code, Code::Query(_))
    }

    /// Whether the call sends a message, which changes no key.
    pub(crate) fn publishes(&self) -> bool {
        self.definition().has(Flags::PUBLISHES)
    }

    /// Whether a client asks to load or remove libraries of functions.
    pub(crate) fn changes_functions(&self) -> bool {
        self.definition().route == Route::EveryShard
    }

    /// Whether only nodes make this call.
    pub(crate) fn is_internal(&self) -> bool {
        self.definition().has(Flags::INTERNAL)
    }

    /// Whether the call needs Lua.
    pub fn is_script(&self) -> bool {
        self.0.definition.script().is_some()
    }

    /// Whether the call stands for KEYS in a transaction.
    pub(crate) fn lists_keys(&self) -> bool {
        self.0.definition.script() == Some(Script::Keys)
    }

    /// The first cluster format that has the command and the options in its arguments.
    pub(crate) fn format(&self) -> Format {
        self.0.definition.since.max((self.0.definition.options_since)(self.args()))
    }

    /// The queries that tell when a blocked call is worth repeating although no key has changed.
    pub(crate) fn due_queries(&self) -> Vec<Self> {
        let queries = (self.0.definition.due_queries)(self.args());
        queries.into_iter().flat_map(|args| Self::with_resp3(self.db(), args)).collect()
    }

    /// The memory that the call takes besides the bytes of its arguments.
    pub(crate) fn overhead_bytes(&self) -> usize {
        let CallParts { args, keys, .. } = &*self.0;
        let key_bytes =
            if keys.spilled() { keys.capacity() * size_of::<(Key, Access)>() } else { 0 };
        size_of::<CallParts>() + args.memory_bytes() - args.size_bytes() + key_bytes
    }

    /// Whether the reply has the shape of RESP3.
    pub(crate) fn resp3(&self) -> bool {
        self.0.resp3
    }

    /// The keys that the arguments name.
    pub(crate) fn named_keys(&self) -> &[(Key, Access)] {
        if self.0.definition.hidden.is_empty() { self.keys() } else { &[] }
    }

    /// The named keys that count as hits or misses.
    pub(crate) fn read_keys(&self) -> impl Iterator<Item = &Key> {
        let keys = if self.is_internal() { &[] } else { self.named_keys() };
        let counts_all = self.definition().has(Flags::WRITES_HIT);
        keys.iter().filter(move |(_, access)| counts_all || !access.writes()).map(|(key, _)| key)
    }

    pub(crate) fn definition(&self) -> &'static Definition {
        self.0.definition
    }

    pub(crate) fn args(&self) -> &Args {
        &self.0.args
    }

    /// Whether the call also reads keys that its arguments don't name, as SORT does with a pattern.
    pub(crate) fn reads_other_keys(&self) -> bool {
        (self.0.definition.reads_other_keys)(self.args())
    }

    /// The most rows that the call visits besides its arguments; `usize::MAX` if only the size of
    /// its keys limits that.
    pub(crate) fn visited_rows(&self) -> usize {
        let rows = (self.0.definition.visits)(self.args());
        let is_fast_query =
            || !self.is_write() && self.declaration().categories.contains(&Category::Fast);
        if rows > 0 && is_fast_query() { 0 } else { rows }
    }

    /// The most rows that the call spends steps for, besides those that it returns or removes.
    pub(crate) fn most_rows_with_steps(&self) -> usize {
        // A read whose arguments limit its reply finds those rows by their ranks.
        let is_range = !self.is_write() && self.0.definition.returns.is_some();
        if is_range { 0 } else { self.visited_rows() }
    }

    /// Whether it is an XREADGROUP that returns only entries which are new to its group.
    pub(crate) fn reads_only_new_entries(&self) -> bool {
        super::stream::delivery::reads_only_new(self.args())
    }

    /// The most elements that the call returns from each of its keys.
    pub(crate) fn returned_rows(&self) -> usize {
        let definition = self.definition();
        let mut accesses = self.keys().iter().map(|&(_, access)| access);
        if let Some(returns) = definition.returns {
            return returns(self.args());
        }
        if definition.has(Flags::STORES) {
            let has_target = accesses.any(|access| access == Access::REPLACE);
            return if has_target { 0 } else { usize::MAX };
        }

        let is_fast = definition.is_in(Category::Fast);
        if !is_fast && !self.is_write() {
            return usize::MAX;
        }
        // A fast command that adds data, such as HINCRBY, reveals only a number.
        let is_number = is_fast && definition.has(Flags::GROWS);
        if !is_number && accesses.any(Access::reads) { self.args().len() } else { 0 }
    }

    /// Whether the reply to a call without Lua may contain stored data, and not only numbers.
    pub(crate) fn returns_data(&self) -> bool {
        let definition = self.definition();
        // A write to the hidden database, such as PUBLISH, returns nothing of it.
        let keys = if self.is_write() { self.named_keys() } else { self.keys() };
        let reveals_key = keys.iter().any(|(_, access)| access.reads());
        (reveals_key || definition.returns.is_some())
            && !definition.is_in(Category::Bitmap)
            && !definition.is_in(Category::HyperLogLog)
            && self.returned_rows() > 0
    }

    /// Whether the call gives an expiry time by the wall clock.
    pub(crate) fn has_absolute_expiry(&self) -> bool {
        (self.0.definition.has_absolute_expiry)(self.args())
    }

    /// Returns a slot for each key, with what `open` finds there.
    pub(crate) fn slots(&self, mut open: impl FnMut(&Key) -> Option<Object>) -> Vec<Slot> {
        if let [(key, _)] = self.keys() {
            return vec![Slot { key: key.clone(), object: open(key), is_changed: false }];
        }

        let slot = |(key, _): &(Key, _)| Slot { key: key.clone(), object: None, is_changed: false };
        let mut slots: Vec<Slot> = self.keys().iter().map(slot).collect();
        slots.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        slots.dedup_by(|a, b| a.key == b.key);
        for slot in &mut slots {
            slot.object = open(&slot.key);
        }
        slots
    }

    /// Runs the function, and takes its cost from the budget. Returns `None`, and changes nothing,
    /// if the call needs more rows than it may take on this thread.
    pub(crate) fn run(
        &self,
        slots: &mut [Slot],
        others: OtherKeys,
        context: CallContext,
        budget: &mut Budget,
        events: &mut Events,
    ) -> Option<Value> {
        let args = self.args();
        let others = self.reads_other_keys().then_some(others);
        let mut data = Data::new(slots, others, context, *budget, self.0.resp3, events);

        let spent = data.spend(args.len()).and_then(|()| data.spend_bytes(args.size_bytes()));
        let result = spent.and_then(|()| match self.0.definition.code {
            Code::Query(query) => query(args, &data),
            Code::Change(change) => change(args, &mut data),
            Code::Lua(_) => Err("ERR only the leader runs scripts".into()),
        });

        if result.is_ok() {
            notices::record(&mut data, self.0.definition, self.keys());
        }
        let reply = result.map_or_else(|error| Value::Error(error.0.into_owned()), Value::packed);
        data.finish(reply, budget)
    }
}

/// The encoding is `database u8 | RESP3 u8 | length u32 | args …`.
impl Wire for Call {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.0.db, self.0.resp3).encode(buffer);
        self.0.args.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (db, resp3, args) = Wire::decode(reader)?;
        Self::new(db, resp3, args).map_err(|_| Malformed("unknown command"))
    }
}
