//! The libraries that Redis adds to Lua, and replacements for functions that could run for ever.
//!
//! The interpreter's hook sees only Lua instructions, so it can't end a pattern that backtracks,
//! or the encoding of tables that share their parts. The functions here count their own steps,
//! and limit their depth and their buffers.

mod bit;
mod call;
mod json;
mod message_pack;
mod pattern;
mod stack;
mod strings;
mod structs;
#[cfg(test)]
mod tests;
mod wide_integers;

use std::cell::Cell;
use std::rc::Rc;

use mlua::Lua;

/// Installs the functions in a state whose globals are still those of Lua. They call `tick` after
/// about 20 µs of work, and pass its error on. At a limit that Redis lacks, they call `halt`.
pub(super) fn install(
    lua: &Lua,
    tick: Rc<dyn Fn() -> mlua::Result<()>>,
    halt: Box<dyn Fn(&str) -> mlua::Error>,
) -> mlua::Result<()> {
    let context = call::LibraryContext::new(lua, tick.clone(), halt)?;
    let tick = lua.create_function(move |_, ()| tick())?;

    stack::install(lua, &tick)?;
    strings::install(lua, &context)?;
    wide_integers::install(lua, &context)?;

    let settings = Rc::new(Cell::new(json::DEFAULTS));
    let globals = lua.globals();
    globals.raw_set("cjson", json::library(lua, &context, &settings)?)?;
    globals.raw_set("cmsgpack", message_pack::library(lua, &context, &tick)?)?;
    globals.raw_set("bit", context.library(lua, bit::FUNCTIONS)?)?;
    globals.raw_set("struct", context.library(lua, structs::FUNCTIONS)?)?;
    lua.set_app_data(settings);
    Ok(())
}

/// Restores the settings of `cjson`, so that one script can't change the results of the next.
pub(super) fn reset(lua: &Lua) {
    if let Some(settings) = lua.app_data_ref::<Rc<Cell<json::Settings>>>() {
        settings.set(json::DEFAULTS);
    }
}
