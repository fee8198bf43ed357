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
//! It is a quarter of the memory that the process would leave free without its buffers, because they take
//! up to 3.5 times their length.
//!
//! The front end counts the connections, and the router the claims for which there is room at once.
//! Each checks the account's rule by itself. Only a connection that finds no room enters the waitlist
//! here; see `net/connection/memory.rs` and `net/rounds/memory_waits.rs`.

use std::sync::Arc;
use std::time::Instant;

use super::buffers::{BufferUsage, SharedParts};
use crate::replica::group::ClientBuffers;
use crate::replica::group::requests::account::{ALWAYS_BYTES, Waitlist};

const FREE_MEMORY_DIVISOR: usize = 4;

/// Less free memory counts as this. Closing clients for less would save nearly nothing.
const LEAST_FREE_BYTES: usize = 4 << 20;

/// See the [module](self).
#[derive(Default)]
pub struct Budget {
    pub total_bytes: usize,
    /// The largest budget, however much memory is free.
    most_bytes: usize,
    /// The size of unsent replies at which clients are closed.
    pub most_unsent_bytes: usize,
    /// The memory of all connections, without their shared parts.
    pub own_usage: BufferUsage,
    pub shared_parts: Arc<SharedParts>,
    /// The router's claims for replies, after its last turn.
    pub claimed_bytes: usize,
    /// The memory of the exempt connection that doesn't count.
    pub exempt_bytes: usize,
    /// The number of clients that have stalled.
    pub stalled_clients: usize,
    pub waitlist: Waitlist<Instant>,
    /// The last measurement that the router has got.
    reported: ClientBuffers,
}

impl Budget {
    pub fn new(most_bytes: usize) -> Self {
        Self {
            total_bytes: most_bytes,
            most_bytes,
            most_unsent_bytes: most_bytes,
            ..Self::default()
        }
    }

    /// Adapts to the memory that the process leaves free. Filling a claim doesn't shrink the budget.
    pub fn follow_free_memory(&mut self, free_bytes: u64) {
        let free_bytes = usize::try_from(free_bytes).unwrap_or(usize::MAX).max(LEAST_FREE_BYTES);
        let available_bytes = free_bytes.saturating_add(self.usage().buffered_bytes);
        self.total_bytes = self.most_bytes.min(available_bytes / FREE_MEMORY_DIVISOR);
        self.most_unsent_bytes = self.most_bytes.min(free_bytes);
    }

    /// The memory of all connections.
    #[inline]
    pub fn usage(&self) -> BufferUsage {
        let mut usage = BufferUsage::of(self.shared_parts.bytes());
        usage.add(self.own_usage);
        usage
    }

    /// The part of the budget that is free, if the router claims this much.
    #[inline]
    fn free_bytes_beside(&self, claimed_bytes: usize) -> usize {
        let taken_bytes = claimed_bytes + self.usage().counted_bytes;
        self.total_bytes.saturating_sub(taken_bytes.saturating_sub(self.exempt_bytes))
    }

    /// The part of the budget that is free.
    #[inline]
    pub fn free_bytes(&self) -> usize {
        self.free_bytes_beside(self.claimed_bytes)
    }

    /// The part of the budget that is free beyond half of it. Input without a known end gets no more.
    #[inline]
    pub fn spare_bytes(&self) -> usize {
        self.free_bytes().saturating_sub(self.total_bytes / 2)
    }

    /// By how much unsent replies exceed the free memory, as after some that no estimate has foreseen.
    /// Claims and requests end by themselves, and input can wait in its socket, so they cost no client
    /// its connection. Neither does a budget that shrinks.
    pub fn excess_bytes(&self) -> usize {
        self.usage().unsent_bytes.saturating_sub(self.most_unsent_bytes + self.exempt_bytes)
    }

    /// Measures the budget for the next turn. Returns `None` if the router has nearly this result.
    pub fn changed_measurement(&mut self) -> Option<ClientBuffers> {
        let free_bytes = self.free_bytes_beside(0);
        let free_bytes = free_bytes - free_bytes % ALWAYS_BYTES;
        let buffers = ClientBuffers { budget_bytes: self.total_bytes, free_bytes };

        let reported = std::mem::replace(&mut self.reported, buffers);
        (buffers != reported).then_some(buffers)
    }
}
