//! Finds the connections that get a message, and encodes it once for all of them.
//!
//! Consecutive messages for the same topic become one push, so the front end visits each subscriber
//! once for all of them. A large message is in memory only once, however many patterns match it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::replica::group::SharedPush;
use crate::request::call::pubsub::{Topic, TopicKind};
use crate::request::event::put_bulk;
use crate::request::glob::Pattern;

/// No further message joins a push of this size.
const PUSH_BYTES: usize = 64 << 10;

/// A message is copied into its pushes until the copies have this size. Further pushes share it.
const COPIED_BYTES: usize = 16 << 10;

/// Copying or comparing this many bytes is as much work as a push to one connection.
const BYTES_PER_STEP: usize = 256;

/// The space that is reserved for the length and the line ends of a bulk string.
const BULK_FRAMING_BYTES: usize = 16;

/// The connections that subscribe to each name, for each kind of topic.
#[derive(Debug, Default)]
pub struct Audiences([BTreeMap<Bytes, BTreeSet<u64>>; TopicKind::ALL.len()]);

/// The messages for one topic, with the fields of their [`SharedPush`].
struct Frames<'a> {
    kind: TopicKind,
    name: &'a Bytes,
    to: &'a BTreeSet<u64>,
    resp2: Vec<u8>,
    resp3: Vec<u8>,
    tail: Bytes,
}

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
        let Some(audience) = all.get_mut(name) else { return };
        audience.remove(&connection);
        if audience.is_empty() {
            all.remove(name);
        }
    }

    /// The numbers of channels, patterns and shard channels, at all ports together.
    pub fn counts(&self) -> [u64; 3] {
        let mut counts = [0; 3];
        for (kind, all) in TopicKind::ALL.iter().zip(&self.0) {
            counts[kind.at_usual_port() as usize] += all.len() as u64;
        }
        counts
    }

    pub fn begin_delivery(&self) -> Delivery<'_> {
        Delivery { audiences: self, frames: Vec::new(), count: 0 }
    }
}

impl<'a> Delivery<'a> {
    /// Adds a message. Returns the steps of work that it causes here and in the front end.
    pub fn add(&mut self, channel: &[u8], payload: &[u8], is_shard: bool) -> usize {
        let mut body = Body::new(channel, payload);
        // Patterns don't apply to shard channels.
        if is_shard {
            return self.add_to_channel(TopicKind::Shard, &mut body);
        }
        let steps = self.add_to_channel(TopicKind::Channel, &mut body);
        steps + self.add_to_patterns(TopicKind::Pattern, &mut body)
    }

    /// Adds an event of this node as a sentinel, for the subscribers at all ports.
    pub fn add_sentinel_event(&mut self, channel: &[u8], payload: &[u8]) {
        let is_shard = false;
        self.add(channel, payload, is_shard);

        let mut body = Body::new(channel, payload);
        self.add_to_channel(TopicKind::SentinelChannel, &mut body);
        self.add_to_patterns(TopicKind::SentinelPattern, &mut body);
    }

    /// Adds a message for the subscribers of its channel, and returns the steps of work.
    fn add_to_channel(&mut self, kind: TopicKind, body: &mut Body) -> usize {
        let Audiences(all) = self.audiences;
        let title = if kind == TopicKind::Shard { "smessage" } else { "message" };
        match all[kind as usize].get_key_value(body.channel) {
            Some(audience) => self.put(kind, audience, &[title.as_bytes()], body),
            None => 1,
        }
    }

    /// Adds a message for the subscribers of the matching patterns, and returns the steps of work.
    fn add_to_patterns(&mut self, kind: TopicKind, body: &mut Body) -> usize {
        let Audiences(all) = self.audiences;
        let mut steps = 0;
        for (pattern, to) in &all[kind as usize] {
            steps += 1 + pattern.len() * body.channel.len() / BYTES_PER_STEP;
            if Pattern::new(pattern).matches(body.channel) {
                steps += self.put(kind, (pattern, to), &[b"pmessage", pattern], body);
            }
        }
        steps
    }

