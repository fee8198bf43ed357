//! The facts that the spec of every command has, and the macro that declares specs.
//!
//! Code that treats some commands differently asks for one of these facts. Only the file that
//! declares a command may compare its name, which `tests/repository/tidy.rs` checks.

use std::ops::Deref;

use super::args::Args;
use super::declaration::{Declaration, KeySpec};
use crate::util::format::Format;

/// Declares the commands of a file. The specs are of the type `Definition` for calls, and `Spec` for
/// the commands that are planned in `commands`.
///
/// ```text
/// /// summary
/// "SYNTAX"
/// "name" arity [flags] [categories] [keys], fact: value, … => function, field: value, …;
/// ```
///
/// The pairs before the arrow set further [`CommandFacts`], and those after the function set further fields
/// of the spec's type. `commands/syntax.rs` has the notation of the syntax.
macro_rules! commands {
    (
        static COMMANDS: [$spec:ident];
        $(group $group:literal $(
            #[doc = $summary:literal]
            $syntax:literal
            $name:literal $arity:literal [$($flag:ident)*] [$($category:ident)*]
            $([$($access:ident $(.$method:ident $arguments:tt)+),+])?
            $(, $fact:ident: $fact_value:expr)*
            => $function:expr $(, $field:ident: $value:expr)*;
        )+)+
    ) => {
        pub static COMMANDS: &[$spec] = &[$($({
            use $crate::types::base::{declaration, facts};
            let declaration = declaration::Declaration {
                name: $name,
                arity: $arity,
                categories: &[$(declaration::Category::$category),*],
                keys: const { &[$($(declaration::Access::$access$(.$method$arguments)+),+)?] },
                summary: $summary.trim_ascii_start(),
            };
            let facts = facts::CommandFacts {
                $($fact: $fact_value,)*
                flags: facts::Flags::empty()$(.union(facts::Flags::$flag))*,
                ..facts::CommandFacts::new(declaration, $syntax, $group)
            };
            $spec { $($field: $value,)* ..$spec::new(facts, $function) }
        },)+)+];
    };
}
pub(crate) use commands;

bitflags::bitflags! {
    /// The ways in which a command differs from a plain one on keys. COMMAND shows those that Redis
    /// has a name for.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Flags: u32 {
        /// It adds about as much memory as its arguments have, and is refused when memory is full.
        const GROWS = 1;
        /// It stores a result that may be as large as the keys that it reads.
        const STORES = 1 << 1;
        /// The client's node answers it, so the group may never see it.
        const LOCAL = 1 << 2;
        /// A script may not call it.
        const NO_SCRIPT = 1 << 3;
        /// It is refused in a transaction.
        const NO_MULTI = 1 << 4;
        /// In a transaction, it runs after the commands on keys, when the reply to EXEC is written.
        const AT_EXEC = 1 << 5;
        /// In a transaction, it runs at once instead of being queued.
        const IMMEDIATE = 1 << 6;
        /// Every client may run it, without a login and whatever its permissions are.
        const NO_LOGIN = 1 << 7;
        /// It changes its connection, so HTTP and the binary protocol don't offer it.
        const NEEDS_RESP = 1 << 8;
        /// Only nodes call it, so it needs no permission. Its name begins with `_`.
        const INTERNAL = 1 << 9;
        /// It sends a message, which counts as a write although no key changes.
        const PUBLISHES = 1 << 10;
        /// It changes the subscriptions of its connection.
        const SUBSCRIBES = 1 << 11;
        /// A subscriber may send it in RESP2, because its reply can't be taken for a message.
        const FOR_SUBSCRIBERS = 1 << 12;
        /// It runs a script or a function, which may call any command.
        const RUNS_SCRIPT = 1 << 13;
        /// Its script may not write.
        const READ_ONLY = 1 << 14;
        /// The sentinel port offers it, as it does all commands of the category Connection.
        const FOR_SENTINELS = 1 << 15;
        /// It only looks at its keys, so that doesn't count as a use for eviction or the idle time.
        const NO_TOUCH = 1 << 16;
        /// It counts as a use even after CLIENT NO-TOUCH.
        const ALWAYS_TOUCHES = 1 << 17;
        /// The keys that it reads count neither in `keyspace_hits` nor in `keyspace_misses`.
        const NO_HITS = 1 << 18;
        /// The keys that it writes count there too. Only a call can have this flag.
        const WRITES_HIT = 1 << 19;
        /// Its options may name further keys by patterns, so COMMAND calls its keys movable.
        const KEY_PATTERNS = 1 << 20;
        /// With `--sentinel-access open`, it needs no login at the sentinel port.
        const FOR_GUESTS = 1 << 21;
    }
}

/// How a command is routed in a cluster with shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// It goes to the shard of its keys, which have to be in one slot. If it works on a whole
    /// database it goes to all shards, and without any key to the first.
    ByKeys,
    /// If its keys are in several slots, each shard gets its part.
    Split,
    /// It counts the keys of all shards, whereas the counts of INFO are those of one.
    Count,
    /// It lists the keys of all shards, each as of one moment.
    List,
    /// It reads the functions or the subscriptions, which the first shard has.
    First,
    /// It concerns the stored scripts, which all shards have. It goes to the first, unless that is down.
    AnyShard,
    /// It asks for stored scripts, and a script counts only if all shards have it.
    FindScripts,
    /// It stays in the shard of the client's node.
    OwnShard,
    /// It changes the functions of the first shard, which are then copied to all others.
    EveryShard,
    /// It removes the stored scripts of all shards.
    FlushScripts,
    /// It compares the positions that an import has in all shards.
    ImportState,
}

/// Everything that is known about a command apart from its code.
#[derive(Debug, Clone, Copy)]
pub struct CommandFacts {
    pub declaration: Declaration,
    /// The name and the arguments in one line, such as `SREM key member [member ...]`.
    pub syntax: &'static str,
    /// The command's group in the documentation of Redis.
    pub group: &'static str,
    pub flags: Flags,
    /// The first cluster format that has the command, if that is above [`Format::FLOOR`], and
    /// otherwise [`Format::OLDEST`]. A cluster in an earlier format refuses the command.
    pub since: Format,
    pub route: Route,
    /// The positions of its shard channels, by which clients of Redis Cluster choose a shard.
    pub shard_channels: Option<KeySpec>,
    /// The number of arguments that SLOWLOG and MONITOR may show, if the others can be passwords.
    pub shown_args: Option<fn(&Args) -> usize>,
}

impl CommandFacts {
    /// Returns the facts of a command without flags.
    pub const fn new(declaration: Declaration, syntax: &'static str, group: &'static str) -> Self {
        Self {
            declaration,
            syntax,
            group,
            flags: Flags::empty(),
            since: Format::OLDEST,
            route: Route::ByKeys,
            shard_channels: None,
            shown_args: None,
        }
    }

    /// Whether the command has any of these flags.
    #[inline]
    pub const fn has(&self, flags: Flags) -> bool {
        self.flags.intersects(flags)
    }

    /// Whether the keys that the command reads count as used. `no_touch` is the setting of its client.
    #[inline]
    pub const fn reads_are_uses(&self, no_touch: bool) -> bool {
        if no_touch { self.has(Flags::ALWAYS_TOUCHES) } else { !self.has(Flags::NO_TOUCH) }
    }
}

impl Deref for CommandFacts {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        &self.declaration
    }
}
