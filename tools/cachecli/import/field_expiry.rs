//! Translates Valkey's `HEXPIRE … XX GT` and `HEXPIRE … XX LT`, because nodes take only one condition.
//!
//! GT implies XX. But LT alone also gives an expiry time to a field that has none, and Valkey
//! replicates all fields of the command, changed or not. So those fields have to be left out. The
//! cluster tells which they are before the transaction, and its earlier commands are traced from there.

use std::collections::BTreeMap;

use super::ended;
use super::link::Reply;
use crate::commands::Failure;

/// Runs a read on the copy of a database of the source. Returns `None` if that isn't imported.
pub type Ask<'a> = &'a mut dyn FnMut(u64, &[&[u8]]) -> Result<Option<Reply>, Failure>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    /// The field has no expiry time.
    Lasting,
    Expiring,
    /// Its hash was replaced by one that the cluster wasn't asked about.
    Unknown,
}

/// The fields that matter, by the database and the name of their hash.
#[derive(Default)]
struct Hashes(BTreeMap<(u64, Vec<u8>), BTreeMap<Vec<u8>, State>>);

/// A command of the form `NAME key option … FIELDS count argument …`.
struct WithFields<'a> {
    options: &'a [&'a [u8]],
    arguments: &'a [&'a [u8]],
}

impl<'a> WithFields<'a> {
    fn parse(args: &'a [&'a [u8]]) -> Option<Self> {
        let at = (2..args.len()).find(|&at| args[at].eq_ignore_ascii_case(b"fields"))?;
        Some(Self { options: &args[2..at], arguments: args.get(at + 2..)? })
    }

    /// Parses a command that has XX and a comparison. Valkey replicates the whole family under this
    /// name, with the time as the first option.
    fn with_two_conditions(args: &'a [&'a [u8]]) -> Option<Self> {
        if !args.first()?.eq_ignore_ascii_case(b"hpexpireat") {
            return None;
        }
        let command = Self::parse(args)?;
        let has_both = command.has("xx") && (command.has("gt") || command.has("lt"));
        has_both.then_some(command)
    }

    fn has(&self, option: &str) -> bool {
        self.options.iter().any(|arg| arg.eq_ignore_ascii_case(option.as_bytes()))
    }

    /// Whether XX may have spared a field. A command is replicated only if it has changed one.
    fn needs_lookup(&self) -> bool {
        self.has("lt") && self.arguments.len() > 1
    }
}

/// Whether [`translate`] asks the cluster, which then has to have all earlier transactions.
pub fn needs_lookup(args: &[&[u8]]) -> bool {
    WithFields::with_two_conditions(args).is_some_and(|command| command.needs_lookup())
}

/// Rewrites each HPEXPIREAT with two conditions in a transaction that begins in the database `db`.
/// It loses its XX, and with LT also the fields that have no expiry time at that point.
pub fn translate(commands: &mut [Reply], db: u64, ask: Ask) -> Result<(), Failure> {
    // The cluster has the state before the transaction, so all lookups precede the tracing.
    let mut hashes = Hashes::default();
    let mut selected = db;
    for command in &*commands {
        let args = command.strings();
        selected = selected_by(&args).unwrap_or(selected);
        if let Some(expire) = WithFields::with_two_conditions(&args)
            && expire.needs_lookup()
        {
            hashes.look_up(selected, args[1], expire.arguments, ask)?;
        }
    }

    let mut selected = db;
    for command in commands {
        let args = command.strings();
        selected = selected_by(&args).unwrap_or(selected);
        let Some(expire) = WithFields::with_two_conditions(&args) else {
            hashes.trace(selected, &args);
            continue;
        };

        let state_of = |field: &[u8]| hashes.state(selected, args[1], field);
        let mut fields = expire.arguments.to_vec();
        if expire.needs_lookup() {
            if fields.iter().any(|field| state_of(field) == Some(State::Unknown)) {
                return Err(ended(
                    "a transaction of the source has moved or restored a hash, and then has run \
                     HEXPIRE with XX and LT on it, which can't be repeated here",
                ));
            }
            fields.retain(|field| state_of(field) != Some(State::Lasting));
        }

        let comparison = if expire.has("lt") { b"LT" } else { b"GT" };
        let count = fields.len().to_string();
        let key = args[1];
        let time = args[2];
        let head = [args[0], key, time, comparison, b"FIELDS", count.as_bytes()];
        let all = head.iter().chain(&fields);
        *command = Reply::List(all.map(|arg| Reply::Text(arg.to_vec())).collect());
    }
    Ok(())
}

