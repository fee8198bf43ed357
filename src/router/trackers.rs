//! CLIENT TRACKING: tells the clients of this node when keys change that they may have cached.
//!
//! A connection announces a read before it begins, and each turn takes such notes before it applies
//! entries. Wherever the read is served, it sees all entries that were applied here by then. So
//! every change that it misses finds its keys in the table.
//!
//! A change that the read does see may find them too, and ends their tracking. Therefore an
//! invalidation waits for the replies to all announced reads: it may be needless, but never early.
//!
//! As in Redis, names are tracked without their database, and the keys of a connection that has
//! left stay until they change or are evicted.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::mem;

use bytes::Bytes;

use crate::request::event::{Event, Push, put_bulk};
use crate::request::key::HIDDEN;
use crate::request::tracking::{Mode, Note, Tracked, Writer};

/// The default of `tracking-table-max-keys`.
const MAX_KEYS: usize = 1_000_000;

/// The limit on the memory of the table, and what a key and an item take besides the name.
const MAX_TABLE_BYTES: usize = 256 << 20;
const KEY_BYTES: usize = 128;
const ITEM_BYTES: usize = 16;

/// A connection is closed if more bytes of invalidations wait for its replies.
const MAX_HELD_BYTES: usize = 16 << 20;

/// More changes in one turn invalidate all keys, because matching them would take too long.
const MAX_CHANGES: usize = 100_000;

/// The number of forwarded writes whose connections are kept for NOLOOP.
const MAX_FORWARDS: usize = 100_000;

/// A turn frees this many keys of dropped tables, and evicts as many for a lowered limit.
const KEYS_PER_TURN: usize = 4096;

/// An invalidation in RESP2 and in RESP3.
type Frames = [Bytes; 2];

