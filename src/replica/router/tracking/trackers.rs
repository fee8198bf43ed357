//! CLIENT TRACKING: tells the clients of this node when keys change that they may have cached.
//!
//! A connection announces a read before it begins, and each turn takes such notes before it applies
//! entries. Wherever the read is served, it sees all entries that were applied here by then. So
//! every change that it misses finds its keys in the table.
//!
//! A change that the read does see may find them too, and ends their tracking. Therefore an
//! invalidation waits for the replies to all announced reads: it may be needless, but never early.
//!
//! A client must not read its cache between the reply to its own write and the invalidation. So an
//! invalidation passes the replies that aren't sent yet. If it has to wait for a read, a second one
//! stands right before the write's reply. On a follower, `delayed_replies` keeps that reply back.
//!
//! As in Redis, names are tracked without their database, and the keys of a connection that has
//! left stay until they change or are evicted.
//!
//! Each event names the request of its entry, so that NOLOOP can skip a client's own write.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::mem;

use bytes::Bytes;

use crate::replica::group::{SharedPush, Ticket};
use crate::request::event::{Event, put_bulk};
use crate::request::tracking::{Mode, Note, Tracked, Writer};
use crate::types::base::key::HIDDEN;

/// The default of `tracking-table-max-keys`.
const MAX_KEYS: usize = 1_000_000;

/// The limit on the memory of the table, and what a key and an item take besides the name.
const MAX_TABLE_BYTES: usize = 256 << 20;
const KEY_BYTES: usize = 128;
const ITEM_BYTES: usize = 16;

/// A connection is closed if more bytes of invalidations wait for its replies.
const MAX_HELD_BYTES: usize = 16 << 20;

/// While more bytes wait for all connections together, each may have only [`SCARCE_HELD_BYTES`].
const MAX_ALL_HELD_BYTES: usize = 256 << 20;
const SCARCE_HELD_BYTES: usize = 64 << 10;

/// Once the invalidations of a turn have taken this much memory, it invalidates all keys instead.
/// Each counts [`PUSH_BYTES`] for each receiver, and its keys once.
const MAX_TURN_BYTES: usize = 64 << 20;
const PUSH_BYTES: usize = 256;

/// More changes in one turn invalidate all keys, because matching them would take too long.
const MAX_CHANGES: usize = 100_000;

/// A turn frees this many keys of dropped tables, and evicts as many for a lowered limit.
const KEYS_PER_TURN: usize = 4096;

/// With more waiting invalidations, an own write counts as if they named all its keys.
const SEARCHED_INVALIDATIONS: usize = 64;

/// A push that precedes this request number precedes all replies that aren't sent yet.
const ALL_UNANSWERED: u64 = 0;

/// The beginnings of an invalidation in RESP2 and in RESP3. The list of its keys follows.
const RESP2_HEAD: &str = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
const RESP3_HEAD: &str = ">2\r\n$10\r\ninvalidate\r\n";

/// The encoded keys of an invalidation, which all its receivers share. `None` stands for all keys.
type KeyList = Option<Bytes>;

fn encode_keys(keys: &[&Bytes]) -> Bytes {
    let mut list = format!("*{}\r\n", keys.len()).into_bytes();
    for key in keys {
        put_bulk(&mut list, key);
    }
    list.into()
}

/// Makes the push of an invalidation for a connection.
fn push_of(to: u64, keys: KeyList) -> SharedPush {
    let (resp2, resp3) = match keys {
        Some(_) => (RESP2_HEAD.into(), RESP3_HEAD.into()),
        None => (format!("{RESP2_HEAD}$-1\r\n").into(), format!("{RESP3_HEAD}_\r\n").into()),
    };
    let tail = keys.unwrap_or_default();
    SharedPush { to: [to].into(), resp2, resp3, tail, ..SharedPush::default() }
}

/// Makes the push of an invalidation that precedes the reply to a request, for its own connection.
/// Only RESP3 has such a push.
fn push_before(ticket: Ticket, keys: KeyList) -> SharedPush {
    let precedes = Some(ticket.number);
    SharedPush { resp2: Bytes::new(), precedes, ..push_of(ticket.connection, keys) }
}

