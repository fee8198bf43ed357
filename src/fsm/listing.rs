//! Lists the keys that a database has at one moment, while entries go on being applied.
//!
//! A listing scans the database in steps. Meanwhile it looks up each matching key that an entry
//! changes. When the scan ends, those lookups correct what it has found. That is the listing's moment.

use std::vec;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::data::hash_table::extra_weight;
use super::data::item::Item;
use super::state::Fsm;
use crate::request::event::Event;
use crate::request::glob::Pattern;
use crate::request::shards::{Slots, elsewhere};
use crate::request::{Answer, Batch, Command, ErrorKind, Key, Reply, Value, max_answer_bytes};
use crate::types::base::limit_errors::TOO_MANY_KEYS_TO_LIST;
use crate::util::encoding::Wire;
use crate::util::format::Format;

/// About the number of keys that one step scans.
pub const STEP_KEYS: usize = 4096;

/// Correcting this many names takes about as long as scanning one key.
const CORRECTIONS_PER_KEY: usize = 4;

/// The name of a key, and the log time at which the key expires.
type Listed = (Bytes, u64);

/// See the [module](self).
#[derive(Debug)]
pub struct Listing {
    /// The scan. With shards, the query for the slots follows it.
    batch: Batch,
    db: u8,
    pattern: Bytes,
    /// The least log time as of which keys count as expired.
    at_ms: u64,
    findings: Findings,
    /// Present once the scan has ended.
    correction: Option<Correction>,
}

/// What a listing has learned since its scan began.
#[derive(Debug, Default)]
struct Findings {
    cursor: u64,
    scanned: Vec<Listed>,
    /// The keys that have changed since the last step.
    outdated: Vec<Bytes>,
    /// The expiry time of each key that has changed; 0 if it is absent.
    changed: HashMap<Bytes, u64, FixedState>,
    /// The slots that have come from other shards. The scan may have missed their keys.
    arrived: Slots,
    /// The size of the names in `scanned`, and of those in `outdated` and `changed`.
    scanned_bytes: usize,
    changed_bytes: usize,
}

/// The progress of correcting the scanned keys.
#[derive(Debug)]
struct Correction {
    now_ms: u64,
    rest: vec::IntoIter<Listed>,
    names: Vec<Bytes>,
    /// The answer to the query for the slots, if the batch has one.
    slots: Option<Answer>,
}

/// The size that a name has in an answer.
pub fn size_of_name(name: &[u8]) -> usize {
    size_of::<Bytes>() + name.len()
}

/// The error for a KEYS that finds more names than a reply can have.
pub fn too_many_keys() -> Reply {
    let reason = TOO_MANY_KEYS_TO_LIST.trim_start_matches("ERR ");
    Reply::Error(ErrorKind::Invalid, reason.to_owned())
}

impl Listing {
    /// Begins a listing, if the batch begins with the first step of a scan.
    pub fn new(batch: &Batch, at_ms: u64) -> Option<Self> {
        let Command::Scan { db, cursor: 0, pattern: Some(pattern), .. } = batch.commands.first()?
        else {
            return None;
        };
        Some(Self {
            batch: batch.clone(),
            db: *db,
            pattern: pattern.clone(),
            at_ms,
            findings: Findings::default(),
            correction: None,
        })
    }

    /// Takes the events of all entries that were finished since the last call.
    pub fn on_events(&mut self, events: &[Event]) {
        if self.correction.is_some() {
            return;
        }

        let mut pattern = Pattern::new(&self.pattern);
        let findings = &mut self.findings;
        for event in events {
            match event {
                Event::Changed(key) | Event::Removed(key)
                    if key.db == self.db && pattern.matches(&key.name) =>
                {
                    findings.changed_bytes += size_of_name(&key.name);
                    findings.outdated.push(key.name.clone());
                }
                Event::SlotsArrived(slots) => findings.arrived = findings.arrived.with(slots),
                Event::Flushed(db) if db.is_none_or(|db| db == self.db) => {
                    *findings = Findings::default();
                }
                Event::Gap => *findings = Findings::default(),
                _ => {}
            }
        }
    }

