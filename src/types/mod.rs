//! The value types: what a call does to its keys.
//!
//! A *call* is a command that is replicated as its list of arguments. The log holds them as the
//! client sent them, and every node runs the same function on them. The file of each type begins
//! with the specs that declare its commands, and continues with their functions.
//!
//! | part | contents |
//! |---|---|
//! | `hash`, `list`, `set`, `sorted_set`, `stream` | the collections |
//! | `bitmap`, `hyperloglog`, `geo` | types that are stored as a string or as a sorted set |
//! | `sort`, `blocking` | SORT, and the pops that wait |
//! | `rdb` | DUMP, RESTORE, and the files of Redis |
//! | `hidden` | what the hidden database holds: scripts, functions, subscriptions and more |
//! | `base` | what all of them are made of: keys, values, arguments, and the form of a spec |
//! | `collection` | sorted rows, the one structure behind all value types; it imports no other part |
//! | `slots` | the slot of a key, and the map that gives slots to shards; it imports no other part |
//! | `call`, `encodings` | one call and its encoding; the reply to OBJECT ENCODING |
//!
//! The commands on strings and on whole keys are older than calls. They are planned in
//! `commands/strings.rs` and `commands/keys.rs`, and executed by `fsm`.
//!
//! # Adding a command
//!
//! A new command on keys is a *call*: one spec and one function, in the file of its type in
//! `types/`. The spec goes into `commands!` at the top of that file. Paths are below `src`, and
//! this one would go into `types/set.rs`:
//!
//! ```text
//! /// Removes a member from a set, and returns the number of members that are left.
//! "SDROP key member"
//! "sdrop" 3 [] [Write Set Fast] [DELETE_IF.at(1)], since: Format::V8 => Change(sdrop);
//! ```
//!
//! ```text
//! fn sdrop(args: &Args, data: &mut Data) -> Outcome {
//!     let (key, member) = (&args[1], Name::member(&args[2]));
//!     if data.get(key, Set)?.get(member).is_some() {
//!         data.edit(key, Set).remove(member);
//!     }
//!     Ok(count(data.get(key, Set)?.len()))
//! }
//! ```
//!
//! | part of the spec | meaning | see |
//! |---|---|---|
//! | summary, syntax | the help that is shown in a console | `commands/syntax.rs` |
//! | name, arity | the number of arguments includes the name; a negative one is a minimum | |
//! | flags | such as `GROWS`, for a write that needs memory | `types/base/facts.rs` |
//! | categories, keys | the ACL categories; where the keys are, and what it does to them. Take both, and the arity, from COMMAND INFO of Redis | `types/base/declaration.rs` |
//! | `since` | the first format that has it, which must not be frozen. Formats 1 to 7 are frozen, so first add format 8. Import `crate::util::format::Format` | `util/format.rs` |
//! | function | `Query` if it only reads, else `Change`; further fields may follow it | `types/base/definition.rs` |
//!
//! The function parses with `types/base/args.rs`, reaches its keys through `types/base/data.rs`,
//! and makes long replies with `types/base/reply.rs`. A diagram at the top of its file shows the
//! rows of the type.
//!
//! Strings have no file in `types/`. Their commands are in `commands/strings.rs`, and become
//! variants of `Command`, which old logs and the Rust API keep. Add no variant there. Make a new
//! command on strings a call, like those of `types/bitmap.rs`, and list the `COMMANDS` of a new
//! file in `types/mod.rs`.
//!
//! All protocols, MULTI, scripts, COMMAND, permissions, shards and `cachecli` need no further code.
//! If `commands/unknown.rs` or `src/docs/reference/commands.md` lists the command as missing,
//! remove it there. If it differs from Redis, say so on that page. Then run `make docs`. Tests also
//! ask for a template in `tests/compatibility/differential/types`, and for a line in
//! `tests/compatibility/commands.txt`, which `RECORD=1 cargo test --test compatibility commands::`
//! writes. Add its name to the reading or the writing commands of each client in `tools/clients`.
//!
//! - **Check first, then edit.** There is no undo, so a pop makes its reply before it removes
//!   anything. Edit only if a change is certain, because an edit fails a WATCH.
//! - **Spend before you work,** and before the first edit. `Data::spend` counts rows. If they are
//!   many, the function returns there, and runs again on a worker thread.
//! - **State the cost.** The leader bounds a write's memory and work by its spec. If the command
//!   adds or visits more than its arguments, name `size`, `uses_reserve` or `visits` there,
//!   `returns` if it replies with more, and `removes` if it trims. If the size of its keys doesn't
//!   bound its steps and its reply, say so in `reach`. A test compares these bounds with what its
//!   templates really use.
//! - **Declare a limit's error** in `types/base/limit_errors.rs`, if Redis lacks that limit. It
//!   then cancels the whole transaction or script.
//! - **Name the event.** Each edited key gets a keyspace notification with the name of the command.
//!   If Redis sends another one, or not always, set `event` in the spec or call `Data::notify`.
//! - **Say what it counts as.** By default, it uses all its keys, and those that it only reads are
//!   hits or misses. `NO_TOUCH`, `NO_HITS` and `WRITES_HIT` change that. A test asks for an example
//!   in `tests/compatibility/differential/lookups.txt`, and compares its counts with those of
//!   Redis.
//! - **Never panic.** That would crash all nodes at every start.
//! - **Never compare its name in another file.** Code that treats it differently asks for a fact in
//!   its spec.
//! - **Keep what is released.** Old logs are applied again, and sessions keep replies. So the
//!   effects, replies, spending and options of a released command change only with a new format.
//!
//! A command about a connection or the node has the same kind of spec, in `commands/connection/` or
//! `commands/node/`. Its function returns a `Plan`; see `commands/plan.rs`.

