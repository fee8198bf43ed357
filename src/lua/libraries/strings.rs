//! The replacements for Lua's functions that search and build strings. Unlike the originals, they
//! count their steps and limit their buffers, so a script can't run for ever in them.

use std::ops::Range;
use std::rc::Rc;

use mlua::{Function, Lua, LuaString, Table, Value};

use super::call::{Buffer, FunctionCall, LibraryContext, Result, bad_argument, fail, type_name};
use super::pattern::{Matcher, until_zero};
use super::stack::raising;

pub fn install(lua: &Lua, context: &Rc<LibraryContext>) -> mlua::Result<()> {
    let index = lua.load("local t, key = ... return t[key]").set_name("=gsub").into_function()?;
    let next = context.returning(lua, next_match)?;
    // An iterator keeps its state in a Lua table, because `mlua` allows Rust to hold only a limited
    // number of references to Lua values.
    let gmatch = context.function(lua, move |call| {
        let state = call.lua.create_sequence_from([call.string(1)?, call.string(2)?])?;
        state.raw_push(0)?;
        call.results(raising(call.lua, &next, Some(state))?)
    })?;

    let string: Table = lua.globals().get("string")?;
    string.set("find", context.function(lua, |call| search(call, PatternSearch::Find))?)?;
    string.set("match", context.function(lua, |call| search(call, PatternSearch::Match))?)?;
    string.set("gmatch", &gmatch)?;
    string.set("gfind", gmatch)?;
    string.set("gsub", context.function(lua, move |call| substitute(call, &index))?)?;
    string.set("rep", context.function(lua, repeat)?)?;
    lua.globals().get::<Table>("table")?.set("concat", context.function(lua, concatenate)?)
}

fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PatternSearch {
    /// `string.find` returns the positions of the match before its captures.
    Find,
    /// `string.match` returns only the captures.
    Match,
}

fn search(call: &FunctionCall, kind: PatternSearch) -> Result {
    let text = call.string(1)?.as_bytes();
    let needle = call.string(2)?.as_bytes();
    let pattern = until_zero(&needle);
    let length = text.len() as i64;
    let from = call.integer_or(3, 1)?;
    let from = (if from < 0 { from + length } else { from - 1 }).clamp(0, length) as usize;

    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    let is_plain =
        kind == PatternSearch::Find && (is_true(call.get(4)) || !pattern.iter().any(is_special));
    let mut matcher = Matcher::new(call, &text);
    let found = if is_plain {
        call.spend((text.len() + needle.len()) / 32)?;
        memchr::memmem::find(&text[from..], &needle).map(|at| from + at..from + at + needle.len())
    } else {
        matcher.find(pattern, from, pattern.starts_with(b"^"))?
    };

    let Some(found) = found else { return call.results(Value::Nil) };
    match kind {
        PatternSearch::Find => {
            call.results((found.start + 1, found.end, matcher.captures(0, &found)?))
        }
        PatternSearch::Match => matcher.captures(1, &found),
    }
}

/// Advances the iterator of `gmatch`. Its state holds the text, the pattern and an offset.
fn next_match(call: &mut FunctionCall) -> Result {
    let Value::Table(state) = call.get(1) else { return call.expected(1, "table") };
    let text = state.raw_get::<LuaString>(1)?.as_bytes();
    let pattern = state.raw_get::<LuaString>(2)?.as_bytes();

    let anchored = false;
    let mut matcher = Matcher::new(call, &text);
    let Some(found) = matcher.find(until_zero(&pattern), state.raw_get(3)?, anchored)? else {
        return call.results(());
    };
    state.raw_set(3, found.end.max(found.start + 1))?;
    matcher.captures(1, &found)
}

/// Runs `string.gsub`. `index` is a Lua function that returns `t[key]`, so that a lookup in a table
/// of replacements respects the table's metamethods.
fn substitute(call: &mut FunctionCall, index: &Function) -> Result {
    // Each argument may hold one of the limited references of `mlua` while a callback runs. So the
    // surplus arguments are dropped first.
    call.arguments.truncate(4);
    let text = call.string(1)?.as_bytes();
    let pattern = call.string(2)?.as_bytes();
    let anchored = pattern.starts_with(b"^");
    let pattern = until_zero(&pattern);
    let limit = call.integer_or(4, i64::MAX)?.min(if anchored { 1 } else { i64::MAX });
    if !["string", "number", "function", "table"].contains(&type_name(call.get(3))) {
        return bad_argument(3, "string/function/table expected");
    }

    let mut matcher = Matcher::new(call, &text);
    let mut out = call.buffer();
    let mut count = 0;
    let mut copied = 0;
    let mut from = 0;
    while count < limit
        && let Some(found) = matcher.find(pattern, from, anchored)?
    {
        out.put(&text[copied..found.start])?;
        count += 1;
        copied = found.end;
        // An empty match must not be found again.
        from = found.end.max(found.start + 1);

        let value = match call.get(3) {
            // The function gets at least one argument: without captures, the whole match.
            Value::Function(function) => call.call_back(function, matcher.captures(1, &found)?)?,
            Value::Table(table) => {
                call.call_back(index, call.results((table, matcher.capture(0, &found)?))?)?
            }
            _ => {
                expand(&mut out, &call.string(3)?.as_bytes(), &matcher, &text, &found)?;
                continue;
            }
        };
        if !is_true(&value) {
            // The match stays, so it is copied with the text that follows it.
            copied = found.start;
        } else if !out.put_text(&value)? {
            return fail(format!("invalid replacement value (a {})", type_name(&value)));
        }
    }

    out.put(&text[copied..])?;
    call.results((out.finish()?, count))
}

/// Appends the replacement text `template` to `out`. In it, `%0` stands for the whole match, and
/// `%1` to `%9` stand for the captures.
fn expand(
    out: &mut Buffer,
    mut template: &[u8],
    matcher: &Matcher,
    text: &[u8],
    found: &Range<usize>,
) -> Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        out.put(&template[..at])?;
        match *template.get(at + 1).unwrap_or(&0) {
            b'0' => out.put(&text[found.clone()])?,
            digit @ b'1'..=b'9' => {
                let capture = matcher.capture((digit - b'1').into(), found)?;
                out.put_text(&capture)?;
            }
            byte => out.put(&[byte])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    out.put(template)
}

fn repeat(call: &mut FunctionCall) -> Result {
    let text = call.string(1)?.as_bytes();
    let count = call.number(2)? as usize;
    let length = text.len().saturating_mul(count);

    // The result grows block by block, so that the buffer can tick and check its limit.
    let block = text.repeat(count.min(1 + 4096 / text.len().max(1)));
    let mut out = call.buffer();
    while out.length() < length {
        out.put(&block[..block.len().min(length - out.length())])?;
    }
    call.results(out.finish()?)
}

fn concatenate(call: &mut FunctionCall) -> Result {
    let separator = if call.get(2).is_nil() { None } else { Some(call.string(2)?.as_bytes()) };
    let Value::Table(table) = call.get(1) else { return call.expected(1, "table") };
    let first = call.integer_or(3, 1)?;
    let last = call.integer_or(4, table.raw_len() as i64)?;

    let mut out = call.buffer();
    for index in first..=last {
        let value = table.raw_get(index)?;
        if !out.put_text(&value)? {
            let kind = type_name(&value);
            return fail(format!("invalid value ({kind}) at index {index} in table for 'concat'"));
        }
        out.put(separator.as_deref().filter(|_| index < last).unwrap_or_default())?;
    }
    call.results(out.finish()?)
}
