//! Writes the records of a source to the cluster, in steps, and counts them.
//!
//! A key arrives whole or not at all. Most need one command. A large one is built under a temporary
//! name, and renamed when it is complete. The temporary key has a TTL, which only its first command
//! may set. So if it is evicted, the next command begins a key without one, and that is noticed.

use std::collections::BTreeSet;

use indicatif::ProgressBar;
use raftcache::request::DATABASES;
use raftcache::request::call::ImportMode;
use raftcache::request::call::rdb::{Key, MAX_TIME_MS, Product, Record};

use super::clock::Clock;
use super::examine::warn;
use super::link::Reply;
use super::position::{Position, Progress, Temporary};
use super::selection::Selection;
use super::target::Target;
use super::{EXISTS, name_loss};
use crate::commands::Failure;

/// The time for which a temporary key outlives the last step that has added to it.
const TEMPORARY_TTL_MS: &[u8] = b"3600000";

/// The keys of the source. Each is in exactly one of these counts.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyCounts {
    /// The keys that were sent, even if the cluster has refused them.
    pub sent: u64,
    pub expired: u64,
    /// The keys that the options don't select.
    pub filtered: u64,
    /// The keys that can't be imported, or that were taken back.
    pub left_out: u64,
}

#[derive(Default)]
pub struct Counts {
    pub keys: KeyCounts,
    /// The sources of the libraries that the cluster has now.
    pub libraries: BTreeSet<Vec<u8>>,
    /// The commands of the replication stream.
    pub commands: u64,
    /// The things besides keys that are left out, such as libraries.
    pub other_losses: u64,
    /// The failures that the cluster has counted for the parts of large keys.
    pub explained_failures: u64,
    /// The times that another client has changed the functions while the source was followed.
    pub foreign_library_changes: u64,
}

/// A large key that is being built.
struct Large {
    /// Its database in the source, its name, and its expiry time.
    source_db: u64,
    name: Vec<u8>,
    expires_at_ms: Option<u64>,
    temporary: Temporary,
    /// The cluster's count of failures before its first command.
    failures_before: u64,
    has_begun: bool,
}

/// The key to which the next commands belong.
enum Current {
    /// There is none, or its command is dropped.
    None,
    /// It has one command, for this database.
    Small(u64),
    Large(Large),
    /// It is large, and counted already as expired or left out.
    SkippedLarge,
}

pub struct Writer<'a> {
    pub target: Target<'a>,
    pub selection: Selection,
    /// The position of the next step.
    pub next: Position,
    pub replaces: bool,
    /// The clock by which keys expire. There is none while a source is followed, because only the
    /// source decides that then.
    pub clock: Option<Clock>,
    pub counts: Counts,
    /// The database in which the replication stream begins.
    pub stream_db: u64,
    pub progress: ProgressBar,
    current: Current,
    /// While a source is followed, the cluster's functions after the import's last change of them.
    libraries: Option<Reply>,
}

impl<'a> Writer<'a> {
    pub fn new(target: Target<'a>, progress: ProgressBar) -> Self {
        let run = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
        Self {
            target,
            selection: Selection::default(),
            next: Position {
                mode: ImportMode::Copy,
                run,
                step: 0,
                route: None,
                progress: Progress::Copying,
            },
            replaces: false,
            clock: None,
            counts: Counts::default(),
            stream_db: 0,
            progress,
            current: Current::None,
            libraries: None,
        }
    }

    /// A writer for the same cluster that has sent and counted nothing.
    pub fn renewed(&self) -> Self {
        Self::new(self.target.renewed(), self.progress.clone())
    }

    /// What the source has to make of its keys.
    pub fn product(&self) -> Product {
        if self.replaces { Product::Replacements } else { Product::Additions }
    }

    /// Sends the pending commands.
    pub fn step(&mut self) -> Result<(), Failure> {
        self.target.step(self.next.to_string())?;
        self.next.step += 1;
        Ok(())
    }

