//! FCALL and FUNCTION, and the hidden collection of libraries.
//!
//! The leader runs the source of a library to learn its functions, and stores them beside the
//! source. So the commands in this file need no Lua.
//!
//! | section | name | value |
//! |---|---|---|
//! | `LIBRARIES` | library | source |
//! | `FUNCTIONS` | library, a space, function | flags u8, description |
//! | `OWNERS` | function in lower case | SHA-1 of the source in hexadecimal, library |

use super::scripts::{self, Digest, kill};
use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::definition::Code::{Change, Lua, Query};
use crate::types::base::definition::{Definition, Script};
use crate::types::base::facts::{Route, commands};
use crate::types::base::glob::Pattern;
use crate::types::base::limit_errors::LIBRARIES_TOO_LARGE;
use crate::types::base::reply::{count, ok};
use crate::types::base::syntax::SYNTAX;
use crate::types::base::value::Value;
use crate::types::collection::{Iter, Kind, Name, Row, Rows};
#[cfg(feature = "server")]
pub use crate::types::rdb::libraries::from_payload;
use crate::types::rdb::libraries::to_payload;

commands! {
    static COMMANDS: [Definition];

    group "scripting"
    /// Runs a function of a library.
    "FCALL function numkeys [key ...] [arg ...]"
    "fcall" -3 [NO_SCRIPT RUNS_SCRIPT] [Scripting] [MODIFY.counted(2, 1)] => Lua(Script::Fcall);
    /// Runs a function that only reads.
    "FCALL_RO function numkeys [key ...] [arg ...]"
    "fcall_ro" -3 [NO_SCRIPT RUNS_SCRIPT READ_ONLY] [Scripting] [READ.counted(2, 1)] =>
        Lua(Script::Fcall);
    /// Removes a library with its functions.
    "FUNCTION DELETE library-name"
    "function|delete" 3 [NO_SCRIPT] [Write Scripting], route: Route::EveryShard =>
        Change(delete), hidden: HIDDEN;
    /// Returns all libraries as a payload for FUNCTION RESTORE.
    "FUNCTION DUMP"
    "function|dump" 2 [NO_SCRIPT] [Scripting], route: Route::First => Query(dump), hidden: HIDDEN;
    /// Removes all libraries.
    "FUNCTION FLUSH [ASYNC | SYNC]"
    "function|flush" -2 [NO_SCRIPT] [Write Scripting], route: Route::EveryShard =>
        Change(flush), hidden: HIDDEN;
    /// Does nothing, because a function ends by itself at its time limit.
    "FUNCTION KILL"
    "function|kill" 2 [NO_SCRIPT] [Scripting], route: Route::First => Query(kill);
    /// Describes the libraries and their functions.
    "FUNCTION LIST [LIBRARYNAME library-name-pattern] [WITHCODE]"
    "function|list" -2 [NO_SCRIPT] [Scripting], route: Route::First => Query(list), hidden: HIDDEN;
    /// Stores a library of Lua functions.
    "FUNCTION LOAD [REPLACE] function-code"
    "function|load" -3 [NO_SCRIPT] [Write Scripting], route: Route::EveryShard =>
        Lua(Script::LoadLibrary);
    /// Stores the libraries in a payload of FUNCTION DUMP.
    "FUNCTION RESTORE serialized-value [FLUSH | APPEND | REPLACE]"
    "function|restore" -3 [NO_SCRIPT] [Write Scripting], route: Route::EveryShard =>
        Lua(Script::RestoreLibraries);
    /// Counts the libraries and the functions.
    "FUNCTION STATS"
    "function|stats" 2 [NO_SCRIPT] [Scripting], route: Route::First => Query(stats), hidden: HIDDEN;
    /// Returns the DIGEST or the TEXT of the library that has a function.
    "_GETLIBRARY function <DIGEST | TEXT>"
    "_getlibrary" 3 [INTERNAL] [] => Query(get), hidden: HIDDEN;
    /// Stores libraries, all or none.
    "_PUTLIBRARIES <LOAD | APPEND | REPLACE | FLUSH> [word ...]"
    "_putlibraries" -2 [INTERNAL] [] => Change(put), hidden: HIDDEN;
}

pub const HIDDEN: &[&str] = &["functions"];
const KEY: &[u8] = HIDDEN[0].as_bytes();

pub(super) const LIBRARIES: u8 = 0;
pub(super) const FUNCTIONS: u8 = 1;
const OWNERS: u8 = 2;

