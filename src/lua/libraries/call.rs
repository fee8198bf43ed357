//! A call of a library function: its arguments, its errors, and the limits of its work.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use super::stack::{FAILED, MAX_VALUES, STEPS_PER_TICK, raising};

/// The deepest recursion of a codec or a pattern.
pub const MAX_DEPTH: i64 = 1000;
/// The limit for all buffers together, because calls of `gsub` can be nested.
const MAX_BUFFERED_BYTES: usize = 64 << 20;
/// The steps that it takes to pass a value between Lua and Rust.
pub const VALUE_STEPS: usize = 8;

/// The reason why a function has no result.
pub enum LibraryError {
    /// A message about the argument with this number, or with 0 about the whole call.
    Message(usize, String),
    /// The value that a callback has raised.
    Raised(Value),
    /// The call exceeds this limit, which Redis lacks. The script stops without effect.
    Limit(&'static str),
    /// The script was stopped, or is out of memory.
    Fatal(Error),
}

impl From<Error> for LibraryError {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

pub type Result<T = MultiValue> = std::result::Result<T, LibraryError>;
pub type Functions = &'static [(&'static str, fn(&mut FunctionCall) -> Result)];

pub fn fail<T>(message: impl Into<String>) -> Result<T> {
    bad_argument(0, message)
}

pub fn bad_argument<T>(number: usize, message: impl Into<String>) -> Result<T> {
    Err(LibraryError::Message(number, message.into()))
}

/// Returns the name that Lua's `type` gives.
pub fn type_name(value: &Value) -> &'static str {
    match value.type_name() {
        "integer" => "number",
        "lightuserdata" | "error" => "userdata",
        name => name,
    }
}

/// Returns a Lua number, which `mlua` passes as an integer if it is whole.
pub fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_integer().map(|whole| whole as f64))
}

/// Adds a result, unless there are too many.
pub fn add_result(results: &mut MultiValue, value: Value) -> Result<()> {
    results.push_back(value);
    if results.len() > MAX_VALUES {
        Err(LibraryError::Limit("has too many results"))
    } else {
        Ok(())
    }
}

/// The state that all library functions of an interpreter share.
pub struct LibraryContext {
    tick: Rc<dyn Fn() -> mlua::Result<()>>,
    halt: Box<dyn Fn(&str) -> Error>,
    steps: Cell<usize>,
    buffered_bytes: Cell<usize>,
    /// Lua's own `pcall`. Unlike a call by `mlua`, it keeps the value of an error.
    pcall: Function,
    /// Lua's own `string.format`.
    pub format: Function,
}

impl LibraryContext {
    pub fn new(
        lua: &Lua,
        tick: Rc<dyn Fn() -> mlua::Result<()>>,
        halt: Box<dyn Fn(&str) -> Error>,
    ) -> mlua::Result<Rc<Self>> {
        let pcall = lua.globals().get("pcall")?;
        let format = lua.globals().get::<Table>("string")?.get("format")?;
        Ok(Rc::new(Self { tick, halt, steps: 0.into(), buffered_bytes: 0.into(), pcall, format }))
    }

    /// Creates a function that returns its failure in the form that [`raising`] expects.
    pub fn returning(
        self: &Rc<Self>,
        lua: &Lua,
        body: impl Fn(&mut FunctionCall) -> Result + 'static,
    ) -> mlua::Result<Function> {
        let context = self.clone();
        lua.create_function(move |lua, arguments: MultiValue| {
            let result = match arguments.len() {
                0..=MAX_VALUES => body(&mut FunctionCall { lua, context: &context, arguments }),
                _ => Err(LibraryError::Limit("has too many arguments")),
            };
            match result {
                Ok(results) => Ok(results),
                Err(LibraryError::Limit(what)) => Err((context.halt)(&format!(
                    "ERR a library function {what}, and the script had no effect"
                ))),
                Err(LibraryError::Message(number, text)) => {
                    (FAILED, text, number).into_lua_multi(lua)
                }
                Err(LibraryError::Raised(value)) => (FAILED, value, Value::Nil).into_lua_multi(lua),
                Err(LibraryError::Fatal(error)) => Err(error),
            }
        })
    }

    /// Creates a function for scripts.
    pub fn function(
        self: &Rc<Self>,
        lua: &Lua,
        body: impl Fn(&mut FunctionCall) -> Result + 'static,
    ) -> mlua::Result<Function> {
        raising(lua, &self.returning(lua, body)?, None)
    }

    pub fn library(self: &Rc<Self>, lua: &Lua, functions: Functions) -> mlua::Result<Table> {
        let library = lua.create_table()?;
        for &(name, body) in functions {
            library.raw_set(name, self.function(lua, body)?)?;
        }
        Ok(library)
    }
}