    /// Takes the next step, and adds its work to `keys`. Returns the reply after the last step. No entry
    /// may be applied in part.
    pub fn step(&mut self, fsm: &Fsm, keys: &mut usize) -> Option<Reply> {
        if self.correction.is_none() {
            if fsm.refuses(&self.batch) {
                return Some(elsewhere());
            }
            self.look_up_changes(fsm);
            self.scan(fsm, keys);

            if self.is_too_large() {
                return Some(too_many_keys());
            }
            if self.findings.cursor != 0 {
                return None;
            }
            self.correction = Some(self.end_scan(fsm));
        }
        self.correct(keys)
    }

    /// Whether it has more names than a reply can have.
    fn is_too_large(&self) -> bool {
        let Findings { scanned_bytes, changed_bytes, .. } = self.findings;
        scanned_bytes.max(changed_bytes) > max_answer_bytes(Format::NEWEST)
    }

    fn look_up_changes(&mut self, fsm: &Fsm) {
        let Findings { outdated, changed, changed_bytes, .. } = &mut self.findings;
        for name in outdated.drain(..) {
            let key = Key { db: self.db, name };
            let end_ms = fsm.store.find(&key).map_or(0, |item| item.end_ms());
            let name_bytes = size_of_name(&key.name);
            if changed.insert(key.name, end_ms).is_some() {
                *changed_bytes -= name_bytes;
            }
        }
    }

    fn scan(&mut self, fsm: &Fsm, keys: &mut usize) {
        let mut pattern = Pattern::new(&self.pattern);
        let findings = &mut self.findings;
        let now_ms = fsm.view(self.at_ms).now_ms;
        let see = |item: Item| {
            *keys += 1 + extra_weight(item.name()) as usize;
            if item.is_live(now_ms) && pattern.matches(item.name()) {
                findings.scanned_bytes += size_of_name(item.name());
                findings.scanned.push((Bytes::copy_from_slice(item.name()), item.end_ms()));
            }
            false
        };
        let (cursor, _) = fsm.store.scan(self.db, findings.cursor, STEP_KEYS as u32, see);
        findings.cursor = cursor;
    }

    /// Notes what else the reply needs of the listing's moment.
    fn end_scan(&mut self, fsm: &Fsm) -> Correction {
        let scanned = std::mem::take(&mut self.findings.scanned);
        let own = fsm.shard_state().filter(|_| self.batch.commands.len() > 1);
        let slots = own.map(|own| {
            let listed = own.served().without(&self.findings.arrived);
            Answer::Value(Value::Bytes((listed, own.slots.clone()).encoded().into()))
        });

        Correction {
            now_ms: fsm.view(self.at_ms).now_ms,
            names: Vec::with_capacity(scanned.len()),
            rest: scanned.into_iter(),
            slots,
        }
    }

    fn correct(&mut self, keys: &mut usize) -> Option<Reply> {
        let Correction { now_ms, rest, names, slots } = self.correction.as_mut()?;
        let changed = &mut self.findings.changed;
        let count = rest.len().min(CORRECTIONS_PER_KEY * STEP_KEYS);
        *keys += 1 + count / CORRECTIONS_PER_KEY;
        for (name, end_ms) in rest.take(count) {
            if end_ms > *now_ms && !changed.contains_key(&name) {
                names.push(name);
            }
        }
        if rest.len() > 0 {
            return None;
        }

        let present = changed.drain().filter(|(_, end_ms)| *end_ms > *now_ms);
        names.extend(present.map(|(name, _)| name));
        let mut answers = vec![Answer::Names { cursor: 0, names: std::mem::take(names) }];
        answers.extend(slots.take());
        Some(Reply::Answers(answers))
    }
}