fn selected_by(args: &[&[u8]]) -> Option<u64> {
    let [name, db] = args else { return None };
    if !name.eq_ignore_ascii_case(b"select") {
        return None;
    }
    str::from_utf8(db).ok()?.parse().ok()
}

impl Hashes {
    fn look_up(&mut self, db: u64, key: &[u8], fields: &[&[u8]], ask: Ask) -> Result<(), Failure> {
        let count = fields.len().to_string();
        let command = [&[b"HPTTL", key, b"FIELDS", count.as_bytes()], fields].concat();
        let Some(reply) = ask(db, &command)? else { return Ok(()) };

        let hash = self.0.entry((db, key.to_vec())).or_default();
        for (index, field) in fields.iter().enumerate() {
            let state = match (&reply, reply.elements().get(index).and_then(Reply::number)) {
                // The transaction replaces this key with a hash.
                (Reply::Error(text), _) if text.starts_with("WRONGTYPE") => State::Absent,
                (Reply::Error(text), _) => return Err(Failure::Condition(text.clone())),
                (_, Some(-2)) => State::Absent,
                (_, Some(-1)) => State::Lasting,
                (_, Some(_)) => State::Expiring,
                (_, None) => State::Unknown,
            };
            hash.insert(field.to_vec(), state);
        }
        Ok(())
    }

    fn state(&self, db: u64, key: &[u8], field: &[u8]) -> Option<State> {
        self.0.get(&(db, key.to_vec()))?.get(field).copied()
    }

    /// Notes what a command in this database does to the fields.
    fn trace(&mut self, db: u64, args: &[&[u8]]) {
        if self.0.is_empty() {
            return;
        }
        let Some((name, arguments)) = args.split_first() else { return };
        let name = name.to_ascii_lowercase();
        let is_named = |key: &[u8]| arguments.contains(&key);

        match &name[..] {
            b"flushall" => self.reset(|_, _| true, State::Absent),
            b"flushdb" => self.reset(|other, _| other == db, State::Absent),
            b"del" | b"unlink" => {
                for key in arguments {
                    let Some(hash) = self.0.get_mut(&(db, key.to_vec())) else { continue };
                    for state in hash.values_mut() {
                        *state = State::Absent;
                    }
                }
            }
            b"swapdb" => self.reset(|_, _| true, State::Unknown),
            b"copy" | b"move" | b"rename" | b"renamenx" | b"restore" => {
                self.reset(|_, key| is_named(key), State::Unknown);
            }
            _ => self.trace_fields(db, &name, args),
        }
    }

    /// Gives all fields of the chosen hashes one state.
    fn reset(&mut self, is_chosen: impl Fn(u64, &[u8]) -> bool, new: State) {
        for (_, hash) in self.0.iter_mut().filter(|((db, key), _)| is_chosen(*db, key)) {
            for state in hash.values_mut() {
                *state = new;
            }
        }
    }

    /// Records how a command changes the fields that were looked up: whether each exists, and whether
    /// it has an expiry time.
    fn trace_fields(&mut self, db: u64, name: &[u8], args: &[&[u8]]) {
        use State::{Absent, Expiring, Lasting};

        let [_, key, rest @ ..] = args else { return };
        let Some(hash) = self.0.get_mut(&(db, key.to_vec())) else { return };

        // The fields among these arguments get the state `new`, if they have the state `old` or
        // none is given.
        let mut set = |args: &[&[u8]], args_per_field: usize, old: Option<State>, new: State| {
            for field in args.iter().step_by(args_per_field) {
                if let Some(state) = hash.get_mut(*field)
                    && old.is_none_or(|old| old == *state)
                {
                    *state = new;
                }
            }
        };

        match (name, WithFields::parse(args)) {
            (b"hset" | b"hmset", _) => set(rest, 2, None, Lasting),
            (b"hsetnx" | b"hincrby", _) => set(rest, 2, Some(Absent), Lasting),
            (b"hdel", _) => set(rest, 1, None, Absent),
            (b"hgetdel", Some(command)) => set(command.arguments, 1, None, Absent),
            (b"hpersist", Some(command)) => set(command.arguments, 1, Some(Expiring), Lasting),
            (b"hsetex", Some(command)) if command.has("keepttl") => {
                set(command.arguments, 2, Some(Absent), Lasting);
            }
            (b"hsetex", Some(command)) if command.has("pxat") => {
                set(command.arguments, 2, None, Expiring)
            }
            (b"hsetex", Some(command)) => set(command.arguments, 2, None, Lasting),
            // With XX or GT, a field without an expiry time gets none, so no state changes.
            (b"hpexpireat", Some(command)) if !command.has("xx") && !command.has("gt") => {
                set(command.arguments, 1, Some(Lasting), Expiring);
            }
            _ => {}
        }
    }
}
