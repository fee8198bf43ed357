//! The replies of one connection, in the order of its requests.
//!
//! Each request has a slot, in which its reply waits until all earlier ones are encoded. In its
//! slot, a reply shares its value with the data set.
//!
//! The size of a reply is known only after the request was executed. The router estimates it by the
//! data, and pauses the requests for whose replies the client has no room. This queue guesses only the
//! replies that the data doesn't foretell:
//!
//! | request | why the router can't pace it |
//! |---|---|
//! | a script, or SCAN | Its reply is known only when it has run. |
//! | a write that returns elements, such as a pop | An element may be far larger than the average, and a write can't be taken back. |
//! | a read, if there are shards | Once a shard has refused a request, all later ones that are in flight have to end before the client gets any reply. |
//!
//! It expects each of their values to be about as large as the last ones, and the connection decodes
//! only as many of them at a time as fit into its limit. With a limit of 1 MiB, these are 4 at first,
//! and 256 after many small replies.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;

use crate::replica::group::requests::account::REQUEST_OVERHEAD_BYTES;
use crate::request::{Command, Reply, Request, Verb};
use crate::server::frontend::buffers::SHARED_FROM_BYTES;

/// The size that is expected of the first value that is guessed.
const FIRST_VALUE_BYTES: usize = 256 << 10;

/// The smallest size that is expected of a value.
const MIN_VALUE_BYTES: usize = 4 << 10;

/// An idle connection keeps memory for this many slots.
const KEPT_SLOTS: usize = 64;

/// The reply to a request, as it waits in its slot.
pub enum SlotReply {
    /// A reply that the codec has to encode.
    Reply(Reply),
    /// A reply that is encoded already.
    Encoded(Bytes),
}

/// The name under which a request counts in the statistics and in the slow log.
#[derive(Debug, Clone, Copy, Default)]
pub struct Label {
    /// The name is empty for a request that couldn't be decoded.
    pub name: &'static str,
    /// Whether the request is one of its own protocol, and no session knows it.
    pub is_native: bool,
}

/// The parts of a reply whose size the router can't foresee. By default there are none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unforeseen {
    /// Maximum number of such values.
    values: usize,
    /// Whether the reply has names of keys.
    lists_keys: bool,
}

impl Unforeseen {
    /// Finds these parts in the reply to a request.
    #[inline]
    pub fn of(request: &Request, has_shards: bool) -> Self {
        let mut unforeseen = Self::default();
        let Request::Run { batch, .. } = request else { return unforeseen };

        for command in batch.commands.iter().flat_map(Command::steps) {
            unforeseen.values += match command {
                Command::Get(_) | Command::Peek { .. } if has_shards => 1,
                Command::Many(many) if many.verb() == Verb::Get && has_shards => many.count(),
                Command::Call(call) if call.is_script() => 1,
                Command::Call(call) if call.is_write() || has_shards => {
                    usize::from(call.returns_data())
                }
                _ => 0,
            };
            unforeseen.lists_keys |=
                matches!(command, Command::Scan { .. } | Command::ScanKind { .. });
        }
        unforeseen
    }
}

/// The place of a request's reply in the order of replies.
pub struct Slot {
    /// The reply, as soon as it is known.
    pub reply: Option<SlotReply>,
    /// Maximum number of values in the reply whose sizes are guessed.
    values: usize,
    /// The size of the reply, or its expected size.
    pub bytes: usize,
    /// The size with which the request counts until its reply; 0 if the router doesn't have it.
    request_bytes: usize,
    /// When the request arrived. `None` if its duration doesn't count, because the codec answered
    /// it, or because it waits on purpose, for replicas or for the end of a pause.
    pub requested_at: Option<Instant>,
    pub label: Label,
}

/// One slot for each request whose reply isn't encoded yet, the oldest first.
#[derive(Default)]
pub struct ReplyQueue {
    slots: VecDeque<Slot>,
    /// Pushed messages, each with the number of the first request whose reply follows it. Their
    /// receivers share them.
    pushed: VecDeque<(u64, Bytes)>,
    /// Bytes of these messages.
    pub pushed_bytes: usize,
    /// Their memory without the shared parts. The place of a tiny message is larger than its text.
    pub pushed_own_bytes: usize,
    /// The requests that end subscriptions and have not taken effect. Messages pass their replies.
    pub removals: VecDeque<u64>,
    /// The number after that of the last slot that continues a request. A message before it could
    /// land in the middle of a reply.
    after_continued: u64,
    /// The number of the request in the first slot.
    first_number: u64,
    /// Number of slots without a reply.
    pub unanswered: usize,
    /// Bytes of the replies in the slots.
    pub bytes: usize,
    /// Bytes of the requests that the router has.
    pub request_bytes: usize,
    /// Bytes that the missing replies are expected to have.
    pub expected_bytes: usize,
    /// The expected size of the next value, which follows the largest of the last values.
    value_bytes: usize,
    /// The largest size of a reply. The client gets an error instead of a larger one.
    max_reply_bytes: usize,
}

