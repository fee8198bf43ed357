//! A Lua state in which scripts reach only their host, and can't affect each other.

#![expect(unsafe_code, reason = "a script is called through the C API of Lua")]

use std::ffi::{CStr, c_int};
use std::rc::Rc;

use mlua::ffi::{self, LUA_REGISTRYINDEX, LUA_TSTRING};
use mlua::{
    Either, Error, Function, Lua, LuaOptions, LuaString, RegistryKey, Result, StdLib, Table,
};

use super::convert::{one_line, pop_reply, push_args, push_field, scalar_in, string_at};
use super::host::Host;
use super::resource_limits::{LimitedState, NO_BUFFERS, ResourceLimits};
use super::{SHORT_REPLY_BYTES, libraries, natives};
use crate::request::value::{Token, Value};
use crate::types::Args;
use crate::types::hidden::functions::FLAGS;
use crate::types::hidden::scripts::REDIS_VERSION;
use crate::types::hidden::shebang::BAD_NAME;

/// The kind of a source. A script gets its keys and arguments as globals, a function as parameters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SourceKind {
    Script,
    Library,
}

impl SourceKind {
    fn name(self) -> &'static CStr {
        if self == Self::Script { c"@user_script" } else { c"@user_function" }
    }
}

pub struct Sandbox {
    /// [`enter`] with its upvalues.
    entrance: RegistryKey,
    environment: Table,
    load_library: Function,
    pub state: LimitedState,
}

impl Sandbox {
    pub fn new(host: &Rc<dyn Host>) -> Result<Self> {
        let stock = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let state = LimitedState::new(Lua::new_with(stock, LuaOptions::new())?)?;
        let lua = &state.lua;

        let resources = state.resources.clone();
        let tick = move || if resources.tick() { Ok(()) } else { Err(Error::runtime("stopped")) };
        let resources = state.resources.clone();
        libraries::install(lua, Rc::new(tick), Box::new(move |reason| resources.halt(reason)))?;

        let natives = natives::table(&state, host.clock().as_nanos() as u64)?;
        natives.set("BAD_NAME", BAD_NAME)?;
        let bits = lua.create_table_from((0..FLAGS.len()).map(|bit| (FLAGS[bit], 1 << bit)))?;
        let build = state.compile(include_bytes!("sandbox.lua"), c"=sandbox")?;
        let (globals, environment, load_library): (Table, _, _) =
            or_error(build, "ERR")?.call((natives, REDIS_VERSION, bits))?;

        // SAFETY: Only `call` reaches the closure, and nothing here has a destructor.
        let entrance = unsafe {
            lua.exec_raw((globals, "KEYS", "ARGV"), |state| {
                ffi::lua_pushcfunction(state, natives::note_line);
                ffi::lua_pushcclosure(state, enter, 4);
            })
        }?;
        Ok(Self { entrance, environment, load_library, state })
    }

    pub fn resources(&self) -> &ResourceLimits {
        &self.state.resources
    }

    pub fn compile(&self, text: &[u8], source: SourceKind) -> Result<Function> {
        let context = match source {
            SourceKind::Script => "ERR Error compiling script (new function)",
            SourceKind::Library => "ERR Error compiling function",
        };
        let function = or_error(self.state.compile(text, source.name())?, context)?;
        function.set_environment(self.environment.clone())?;
        Ok(function)
    }

    /// Runs the source of a library, and returns the named arguments of each `register_function`.
    pub fn load_library(&self, text: &[u8]) -> Result<Table> {
        let chunk = self.compile(text, SourceKind::Library)?;
        or_error(self.load_library.call(chunk)?, "ERR Error registering functions")
    }

