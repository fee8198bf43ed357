//! Runs scripts without a node, for the fuzzer in `tools/fuzz`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::Engine;
use super::host::{Host, Mode, Stop};
use crate::request::{Call, Value};
use crate::types::Args;

/// Returns a function that runs each EVAL in the same sandbox, for at most `max_ticks`. Its error is
/// the reason why the script was stopped.
pub fn isolated_interpreter(max_ticks: usize) -> impl FnMut(&Call) -> Result<Value, String> {
    let mut engine = Engine::default();
    move |call| {
        let host: Rc<dyn Host> = Rc::new(Echo { ticks_left: Cell::new(max_ticks) });
        engine.run(call, &host).map_err(|stop| stop.0)
    }
}

/// A host that stores nothing, and answers each command with its arguments.
struct Echo {
    ticks_left: Cell<usize>,
}

impl Host for Echo {
    fn call(&self, args: Args, _: Mode) -> Result<Value, Stop> {
        Ok(Value::List((0..args.len()).map(|i| Value::Bytes(args.bytes(i))).collect()))
    }

    fn own(&self, _: Args) -> Result<Value, Stop> {
        Ok(Value::Null)
    }

    fn may_run(&self, _: Args) -> Result<Value, Stop> {
        Ok(Value::Integer(1))
    }

    fn is_full(&self) -> bool {
        false
    }

    fn clock(&self) -> Duration {
        Duration::ZERO
    }

    fn tick(&self) -> Result<(), Stop> {
        let Some(ticks_left) = self.ticks_left.get().checked_sub(1) else {
            return Err(Stop("ERR the script has used up its ticks".to_owned()));
        };
        self.ticks_left.set(ticks_left);
        Ok(())
    }
}
