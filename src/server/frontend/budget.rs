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
//! The front end counts the connections, and the router the claims for which there is room at once.
//! Each checks the account's rule by itself. Only a connection that finds no room enters the waitlist
//! here; see `net/connection/memory.rs` and `net/rounds/memory_waits.rs`.

use std::sync::Arc;
use std::time::Instant;

use super::buffers::{BufferUsage, SharedParts};
use crate::replica::group::ClientBuffers;
use crate::replica::group::requests::account::{ALWAYS_BYTES, Waitlist};

/// See the [module](self).
#[derive(Default)]
pub struct Budget {
    pub total_bytes: usize,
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
    pub fn new(total_bytes: usize) -> Self {
        Self { total_bytes, ..Self::default() }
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

    /// By how much the buffers exceed the budget, as after replies that no estimate has foreseen.
    /// Claims and requests end by themselves, so they cost no client its connection.
    pub fn excess_bytes(&self) -> usize {
        let BufferUsage { buffered_bytes, counted_bytes } = self.usage();
        let allowed_bytes = self.total_bytes + self.exempt_bytes;
        buffered_bytes.min(counted_bytes).saturating_sub(allowed_bytes)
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