/// The maximum memory of all libraries. A part of the log's format.
pub const MAX_BYTES: usize = 16 << 20;
pub const NOT_FOUND: &str = "ERR Function not found";

/// The flags of scripts and functions, from the lowest bit on.
pub const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
pub const NO_WRITES: u8 = 1;
pub const ALLOW_OOM: u8 = 2;
/// The function has a description, which may be empty.
pub const DESCRIBED: u8 = 128;

fn functions_of<'a>(rows: &'a Rows, library: &[u8]) -> Iter<'a> {
    let rank = |end| rows.rank(Name::new(FUNCTIONS, 0, &[library, &[end]].concat()));
    rows.range(rank(b' ')..rank(b' ' + 1))
}

/// Removes a library from a copy of the stored rows. Returns whether it existed.
fn remove(data: &Data, copy: &mut Rows, library: &[u8]) -> Outcome<bool> {
    for Row { name, .. } in functions_of(data.get(KEY, Kind::Set)?, library) {
        data.spend(2)?;
        copy.remove(name);
        copy.remove(Name::new(OWNERS, 0, &name.bytes[library.len() + 1..].to_ascii_lowercase()));
    }
    Ok(copy.remove(Name::new(LIBRARIES, 0, library)))
}

fn delete(args: &Args, data: &mut Data) -> Outcome {
    let mut rows = data.get(KEY, Kind::Set)?.clone();
    if !remove(data, &mut rows, &args[2])? {
        return Err("ERR Library not found".into());
    }
    data.store(KEY, Kind::Set, rows);
    Ok(ok())
}

fn flush(args: &Args, data: &mut Data) -> Outcome {
    if args.len() > 3 {
        return Err(args.bad_options());
    }
    scripts::flush(args, data, KEY, "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
}

/// Whether a call is what FUNCTION LOAD or FUNCTION RESTORE becomes in the log.
pub fn is_load(call: &Call) -> bool {
    call.declaration().name == "_putlibraries"
}

/// Stores libraries that the leader has already run. Argument 1 is LOAD, APPEND, REPLACE or FLUSH.
/// The rest come in groups of four: each `LIBRARY name digest source` is followed by a
/// `FUNCTION name flags description` for each of its functions.
fn put(args: &Args, data: &mut Data) -> Outcome {
    // The changes are made to a copy, so that an error leaves the stored libraries as they are.
    let mut rows =
        if args.is(1, "flush") { Rows::default() } else { data.get(KEY, Kind::Set)?.clone() };
    let starts = (2..args.len()).step_by(4);
    for i in starts.clone().filter(|&i| args.is(1, "replace") && args.is(i, "library")) {
        remove(data, &mut rows, &args[i + 1])?;
    }

    let mut owner = None;
    for i in starts {
        let name = &args[i + 1];
        let shown = args.shown(i + 1);
        if args.is(i, "library") {
            owner = Some((name, &args[i + 2]));
            let is_new = rows.put(Name::new(LIBRARIES, 0, name), &args[i + 3]);
            if !is_new {
                let quote = if args.is(1, "load") { "'" } else { "" };
                return Err(format!("ERR Library {quote}{shown}{quote} already exists").into());
            }
        } else {
            let (library, digest) = owner.ok_or(SYNTAX)?;
            // The library's name is copied into both rows of the function.
            data.spend_bytes(2 * library.len())?;
            let details = [&args[i + 2], &args[i + 3]].concat();
            rows.put(Name::new(FUNCTIONS, 0, &[library, name].join(&b' ')), &details);

            let lower = name.to_ascii_lowercase();
            let is_new = rows.put(Name::new(OWNERS, 0, &lower), &[digest, library].concat());
            if !is_new {
                return Err(format!("ERR Function {shown} already exists").into());
            }
        }

        if rows.totals().weight_bytes > MAX_BYTES as u64 {
            return Err(LIBRARIES_TOO_LARGE.into());
        }
    }

    data.store(KEY, Kind::Set, rows);
    Ok(ok())
}

fn get(args: &Args, data: &Data) -> Outcome {
    let rows = data.get(KEY, Kind::Set)?;
    let owner = rows.get(Name::new(OWNERS, 0, &args[1]));
    let (digest, library): (&Digest, _) =
        owner.and_then(<[u8]>::split_first_chunk).ok_or(NOT_FOUND)?;
    let source = || rows.get(Name::new(LIBRARIES, 0, library));
    data.bulk(if args.is(2, "text") { source() } else { Some(digest) })
}

/// Finds the source of the library that has a function.
pub fn library_source_in<'a>(rows: &'a Rows, function: &[u8]) -> Option<&'a [u8]> {
    let owner = rows.get(Name::new(OWNERS, 0, &function.to_ascii_lowercase()))?;
    rows.get(Name::new(LIBRARIES, 0, owner.get(size_of::<Digest>()..)?))
}