impl ReplyQueue {
    /// Creates an empty queue for replies of at most this size.
    pub fn new(max_reply_bytes: usize) -> Self {
        Self { max_reply_bytes, value_bytes: FIRST_VALUE_BYTES, ..Self::default() }
    }

    /// Number of slots.
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// The number of the request in the last slot.
    pub fn last_number(&self) -> u64 {
        self.next_number() - 1
    }

    /// The number that the next request gets.
    pub fn next_number(&self) -> u64 {
        self.first_number + self.slots.len() as u64
    }

    /// Whether the reply to the request with this number has left the queue.
    pub fn is_encoded(&self, number: u64) -> bool {
        number < self.first_number
    }

    /// Whether the replies before the request with this number have left the queue.
    pub fn is_first(&self, number: u64) -> bool {
        number == self.first_number
    }

    /// Whether the request with this number has received its reply.
    pub fn is_answered(&self, number: u64) -> bool {
        let Some(index) = number.checked_sub(self.first_number) else { return true };
        self.slots.get(index as usize).is_none_or(|slot| slot.reply.is_some())
    }

    /// The number of the oldest request that has no reply yet.
    pub fn first_unanswered(&self) -> Option<u64> {
        let index = self.slots.iter().position(|slot| slot.reply.is_none())?;
        Some(self.first_number + index as u64)
    }

    /// Adds a slot and returns its number. The slot reserves the guessed size of the reply, which
    /// limits how many further requests are decoded.
    pub fn add_slot(
        &mut self,
        Unforeseen { values, lists_keys }: Unforeseen,
        label: Label,
        requested_at: Option<Instant>,
    ) -> u64 {
        // Names of keys may be long, and their number isn't known in advance. So no other request
        // of this client is decoded until such a reply is known.
        let bytes = if lists_keys { usize::MAX } else { values.saturating_mul(self.value_bytes) };
        let bytes = bytes.min(self.max_reply_bytes);

        self.expected_bytes += bytes;
        self.unanswered += 1;
        self.slots.push_back(Slot {
            reply: None,
            values,
            bytes,
            request_bytes: 0,
            requested_at,
            label,
        });
        self.last_number()
    }

    /// Counts the request in the last slot, which has this size, until it has its reply.
    #[inline]
    pub fn count_request(&mut self, bytes: usize) {
        let slot = self.slots.back_mut().expect("the request has a slot");
        slot.request_bytes = bytes + REQUEST_OVERHEAD_BYTES;
        self.request_bytes += slot.request_bytes;
    }

    /// Lets the duration of a request count that was added without a time.
    pub fn set_requested_at(&mut self, number: u64, at: Instant) {
        let index = usize::try_from(number - self.first_number).expect("slots are in memory");
        self.slots[index].requested_at = Some(at);
    }

    /// Stores the reply to a request.
    pub fn set(&mut self, number: u64, reply: SlotReply) {
        let bytes = match &reply {
            SlotReply::Reply(reply) => reply.size_bytes().min(self.max_reply_bytes),
            SlotReply::Encoded(bytes) => bytes.len(),
        };

        let index = usize::try_from(number - self.first_number).expect("slots are in memory");
        let slot = &mut self.slots[index];
        self.expected_bytes -= slot.bytes;
        self.request_bytes -= slot.request_bytes;
        slot.bytes = bytes;
        self.bytes += bytes;
        slot.reply = Some(reply);
        self.unanswered -= 1;

        // The estimate rises at once, and falls slowly.
        if let Some(each) = bytes.checked_div(slot.values) {
            let decayed = self.value_bytes - self.value_bytes / 16;
            self.value_bytes = each.max(decayed).max(MIN_VALUE_BYTES);
        }
    }

