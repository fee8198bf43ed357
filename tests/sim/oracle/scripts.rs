//! Runs the scripts of clients in the oracle's own Lua, on a [`DryRun`].
//!
//! The entry of a script has only its writes and its reply, as the leader has computed them. Replaying
//! that entry would repeat the leader's mistakes, so the oracle runs the script itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use mlua::{Function, IntoLua, Lua, Variadic};
use raftcache::request::{Answer, Call, Command, Value};

use super::dry_run::DryRun;
use super::operation::texts_of;
use crate::resp::{commands_of, shown};

/// Whether a command is a script whose reply follows from the keys alone.
pub fn can_run(command: &Command) -> bool {
    let Command::Call(call) = command else { return false };
    matches!(call.declaration().name, "eval" | "eval_ro") && !texts_of(call)[1].contains("PUBLISH")
}

/// A Lua state, with the scripts that it has compiled.
#[derive(Default)]
pub struct Interpreter {
    lua: Lua,
    compiled: BTreeMap<String, Function>,
}

impl Interpreter {
    /// Executes commands, of which any may be a script. `told` has the answers that a node has given,
    /// from which the oracle takes only the random choices.
    pub fn execute(
        &mut self,
        commands: &[Command],
        told: &[Value],
        dry_run: &mut DryRun,
    ) -> Vec<Answer> {
        let answer = |(place, command): (usize, &Command)| match (command, told.get(place)) {
            (Command::Call(call), _) if call.is_script() => {
                let result = self.run(call, dry_run);
                Answer::Value(result.unwrap_or_else(|error| Value::Error(error.to_string())))
            }
            (_, Some(Value::Bytes(member))) => dry_run.execute_with_choice(command, member),
            _ => dry_run.execute(command),
        };
        commands.iter().enumerate().map(answer).collect()
    }

    fn run(&mut self, call: &Call, dry_run: &mut DryRun) -> mlua::Result<Value> {
        let Self { lua, compiled } = self;
        let texts = texts_of(call);
        let [_, source, key_count, rest @ ..] = &texts[..] else { unreachable!("EVAL has these") };
        if !compiled.contains_key(source) {
            compiled.insert(source.clone(), lua.load(source).into_function()?);
        }

        let (keys, arguments) = rest.split_at(key_count.parse().unwrap());
        lua.globals().set("KEYS", keys.to_vec())?;
        lua.globals().set("ARGV", arguments.to_vec())?;

        lua.scope(|scope| {
            let execute = scope.create_function_mut(|lua, arguments: Variadic<String>| {
                let command = commands_of(call.db(), &arguments).remove(0);
                to_lua(lua, shown(&dry_run.execute(&command)))
            })?;
            lua.globals().set("redis", lua.create_table_from([("call", execute)])?)?;
            from_lua(compiled[source].call(())?)
        })
    }
}

/// Converts the reply of a command for a script, as Redis does.
fn to_lua(lua: &Lua, value: Value) -> mlua::Result<mlua::Value> {
    match value {
        Value::Null => false.into_lua(lua),
        Value::Integer(number) => number.into_lua(lua),
        Value::Bytes(bytes) => lua.create_string(&bytes[..])?.into_lua(lua),
        Value::Status(text) => lua.create_table_from([("ok", text)])?.into_lua(lua),
        Value::List(elements) => {
            let elements = elements.into_iter().map(|element| to_lua(lua, element));
            elements.collect::<mlua::Result<Vec<_>>>()?.into_lua(lua)
        }
        Value::Error(text) => Err(mlua::Error::runtime(text)),
        other => panic!("add {other:?} to `to_lua`"),
    }
}

/// Converts the result of a script for its client, as Redis does.
fn from_lua(value: mlua::Value) -> mlua::Result<Value> {
    Ok(match value {
        mlua::Value::Nil | mlua::Value::Boolean(false) => Value::Null,
        mlua::Value::Integer(number) => Value::Integer(number),
        mlua::Value::Number(number) => Value::Integer(number as i64),
        mlua::Value::String(text) => Value::Bytes(Bytes::copy_from_slice(&text.as_bytes())),
        mlua::Value::Table(table) => match table.get("ok")? {
            Some(status) => Value::Status(status),
            None => {
                let elements = table.sequence_values().map(|element| from_lua(element?));
                Value::List(elements.collect::<mlua::Result<_>>()?)
            }
        },
        other => panic!("add {other:?} to `from_lua`"),
    })
}
