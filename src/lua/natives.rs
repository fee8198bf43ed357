//! The functions from which `sandbox.lua` builds what scripts see, as far as they need Rust.
//!
//! Those that raise errors use the C API, because a script expects a string or a table where
//! `mlua` would raise userdata.

#![expect(unsafe_code, reason = "errors are raised through the C API of Lua")]

use std::cell::Cell;
use std::ffi::{CStr, c_int};

use log::Level;
use mlua::ffi::{self, lua_State, lua_upvalueindex};
use mlua::{BorrowedBytes, Result, Table};

use super::convert::{push_reply, to_args};
use super::host::{Host, Mode, Stop};
use super::resource_limits::{LARGE_BYTES, LimitedState, NO_BUFFERS, ResourceLimits, set_interval};
use crate::request::Value;
use crate::types::Args;
use crate::util::encoding::digest;

/// The limits of `redis.log` for one run of a script.
const MAX_LOGGED_LINES: usize = 100;
const MAX_LOGGED_BYTES: usize = 1024;

/// Returns these functions by name. `seed` starts the generator of random numbers.
pub fn table(LimitedState { lua, resources: shared }: &LimitedState, seed: u64) -> Result<Table> {
    let table = lua.create_table()?;
    let functions: [(_, ffi::lua_CFunction); _] = [
        ("call", call::<true>),
        ("pcall", call::<false>),
        ("may_run", may_run),
        ("framed", framed),
        ("diverted", diverted),
        ("watch", watch),
        ("exhaust", exhaust),
    ];
    for (name, function) in functions {
        // SAFETY: The state has resource limits. Scripts get only those that check their arguments.
        table.set(name, unsafe { lua.create_c_function(function) }?)?;
    }

    let resources = shared.clone();
    let set_resp3 = move |_: &_, resp3| {
        resources.mode.update(|mode| Mode { resp3, ..mode });
        Ok(())
    };
    table.set("set_resp3", lua.create_function(set_resp3)?)?;

    let resources = shared.clone();
    let hash = move |_: &_, text: BorrowedBytes| Ok(sha1(&resources, &text));
    table.set("sha1", lua.create_function(hash)?)?;

    let resources = shared.clone();
    let clock = move |_: &_, ()| resources.ask(|host| Ok(host.clock().as_secs_f64()));
    table.set("clock", lua.create_function(clock)?)?;

    let resources = shared.clone();
    let log = move |_: &_, (level, text): (usize, BorrowedBytes)| {
        let level = [Level::Trace, Level::Debug, Level::Info, Level::Warn][level % 4];
        if resources.logged_lines.get() < MAX_LOGGED_LINES && log::log_enabled!(level) {
            resources.logged_lines.update(|lines| lines + 1);
            log::log!(level, "script: {}", text[..text.len().min(MAX_LOGGED_BYTES)].escape_ascii());
        }
        Ok(())
    };
    table.set("log", lua.create_function(log)?)?;

    // This is `lrand48` with its constants, so a seed gives the same numbers as in Redis. A call with
    // a seed sets the state as `srand48` does. The result is the upper 31 of the state's 48 bits,
    // scaled to a fraction below 1.
    let generator = Cell::new(digest(&seed.to_le_bytes()));
    let random = move |_: &_, seed: Option<f64>| {
        let next = generator.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11);
        generator.set(seed.map_or(next, |seed| (seed as i64 as u64) << 16 | 0x330e));
        Ok(f64::from((next << 16 >> 33) as i32 % i32::MAX) / f64::from(i32::MAX))
    };
    table.set("random", lua.create_function(random)?)?;
    Ok(table)
}

pub fn sha1(resources: &ResourceLimits, text: &[u8]) -> String {
    let mut hash = sha1_smol::Sha1::new();
    for chunk in text.chunks(4096) {
        if !resources.step() {
            break;
        }
        hash.update(chunk);
    }
    hash.digest().to_string()
}

