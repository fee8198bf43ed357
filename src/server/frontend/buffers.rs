//! Counts the memory in the buffers of all clients.
//!
//! A large string or message is one piece of memory, however many clients have yet to read it. So
//! such a *shared part* counts once for the node, for as long as any connection holds it. All other
//! bytes count for their connection, in its [`BufferUsage`].
//!
//! A client has *stalled* if it has neither read nor sent for a second, although the node waits for
//! that. The unread replies of such clients are counted apart, because waiting doesn't free them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// A smaller value is copied, which takes less time than sharing it.
pub const SHARED_FROM_BYTES: usize = 8 << 10;

/// The memory of one connection or of several, without their shared parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BufferUsage {
    /// The requests that the router doesn't have yet.
    pub input_bytes: usize,
    /// The unread replies of clients that haven't stalled.
    pub draining_bytes: usize,
    /// The unread replies of clients that have stalled.
    pub stalled_bytes: usize,
}

impl BufferUsage {
    pub fn total_bytes(self) -> usize {
        self.input_bytes + self.draining_bytes + self.stalled_bytes
    }

    pub fn add(&mut self, other: Self) {
        self.input_bytes += other.input_bytes;
        self.draining_bytes += other.draining_bytes;
        self.stalled_bytes += other.stalled_bytes;
    }

    pub fn remove(&mut self, other: Self) {
        self.input_bytes -= other.input_bytes;
        self.draining_bytes -= other.draining_bytes;
        self.stalled_bytes -= other.stalled_bytes;
    }
}

/// A [`BufferUsage`] that one thread stores, and that others read without a lock.
#[derive(Default)]
pub struct PublishedUsage {
    input_bytes: AtomicUsize,
    draining_bytes: AtomicUsize,
    stalled_bytes: AtomicUsize,
}

impl PublishedUsage {
    pub fn store(&self, usage: BufferUsage) {
        self.input_bytes.store(usage.input_bytes, Relaxed);
        self.draining_bytes.store(usage.draining_bytes, Relaxed);
        self.stalled_bytes.store(usage.stalled_bytes, Relaxed);
    }

    pub fn load(&self) -> BufferUsage {
        BufferUsage {
            input_bytes: self.input_bytes.load(Relaxed),
            draining_bytes: self.draining_bytes.load(Relaxed),
            stalled_bytes: self.stalled_bytes.load(Relaxed),
        }
    }
}

/// The shared parts that the connections of a node hold.
#[derive(Default)]
pub struct SharedParts {
    table: Mutex<Table>,
    published: PublishedUsage,
}

impl SharedParts {
    /// Counts a part for a connection, until the returned bytes and all their clones are dropped.
    pub fn hold(self: &Arc<Self>, connection: u64, bytes: Bytes) -> Bytes {
        self.change(|table| table.add(connection, SharedPart::of(&bytes)));
        Bytes::from_owner(Held { bytes, connection, parts: Arc::clone(self) })
    }

    /// Notes that the client of a connection has stalled, or no longer has.
    pub fn set_stalled(&self, connection: u64, is_stalled: bool) {
        self.change(|table| table.set_stalled(connection, is_stalled));
    }

    /// The size of the parts. A part counts as stalled if all its clients have stalled.
    pub fn usage(&self) -> BufferUsage {
        self.published.load()
    }

    /// The memory that each connection keeps from being freed. A part is divided among its holders,
    /// and it doesn't count for a stalled client if another client still reads it.
    pub fn bytes_by_connection(&self) -> BTreeMap<u64, usize> {
        let table = self.table.lock();
        let mut shares = BTreeMap::new();
        for &(connection, part) in table.holdings.keys() {
            let Holders { reading, stalled } = table.holders[&part];
            if reading == 0 || !table.stalled.contains(&connection) {
                *shares.entry(connection).or_default() += part.len / (reading + stalled);
            }
        }
        shares
    }

    fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.table.lock();
        change(&mut table);
        self.published.store(table.usage);
    }
}

/// The owner of the bytes that [`SharedParts::hold`] returns.
struct Held {
    bytes: Bytes,
    connection: u64,
    parts: Arc<SharedParts>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.parts.change(|table| table.remove(self.connection, SharedPart::of(&self.bytes)));
    }
}

/// A shared part, known by its place in memory. Nothing else can be there while it is held.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SharedPart {
    address: usize,
    len: usize,
}

impl SharedPart {
    fn of(bytes: &Bytes) -> Self {
        Self { address: bytes.as_ptr().addr(), len: bytes.len() }
    }
}

