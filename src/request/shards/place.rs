//! The place of a command in a cluster with shards.

use crate::request::{Batch, Command};
use crate::types::Route;
use crate::types::base::key::HIDDEN;
use crate::types::slots::slot_of;

/// The data that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// It has no keys, and can run beside those of any shard.
    Anywhere,
    /// It needs data that only the first shard has, such as the databases 1 to 15.
    First,
    /// It needs keys of one slot in database 0.
    Slot(usize),
    /// It needs more than one of these.
    Several,
}

impl Place {
    /// The place of a key.
    pub fn of_key(db: u8, name: &[u8]) -> Self {
        match db {
            0 => Self::Slot(slot_of(name)),
            HIDDEN => Self::Anywhere,
            _ => Self::First,
        }
    }

    /// The place of a whole batch.
    pub fn of(batch: &Batch) -> Self {
        let mut all = Self::Anywhere;
        Self::each(batch, &mut |place| all = all.and(place));
        all
    }

    /// The place of two things together.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Anywhere, place) | (place, Self::Anywhere) => place,
            _ if self == other => self,
            _ => Self::Several,
        }
    }

    /// Calls `see` for everything that a batch needs.
    pub fn each(batch: &Batch, see: &mut impl FnMut(Self)) {
        for guard in &batch.guards {
            see(Self::of_key(guard.key.db, &guard.key.name));
        }
        for command in &batch.commands {
            Self::each_of(command, see);
        }
    }

    /// Calls `see` for everything that a command needs.
    pub fn each_of(command: &Command, see: &mut impl FnMut(Self)) {
        command.each_key(&mut |key| see(Self::of_key(key.db, &key.name)));

        // Only database 0 is divided among the shards.
        let of_database = |db| if db == 0 { Self::Several } else { Self::First };
        for step in command.steps() {
            match step {
                Command::Many(many) => {
                    let mut at = 0;
                    while let Some((name, _)) = many.next_key(&mut at) {
                        see(Self::of_key(many.db(), name));
                    }
                }
                Command::Call(call) if call.reads_other_keys() || call.lists_keys() => {
                    see(of_database(call.db()));
                }
                Command::Call(call) => {
                    if matches!(call.definition().route, Route::First | Route::EveryShard) {
                        see(Self::First);
                    }
                }
                Command::Clear { db: None } => see(Self::Several),
                _ => {
                    if let Some(db) = step.database() {
                        see(of_database(db));
                    }
                }
            }
        }
    }
}