/// A running function. Its methods number the arguments from 1, as Lua's messages do.
pub struct FunctionCall<'a> {
    pub lua: &'a Lua,
    pub context: &'a Rc<LibraryContext>,
    pub arguments: MultiValue,
}

impl FunctionCall<'_> {
    /// Counts work, in steps of about 20 ns.
    pub fn spend(&self, steps: usize) -> Result<()> {
        let steps = self.context.steps.get() + steps;
        self.context.steps.set(steps % STEPS_PER_TICK);
        if steps >= STEPS_PER_TICK {
            (self.context.tick)()?;
        }
        Ok(())
    }

    pub fn get(&self, number: usize) -> &Value {
        self.arguments.get(number - 1).unwrap_or(&Value::Nil)
    }

    pub fn expected<T>(&self, number: usize, kind: &str) -> Result<T> {
        let found = self.arguments.get(number - 1).map_or("no value", type_name);
        bad_argument(number, format!("{kind} expected, got {found}"))
    }

    pub fn string(&self, number: usize) -> Result<LuaString> {
        let string = self.lua.coerce_string(self.get(number).clone())?;
        string.map_or_else(|| self.expected(number, "string"), Ok)
    }

    /// Converts a number or a numeric string.
    pub fn to_number(&self, value: &Value) -> Result<Option<f64>> {
        let Value::String(text) = value else { return Ok(as_number(value)) };
        self.spend(text.as_bytes().len())?;
        Ok(self.lua.coerce_number(value.clone())?)
    }

    pub fn number(&self, number: usize) -> Result<f64> {
        self.to_number(self.get(number))?.map_or_else(|| self.expected(number, "number"), Ok)
    }

    pub fn integer_or(&self, number: usize, default: i64) -> Result<i64> {
        Ok(if self.get(number).is_nil() { default } else { self.number(number)? as i64 })
    }

    pub fn new_string(&self, bytes: &[u8]) -> Result<Value> {
        self.spend(VALUE_STEPS + bytes.len() / 32)?;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    pub fn results(&self, values: impl IntoLuaMulti) -> Result {
        Ok(values.into_lua_multi(self.lua)?)
    }

    /// Calls a function of the script, which may take any time, and returns its first result.
    pub fn call_back(&self, function: &Function, arguments: MultiValue) -> Result<Value> {
        self.spend(STEPS_PER_TICK)?;
        let (succeeded, value): (bool, Value) = self.context.pcall.call((function, arguments))?;
        if succeeded { Ok(value) } else { Err(LibraryError::Raised(value)) }
    }

    /// Visits the keys and values of a table, without its metamethods.
    pub fn each(
        &self,
        table: &Table,
        mut visit: impl FnMut(Value, Value) -> Result<()>,
    ) -> Result<()> {
        // Even an empty table can have millions of slots to pass.
        self.spend(STEPS_PER_TICK)?;
        // Each `for_each` would count as a nested C call, of which Lua allows only 200.
        for pair in table.pairs() {
            let (key, value) = pair?;
            self.spend(VALUE_STEPS)?;
            visit(key, value)?;
        }
        Ok(())
    }

    /// Returns the number of a table's keys, and the highest if all are positive integers.
    pub fn shape(&self, table: &Table) -> Result<(i64, Option<i64>)> {
        let mut count = 0;
        let mut highest = Some(0);
        self.each(table, |key, _| {
            count += 1;
            let index = key.as_i64().filter(|&index| index > 0);
            highest = highest.zip(index).map(|(highest, index)| index.max(highest));
            Ok(())
        })?;
        Ok((count, highest))
    }

    pub fn buffer(&self) -> Buffer<'_> {
        Buffer { call: self, bytes: Vec::with_capacity(128) }
    }
}

/// A string that is being built outside Lua's memory.
pub struct Buffer<'a> {
    pub call: &'a FunctionCall<'a>,
    bytes: Vec<u8>,
}

impl Buffer<'_> {
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    pub fn put(&mut self, bytes: &[u8]) -> Result<()> {
        let total = &self.call.context.buffered_bytes;
        if total.get() + bytes.len() > MAX_BUFFERED_BYTES {
            return Err(Error::MemoryError("not enough memory".into()).into());
        }
        total.set(total.get() + bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.call.spend(1 + bytes.len() / 32)
    }

    /// Appends a string or a number. Returns false for any other value.
    pub fn put_text(&mut self, value: &Value) -> Result<bool> {
        self.call.spend(VALUE_STEPS)?;
        let Some(text) = self.call.lua.coerce_string(value.clone())? else { return Ok(false) };
        self.put(&text.as_bytes())?;
        Ok(true)
    }

    pub fn finish(self) -> Result<Value> {
        self.call.new_string(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.call.context.buffered_bytes.update(|total| total - self.bytes.len());
    }
}
