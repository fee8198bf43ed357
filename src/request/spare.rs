//! The memory of a thread's last read, which its next read uses again.
//!
//! A GET needs three allocations: the list of its commands, the list of its answers, and the copy of its
//! value. Most reads are answered before the next one is decoded, so one spare of each kind is enough. A
//! request that finds no spare allocates, and no result depends on which of the two happens.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};

use super::{Answer, Command, Item, Reply, Request};

/// The capacity of the spare for a value. Larger values are shared with the data set, and not copied.
const VALUE_BYTES: usize = 4096;

thread_local! {
    static COMMANDS: Cell<Vec<Command>> = const { Cell::new(Vec::new()) };
    static ANSWERS: Cell<Vec<Answer>> = const { Cell::new(Vec::new()) };
    static VALUE: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// Returns an empty list with room for one command.
#[inline]
pub fn commands() -> Vec<Command> {
    let spare = COMMANDS.take();
    if spare.capacity() == 0 { Vec::with_capacity(1) } else { spare }
}

/// Returns an empty list with room for this many answers.
#[inline]
pub fn answers(count: usize) -> Vec<Answer> {
    let spare = ANSWERS.take();
    if spare.capacity() < count { Vec::with_capacity(count) } else { spare }
}

/// Copies a value for a reply. The copy may hold more memory than its length, so it must not be stored.
#[inline]
pub fn copy_of(value: &[u8]) -> Bytes {
    match VALUE.take() {
        Some(mut spare) if value.len() <= VALUE_BYTES => {
            spare.extend_from_slice(value);
            spare.freeze()
        }
        _ => Bytes::copy_from_slice(value),
    }
}

/// Keeps the memory of a request that has its reply.
#[inline]
pub fn keep_request(request: Request) {
    if let Request::Run { batch, .. } = request
        && batch.commands.capacity() == 1
    {
        let mut commands = batch.commands;
        commands.clear();
        COMMANDS.set(commands);
    }
}

/// Keeps the memory of a reply that is encoded.
#[inline]
pub fn keep_reply(reply: Reply) {
    let Reply::Answers(mut answers) = reply else { return };
    if answers.capacity() != 1 {
        return;
    }

    if let Some(Answer::Item(Some(Item { value, .. }))) = answers.pop() {
        keep_value(value);
    }
    ANSWERS.set(answers);
}

#[inline]
fn keep_value(value: Bytes) {
    let spare = VALUE.take().unwrap_or_else(|| match value.try_into_mut() {
        Ok(mut buffer) if buffer.capacity() == VALUE_BYTES => {
            buffer.clear();
            buffer
        }
        // A buffer that was split has its reference count already, so freezing it allocates none.
        _ => BytesMut::with_capacity(VALUE_BYTES).split_off(0),
    });
    VALUE.set(Some(spare));
}
