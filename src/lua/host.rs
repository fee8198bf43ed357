//! What a script needs from the node on which it runs.

use std::time::Duration;

use crate::request::Value;
use crate::types::Args;

/// The range of the limit on Lua's memory. The limit of a node depends on its machine.
pub const LEAST_MEMORY_BYTES: usize = 64 << 20;
pub const MOST_MEMORY_BYTES: usize = 256 << 20;

/// The error with which a script ends without any effect. The script can't catch it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stop(pub String);

/// The rules for a command of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mode {
    /// Whether the reply has the shape of RESP3. Maps, sets and doubles occur in either shape.
    pub resp3: bool,
    pub may_write: bool,
    pub oom: Oom,
}

/// What happens to a command that needs memory when there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Oom {
    /// It is refused, unless the script has written already.
    Refuse,
    /// It runs, because the script has the flag `allow-oom`.
    Allow,
}

/// The node. Each method may suspend the script's stack. Replies may be packed.
pub trait Host {
    /// Runs a command with the permissions of the script's caller.
    fn call(&self, args: Args, mode: Mode) -> Result<Value, Stop>;

    /// Runs an internal call, which needs no permission.
    fn own(&self, args: Args) -> Result<Value, Stop>;

    /// Returns 1 if the caller may run a command and 0 if not, or an error if there is no such
    /// command.
    fn may_run(&self, args: Args) -> Result<Value, Stop>;

    /// The version of the stored script sources when the script began, if it is known.
    fn sources_version(&self) -> Option<u64> {
        None
    }

    /// Whether memory was full when the script began.
    fn is_full(&self) -> bool;

    /// Whether EVAL may store or renew the source of its script.
    fn stores_sources(&self) -> bool {
        true
    }

    /// The memory that Lua may take.
    fn memory_limit_bytes(&self) -> usize {
        LEAST_MEMORY_BYTES
    }

    /// A steady clock, for `os.clock` and for the first seed of `math.random`.
    fn clock(&self) -> Duration;

    /// Reads the clock, and lets the node take a turn if one is due.
    fn tick(&self) -> Result<(), Stop>;

    /// Whether the allocator may tick too. The moments at which Lua frees memory depend on addresses,
    /// so a simulated clock that counted them would make two runs of one seed differ.
    fn ticks_for_memory(&self) -> bool {
        true
    }
}
