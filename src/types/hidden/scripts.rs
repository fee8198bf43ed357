//! EVAL and SCRIPT, and the hidden collection in which the sources of scripts survive a failover.
//!
//! | section | name | value |
//! |---|---|---|
//! | `SOURCES` | SHA-1 in hexadecimal | source |
//! | `EVICTABLE` | serial, SHA-1 of a source that only EVAL has stored | its memory, varint |

use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome, Slot};
use crate::types::base::definition::Code::{Change, Lua, Query};
use crate::types::base::definition::{Definition, Script};
use crate::types::base::facts::{Route, commands};
use crate::types::base::limit_errors::SCRIPTS_TOO_LARGE;
use crate::types::base::reply::{count, ok};
use crate::types::base::value::Value;
use crate::types::collection::{Kind, Name, Row, Rows, put_varint, take_varint};
use crate::types::sorted_set::Score;

commands! {
    static COMMANDS: [Definition];

    group "scripting"
    /// Runs a Lua script.
    "EVAL script numkeys [key ...] [arg ...]"
    "eval" -3 [NO_SCRIPT RUNS_SCRIPT] [Scripting] [MODIFY.counted(2, 1)] => Lua(Script::Eval);
    /// Runs a Lua script that only reads.
    "EVAL_RO script numkeys [key ...] [arg ...]"
    "eval_ro" -3 [NO_SCRIPT RUNS_SCRIPT READ_ONLY] [Scripting] [READ.counted(2, 1)] =>
        Lua(Script::Eval);
    /// Runs a stored script, given its digest.
    "EVALSHA sha1 numkeys [key ...] [arg ...]"
    "evalsha" -3 [NO_SCRIPT RUNS_SCRIPT] [Scripting] [MODIFY.counted(2, 1)] => Lua(Script::EvalSha);
    /// Runs a stored script that only reads, given its digest.
    "EVALSHA_RO sha1 numkeys [key ...] [arg ...]"
    "evalsha_ro" -3 [NO_SCRIPT RUNS_SCRIPT READ_ONLY] [Scripting] [READ.counted(2, 1)] =>
        Lua(Script::EvalSha);
    /// Says which digests belong to stored scripts.
    "SCRIPT EXISTS sha1 [sha1 ...]"
    "script|exists" -3 [NO_SCRIPT] [Scripting], route: Route::FindScripts =>
        Query(exists), hidden: HIDDEN;
    /// Removes all stored scripts.
    "SCRIPT FLUSH [ASYNC | SYNC]"
    "script|flush" -2 [NO_SCRIPT] [Scripting], route: Route::FlushScripts => Change(|args, data| {
        flush(args, data, KEY, "ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    }), hidden: HIDDEN;
    /// Does nothing, because a script ends by itself at its time limit.
    "SCRIPT KILL"
    "script|kill" 2 [NO_SCRIPT] [Scripting] => Query(kill);
    /// Stores a script, and returns its digest.
    "SCRIPT LOAD script"
    "script|load" 3 [NO_SCRIPT] [Scripting], route: Route::AnyShard => Lua(Script::LoadSource);
    /// Returns the source of a stored script.
    "SCRIPT SHOW sha1"
    "script|show" 3 [NO_SCRIPT] [Scripting], route: Route::AnyShard =>
        Query(|args, data| show(data, &args[2])), hidden: HIDDEN;
    /// Says whether a digest belongs to a stored script.
    "_HASSCRIPT sha1"
    "_hasscript" 2 [INTERNAL] [] => Query(|args, data| has(data, &args[1])), hidden: HIDDEN;
    /// Returns nil for an unknown digest, and otherwise a number that changes with each new script.
    "_FINDSCRIPT sha1"
    "_findscript" 2 [INTERNAL] [] => Query(find), hidden: HIDDEN;
    /// Makes a script the newest one, if it is close to being evicted.
    "_RENEWSCRIPT sha1"
    "_renewscript" 2 [INTERNAL] [] => Change(renew), hidden: HIDDEN;
    /// Returns the script source for a digest.
    "_GETSCRIPT sha1"
    "_getscript" 2 [INTERNAL] [] => Query(|args, data| show(data, &args[1])), hidden: HIDDEN;
    /// Stores a digest and a script source, for EVAL or for LOAD.
    "_PUTSCRIPT sha1 script <EVAL | LOAD>"
    "_putscript" 4 [INTERNAL] [] => Change(put), hidden: HIDDEN;
    /// Returns the keys that match a pattern, for a transaction.
    "_KEYS pattern"
    "_keys" 2 [INTERNAL READ_ONLY] [] => Lua(Script::Keys);
}

pub const HIDDEN: &[&str] = &["scripts"];
const KEY: &[u8] = HIDDEN[0].as_bytes();

pub(super) const SOURCES: u8 = 0;
const EVICTABLE: u8 = 1;

/// The limits for the scripts of EVAL and for those of SCRIPT LOAD. A part of the log's format.
const MAX_EVICTABLE: usize = 500;
const MAX_EVICTABLE_BYTES: u64 = 16 << 20;
const MAX_LOADED_BYTES: u64 = 32 << 20;

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The version of Redis that clients and scripts see, and whose replies they get.
pub const REDIS_VERSION: &str = "7.4.0";

/// Checks the number of keys that an EVAL or an FCALL with this many arguments names.
pub fn key_count(named: i64, args: usize) -> Outcome<usize> {
    match usize::try_from(named) {
        Ok(count) if count <= args - 3 => Ok(count),
        Ok(_) => Err("ERR Number of keys can't be greater than number of args".into()),
        Err(_) => Err("ERR Number of keys can't be negative".into()),
    }
}

/// The SHA-1 of a script source, in hexadecimal and lower case.
pub type Digest = [u8; 40];

pub fn parse_digest(arg: &[u8]) -> Option<Digest> {
    Digest::try_from(arg).ok().map(|digest| digest.map(|digit| digit.to_ascii_lowercase()))
}

/// Prints a number of a script with all its digits.
pub fn number_text(number: f64) -> String {
    if number.is_nan() { "nan".to_owned() } else { Score(number).to_string() }
}

/// The source of a script that a call stores.
pub struct NewSource<'a> {
    pub text: &'a [u8],
    /// Whether it comes from SCRIPT LOAD, so that it is never evicted.
    pub is_loaded: bool,
}

impl<'a> NewSource<'a> {
    /// Returns the script source in a call of EVAL or of SCRIPT LOAD.
    pub fn of(call: &'a Call) -> Option<Self> {
        match call.definition().script()? {
            Script::Eval => Some(Self { text: &call.args()[1], is_loaded: false }),
            Script::LoadSource => Some(Self { text: &call.args()[2], is_loaded: true }),
            _ => None,
        }
    }

    /// The SHA-1 of the source, in hexadecimal.
    pub fn digest(&self) -> String {
        sha1_smol::Sha1::from(self.text).digest().to_string()
    }

    /// The call that stores the source in another shard.
    pub fn copy(&self, digest: &[u8]) -> Call {
        let way = if self.is_loaded { b"load" } else { b"eval" };
        Call::internal([b"_putscript", digest, self.text, way])
    }
}

/// Returns the calls that store these scripts in another shard.
pub fn copies(rows: &Rows) -> impl Iterator<Item = Call> {
    rows.in_section(SOURCES).map(|Row { name, value }| {
        let is_evictable = rows.in_section(EVICTABLE).any(|mark| mark.name.bytes == name.bytes);
        NewSource { text: value, is_loaded: !is_evictable }.copy(name.bytes)
    })
}

/// The stored scripts, if they are among the opened keys of a call.
pub fn opened_in<'a>(call: &Call, slots: &'a [Slot]) -> Option<&'a Rows> {
    if call.definition().hidden != HIDDEN {
        return None;
    }
    match &slots.first()?.object.as_ref()?.content {
        Content::Rows(_, rows) => Some(rows),
        Content::String(_) => None,
    }
}

