//! Tells what a script or a function would do, before it runs.

use std::iter::once;

use super::functions::{self, NO_WRITES};
use super::{scripts, shebang};
use crate::types::collection::Rows;
use crate::types::{Args, Call, Script};

/// The numbers of stored scripts, functions and libraries, for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScriptCounts {
    /// Number of sources that EVAL or SCRIPT LOAD has stored.
    pub scripts: usize,
    /// Number of functions in all libraries.
    pub functions: usize,
    /// Number of libraries.
    pub libraries: usize,
}

/// A copy of the stored scripts and libraries of one node. It may be out of date.
#[derive(Debug, Default)]
pub struct ScriptSources {
    scripts: Rows,
    functions: Rows,
}

impl ScriptSources {
    /// Takes the rows of the two hidden collections.
    pub fn new(scripts: Rows, functions: Rows) -> Self {
        Self { scripts, functions }
    }

    pub fn counts(&self) -> ScriptCounts {
        ScriptCounts {
            scripts: self.scripts.section(scripts::SOURCES).len(),
            functions: self.functions.section(functions::FUNCTIONS).len(),
            libraries: self.functions.section(functions::LIBRARIES).len(),
        }
    }

    /// The source of the script that a call runs, or that of its function's library, if it is known.
    pub fn source_of<'a>(&'a self, call: &'a Call) -> Option<&'a [u8]> {
        let args = call.args();
        match call.definition().script()? {
            Script::Eval => Some(&args[1]),
            Script::EvalSha => scripts::source_in(&self.scripts, &args[1]),
            Script::Fcall => functions::library_source_in(&self.functions, &args[1]),
            _ => None,
        }
    }

    /// Returns the same call as EVAL_RO, EVALSHA_RO or FCALL_RO, if its script or function has the flag
    /// `no-writes`. That call can't write, even if its function is replaced before it runs.
    pub fn as_read(&self, call: &Call) -> Option<Call> {
        let flags_of_source = || shebang::of_script(self.source_of(call)?).ok()?.0;
        let (name, flags) = match call.definition().script()? {
            Script::Eval => ("eval_ro", flags_of_source()?),
            Script::EvalSha => ("evalsha_ro", flags_of_source()?),
            Script::Fcall => ("fcall_ro", functions::flags_in(&self.functions, &call.args()[1])?),
            _ => return None,
        };
        if flags & NO_WRITES == 0 {
            return None;
        }

        let args = Args::of(once(name.as_bytes()).chain(call.args().from(1)));
        Call::new(call.db(), call.resp3(), args).ok()
    }
}
