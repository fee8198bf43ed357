//! The queues in which blocked clients wait for a key.
//!
//! A key has a queue for each *query*, a read that counts how many waiters of one kind the key can
//! serve. The waiters of a list share a queue, and so do those of one consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::replica::group::Group;
use crate::request::{Answer, Batch, Call, Command, Key, Reply, Value};

/// The memory that a waiter takes for each of its keys, besides the arguments.
const KEY_BYTES: usize = 1 << 10;

/// A waiter's place in its queues. Older waiters have lower places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    /// The waiter's number in the order of arrival.
    pub arrival: u64,
    pub connection: u64,
}

/// The waiters that have the same query.
#[derive(Debug)]
pub struct WaitQueue {
    pub query: Batch,
    pub places: BTreeSet<QueuePosition>,
}

impl WaitQueue {
    /// The number of waiters that the key can serve now. No entry may be applied in part.
    pub fn servable(&self, group: &Group) -> usize {
        // The refusal of their attempts sends the waiters to the slot's next owner.
        if group.fsm().refuses(&self.query) {
            return usize::MAX;
        }
        count_in(&group.fsm().query(&self.query, 0))
    }
}

/// Reads the reply to a query. A key of another type gives an error, and serves no waiter.
pub fn count_in(reply: &Reply) -> usize {
    match reply {
        Reply::Answers(answers) if let [Answer::Value(Value::Integer(count))] = answers[..] => {
            count as usize
        }
        _ => 0,
    }
}

/// The arguments of a query, which identify its queue among those of its key.
type QueryName = Vec<Bytes>;

/// Selects one queue of a key, or all of them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selection {
    key: Key,
    /// `None` selects all queues.
    query: Option<QueryName>,
}

impl Selection {
    pub fn of_key(key: &Key) -> Self {
        Self { key: key.clone(), query: None }
    }

    pub fn of_query(query: &Call) -> Self {
        Self { key: key_of(query).clone(), query: Some(name_of(query)) }
    }
}

/// The queues of each key. No queue is empty.
#[derive(Debug, Default)]
pub struct WaitQueues(HashMap<Key, BTreeMap<QueryName, WaitQueue>, FixedState>);

pub fn key_of(query: &Call) -> &Key {
    let (key, _) = &query.keys()[0];
    key
}

fn name_of(query: &Call) -> QueryName {
    (0..query.args().len()).map(|i| query.args().bytes(i)).collect()
}

/// The memory of a waiter that is in the queues of these queries.
pub fn size_bytes(call: &Call, queries: &[Call]) -> usize {
    let sizes = queries.iter().map(|query| KEY_BYTES + query.args().size_bytes());
    call.args().size_bytes() + sizes.sum::<usize>()
}

impl WaitQueues {
    /// `seed` keeps clients from choosing keys whose hashes collide.
    pub fn new(seed: u64) -> Self {
        Self(HashMap::with_hasher(FixedState::with_seed(seed)))
    }

    pub fn has(&self, key: &Key) -> bool {
        self.0.contains_key(key)
    }

    /// Whether any key of a call has waiters.
    pub fn has_any_of(&self, call: &Call) -> bool {
        call.keys().iter().any(|(key, _)| self.has(key))
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.0.keys()
    }

    pub fn of_key(&self, key: &Key) -> impl Iterator<Item = &WaitQueue> {
        self.0.get(key).into_iter().flat_map(BTreeMap::values)
    }

    pub fn of_query(&self, query: &Call) -> Option<&WaitQueue> {
        self.0.get(key_of(query))?.get(&name_of(query))
    }

    pub fn selected(&self, selection: &Selection) -> impl Iterator<Item = &WaitQueue> {
        let names = match &selection.query {
            Some(name) => (Bound::Included(name), Bound::Included(name)),
            None => (Bound::Unbounded, Bound::Unbounded),
        };
        let queues = self.0.get(&selection.key).map(|queues| queues.range::<QueryName, _>(names));
        queues.into_iter().flatten().map(|(_, queue)| queue)
    }

    pub fn join(&mut self, query: &Call, place: QueuePosition) {
        let new =
            || WaitQueue { query: Batch::of(Command::Call(query.clone())), places: [].into() };
        let queues = self.0.entry(key_of(query).clone()).or_default();
        queues.entry(name_of(query)).or_insert_with(new).places.insert(place);
    }

    /// Removes a waiter from a queue. Returns whether others remain in it.
    pub fn leave(&mut self, query: &Call, place: QueuePosition) -> bool {
        let key = key_of(query);
        let name = name_of(query);
        let Some(queues) = self.0.get_mut(key) else { return false };
        let Some(queue) = queues.get_mut(&name) else { return false };
        queue.places.remove(&place);
        if !queue.places.is_empty() {
            return true;
        }

        queues.remove(&name);
        if queues.is_empty() {
            self.0.remove(key);
        }
        false
    }
}
