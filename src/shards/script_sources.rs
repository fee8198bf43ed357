//! Tells from the script sources whether a request may send a message.
//!
//! This has to be known before the request runs, or all scripts of a pipeline would have to take
//! turns among the shards. So a script counts if its source or one of its arguments names the
//! command.

use memchr::memmem;

use crate::collection::Rows;
use crate::fsm::Fsm;
use crate::request::call::pubsub::publishes;
use crate::request::{Batch, Call, Command};
use crate::types::Script;
use crate::types::hidden::{functions, scripts};

/// The stored scripts and libraries of this node's shard.
#[derive(Debug, Default)]
pub struct ScriptSources {
    scripts: Rows,
    functions: Rows,
}

impl ScriptSources {
    pub fn of(fsm: &Fsm) -> Self {
        Self {
            scripts: fsm.hidden_rows(scripts::HIDDEN[0]),
            functions: fsm.hidden_rows(functions::HIDDEN[0]),
        }
    }

    /// Whether a batch may send a message.
    pub fn may_publish(&self, batch: &Batch) -> bool {
        let script_may =
            |command: &Command| matches!(command, Command::Call(call) if self.script_may(call));
        publishes(batch) || batch.commands.iter().any(script_may)
    }

    fn script_may(&self, call: &Call) -> bool {
        let args = call.args();
        let text = match call.definition().script() {
            Some(Script::Eval) => Some(&args[1]),
            Some(Script::EvalSha) => scripts::source_in(&self.scripts, &args[1]),
            Some(Script::Fcall) => functions::library_source_in(&self.functions, &args[1]),
            _ => return false,
        };
        // This node's shard may have missed a script that the others have.
        text.is_none_or(names_publish) || (2..args.len()).any(|place| names_publish(&args[place]))
    }
}

/// Whether a text has PUBLISH or SPUBLISH, in lower case, in upper case, or with a capital.
fn names_publish(text: &[u8]) -> bool {
    memmem::find(text, b"ublish").is_some() || memmem::find(text, b"UBLISH").is_some()
}
