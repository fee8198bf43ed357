//! The messages that wait until the SUBSCRIBE of their connection is confirmed.
//!
//! Once a connection has such a message, its messages on other topics queue behind it, so that it
//! gets all of them in the order of the log.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::topics::TopicState;
use crate::replica::group::SharedPush;
use crate::request::call::pubsub::Topic;
use crate::request::event::MAX_PUSHED_BYTES;

/// The limit on the memory of all held messages. One that several connections share counts once.
const MAX_BYTES: usize = 128 << 20;

/// The memory that a message takes for each of its connections, and once besides its bytes.
const PLACE_BYTES: usize = 16;
const MESSAGE_BYTES: usize = 256;

#[derive(Debug)]
struct Message {
    topic: Topic,
    push: SharedPush,
}

impl Message {
    fn size_bytes(&self) -> usize {
        MESSAGE_BYTES + self.push.resp3.len() + self.push.tail.len()
    }

    fn push_to(&self, connection: u64) -> SharedPush {
        SharedPush { to: [connection].into(), ..self.push.clone() }
    }
}

#[derive(Debug, Default)]
struct MessageQueue {
    /// Number of the connection's requests for which messages are collected.
    requests: usize,
    messages: VecDeque<Rc<Message>>,
    bytes: usize,
}

/// The queues of the connections that collect messages.
#[derive(Debug, Default)]
pub struct HeldMessages {
    queues: BTreeMap<u64, MessageQueue>,
    bytes: usize,
    /// The connections whose messages have exceeded a limit. They have to be closed.
    pub overflowed: Vec<u64>,
}

impl HeldMessages {
    /// Notes that a connection collects messages for one more request.
    pub fn begin(&mut self, connection: u64) {
        self.queues.entry(connection).or_default().requests += 1;
    }

    /// Notes that such a request has ended. [`Self::release`] has to follow.
    pub fn end(&mut self, connection: u64) {
        if let Some(queue) = self.queues.get_mut(&connection) {
            queue.requests = queue.requests.saturating_sub(1);
        }
    }

    /// Keeps a push for the receivers that have to wait, and returns it for the others.
    pub fn filter(
        &mut self,
        topic: Topic,
        mut push: SharedPush,
        state: impl Fn(u64, &Topic) -> TopicState,
    ) -> Option<SharedPush> {
        let waits = |connection: &u64| {
            self.queues.get(connection).is_some_and(|queue| {
                !queue.messages.is_empty() || state(*connection, &topic) != TopicState::Live
            })
        };
        if self.queues.is_empty() || !push.to.iter().any(waits) {
            return Some(push);
        }

        let (waiting, others): (Vec<u64>, Vec<u64>) = push.to.iter().copied().partition(waits);
        push.to = others.into();
        let message = Rc::new(Message { topic, push: push.clone() });
        self.bytes += message.size_bytes() + waiting.len() * PLACE_BYTES;

        for connection in waiting {
            let queue = self.queues.get_mut(&connection).expect("a waiting receiver has a queue");
            queue.messages.push_back(Rc::clone(&message));
            queue.bytes += message.size_bytes();
            if queue.bytes > MAX_PUSHED_BYTES || self.bytes > MAX_BYTES {
                self.overflowed.push(connection);
            }
        }
        (!push.to.is_empty()).then_some(push)
    }

    /// Sends the messages of a connection up to the first that has to wait, and drops those of its
    /// ended subscriptions.
    pub fn release(
        &mut self,
        connection: u64,
        state: impl Fn(&Topic) -> TopicState,
        pushes: &mut Vec<SharedPush>,
    ) {
        let Some(queue) = self.queues.get_mut(&connection) else { return };
        let is_last = queue.requests == 0;
        let is_decided =
            |message: &mut Rc<Message>| is_last || state(&message.topic) != TopicState::Awaited;
        while let Some(message) = queue.messages.pop_front_if(is_decided) {
            if state(&message.topic) == TopicState::Live {
                pushes.push(message.push_to(connection));
            }
            queue.bytes -= message.size_bytes();
            self.bytes -= freed_bytes(message);
        }

        if is_last {
            self.queues.remove(&connection);
        }
    }

    /// Sends the messages on the topics that a connection is about to leave, ahead of the others.
    pub fn release_leaving(
        &mut self,
        connection: u64,
        is_leaving: impl Fn(&Topic) -> bool,
        pushes: &mut Vec<SharedPush>,
    ) {
        let Some(queue) = self.queues.get_mut(&connection) else { return };
        for message in std::mem::take(&mut queue.messages) {
            if is_leaving(&message.topic) {
                pushes.push(message.push_to(connection));
                queue.bytes -= message.size_bytes();
                self.bytes -= freed_bytes(message);
            } else {
                queue.messages.push_back(message);
            }
        }
    }

    /// Drops the messages of a connection that has ended.
    pub fn close(&mut self, connection: u64) {
        let Some(queue) = self.queues.remove(&connection) else { return };
        for message in queue.messages {
            self.bytes -= freed_bytes(message);
        }
    }
}

/// Drops a message for one connection, and returns the memory that this frees.
fn freed_bytes(message: Rc<Message>) -> usize {
    PLACE_BYTES + Rc::into_inner(message).map_or(0, |last| last.size_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::call::pubsub::TopicKind;

    #[test]
    fn a_shared_message_counts_once_and_each_connection_has_a_limit() {
        let mut held = HeldMessages::default();
        for connection in 1..=100 {
            held.begin(connection);
        }

        let tail = bytes::Bytes::from(vec![0; 10 << 20]);
        for expected in [0, 0, 0, 100] {
            let push =
                SharedPush { to: (0..=100).collect(), tail: tail.clone(), ..Default::default() };
            let topic = (TopicKind::Channel, "news".into());
            let rest = held.filter(topic, push, |_, _| TopicState::Awaited).unwrap();
            assert_eq!((&rest.to[..], held.overflowed.len()), (&[0][..], expected));
        }

        for connection in 1..=100 {
            held.close(connection);
        }
        assert_eq!(held.bytes, 0);
    }
}
