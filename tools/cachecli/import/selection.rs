//! The keys that an import takes, and the database that each goes to.

use std::collections::BTreeSet;

use raftcache::request::call::rdb::Key;
use raftcache::request::glob::Pattern;
use raftcache::request::shards::{Slots, slot_of};

use super::position::Route;
use crate::commands::Failure;

/// The data that a shard has, or that several have together.
#[derive(Debug, Clone, Default)]
pub struct Share {
    /// The slots of database 0.
    pub slots: Slots,
    /// Whether it has the other databases, as the first shard does.
    pub is_first: bool,
}

impl Share {
    /// All data of a cluster.
    pub fn whole() -> Self {
        Self { slots: Slots::all(), is_first: true }
    }

    pub fn has(&self, db: u64, name: &[u8]) -> bool {
        if db == 0 { self.slots.has(slot_of(name)) } else { self.is_first }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// A key has to match one of these, if there are any, and none of the excluded ones.
    pub matched: Vec<Vec<u8>>,
    pub excluded: Vec<Vec<u8>>,
    /// The only database of the source that is taken.
    pub source_db: Option<u64>,
    /// Whether the user hasn't named it, and it is taken because the others had no keys.
    pub is_source_db_guessed: bool,
    /// The database here to which that one goes, if it isn't the same.
    pub target_db: Option<u8>,
    /// The share of the only shard whose keys are taken.
    pub share: Option<Share>,
}

impl Selection {
    pub fn selects(&self, key: &Key) -> bool {
        let matches = |pattern: &Vec<u8>| Pattern::new(pattern).matches(key.name);
        self.selects_db(key.db)
            && (self.matched.is_empty() || self.matched.iter().any(matches))
            && !self.excluded.iter().any(matches)
            && self.share.as_ref().is_none_or(|share| share.has(self.db_here(key.db), key.name))
    }

    pub fn selects_db(&self, db: u64) -> bool {
        self.source_db.is_none_or(|only| only == db)
    }

    /// Whether the functions are taken. A user who names keys or a shard wants nothing else
    /// changed.
    pub fn selects_libraries(&self) -> bool {
        self.matched.is_empty() && self.share.is_none()
    }

    /// Whether all data of the source is taken.
    pub fn is_all(&self) -> bool {
        self.selects_libraries() && self.excluded.is_empty() && self.source_db.is_none()
    }

    /// The database here for a selected one of the source.
    pub fn db_here(&self, source_db: u64) -> u64 {
        self.target_db.map_or(source_db, u64::from)
    }

    /// The only database that is taken, if there is one, and its number here.
    pub fn route(&self) -> Option<Route> {
        self.source_db.map(|from| Route { from, to: self.db_here(from) })
    }

    /// The selection that finds the same keys in the cluster.
    pub fn here(&self) -> Self {
        Self { source_db: self.source_db.map(|db| self.db_here(db)), ..self.clone() }
    }

    /// Chooses the source's database for `--db`, given those that have keys, if they are known.
    /// Merging several could lose the keys that have the same name.
    pub fn choose_source_db(&mut self, used: Option<&BTreeSet<u64>>) -> Result<(), Failure> {
        if self.target_db.is_none() || self.source_db.is_some() {
            return Ok(());
        }

        let Some(used) = used.filter(|used| used.len() <= 1) else {
            let reason = "--db takes one database of the source, which may have keys in several: \
                          name it with --source-db. A database in --addr counts as --db";
            return Err(Failure::Usage(reason.to_owned()));
        };
        self.source_db = Some(used.first().copied().unwrap_or(0));
        self.is_source_db_guessed = true;
        Ok(())
    }
}
