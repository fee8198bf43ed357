//! The interpreter for scripts and functions: stock Lua 5.1, with the API of Redis.
//!
//! Everything here is synchronous. The node appears as a [`Host`], which runs the commands of a
//! script, and which may suspend or stop it at every tick.
//!
//! | file | job |
//! |---|---|
//! | `stack.rs` | the stack on which a batch with scripts pauses |
//! | `calls.rs` | the commands that a script calls |
//! | `clock.rs` | the time that scripts see |
//! | `commands.rs` | EVAL, FCALL and loading; the cache of compiled scripts |
//! | `sandbox.rs`, `sandbox.lua`, `natives.rs` | the read-only globals, and the table `redis` |
//! | `libraries.rs` | `cjson`, `cmsgpack`, `bit`, `struct`, and stock functions that have to tick |
//! | `convert.rs` | Lua's values to arguments and replies, and back |
//! | `resource_limits.rs` | the limits on time and memory |
//! | `isolated.rs` | scripts without a node, for the fuzzer |
//!
//! # The sandbox
//!
//! Stock Lua has no read-only tables, so globals and libraries are empty proxies. A hook, the
//! allocator and the compiler's reader check the limits. No hook interrupts a C function, so
//! `libraries.rs` replaces those whose work isn't bounded by the script's memory.
//!
//! | Redis' advisory | here |
//! |---|---|
//! | CVE-2025-49844 (parser), CVE-2024-46981 (collector) | The collector is stopped while a script is compiled. It finishes its cycle before a state is closed. Scripts can't compile, set finalizers or tune it. |
//! | CVE-2025-46817 (`unpack`, `ltable.c`) | Our own `unpack` counts without overflow. `luaH_getnum` still computes `key - 1`, which overflows only for the index −2³¹. It compares the result as an unsigned number with the size of the table's array, which is at most 2²⁶. The result is 2³¹ − 1 or more, so the array is never accessed. C leaves the overflow undefined, so a test checks this index with the compiler of the build. |
//! | CVE-2025-46818 (shared metatables) | Only strings have one, and it is read-only. There is no `getfenv`, `setfenv` or `newproxy`. |
//! | CVE-2025-46819 (long brackets) | A script source has at most 1 MiB. |
//! | CVE-2024-31449, CVE-2022-24834, CVE-2020-14147, CVE-2015-8080 | `bit`, `cjson`, `cmsgpack` and `struct` are written in Rust. |
//! | CVE-2021-32626 (Lua's stack) | Conversions reserve their slots and limit their depth. |
//! | CVE-2021-32672, CVE-2015-4335 | There is no debugger and no bytecode. |
//! | CVE-2014-5461 (varargs) | The Lua of `lua-src` has the fix. |

mod calls;
pub(crate) mod clock;
mod commands;
mod convert;
mod host;
pub(crate) mod isolated;
mod libraries;
mod natives;
mod read_keys;
mod resource_limits;
mod sandbox;
pub mod stack;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use commands::Interpreter;
use convert::one_line;
pub use host::{Host, Stop};
pub(crate) use host::{LEAST_MEMORY_BYTES, MOST_MEMORY_BYTES};
use resource_limits::LimitedState;

use crate::request::{Call, Value};

/// A state is replaced if it keeps more than this between scripts. The check needs a collection of
/// all garbage, so it is made only at half as much again.
const MAX_KEPT_BYTES: usize = 16 << 20;

/// The buffer for a reply begins with this capacity, so that a short reply needs one allocation.
pub(crate) const SHORT_REPLY_BYTES: usize = 64;

/// A Lua state with the script sources that it has compiled. It is made at first use.
#[derive(Default)]
pub struct Engine(Option<Interpreter>);

impl Engine {
    /// Runs a call that needs Lua. After an error reply its writes stay, after a `Stop` they don't.
    pub fn run(&mut self, call: &Call, host: &Rc<dyn Host>) -> Result<Value, Stop> {
        let failed = |error| Stop(one_line(format!("ERR Lua has failed: {error}").as_bytes()));
        let mut interpreter = match self.0.take() {
            Some(interpreter) => interpreter,
            None => Interpreter::new(host).map_err(failed)?,
        };

        interpreter.sandbox.state.begin(host);
        let result = interpreter.run(call).or_else(|error| match error {
            mlua::Error::RuntimeError(text) => Ok(Value::Error(one_line(text.as_bytes()))),
            error => Err(failed(error)),
        });

        // Freeing memory ticks. So it needs the host, and can still stop the script.
        let resources = interpreter.sandbox.state.resources.clone();
        let is_reusable = result.is_ok() && shrink_to_limit(&interpreter.sandbox.state);
        if is_reusable && resources.stop.get().is_none() {
            self.0 = Some(interpreter);
        } else {
            drop(interpreter);
        }
        resources.host.take();

        if let Some(stop) = resources.stop.get() {
            return Err(stop.clone());
        }
        result
    }
}

/// Collects the garbage of a large state. Returns whether the state is small enough to be kept.
fn shrink_to_limit(LimitedState { lua, resources }: &LimitedState) -> bool {
    if resources.used_bytes.get() <= MAX_KEPT_BYTES * 3 / 2 {
        return true;
    }
    lua.expire_registry_values();
    lua.gc_collect().is_ok() && resources.used_bytes.get() <= MAX_KEPT_BYTES
}
