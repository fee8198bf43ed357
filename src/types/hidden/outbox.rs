//! The calls that shards make on each other.
//!
//! All subscriptions are in the first shard. A script or transaction of another shard puts its
//! messages into an *outbox*, whose rows are numbered. The first shard publishes each number once.
//!
//! ```text
//! key      section  number               bytes     value
//! outbox   0        that of the message            shard channel u8, channel, payload
//! outbox   1        the next number
//! relayed  0        0                    shard id  the last published number u64
//! ```

use std::ops::Range;

use bytes::Bytes;

use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::definition::Code::{Change, Query};
use crate::types::base::definition::Definition;
use crate::types::base::event::Event;
use crate::types::base::facts::commands;
use crate::types::base::limit_errors::OUTBOX_FULL;
use crate::types::base::reply::{count, ok};
use crate::types::base::syntax::SYNTAX;
use crate::types::base::value::Value;
use crate::types::collection::{Kind, Name, Rows};
use crate::types::slots::ShardState;
use crate::util::encoding::Wire;

commands! {
    static COMMANDS: [Definition];

    group "cluster"
    /// Returns the slots that the shard serves, and those whose keys it stores.
    "_SLOTS"
    "_slots" 1 [INTERNAL] [] => Query(slots), hidden: &[ShardState::KEY];
    /// Publishes a shard's messages, which begin at a number, unless that was done before.
    "_RELAY shard first-number [message ...]"
    "_relay" -3 [INTERNAL] [] => Change(relay), hidden: &[RELAYED];
    /// Removes the messages below a number from the outbox.
    "_RELAYED number"
    "_relayed" 2 [INTERNAL] [] => Change(trim), hidden: &[OUTBOX];
}

pub const OUTBOX: &str = "outbox";
pub const RELAYED: &str = "relayed";
pub const MESSAGES: u8 = 0;
const NEXT: u8 = 1;

/// The size at which an outbox takes no more. A part of the log's format.
pub const OUTBOX_BYTES: usize = 15 << 20;

/// The call that asks a shard for its slots.
pub fn slots_query() -> Call {
    Call::internal([&b"_slots"[..]])
}

/// Whether a call is the [`slots_query`].
pub fn is_slots_query(call: &Call) -> bool {
    call.declaration().name == "_slots"
}

/// Returns the rows of a new outbox.
pub fn empty_outbox() -> Rows {
    let mut rows = Rows::default();
    rows.put(Name::new(NEXT, 1, &[]), &[]);
    rows
}

/// The numbers of the messages that wait in an outbox.
pub fn waiting_in(rows: &Rows) -> Range<u64> {
    let mut numbers = rows.iter().map(|row| row.name.number);
    let oldest = numbers.next().unwrap_or(0);
    oldest..numbers.next_back().unwrap_or(oldest)
}

/// Keeps the message of a PUBLISH, if this shard has an outbox.
pub(super) fn post(args: &Args, data: &mut Data, is_shard: bool) -> Option<Outcome> {
    let rows = data.get(OUTBOX.as_bytes(), Kind::Set).ok()?;
    let number = rows.at(rows.len().checked_sub(1)?)?.name.number;
    if rows.totals().weight_bytes as usize + args.size_bytes() > OUTBOX_BYTES {
        return Some(Err(OUTBOX_FULL.into()));
    }

    let rows = data.edit(OUTBOX.as_bytes(), Kind::Set);
    let message = (args.bytes(1), args.bytes(2));
    rows.remove(Name::new(NEXT, number, &[]));
    rows.put(Name::new(NEXT, number + 1, &[]), &[]);
    rows.put(Name::new(MESSAGES, number, &[]), &(is_shard, message).encoded());
    Some(Ok(count(0_usize)))
}

fn decoded<T: Wire>(bytes: Bytes) -> Outcome<T> {
    T::decode_all(bytes).or(Err(SYNTAX))
}

fn slots(_: &Args, data: &Data) -> Outcome {
    let content = data.object(ShardState::KEY.as_bytes())?.map(|object| &object.content);
    let Some(Content::String(bytes)) = content else { return Err(SYNTAX) };
    let shard_state = ShardState::from_stored(bytes.clone()).or(Err(SYNTAX))?;
    Ok(Value::Bytes((shard_state.served(), shard_state.slots).encoded().into()))
}

fn relay(args: &Args, data: &mut Data) -> Outcome {
    let shard = Name::member(&args[1]);
    let first: u64 = decoded(args.bytes(2))?;
    let stored = data.get(RELAYED.as_bytes(), Kind::Set)?.get(shard);
    let mut last =
        stored.and_then(<[u8]>::first_chunk).map_or(0, |&bytes| u64::from_le_bytes(bytes));

    for (i, number) in (3..args.len()).zip(first..u64::MAX) {
        if number > last
            && let Ok((is_shard, channel, payload)) = decoded(args.bytes(i))
        {
            data.emit(|| Event::Message { channel, payload, is_shard });
            last = number;
        }
    }

    data.edit(RELAYED.as_bytes(), Kind::Set).put(shard, &last.to_le_bytes());
    Ok(ok())
}

fn trim(args: &Args, data: &mut Data) -> Outcome {
    let end = Name::new(MESSAGES, decoded(args.bytes(1))?, &[]);
    let count = data.get(OUTBOX.as_bytes(), Kind::Set)?.rank(end);
    data.spend(count)?;
    data.edit(OUTBOX.as_bytes(), Kind::Set).cut(0..count);
    Ok(ok())
}
