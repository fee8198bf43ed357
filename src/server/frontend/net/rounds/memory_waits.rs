//! The end of a round: serves the connections that wait for the budget, and closes those whose memory
//! is needed.

use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use super::Connections;
use crate::server::frontend::buffers::BufferUsage;
use crate::server::frontend::common::Common;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::net::connection::STALL_TIME;

/// For how long unsent replies may exceed the free memory, so that clients can take them.
pub const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that may be closed for its memory. The greatest one is closed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    has_stalled: bool,
    /// Its own memory, and its share of the shared parts.
    bytes: usize,
    id: u64,
}

impl Connections {
    /// Grants memory to the waiters that may have it. Once the oldest has waited for a second, stalled
    /// clients are closed until it has.
    #[inline]
    pub(super) fn serve_waitlist(&mut self, cx: &mut ConnectionContext) {
        self.starves_at = None;

        let mut holders = None;
        while let Some(oldest_since) = cx.common.buffers.waitlist.oldest_since() {
            let free_bytes = cx.common.buffers.free_bytes();
            if let Some(id) = cx.common.buffers.waitlist.next(free_bytes) {
                let is_exempt = cx.common.buffers.waitlist.take(id, free_bytes);
                let connection = self.open.get_mut(&id).expect("a closed one has left the list");
                cx.id = id;
                connection.grant_memory(is_exempt, cx);
                cx.common.woken.push(id);
                continue;
            }

            if cx.now < oldest_since + STALL_TIME {
                self.starves_at = Some(oldest_since + STALL_TIME);
                return;
            }
            if cx.common.buffers.stalled_clients == 0 {
                return;
            }

            let rank = || self.holders_of_memory(cx.common, |usage| usage.counted_bytes);
            let holder = holders.get_or_insert_with(rank).pop();
            let Some(Holder { id, has_stalled: true, .. }) = holder else { return };
            self.evict(
                id,
                "it has stopped reading or sending, and other clients wait for memory",
                cx,
            );
        }
    }

    /// Closes clients while unsent replies exceed the free memory, the stalled ones first. The others are
    /// spared for [`OVERFLOW_TIMEOUT`], while the excess is at most the share of one client.
    #[inline]
    pub(super) fn limit_buffers(&mut self, cx: &mut ConnectionContext) {
        let ends_at = self.overflow_ends_at.take();
        if cx.common.buffers.excess_bytes() > 0 {
            self.relieve_buffers(ends_at.unwrap_or(cx.now + OVERFLOW_TIMEOUT), cx);
        }
    }

    #[cold]
    fn relieve_buffers(&mut self, ends_at: Instant, cx: &mut ConnectionContext) {
        let share_bytes = cx.common.limits.buffers_per_client_bytes();
        let mut holders = self.holders_of_memory(cx.common, |usage| usage.unsent_bytes);
        holders.retain(|holder| holder.bytes > 0);
        while let excess_bytes @ 1.. = cx.common.buffers.excess_bytes() {
            let Some(Holder { has_stalled, bytes, id }) = holders.pop() else { return };

            // The client of a script must get its chance to read a reply that is too large by itself.
            let is_oversized = bytes > cx.common.buffers.most_unsent_bytes
                && self.open[&id].pipeline.pushed_bytes() == 0;
            let spared_bytes = if is_oversized { bytes } else { share_bytes };
            if !has_stalled && cx.now < ends_at && excess_bytes <= spared_bytes {
                self.overflow_ends_at = Some(ends_at);
                return;
            }

            let reason = match has_stalled {
                true => "it has stopped reading, and there is no memory for all unread replies",
                false => "it has the most unread replies, and there is no memory for all of them",
            };
            self.evict(id, reason, cx);
        }
    }

    /// Closes a connection for its memory.
    fn evict(&mut self, id: u64, reason: &str, cx: &mut ConnectionContext) {
        self.visit(id, cx, |connection, cx| {
            let total_mib = cx.common.buffers.total_bytes >> 20;
            log::warn!(
                "closing the connection of {cx}: {reason}; all clients share {total_mib} MiB"
            );
            cx.common.records.counts.evicted_clients += 1;
            connection.has_ended = true;
            Ok(())
        });
    }

    /// All connections, in the order in which they are closed for the memory that `bytes_of` selects.
    fn holders_of_memory(
        &self,
        common: &Common,
        bytes_of: fn(BufferUsage) -> usize,
    ) -> BinaryHeap<Holder> {
        let budget = &common.buffers;
        let shared_bytes = budget.shared_parts.bytes_by_connection();

        let mut holders = BinaryHeap::new();
        for (&id, connection) in &self.open {
            let has_stalled = connection.has_stalled();
            let mut bytes = bytes_of(connection.usage()) + shared_bytes.get(&id).unwrap_or(&0);
            // Closing the exempt client would free no budget. If it has stalled, that frees its place.
            if budget.waitlist.exempt == Some(id) && !has_stalled {
                bytes = bytes.saturating_sub(budget.exempt_bytes);
            }
            holders.push(Holder { has_stalled, bytes, id });
        }
        holders
    }
}