/// Finds the flags of a function.
pub fn flags_in(rows: &Rows, function: &[u8]) -> Option<u8> {
    let owner = rows.get(Name::new(OWNERS, 0, &function.to_ascii_lowercase()))?;
    let library = owner.get(size_of::<Digest>()..)?;
    let name = [library, function].join(&b' ');

    // Most calls spell the name as it was registered, which saves a search.
    let details = rows.get(Name::new(FUNCTIONS, 0, &name)).or_else(|| {
        let row =
            functions_of(rows, library).find(|row| row.name.bytes.eq_ignore_ascii_case(&name))?;
        Some(row.value)
    });
    details?.first().copied()
}

fn dump(_: &Args, data: &Data) -> Outcome {
    let rows = data.get(KEY, Kind::Set)?;
    data.spend_all(rows)?;
    Ok(Value::Bytes(to_payload(data, sources(rows))?.into()))
}

/// The name and the source of each library, in the order of the names.
pub(crate) fn libraries(rows: &Rows) -> impl Iterator<Item = (&[u8], &[u8])> {
    rows.in_section(LIBRARIES).map(|row| (row.name.bytes, row.value))
}

fn sources(rows: &Rows) -> impl Iterator<Item = &[u8]> {
    rows.in_section(LIBRARIES).map(|row| row.value)
}

/// Returns the sources of the libraries that a key of the hidden database holds, if any.
pub fn sources_in<'a>(name: &[u8], content: &'a Content) -> Vec<&'a [u8]> {
    match content {
        Content::Rows(_, rows) if name == KEY => sources(rows).collect(),
        _ => Vec::new(),
    }
}

fn map(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(fields.into_iter().map(|(name, value)| (Value::Bytes(name.into()), value)).collect())
}

fn list(args: &Args, data: &Data) -> Outcome {
    let mut with_code = false;
    let mut pattern = None;
    let mut positions = 2..args.len();
    while let Some(i) = positions.next() {
        match &args.keyword(i)[..] {
            b"withcode" if !with_code => with_code = true,
            b"libraryname" if pattern.is_none() => {
                pattern = Some(positions.next().ok_or("ERR library name argument was not given")?);
            }
            _ => return Err(format!("ERR Unknown argument {}", args.shown(i)).into()),
        }
    }

    let text = pattern.map_or_else(|| b"*".to_vec(), |i| args[i].to_ascii_lowercase());
    let mut pattern = Pattern::new(&text);
    let rows = data.get(KEY, Kind::Set)?;

    let mut found = Vec::new();
    for Row { name: Name { bytes: library, .. }, value } in rows.in_section(LIBRARIES) {
        data.spend_row(library.len().saturating_mul(text.len()))?;
        if pattern.matches(&library.to_ascii_lowercase()) {
            let functions = functions_of(rows, library).map(|row| describe(data, library, row));
            let fields = [
                ("library_name", data.bulk(Some(library))?),
                ("engine", Value::Bytes("LUA".into())),
                ("functions", data.list(functions)?),
                ("library_code", data.bulk(with_code.then_some(value))?),
            ];
            found.push(map(fields.into_iter().filter(|(_, field)| *field != Value::Null)));
        }
    }
    data.list(found)
}

fn describe(data: &Data, library: &[u8], function: Row) -> Outcome {
    let (flags, description) = function.value.split_first().ok_or(SYNTAX)?;
    let bits = (0..FLAGS.len()).filter(|bit| flags >> bit & 1 == 1);
    Ok(map([
        ("name", data.bulk(function.name.bytes.get(library.len() + 1..))?),
        ("description", data.bulk((flags & DESCRIBED != 0).then_some(description))?),
        ("flags", data.set(bits.map(|bit| Value::Status(FLAGS[bit].to_owned())))?),
    ]))
}

fn stats(_: &Args, data: &Data) -> Outcome {
    let rows = data.get(KEY, Kind::Set)?;
    let counts = [("libraries_count", LIBRARIES), ("functions_count", FUNCTIONS)];
    let counts = map(counts.map(|(name, section)| (name, count(rows.section(section).len()))));
    Ok(map([("running_script", Value::Null), ("engines", map([("LUA", counts)]))]))
}
