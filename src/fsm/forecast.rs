//! Estimates how much memory a write needs, before the leader proposes it.
//!
//! For most writes, that follows from their words. But COPY may copy what a pending write has yet
//! to make, and SETBIT may find its bitmap extended already. So the leader notes by how much the
//! pending writes change the size of each key.

use std::collections::VecDeque;

use hashbrown::HashMap;

use super::command::growth_of;
use super::estimate::WorkEstimate;
use super::form::Form;
use super::{Action, Fsm, Growth};
use crate::encoding::digest;
use crate::request::call::{Budget, Memory};
use crate::request::{Call, Command, Key};

/// No estimate is higher, so that sums of estimates can't overflow.
const MAX_BYTES: i64 = 1 << 40;

/// Below this size, a write of strings isn't noted, and a result isn't tried out.
const SMALL_BYTES: i64 = 4096;

/// The rows that a turn may spend on trying out calls.
const TRIAL_ROWS: usize = 20_000;

/// The changes that pending writes make to the sizes of keys. A key is known by its hash.
#[derive(Debug, Clone, Default)]
pub struct Forecast {
    /// The changes in order: the index of the entry, if it is proposed; the key; the bytes.
    changes: VecDeque<(Option<u64>, u64, i64)>,
    /// The sums of the changes, unless they are 0.
    by_key: HashMap<u64, i64, foldhash::fast::FixedState>,
    total_bytes: i64,
    rows_in_turn: usize,
}

impl Forecast {
    /// Estimates how many bytes an action adds to the data set. A copied string may still grow by
    /// `in_flight_bytes`. Later estimates count with the action after [`Self::on_proposed`].
    pub fn growth(&mut self, fsm: &Fsm, action: &Action, in_flight_bytes: u64) -> Growth {
        while let Some((_, key, bytes)) = (self.changes.pop_back_if(|it| it.0.is_none()))
            .or_else(|| self.changes.pop_front_if(|it| it.0 <= Some(fsm.applied)))
        {
            self.add(key, -bytes);
        }
        let bytes = action.growth_bytes();
        let mut growth = Growth { likely_bytes: bytes, max_bytes: bytes };
        let (Action::Run { batch, .. } | Action::Scripted { batch, .. }) = action else {
            return growth;
        };
        let is_small = |it| bytes < SMALL_BYTES as u64 || growth_of(it) < SMALL_BYTES as u64;
        if batch.commands.iter().all(|it| matches!(it, Command::Set { .. }) && is_small(it)) {
            return growth;
        }
        let (mut made, mut copied) = (0, None);
        for command in batch.commands.iter().flat_map(Command::steps) {
            match command {
                Command::Call(call) => made += self.follow(fsm, call, growth_of(command) as i64),
                Command::Copy { from, to, .. } => {
                    *copied.get_or_insert(0) += self.raise(fsm, to, self.largest(fsm, from));
                }
                Command::Rename { from, to, .. } => {
                    let moved = self.expected(fsm, from);
                    self.note(from, -moved);
                    self.raise(fsm, to, moved);
                }
                _ if bytes < SMALL_BYTES as u64 => {}
                _ => command.each_key(&mut |key| self.note(key, growth_of(command) as i64)),
            }
        }
        if let Some(copied) = copied {
            let estimate = |bytes| WorkEstimate::of(batch, &fsm.store, bytes).copied_bytes;
            growth.likely_bytes += estimate(0);
            made += copied.max(estimate(in_flight_bytes) as i64);
        }
        growth.max_bytes += made.min(MAX_BYTES) as u64;
        growth
    }

    /// Notes that the action of the last estimate has this index in the log.
    pub fn on_proposed(&mut self, index: u64) {
        let new = self.changes.iter_mut().rev().take_while(|it| it.0.is_none());
        new.for_each(|it| it.0 = Some(index));
    }

