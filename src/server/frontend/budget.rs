//! The budget for buffers: the one [account](crate::replica::group::requests::account) that holds all
//! input, requests and replies of a node's clients.
//!
//! | it counts | from | until |
//! |---|---|---|
//! | input | the moment at which its size is announced | it is decoded |
//! | a request | it is decoded | it has its reply |
//! | a claim for a reply | its request begins | the reply is made |
//! | a reply or a message | it is made | it is written to the socket |
//!
//! Each front end counts its own connections, and the router the claims for which there is room at
//! once. Each checks the account's rule by itself, without a lock. Only a connection that finds no room
//! enters the waitlist here; see `net/connection/memory.rs` and `net/rounds/memory_waits.rs`.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Instant;

use parking_lot::Mutex;

use super::buffers::{BufferUsage, PublishedUsage, SharedParts};
use crate::replica::group::ClientBuffers;
use crate::replica::group::requests::account::{ALWAYS_BYTES, Waitlist};

/// See the [module](self).
pub struct Budget {
    pub total_bytes: usize,
    /// The memory of the connections of each front end.
    by_front_end: Vec<PublishedUsage>,
    pub shared_parts: Arc<SharedParts>,
    /// The size of the replies that are on their way to I/O threads.
    mailed_bytes: AtomicUsize,
    /// The router's claims for replies, after its last turn.
    claimed_bytes: AtomicUsize,
    /// The memory of the exempt connection that doesn't count.
    pub exempt_bytes: AtomicUsize,
    /// The number of clients that have stalled.
    pub stalled_clients: AtomicUsize,
    pub waitlist: Mutex<Waitlist<Instant>>,
    /// While the buffers exceed the budget: the time from which clients are closed that still read.
    pub overflow_ends_at: Mutex<Option<Instant>>,
    /// The last measurement that the router has got.
    reported: Mutex<ClientBuffers>,
}

impl Budget {
    pub fn new(total_bytes: usize, front_ends: usize) -> Self {
        Self {
            total_bytes,
            by_front_end: (0..front_ends).map(|_| PublishedUsage::default()).collect(),
            shared_parts: Arc::default(),
            mailed_bytes: 0.into(),
            claimed_bytes: 0.into(),
            exempt_bytes: 0.into(),
            stalled_clients: 0.into(),
            waitlist: Mutex::default(),
            overflow_ends_at: Mutex::default(),
            reported: Mutex::default(),
        }
    }

    /// Takes the memory of the connections of the front end at this position.
    #[inline]
    pub fn publish(&self, position: usize, usage: BufferUsage) {
        self.by_front_end[position].store(usage);
    }

    /// Counts replies that are on their way to an I/O thread, which may be far behind.
    pub fn note_mailed(&self, bytes: usize) {
        if bytes > 0 {
            self.mailed_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Notes that a round has taken such replies, and counts them for their connections.
    pub fn note_delivered(&self, bytes: usize) {
        self.mailed_bytes.fetch_sub(bytes, Release);
    }

    /// Takes the sum of the router's claims. Returns whether it has fallen.
    pub fn set_claimed(&self, bytes: usize) -> bool {
        let before_bytes = self.claimed_bytes.load(Relaxed);
        self.claimed_bytes.store(bytes, Release);
        bytes < before_bytes
    }

    /// The memory of all connections.
    #[inline]
    pub fn usage(&self) -> BufferUsage {
        let mut usage = BufferUsage::of(self.shared_parts.bytes());
        for published in &self.by_front_end {
            usage.add(published.load());
        }
        usage
    }

    /// The part of the budget that is free, if the router claims this much.
    #[inline]
    fn free_bytes_beside(&self, claimed_bytes: usize) -> usize {
        // A reply is claimed, then mailed, and then counted for its connection. With the sums read in
        // this order, one that moves on meanwhile counts twice, and is never missed.
        let mailed_bytes = self.mailed_bytes.load(Acquire);
        let taken_bytes = claimed_bytes + mailed_bytes + self.usage().counted_bytes;
        let taken_bytes = taken_bytes.saturating_sub(self.exempt_bytes.load(Relaxed));
        self.total_bytes.saturating_sub(taken_bytes)
    }

    /// The part of the budget that is free.
    #[inline]
    pub fn free_bytes(&self) -> usize {
        self.free_bytes_beside(self.claimed_bytes.load(Acquire))
    }

    /// By how much the buffers exceed the budget, as after replies that no estimate has foreseen.
    /// Claims and requests end by themselves, so they cost no client its connection.
    pub fn excess_bytes(&self) -> usize {
        let BufferUsage { buffered_bytes, counted_bytes } = self.usage();
        let allowed_bytes = self.total_bytes + self.exempt_bytes.load(Relaxed);
        buffered_bytes.min(counted_bytes).saturating_sub(allowed_bytes)
    }

    /// Measures the budget for the next turn. Returns `None` if the router has nearly this result.
    pub fn changed_measurement(&self) -> Option<ClientBuffers> {
        let free_bytes = self.free_bytes_beside(0);
        let free_bytes = free_bytes - free_bytes % ALWAYS_BYTES;
        let buffers = ClientBuffers { budget_bytes: self.total_bytes, free_bytes };

        let reported = std::mem::replace(&mut *self.reported.lock(), buffers);
        (buffers != reported).then_some(buffers)
    }
}