pub mod base;
mod bitmap;
mod blocking;
mod call;
pub mod collection;
mod encodings;
mod geo;
mod hash;
pub mod hidden;
mod hyperloglog;
mod list;
pub mod rdb;
mod set;
pub mod slots;
mod sort;
mod sorted_set;
mod stream;
#[cfg(test)]
pub mod tests;

use std::sync::LazyLock;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

pub use base::args::{Args, Span, Spans};
pub use base::data::Content;
#[cfg(feature = "server")]
pub use base::data::{Budget, CallContext, Object, Slot};
pub use base::definition::{Definition, Reach, Script};
pub(crate) use base::facts::commands;
pub use base::facts::{CommandFacts, Flags, Route};
#[cfg(feature = "server")]
pub(crate) use blocking::Pinned;
pub use blocking::Unblock;
pub use call::Call;
#[cfg(feature = "server")]
pub use encodings::encoding_of;
#[cfg(feature = "server")]
pub(crate) use stream::{
    FIELD_NAMES_BYTES, count_expired_ids, first_id_expiry_ms, forget_expired_ids,
};
#[cfg(feature = "server")]
pub(crate) use {
    hash::put_shifted as put_shifted_field, stream::put_shifted as put_shifted_stream_row,
};

/// Returns the commands that clients can call.
pub fn definitions() -> impl Iterator<Item = &'static Definition> {
    all().filter(|command| !command.has(Flags::INTERNAL))
}

/// Returns all calls, the internal ones included.
pub fn all() -> impl Iterator<Item = &'static Definition> {
    [
        bitmap::COMMANDS,
        blocking::COMMANDS,
        geo::COMMANDS,
        hash::COMMANDS,
        hyperloglog::COMMANDS,
        list::COMMANDS,
        rdb::COMMANDS,
        set::COMMANDS,
        sort::COMMANDS,
        sorted_set::COMMANDS,
        stream::COMMANDS,
        hidden::backups::COMMANDS,
        hidden::functions::COMMANDS,
        hidden::import::COMMANDS,
        hidden::notifications::COMMANDS,
        hidden::outbox::COMMANDS,
        hidden::scripts::COMMANDS,
        hidden::subscriptions::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// Finds the command or the subcommand that these arguments name.
fn find(args: &Args) -> Option<&'static Definition> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Definition, FixedState>> = LazyLock::new(|| {
        all().map(|command| (command.declaration.name.as_bytes(), command)).collect()
    });

    let name = args.keyword(0);
    let command = BY_NAME.get(&name[..]).filter(|_| !name.contains(&b'|'));
    command.or_else(|| BY_NAME.get(&[&name[..], &args.keyword(1)].join(&b'|')[..])).copied()
}
