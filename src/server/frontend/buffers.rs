//! Counts the memory in the buffers of all clients.
//!
//! A large string or message is one piece of memory, however many clients have yet to read it. So
//! such a *shared part* counts once for the node, for as long as any connection holds it. All other
//! bytes count for their connection, in its [`BufferUsage`].

use std::collections::BTreeMap;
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
    /// The input and the unread replies.
    pub buffered_bytes: usize,
    /// The part of the budget that is taken: these buffers, the requests without a reply and the
    /// claims, beyond what each connection may always hold.
    pub counted_bytes: usize,
    /// The unsent replies and messages within that part.
    pub unsent_bytes: usize,
}

impl BufferUsage {
    /// The usage of unsent bytes that all count.
    pub fn of(bytes: usize) -> Self {
        Self { buffered_bytes: bytes, counted_bytes: bytes, unsent_bytes: bytes }
    }

    #[inline]
    pub fn add(&mut self, other: Self) {
        self.buffered_bytes += other.buffered_bytes;
        self.counted_bytes += other.counted_bytes;
        self.unsent_bytes += other.unsent_bytes;
    }

    #[inline]
    pub fn remove(&mut self, other: Self) {
        self.buffered_bytes -= other.buffered_bytes;
        self.counted_bytes -= other.counted_bytes;
        self.unsent_bytes -= other.unsent_bytes;
    }
}

/// The shared parts that the connections hold. The thread that sends the last byte of a part drops
/// it, so the table has a lock.
#[derive(Default)]
pub struct SharedParts {
    table: Mutex<Table>,
    published_bytes: AtomicUsize,
}

impl SharedParts {
    /// Counts a part for a connection, until the returned bytes and all their clones are dropped.
    pub fn hold(self: &Arc<Self>, connection: u64, bytes: Bytes) -> Bytes {
        self.change(|table| table.add(connection, SharedPart::of(&bytes)));
        Bytes::from_owner(Held { bytes, connection, parts: Arc::clone(self) })
    }

    /// The size of the parts.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.published_bytes.load(Relaxed)
    }

    /// The memory that each connection keeps from being freed. A part is divided among its holders.
    pub fn bytes_by_connection(&self) -> BTreeMap<u64, usize> {
        let table = self.table.lock();
        let mut shares = BTreeMap::new();
        for &(connection, part) in table.holdings.keys() {
            *shares.entry(connection).or_default() += part.len / table.holders[&part];
        }
        shares
    }

    fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.table.lock();
        change(&mut table);
        self.published_bytes.store(table.bytes, Relaxed);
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

/// Invariant: `holders` counts the keys of `holdings`, and `bytes` is the size of its parts.
#[derive(Default)]
struct Table {
    /// How often each connection holds each of its parts.
    holdings: BTreeMap<(u64, SharedPart), usize>,
    /// The number of connections that hold each part.
    holders: HashMap<SharedPart, usize, FixedState>,
    bytes: usize,
}

impl Table {
    fn add(&mut self, connection: u64, part: SharedPart) {
        let count = self.holdings.entry((connection, part)).or_default();
        *count += 1;
        if *count > 1 {
            return;
        }

        let holders = self.holders.entry(part).or_default();
        *holders += 1;
        if *holders == 1 {
            self.bytes += part.len;
        }
    }

    fn remove(&mut self, connection: u64, part: SharedPart) {
        let count = self.holdings.get_mut(&(connection, part)).expect("the part was added");
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.holdings.remove(&(connection, part));

        let holders = self.holders.get_mut(&part).expect("the part was added");
        *holders -= 1;
        if *holders == 0 {
            self.holders.remove(&part);
            self.bytes -= part.len;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_counts_once_until_its_last_holder_drops_it() {
        let parts = Arc::<SharedParts>::default();
        let value = Bytes::from(vec![0; 900]);
        let held = [1, 2, 2, 3].map(|connection| parts.hold(connection, value.clone()));
        let copy = parts.hold(3, Bytes::copy_from_slice(&value));
        assert_eq!(parts.bytes(), 1800);
        assert_eq!(parts.bytes_by_connection(), [(1, 300), (2, 300), (3, 1200)].into());

        let rest = held[1].slice(899..);
        drop((held, copy));
        assert_eq!(parts.bytes(), 900);
        drop(rest);
        assert_eq!(parts.bytes(), 0);
        assert!(value.is_unique() && parts.table.lock().holders.is_empty());
    }
}