/// Makes the push which tells a connection that the target of its REDIRECT has closed.
fn broken_redirect(connection: u64, target: u64) -> SharedPush {
    let resp3 = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{target}\r\n").into();
    SharedPush { to: [connection].into(), resp3, ..SharedPush::default() }
}

/// A change of a key. Changes sort by their keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TrackedChange<'a> {
    key: &'a Bytes,
    /// The connection that has made it, if that wants no invalidation for its own writes.
    skipped: Option<u64>,
}

/// Encodes the keys with a prefix among sorted changes, without the changes that `reader` skips.
/// Returns `None` if no key is left.
fn encode_matches(changes: &[TrackedChange], prefix: &Bytes, reader: Option<u64>) -> Option<Bytes> {
    let start = changes.partition_point(|change| change.key < prefix);
    let matches = changes[start..].iter().take_while(|change| change.key.starts_with(prefix));
    let wanted = matches.filter(|change| reader.is_none() || change.skipped != reader);

    let mut keys: Vec<_> = wanted.map(|change| change.key).collect();
    keys.dedup();
    (!keys.is_empty()).then(|| encode_keys(&keys))
}

/// The write of a tracking connection, and the keys that it has changed. `None` stands for all keys.
struct OwnWrite<'a> {
    ticket: Ticket,
    keys: Option<Vec<&'a Bytes>>,
}

/// The size that an invalidation counts while it waits.
fn held_size(keys: &KeyList) -> usize {
    RESP2_HEAD.len() + keys.as_ref().map_or(0, Bytes::len)
}

/// A connection with tracking.
#[derive(Debug, Default)]
struct Tracker {
    mode: Mode,
    /// The numbers of its last announced read, and of the last with a reply.
    announced: u64,
    replied: u64,
    /// Invalidations, each after the number of the read whose reply it has to follow.
    held: VecDeque<(u64, KeyList)>,
    held_bytes: usize,
}

impl Tracker {
    /// Whether a waiting invalidation may name a key. It isn't searched in many, or in long lists.
    fn may_hold(&self, key: &Bytes) -> bool {
        if self.held.len() > SEARCHED_INVALIDATIONS || !self.mode.prefixes.is_empty() {
            return true;
        }
        let list = encode_keys(&[key]);
        self.held.iter().any(|(_, keys)| keys.as_ref().is_none_or(|keys| *keys == list))
    }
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
    /// The invalidations of this turn that don't wait for reads, because another one follows them.
    early: Vec<SharedPush>,
    /// The sum of [`Tracker::held_bytes`].
    held_bytes: usize,
    /// The memory of the invalidations that the changes of this turn have caused.
    turn_bytes: usize,
}

impl Trackers {
    /// Whether entries have to record their events.
    pub fn listens(&self) -> bool {
        !self.all.is_empty()
    }

    /// Whether a connection has turned tracking on.
    #[inline]
    pub fn has(&self, connection: u64) -> bool {
        self.all.contains_key(&connection)
    }

    pub fn counts(&self) -> Tracked {
        Tracked {
            clients: self.all.len() as u64,
            keys: self.keys.len() as u64,
            items: self.items as u64,
            prefixes: self.prefixes.len() as u64,
        }
    }

    pub fn on_note(&mut self, connection: u64, note: Note) {
        match note {
            Note::Limit(0) => self.max_keys = Some(usize::MAX),
            Note::Limit(keys) => self.max_keys = Some(keys),
            Note::Mode(Some(mode)) => self.turn_on(connection, mode),
            Note::Mode(None) => self.turn_off(connection),
            Note::Ended => self.close(connection),
            Note::Read(number, keys) => {
                let Some(tracker) = self.all.get_mut(&connection) else { return };
                tracker.announced = number;
                let Some(keys) = keys else { return self.hold(connection, None) };
                for key in keys {
                    self.insert(key, connection);
                }
            }
            Note::Untracked(keys) => self.invalidate_behind_reads(connection, Some(keys)),
            Note::Replied(number) => {
                let Some(tracker) = self.all.get_mut(&connection) else { return };
                tracker.replied = number;
                if !tracker.held.is_empty() {
                    self.touched.insert(connection);
                }
            }
        }
    }

