//! Estimates what a write costs in memory and work, before the leader proposes it.
//!
//! For most writes, the cost follows from their arguments. But that of COPY or SUNIONSTORE follows
//! from the [sizes](super::sizes) of their sources, which the writes before them in the log may
//! still change.
//!
//! [`Growth::max_bytes`] is a true upper bound, because the hard memory limit rests on it. It takes
//! no credit for what a write replaces or a pending write removes: that memory may be freed earlier,
//! and be given to another write. All other figures are estimates.

use std::ops::{AddAssign, SubAssign};

use super::demand::{Demand, Keys};
use super::sizes::{KeySizes, Size};
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::state::Fsm;
use crate::request::{Batch, Command, Expected, Key, expected};

/// If the sources of a write add at most this much to its bound, its size counts as known from its
/// arguments.
const NEGLIGIBLE_BYTES: u64 = 32 << 10;

/// By how much an action may increase the size of the data set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Growth {
    /// The increase to be expected. Keys are evicted for it.
    pub likely_bytes: u64,
    /// An upper bound, whatever the writes before the action do.
    pub max_bytes: u64,
}

impl Growth {
    /// A growth that is known.
    pub(crate) const fn exactly(bytes: u64) -> Self {
        Self { likely_bytes: bytes, max_bytes: bytes }
    }
}

impl AddAssign for Growth {
    fn add_assign(&mut self, other: Self) {
        self.likely_bytes += other.likely_bytes;
        self.max_bytes += other.max_bytes;
    }
}

impl SubAssign for Growth {
    fn sub_assign(&mut self, other: Self) {
        self.likely_bytes -= other.likely_bytes;
        self.max_bytes -= other.max_bytes;
    }
}

/// How much of the reserve above the memory limit a write may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reserve {
    /// The write adds data, so it needs room below the limit.
    None,
    /// The write belongs to a script which has begun, and which doesn't drain a queue.
    Half,
    /// The write opens a session. It may use half too, but also above a lowered limit, because
    /// clients need a session in order to delete keys.
    HalfAboveBase,
    /// The write drains a queue, renames a key or sets an expiry time.
    Whole,
}

/// The facts from which the growth of a write was derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// The arguments determine the size, so the likely growth is about right.
    Args,
    /// The write stores a result. Only its bound is known, which may be far too high.
    Sources,
    /// No better estimate is possible: the write has had a dry run on the speculative state, or the
    /// dry run took too long.
    Final,
}

/// The memory and the work that a write needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    pub growth: Growth,
    pub basis: Basis,
    pub reserve: Reserve,
    /// The time that applying takes, as the bytes that could be copied in that time.
    pub work_bytes: u64,
    /// Whether the write is a transaction whose bounds don't show that it stays within the limits.
    pub may_exceed_limit: bool,
}

impl Cost {
    /// The cost of a write that always passes.
    pub const NOTHING: Self = Self {
        growth: Growth::exactly(0),
        basis: Basis::Args,
        reserve: Reserve::Whole,
        work_bytes: 0,
        may_exceed_limit: false,
    };

    /// The cost of adding this many bytes without much work.
    pub fn of_bytes(bytes: u64) -> Self {
        Self { growth: Growth::exactly(bytes), reserve: Reserve::None, ..Self::NOTHING }
    }
}

/// Says when the work of a call is measured, by running it on clones of its keys. The size of the
/// keys gives only a bound, and a call such as `LREM` often needs a tiny part of it.
#[derive(Debug, Clone, Copy)]
pub struct Measuring {
    /// A bound up to this work is taken as it is.
    pub above_bytes: u64,
    /// The call is stopped after this many rows, and the bound counts.
    pub rows: usize,
}

impl Measuring {
    /// No call is measured.
    pub const NEVER: Self = Self { above_bytes: u64::MAX, rows: 0 };
}

/// The cost of the commands of a batch so far.
pub(super) struct Sum {
    pub(super) cost: Cost,
    /// The part of the bound that the arguments don't explain.
    unsure_bytes: u64,
    /// The growth that is expected of that part.
    guessed_bytes: u64,
}

impl Sum {
    pub(super) fn add(&mut self, growth: Growth, reserve: Reserve) {
        self.cost.growth += growth;
        self.cost.reserve = self.cost.reserve.min(reserve);
    }

