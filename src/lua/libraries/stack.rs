//! The functions that work on Lua's stack through its C API.
//!
//! The safe API of `mlua` raises errors only as userdata, can't return as many values as `unpack`
//! must, and would slow down `table.insert`.
//!
//! # Safety
//!
//! Lua raises an error with `longjmp`, so no function that it calls here may own a value with a
//! destructor. Lua gives each of them 20 free slots on the stack, and they use at most four.

#![expect(unsafe_code, reason = "these functions use the C API of Lua")]

use std::ffi::c_int;

use mlua::ffi::*;
use mlua::{Function, IntoLuaMulti, LightUserData, Lua, Table};

/// The most arguments or results of a Rust function. `mlua` can refer to 8,000 values in all.
pub const MAX_VALUES: usize = 7000;
/// The steps of about 20 ns between two ticks.
pub const STEPS_PER_TICK: usize = 1024;
/// The first result of a Rust function that has failed; scripts can't create this value. The
/// error follows, and then the number of the bad argument, 0 for another message, or nil for a
/// value that is raised as it is.
pub const FAILED: LightUserData = LightUserData(std::ptr::dangling_mut());

const INNER: c_int = lua_upvalueindex(1);
const TICK: c_int = lua_upvalueindex(2);
const STEPS: c_int = lua_upvalueindex(3);

/// Replaces `unpack`, and the functions of `table` that move or visit elements.
pub fn install(lua: &Lua, tick: &Function) -> mlua::Result<()> {
    let replace = |library: &Table, name: &str, body: lua_CFunction| {
        library.raw_set(name, closure(lua, body, (library.raw_get::<Function>(name)?, tick))?)
    };
    let table = lua.globals().raw_get("table")?;
    replace(&lua.globals(), "unpack", unpack)?;
    replace(&table, "insert", insert)?;
    replace(&table, "remove", remove)?;
    replace(&table, "sort", visit::<true>)?;
    replace(&table, "foreach", visit::<false>)?;
    replace(&table, "foreachi", visit::<false>)
}

/// Wraps a function so that [`FAILED`] raises an error. `bound` replaces all its arguments.
pub fn raising(lua: &Lua, function: &Function, bound: Option<Table>) -> mlua::Result<Function> {
    closure(lua, call_and_raise, (function, bound))
}

/// Wraps one of Lua's own functions, so that it gets the results of `rewrite` as its arguments.
pub fn with_rewritten_arguments(
    lua: &Lua,
    inner: &Function,
    rewrite: &Function,
) -> mlua::Result<Function> {
    closure(lua, rewrite_and_run, (inner, rewrite))
}

unsafe extern "C-unwind" fn rewrite_and_run(state: *mut lua_State) -> c_int {
    const REWRITE: c_int = lua_upvalueindex(2);
    // SAFETY: The inner function uses no upvalues, so it can run in this frame. That keeps its name
    // and its caller's line in its errors. It gets the free slots that Lua would give it.
    unsafe {
        lua_pushvalue(state, REWRITE);
        lua_insert(state, 1);
        lua_call(state, lua_gettop(state) - 1, LUA_MULTRET);
        luaL_checkstack(state, LUA_MINSTACK, c"too many arguments".as_ptr());
        lua_tocfunction(state, INNER).map_or(0, |inner| inner(state))
    }
}

/// Makes a function of the C API. One that calls [`tick`] has that function as its second upvalue.
pub fn closure(
    lua: &Lua,
    body: lua_CFunction,
    upvalues: impl IntoLuaMulti,
) -> mlua::Result<Function> {
    // SAFETY: The call is protected, and its stack holds only the upvalues.
    unsafe { lua.exec_raw(upvalues, |state| lua_pushcclosure(state, body, lua_gettop(state))) }
}

/// The body of a function that [`raising`] has made. It calls the wrapped function and returns its
/// results, or raises a Lua error if the first of them is [`FAILED`].
unsafe extern "C-unwind" fn call_and_raise(state: *mut lua_State) -> c_int {
    const BOUND: c_int = lua_upvalueindex(2);
    // SAFETY: An argument's number comes with a string, which stays on the stack.
    unsafe {
        if lua_istable(state, BOUND) != 0 {
            lua_settop(state, 0);
            lua_pushvalue(state, BOUND);
        }
        // One argument beyond the limit is enough for the function to notice that it has too many.
        let count = lua_gettop(state).min(MAX_VALUES as c_int + 1);
        lua_settop(state, count);

        lua_pushvalue(state, INNER);
        lua_insert(state, 1);
        lua_call(state, count, LUA_MULTRET);
        if lua_touserdata(state, 1) != FAILED.0 {
            return lua_gettop(state);
        }

        // The stack holds `FAILED`, the error, and the number of the bad argument. That number is 0
        // for another message, and nil for a value that is raised as it is.
        if lua_isnil(state, 3) != 0 {
            lua_settop(state, 2);
            lua_error(state);
        }
        match lua_tointeger(state, 3) {
            0 => luaL_error(state, c"%s".as_ptr(), lua_tostring(state, 2)),
            argument => luaL_argerror(state, argument as c_int, lua_tostring(state, 2)),
        }
    }
}

