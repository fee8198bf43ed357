//! Converts between the values of Lua and the arguments and replies of commands, as Redis does.
//!
//! This uses the C API, because `mlua` can't hold the 8,000 arguments that a command may get.
//!
//! # Safety
//! Each function takes a limited state inside a protected call, and can raise an error.

#![expect(unsafe_code, reason = "values are converted through the C API of Lua")]

use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::ops::Range;

use mlua::ffi::{self, LUA_TBOOLEAN, LUA_TNIL, LUA_TNUMBER, LUA_TSTRING, LUA_TTABLE, lua_State};
use smallvec::SmallVec;

use super::resource_limits::{MAX_ARGUMENT_BYTES, NO_BUFFERS, ResourceLimits, unwind};
use crate::request::value::{MAX_LEVELS, Token, Value};
use crate::types::hidden::scripts::number_text;
use crate::types::{Args, Budget};

/// The slots of Lua's stack that the deepest value needs.
const SLOTS: c_int = 4 * MAX_LEVELS as c_int;

/// An error or a status is cut to this length.
const MAX_LINE_BYTES: usize = 64 << 10;

const TOO_DEEP: &str = "ERR reached lua stack limit: the reply has more than 15 nested tables, \
                        and the script had no effect";

/// Makes the text of an error or a status.
pub fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_LINE_BYTES)]).replace(['\r', '\n'], " ")
}

/// The value of an encoded reply, if that needs no allocation.
pub fn scalar_in(mut tokens: &[u8]) -> Option<Value> {
    match Token::take(&mut tokens)? {
        Token::Null => Some(Value::Null),
        Token::Integer(number) => Some(Value::Integer(number)),
        _ => None,
    }
}

/// The string at an index, which has to stay there while the result is used.
pub unsafe fn string_at<'a>(state: *mut lua_State, index: c_int) -> &'a [u8] {
    let mut length = 0;
    // SAFETY: Lua returns null, or a string of this length, which the caller keeps on the stack.
    unsafe {
        let start = ffi::lua_tolstring(state, index, &mut length);
        if start.is_null() { &[] } else { std::slice::from_raw_parts(start.cast(), length) }
    }
}

pub unsafe fn push_string(state: *mut lua_State, bytes: &[u8]) {
    // SAFETY: The caller follows the rules of this module, and Lua copies the bytes.
    unsafe { ffi::lua_pushlstring(state, bytes.as_ptr().cast(), bytes.len()) };
}

/// Pushes a field of the table on top, if it has this type. No metamethod runs.
pub unsafe fn push_field(state: *mut lua_State, name: &CStr, kind: c_int) -> bool {
    // SAFETY: The caller follows the rules of this module, and has a table on top of the stack.
    unsafe {
        push_string(state, name.to_bytes());
        let is_found = ffi::lua_rawget(state, -2) == kind;
        if !is_found {
            ffi::lua_pop(state, 1);
        }
        is_found
    }
}