/// Passes the arguments to the host as a command, and returns its reply or raises its error.
unsafe fn command(
    state: *mut lua_State,
    raises: bool,
    run: fn(&dyn Host, Args, Mode) -> std::result::Result<Value, Stop>,
) -> c_int {
    // SAFETY: Lua passes a thread of a limited state. `ResourceLimits` owns the reply while an error can
    // be raised, and nothing replaces it during `push_reply`.
    unsafe {
        let resources = ResourceLimits::of(state);
        let ask = |args: Args| {
            // The host reads its clock for each command that it runs, but not for one that it refuses.
            if args.size_bytes() >= LARGE_BYTES {
                resources.tick();
            }
            resources.ask(|host| run(host, args, resources.mode.get()))
        };
        resources.reply.set(match to_args(state) {
            Ok(args) => ask(args).map_or(Value::Null, Value::packed),
            Err(error) => Value::Error(error.to_owned()),
        });

        ffi::lua_settop(state, 0);
        push_reply(state, &*resources.reply.as_ptr());
        let has_failed = matches!(resources.reply.replace(Value::Null), Value::Error(_));
        if has_failed && raises { ffi::lua_error(state) } else { 1 }
    }
}

unsafe extern "C-unwind" fn call<const RAISES: bool>(state: *mut lua_State) -> c_int {
    // SAFETY: Lua passes a thread of a limited state, and the closure owns nothing.
    unsafe { command(state, RAISES, |host, args, mode| host.call(args, mode)) }
}

unsafe extern "C-unwind" fn may_run(state: *mut lua_State) -> c_int {
    let raises = true;
    // SAFETY: Lua passes a thread of a limited state, and the closure owns nothing.
    unsafe { command(state, raises, |host, args, _| host.may_run(args)) }
}

/// Calls an upvalue with all arguments.
unsafe extern "C-unwind" fn forward<const UPVALUE: c_int>(state: *mut lua_State) -> c_int {
    // SAFETY: A C function has room on the stack for one more value, and this one owns nothing.
    unsafe {
        ffi::lua_pushvalue(state, lua_upvalueindex(UPVALUE));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
        ffi::lua_gettop(state)
    }
}

/// `framed(f)` is `f` as a C function, so a tail call keeps the caller's line for an error.
unsafe extern "C-unwind" fn framed(state: *mut lua_State) -> c_int {
    // SAFETY: Only `sandbox.lua` calls this, with the one value that becomes the upvalue.
    unsafe { ffi::lua_pushcclosure(state, forward::<1>, 1) };
    1
}

/// `diverted(upvalue, stock, set, special)` is a stock C function with at most this one upvalue.
/// But if its first argument is in the set, it is the special function.
unsafe extern "C-unwind" fn diverted(state: *mut lua_State) -> c_int {
    unsafe extern "C-unwind" fn choose(state: *mut lua_State) -> c_int {
        // SAFETY: The third upvalue is a table. The stock function uses at most the first one, so
        // it can run in this frame.
        unsafe {
            ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
            ffi::lua_pushvalue(state, 1);
            let is_plain = ffi::lua_rawget(state, lua_upvalueindex(3)) == ffi::LUA_TNIL;
            ffi::lua_pop(state, 1);
            let stock = ffi::lua_tocfunction(state, lua_upvalueindex(2));
            match stock {
                Some(stock) if is_plain => stock(state),
                _ => forward::<4>(state),
            }
        }
    }
    // SAFETY: Only `sandbox.lua` calls this, with the four values that become the upvalues.
    unsafe { ffi::lua_pushcclosure(state, choose, 4) };
    1
}

/// Makes the hook run at every instruction for the rest of the script.
unsafe extern "C-unwind" fn watch(state: *mut lua_State) -> c_int {
    // SAFETY: Lua passes a thread of a limited state.
    unsafe { set_interval(state, 1) };
    0
}

/// Stops a script whose library function has exceeded the limit on buffers.
unsafe extern "C-unwind" fn exhaust(state: *mut lua_State) -> c_int {
    // SAFETY: Lua passes a thread of a limited state.
    unsafe { ResourceLimits::of(state) }.halt(NO_BUFFERS);
    0
}

/// The handler for uncaught errors. It notes the innermost line of the script's own source.
pub unsafe extern "C-unwind" fn note_line(state: *mut lua_State) -> c_int {
    // SAFETY: Lua passes a thread of a limited state. Zeros are a valid `lua_Debug`, and `source`
    // is read only after `lua_getinfo` has set it.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let is_found = (1..16).any(|level| {
            ffi::lua_getstack(state, level, &mut frame) != 0
                && ffi::lua_getinfo(state, c"Sl".as_ptr(), &mut frame) != 0
                && CStr::from_ptr(frame.source).to_bytes().starts_with(b"@user_")
        });
        ResourceLimits::of(state).error_line.set(is_found.then_some(frame.currentline));
    }
    1
}
