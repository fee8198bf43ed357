//! A client's session: the numbers of its writes, and the release of its stored replies.

use std::time::{SystemTime, UNIX_EPOCH};

use super::pending::PendingCall;
use crate::request::{Batch, Command, Consistency, Guard, Key, Request, SessionStamp};

/// The cluster keeps the replies to this many numbers of a session, up to the highest one.
const WINDOW: u64 = 1024;

/// The memory that a stored reply takes besides its content.
const REPLY_OVERHEAD_BYTES: usize = 64;

/// Replies that take no more than this together aren't worth the write that releases them.
const RELEASE_ABOVE_BYTES: usize = 1 << 10;

/// A reply above this size is worth a release in the shard of its key.
const LARGE_REPLY_BYTES: usize = 256;

/// The maximum number of keys that a session remembers for its release.
const MAX_RELEASE_KEYS: usize = 16;

/// An open session.
#[derive(Debug)]
pub(super) struct OpenSession {
    id: u64,
    /// The number of its last write.
    last: u64,
    /// The process that has opened it.
    process: u32,
    /// Roughly the memory of the replies that it has had.
    stored_bytes: usize,
    /// The keys of its first write, and of writes with large replies. The user may write these, and
    /// their shards have the replies.
    keys: Vec<Key>,
}

impl OpenSession {
    /// Begins the numbers at the clock's microseconds. A node whose directory was rolled back gives an
    /// id out again. The numbers of the two clients are then far apart, so neither gets the replies of
    /// the other.
    pub fn new(id: u64) -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let last = since_1970.as_micros() as u64;
        Self { id, last, process: std::process::id(), stored_bytes: 0, keys: Vec::new() }
    }

    /// Whether another process has opened it, from which this one was forked.
    pub fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    pub fn next_stamp(&mut self) -> SessionStamp {
        self.last += 1;
        SessionStamp { session: self.id, sequence: self.last }
    }

    /// Counts the reply that the cluster has stored for a write of this session, if it has one.
    pub fn count_reply(&mut self, write: &PendingCall) {
        let Ok(reply) = &write.result else { return };
        let reply_bytes = reply.size_bytes();
        self.stored_bytes = self.stored_bytes.saturating_add(REPLY_OVERHEAD_BYTES + reply_bytes);

        let needs_key = self.keys.is_empty() || reply_bytes > LARGE_REPLY_BYTES;
        if needs_key
            && self.keys.len() < MAX_RELEASE_KEYS
            && let Some(key) = write.first_key()
            && !self.keys.contains(&key)
        {
            self.keys.push(key);
        }
    }

    /// Whether a release is worth a write. A forked process leaves it to its parent.
    pub fn needs_release(&self) -> bool {
        let is_worthwhile = self.stored_bytes > RELEASE_ABOVE_BYTES && !self.keys.is_empty();
        is_worthwhile && !self.is_inherited()
    }

    /// Returns the writes that move the window past all stored replies. They have no effect, because
    /// no key has the version in their guard. They share a number, so each shard executes only one.
    ///
    /// This ends the session, because a later write with that number would get their reply.
    pub fn into_release(self) -> Vec<Request> {
        let stamp = SessionStamp { session: self.id, sequence: self.last + WINDOW };
        let release = |key: Key| {
            let guards = vec![Guard { key: key.clone(), version: Guard::NO_SUCH_VERSION }];
            let batch = Batch { guards, commands: vec![Command::Delete(key)] };
            Request::Run { batch, consistency: Consistency::Linearizable, session: Some(stamp) }
        };
        self.keys.into_iter().map(release).collect()
    }
}