    /// Adds a message for one topic. `head` has the parts before its body. Returns the work that
    /// this counts for, in steps.
    fn put(
        &mut self,
        kind: TopicKind,
        (name, to): (&'a Bytes, &'a BTreeSet<u64>),
        head: &[&[u8]],
        body: &mut Body,
    ) -> usize {
        // The message joins the last push if that is for the same topic, and can still grow.
        let last = self.frames.pop_if(|last| {
            std::ptr::eq(last.to, to) && last.tail.is_empty() && last.resp2.len() < PUSH_BYTES
        });
        let steps = if last.is_some() { 1 } else { to.len() };
        let (mut resp2, mut resp3) = last.map(|last| (last.resp2, last.resp3)).unwrap_or_default();

        // The frame is an array of the head's parts, the channel and the payload.
        let start = resp2.len();
        let head_bytes: usize = head.iter().map(|part| part.len() + BULK_FRAMING_BYTES).sum();
        resp2.reserve(head_bytes + body.copy_bytes());
        let part_count = head.len() as u8 + 2;
        resp2.extend([b'*', b'0' + part_count, b'\r', b'\n']);
        for part in head {
            put_bulk(&mut resp2, part);
        }
        let tail = body.copy_or_share(&mut resp2);

        // RESP3 differs only in the first byte, which makes the array a push.
        resp3.extend_from_slice(&resp2[start..]);
        resp3[start] = b'>';

        let bytes = resp2.len() - start + tail.len();
        self.frames.push(Frames { kind, name, to, resp2, resp3, tail });
        self.count += to.len() as u64;
        steps + bytes / BYTES_PER_STEP
    }

    /// Returns the pushes, each with the topic by which its receivers get it.
    pub fn into_pushes(self) -> impl Iterator<Item = (Topic, SharedPush)> {
        self.frames.into_iter().map(|Frames { kind, name, to, resp2, resp3, tail }| {
            let push = SharedPush {
                to: to.iter().copied().collect(),
                resp2: resp2.into(),
                resp3: resp3.into(),
                tail,
                ..SharedPush::default()
            };
            ((kind, name.clone()), push)
        })
    }
}

/// The end of a message, which is the same for all topics and both protocols.
struct Body<'a> {
    channel: &'a [u8],
    payload: &'a [u8],
    /// The size of its copies so far.
    copied_bytes: usize,
    /// Its encoding, once a push shares it.
    shared: Option<Bytes>,
}

impl<'a> Body<'a> {
    fn new(channel: &'a [u8], payload: &'a [u8]) -> Self {
        Self { channel, payload, copied_bytes: 0, shared: None }
    }

    fn size_bytes(&self) -> usize {
        self.channel.len() + self.payload.len() + 2 * BULK_FRAMING_BYTES
    }

    /// The size of the next copy, or 0 if the body has to be shared.
    fn copy_bytes(&self) -> usize {
        let bytes = self.size_bytes();
        if self.copied_bytes + bytes <= COPIED_BYTES { bytes } else { 0 }
    }

    /// Appends the body to a frame, or returns it as the frame's tail.
    fn copy_or_share(&mut self, frame: &mut Vec<u8>) -> Bytes {
        if self.copy_bytes() > 0 {
            self.copied_bytes += self.size_bytes();
            self.encode(frame);
            return Bytes::new();
        }

        if self.shared.is_none() {
            let mut tail = Vec::with_capacity(self.size_bytes());
            self.encode(&mut tail);
            self.shared = Some(tail.into());
        }
        self.shared.clone().unwrap_or_default()
    }

    fn encode(&self, buffer: &mut Vec<u8>) {
        put_bulk(buffer, self.channel);
        put_bulk(buffer, self.payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_takes_its_memory_once_for_all_patterns_and_both_protocols() {
        let mut audiences = Audiences::default();
        audiences.add(&(TopicKind::Channel, "news".into()), 0);
        for stars in 1..=100 {
            audiences.add(&(TopicKind::Pattern, "*".repeat(stars).into()), stars as u64);
        }

        for length in [0, 5000, 1 << 20] {
            let mut delivery = audiences.begin_delivery();
            let payload = "x".repeat(length);
            delivery.add(b"news", payload.as_bytes(), false);
            let pushes = Vec::from_iter(delivery.into_pushes().map(|(_, push)| push));
            let parts = pushes.iter().flat_map(|push| [&push.resp2, &push.resp3, &push.tail]);
            let memory = BTreeMap::from_iter(parts.map(|part| (part.as_ptr(), part.len())));
            assert!(memory.values().sum::<usize>() < length + 4 * COPIED_BYTES, "{length}");

            let body = format!("$4\r\nnews\r\n${length}\r\n{payload}\r\n");
            assert!(pushes[0].joined(false) == format!("*3\r\n$7\r\nmessage\r\n{body}"));
            let head = format!(">4\r\n$8\r\npmessage\r\n$100\r\n{}\r\n", "*".repeat(100));
            assert!(pushes[100].joined(true) == head + &body);
        }
    }
}
