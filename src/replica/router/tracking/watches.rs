//! WATCH on absent keys: notices a key that is created and deleted again before EXEC.
//!
//! EXEC carries the version of each watched key into the log, where it is checked. An absent key has
//! no version, so that check can't tell whether the key has existed in between. Therefore the node
//! that has served a WATCH follows its absent keys through the entries that it applies. None of
//! this is stored or replicated.
//!
//! An EXEC passes only if this node knows that its absent keys have stayed absent until it arrives. So it
//! fails if a snapshot has replaced entries, or if a key's slot has been in another shard. The group
//! [checks](crate::replica::group::requests::watches) the entries from then on.
//!
//! The node of another shard never learns of UNWATCH. So a connection's keys stay until its next
//! EXEC with watched keys, until newer keys replace them, or until it closes.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use crate::acl::{AuthContext, Calls};
use crate::raft::Index;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::requests::watches::absent_keys;
use crate::replica::group::{Group, Ticket};
use crate::request::event::Event;
use crate::request::shards::slot_of;
use crate::request::{Answer, Batch, Command, Key, MAX_PARTS, Reply, Request, USUAL_WATCHED_KEYS};

/// The [fingerprint](Key::fingerprint) of a key. A collision can only make an EXEC fail.
type KeyHash = u64;

/// The range of all watches on one key in [`Watches::by_key`].
fn watches_on(key: KeyHash) -> RangeInclusive<(KeyHash, u64)> {
    (key, 0)..=(key, u64::MAX)
}

/// One key of one connection.
///
/// A follower may apply entries that are older than the reply to WATCH, and newer ones before that
/// reply arrives from the leader. So indexes decide, and not the order of events.
#[derive(Debug, Default)]
struct Watch {
    /// The entry as of which WATCH has found the key absent; `None` until WATCH has its reply.
    absent_at: Option<Index>,
    /// The last applied entry that may have stored the key; 0 if there was none since WATCH began.
    stored_at: Index,
    /// The hash slot of the key.
    slot: usize,
    /// Its place in [`Watcher::keys`].
    place: u64,
}

/// A connection that has sent WATCH.
#[derive(Debug, Default)]
struct Watcher {
    /// Its keys in [`Watches::by_key`], the oldest first.
    keys: BTreeMap<u64, KeyHash>,
    last_place: u64,
    /// The number of its WATCH that has no reply yet, and the keys of that request in order.
    reading: Option<(u64, Vec<KeyHash>)>,
}

/// The watched keys that are absent, or whose WATCH has no reply yet.
#[derive(Debug, Default)]
pub struct Watches {
    /// The watches, by their key and their connection.
    by_key: BTreeMap<(KeyHash, u64), Watch>,
    watchers: BTreeMap<u64, Watcher>,
}

impl Watches {
    /// Whether entries have to record their events.
    pub fn listens(&self) -> bool {
        !self.by_key.is_empty()
    }

    /// Whether a request has to pass [`Self::admit`], even if it could be served at once.
    #[inline]
    pub fn concern(auth: &AuthContext, batch: &Batch) -> bool {
        auth.calls.is_watch() || is_watched_exec(auth, batch)
    }

    /// Takes a request of a client before it begins. Returns false for an EXEC that has to fail.
    #[inline]
    pub fn admit(&mut self, group: &Group, pending: &mut PendingRequest) -> bool {
        let PendingRequest { ticket, request: Request::Run { batch, .. }, auth, .. } = pending
        else {
            return true;
        };
        if auth.calls.is_watch() {
            self.begin(*ticket, batch);
        }
        if !is_watched_exec(auth, batch) {
            return true;
        }

        let Some(first_read_at) = self.end(ticket.connection, batch) else { return false };
        if absent_keys(batch).next().is_some() {
            // A node that lags has had the reply to WATCH from the leader.
            let fsm = group.fsm();
            let index = fsm.applied().max(first_read_at.0);
            auth.absent_through = NonZeroU64::new(fsm.version_at(index));
        }
        true
    }

    fn begin(&mut self, Ticket { connection, number }: Ticket, reads: &Batch) {
        let (reads, kept) = match &reads.commands[..] {
            [] => return,
            [reads @ .., Command::Exists(_)] => (reads, MAX_PARTS),
            reads => (reads, reads.len().clamp(USUAL_WATCHED_KEYS, MAX_PARTS)),
        };
        let mut named = Vec::new();
        for read in reads {
            read.each_key(&mut |key| named.push(key));
        }
        let keys = Vec::from_iter(named.iter().map(|key| key.fingerprint()));

        let watcher = self.watchers.entry(connection).or_default();
        for (&key, Key { name, .. }) in keys.iter().zip(named) {
            watcher.last_place += 1;
            let watch =
                Watch { slot: slot_of(name), place: watcher.last_place, ..Watch::default() };
            watcher.keys.insert(watch.place, key);
            // A session never reads a key that it watches already, so an earlier watch has ended.
            if let Some(ended) = self.by_key.insert((key, connection), watch) {
                watcher.keys.remove(&ended.place);
            }
        }

        // The session watches no more keys than are kept, so the watches of older ones have ended too.
        while watcher.keys.len() > kept
            && let Some((_, key)) = watcher.keys.pop_first()
        {
            self.by_key.remove(&(key, connection));
        }
        watcher.reading = Some((number, keys));
    }