/// The numbers of connections that hold a part.
#[derive(Debug, Clone, Copy, Default)]
struct Holders {
    reading: usize,
    stalled: usize,
}

impl Holders {
    fn count_of(&mut self, is_stalled: bool) -> &mut usize {
        if is_stalled { &mut self.stalled } else { &mut self.reading }
    }

    fn usage_of(self, part: SharedPart) -> BufferUsage {
        if self.reading > 0 {
            BufferUsage { draining_bytes: part.len, ..BufferUsage::default() }
        } else if self.stalled > 0 {
            BufferUsage { stalled_bytes: part.len, ..BufferUsage::default() }
        } else {
            BufferUsage::default()
        }
    }
}

/// Invariant: `holders` counts the keys of `holdings`, and `usage` is the sum over `holders`.
#[derive(Default)]
struct Table {
    /// How often each connection holds each of its parts.
    holdings: BTreeMap<(u64, SharedPart), usize>,
    holders: HashMap<SharedPart, Holders, FixedState>,
    /// The connections whose clients have stalled.
    stalled: BTreeSet<u64>,
    usage: BufferUsage,
}

impl Table {
    fn add(&mut self, connection: u64, part: SharedPart) {
        let count = self.holdings.entry((connection, part)).or_default();
        *count += 1;
        if *count == 1 {
            let is_stalled = self.stalled.contains(&connection);
            self.change_holders(part, |holders| *holders.count_of(is_stalled) += 1);
        }
    }

    fn remove(&mut self, connection: u64, part: SharedPart) {
        let count = self.holdings.get_mut(&(connection, part)).expect("the part was added");
        *count -= 1;
        if *count == 0 {
            self.holdings.remove(&(connection, part));
            let is_stalled = self.stalled.contains(&connection);
            self.change_holders(part, |holders| *holders.count_of(is_stalled) -= 1);
        }
    }

    fn set_stalled(&mut self, connection: u64, is_stalled: bool) {
        let has_changed = match is_stalled {
            true => self.stalled.insert(connection),
            false => self.stalled.remove(&connection),
        };
        if !has_changed {
            return;
        }

        let own = (connection, SharedPart::default())..(connection + 1, SharedPart::default());
        let parts = Vec::from_iter(self.holdings.range(own).map(|(&(_, part), _)| part));
        for part in parts {
            self.change_holders(part, |holders| {
                *holders.count_of(!is_stalled) -= 1;
                *holders.count_of(is_stalled) += 1;
            });
        }
    }

    fn change_holders(&mut self, part: SharedPart, change: impl FnOnce(&mut Holders)) {
        let holders = self.holders.entry(part).or_default();
        self.usage.remove(holders.usage_of(part));
        change(holders);
        self.usage.add(holders.usage_of(part));

        if holders.reading + holders.stalled == 0 {
            self.holders.remove(&part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draining_and_stalled(parts: &SharedParts) -> (usize, usize) {
        (parts.usage().draining_bytes, parts.usage().stalled_bytes)
    }

    #[test]
    fn a_part_counts_once_until_its_last_holder_drops_it() {
        let parts = Arc::<SharedParts>::default();
        let value = Bytes::from(vec![0; 900]);
        let held = [1, 2, 2, 3].map(|connection| parts.hold(connection, value.clone()));
        let copy = parts.hold(3, Bytes::copy_from_slice(&value));
        assert_eq!(draining_and_stalled(&parts), (1800, 0));
        assert_eq!(parts.bytes_by_connection(), [(1, 300), (2, 300), (3, 1200)].into());

        let rest = held[1].slice(899..);
        drop((held, copy));
        assert_eq!(draining_and_stalled(&parts), (900, 0));
        drop(rest);
        assert_eq!(draining_and_stalled(&parts), (0, 0));
        assert!(value.is_unique() && parts.table.lock().holders.is_empty());
    }

    #[test]
    fn a_part_is_stalled_only_while_all_its_clients_are() {
        let parts = Arc::<SharedParts>::default();
        let value = Bytes::from(vec![0; 900]);
        let [first, second] = [1, 2].map(|connection| parts.hold(connection, value.clone()));
        parts.set_stalled(1, true);
        assert_eq!(draining_and_stalled(&parts), (900, 0));
        assert_eq!(parts.bytes_by_connection(), [(2, 450)].into());

        drop(second);
        assert_eq!(draining_and_stalled(&parts), (0, 900));
        assert_eq!(parts.bytes_by_connection(), [(1, 900)].into());

        parts.set_stalled(1, false);
        assert_eq!(draining_and_stalled(&parts), (900, 0));
        drop(first);
        assert_eq!(draining_and_stalled(&parts), (0, 0));
    }
}
