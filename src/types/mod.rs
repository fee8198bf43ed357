//! The value types: what a call does to its keys.
//!
//! A *call* is a command that is replicated as its list of arguments. The log holds them as the
//! client sent them, and every node runs the same function on them. The file of each type begins
//! with the specs that declare its commands, and continues with their functions.
//! `src/docs/internals/contributing.md` shows how to add one.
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
pub(crate) use stream::FIELD_NAMES_BYTES;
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
