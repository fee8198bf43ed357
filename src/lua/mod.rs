//! The interpreter for scripts and functions.

mod host;
pub mod stack;

use std::rc::Rc;

pub use host::{Host, Mode, Oom, Stop};

use crate::request::{Call, Value};

/// A Lua state with the texts that it has compiled.
#[derive(Default)]
pub struct Engine {}

impl Engine {
    /// Runs a call that needs Lua.
    pub fn run(&mut self, _call: &Call, _host: &Rc<dyn Host>) -> Result<Value, Stop> {
        Ok(Value::Null)
    }
}