/// Returns the length of the first argument, or raises an error unless that is a table.
unsafe fn length(state: *mut lua_State) -> c_int {
    // SAFETY: The caller follows the rules of this module.
    unsafe {
        luaL_checktype(state, 1, LUA_TTABLE);
        lua_objlen(state, 1) as c_int
    }
}

pub unsafe fn tick(state: *mut lua_State) {
    // SAFETY: The caller follows the rules of this module.
    unsafe {
        lua_pushvalue(state, TICK);
        lua_call(state, 0, 0);
    }
}

/// Copies an element of the first argument. A table with holes can have a length of billions.
unsafe fn shift(state: *mut lua_State, from: c_int, to: c_int) {
    // SAFETY: The caller has checked that the argument is a table.
    unsafe {
        lua_rawgeti_(state, 1, from);
        lua_rawseti_(state, 1, to);
        if to % STEPS_PER_TICK as c_int == 0 {
            tick(state);
        }
    }
}

unsafe extern "C-unwind" fn unpack(state: *mut lua_State) -> c_int {
    // SAFETY: The count can't overflow, unlike that of Lua 5.1, and the stack has room for it.
    unsafe {
        let length = length(state);
        let first = luaL_optinteger(state, 2, 1) as c_int;
        let last = luaL_optinteger(state, 3, length.into()) as c_int;
        let count = last.saturating_sub(first).saturating_add(1).max(0);
        if lua_checkstack(state, count) == 0 {
            return luaL_error(state, c"too many results to unpack".as_ptr());
        }

        for offset in 0..count {
            lua_rawgeti_(state, 1, first + offset);
        }
        count
    }
}

unsafe extern "C-unwind" fn insert(state: *mut lua_State) -> c_int {
    // SAFETY: `length` checks the table, and the new element is on top of the stack.
    unsafe {
        let end = length(state).saturating_add(1);
        let place = match lua_gettop(state) {
            2 => end,
            3 => luaL_checkinteger(state, 2) as c_int,
            _ => return luaL_error(state, c"wrong number of arguments to 'insert'".as_ptr()),
        };
        // A read-only table is an empty proxy, so `remove` and `sort` need no such check.
        if luaL_getmetafield_(state, 1, c"__readonly".as_ptr()) != 0 {
            return luaL_error(state, c"Attempt to modify a readonly table".as_ptr());
        }

        for index in (place..end).rev() {
            shift(state, index, index + 1);
        }
        lua_rawseti_(state, 1, place);
        0
    }
}

unsafe extern "C-unwind" fn remove(state: *mut lua_State) -> c_int {
    // SAFETY: `length` checks the table.
    unsafe {
        let last = length(state);
        let place = luaL_optinteger(state, 2, last.into()) as c_int;
        if !(1..=last).contains(&place) {
            return 0;
        }

        lua_rawgeti_(state, 1, place);
        for index in place..last {
            shift(state, index + 1, index);
        }
        lua_pushnil(state);
        lua_rawseti_(state, 1, last);
        1
    }
}

/// Runs Lua's own function with a callback that ticks; one written in Lua does so through the
/// hook. Keeping Lua's `sort` also keeps the order that equal elements get in Redis.
unsafe extern "C-unwind" fn visit<const SORTS: bool>(state: *mut lua_State) -> c_int {
    // SAFETY: The inner functions use no upvalues, so they can run in this frame.
    unsafe {
        luaL_checktype(state, 1, LUA_TTABLE);
        if lua_iscfunction(state, 2) != 0 || (SORTS && lua_isnoneornil(state, 2) != 0) {
            lua_settop(state, 2);
            lua_pushvalue(state, TICK);
            lua_pushnumber(state, 0.0);
            lua_pushcclosure(state, callback, 3);
        }
        lua_tocfunction(state, INNER).map_or(0, |inner| inner(state))
    }
}

/// Passes two values to the inner function, or compares them if there is none.
unsafe extern "C-unwind" fn callback(state: *mut lua_State) -> c_int {
    // SAFETY: Only the inner function of `visit` gets this closure, and passes two arguments.
    unsafe {
        let compares = lua_isnil(state, INNER) != 0;
        let cost = match lua_type(state, 1) {
            LUA_TNUMBER if compares => 2,
            LUA_TSTRING if compares => 3 + lua_objlen(state, 1) / 4,
            _ => STEPS_PER_TICK,
        };
        let steps = lua_tonumber(state, STEPS) as usize + cost;
        lua_pushnumber(state, (steps % STEPS_PER_TICK) as f64);
        lua_replace(state, STEPS);
        if steps >= STEPS_PER_TICK {
            tick(state);
        }

        if compares {
            lua_pushboolean(state, lua_lessthan(state, 1, 2));
        } else {
            lua_pushvalue(state, INNER);
            lua_insert(state, 1);
            lua_call(state, 2, 1);
        }
        1
    }
}