    /// Renews the rows for trying out calls.
    pub fn end_turn(&mut self) {
        self.rows_in_turn = 0;
    }

    /// Notes what a call writes. Returns the most that it adds besides its words.
    fn follow(&mut self, fsm: &Fsm, call: &Call, word_bytes: i64) -> i64 {
        let Some((target, _)) = call.named_keys().iter().find(|it| it.1.writes()) else { return 0 };
        let bytes = match call.definition().memory {
            Memory::STORES => self.result_bytes(fsm, call),
            _ => (call.definition().size)(call.words()) as i64,
        };
        let added = if bytes > 0 { self.raise(fsm, target, bytes) } else { 0 };
        self.note(target, word_bytes);
        added
    }

    /// The size of a stored result. The sources give a bound, but the result may be far smaller.
    /// So if memory is scarce, the call is tried out on the applied state.
    fn result_bytes(&mut self, fsm: &Fsm, call: &Call) -> i64 {
        let sources = call.keys().iter().filter(|it| !it.1.writes()).map(|it| &it.0);
        let mut sizes = sources.clone().map(|key| self.largest(fsm, key));
        let bound = match call.declaration().name {
            "sinterstore" | "zinterstore" => sizes.min().unwrap_or(0),
            "sdiffstore" | "zdiffstore" => sizes.next().unwrap_or(0),
            "bitop" => sizes.max().unwrap_or(0),
            _ => sizes.sum(),
        };
        let limit_bytes = fsm.memory_settings.map_or(u64::MAX, |it| it.limit().bytes);
        let is_ample = fsm.fits(2 * (bound + self.total_bytes.max(0)) as u64, 0, limit_bytes);
        if bound < SMALL_BYTES || is_ample || fsm.is_applying() {
            return bound;
        }
        let mut budget = Budget { rows: TRIAL_ROWS - self.rows_in_turn, ..Budget::ENTRY };
        let tried = fsm.view(0).try_out(call, &mut budget);
        self.rows_in_turn = TRIAL_ROWS - budget.rows;
        let pending: i64 = sources.map(|key| self.pending(key).max(0)).sum();
        tried.map_or(bound, |bytes| bytes as i64 + pending.min(bound))
    }

    /// Notes that a key has at least this size afterwards. Returns by how much it grows.
    fn raise(&mut self, fsm: &Fsm, key: &Key, bytes: i64) -> i64 {
        let added = (bytes.min(MAX_BYTES) - self.expected(fsm, key)).max(0);
        self.note(key, added);
        added
    }

    /// The size of a key's value after the pending writes.
    fn expected(&self, fsm: &Fsm, key: &Key) -> i64 {
        (stored_bytes(fsm, key) + self.pending(key)).max(0)
    }

    /// The same, even if a pending RENAME of the key fails.
    fn largest(&self, fsm: &Fsm, key: &Key) -> i64 {
        stored_bytes(fsm, key) + self.pending(key).max(0)
    }

    fn pending(&self, key: &Key) -> i64 {
        self.by_key.get(&hash_of(key)).copied().unwrap_or(0)
    }

    fn note(&mut self, key: &Key, bytes: i64) {
        if bytes != 0 {
            let key = hash_of(key);
            self.changes.push_back((None, key, bytes));
            self.add(key, bytes);
        }
    }

    fn add(&mut self, key: u64, bytes: i64) {
        self.total_bytes += bytes;
        if *self.by_key.entry(key).and_modify(|sum| *sum += bytes).or_insert(bytes) == 0 {
            self.by_key.remove(&key);
        }
    }
}

fn hash_of(key: &Key) -> u64 {
    digest(&key.name) ^ u64::from(key.db)
}

fn stored_bytes(fsm: &Fsm, key: &Key) -> i64 {
    fsm.find(key).map_or(0, |item| match item.form() {
        Form::PLAIN => item.string_len() as i64,
        _ => item.memory_bytes() as i64,
    })
}