    /// Calls a function with the arguments of an EVAL or an FCALL, of which `keys` are keys. `name`
    /// appears in errors. An error that the script raises is returned as a `Value::Error`.
    pub fn call(
        &self,
        function: &RegistryKey,
        (source, name): (SourceKind, &[u8]),
        args: &Args,
        keys: usize,
    ) -> Result<Value> {
        libraries::reset(&self.state.lua);
        let mut invocation = Invocation {
            function: function.id(),
            source,
            args,
            keys,
            reply: Vec::with_capacity(SHORT_REPLY_BYTES),
            failure: None,
        };

        // SAFETY: The state is alive and runs nothing, and its stack has room for two values. Pushing
        // them allocates nothing, so only the protected call can raise an error.
        let status = unsafe {
            let state = self.resources().main;
            let top = ffi::lua_gettop(state);
            ffi::lua_rawgeti_(state, LUA_REGISTRYINDEX, self.entrance.id());
            ffi::lua_pushlightuserdata(state, (&raw mut invocation).cast());
            let status = ffi::lua_pcall(state, 1, 0, 0);
            ffi::lua_settop(state, top);
            status
        };
        if status != 0 {
            return Err(Error::MemoryError("the arguments or the reply don't fit".to_owned()));
        }

        let Invocation { reply, failure, .. } = invocation;
        let error_line = self.resources().error_line.take();
        if let Some(text) = failure {
            let Some(line) = error_line else { return Ok(Value::Error(text)) };
            let name = one_line(name);
            let source = source.name().to_string_lossy();
            return Ok(Value::Error(format!("{text} script: {name}, on {source}:{line}.")));
        }

        if let Some(scalar) = scalar_in(&reply) {
            return Ok(scalar);
        }
        let head = Token::take(&mut &reply[..]);
        match head {
            Some(Token::List(_) | Token::Set(_) | Token::Map(_)) => Ok(Value::Packed(reply.into())),
            _ => Value::Packed(reply.into()).unpacked().map_err(Error::external),
        }
    }
}

/// The input and the output of [`enter`].
struct Invocation<'a> {
    /// The place of the script or function in the registry.
    function: c_int,
    source: SourceKind,
    args: &'a Args,
    keys: usize,
    reply: Vec<u8>,
    /// The text of an error that the script has raised.
    failure: Option<String>,
}

/// Runs the [`Invocation`] that is its argument. One closure serves all calls, so that none leaves
/// garbage besides its keys and arguments.
unsafe extern "C-unwind" fn enter(state: *mut ffi::lua_State) -> c_int {
    /// The command, its script or function, and the number of keys come before the keys.
    const FIRST_KEY: usize = 3;
    // These are indexes of Lua's stack, in the order in which the values are pushed.
    const ERROR_HANDLER: c_int = 2;
    const FUNCTION: c_int = 3;

    // The first upvalue is the table behind the read-only environment.
    let [globals, keys_name, argv_name, note_line] = [1, 2, 3, 4].map(ffi::lua_upvalueindex);

    // SAFETY: `Sandbox::call` passes an invocation that outlives this protected call. Nothing here owns a
    // value with a destructor.
    unsafe {
        let Invocation { function, source, args, keys, reply, failure } =
            &mut *ffi::lua_touserdata(state, 1).cast();
        let pop_into_globals = || {
            for name in [argv_name, keys_name] {
                ffi::lua_pushvalue(state, name);
                ffi::lua_insert(state, -2);
                ffi::lua_rawset(state, globals);
            }
        };

        ffi::lua_pushvalue(state, note_line);
        ffi::lua_rawgeti_(state, LUA_REGISTRYINDEX, *function);
        push_args(state, args, FIRST_KEY..FIRST_KEY + *keys);
        push_args(state, args, FIRST_KEY + *keys..args.len());
        // A script gets the two lists as KEYS and ARGV, and a library's function as parameters.
        if *source == SourceKind::Script {
            pop_into_globals();
        }

        let parameters = ffi::lua_gettop(state) - FUNCTION;
        let results = 1;
        let outermost_level = 1;
        match ffi::lua_pcall(state, parameters, results, ERROR_HANDLER) {
            0 => pop_reply(state, reply, outermost_level),
            _ => *failure = Some(describe_error(state)),
        }

        // The next call must not see these keys and arguments.
        ffi::lua_pushnil(state);
        ffi::lua_pushnil(state);
        pop_into_globals();
    }
    0
}

fn or_error<T>(result: Either<T, LuaString>, context: &str) -> Result<T> {
    result.either(Ok, |message| {
        Err(Error::runtime(format!("{context}: {}", one_line(&message.as_bytes()))))
    })
}

/// Makes the text for the uncaught error on top of the stack.
unsafe fn describe_error(state: *mut ffi::lua_State) -> String {
    // SAFETY: The caller is in a protected call of a limited state. The error stays on the stack
    // while its text is used.
    unsafe {
        let text: &[u8] = match ffi::lua_type(state, -1) {
            ffi::LUA_TTABLE if push_field(state, c"err", LUA_TSTRING) => {
                return one_line(string_at(state, -1));
            }
            ffi::LUA_TUSERDATA => return ResourceLimits::of(state).halt(NO_BUFFERS).to_string(),
            LUA_TSTRING | ffi::LUA_TNUMBER => string_at(state, -1),
            ffi::LUA_TNIL => b"nil",
            _ => b"unknown error",
        };
        format!("ERR {}", one_line(text))
    }
}
