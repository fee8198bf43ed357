//! The rule by which connections share a limited amount of memory.
//!
//! **A connection may hold no more than it leaves free.** So readers of 10 MB stop while 10 MB are
//! still free, and a GET of 100 kB passes them. A connection that may not have what it needs waits.
//!
//! The rule alone would never serve a request of more than half of the limit, and many requests that
//! have arrived in part could hold each other up for ever. So the oldest waiter is *exempt* for one
//! request, which doesn't count. The memory is thus bounded by the limit plus one request and its reply.
//!
//! | account | what it holds | its owner |
//! |---|---|---|
//! | the budget for buffers | all input, requests and replies of this node's clients | the front end |
//! | this node's [share](super::share) of the leader's pending writes | the requests that have begun | the router |
//! | a share for tunnels | the requests that are at other shards | the sharding layer |

use std::collections::{BTreeMap, BTreeSet};

use super::ticket::Ticket;

/// A connection may always hold this much, so that small requests pass any burst.
pub const ALWAYS_BYTES: usize = 16 << 10;

/// A request counts this much more than its size, for the records that follow it to its reply.
pub const REQUEST_OVERHEAD_BYTES: usize = 512;

/// The default of the budget for buffers.
pub const USUAL_BUDGET_BYTES: usize = 512 << 20;

/// The free bytes that a connection needs in order to take `bytes` more than it holds.
#[inline]
pub fn needed_bytes(held_bytes: usize, bytes: usize) -> usize {
    held_bytes + 2 * bytes
}

/// The most that a connection may hold, if `free_bytes` are free beside its present `held_bytes`.
#[inline]
pub fn most_bytes(held_bytes: usize, free_bytes: usize) -> usize {
    (held_bytes + free_bytes) / 2
}

/// The front end's measurement of the budget for buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientBuffers {
    /// The size of the budget.
    pub budget_bytes: usize,
    /// The part of it that no client holds. The router's own claims for replies aren't deducted.
    pub free_bytes: usize,
}

impl Default for ClientBuffers {
    fn default() -> Self {
        Self { budget_bytes: USUAL_BUDGET_BYTES, free_bytes: USUAL_BUDGET_BYTES }
    }
}

/// The router's request to the front end, for memory that the budget doesn't have at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The request whose reply needs the memory.
    pub ticket: Ticket,
    /// The expected size of that reply. With 0, the connection's last claim ends.
    pub bytes: usize,
}

/// The place of a connection among the waiters.
#[derive(Debug, Clone, Copy)]
struct Place<T> {
    needed_bytes: usize,
    since: T,
}

/// The connections that wait for the memory of one account. `T` is the owner's type of time.
#[derive(Debug)]
pub struct Waitlist<T> {
    places: BTreeMap<u64, Place<T>>,
    by_size: BTreeSet<(usize, T, u64)>,
    by_age: BTreeSet<(T, u64)>,
    /// The connection whose request doesn't count.
    pub exempt: Option<u64>,
}

impl<T> Default for Waitlist<T> {
    fn default() -> Self {
        Self {
            places: BTreeMap::new(),
            by_size: BTreeSet::new(),
            by_age: BTreeSet::new(),
            exempt: None,
        }
    }
}

impl<T: Copy + Ord> Waitlist<T> {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Lets a connection wait for [`needed_bytes`]. If it waits already, it keeps its age.
    pub fn wait(&mut self, connection: u64, needed_bytes: usize, now: T) {
        let since = self.places.get(&connection).map_or(now, |place| place.since);
        self.leave(connection);

        self.places.insert(connection, Place { needed_bytes, since });
        self.by_size.insert((needed_bytes, since, connection));
        self.by_age.insert((since, connection));
    }

    /// Ends the wait of a connection, if it has one.
    pub fn leave(&mut self, connection: u64) {
        let Some(Place { needed_bytes, since }) = self.places.remove(&connection) else { return };
        self.by_size.remove(&(needed_bytes, since, connection));
        self.by_age.remove(&(since, connection));
    }

    /// The waiter that may proceed: the smallest if it fits, or else the oldest if it can be exempt.
    #[inline]
    pub fn next(&self, free_bytes: usize) -> Option<u64> {
        let &(needed_bytes, _, smallest) = self.by_size.first()?;
        if needed_bytes <= free_bytes {
            return Some(smallest);
        }
        let &(_, oldest) = self.by_age.first()?;
        self.exempt.is_none().then_some(oldest)
    }

    /// Ends the wait of the [next](Self::next) connection. Returns whether it has become exempt.
    pub fn take(&mut self, connection: u64, free_bytes: usize) -> bool {
        let fits =
            self.places.get(&connection).is_some_and(|place| place.needed_bytes <= free_bytes);
        self.leave(connection);
        if !fits {
            self.exempt = Some(connection);
        }
        !fits
    }

    /// Whether a connection that doesn't wait needs less than all that do.
    pub fn is_passed_by(&self, needed_bytes: usize) -> bool {
        self.by_size.first().is_none_or(|&(smallest_bytes, ..)| needed_bytes < smallest_bytes)
    }

    /// The time at which the oldest waiter began to wait.
    pub fn oldest_since(&self) -> Option<T> {
        self.by_age.first().map(|&(since, _)| since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_waiter_goes_if_it_fits_and_otherwise_the_oldest_is_exempt() {
        let mut waitlist = Waitlist::default();
        for (connection, needed_bytes, now) in [(1, 900, 1), (2, 300, 2), (3, 300, 3), (1, 800, 4)]
        {
            waitlist.wait(connection, needed_bytes, now);
        }
        assert_eq!([waitlist.next(1000), waitlist.next(299)], [Some(2), Some(1)]);

        waitlist.exempt = Some(9);
        waitlist.leave(2);
        assert_eq!([waitlist.next(300), waitlist.next(299)], [Some(3), None]);
    }

    #[test]
    fn a_connection_that_takes_the_most_leaves_as_much_free_as_it_holds() {
        let held_bytes = 100;
        let free_bytes = 700;
        let taken_bytes = most_bytes(held_bytes, free_bytes) - held_bytes;
        assert_eq!(held_bytes + taken_bytes, free_bytes - taken_bytes);
        assert_eq!(needed_bytes(held_bytes, taken_bytes), free_bytes);
    }
}
