//! Finds the connections that get a message, and encodes it once for all of them.
//!
//! Consecutive messages for the same topic become one push, so a front end visits each subscriber
//! once for all of them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::request::call::pubsub::{Topic, TopicKind};
use crate::request::event::{Push, put_bulk};
use crate::request::glob::Pattern;

/// No further message joins a push of this size.
const PUSH_BYTES: usize = 64 << 10;

/// Copying or comparing this many bytes is as much work as a push to one connection.
const BYTES_PER_STEP: usize = 256;

/// The connections that subscribe to each name, for each kind of topic.
#[derive(Debug, Default)]
pub struct Audiences([BTreeMap<Bytes, BTreeSet<u64>>; 3]);

/// The messages for one topic, in RESP2 and in RESP3.
struct Frames<'a>(&'a BTreeSet<u64>, [Vec<u8>; 2]);

/// Collects messages while no subscription changes.
pub struct Delivery<'a> {
    audiences: &'a Audiences,
    frames: Vec<Frames<'a>>,
    /// The number of messages, each counted once for each receiver.
    pub count: u64,
}

impl Audiences {
    pub fn add(&mut self, (kind, name): &Topic, connection: u64) {
        self.0[*kind as usize].entry(name.clone()).or_default().insert(connection);
    }

    pub fn remove(&mut self, (kind, name): &Topic, connection: u64) {
        let all = &mut self.0[*kind as usize];
        if all.get_mut(name).is_some_and(|it| it.remove(&connection) && it.is_empty()) {
            all.remove(name);
        }
    }

    /// The number of topics of each kind.
    pub fn counts(&self) -> [u64; 3] {
        self.0.each_ref().map(|all| all.len() as u64)
    }

    pub fn begin_delivery(&self) -> Delivery<'_> {
        Delivery { audiences: self, frames: Vec::new(), count: 0 }
    }
}

impl<'a> Delivery<'a> {
    /// Adds a message. Returns the steps of work that it causes here and in the front ends.
    pub fn add(&mut self, channel: &[u8], payload: &[u8], is_shard: bool) -> usize {
        let Audiences(all) = self.audiences;
        let (kind, title) =
            if is_shard { (TopicKind::Shard, "smessage") } else { (TopicKind::Channel, "message") };
        let audience = all[kind as usize].get(channel);
        let mut steps =
            audience.map_or(1, |to| self.put(to, &[title.as_bytes(), channel, payload]));
        for (pattern, to) in all[TopicKind::Pattern as usize].iter().take_while(|_| !is_shard) {
            steps += 1 + pattern.len() * channel.len() / BYTES_PER_STEP;
            if Pattern::new(pattern).matches(channel) {
                steps += self.put(to, &[b"pmessage", pattern, channel, payload]);
            }
        }
        steps
    }

    fn put(&mut self, to: &'a BTreeSet<u64>, parts: &[&[u8]]) -> usize {
        let last = self.frames.pop_if(|it| std::ptr::eq(it.0, to) && it.1[0].len() < PUSH_BYTES);
        let steps = if last.is_some() { 1 } else { to.len() };
        let [mut resp2, mut resp3] = last.map(|it| it.1).unwrap_or_default();
        let start = resp2.len();
        resp2.reserve(parts.iter().map(|part| part.len() + 16).sum());
        resp2.extend([b'*', b'0' + parts.len() as u8, b'\r', b'\n']);
        parts.iter().for_each(|part| put_bulk(&mut resp2, part));
        resp3.extend_from_slice(&resp2[start..]);
        resp3[start] = b'>';
        let bytes = resp2.len() - start;
        self.frames.push(Frames(to, [resp2, resp3]));
        self.count += to.len() as u64;
        steps + bytes / BYTES_PER_STEP
    }

    pub fn into_pushes(self) -> impl Iterator<Item = Push> {
        self.frames.into_iter().map(|Frames(to, [resp2, resp3])| Push {
            confirms: None,
            to: to.iter().copied().collect(),
            resp2: resp2.into(),
            resp3: resp3.into(),
        })
    }
}