    /// Adds the parts of a message behind all replies, or before the last if that is missing and may
    /// be passed.
    pub fn push(&mut self, parts: [Bytes; 2], may_pass: impl FnOnce() -> bool) {
        let passes = self.slots.back().is_some_and(|slot| slot.reply.is_none()) && may_pass();
        let before = self.next_number() - u64::from(passes);
        self.insert(self.removals.front().copied().unwrap_or(before), parts);
    }

    /// Adds the parts of a message before the reply to a request, or first if that is encoded.
    pub fn push_before(&mut self, number: u64, parts: [Bytes; 2]) {
        self.insert(number.max(self.after_continued), parts);
    }

    /// Adds a message after all other messages that precede the same reply.
    fn insert(&mut self, before: u64, parts: [Bytes; 2]) {
        let before = before.max(self.first_number);
        let mut at = self.pushed.len();
        if self.pushed.back().is_some_and(|(last, _)| *last > before) {
            at = self.pushed.partition_point(|(other, _)| *other <= before);
        }

        for part in parts.into_iter().rev().filter(|part| !part.is_empty()) {
            self.pushed_bytes += part.len();
            self.pushed_own_bytes += own_bytes_of(&part);
            self.pushed.insert(at, (before, part));
        }
    }

    /// Makes the messages wait for one more slot, in which the last request continues.
    pub fn postpone_pushed(&mut self) {
        self.after_continued = self.next_number() + 1;
        for (before, _) in &mut self.pushed {
            *before += 1;
        }
    }

    /// Whether a message or a reply can be sent next.
    pub fn is_ready(&self) -> bool {
        self.slots.front().is_some_and(|slot| slot.reply.is_some())
            || self.pushed.front().is_some_and(|(before, _)| *before <= self.first_number)
    }

    /// Removes the next message, or the first slot if it has its reply.
    pub fn pop(&mut self) -> Option<Slot> {
        let due = self.pushed.pop_front_if(|(before, _)| *before <= self.first_number);
        if let Some((_, message)) = due {
            self.pushed_bytes -= message.len();
            self.pushed_own_bytes -= own_bytes_of(&message);
            if self.pushed.is_empty() {
                self.pushed.shrink_to(KEPT_SLOTS);
            }
            let reply = Some(SlotReply::Encoded(message));
            return Some(Slot {
                reply,
                values: 0,
                bytes: 0,
                request_bytes: 0,
                requested_at: None,
                label: Label::default(),
            });
        }

        let slot = self.slots.pop_front_if(|slot| slot.reply.is_some())?;
        self.first_number += 1;
        self.bytes -= slot.bytes;
        if self.slots.is_empty() && self.slots.capacity() > KEPT_SLOTS {
            self.slots.shrink_to(KEPT_SLOTS);
        }
        Some(slot)
    }
}

/// The memory that a part of a pushed message takes for each of its receivers.
fn own_bytes_of(part: &Bytes) -> usize {
    let text_bytes = if part.len() < SHARED_FROM_BYTES { part.len() } else { 0 };
    size_of::<(u64, Bytes)>() + text_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_slots(count: usize) -> ReplyQueue {
        let mut queue = ReplyQueue::new(1000);
        for _ in 0..count {
            queue.add_slot(Unforeseen::default(), Label::default(), None);
        }
        queue
    }

    /// Answers a request with its number, and returns everything that can be sent then.
    fn answer(queue: &mut ReplyQueue, number: u64) -> String {
        queue.set(number, SlotReply::Encoded(number.to_string().into()));
        let text = |slot: Slot| match slot.reply {
            Some(SlotReply::Encoded(bytes)) => String::from_utf8(bytes.into()).unwrap(),
            _ => unreachable!("all replies are encoded"),
        };
        std::iter::from_fn(|| queue.pop()).map(text).collect()
    }

    #[test]
    fn an_invalidation_stands_right_before_the_reply_that_it_names() {
        let queue = &mut with_slots(3);
        queue.push(["m".into(), "M".into()], || false);
        queue.push_before(1, ["a".into(), "A".into()]);
        queue.push_before(0, ["b".into(), Bytes::new()]);
        let sent = [0, 1, 2].map(|number| answer(queue, number));
        assert_eq!(sent, ["b0aA", "1", "2mM"]);
    }

    #[test]
    fn an_invalidation_never_splits_the_reply_of_several_steps() {
        let queue = &mut with_slots(1);
        answer(queue, 0);
        queue.postpone_pushed();
        queue.add_slot(Unforeseen::default(), Label::default(), None);
        queue.push_before(0, ["a".into(), Bytes::new()]);
        assert_eq!(answer(queue, 1), "1a");
    }
}