/// Pushes a list of arguments.
pub unsafe fn push_args(state: *mut lua_State, args: &Args, positions: Range<usize>) {
    // SAFETY: The caller follows the rules of this module. An error passes no value with a
    // destructor.
    unsafe {
        ffi::lua_createtable(state, positions.len() as c_int, 0);
        for (i, index) in positions.zip(1..) {
            if !ResourceLimits::of(state).step() {
                unwind(state);
            }
            push_string(state, &args[i]);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}

/// Returns the arguments of the running function as a command. This raises no error.
pub unsafe fn to_args(state: *mut lua_State) -> Result<Args, &'static str> {
    let mut args = SmallVec::<Cow<[u8]>, 8>::new();
    // SAFETY: The arguments stay on the stack, and nothing here raises an error while `args`
    // lives.
    unsafe {
        for i in 1..=ffi::lua_gettop(state) {
            args.push(match ffi::lua_type(state, i) {
                LUA_TSTRING => string_at(state, i).into(),
                // Lua would print only 14 digits. Adding zero removes the sign of a zero.
                LUA_TNUMBER => number_text(ffi::lua_tonumber(state, i) + 0.0).into_bytes().into(),
                _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
            });
        }

        if args.is_empty() {
            return Err("ERR Please specify at least one argument for this redis lib call");
        }
        if args.iter().map(|arg| arg.len()).sum::<usize>() > MAX_ARGUMENT_BYTES {
            ResourceLimits::of(state).halt(NO_BUFFERS);
            return Err(NO_BUFFERS);
        }
    }
    Ok(Args::of(args.iter().map(|arg| &**arg)))
}

/// Pushes the reply of a command, which is packed if it has elements.
pub unsafe fn push_reply(state: *mut lua_State, reply: &Value) {
    // SAFETY: The caller follows the rules of this module. The first call makes room for the
    // deepest value.
    unsafe {
        ffi::luaL_checkstack(state, SLOTS, std::ptr::null());
        match reply {
            Value::Packed(bytes) => push_packed(state, &mut &bytes[..]),
            _ => reply.each_token(&mut |token| push_token(state, token, &mut &[][..])),
        }
    }
}

unsafe fn push_packed(state: *mut lua_State, rest: &mut &[u8]) {
    // SAFETY: `push_reply` has made room on the stack.
    unsafe { push_token(state, Token::take(rest).unwrap_or(Token::Null), rest) }
}

/// Pushes a value whose elements, if it has any, are at the front of `rest`.
unsafe fn push_token(state: *mut lua_State, token: Token, rest: &mut &[u8]) {
    // SAFETY: `push_reply` has made room on the stack, and a token has no destructor.
    unsafe {
        let resources = ResourceLimits::of(state);
        let resp3 = resources.mode.get().resp3;
        if !resources.step() {
            unwind(state);
        }

        match token {
            Token::Null | Token::NullList if resp3 => ffi::lua_pushnil(state),
            Token::Null | Token::NullList => ffi::lua_pushboolean(state, 0),
            Token::Integer(number) => ffi::lua_pushnumber(state, number as f64),
            Token::Bytes(bytes) => push_string(state, bytes),
            Token::Double(text) if resp3 => ffi::lua_pushnumber(state, text.parse().unwrap_or(0.0)),
            Token::Double(text) | Token::Status(text) | Token::Error(text) => {
                push_string(state, text.as_bytes());
            }
            Token::Map(count) | Token::Set(count) if resp3 => {
                ffi::lua_createtable(state, 0, 0);
                for _ in 0..count {
                    push_packed(state, rest);
                    match token {
                        Token::Map(_) => push_packed(state, rest),
                        _ => ffi::lua_pushboolean(state, 1),
                    }
                    ffi::lua_rawset(state, -3);
                }
            }
            Token::Map(pairs) => push_token(state, Token::List(2 * pairs), rest),
            Token::List(count) | Token::Set(count) => {
                ffi::lua_createtable(state, count as c_int, 0);
                for index in 1..=count as c_int {
                    push_packed(state, rest);
                    ffi::lua_rawseti_(state, -2, index);
                }
            }
        }

        // A type that Lua lacks is wrapped in a table with one field, such as `{ok = "OK"}`.
        let field = match token {
            Token::Status(_) => c"ok",
            Token::Error(_) => c"err",
            Token::Double(_) if resp3 => c"double",
            Token::Map(_) if resp3 => c"map",
            Token::Set(_) if resp3 => c"set",
            _ => return,
        };
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_insert(state, -2);
        ffi::lua_setfield(state, -2, field.as_ptr());
    }
}

/// Pops the result of a script, and appends its encoding as a value of this level.
pub unsafe fn pop_reply(state: *mut lua_State, out: &mut Vec<u8>, level: usize) {
    // SAFETY: The caller follows the rules of this module. A string is copied before it is popped.
    unsafe {
        let resources = ResourceLimits::of(state);
        let top = ffi::lua_gettop(state);
        match ffi::lua_type(state, -1) {
            LUA_TSTRING => Token::Bytes(string_at(state, -1)).encode(out),
            LUA_TNUMBER => {
                // A number out of range becomes the lowest integer, as in Redis on x86.
                let number = ffi::lua_tonumber(state, -1);
                let fits = number < i64::MAX as f64;
                Token::Integer(if fits { number as i64 } else { i64::MIN }).encode(out);
            }
            LUA_TBOOLEAN if ffi::lua_toboolean(state, -1) == 1 => Token::Integer(1).encode(out),
            LUA_TBOOLEAN if resources.mode.get().resp3 => Token::Integer(0).encode(out),
            LUA_TTABLE => encode_table(state, out, level),
            _ => Token::Null.encode(out),
        }
        ffi::lua_settop(state, top - 1);

        if out.len() > Budget::ENTRY.reply_bytes {
            resources
                .halt("ERR the reply of the script exceeds 56 MiB, and the script had no effect");
        }
        if !resources.step() {
            unwind(state);
        }
    }
}

/// Appends the encoding of the table on top of the stack, at this level of nesting. It leaves the
/// table and further values on the stack, which [`pop_reply`] removes.
unsafe fn encode_table(state: *mut lua_State, out: &mut Vec<u8>, level: usize) {
    // SAFETY: `pop_reply` has a table on top of the stack, and the first call makes room. No text
    // that this function owns is alive during a call that can raise an error.
    unsafe {
        ffi::luaL_checkstack(state, 4, std::ptr::null());
        ResourceLimits::of(state).tick();

        // A table with one of these fields stands for a value without elements.
        let line = || one_line(string_at(state, -1));
        if push_field(state, c"err", LUA_TSTRING) {
            return Token::Error(&line()).encode(out);
        }
        if push_field(state, c"ok", LUA_TSTRING) {
            return Token::Status(&line()).encode(out);
        }
        if push_field(state, c"double", LUA_TNUMBER) {
            return Token::Double(&number_text(ffi::lua_tonumber(state, -1))).encode(out);
        }
        if push_field(state, c"big_number", LUA_TSTRING) {
            return Token::Bytes(line().as_bytes()).encode(out);
        }
        if push_field(state, c"verbatim_string", LUA_TTABLE) {
            if push_field(state, c"string", LUA_TSTRING) {
                return Token::Bytes(string_at(state, -1)).encode(out);
            }
            ffi::lua_pop(state, 1);
        }

        if level == MAX_LEVELS {
            ResourceLimits::of(state).halt(TOO_DEEP);
            return Token::Null.encode(out);
        }

        // The number of elements isn't known yet, so the head is overwritten at the end.
        let is_map = push_field(state, c"map", LUA_TTABLE);
        let head_at = out.len();
        Token::List(0).encode(out);

        let mut count = 0;
        let head = if is_map || push_field(state, c"set", LUA_TTABLE) {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                // `lua_next` needs the key again, so a copy is popped.
                ffi::lua_pushvalue(state, -2);
                pop_reply(state, out, level + 1);
                if is_map {
                    pop_reply(state, out, level + 1)
                } else {
                    ffi::lua_pop(state, 1)
                }
                count += 1;
            }
            if is_map { Token::Map } else { Token::Set }
        } else {
            while ffi::lua_rawgeti(state, -1, count + 1) != LUA_TNIL {
                pop_reply(state, out, level + 1);
                count += 1;
            }
            Token::List
        };
        head(count as usize).encode(&mut &mut out[head_at..]);
    }
}