/// Counts the sources that a call has evicted, given the stored scripts before and after it.
pub fn count_evicted(before: &Rows, after: &Rows) -> usize {
    // An eviction makes room for a new source, so only a flush leaves none.
    if after.is_empty() {
        return 0;
    }
    let is_gone = |mark: &Row| after.get(Name::new(SOURCES, 0, mark.name.bytes)).is_none();
    before.in_section(EVICTABLE).take_while(is_gone).count()
}

fn find_source<'a>(data: &'a Data, digest: &[u8]) -> Outcome<Option<&'a [u8]>> {
    Ok(source_in(data.get(KEY, Kind::Set)?, digest))
}

/// Finds the source with this digest among the stored scripts.
pub fn source_in<'a>(rows: &'a Rows, digest: &[u8]) -> Option<&'a [u8]> {
    rows.get(Name::new(SOURCES, 0, &parse_digest(digest)?))
}

fn has(data: &Data, digest: &[u8]) -> Outcome {
    Ok(count(find_source(data, digest)?.is_some()))
}

fn find(args: &Args, data: &Data) -> Outcome {
    if find_source(data, &args[1])?.is_none() {
        return Ok(Value::Null);
    }
    Ok(Value::Integer(next_serial(data.get(KEY, Kind::Set)?).cast_signed()))
}

