//! The keys of the writes that wait in the queues of all connections.
//!
//! A client may release a lock on one connection while its attempt to take the lock is queued on
//! another. The release finds no key, so it would be answered at once, and the lock would stay. So a
//! write is answered without an entry only if each older queued write of its keys was answered so
//! too. Otherwise it takes the usual way. It doesn't wait for the older one, which may lack the very
//! memory that it frees.

use std::collections::BTreeSet;

use crate::replica::group::admission::route::Older;
use crate::replica::group::requests::key_hashes::{
    ANY_KEY, KeyHash, KeyHashes, key_hashes, names_any,
};
use crate::replica::group::requests::pending::batch_of;
use crate::request::Request;

/// The record of one queued request. That of a request which writes nothing has no keys.
#[derive(Debug, Default)]
pub struct QueuedWrite {
    /// Counts the queued writes in the order of their arrival.
    number: u64,
    keys: KeyHashes,
}

/// The way in which a request leaves its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// It has had no effect, and will have none.
    Ended,
    /// It may get an entry.
    Proceeds,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct QueuedWrites {
    /// Each key of each write, with the number of that write.
    by_key: BTreeSet<(KeyHash, u64)>,
    /// The writes before which an older one of their keys has proceeded.
    behind_entry: BTreeSet<u64>,
    last_number: u64,
}

impl QueuedWrites {
    /// Notes that a request enters a queue.
    pub fn add(&mut self, request: &Request) -> QueuedWrite {
        let Some(batch) = batch_of(request).filter(|batch| !batch.only_reads()) else {
            return QueuedWrite::default();
        };
        self.last_number += 1;
        let record = QueuedWrite { number: self.last_number, keys: key_hashes(batch) };
        self.by_key.extend(record.keys.iter().map(|&key| (key, record.number)));
        record
    }

    /// Notes that a request leaves its queue.
    pub fn remove(&mut self, record: &QueuedWrite, exit: Exit) {
        let is_behind_entry = self.behind_entry.remove(&record.number);
        for &key in &record.keys {
            self.by_key.remove(&(key, record.number));
            if exit == Exit::Proceeds || is_behind_entry {
                self.mark_behind(key, record.number);
            }
        }
    }

    /// Marks the next write of a key. That one passes the mark on when it leaves.
    fn mark_behind(&mut self, key: KeyHash, number: u64) {
        if key == ANY_KEY {
            let all = self.by_key.iter().map(|&(_, other)| other);
            self.behind_entry.extend(all.filter(|&other| other > number));
        } else if let Some(&(_, next)) = self.by_key.range((key, number)..=(key, u64::MAX)).next() {
            self.behind_entry.insert(next);
        }
    }

    /// The older writes of the keys of a request that has just arrived.
    #[inline]
    pub fn before_new(&self, request: &Request) -> Older {
        let has_older = !self.by_key.is_empty()
            && batch_of(request)
                .is_some_and(|batch| names_any(batch, |key| self.has(key, u64::MAX)));
        if has_older { Older::Queued } else { Older::None }
    }

    /// The older writes of the keys of a queued request.
    pub fn before(&self, record: &QueuedWrite) -> Older {
        if self.behind_entry.contains(&record.number) {
            return Older::Proceeded;
        }
        let has_older =
            record.keys.iter().chain(&[ANY_KEY]).any(|&key| self.has(key, record.number));
        if has_older { Older::Queued } else { Older::None }
    }

    fn has(&self, key: KeyHash, before: u64) -> bool {
        self.by_key.range((key, 0)..(key, before)).next().is_some()
    }
}
