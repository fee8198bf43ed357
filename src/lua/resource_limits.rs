//! Keeps Lua within its time and memory, with an allocator, a count hook and a reader of script
//! sources.
//!
//! Once a script is stopped, every further instruction raises an error, so `pcall` can't save it.
//! Lua raises errors by `longjmp`. No Rust frame that it passes may own a value with a destructor.

#![expect(unsafe_code, reason = "the allocator and the hook are set through the C API of Lua")]

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Either, Error, Function, Lua, LuaString, Result};

use super::host::{Host, LEAST_MEMORY_BYTES, Mode, Oom, Stop};
use crate::request::Value;

/// The limit on the arguments of one command, which are copied out of Lua's memory. The buffers of
/// the libraries have the same limit, and the same error.
pub const MAX_ARGUMENT_BYTES: usize = 64 << 20;
pub const NO_BUFFERS: &str = "ERR the script needs more than 64 MiB of buffers, and had no effect";

/// A new block has room for the longest value of a key, and for a table with 2¹⁹ keys. This bounds
/// the slowest instruction, which compares two strings of zero bytes. Lists grow beyond it, because
/// they resize their block.
const MAX_BLOCK_BYTES: usize = (20 << 20) + SMALL_BYTES;
const TOO_LARGE: &str = "ERR the script needs a string or a table over 20 MiB, and had no effect";

/// A block up to this size is never refused, because `mlua` allocates some without protection.
const SMALL_BYTES: usize = 256;

/// An instruction is slow only on a large string or table. So the instructions between two hooks,
/// times the bytes of the largest block, are at most `INTERVAL_BYTES`.
pub const LARGE_BYTES: usize = 64 << 10;
const INTERVAL_BYTES: usize = 4 << 20;
const MAX_INTERVAL: usize = 100;

/// This many allocations or converted values make a tick.
const STEPS_PER_TICK: u8 = 64;

/// The facts about a Lua state and its running script. Every callback can reach them.
pub struct ResourceLimits {
    pub host: RefCell<Option<Rc<dyn Host>>>,
    /// A state that was stopped is never used again.
    pub stop: OnceCell<Stop>,
    pub mode: Cell<Mode>,
    /// Owns the reply of a command while it is converted, which can raise an error.
    pub reply: Cell<Value>,
    /// The line of the script in which an uncaught error arose.
    pub error_line: Cell<Option<c_int>>,
    pub logged_lines: Cell<usize>,
    pub used_bytes: Cell<usize>,
    /// The memory beyond which the script is stopped.
    limit_bytes: Cell<usize>,
    /// The size of all large blocks, and an upper bound for that of the largest.
    large_bytes: Cell<usize>,
    largest_bytes: Cell<usize>,
    /// Beyond this memory, the hook collects all garbage. Lua's own collector falls behind if the
    /// garbage consists of large strings.
    collect_at_bytes: Cell<usize>,
    steps: Cell<u8>,
    ticks_for_memory: Cell<bool>,
    pub(super) main: *mut lua_State,
    /// The allocator of `mlua`, with its argument.
    inner_allocate: ffi::lua_Alloc,
    inner_argument: *mut c_void,
}

/// A Lua state with its resource limits.
pub struct LimitedState {
    pub lua: Lua,
    pub resources: Rc<ResourceLimits>,
}

impl LimitedState {
    /// Puts the limiting allocator in front of `mlua`'s allocator.
    pub fn new(lua: Lua) -> Result<Self> {
        // This limit is never reached. But only with a limit does `mlua` expect that an allocation
        // can fail, as it does when the memory limit refuses one.
        lua.set_memory_limit(usize::MAX)?;

        let mut main = null_mut();
        let mut inner_argument = null_mut();
        // SAFETY: `drop` restores the allocator before the resource limits are freed.
        unsafe {
            lua.exec_raw::<()>((), |state| main = state)?;
            let inner_allocate = ffi::lua_getallocf(main, &mut inner_argument);
            let resources = Rc::new(ResourceLimits {
                host: None.into(),
                stop: OnceCell::new(),
                mode: Mode { resp3: false, may_write: false, oom: Oom::Refuse }.into(),
                reply: Value::Null.into(),
                error_line: None.into(),
                logged_lines: 0.into(),
                used_bytes: lua.used_memory().into(),
                limit_bytes: LEAST_MEMORY_BYTES.into(),
                large_bytes: 0.into(),
                largest_bytes: 0.into(),
                collect_at_bytes: (LEAST_MEMORY_BYTES / 2).into(),
                steps: 0.into(),
                // Otherwise `steps` would count the frees during the setup, which depend on addresses.
                ticks_for_memory: false.into(),
                main,
                inner_allocate,
                inner_argument,
            });
            ffi::lua_setallocf(main, allocate, Rc::as_ptr(&resources).cast_mut().cast());
            Ok(Self { lua, resources })
        }
    }