/// Encodes the invalidation of these keys, or of all if there is none.
fn frames(keys: &[&Bytes]) -> Frames {
    let mut list = format!("*{}\r\n", keys.len()).into_bytes();
    keys.iter().for_each(|key| put_bulk(&mut list, key));
    let frame = |head: &[u8], null: &[u8]| {
        [head, if keys.is_empty() { null } else { &list[..] }].concat().into()
    };
    [
        frame(b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n", b"$-1\r\n"),
        frame(b">2\r\n$10\r\ninvalidate\r\n", b"_\r\n"),
    ]
}

/// A connection with tracking.
#[derive(Debug, Default)]
struct Tracker {
    mode: Mode,
    /// The numbers of its last announced read, and of the last with a reply.
    announced: u64,
    replied: u64,
    /// Invalidations, each after the number of the read whose reply it has to follow.
    held: VecDeque<(u64, Frames)>,
    held_bytes: usize,
}

/// The tracking connections of a node, and their keys.
#[derive(Debug, Default)]
pub struct Trackers {
    all: BTreeMap<u64, Tracker>,
    /// The connections that may have invalidations to send in this turn.
    touched: BTreeSet<u64>,
    /// The open connections to which any has redirected.
    targets: BTreeSet<u64>,
    /// The readers of each key, in order.
    keys: BTreeMap<Bytes, Vec<u64>>,
    items: usize,
    name_bytes: usize,
    max_keys: Option<usize>,
    /// The last evicted key. Eviction goes round the table, so that it favours no names.
    evicted: Bytes,
    garbage: Vec<btree_map::IntoIter<Bytes, Vec<u64>>>,
    /// The connections of each prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The connections of forwarded writes, by their ids.
    forwards: BTreeMap<u64, u64>,
}

impl Trackers {
    /// Whether entries have to record their events.
    pub fn listens(&self) -> bool {
        !self.all.is_empty()
    }

    pub fn counts(&self) -> Tracked {
        let counts = [self.all.len(), self.keys.len(), self.items, self.prefixes.len()];
        let [clients, keys, items, prefixes] = counts.map(|count| count as u64);
        Tracked { clients, keys, items, prefixes }
    }

    pub fn on_note(&mut self, connection: u64, note: Note) {
        match (note, self.all.get_mut(&connection)) {
            (Note::Limit(keys), _) => {
                self.max_keys = Some(if keys == 0 { usize::MAX } else { keys })
            }
            (Note::Mode(Some(mode)), _) => {
                self.targets.extend(mode.redirect);
                for prefix in &mode.prefixes {
                    self.prefixes.entry(prefix.clone()).or_default().insert(connection);
                }
                self.all.entry(connection).or_default().mode = mode;
            }
            (Note::Ended, _) => self.close(connection),
            (_, None) => {}
            (Note::Mode(None), Some(tracker)) => {
                for prefix in mem::take(&mut tracker.mode.prefixes) {
                    let others = self.prefixes.get_mut(&prefix);
                    if others.is_some_and(|it| it.remove(&connection) && it.is_empty()) {
                        self.prefixes.remove(&prefix);
                    }
                }
                self.all.remove(&connection);
                if self.all.is_empty() {
                    self.invalidate_all();
                }
            }
            (Note::Read(number, keys), Some(tracker)) => {
                tracker.announced = number;
                let Some(keys) = keys else { return self.hold(connection, frames(&[])) };
                keys.into_iter().for_each(|key| self.insert(key, connection));
            }
            (Note::Replied(number), Some(tracker)) => {
                tracker.replied = number;
                self.touched.extend(tracker.held.front().map(|_| connection));
            }
        }
    }

    /// Forgets a closed connection.
    pub fn close(&mut self, connection: u64) {
        self.targets.remove(&connection);
        self.on_note(connection, Note::Mode(None));
    }

    /// Notes the connection of a forwarded write, whose reply may arrive before its entry.
    pub fn note_forward(&mut self, id: u64, connection: u64) {
        if self.all.get(&connection).is_some_and(|tracker| tracker.mode.skips_own) {
            self.forwards.insert(id, connection);
            if self.forwards.len() > MAX_FORWARDS {
                self.forwards.pop_first();
            }
        }
    }

    /// Makes the invalidations for the events of a turn, or closes all connections after a gap.
    pub fn on_events(&mut self, events: &[Event], closed: &mut Vec<u64>) {
        // Each change has its connection, if that wants no invalidation for it.
        let (mut changes, mut skipped, mut is_flushed) = (Vec::new(), None, false);
        for event in if self.listens() { events } else { &[] } {
            match event {
                Event::Changed(key) if key.db != HIDDEN => changes.push((&key.name, skipped)),
                Event::Flushed(_) => is_flushed = true,
                Event::Writer(None) => skipped = None,
                Event::Writer(Some(writer)) => {
                    skipped = match *writer {
                        Writer::Connection(connection) => Some(connection),
                        Writer::Forward(id) => self.forwards.remove(&id),
                    }
                    .filter(|it| self.all.get(it).is_some_and(|tracker| tracker.mode.skips_own));
                }
                Event::Gap | Event::Stalled => {
                    closed.extend(self.all.keys());
                    closed.extend(self.all.values().filter_map(|tracker| tracker.mode.redirect));
                }
                _ => {}
            }
        }
        if is_flushed || changes.len() > MAX_CHANGES {
            self.invalidate_all();
        } else if !changes.is_empty() {
            changes.iter().for_each(|&(key, skipped)| self.invalidate(key, skipped));
            self.broadcast(changes);
        }
        self.evict(KEYS_PER_TURN);
        self.garbage.retain_mut(|keys| keys.nth(KEYS_PER_TURN).is_some());
    }

    /// Sends the invalidations that need not wait any more.
    pub fn send(
        &mut self,
        is_subscriber: impl Fn(u64) -> bool,
        pushes: &mut Vec<Push>,
        closed: &mut Vec<u64>,
    ) {
        while let Some(connection) = self.touched.pop_first() {
            let Some(tracker) = self.all.get_mut(&connection) else { continue };
            let Tracker { mode, replied, held, held_bytes, .. } = tracker;
            while let Some((_, [resp2, resp3])) = held.pop_front_if(|it| it.0 <= *replied) {
                *held_bytes -= resp2.len();
                let (to, resp2, resp3) = match mode.redirect {
                    Some(target) if !self.targets.contains(&target) => {
                        let broken = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{target}\r\n");
                        (connection, Bytes::new(), broken.into())
                    }
                    Some(target) if is_subscriber(target) => (target, resp2, resp3),
                    target => (target.unwrap_or(connection), Bytes::new(), resp3),
                };
                pushes.push(Push { to: [to].into(), resp2, resp3, confirms: None });
            }
            if *held_bytes > MAX_HELD_BYTES {
                closed.push(connection);
            }
        }
    }

    fn hold(&mut self, connection: u64, frames: Frames) {
        if let Some(tracker) = self.all.get_mut(&connection) {
            tracker.held_bytes += frames[0].len();
            tracker.held.push_back((tracker.announced, frames));
            self.touched.insert(connection);
        }
    }

    fn insert(&mut self, key: Bytes, connection: u64) {
        let (length, readers) = (key.len(), self.keys.entry(key).or_default());
        self.name_bytes += if readers.is_empty() { length } else { 0 };
        if let Err(at) = readers.binary_search(&connection) {
            readers.insert(at, connection);
            self.items += 1;
        }
        self.evict(1);
    }

    /// Invalidates keys while the table is too large, and up to `most` while it has too many.
    fn evict(&mut self, most: usize) {
        let kept = self.max_keys.unwrap_or(MAX_KEYS).max(self.keys.len().saturating_sub(most));
        let bytes = |it: &Self| it.name_bytes + it.keys.len() * KEY_BYTES + it.items * ITEM_BYTES;
        while (self.keys.len() > kept || bytes(self) > MAX_TABLE_BYTES)
            && let Some((key, _)) = self.keys.range(self.evicted.clone()..).chain(&self.keys).next()
        {
            self.evicted = key.clone();
            self.invalidate(&self.evicted.clone(), None);
        }
    }

    /// Tells the readers of a key. The one that is `skipped` keeps it, because it may have announced
    /// a later read already.
    fn invalidate(&mut self, key: &Bytes, skipped: Option<u64>) {
        let Some((key, readers)) = self.keys.remove_entry(key) else { return };
        self.items -= readers.len();
        self.name_bytes -= key.len();
        let frames = frames(&[&key]);
        for reader in readers {
            if skipped == Some(reader) {
                self.insert(key.clone(), reader);
            } else if self.all.get(&reader).is_some_and(|it| it.mode.prefixes.is_empty()) {
                self.hold(reader, frames.clone());
            }
        }
    }

    fn invalidate_all(&mut self) {
        self.garbage.push(mem::take(&mut self.keys).into_iter());
        (self.items, self.name_bytes) = (0, 0);
        for connection in self.all.keys().copied().collect::<Vec<_>>() {
            self.hold(connection, frames(&[]));
        }
    }

    /// Makes one invalidation for each prefix with changes.
    fn broadcast(&mut self, mut changes: Vec<(&Bytes, Option<u64>)>) {
        if self.prefixes.is_empty() {
            return;
        }
        changes.sort_unstable();
        let skipped: BTreeSet<_> = changes.iter().filter_map(|it| it.1).collect();
        let prefixes = mem::take(&mut self.prefixes);
        for (prefix, connections) in &prefixes {
            let rest = &changes[changes.partition_point(|it| it.0 < prefix)..];
            let without = |own: Option<u64>| {
                let matches = rest.iter().take_while(|it| it.0.starts_with(prefix));
                let others = matches.filter(|it| own.is_none() || it.1 != own);
                let mut keys: Vec<_> = others.map(|it| it.0).collect();
                keys.dedup();
                (!keys.is_empty()).then(|| frames(&keys))
            };
            let Some(shared) = without(None) else { continue };
            for &connection in connections {
                if !skipped.contains(&connection) {
                    self.hold(connection, shared.clone());
                } else if let Some(frames) = without(Some(connection)) {
                    self.hold(connection, frames);
                }
            }
        }
        self.prefixes = prefixes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Key;

    /// Connection 1 redirects to 2, and has begun to read `k`.
    fn reading() -> Trackers {
        let mut trackers = Trackers::default();
        trackers.on_note(1, Note::Mode(Some(Mode { redirect: Some(2), ..Mode::default() })));
        trackers.on_note(1, Note::Read(1, Some(vec!["k".into()])));
        trackers
    }

    /// Returns the connections that get a message, and those that are closed.
    fn turn(trackers: &mut Trackers, events: &[Event]) -> (Vec<u64>, Vec<u64>) {
        let (mut pushes, mut closed) = Default::default();
        trackers.on_events(events, &mut closed);
        trackers.send(|_| true, &mut pushes, &mut closed);
        (pushes.iter().map(|push| push.to[0]).collect(), closed)
    }

    #[test]
    fn an_invalidation_waits_for_earlier_reads_but_not_for_later_ones() {
        let trackers = &mut reading();
        assert_eq!(turn(trackers, &[Event::Changed(Key::new("k"))]), (vec![], vec![]));
        trackers.on_note(1, Note::Read(2, Some(vec![])));
        trackers.on_note(1, Note::Replied(1));
        assert_eq!(turn(trackers, &[]), (vec![2], vec![]));
    }

    #[test]
    fn a_gap_closes_both_connections() {
        for event in [Event::Gap, Event::Stalled] {
            assert_eq!(turn(&mut reading(), &[event]), (vec![], vec![1, 2]));
        }
    }

    #[test]
    fn the_table_and_the_waiting_invalidations_are_limited() {
        let (trackers, name) = (&mut reading(), Bytes::from(vec![0; 8 << 20]));
        trackers.on_note(1, Note::Read(2, Some((0..35).map(|cut| name.slice(cut..)).collect())));
        assert!(trackers.name_bytes <= MAX_TABLE_BYTES);
        assert_eq!(turn(trackers, &[]), (vec![], vec![1]));
        trackers.close(1);
        assert_eq!(trackers.counts(), Tracked::default());
    }
}
