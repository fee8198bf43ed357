//! IMPORT, by which `cachecli import` keeps its position in the data that it writes.
//!
//! The position is a text in the hidden database, and is empty while no import is in progress. Each
//! transaction of an import begins with `IMPORT STEP old new`. It runs only if the position is
//! `old`, so it can be sent again after a failover. `fsm/execution/import.rs` holds that rule.

use bytes::Bytes;

use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::declaration::Declaration;
use crate::types::base::definition::Code::{Change, Query};
use crate::types::base::definition::Definition;
use crate::types::base::facts::{Route, commands};
use crate::types::base::reply::ok;
use crate::types::base::value::Value;

commands! {
    static COMMANDS: [Definition];

    group "server"
    /// Returns the position of an unfinished import, and the number of its failed commands.
    "IMPORT STATE"
    "import|state" 2 [NO_SCRIPT] [Admin], route: Route::ImportState => Query(state), hidden: &[KEY];
    /// Moves an import from one position to the next, or cancels the transaction.
    "IMPORT STEP old-position new-position"
    "import|step" 4 [NO_SCRIPT] [Admin] => Change(step), hidden: &[KEY];
}

/// The name of the hidden key.
pub const KEY: &str = "import";

/// The end of the position that stands for different ones in several shards.
pub const MIXED: &str = "mixed";

/// The maximum length of a position.
pub const POSITION_BYTES: usize = 256;

/// The value of the hidden key.
#[derive(Clone, Copy, Default)]
pub struct ImportMarker<'a> {
    pub position: &'a [u8],
    /// The number of commands in the import's transactions that have failed or stored nothing.
    /// Writes of other clients can count too; `fsm/execution/import.rs` says when.
    pub failures: u64,
}

impl<'a> ImportMarker<'a> {
    pub fn decode(value: &'a [u8]) -> Self {
        let (position, failures) = value.split_last_chunk().unwrap_or((&[], &[0; 8]));
        Self { position, failures: u64::from_le_bytes(*failures) }
    }

    pub fn encode(self) -> Vec<u8> {
        [self.position, &self.failures.to_le_bytes()].concat()
    }

    fn of(data: &'a Data) -> Outcome<Self> {
        Ok(match data.object(KEY.as_bytes())?.map(|object| &object.content) {
            Some(Content::String(value)) => Self::decode(value),
            _ => Self::default(),
        })
    }
}

/// Whether a command is IMPORT STEP.
pub fn is_step(command: &Declaration) -> bool {
    command.name == "import|step"
}

/// Whether this is the position of an import that follows its source.
pub fn follows(position: &[u8]) -> bool {
    Mode::of(position).is_some_and(Mode::follows)
}

/// The kind of an import, which the first words of its position name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// It makes one copy of another server's data, none of which may be evicted meanwhile.
    Copy,
    /// It adds the keys of a backup to a cluster that is in use, so eviction continues.
    Merge,
    /// It follows its source, so no key expires or is evicted.
    Follow,
    /// It also keeps out the writes of clients. This needs format 4.
    FollowReadOnly,
}

impl Mode {
    /// The mode of a position; `None` if no import is in progress.
    pub fn of(position: &[u8]) -> Option<Self> {
        let is_named = |mode: &Self| position.starts_with(mode.prefix().as_bytes());
        let named = [Self::FollowReadOnly, Self::Follow, Self::Merge].into_iter().find(is_named);
        named.or((!position.is_empty()).then_some(Self::Copy))
    }

    /// The beginning of its positions.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Copy => "copy ",
            Self::Merge => "merge ",
            Self::Follow => "follow ",
            Self::FollowReadOnly => "follow read-only ",
        }
    }

    /// Whether the import continues as a replica of its source.
    pub fn follows(self) -> bool {
        matches!(self, Self::Follow | Self::FollowReadOnly)
    }
}

fn state(_: &Args, data: &Data) -> Outcome {
    let ImportMarker { position, failures } = ImportMarker::of(data)?;
    let position = Value::Bytes(Bytes::copy_from_slice(position));
    Ok(Value::List(vec![position, Value::Integer(failures as i64)]))
}

fn step(args: &Args, data: &mut Data) -> Outcome {
    let new = ImportMarker { position: &args[3], ..ImportMarker::of(data)? };
    if new.position.is_empty() {
        *data.object_mut(KEY.as_bytes()) = None;
    } else {
        data.update(KEY.as_bytes(), Content::String(new.encode().into()));
    }
    Ok(ok())
}