    /// Whether a connection may cache the reply to its next request, and needs its keys tracked for that.
    #[inline]
    pub fn awaits_cached_reply(&self, connection: u64) -> bool {
        let tracker = self.all.get(&connection);
        tracker.is_some_and(|tracker| {
            tracker.announced > tracker.replied && tracker.mode.prefixes.is_empty()
        })
    }

    /// Invalidates keys for one connection, right behind the replies to its reads. `None` stands for all
    /// keys.
    pub fn invalidate_behind_reads(&mut self, connection: u64, keys: Option<Vec<Bytes>>) {
        let list = keys.map(|keys| encode_keys(&Vec::from_iter(&keys)));
        self.hold(connection, list);
    }

    fn turn_on(&mut self, connection: u64, mode: Mode) {
        self.targets.extend(mode.redirect);
        for prefix in &mode.prefixes {
            self.prefixes.entry(prefix.clone()).or_default().insert(connection);
        }
        self.all.entry(connection).or_default().mode = mode;
    }

    fn turn_off(&mut self, connection: u64) {
        let Some(tracker) = self.all.remove(&connection) else { return };
        self.held_bytes -= tracker.held_bytes;
        for prefix in &tracker.mode.prefixes {
            let Some(connections) = self.prefixes.get_mut(prefix) else { continue };
            connections.remove(&connection);
            if connections.is_empty() {
                self.prefixes.remove(prefix);
            }
        }

        // Without a connection to tell, this only drops the table.
        if self.all.is_empty() {
            self.invalidate_all();
        }
    }

    /// Forgets a closed connection.
    pub fn close(&mut self, connection: u64) {
        self.targets.remove(&connection);
        self.turn_off(connection);
    }

    /// Returns the invalidation of all keys, for a write that is answered before it is applied here.
    pub fn invalidate_unseen(&self, write: Ticket) -> Option<SharedPush> {
        let mode = &self.all.get(&write.connection)?.mode;
        (mode.redirect.is_none() && !mode.skips_own).then(|| push_before(write, None))
    }

