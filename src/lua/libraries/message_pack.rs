//! The library `cmsgpack`. As in Redis, it knows neither binary values nor extensions.

#![expect(unsafe_code, reason = "values are unpacked through the C API of Lua")]

use std::ffi::{CStr, c_int};
use std::rc::Rc;

use mlua::ffi::*;
use mlua::{Function, Lua, Table, Value};

use super::call::{Buffer, FunctionCall, LibraryContext, MAX_DEPTH, Result, VALUE_STEPS, fail};
use super::stack::{STEPS_PER_TICK, closure, tick};
use crate::lua::convert::{push_string, string_at};

/// Tables at this depth are packed as nil, which also ends cycles.
const MAX_PACKED_DEPTH: usize = 16;

// These tags have their names from the MessagePack specification.
const FIXSTR: u8 = 0xa0;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const UINT_32: u8 = 0xce;
const UINT_64: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_16: u8 = 0xd1;
const INT_32: u8 = 0xd2;
const INT_64: u8 = 0xd3;
const STR_8: u8 = 0xd9;
const STR_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;

pub fn library(lua: &Lua, context: &Rc<LibraryContext>, tick: &Function) -> mlua::Result<Table> {
    let library = context.library(lua, &[("pack", pack)])?;
    let readers: [(_, lua_CFunction); _] =
        [("unpack", unpack_all), ("unpack_one", unpack_one), ("unpack_limit", unpack_limit)];
    for (name, body) in readers {
        library.set(name, closure(lua, body, (Value::Nil, tick))?)?;
    }
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

fn pack(call: &mut FunctionCall) -> Result {
    if call.arguments.is_empty() {
        return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    let mut out = call.buffer();
    for value in &call.arguments {
        put_value(&mut out, value, 0)?;
    }
    call.results(out.finish()?)
}

fn put_value(out: &mut Buffer, value: &Value, depth: usize) -> Result<()> {
    out.call.spend(VALUE_STEPS)?;
    match *value {
        Value::Boolean(flag) => out.put(&[FALSE + u8::from(flag)]),
        Value::Integer(small @ -32..128) => out.put(&[small as u8]),
        Value::Integer(whole) => put_integer(out, if whole < 0 { INT_8 } else { UINT_8 }, 1, whole),
        // This is -0, which `mlua` doesn't pass as an integer.
        Value::Number(0.0) => out.put(&[0]),
        Value::Number(number) if f64::from(number as f32) == number => {
            out.put(&[FLOAT_32])?;
            out.put(&(number as f32).to_be_bytes())
        }
        Value::Number(number) => {
            out.put(&[FLOAT_64])?;
            out.put(&number.to_be_bytes())
        }
        Value::String(ref text) => {
            let text = text.as_bytes();
            match text.len() {
                short @ ..32 => out.put(&[FIXSTR + short as u8])?,
                long => put_integer(out, STR_8, 1, long as i64)?,
            }
            out.put(&text)
        }
        Value::Table(ref table) if depth < MAX_PACKED_DEPTH => put_table(out, table, depth),
        _ => out.put(&[NIL]),
    }
}

/// Appends a table as an array if its keys are 1 to n, and otherwise as a map.
fn put_table(out: &mut Buffer, table: &Table, depth: usize) -> Result<()> {
    let call = out.call;
    let (count, highest) = call.shape(table)?;
    let is_array = highest == Some(count);
    match count {
        ..16 => out.put(&[count as u8 + if is_array { 0x90 } else { 0x80 }])?,
        _ => put_integer(out, if is_array { ARRAY_16 } else { MAP_16 }, 2, count)?,
    }

    let mut put = |value: Value| put_value(out, &value, depth + 1);
    if is_array {
        for index in 1..=count {
            put(table.raw_get(index)?)?;
        }
        return Ok(());
    }
    call.each(table, |key, value| {
        put(key)?;
        put(value)
    })
}

/// Appends the shortest form. `tag` stands for `bytes` bytes, and each next tag for twice as many.
fn put_integer(out: &mut Buffer, mut tag: u8, mut bytes: usize, number: i64) -> Result<()> {
    let bits = if number < 0 { 65 - number.leading_ones() } else { 64 - number.leading_zeros() };
    while bytes * 8 < bits as usize {
        tag += 1;
        bytes *= 2;
    }
    out.put(&[tag])?;
    out.put(&number.to_be_bytes()[8 - bytes..])
}

/// Returns the next offset, or -1 at the end, and up to `limit` values. If `limit` and `offset`
/// are both 0, it returns all values and no offset.
unsafe fn unpack(state: *mut lua_State, limit: i64, offset: i64) -> c_int {
    // SAFETY: The string stays on the stack, and the reader has no destructor.
    unsafe {
        luaL_checkstring(state, 1);
        let data = string_at(state, 1);
        if limit < 0 || offset < 0 {
            let text = c"Invalid request to unpack with offset of %f and limit of %f.";
            return luaL_error(state, text.as_ptr(), offset as f64, limit as f64);
        }
        let Some(rest) = data.get(offset as usize..) else {
            let text = c"Start offset %f greater than input length %d.";
            return luaL_error(state, text.as_ptr(), offset as f64, data.len() as c_int);
        };

        let all = limit == 0 && offset == 0;
        let mut reader = PackReader { state, rest, steps: 0 };
        let mut count = 0;
        while !reader.rest.is_empty() && (all || i64::from(count) < limit) {
            reader.push(0);
            count += 1;
        }

        // The next offset goes below the values, where Lua ignores it unless it is counted.
        let read = data.len() - reader.rest.len();
        lua_pushnumber(state, if reader.rest.is_empty() { -1.0 } else { read as f64 });
        lua_insert(state, -count - 1);
        count + c_int::from(!all)
    }
}

unsafe extern "C-unwind" fn unpack_all(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this as a C function, and it owns no value with a destructor.
    unsafe { unpack(state, 0, 0) }
}

unsafe extern "C-unwind" fn unpack_one(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this as a C function, and it owns no value with a destructor.
    unsafe { unpack(state, 1, luaL_optnumber(state, 2, 0.0) as i64) }
}

unsafe extern "C-unwind" fn unpack_limit(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this as a C function, and it owns no value with a destructor.
    unsafe {
        unpack(state, luaL_checknumber(state, 2) as i64, luaL_optnumber(state, 3, 0.0) as i64)
    }
}

#[derive(Clone, Copy)]
enum Shape {
    Array,
    Map,
}

/// Pushes values straight onto the stack of a running function, by the rules of [`super::stack`].
/// `mlua` would make a protected call for each value, which takes ten times as long.
struct PackReader<'a> {
    state: *mut lua_State,
    rest: &'a [u8],
    steps: usize,
}

impl<'a> PackReader<'a> {
    fn fail(&self, text: &CStr) -> ! {
        // SAFETY: No caller owns a value with a destructor, and the text has no `%`.
        unsafe { luaL_error(self.state, text.as_ptr()) };
        unreachable!("Lua has left the function")
    }

    fn take(&mut self, bytes: u64) -> &'a [u8] {
        let taken = self.rest.split_off(..bytes as usize);
        taken.unwrap_or_else(|| self.fail(c"Missing bytes in input."))
    }

    fn unsigned(&mut self, bytes: u64) -> u64 {
        self.take(bytes).iter().fold(0, |number, &byte| (number << 8) | u64::from(byte))
    }

    /// Reads the next value, which lies inside `depth` tables, and pushes it onto Lua's stack.
    unsafe fn push(&mut self, depth: i64) {
        let state = self.state;
        let tag = self.take(1)[0];
        // The tag holds a number or a length, or says how many bytes do.
        let number = match tag {
            // A short map or array has its length in the low four bits.
            0x80..=0x9f => (tag & 15).into(),
            // Within each family of tags, the next tag has twice as many bytes.
            FLOAT_32 | FLOAT_64 => self.unsigned(4 << (tag & 1)),
            UINT_8..=INT_64 => self.unsigned(1 << (tag & 3)),
            STR_8..=STR_32 => self.unsigned(1 << (tag - STR_8)),
            ARRAY_16..=MAP_32 => self.unsigned(2 << (tag & 1)),
            // A short string has its length in the low five bits. The other tags ignore the number.
            _ => (tag & 31).into(),
        };

        // SAFETY: The stack has room for this value, and for a tick or an error after it.
        unsafe {
            luaL_checkstack(state, 4, c"too many results".as_ptr());
            self.steps += VALUE_STEPS;
            if self.steps >= STEPS_PER_TICK {
                self.steps = 0;
                tick(state);
            }

            let number = match tag {
                // A small integer is its own tag.
                ..=0x7f | 0xe0.. => (tag as i8).into(),
                FLOAT_32 => f32::from_bits(number as u32).into(),
                FLOAT_64 => f64::from_bits(number),
                UINT_8..=UINT_32 => number as f64,
                INT_8 => (number as i8).into(),
                INT_16 => (number as i16).into(),
                INT_32 => (number as i32).into(),
                // Redis takes all integers of 64 bits as signed.
                UINT_64 | INT_64 => number as i64 as f64,
                NIL => return lua_pushnil(state),
                FALSE | TRUE => return lua_pushboolean(state, (tag == TRUE).into()),
                FIXSTR..=0xbf | STR_8..=STR_32 => {
                    // Copying 32 bytes counts as one step of work.
                    self.steps += number as usize / 32;
                    return push_string(state, self.take(number));
                }
                0x80..=0x8f | MAP_16 | MAP_32 => return self.push_table(number, Shape::Map, depth),
                0x90..=0x9f | ARRAY_16 | ARRAY_32 => {
                    return self.push_table(number, Shape::Array, depth);
                }
                _ => self.fail(c"Bad data format in input."),
            };
            lua_pushnumber(state, number);
        }
    }

    unsafe fn push_table(&mut self, count: u64, shape: Shape, depth: i64) {
        let state = self.state;
        if depth == MAX_DEPTH {
            self.fail(c"stack overflow (too many nested tables)");
        }

        // SAFETY: The caller has made room for the table and a key.
        unsafe {
            // The table grows by itself, as in Redis: a capacity would change `#` of one with holes.
            lua_createtable(state, 0, 0);
            for index in 1..=count {
                match shape {
                    Shape::Map => self.push(depth + 1),
                    Shape::Array => lua_pushnumber(state, index as f64),
                }
                self.push(depth + 1);
                match lua_type(state, -2) {
                    LUA_TNIL => self.fail(c"table index is nil"),
                    LUA_TNUMBER if lua_tonumber(state, -2).is_nan() => {
                        self.fail(c"table index is NaN")
                    }
                    _ => lua_rawset(state, -3),
                }
            }
        }
    }
}
