//! The *copy-on-write budget*: the memory for the old items that a snapshot keeps until they are on
//! the disk.
//!
//! It is half of the free memory, and at least 256 MiB or a share of the [headroom](super::headroom).
//! Each piece that is written frees some of it. So a node that stays at its copy-on-write budget
//! changes items as fast as its disk takes them.
//!
//! | the snapshot has | a leader | any other member |
//! |---|---|---|
//! | more than the copy-on-write budget | admits a few writes at a time | applies nothing |
//! | a quarter more | admits no write | |
//! | twice as much | abandons the snapshot, if it has more to apply | |
//!
//! A leader applies all that it has admitted, because its reads wait for that. Any other member keeps
//! storing entries while they fit into its memory, and the leader's journal keeps the rest. It is
//! *paced* until it has caught up: it forwards its reads, and doesn't skip to the leader's snapshot.

use crate::fsm::Fsm;
use crate::raft::Index;

/// Beyond its copy-on-write budget, a leader has at most this many writes that aren't applied. Only
/// applying shows how much they change.
const FEW_WRITES: usize = 32;

/// How much of its copy-on-write budget a snapshot uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetUsage {
    Within,
    Beyond,
    QuarterBeyond,
    Double,
}

/// See the [module](self).
#[derive(Debug)]
pub struct CopyOnWriteBudget {
    least_bytes: u64,
    bytes: u64,
    /// The commit index when this node last left entries unapplied because of a snapshot.
    pub paced_until: Index,
}

impl CopyOnWriteBudget {
    pub fn new(least_bytes: u64) -> Self {
        Self { least_bytes, bytes: least_bytes, paced_until: Index(0) }
    }

    /// Adapts to the memory that is free besides what the snapshot has already.
    pub fn follow_free_memory(&mut self, fsm: &Fsm, free_bytes: u64) {
        let available_bytes = free_bytes.saturating_add(fsm.snapshot_growth_bytes());
        self.bytes = self.least_bytes.max(available_bytes / 2);
    }

    #[inline]
    pub fn usage(&self, fsm: &Fsm) -> BudgetUsage {
        match fsm.snapshot_growth_bytes().saturating_sub(self.bytes) {
            0 => BudgetUsage::Within,
            excess if excess <= self.bytes / 4 => BudgetUsage::Beyond,
            excess if excess <= self.bytes => BudgetUsage::QuarterBeyond,
            _ => BudgetUsage::Double,
        }
    }

    /// Whether a leader with this many unapplied writes lets the next one wait.
    #[inline]
    pub fn holds_write(&self, fsm: &Fsm, pending_writes: usize) -> bool {
        match self.usage(fsm) {
            BudgetUsage::Within => false,
            BudgetUsage::Beyond => pending_writes >= FEW_WRITES,
            BudgetUsage::QuarterBeyond | BudgetUsage::Double => true,
        }
    }
}
