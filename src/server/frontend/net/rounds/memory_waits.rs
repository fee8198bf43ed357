//! The end of a round: serves the connections that wait for the budget, and closes those whose memory
//! is needed.
//!
//! Every front end looks at the same waitlist, and serves or closes only its own connections. If the
//! next one belongs to another front end, it wakes that one, which comes to the same result.

use std::collections::BinaryHeap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Connections;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::net::connection::STALL_TIME;

/// For how long the buffers may exceed the budget, so that clients can take their replies.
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
        let budget = &cx.shared.budget;
        self.starves_at = None;

        let mut holders = None;
        loop {
            let mut waitlist = budget.waitlist.lock();
            let Some(oldest_since) = waitlist.oldest_since() else { return };
            let free_bytes = budget.free_bytes();
            if let Some(id) = waitlist.next(free_bytes) {
                let Some(connection) = self.open.get_mut(&id) else { return wake_owner(id, cx) };
                let is_exempt = waitlist.take(id, free_bytes);
                drop(waitlist);

                cx.id = id;
                connection.grant_memory(is_exempt, cx);
                cx.common.woken.push(id);
                continue;
            }
            drop(waitlist);

            if cx.now < oldest_since + STALL_TIME {
                self.starves_at = Some(oldest_since + STALL_TIME);
                return;
            }
            if budget.stalled_clients.load(Relaxed) == 0 {
                return;
            }

            let holder = holders.get_or_insert_with(|| holders_of_memory(cx)).pop();
            let Some(Holder { id, has_stalled: true, .. }) = holder else { return };
            if !self.open.contains_key(&id) {
                return wake_owner(id, cx);
            }
            self.evict(
                id,
                "it has stopped reading or sending, and other clients wait for memory",
                cx,
            );
        }
    }

    /// Closes clients while the buffers exceed the budget, the stalled ones first. The others are spared
    /// for [`OVERFLOW_TIMEOUT`], while the excess is at most the share of one client.
    #[inline]
    pub(super) fn limit_buffers(&mut self, cx: &mut ConnectionContext) {
        let budget = &cx.shared.budget;
        self.overflow_ends_at = None;
        if budget.excess_bytes() > 0 {
            self.relieve_buffers(cx);
        }
        if budget.excess_bytes() == 0 {
            *budget.overflow_ends_at.lock() = None;
        }
    }

    #[cold]
    fn relieve_buffers(&mut self, cx: &mut ConnectionContext) {
        let budget = &cx.shared.budget;
        let mut holders = holders_of_memory(cx);
        while budget.excess_bytes() > 0 {
            let Some(Holder { has_stalled, id, .. }) = holders.pop() else { return };
            if !self.open.contains_key(&id) {
                return wake_owner(id, cx);
            }

            if !has_stalled {
                let ends_at =
                    *budget.overflow_ends_at.lock().get_or_insert(cx.now + OVERFLOW_TIMEOUT);
                let share_bytes = cx.common.limits.buffers_per_client_bytes();
                if cx.now < ends_at && budget.excess_bytes() <= share_bytes {
                    self.overflow_ends_at = Some(ends_at);
                    return;
                }
            }

            let reason = match has_stalled {
                true => "it has stopped reading or sending, and the buffers exceed their budget",
                false => "it has the largest buffers, and the buffers exceed their budget",
            };
            self.evict(id, reason, cx);
        }
    }

    /// Closes a connection for its memory.
    fn evict(&mut self, id: u64, reason: &str, cx: &mut ConnectionContext) {
        self.visit(id, cx, |connection, cx| {
            let total_mib = cx.shared.budget.total_bytes >> 20;
            log::warn!(
                "closing the connection of {cx}: {reason}; all clients share {total_mib} MiB"
            );
            cx.common.info.evicted_clients += 1;
            connection.has_ended = true;
            Ok(())
        });
    }
}

/// Wakes the front end of a connection.
fn wake_owner(id: u64, cx: &ConnectionContext) {
    (cx.shared.members[cx.shared.front_end_of(id)].wake)();
}

/// All connections of the node, in the order in which they are closed for their memory.
fn holders_of_memory(cx: &mut ConnectionContext) -> BinaryHeap<Holder> {
    let budget = &cx.shared.budget;
    let shared_bytes = budget.shared_parts.bytes_by_connection();
    let exempt = budget.waitlist.lock().exempt;
    let exempt_bytes = budget.exempt_bytes.load(Relaxed);

    let mut holders = BinaryHeap::new();
    cx.visit_all(|common| {
        for (&id, client) in &common.clients {
            let mut bytes = client.own_bytes + shared_bytes.get(&id).unwrap_or(&0);
            // Closing the exempt client would free no budget. If it has stalled, that frees its place.
            if exempt == Some(id) && !client.has_stalled {
                bytes = bytes.saturating_sub(exempt_bytes);
            }
            holders.push(Holder { has_stalled: client.has_stalled, bytes, id });
        }
    });
    holders
}