    /// Takes the reply to any request of a client, which was served as of the entry `applied`.
    #[inline]
    pub fn on_reply(&mut self, ticket: Ticket, reply: &Reply, applied: Index) {
        let Some(watcher) = self.watchers.get_mut(&ticket.connection) else { return };
        let reading = watcher.reading.take_if(|(number, _)| *number == ticket.number);
        let Some((_, keys)) = reading else { return };

        let answers = if let Reply::Answers(answers) = reply { &answers[..] } else { &[] };
        for (place, key) in keys.into_iter().enumerate() {
            let id = (key, ticket.connection);
            if answers.get(place).is_some_and(is_absent) {
                self.by_key.entry(id).and_modify(|watch| watch.absent_at = Some(applied));
            } else if let Some(watch) = self.by_key.remove(&id) {
                // The version protects this key. After an error, the session makes EXEC fail.
                watcher.keys.remove(&watch.place);
            }
        }
    }

    /// Takes the events of a turn, which has applied the entries up to `applied`.
    pub fn on_events(&mut self, events: &[Event], applied: Index) {
        if !self.listens() {
            return;
        }

        // An entry that began in an earlier turn has no mark. A turn that ends it applies no other.
        let mut entry = applied;
        for event in events {
            match event {
                Event::Entry { index, .. } => entry = Index(*index),
                // Removals don't count: an expired key is absent before it is removed.
                Event::Changed(key) => {
                    for (_, watch) in self.by_key.range_mut(watches_on(key.fingerprint())) {
                        watch.stored_at = watch.stored_at.max(entry);
                    }
                }
                Event::SlotsArrived(slots) => {
                    for watch in self.by_key.values_mut().filter(|watch| slots.has(watch.slot)) {
                        watch.stored_at = watch.stored_at.max(entry);
                    }
                }
                Event::Gap => {
                    for watch in self.by_key.values_mut() {
                        watch.stored_at = applied;
                    }
                }
                _ => {}
            }
        }
    }

    /// Ends the watches of a connection. If the absent keys of its EXEC have stayed so, returns the
    /// earliest entry as of which WATCH has read one of them.
    fn end(&mut self, connection: u64, exec: &Batch) -> Option<Index> {
        let read_at = |key: &Key| {
            let watch = self.by_key.get(&(key.fingerprint(), connection))?;
            watch.absent_at.filter(|&absent_at| watch.stored_at <= absent_at)
        };
        // `None` is less than any index.
        let earliest = absent_keys(exec).map(read_at).min().unwrap_or(Some(Index(0)));

        self.close(connection);
        earliest
    }

    /// Forgets a connection.
    pub fn close(&mut self, connection: u64) {
        let Some(watcher) = self.watchers.remove(&connection) else { return };
        for key in watcher.keys.into_values() {
            self.by_key.remove(&(key, connection));
        }
    }
}

/// Whether a batch is an EXEC after WATCH. The guards of other protocols only compare versions.
#[inline]
fn is_watched_exec(auth: &AuthContext, batch: &Batch) -> bool {
    !batch.guards.is_empty() && matches!(auth.calls, Calls::Many(_))
}

/// Whether an answer to WATCH says that the key doesn't exist. That of a partial read is nested.
fn is_absent(answer: &Answer) -> bool {
    match answer {
        Answer::Nested(Some(parts)) => parts.first().is_some_and(is_absent),
        answer => answer.version() == 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = Ticket { connection: 7, number: 0 };

    fn watch(watches: &mut Watches, name: &str, answer: Answer) {
        watches.begin(TICKET, &Batch::of(Command::Get(Key::new(name.to_owned()))));
        watches.on_reply(TICKET, &Reply::Answers(vec![answer]), Index(1));
    }

    #[test]
    fn watches_that_no_exec_ends_take_limited_memory() {
        let mut watches = Watches::default();
        for number in 0..3 * USUAL_WATCHED_KEYS {
            watch(&mut watches, &number.to_string(), Answer::Item(None));
            watch(&mut watches, "again", Answer::Item(None));
        }
        assert_eq!(watches.by_key.len(), USUAL_WATCHED_KEYS);
        assert_eq!(watches.watchers[&TICKET.connection].keys.len(), USUAL_WATCHED_KEYS);

        watches.close(TICKET.connection);
        assert!(!watches.listens() && watches.watchers.is_empty());
    }

    #[test]
    fn a_key_with_a_version_needs_no_events() {
        let mut watches = Watches::default();
        let item = crate::request::Item { value: "v".into(), version: 1 };
        watch(&mut watches, "k", Answer::Item(Some(item)));
        assert!(!watches.listens());
    }
}