    /// Prepares for the next call.
    pub fn begin(&self, host: &Rc<dyn Host>) {
        self.resources.host.replace(Some(host.clone()));
        self.resources.logged_lines.set(0);
        self.resources.ticks_for_memory.set(host.ticks_for_memory());
        self.resources.limit_bytes.set(host.memory_limit_bytes());
        self.resources.collect_at_bytes.set(LEAST_MEMORY_BYTES / 2);
        // SAFETY: The state is alive.
        unsafe { set_interval(self.resources.main, self.resources.interval()) }
    }

    /// Returns the function for a script source, or the message of the compiler.
    pub fn compile(&self, mut text: &[u8], name: &CStr) -> Result<Either<Function, LuaString>> {
        // Lua would take the source for bytecode, which it doesn't check.
        if text.starts_with(b"\x1b") {
            return self.lua.create_string("bytecode is not allowed").map(Either::Right);
        }

        // SAFETY: The collector is stopped, or it could free the name (CVE-2025-49844).
        unsafe {
            self.lua.exec_raw((), |state| {
                ffi::lua_gc(state, ffi::LUA_GCSTOP, 0);
                ffi::lua_load(state, read, (&raw mut text).cast(), name.as_ptr());
                ffi::lua_gc(state, ffi::LUA_GCRESTART, 0);
            })
        }
    }
}

impl Drop for LimitedState {
    fn drop(&mut self) {
        // Freeing a million tables takes long, so it is done while the allocator still ticks.
        // Also, Lua must not be closed in the middle of a collection (CVE-2024-46981).
        self.lua.expire_registry_values();
        let _ = self.lua.gc_collect();

        let resources = &self.resources;
        // SAFETY: All blocks have come from this allocator.
        unsafe {
            ffi::lua_setallocf(resources.main, resources.inner_allocate, resources.inner_argument)
        }
    }
}

impl ResourceLimits {
    /// # Safety
    /// The state is a thread of a [`LimitedState`], which outlives the result.
    pub unsafe fn of<'a>(state: *mut lua_State) -> &'a Self {
        let mut resources = null_mut();
        // SAFETY: The argument of a limited state's allocator is its resource limits.
        unsafe {
            ffi::lua_getallocf(state, &mut resources);
            &*resources.cast()
        }
    }

    /// Stops the script. The first reason counts.
    pub fn halt(&self, reason: &str) -> Error {
        self.stop.get_or_init(|| Stop(reason.to_owned()));
        // SAFETY: Resource limits are used only while their state is alive. A hook may be set at any
        // time.
        unsafe { set_interval(self.main, 1) };
        Error::runtime(reason)
    }

    /// Asks the host, unless the script is stopped.
    pub fn ask<T>(&self, ask: impl FnOnce(&dyn Host) -> std::result::Result<T, Stop>) -> Result<T> {
        match (&*self.host.borrow(), self.stop.get()) {
            (Some(host), None) => ask(&**host).map_err(|stop| self.halt(&stop.0)),
            _ => Err(Error::runtime("ERR the script is stopped")),
        }
    }

    /// Lets the node take a turn if one is due. Returns whether the script may continue.
    pub fn tick(&self) -> bool {
        if let Some(host) = self.host.borrow().as_ref()
            && let Err(stop) = host.tick()
        {
            self.halt(&stop.0);
        }
        self.stop.get().is_none()
    }

    /// Counts a small piece of work. Returns whether the script may continue.
    pub fn step(&self) -> bool {
        self.steps.set((self.steps.get() + 1) % STEPS_PER_TICK);
        if self.steps.get() == 0 { self.tick() } else { self.stop.get().is_none() }
    }