    /// Sends the pending commands, and waits until all are stored.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.step()?;
        self.target.settle()
    }

    /// Ends the import whose position the target has, and deletes a large key that it has begun.
    pub fn finish(&mut self) -> Result<(), Failure> {
        if let Some(stored) = Position::parse(&self.target.position)
            && let Progress::Building(Temporary { db, name }) = &stored.progress
        {
            self.target.push(*db, &[b"DEL", name.as_bytes()]);
            let next = Position { run: self.next.run, progress: Progress::Copying, ..stored };
            self.target.step(next.to_string())?;
        }

        // The empty position means that no import is in progress.
        self.target.step(String::new())?;
        self.target.settle()
    }

    pub fn take(&mut self, record: Record) -> Result<(), Failure> {
        match record {
            Record::Key(key) => {
                self.current = Current::None;
                if let Some(db) = self.admit(key) {
                    self.current = Current::Small(db);
                    self.counts.keys.sent += 1;
                }
            }
            Record::LargeKey(key, temporary) => self.begin_large(key, temporary)?,
            Record::Command(args, memory_bytes) => self.add(args, memory_bytes)?,
            Record::LargeKeyEnd => self.end_large()?,
            Record::Library(text) => self.load_library(text)?,
            Record::LostKey(key, reason) => self.lose_current(key, reason)?,
            Record::Filtered(_) => self.counts.keys.filtered += 1,
            Record::Expired => self.counts.keys.expired += 1,
            Record::Lost(what) => self.lose(&what),
            Record::Notice(what) => {
                self.progress.suspend(|| warn(format!("{what} aren't imported")))
            }
            Record::StreamDatabase(db) => self.stream_db = db,
            Record::Digest(..) | Record::TimedFields(_) | Record::Partial(_) => {}
        }
        Ok(())
    }

    /// Reports data that is left out, and is no key.
    fn lose(&mut self, what: &str) {
        self.counts.other_losses += 1;
        self.progress.suspend(|| name_loss(what));
    }

    fn lose_key(&mut self, key: &Key, reason: &str) {
        self.counts.keys.left_out += 1;
        self.progress.suspend(|| name_loss(&key.describe(reason)));
    }

    /// Leaves a key out. A large one can turn out unfit after it has begun.
    fn lose_current(&mut self, key: &Key, reason: &str) -> Result<(), Failure> {
        match std::mem::replace(&mut self.current, Current::None) {
            Current::SkippedLarge => return Ok(()),
            Current::Large(large) => _ = self.explain_failures(&large)?,
            Current::None | Current::Small(_) => {}
        }
        self.drop_large();
        self.lose_key(key, reason);
        Ok(())
    }

    /// Returns the database here for a key that is to be written. Any other key is counted.
    fn admit(&mut self, key: &Key) -> Option<u64> {
        // Writing a key that has expired would delete an unexpired key with the same name.
        if self.has_passed(key.deadline_ms) {
            self.counts.keys.expired += 1;
            return None;
        }

        let db = self.selection.db_here(key.db);
        if db >= DATABASES.into() {
            self.lose_key(key, "the databases are 0 to 15");
            return None;
        }
        Some(db)
    }

    /// Whether an expiry time has passed.
    fn has_passed(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.zip(self.clock).is_some_and(|(ms, clock)| ms <= clock.now_ms())
    }

    /// Adds a command that builds the current key, and sends the step once it is full. A large key is
    /// built under a temporary name, whose TTL each full step renews.
    fn add(&mut self, args: &[&[u8]], memory_bytes: usize) -> Result<(), Failure> {
        let has_expired = match args {
            [b"HSETEX", _, b"PXAT", ms, ..] => {
                self.has_passed(str::from_utf8(ms).ok().and_then(|ms| ms.parse().ok()))
            }
            _ => false,
        };

        match &mut self.current {
            Current::Small(db) => self.target.push_with_memory(*db, args, memory_bytes),
            // An expired field is skipped. As the first command it would create no key, so the
            // PEXPIRE after it would do nothing, and the key would later look evicted.
            Current::Large(Large { temporary, has_begun, .. }) if !has_expired => {
                self.target.push_with_memory(temporary.db, args, memory_bytes);

                // With XX, a key that was evicted and begun again gets no TTL, which `rename` notices.
                let name = temporary.name.as_bytes();
                if !*has_begun {
                    *has_begun = true;
                    self.target.push(temporary.db, &[b"PEXPIRE", name, TEMPORARY_TTL_MS]);
                } else if self.target.is_full() {
                    self.target.push(temporary.db, &[b"PEXPIRE", name, TEMPORARY_TTL_MS, b"XX"]);
                }
            }
            Current::Large(_) | Current::SkippedLarge | Current::None => {}
        }

        if self.target.is_full() {
            self.progress.set_message(format!("{} keys", self.counts.keys.sent));
            self.step()?;
        }
        Ok(())
    }

    fn begin_large(&mut self, key: &Key, temporary: &str) -> Result<(), Failure> {
        self.current = Current::SkippedLarge;
        let Some(db) = self.admit(key) else { return Ok(()) };

        // The failures of the pending commands must not count for this key.
        self.step()?;
        if !self.replaces && self.target.ask(db, &[b"EXISTS", key.name])?.text() != "0" {
            self.lose_key(key, EXISTS);
            return Ok(());
        }

        let failures_before = self.target.state()?.failures;
        let temporary = Temporary { db, name: temporary.to_owned() };
        self.target.push(db, &[b"DEL", temporary.name.as_bytes()]);
        self.next.progress = Progress::Building(temporary.clone());
        self.current = Current::Large(Large {
            source_db: key.db,
            name: key.name.to_vec(),
            expires_at_ms: key.deadline_ms,
            temporary,
            failures_before,
            has_begun: false,
        });
        Ok(())
    }

    /// Deletes the temporary key, if there is one.
    pub fn drop_large(&mut self) {
        self.current = Current::None;
        let progress = std::mem::take(&mut self.next.progress);
        if let Progress::Building(Temporary { db, name }) = progress {
            self.target.push(db, &[b"DEL", name.as_bytes()]);
        }
    }

    fn end_large(&mut self) -> Result<(), Failure> {
        let current = std::mem::replace(&mut self.current, Current::None);
        if let Current::Large(large) = current {
            self.complete_large(&large)?;
        }
        self.drop_large();
        Ok(())
    }

    /// Renames a large key after its last part, and counts it as sent, expired or left out.
    fn complete_large(&mut self, large: &Large) -> Result<(), Failure> {
        let failures = self.explain_failures(large)?;

        // It hasn't begun if all its fields have expired.
        if !large.has_begun || self.has_passed(large.expires_at_ms) {
            self.counts.keys.expired += 1;
            return Ok(());
        }

        match self.rename(large, failures)? {
            Some(reason) => {
                let key = Key { db: large.source_db, name: &large.name, deadline_ms: None };
                self.lose_key(&key, reason);
            }
            None => self.counts.keys.sent += 1,
        }
        Ok(())
    }

    /// Returns the number of failures since a large key has begun. They stand for no further keys.
    fn explain_failures(&mut self, large: &Large) -> Result<u64, Failure> {
        self.step()?;
        let failures = self.target.state()?.failures.saturating_sub(large.failures_before);
        self.counts.explained_failures += failures;
        Ok(failures)
    }

    /// Gives a large key its name and its expiry time, if it is whole. Returns the reason if it
    /// isn't.
    fn rename(&mut self, large: &Large, failures: u64) -> Result<Option<&'static str>, Failure> {
        let db = large.temporary.db;
        let temporary = large.temporary.name.as_bytes();
        let ttl_ms = self.target.ask(db, &[b"PTTL", temporary])?.number();
        if ttl_ms.is_none_or(|ttl_ms| ttl_ms <= 0) {
            return Ok(Some("a part of it was evicted or deleted on the way"));
        }
        if failures > 0 {
            return Ok(Some("a part of it has failed, or another client has written meanwhile"));
        }

        match large.expires_at_ms.map(|ms| ms.clamp(1, MAX_TIME_MS).to_string()) {
            Some(ms) => self.target.push(db, &[b"PEXPIREAT", temporary, ms.as_bytes()]),
            None => self.target.push(db, &[b"PERSIST", temporary]),
        }
        let rename: &[u8] = if self.replaces { b"RENAME" } else { b"RENAMENX" };
        self.target.push(db, &[rename, temporary, &large.name]);
        self.step()?;

        // RENAMENX leaves the temporary key if the name was taken meanwhile.
        let has_stayed = self.target.ask(db, &[b"EXISTS", temporary])?.text() != "0";
        Ok(has_stayed.then_some(EXISTS))
    }

    /// Counts a change of the functions by another client. The cluster counts only those of keys.
    pub fn check_libraries(&mut self) -> Result<(), Failure> {
        if !self.next.mode.follows() {
            return Ok(());
        }

        let present = self.target.ask(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        if self.libraries.as_ref().is_some_and(|expected| *expected != present) {
            self.counts.foreign_library_changes += 1;
        }
        self.libraries = Some(present);
        Ok(())
    }

    /// Runs a command that changes the functions.
    pub fn change_libraries(&mut self, args: &[&[u8]]) -> Result<Reply, Failure> {
        self.check_libraries()?;
        let reply = self.target.change_functions(args)?;
        self.libraries = None;
        self.check_libraries()?;
        Ok(reply)
    }

    fn load_library(&mut self, text: &[u8]) -> Result<(), Failure> {
        let mut args = vec![&b"FUNCTION"[..], b"LOAD", b"REPLACE", text];
        args.retain(|arg| self.replaces || arg != b"REPLACE");
        match self.change_libraries(&args)? {
            // An earlier attempt may have loaded it, or another master of a Redis Cluster.
            Reply::Error(error) if !self.target.has_library(text)? => {
                self.lose(&format!("a library: {error}"));
            }
            _ => _ = self.counts.libraries.insert(text.to_vec()),
        }
        Ok(())
    }
}
