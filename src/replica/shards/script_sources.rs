//! Tells from the script sources whether a request may send a message.
//!
//! This has to be known before the request runs, or all scripts of a pipeline would have to take
//! turns among the shards. So a script counts if its source or one of its arguments names the
//! command.

use memchr::memmem;

use crate::request::call::pubsub::publishes;
use crate::request::{Batch, Call, Command};
use crate::types::Flags;
use crate::types::hidden::sources::ScriptSources;

/// Whether a batch may send a message, given the stored scripts and libraries of this node's shard.
pub fn may_publish(sources: &ScriptSources, batch: &Batch) -> bool {
    let may_send =
        |command: &Command| matches!(command, Command::Call(call) if script_may(sources, call));
    publishes(batch) || batch.commands.iter().any(may_send)
}

fn script_may(sources: &ScriptSources, call: &Call) -> bool {
    if !call.definition().has(Flags::RUNS_SCRIPT) {
        return false;
    }
    // This node's shard may have missed a script that the others have.
    sources.source_of(call).is_none_or(names_publish) || call.args().from(2).any(names_publish)
}

/// Whether a text has PUBLISH or SPUBLISH, in lower case, in upper case, or with a capital.
fn names_publish(text: &[u8]) -> bool {
    memmem::find(text, b"ublish").is_some() || memmem::find(text, b"UBLISH").is_some()
}