    /// Makes the invalidations for the events of a turn, and shrinks the table if it is too large.
    /// If this node has missed events or can't follow the log, it doesn't know which keys have
    /// changed. Then it adds all tracking connections and their REDIRECT targets to `closed`.
    pub fn on_events(&mut self, events: &[Event], closed: &mut Vec<u64>) {
        let events = if self.listens() { events } else { &[] };
        let mut changes = Vec::new();
        let mut own_writes = Vec::<OwnWrite>::new();
        let mut is_flushed = false;

        // These two describe the last `Event::Writer`, which has caused the events after it.
        // `skipped` is its connection if that has NOLOOP. `is_own` says that it is the last of
        // `own_writes`.
        let mut skipped = None;
        let mut is_own = false;
        for event in events {
            let own_keys = own_writes.last_mut().filter(|_| is_own).map(|write| &mut write.keys);
            match event {
                Event::Changed(key) | Event::Removed(key) if key.db != HIDDEN => {
                    changes.push(TrackedChange { key: &key.name, skipped });
                    if let Some(Some(keys)) = own_keys {
                        keys.push(&key.name);
                    }
                }
                Event::Flushed(_) => {
                    is_flushed = true;
                    if let Some(keys) = own_keys {
                        *keys = None;
                    }
                }
                Event::Writer(writer) => {
                    skipped = None;
                    is_own = false;
                    let Some(Writer::Request { connection, number }) = *writer else { continue };
                    let ticket = Ticket { connection, number };
                    let Some(tracker) = self.all.get(&ticket.connection) else { continue };
                    if tracker.mode.skips_own {
                        skipped = Some(ticket.connection);
                    } else if tracker.mode.redirect.is_none() {
                        is_own = true;
                        own_writes.push(OwnWrite { ticket, keys: Some(Vec::new()) });
                    }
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
        } else {
            self.invalidate_changed(changes);
        }

        // Freeing a large table at once would hold up the turn. `nth` drops the keys that it skips.
        self.evict(KEYS_PER_TURN);
        self.garbage.retain_mut(|keys| keys.nth(KEYS_PER_TURN).is_some());

        for write in own_writes {
            self.invalidate_early(write);
        }
    }

    /// Invalidates those keys of a write before its reply whose usual invalidation may come later.
    fn invalidate_early(&mut self, OwnWrite { ticket, keys }: OwnWrite) {
        let tracker = &self.all[&ticket.connection];
        if tracker.held.back().is_none_or(|(read, _)| *read <= tracker.replied) {
            return;
        }

        let mut keys = keys.filter(|keys| keys.len() <= KEYS_PER_TURN);
        if let Some(keys) = &mut keys {
            keys.retain(|key| tracker.may_hold(key));
            if keys.is_empty() {
                return;
            }
        }
        self.early.push(push_before(ticket, keys.map(|keys| encode_keys(&keys))));
    }

    /// Sends the invalidations whose reads have been answered. Adds the connections to `closed` for
    /// which too many bytes of invalidations still wait.
    pub fn send(
        &mut self,
        is_subscriber: impl Fn(u64) -> bool,
        pushes: &mut Vec<SharedPush>,
        closed: &mut Vec<u64>,
    ) {
        pushes.append(&mut self.early);

        let mut holders = Vec::new();
        while let Some(connection) = self.touched.pop_first() {
            let Some(tracker) = self.all.get_mut(&connection) else { continue };
            let Tracker { mode, replied, held, held_bytes, .. } = tracker;
            while let Some((_, keys)) = held.pop_front_if(|(read, _)| *read <= *replied) {
                *held_bytes -= held_size(&keys);
                self.held_bytes -= held_size(&keys);
                pushes.push(match mode.redirect {
                    Some(target) if !self.targets.contains(&target) => {
                        broken_redirect(connection, target)
                    }
                    Some(target) if is_subscriber(target) => push_of(target, keys),
                    // In RESP2, only a subscriber can get a push.
                    Some(target) => SharedPush { resp2: Bytes::new(), ..push_of(target, keys) },
                    None => push_before(Ticket { connection, number: ALL_UNANSWERED }, keys),
                });
            }
            if *held_bytes > SCARCE_HELD_BYTES {
                holders.push((*held_bytes, connection));
            }
        }

        let is_scarce = self.held_bytes > MAX_ALL_HELD_BYTES;
        for (bytes, connection) in holders {
            if is_scarce || bytes > MAX_HELD_BYTES {
                closed.push(connection);
            }
        }
    }

    /// Makes the invalidations for changed keys. Once they take too much memory, it stops and
    /// invalidates all keys.
    fn invalidate_changed(&mut self, changes: Vec<TrackedChange>) {
        self.turn_bytes = 0;
        for &TrackedChange { key, skipped } in &changes {
            self.invalidate(key, skipped);
            if self.turn_bytes > MAX_TURN_BYTES {
                return self.invalidate_all();
            }
        }

        self.broadcast(changes);
        if self.turn_bytes > MAX_TURN_BYTES {
            self.invalidate_all();
        }
    }

    fn hold(&mut self, connection: u64, keys: KeyList) {
        if let Some(tracker) = self.all.get_mut(&connection) {
            tracker.held_bytes += held_size(&keys);
            self.held_bytes += held_size(&keys);
            self.turn_bytes += PUSH_BYTES;
            tracker.held.push_back((tracker.announced, keys));
            self.touched.insert(connection);
        }
    }

    fn insert(&mut self, key: Bytes, connection: u64) {
        let length = key.len();
        let readers = self.keys.entry(key).or_default();
        if readers.is_empty() {
            self.name_bytes += length;
        }
        if let Err(at) = readers.binary_search(&connection) {
            readers.insert(at, connection);
            self.items += 1;
        }
        self.evict(1);
    }

    fn table_bytes(&self) -> usize {
        self.name_bytes + self.keys.len() * KEY_BYTES + self.items * ITEM_BYTES
    }

    /// Invalidates keys while the table is too large, and up to `most` while it has too many.
    fn evict(&mut self, most: usize) {
        let kept = self.max_keys.unwrap_or(MAX_KEYS).max(self.keys.len().saturating_sub(most));
        while self.keys.len() > kept || self.table_bytes() > MAX_TABLE_BYTES {
            let next = self.keys.range(self.evicted.clone()..).next();
            let Some((key, _)) = next.or_else(|| self.keys.first_key_value()) else { break };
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

        let list = encode_keys(&[&key]);
        self.turn_bytes += list.len();
        for reader in readers {
            if skipped == Some(reader) {
                self.insert(key.clone(), reader);
            } else if self.all.get(&reader).is_some_and(|tracker| tracker.mode.prefixes.is_empty())
            {
                self.hold(reader, Some(list.clone()));
            }
        }
    }

    fn invalidate_all(&mut self) {
        self.garbage.push(mem::take(&mut self.keys).into_iter());
        self.items = 0;
        self.name_bytes = 0;
        for connection in self.all.keys().copied().collect::<Vec<_>>() {
            self.hold(connection, None);
        }
    }

    /// Makes one invalidation for each prefix with changes, until the turn has made too many.
    fn broadcast(&mut self, mut changes: Vec<TrackedChange>) {
        if self.prefixes.is_empty() || changes.is_empty() {
            return;
        }

        changes.sort_unstable();
        let skipped: BTreeSet<_> = changes.iter().filter_map(|change| change.skipped).collect();
        let prefixes = mem::take(&mut self.prefixes);
        'prefixes: for (prefix, connections) in &prefixes {
            let Some(shared) = encode_matches(&changes, prefix, None) else { continue };
            self.turn_bytes += shared.len();

            for &connection in connections {
                if self.turn_bytes > MAX_TURN_BYTES {
                    break 'prefixes;
                }
                // A connection that skips its own writes needs a list of its own.
                if !skipped.contains(&connection) {
                    self.hold(connection, Some(shared.clone()));
                } else if let Some(own) = encode_matches(&changes, prefix, Some(connection)) {
                    self.turn_bytes += own.len();
                    self.hold(connection, Some(own));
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
        let mut pushes = Vec::new();
        let mut closed = Vec::new();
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

    /// Each connection has a prefix of its own, and all prefixes match.
    #[test]
    fn a_turn_invalidates_all_keys_instead_of_making_too_many_lists() {
        let mut trackers = Trackers::default();
        let name = "k".repeat(1 << 20);
        for connection in 1..=200 {
            let prefixes = [name[..connection].to_owned().into()].into();
            let mode = Mode { prefixes, ..Mode::default() };
            trackers.on_note(connection as u64, Note::Mode(Some(mode)));
        }

        let mut pushes = Vec::new();
        let mut closed = Vec::new();
        trackers.on_events(&[Event::Changed(Key::new(name))], &mut closed);
        trackers.send(|_| true, &mut pushes, &mut closed);

        assert!(pushes.iter().map(|push| push.tail.len()).sum::<usize>() <= MAX_TURN_BYTES);
        let of_all_keys = pushes.iter().filter(|push| push.resp3.ends_with(b"_\r\n"));
        assert_eq!((of_all_keys.count(), closed.len()), (200, 0));
    }

    #[test]
    fn the_waiting_invalidations_of_all_connections_are_limited_together() {
        let mut trackers = Trackers::default();
        let name = Bytes::from(vec![0; 8 << 20]);
        for (connections, expected) in [(1..=30, 0), (31..=40, 10)] {
            for connection in connections {
                trackers.on_note(connection, Note::Mode(Some(Mode::default())));
                trackers.on_note(connection, Note::Read(1, Some(vec![name.clone()])));
            }
            let (_, closed) = turn(&mut trackers, &[Event::Changed(Key::new(name.clone()))]);
            assert_eq!(closed.len(), expected);
        }

        for connection in 1..=40 {
            trackers.close(connection);
        }
        assert_eq!(trackers.held_bytes, 0);
    }

    #[test]
    fn the_table_and_the_waiting_invalidations_are_limited() {
        let trackers = &mut reading();
        let name = Bytes::from(vec![0; 8 << 20]);
        trackers.on_note(1, Note::Read(2, Some((0..35).map(|cut| name.slice(cut..)).collect())));
        assert!(trackers.name_bytes <= MAX_TABLE_BYTES);
        assert_eq!(turn(trackers, &[]), (vec![], vec![1]));

        trackers.close(1);
        assert_eq!(trackers.counts(), Tracked::default());
    }
}