    pub(super) fn add_unsure(&mut self, Growth { likely_bytes, max_bytes }: Growth) {
        self.cost.growth.max_bytes += max_bytes;
        self.unsure_bytes += max_bytes;
        self.guessed_bytes += likely_bytes;
    }

    fn finish(mut self) -> Cost {
        // A large guess may be far too high, so no key is evicted and no write is refused for it.
        if self.unsure_bytes > NEGLIGIBLE_BYTES {
            self.cost.basis = Basis::Sources;
        } else {
            self.cost.growth.likely_bytes += self.guessed_bytes;
        }
        self.cost
    }
}

/// Estimates the costs of the writes that a leader proposes, one after the other.
#[derive(Debug, Clone, Default)]
pub struct Forecast {
    pub(super) sizes: KeySizes,
    pub(super) rows_in_turn: usize,
}

impl Forecast {
    /// Estimates the cost of a batch that follows the pending writes. Later estimates take it into
    /// account after [`Self::on_proposed`].
    pub fn cost(&mut self, fsm: &Fsm, batch: &Batch, measuring: Measuring) -> Cost {
        self.follow_batch(fsm, batch, measuring, None)
    }

    /// Does the same for a transaction, and finds out whether it may exceed a limit.
    pub fn cost_with_limits(
        &mut self,
        fsm: &Fsm,
        batch: &Batch,
        measuring: Measuring,
        max_answer_bytes: usize,
    ) -> Cost {
        let mut demand = Demand::default();
        let cost = self.follow_batch(fsm, batch, measuring, Some(&mut demand));
        Cost { may_exceed_limit: !demand.fits(&fsm.limits, max_answer_bytes), ..cost }
    }

    /// Estimates the cost of a batch, and adds its commands to `demand`.
    pub(in crate::fsm) fn follow_batch<'a>(
        &mut self,
        fsm: &Fsm,
        batch: &'a Batch,
        measuring: Measuring,
        mut demand: Option<&mut Demand<'a>>,
    ) -> Cost {
        self.sizes.drop_notes(fsm.applied);

        let mut sum = Sum { cost: Cost::NOTHING, unsure_bytes: 0, guessed_bytes: 0 };
        for (place, command) in batch.commands.iter().enumerate() {
            if place % expected::MOST == 0 {
                prefetch_calls(fsm, &batch.commands[place..]);
            }
            if let Some(demand) = &mut demand {
                demand.add_tests(self.keys(fsm), command);
            }
            if let Command::When { tests, .. } | Command::Chain { tests, .. } = command {
                for test in tests.iter().filter(|test| test.condition.hashes()) {
                    sum.cost.work_bytes += self.size(fsm, &test.key).likely_string_bytes();
                }
            }

            for step in command.steps() {
                // A command meets the sizes that the commands before it have left.
                if let Some(demand) = &mut demand {
                    demand.add(self.keys(fsm), step);
                }
                sum.cost.work_bytes += COMMAND_COST_BYTES as u64;
                self.follow(fsm, step, measuring, &mut sum);
                self.sizes.follow(&fsm.store, step);
            }
        }
        sum.finish()
    }

    /// Notes that the batch of the last estimate has this index in the log.
    pub fn on_proposed(&mut self, index: u64) {
        self.sizes.on_proposed(index);
    }

    /// Renews the rows for measuring calls.
    pub fn end_turn(&mut self) {
        self.rows_in_turn = 0;
    }

    /// The size of a key's value after the pending writes.
    pub(super) fn size(&self, fsm: &Fsm, key: &Key) -> Size {
        self.sizes.of(&fsm.store, key)
    }

    fn keys<'a>(&'a self, fsm: &'a Fsm) -> Keys<'a> {
        Keys { store: &fsm.store, sizes: &self.sizes }
    }
}

/// Loads the keys of the next calls into the CPU caches. Unlike a SET, a call needs its key for its bound.
#[inline]
fn prefetch_calls(fsm: &Fsm, commands: &[Command]) {
    if let [Command::Call(_), _, ..] = commands {
        let calls = commands.iter().take_while(|command| matches!(command, Command::Call(_)));
        fsm.store.prefetch(&Expected::new(calls.map_while(Command::expected_key)));
    }
}