    /// The memory at which all garbage is collected again, if a collection has left `used_bytes`.
    /// A script that keeps little stays small, however high its limit is.
    fn next_collection_at(&self, used_bytes: usize) -> usize {
        let wanted_bytes = (3 * used_bytes).max(LEAST_MEMORY_BYTES).min(self.limit_bytes.get());
        used_bytes.midpoint(wanted_bytes).max(used_bytes + used_bytes / 4)
    }

    /// Stops a script that has exceeded its memory.
    #[cold]
    fn halt_at_limit(&self) {
        let limit_mib = self.limit_bytes.get() >> 20;
        self.halt(&format!(
            "ERR the script needs more than {limit_mib} MiB of memory, and had no effect"
        ));
    }

    fn interval(&self) -> c_int {
        (INTERVAL_BYTES / self.largest_bytes.get().max(1)).clamp(1, MAX_INTERVAL) as c_int
    }
}

/// Sets the number of instructions between two hooks. A new coroutine inherits it.
pub unsafe fn set_interval(state: *mut lua_State, instructions: c_int) {
    // SAFETY: The caller passes a thread of a limited state, which is what the hook needs.
    unsafe { ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, instructions) };
}

/// Leaves the running function after the script was stopped.
pub unsafe fn unwind(state: *mut lua_State) -> ! {
    // SAFETY: The caller is in a protected call, and owns no value with a destructor.
    unsafe {
        ffi::lua_pushnil(state);
        ffi::lua_error(state)
    }
}

unsafe extern "C-unwind" fn hook(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Only limited states get this hook, and it owns no value with a destructor.
    unsafe {
        let resources = ResourceLimits::of(state);
        if !resources.tick() {
            unwind(state);
        }

        if resources.used_bytes.get() > resources.collect_at_bytes.get() {
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            let used = resources.used_bytes.get();
            resources.collect_at_bytes.set(resources.next_collection_at(used));
        }
    }
}

/// Lua's allocator: resizes a block from `old` to `new` bytes. `old` is 0 for a new block, and `new`
/// is 0 to free one. It stops a script that exceeds a limit on memory. It can also tick, which lets
/// the node take a turn in the middle of a Lua instruction.
unsafe extern "C" fn allocate(
    resources: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `LimitedState::new` has set the resource limits as the argument, and `drop` removes the
    // allocator first.
    let resources: &ResourceLimits = unsafe { &*resources.cast() };
    if resources.ticks_for_memory.get() {
        resources.step();
    }

    let used = (resources.used_bytes.get() - old).saturating_add(new);
    if new > old && used > resources.limit_bytes.get() {
        resources.halt_at_limit();
        // A small block is still granted, because `mlua` allocates some without protection.
        if new > SMALL_BYTES {
            return null_mut();
        }
    } else if old == 0 && new > MAX_BLOCK_BYTES {
        resources.halt(TOO_LARGE);
        return null_mut();
    }
    resources.used_bytes.set(used);

    // SAFETY: A hook may be set at any time. The inner allocator gets its own argument, and the
    // block and the sizes from Lua.
    unsafe {
        if old.max(new) >= LARGE_BYTES {
            let large = |bytes| if bytes >= LARGE_BYTES { bytes } else { 0 };
            resources.large_bytes.update(|bytes| bytes + large(new) - large(old));
            // This is an upper bound: no block is larger than all large blocks together.
            resources.largest_bytes.update(|bytes| bytes.max(new).min(resources.large_bytes.get()));

            // Instructions can be slow on a large block, so the hook has to run more often.
            if resources.interval() < ffi::lua_gethookcount(resources.main) {
                set_interval(resources.main, resources.interval());
            }
            if resources.ticks_for_memory.get() {
                resources.tick();
            }
        }
        (resources.inner_allocate)(resources.inner_argument, block, old, new)
    }
}

/// Hands a source to the compiler in small pieces, because a long chain of `or` takes quadratic
/// time.
unsafe extern "C-unwind" fn read(
    state: *mut lua_State,
    rest: *mut c_void,
    length: *mut usize,
) -> *const c_char {
    // SAFETY: `compile` passes a pointer to its slice, which outlives `lua_load`. Lua passes a
    // valid place for the length.
    unsafe {
        let rest: &mut &[u8] = &mut *rest.cast();
        *length = if ResourceLimits::of(state).tick() { rest.len().min(64) } else { 0 };
        rest.split_off(..*length).unwrap_or_default().as_ptr().cast()
    }
}
