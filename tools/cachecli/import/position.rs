//! The position of an import: the text that the cluster stores with each step.
//!
//! ```text
//! MODE RUN STEP                   during a copy
//! MODE RUN STEP part=DB:NAME      while a large key is built under a temporary name
//! MODE RUN STEP ID OFFSET DB      after the first copy of `--follow`: the place in the source's stream
//! ```
//!
//! If only one database is taken, `db=FROM:TO` follows the step. In the import of a file, the upper half
//! of `RUN` is a fingerprint of that file and of the options.

use std::fmt;

use raftcache::request::call::ImportMode;

/// A place in the replication stream of the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The source's replication id.
    pub id: String,
    pub offset: u64,
    /// The database that is selected there.
    pub db: u64,
}

/// The only database that is taken from the source, and its number here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub from: u64,
    pub to: u64,
}

impl Route {
    fn parse(word: &str) -> Option<Self> {
        let (from, to) = word.strip_prefix("db=")?.split_once(':')?;
        Some(Self { from: from.parse().ok()?, to: to.parse().ok()? })
    }
}

/// The key in which a large value is built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Temporary {
    pub db: u64,
    pub name: String,
}

/// What a later run of the tool needs to know about an unfinished import.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Progress {
    /// It copies keys.
    #[default]
    Copying,
    /// It has written a part of a large value.
    Building(Temporary),
    /// It has applied the source's stream up to this place.
    Following(Place),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    pub mode: ImportMode,
    /// The random number of the process that has taken the step, and the number of the step.
    pub run: u64,
    pub step: u64,
    pub route: Option<Route>,
    pub progress: Progress,
}

impl Position {
    /// Reads a stored position. There is none without an import, or if the shards differ in it.
    pub fn parse(text: &str) -> Option<Self> {
        let mode = ImportMode::of(text.as_bytes())?;
        let words = Vec::from_iter(text.strip_prefix(mode.prefix())?.split(' '));
        let [run, step, rest @ ..] = &words[..] else { return None };

        let route = rest.first().and_then(|word| Route::parse(word));
        let rest = if route.is_some() { &rest[1..] } else { rest };
        let progress = match rest {
            [] => Progress::Copying,
            [part] => {
                let (db, name) = part.strip_prefix("part=")?.split_once(':')?;
                Progress::Building(Temporary { db: db.parse().ok()?, name: name.to_owned() })
            }
            [id, offset, db] => Progress::Following(Place {
                id: (*id).to_owned(),
                offset: offset.parse().ok()?,
                db: db.parse().ok()?,
            }),
            _ => return None,
        };

        Some(Self {
            mode,
            run: u64::from_str_radix(run, 16).ok()?,
            step: step.parse().ok()?,
            route,
            progress,
        })
    }

    /// Puts the fingerprint of the import into `run`. The other half stays random.
    pub fn set_fingerprint(&mut self, fingerprint: u32) {
        self.run = (u64::from(fingerprint) << 32) | (self.run & u64::from(u32::MAX));
    }

    /// The fingerprint of the import, or a random number if it has none.
    pub fn fingerprint(&self) -> u32 {
        (self.run >> 32) as u32
    }

    /// The place in the source's stream that a stored position has, if it has one.
    pub fn place_in(text: &str) -> Option<Place> {
        match Self::parse(text)?.progress {
            Progress::Following(place) => Some(place),
            Progress::Copying | Progress::Building(_) => None,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:x} {}", self.mode.prefix(), self.run, self.step)?;
        if let Some(Route { from, to }) = self.route {
            write!(f, " db={from}:{to}")?;
        }
        match &self.progress {
            Progress::Copying => Ok(()),
            Progress::Building(Temporary { db, name }) => write!(f, " part={db}:{name}"),
            Progress::Following(Place { id, offset, db }) => write!(f, " {id} {offset} {db}"),
        }
    }
}