fn next_serial(rows: &Rows) -> u64 {
    rows.in_section(EVICTABLE).next_back().map_or(0, |last| last.name.number + 1)
}

/// The memory that a source takes with its row in `EVICTABLE`.
fn evictable_size(mut mark: Row) -> u64 {
    mark.weight_bytes() + take_varint(&mut mark.value)
}

/// A script is close to being evicted once the newer ones take half of either limit.
fn renew(args: &Args, data: &mut Data) -> Outcome {
    let old = data.get(KEY, Kind::Set)?;
    let newest_first = old.in_section(EVICTABLE).rev();
    data.spend(newest_first.len())?;
    let Some(age) = newest_first.clone().position(|mark| mark.name.bytes == &args[1]) else {
        return Ok(ok());
    };

    let newer_bytes: u64 = newest_first.clone().take(age).map(evictable_size).sum();
    if (age >= MAX_EVICTABLE / 2 || newer_bytes >= MAX_EVICTABLE_BYTES / 2)
        && let Some(mark) = newest_first.clone().nth(age)
    {
        let mut rows = old.clone();
        rows.remove(mark.name);
        rows.put(Name::new(EVICTABLE, next_serial(old), mark.name.bytes), mark.value);
        data.store(KEY, Kind::Set, rows);
    }
    Ok(ok())
}

fn exists(args: &Args, data: &Data) -> Outcome {
    data.list(args.from(2).map(|digest| has(data, digest)))
}

fn show(data: &Data, digest: &[u8]) -> Outcome {
    data.bulk(Some(find_source(data, digest)?.ok_or(NO_SCRIPT)?))
}

pub(super) fn kill(_: &Args, _: &Data) -> Outcome {
    Err("NOTBUSY No scripts in execution right now.".into())
}

pub(super) fn flush(args: &Args, data: &mut Data, key: &[u8], usage: &'static str) -> Outcome {
    if !matches!((args.len(), &args.keyword(2)[..]), (2, _) | (3, b"sync" | b"async")) {
        return Err(usage.into());
    }
    if data.object(key)?.is_some() {
        *data.object_mut(key) = None;
    }
    Ok(ok())
}

/// Stores a script source. The arguments are its digest, the source, and LOAD if it is permanent.
/// Any other source is evictable, and evicts the oldest such sources beyond the limits.
fn put(args: &Args, data: &mut Data) -> Outcome {
    let digest = &args[1];
    let is_permanent = args.is(3, "load");
    let new = Row { name: Name::new(SOURCES, 0, digest), value: &args[2] };
    let old = data.get(KEY, Kind::Set)?;
    let mut evictable = old.in_section(EVICTABLE);
    data.spend(evictable.len())?;

    // A stored source changes only if SCRIPT LOAD makes an evictable one permanent.
    let eviction_row = evictable.clone().find(|row| row.name.bytes == digest);
    if old.get(new.name).is_some() && !(is_permanent && eviction_row.is_some()) {
        return Ok(ok());
    }

    let mut evictable_bytes: u64 = evictable.clone().map(evictable_size).sum();
    let mut rows = old.clone();
    rows.put(new.name, new.value);
    if is_permanent {
        // Evictable sources don't count towards the limit of the permanent ones.
        if old.totals().weight_bytes + new.weight_bytes() > MAX_LOADED_BYTES + evictable_bytes {
            return Err(SCRIPTS_TOO_LARGE.into());
        }
        if let Some(eviction_row) = eviction_row {
            rows.remove(eviction_row.name);
        }
    } else {
        let mut value = Vec::new();
        put_varint(&mut value, new.weight_bytes());
        rows.put(Name::new(EVICTABLE, next_serial(old), digest), &value);
        evictable_bytes += new.weight_bytes();

        // `evictable` has only the old sources, so `>=` leaves room for the new one, which always stays.
        while (evictable.len() >= MAX_EVICTABLE || evictable_bytes > MAX_EVICTABLE_BYTES)
            && let Some(oldest) = evictable.next()
        {
            evictable_bytes -= evictable_size(oldest);
            rows.remove(oldest.name);
            rows.remove(Name::new(SOURCES, 0, oldest.name.bytes));
        }
    }

    data.store(KEY, Kind::Set, rows);
    Ok(ok())
}
